"""One rule, `refusal_of_join`, decides about every way into an existing or new cluster (PROTOCOL 8)."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from test_founding import begun, is_one

from raftfast.core.membership import founding, leader
from raftfast.core.metadata.entries import NodeJoin
from raftfast.core.metadata.members import ClusterMember
from wiring import Wiring

pytestmark = pytest.mark.medium


def admit(monkeypatch: pytest.MonkeyPatch, *ids: str) -> None:
    """Replaces the rule: only these nodes may join."""

    def rule(join: NodeJoin, live_voters: Iterable[ClusterMember], replace_after: float) -> str:
        return "" if join.node_id in ids else f"{join.node_id} is not on the list"

    for module in (founding, leader):
        monkeypatch.setattr(module, "refusal_of_join", rule)


@pytest.mark.parametrize(("asker", "other"), ["ac", "ca", "bc", "cb"])
def test_rule_applies_to_meet(asker: str, other: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = Wiring("abc")
    world.form("ab")
    members = {world["a"].id, world["b"].id}
    admit(monkeypatch, *members)
    met = world[asker].meet(world[other])
    world.until(lambda: met.answered)
    assert not met.ok
    assert {name: world[name].member.state.nodes.keys() for name in "ab"} == {"a": members, "b": members}


def test_rule_applies_to_a_founding(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Wiring("abc", peers="abc")
    ids = [world[name].id for name in "abc"]
    admit(monkeypatch, *ids[:2])
    world.start("abc")
    world.run(5.0)
    assert [world[name].member.raft.log.last_index for name in "abc"] == [0, 0, 0]
    admit(monkeypatch, *ids)
    world.until(lambda: is_one(world))


def test_rule_applies_to_a_process_that_lost_its_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    world = begun()
    admit(monkeypatch)
    world["c"].lose()
    world["c"].start()
    world.run(20.0)
    assert world["c"].id not in world.leader.member.raft.members
