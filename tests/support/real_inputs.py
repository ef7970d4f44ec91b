"""What real clusters write and send, for the tests, the fuzzer and the benchmarks of the compiled modules.

The node lines have the forms that Valkey's `clusterGenNodeDescription` writes, and those that raftfast adds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from raftfast import messages, nodesconf
from raftfast.hot import nodesconf_py
from raftfast.records import SLOTS, NodeRecord, NodesConf
from raftfast.testing.world.power_cut import FilledFile

__all__ = ["FORMS", "MESSAGES", "gossip_file", "own_file"]

ID = "a1" * 20
KEY = b"c3" * 20 + b":12345"
ENTRY = b"APP %b %b" % (KEY, b"x" * 64)
LINE = b"7 " + ENTRY
ADDRESS = f"10.0.0.1:7000@17000,,tls-port=0,nodename=web-1:17000,shard-id={ID}"

Form = Callable[[NodeRecord, int], NodeRecord]
"""Changes the record of the node with a number."""


def _with_aux(aux: dict[str, str], without: str = "") -> Form:
    def change(node: NodeRecord, number: int) -> NodeRecord:
        kept = {name: value for name, value in node.aux.items() if name != without}
        return replace(node, aux=kept | {name: value.format(number % 250) for name, value in aux.items()})

    return change


def _with_many_ranges(node: NodeRecord, number: int) -> NodeRecord:
    return replace(node, slots=tuple((slot, slot) for first, last in node.slots for slot in range(first, last + 1, 2)))


def _failed(node: NodeRecord, number: int) -> NodeRecord:
    flags = (("fail?",), ("fail",), ("noaddr",), ("fail", "noaddr"), ("nofailover",))[number % 5]
    return replace(node, flags=(*node.flags, *flags), connected=False, ip="" if "noaddr" in flags else node.ip)


def _migrating(node: NodeRecord, number: int) -> NodeRecord:
    """Only the line of `myself` has open slots."""
    if number:
        return node
    opened = tuple((slot, _id(1 + slot % 2)) for slot in range(20))
    return replace(node, migrating=opened[::2], importing=opened[1::2])


_CLIENTS = {
    "client-ipv4": "203.0.113.{}",
    "client-ipv6": "2001:db8::{}",
    "client-tcp-port": "30{}",
    "client-tls-port": "31{}",
}
_LABELS = {"availability-zone": "eu-west-1a", "nodename": "cache-{}"}

FORMS: dict[str, Form] = {
    "migrating slots": _migrating,
    "plain": lambda node, number: node,
    "TLS": _with_aux({"tcp-port": "0"}, without="tls-port"),
    "client addresses": _with_aux(_CLIENTS),
    "labels": _with_aux(_LABELS),
    "labels outside ASCII": _with_aux({"availability-zone": "zürich", "nodename": "東京-{}"}),
    "every aux field": _with_aux({**_CLIENTS, **_LABELS, "tcp-port": "0"}),
    "raftfast's aux fields": _with_aux({"nodename": "web-{}:17000", "invited": "1"}),
    "host names": lambda node, number: replace(node, hostname=f"cache-{number}.cache.default.svc.cluster.local"),
    "IPv6": lambda node, number: replace(node, ip=f"2001:db8:85a3::8a2e:{number:x}", port=7000 + number),
    "many ranges": _with_many_ranges,
    "failed nodes": _failed,
}


def _id(number: int) -> str:
    return Random(number).randbytes(20).hex()


def _nodes(count: int, forms: Sequence[str]) -> tuple[NodeRecord, ...]:
    """Returns primaries, each followed by its replica. The nodes take the forms in turn, and the first is `myself`."""
    share = SLOTS // count
    nodes = []
    for number in range(count):
        primary = number - number % 2
        aux = {"tls-port": "0", "shard-id": _id(count + primary)}
        node = NodeRecord(_id(number), f"10.0.{number // 250}.{number % 250}", 6379, 16379, aux=aux)
        if number == primary:
            flags = ("master",) if number else ("myself", "master")
            slots = ((number * share, min((number + 2) * share, SLOTS) - 1),)
            node = replace(node, flags=flags, epoch=number + 1, slots=slots)
        else:
            node = replace(node, flags=("slave",), primary_id=_id(primary))
        nodes.append(FORMS[forms[number % len(forms)]](node, number))
    return tuple(nodes)


def gossip_file(count: int, forms: Sequence[str] = tuple(FORMS)) -> bytes:
    """Returns a file of Valkey with `count` nodes, at least three, which have these forms in turn."""
    nodes = tuple(replace(node, pong_recv=1_770_000_200_074) for node in _nodes(count, forms))
    return nodesconf_py.dump(NodesConf(nodes, {"currentEpoch": count, "lastVoteEpoch": 0}))


def own_file(count: int, writes: int) -> bytes:
    """Returns a filled file of raftfast with `count` members. Each write has appended eight entries."""
    salt = 0x0123456789ABCDEF
    own, *others = _nodes(count, ["raftfast's aux fields", "labels"])
    nodes = (replace(own, flags=(*own.flags, "needs-raftfast-0.4")), *others)
    pairs = {"currentTerm": 7, "lastApplied": 41, "snapshotTerm": 6, "level": 4, "fillSalt": f"{salt:016x}"}
    file = FilledFile(nodesconf.dump(NodesConf(nodes, pairs)), salt)
    lines = [b"7 NOOP", b"7 NODE_INFO %b %b" % (ID.encode(), ADDRESS.encode()), b"7 BATCH %b 1,2 x\\ny" % KEY]
    for write in range(writes):
        file.append(nodesconf.log_lines(42 + 8 * write, [lines[write % 3], *[LINE] * 7]))
    return bytes(file.data)


def _entries(*lines: bytes) -> messages.AppendEntries:
    return messages.AppendEntries(ID, 7, 100_000, 7, 99_990, (7,) * len(lines), lines, 77)


MESSAGES: dict[str, messages.Message] = {
    "heartbeat": _entries(),
    "1 entry": _entries(LINE),
    "100 entries": _entries(*[LINE] * 100),
    "100 entries of mixed types": _entries(*[LINE, b"7 BATCH %b 1,1 xy" % KEY, LINE, b"7 NOOP"] * 25),
    "acknowledgement": messages.AppendEntriesAck(7, True, 100_000, 0, 77),
    "proposal": messages.Propose(ENTRY),
    "rejection": messages.Reject("full", ENTRY),
    "unchanged": messages.Unchanged(100_000, ENTRY),
    "read": messages.ReadIndex(123_456),
    "read granted": messages.ReadIndexOk(123_456, 100_004),
    "read refused": messages.ReadIndexNo(123_456),
    "publish": messages.Publish(False, b"news", b"x" * 64),
    "module": messages.Module(1 << 60, 3, b"x" * 64),
    "offsets": messages.ReplOffsets(tuple((_id(number), 1_000_000 + number) for number in range(6))),
    "pre-vote request": messages.PreVoteRequest(ID, 8, 100_004, 7),
    "pre-vote": messages.PreVote(8, True),
    "vote request": messages.VoteRequest(ID, 8, 100_004, 7, True),
    "vote": messages.Vote(8, True),
    "transfer": messages.TransferLeader(7),
    "timeout now": messages.TimeoutNow(7),
    "snapshot": messages.InstallSnapshot(ID, 7, 100_000, 7, bytes(1024)),
    "piece of a snapshot": messages.SnapshotPiece(ID, 7, 100_000, 7, 0, 1 << 30, bytes(64 << 10)),
    "piece acknowledged": messages.SnapshotAck(7, 100_000, 64 << 10),
    "hello": messages.Hello(ID, ADDRESS, ID, 4),
    "hi": messages.Hi(ID, ADDRESS, ID, 4),
    "meet": messages.Meet("singleton"),
    "add me": messages.AddMe(),
    "welcome": messages.Welcome(),
    "meet rejected": messages.MeetRejected(),
    "removed": messages.Removed(100_000, 7),
    "failover prepare": messages.FailoverPrepare(),
    "failover paused": messages.FailoverPaused(1_000_000),
}
