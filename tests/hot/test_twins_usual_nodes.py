"""The compiled `dump` writes usual nodes and entries itself. It must agree with the shared rules, also in refusals."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from raftfast.errors import ParseError
from raftfast.hot import nodesconf_py
from raftfast.records import NodeRecord, NodesConf

nodesconf_c = pytest.importorskip("raftfast.hot.nodesconf_c")

IDS = [digit * 40 for digit in "3a1f7"]
NODES = (
    NodeRecord(IDS[0], "10.0.0.1", 1, 2, flags=("myself", "master"), epoch=7, slots=((0, 5), (9, 9))),
    NodeRecord(IDS[1], "::1", 3, 4, "h.example", {"shard-id": IDS[4], "tls-port": "0"}, ("slave",), IDS[0]),
    NodeRecord(IDS[2], flags=("master",), epoch=8, connected=False, slots=((10, 16383),)),
    NodeRecord(IDS[3], aux={"nodename": "a:1", "availability-zone": "z"}, flags=("slave", "fail"), primary_id=IDS[2]),
)
CHANGES = {
    "id": [*IDS, "a" * 39, "a" * 41, "A" * 40],
    "ip": ["", "a,b", "é", "1" * 45, "1" * 46],
    "port": [65535, 65536, -1, True],
    "hostname": ["a=b", "a b", "h" * 300],
    "aux": [{"color": "x"}, {"tls-port": "x"}, {"shard-id": "1"}, {"nodename": ""}, {"nodename": None}],
    "flags": [(), ("myself",), ("slave",), ("master",), ("meet",), ("handshake", "myself"), ("nope",)],
    "primary_id": [None, *IDS],
    "pong_recv": [(1 << 63) - 1, 1 << 63, 1 << 64],
    "epoch": [0, 5, 1 << 63, -1],
    "connected": [0, 1],
    "slots": [(), ((5, 6),), ((6, 8),), ((16383, 16383),), ((7, 7), (6, 6)), ((7, 6),), ((0, 16384),)],
    "migrating": [((1, IDS[2]),), ((1, IDS[4]),), ((2, IDS[2]), (1, IDS[2]))],
    "importing": [((1, IDS[2]),), ((2, IDS[4]),)],
}


def outcome(twin, conf: NodesConf) -> object:
    try:
        return twin.dump(conf)
    except (ParseError, TypeError) as error:
        return type(error), str(error)


@pytest.mark.medium
def test_changed_nodes_are_written_or_refused_alike() -> None:
    rng = random.Random(1)
    for _ in range(1500):
        nodes = list(NODES)
        for name in rng.sample(sorted(CHANGES), rng.randint(1, 2)):
            at = rng.randrange(len(nodes))
            nodes[at] = replace(nodes[at], **{name: rng.choice(CHANGES[name])})
        conf = NodesConf(tuple(nodes), rng.choice([{}, {"currentTerm": 1}]))
        assert outcome(nodesconf_c, conf) == outcome(nodesconf_py, conf), conf


@pytest.mark.parametrize("pairs", [{}, {"currentTerm": 3}, {"currentTerm": 3, "snapshotTerm": 2}])
@pytest.mark.parametrize("at", range(3))
def test_changed_entries_are_written_or_refused_alike(pairs: dict[str, int], at: int) -> None:
    usual = [(1, 1, b"1 NOOP"), (2, 2, b"2 APP - x"), (3, 2, b"2 NODE_FAIL a b")]
    index, term, line = usual[at]
    tails = (b"noop", b"NOOP ", b"NOPE", b"APP a\nb", b"APP  '\0", b"NODE_FAIL a  b", b"NODE_FAIL '", b"")
    for changed in (
        usual[at],
        *((other, term, line) for other in (index - 1, index + 1)),
        *((index, other, line) for other in (term + 1, True)),
        *((index, other, b"%d NOOP" % other) for other in (0, 3, 4)),
        *((index, term, b"%d %b" % (term, tail)) for tail in tails),
        (True, term, line),
        (index, term, bytearray(line)),
        [index, term, line],
    ):
        conf = NodesConf(NODES, pairs, (*usual[:at], changed, *usual[at + 1 :]))
        assert outcome(nodesconf_c, conf) == outcome(nodesconf_py, conf), changed


@pytest.mark.parametrize("pairs", [{}, {"currentTerm": 1}])
@pytest.mark.parametrize("other", [IDS[2], IDS[4]], ids=["with a line", "without a line"])
def test_node_of_an_open_slot_is_looked_for_alike(pairs: dict[str, int], other: str) -> None:
    data = nodesconf_py.dump(NodesConf((replace(NODES[0], importing=((10, other),)), *NODES[1:]), pairs))
    assert nodesconf_c.parse(data) == nodesconf_py.parse(data)
