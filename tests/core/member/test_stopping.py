"""A voter that stops gracefully leads only while no other voter can."""

from __future__ import annotations

import pytest

from raftfast import Rejected
from raftfast.core.member.notices import STOP_NOTICE
from raftfast.runtime import procedures
from wiring import Wiring

pytestmark = pytest.mark.medium


def formed(names: str, stopping: str, *, are_notices_known: bool = True) -> Wiring:
    """`a` leads. The members in `stopping` are writing their last snapshots."""
    world = Wiring(names)
    world.form(names)
    if not are_notices_known:
        world.held = lambda sender, to, message: message == STOP_NOTICE and to.name == "a"
    for name in stopping:
        stop(world, name)
    return world


def stop(world: Wiring, name: str) -> None:
    next(procedures.end(world[name].driver), None)
    world.settle()


@pytest.mark.parametrize("staying", "bcde")
def test_leader_hands_over_to_the_voter_that_stays(staying: str) -> None:
    world = formed("abcde", "bcde".replace(staying, ""))
    term = world["a"].member.raft.current_term
    stop(world, "a")
    world.run(2.0)
    assert (world.leader.name, world.leader.member.raft.current_term) == (staying, term + 1)


def test_stopping_voter_passes_on_what_a_leader_of_an_earlier_release_hands_it() -> None:
    world = formed("abc", "b", are_notices_known=False)
    world["a"].member.transfer(world["b"].id, world.now)
    world.settle()
    assert world.leader.name == "b"
    world.run(0.5)
    assert world.leader.name != "b"


def test_leader_stays_if_all_voters_stop() -> None:
    world = formed("abc", "cba")
    term = world["a"].member.raft.current_term
    world.run(2.0)
    assert (world.leader.name, world.leader.member.raft.current_term) == ("a", term)


def test_stopping_voter_is_no_successor_until_it_has_restarted() -> None:
    world = formed("abc", "b")
    with pytest.raises(Rejected, match="is stopping"):
        world["a"].member.transfer(world["b"].id, world.now)
    assert not world["a"].member.raft.may_lead_next(world["b"].id)
    world["b"].crash()
    world["b"].start()
    world.until(lambda: world["a"].member.raft.may_lead_next(world["b"].id), 1.0)
