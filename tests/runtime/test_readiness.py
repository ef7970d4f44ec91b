"""A member is ready while it has applied what its leader had committed at most T ago (PROTOCOL 5.7)."""

from __future__ import annotations

import pytest

from raftfast.messages import AppendEntries, Hello, SnapshotPiece
from raftfast.runtime.ready import is_ready, waits_for
from wiring import Wiring

T = 1.0
TRIMMING = {"trim_keep": 0, "trim_keep_time": 0.0, "max_log_bytes": 500, "snapshot_piece_bytes": 100}


def write(world: Wiring, count: int) -> None:
    for _ in range(count):
        world.done(world.leader.propose(b"x" * 20))


def with_c_restarted(**knobs: object) -> Wiring:
    """Returns a cluster in which `c` has just started, with a stored state of this term and 40 commands missing."""
    world = Wiring("abc", **knobs)
    world.form("abc")
    write(world, 3)
    world.run(0.1)
    world["c"].compact()
    world.settle()
    world["c"].crash()
    write(world, 40)
    world.passed.clear()
    world["c"].start()
    return world


@pytest.mark.medium
@pytest.mark.parametrize(
    ("knobs", "progress"),
    [(TRIMMING, "% of a snapshot of "), ({"max_append_bytes": 1, "max_inflight": 1}, " entries are applied")],
    ids=["snapshot", "log"],
)
def test_restarted_member_is_ready_only_with_all_that_was_committed(knobs: dict[str, object], progress: str) -> None:
    world = with_c_restarted(**knobs)
    c = world["c"]
    budget = [0]

    def is_held(sender: object, to: object, message: object) -> bool:
        has_data = getattr(message, "lines", None) or getattr(message, "data", None)
        if to is not c or not isinstance(message, (AppendEntries, SnapshotPiece)):
            return False
        budget[0] -= bool(has_data)
        return budget[0] < 0

    while len(c.machine.applied) < 43:
        assert not is_ready(c.member), len(c.machine.applied)
        world.release()
        budget[0] = 1
        world.held = is_held
        world.run(0.2)
    world.release()
    world.until(lambda: is_ready(c.member), T)
    assert any("catching up: " in line and progress in line for line in c.warnings), c.warnings


def test_member_stays_ready_until_it_is_behind_for_a_node_timeout() -> None:
    world = Wiring("abc")
    world.form("abc")
    c = world["c"].member
    run = c.applier.run
    c.applier.run = lambda now, is_time_up: False  # type: ignore[method-assign]
    write(world, 1)
    world.run(0.8 * T)
    assert c.raft.last_applied < c.raft.commit_index
    assert is_ready(c)
    world.run(0.4 * T)
    assert not is_ready(c)
    assert waits_for(c) == f"catching up: {c.raft.last_applied} of {c.raft.commit_index} entries are applied"
    c.applier.run = run  # type: ignore[method-assign]
    world.settle()
    assert is_ready(c)


def test_nobody_is_ready_after_a_restart_of_all_before_it_has_applied_the_old_log() -> None:
    """The first commit index that the new leader tells is that of its own stored state."""
    world = Wiring("abc")
    world.form("abc")
    write(world, 5)
    for host in world.hosts.values():
        host.crash()
    for host in world.hosts.values():
        host.start()
        host.member.applier.run = lambda now, is_time_up: False  # type: ignore[method-assign]
    members = [host.member for host in world.hosts.values()]
    for _ in range(round(5 * T / 0.02)):
        world.run(0.02)
        assert not any(member.raft.keeps_up(member.now) for member in members)
    assert all(member.raft.has_established_leader for member in members)


def test_refused_append_entries_tell_the_commit_index_too() -> None:
    """The member lacks only entries that are not committed, so it is not behind."""
    world = Wiring("abc")
    world.form("abc")
    write(world, 1)
    world.run(0.2)
    raft = world["c"].member.raft
    term = raft.current_term
    heartbeat = AppendEntries(world["a"].id, term, raft.log.last_index + 1, term, raft.commit_index)
    for _ in range(20):
        raft.receive(world["a"].id, heartbeat, raft.now + T / 10)
        assert raft.keeps_up(raft.now)


def test_new_leader_is_ready_only_with_all_that_earlier_leaders_committed() -> None:
    """What it was told as a follower a moment ago does not count any more."""
    world = Wiring("abc")
    world.form("abc")
    world.run(0.2)
    b = world["b"].member
    b.applier.run = lambda now, is_time_up: False  # type: ignore[method-assign]
    write(world, 1)
    assert world["a"].member.raft.transfer_to(b.node_id, world.now)
    world["a"].driver.schedule()
    world.until(lambda: b.raft.is_leader and b.raft.has_established_leader, T / 2)
    assert not is_ready(b)


@pytest.mark.parametrize(("names", "stays_ready"), [("abc", False), ("a", True)])
def test_leader_that_wakes_up_is_ready_only_if_nobody_can_have_replaced_it(names: str, stays_ready: bool) -> None:
    """A client's poll or the program may ask before the leader's next tick."""
    world = Wiring(names)
    world.form(names)
    write(world, 1)
    world.run(0.2)
    leader = world.leader.member
    assert is_ready(leader, world.now + T / 2)
    assert is_ready(leader, world.now + 2 * T) is stays_ready
    assert waits_for(leader, world.now + 2 * T) == ("" if stays_ready else "waiting for a majority to follow this node")


def test_member_hears_that_it_is_behind_while_the_link_of_its_leader_is_down() -> None:
    world = Wiring("abc")
    world.form("abc")
    world.held = lambda sender, to, message: (sender.name, to.name) == ("a", "c") and type(message) is AppendEntries
    world.until(lambda: bool(world.kept))
    link, old_heartbeat = world.kept[0]
    write(world, 1)
    for _ in range(2):  # the link is slow, but alive
        world.run(0.4 * T)
        world["c"].came(world.ends[world.ends[link].other], old_heartbeat)
        world.flow()
    world.held = lambda sender, to, message: type(message) is Hello
    world.cut(link)
    assert is_ready(world["c"].member)
    world.run(0.7 * T)
    assert not is_ready(world["c"].member)
