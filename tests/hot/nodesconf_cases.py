"""Records of node lines for tests, valid and invalid, and helpers for files and their checksums."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable
from random import Random

from hypothesis import strategies as st

from raftfast.hot import nodesconf, nodesconf_py
from raftfast.hot.nodesconf_filled import SECTOR_BYTES
from raftfast.records import NodeRecord, NodesConf
from raftfast.testing.world.power_cut import FilledFile, after_power_cut
from real_inputs import FORMS, gossip_file, own_file

ID, OTHER, SHARD = "a1" * 20, "b2" * 20, "c3" * 20

REAL_FILES = [
    *(gossip_file(3, [form]) for form in FORMS if form != "many ranges"),
    gossip_file(3, ["plain"]).replace(b"\n", b"\r\n"),
    own_file(3, 3),
]
"""A small file for each form that real clusters write."""

REAL_LINES = [line for data in REAL_FILES for line in data.split(b"\n")[:3]]

_LONGEST_IP = b"ffff:" * 6 + b"255.255.255.255"
LIMIT_LINES = [
    b"%b :1@2,,client-ipv6=%b %b - 0 0 0 connected" % (ID.encode(), ip, column)
    for ip in (_LONGEST_IP, _LONGEST_IP + b"5")
    for column in (b"fail," * 15 + b"slave", b"fail," * 15 + b"master")
]
"""Lines whose address for clients and whose flags just fit into the compiled parser's buffers, or just don't."""

BAD_RECORDS = [
    {"id": "short"},
    {"ip": "a b"},
    {"ip": "a,b"},
    {"ip": "a\nb"},
    {"ip": 'a"b'},
    {"ip": "x" * 46},
    {"ip": "é" * 23},
    {"ip": "\ud800"},
    {"hostname": "a b"},
    {"hostname": "a,b"},
    {"hostname": "a\x00"},
    {"port": -1},
    {"port": 65536},
    {"cport": 65536},
    {"aux": {"nodename": "a b"}},
    {"aux": {"nodename": "a,b=c"}},
    {"aux": {"": "x"}},
    {"aux": {"a=b": "x"}},
    {"aux": {"tls-port": "x"}},
    {"aux": {"shard-id": "x"}},
    {"aux": {"tls-port=1": ""}},
    {"aux": {"nodename": "\ud800"}},
    {"aux": {"client-tcp-port": "65536"}},
    {"aux": {"client-ipv4": "::1"}},
    {"aux": {"client-ipv6": "1.2.3.4"}},
    {"aux": {"client-ipv6": "1:" * 23}},
    {"flags": ("frobnicate",)},
    {"flags": ("meet",)},
    {"flags": ("MASTER",)},
    {"flags": ("master,slave",)},
    {"primary_id": "-"},
    {"primary_id": ""},
    {"ping_sent": -1},
    {"pong_recv": 1 << 64},
    {"epoch": 1 << 64},
    {"slots": ((5, 4),)},
    {"slots": ((0, 16384),)},
    {"slots": ((-1, 3),)},
    {"migrating": ((16384, ID),)},
    {"migrating": ((1, "short"),)},
    {"importing": ((-1, ID),)},
    {"importing": ((1, ID + "]"),)},
]
"""Changes to a valid record that no line can express. They must raise ParseError."""

WRONG_TYPES = [
    {"id": ID.encode()},
    {"ip": None},
    {"port": "7000"},
    {"port": True},
    {"cport": 1.0},
    {"aux": {"nodename": 1}},
    {"epoch": None},
    {"slots": ((True, 2),)},
    {"slots": ((1, "2"),)},
    {"flags": (1,)},
    {"primary_id": 5},
    {"migrating": ((1, None),)},
]
"""Changes to a valid record that have a wrong type. They must raise TypeError."""

ORDER = ["myself", "master", "slave", "fail?", "fail", "handshake", "noaddr", "nofailover", "learner"]

ids = st.text("abcdefxyz0123456789", min_size=40, max_size=40)
ports = st.integers(0, 65535)
u64 = st.integers(0, (1 << 64) - 1)
slot = st.integers(0, 16383)
aux_text = st.text("abcXYZ019-./:_`é漢", max_size=8)
words = st.text("abc019.:-_=é\udcff/@[]", max_size=12)
aux = st.dictionaries(
    st.sampled_from(["availability-zone", "nodename", "color", "x", "é"]), aux_text, max_size=4
) | st.fixed_dictionaries(
    {"shard-id": ids},
    optional={
        **dict.fromkeys(["tls-port", "tcp-port", "client-tls-port", "client-tcp-port"], ports.map(str)),
        **dict.fromkeys(["nodename", "availability-zone", "invited", "tls-ports"], aux_text),
        "client-ipv4": st.ip_addresses(v=4).map(str) | st.just(""),
        "client-ipv6": st.ip_addresses(v=6).map(str) | st.just(""),
    },
)
flags = st.sets(st.sampled_from(ORDER), max_size=4).map(lambda names: tuple(sorted(names)))
open_slots = st.lists(st.tuples(slot, ids), max_size=3).map(tuple)
records = st.builds(
    NodeRecord,
    id=ids,
    ip=words,
    port=ports,
    cport=ports,
    hostname=words,
    aux=aux,
    flags=flags,
    primary_id=st.none() | ids,
    ping_sent=u64,
    pong_recv=u64,
    epoch=u64,
    connected=st.booleans(),
    slots=st.lists(st.tuples(slot, slot).map(lambda pair: tuple(sorted(pair))), max_size=4).map(tuple),
    migrating=open_slots,
    importing=open_slots,
)


def canonical(node: NodeRecord) -> NodeRecord:
    """Returns the record that writing and reading `record` must give. The code is as simple as possible."""
    owned = sorted({s for first, last in node.slots for s in range(first, last + 1)})
    ranges: list[list[int]] = []
    for s in owned:
        if ranges and ranges[-1][1] == s - 1:
            ranges[-1][1] = s
        else:
            ranges.append([s, s])
    names = set(node.flags) | ({"fail"} if "noaddr" in node.flags else set())
    migrating = dict(node.migrating)
    importing = {s: i for s, i in dict(node.importing).items() if s not in migrating}
    return dataclasses.replace(
        node,
        flags=tuple(name for name in ORDER if name in names),
        epoch=0 if node.primary_id and "slave" in names else node.epoch,
        slots=tuple((a, b) for a, b in ranges),
        migrating=tuple(sorted(migrating.items())),
        importing=tuple(sorted(importing.items())),
    )


def resealed(data: bytes, crc64: Callable[..., int] = nodesconf_py.crc64) -> bytes:
    """Returns `data` with correct checksums in its crc and log lines."""
    sealed, running = [], 0
    for line in re.findall(rb"[^\n]*\n|[^\n]+", data):
        if re.match(rb"log [0-9a-f]{16} ", line):
            line = b"log %016x %b" % (crc64(line[21:].rstrip(b"\n")), line[21:])
        elif re.match(rb"crc [0-9a-f]{16}\n", line):
            line = b"crc %016x\n" % running
        sealed.append(line)
        if line.strip(b"\0\n"):
            running = crc64(line, running)
    return b"".join(sealed)


def written_file(rng: Random) -> tuple[bytes, bytes]:
    """Returns a node's file before and after its last write. Two of three are filled."""
    salt = rng.choice((0, rng.getrandbits(64) | 1, 1))
    index = rng.choice((0, 41, (1 << 64) - 40))
    term = rng.choice((1, 1000))
    nodes = [
        NodeRecord(f"{n:040}", "10.0.0.1", 7000 + n // 3, 17000, flags=("master",)) for n in range(rng.randrange(6))
    ]
    nodes.append(NodeRecord(ID, flags=("myself", "master")))
    pairs = {"currentTerm": term, "lastApplied": index, "snapshotTerm": 1}
    if salt:
        pairs["fillSalt"] = f"{salt:016x}"
    after = nodesconf.dump(NodesConf(tuple(nodes), pairs))
    filled = FilledFile(after, salt)
    for _ in range(rng.randint(1, 6)):
        before = after
        text = b""
        if rng.random() < 0.4:
            term += 1
            text = nodesconf.appended_vars(term, rng.choice((ID, None)), salt or nodesconf.crc64(before))
        for _ in range(rng.randint(0 if text else 1, 3)):
            size = rng.choice((1, 30, 30, 700))
            command = rng.choice((rng.randbytes(size).replace(b"\n", b"n"), bytes(size)))
            index += 1
            text += nodesconf.log_line(index, b"%d APP - %b" % (term, command))
        if salt:
            filled.append(text)
        after = bytes(filled.data) if salt else before + text
    return before, after


def crashed_file(rng: Random) -> bytes:
    """Returns a node's file that may have had a power cut, and may be damaged."""
    before, data = written_file(rng)
    if rng.random() < 0.5:
        size = rng.choice((len(data), rng.randint(len(before), len(data))))
        data = after_power_cut(before, data, size, lambda at: rng.random() < 0.5)
    for _ in range(rng.choice((0, 0, 1, 1, 2))):
        data = _damaged(rng, data)
    return data


def _damaged(rng: Random, data: bytes) -> bytes:
    end = len(data.rstrip(b"\n"))
    anywhere = rng.randint(0, end)
    line = data.rfind(b"\n", 0, anywhere) + 1
    next_line = data.find(b"\n", line) + 1
    at = rng.choice((anywhere, line, next_line - 1, max(0, end - rng.randrange(120))))
    sector = at - at % SECTOR_BYTES
    blank = rng.choice((b"\0", b"\n"))
    changes = (
        (at, len(data), b""),
        (at, len(data), blank * rng.choice((1, 2, 600))),
        (at, at + 1, rng.choice((b"", blank, rng.randbytes(1)))),
        (at, at, rng.choice((blank, b"\0\n", b"\r"))),
        (sector, sector + SECTOR_BYTES, blank * SECTOR_BYTES),
        (line, next_line, rng.choice((b"", data[line:next_line] * 2, data[line:next_line].upper()))),
        (line + 4, line + 20, b"0" * 16),
        (len(data), len(data), rng.choice((b"x", data[line:next_line]))),
    )
    start, stop, new = rng.choice(changes)
    return data[:start] + new + data[stop:]
