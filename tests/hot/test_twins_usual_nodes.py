"""The compiled `dump` writes usual nodes without the shared rules. It must agree with them, also in what it refuses."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from raftfast.errors import ParseError
from raftfast.hot import nodesconf_file, nodesconf_py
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
    "migrating": [((1, IDS[2]),)],
}


def outcome(twin, conf: NodesConf) -> object:
    try:
        return twin.dump(conf)
    except (ParseError, TypeError) as error:
        return type(error), str(error)


def test_changed_nodes_are_written_or_refused_alike() -> None:
    rng = random.Random(1)
    for _ in range(1500):
        nodes = list(NODES)
        for name in rng.sample(sorted(CHANGES), rng.randint(1, 2)):
            at = rng.randrange(len(nodes))
            nodes[at] = replace(nodes[at], **{name: rng.choice(CHANGES[name])})
        conf = NodesConf(tuple(nodes), rng.choice([{}, {"currentTerm": 1}]))
        assert outcome(nodesconf_c, conf) == outcome(nodesconf_py, conf), conf


def test_usual_nodes_do_not_need_the_shared_rules(monkeypatch) -> None:
    thousand = nodesconf_c.parse((Path(__file__).parents[1] / "vectors/nodesconf/09_thousand_nodes.conf").read_bytes())
    confs = [NodesConf(NODES), thousand]
    expected = [nodesconf_py.dump(conf) for conf in confs]
    monkeypatch.delattr(nodesconf_file, "_node_lines")
    assert [nodesconf_c.dump(conf) for conf in confs] == expected
