"""When a disk counts as stalled, what follows from that, and elections on slow disks (PROTOCOL 4, 10)."""

from __future__ import annotations

import pytest

from client_wiring import add_client
from raftfast import Role
from raftfast.core.consensus.durability import Durability
from raftfast.runtime.procedures import send_calls
from raftfast.runtime.ready import is_ready
from wiring import Wiring

T = 1.0


def formed(names: str = "abc", **knobs: object) -> Wiring:
    world = Wiring(names, **knobs)
    world.form(names)
    world.done(world["a"].propose(b"first"))
    world.run(T)
    return world


@pytest.mark.parametrize("others_keep_up", [False, True])
def test_disk_with_a_growing_backlog_is_stalled_only_if_the_others_keep_up(others_keep_up: bool) -> None:
    writes = Durability(0, (0, None))
    for step in range(1, 100):
        writes.begin(step, step / 10)
        writes.end(step // 2, step / 10)
        committed = step if others_keep_up else writes.index
        is_stalled = writes.watch(step / 10, T, committed - 10, has_memory=True)
        assert step >= 60 or not is_stalled
    assert is_stalled == others_keep_up


def test_blocked_event_loop_is_not_blamed_on_the_disk() -> None:
    world = formed("a")
    world["a"].disk_held = True
    world["a"].propose(b"x")
    world.settle()
    world.now += 10 * T
    world.run(0.2 * T)
    assert is_ready(world["a"].member)
    world.run(3 * T)
    assert not is_ready(world["a"].member)


@pytest.mark.medium
@pytest.mark.parametrize(("size", "stays", "goes"), [(1, 9, 3), (20_000, 2, 2)])
def test_compaction_gets_more_time_while_the_log_has_memory(size: int, stays: int, goes: int) -> None:
    world = formed(max_log_bytes=10_000)
    leader = world["a"]
    leader.disk_held = True
    leader.compact()
    world.until(lambda: leader.member.raft.writes.is_rewriting)
    world.done(leader.propose(b"x" * size))
    world.run(stays * T)
    assert world.leader is leader
    assert is_ready(leader.member)
    world.run(goes * T)
    assert not is_ready(leader.member)
    leader.disk_held = False
    world.until(lambda: is_ready(leader.member) and not leader.member.raft.writes.is_rewriting)


@pytest.mark.medium
def test_leader_with_a_hung_disk_serves_its_own_callers_until_it_hands_over_after_15_t() -> None:
    world = formed()
    leader = world["a"]
    leader.disk_held = True
    began = world.now
    while world.now < began + 14 * T:
        world.done(leader.propose(b"x" * 20_000))
        world.run(0.5 * T)
    assert world.leader is leader
    assert not is_ready(leader.member)
    world.run(2 * T)
    assert world.leader is not leader


def test_leader_with_a_hung_disk_hands_over_at_once_if_its_log_is_overfull() -> None:
    world = formed(max_log_bytes=10_000)
    world["a"].disk_held = True
    world.done(world["a"].propose(b"x" * 20_000))
    world.run(4 * T)
    assert world.leader is not world["a"]


@pytest.mark.medium
def test_leader_with_a_hung_disk_stays_if_the_others_could_not_elect() -> None:
    world = formed()
    world["a"].disk_held = True
    world.done(world["a"].propose(b"x"))
    world["c"].crash()
    world.run(17 * T)
    assert world["a"].member.raft.is_leader
    world.done(world["b"].barrier())


@pytest.mark.medium
def test_answers_do_not_pile_up_behind_a_term_that_cannot_be_stored() -> None:
    world = formed()
    world["a"].disk_held = True
    world["a"].propose(b"x")
    world.run(20 * T)
    assert world.leader is not world["a"]
    assert sum(len(each.held) + len(each.owed) for each in world["a"].member.raft.writes.awaited.values()) < 5


def with_hung_disk(names: str, hung: str) -> Wiring:
    world = formed(names)
    world[hung].disk_held = True
    world["a"].propose(b"x")
    world.run(4 * T)
    return world


def test_stop_sends_the_waiting_calls_of_a_follower_with_a_hung_disk() -> None:
    world = with_hung_disk("abc", "c")
    for _ in range(1000):
        world["c"].propose(b"burst")
    for _ in send_calls(world["c"].driver, 8 * T):
        world.run(0.05 * T)
    world["c"].crash()
    world.run(T)
    assert world["a"].machine.applied.count(b"burst") == 1000


def test_client_starts_and_reads_while_the_disk_of_its_only_member_hangs() -> None:
    world = with_hung_disk("a", "a")
    client = add_client(world, "a")
    world.until(lambda: is_ready(client.member))
    world.done(client.barrier())


def test_new_client_avoids_a_follower_whose_disk_could_not_write_its_snapshot() -> None:
    world = with_hung_disk("abc", "c")
    client = add_client(world, "c")
    world.until(lambda: "disk" in client.member.waits_for(world.now))


def test_new_client_leaves_a_leader_whose_disk_does_not_write_its_snapshot() -> None:
    world = with_hung_disk("abc", "a")
    world["a"].install_held = True
    client = add_client(world, "ab")
    world.part("x", "b")
    world.until(lambda: client.member.upstreams.current is not None)
    world.heal()
    world.until(lambda: is_ready(client.member))
    assert world.leader is world["a"]


def test_follower_with_a_hung_disk_takes_no_entries_beyond_its_limit() -> None:
    world = formed(max_log_bytes=1000)
    world["c"].disk_held = True
    world.done(world["a"].propose(b"x" * 2000))
    world.run(4 * T)
    held = world["c"].member.raft.log.nbytes
    world.done(world["a"].propose(b"last"))
    assert world["c"].member.raft.log.nbytes == held
    world["c"].disk_held = False
    world.until(lambda: world["c"].machine.applied[-1] == b"last")


@pytest.mark.medium
@pytest.mark.parametrize(("slow", "seconds", "most_terms"), [("bc", 1.2, 1), ("bc", 2.5, 1), ("c", 2.5, 4)])
def test_election_ends_although_a_sync_takes_longer_than_t(slow: str, seconds: float, most_terms: int) -> None:
    world = formed()
    world.isolate("c")
    world.done(world["a"].propose(b"only b can win"))
    world["a"].crash()
    world.heal()
    raft = world["b"].member.raft
    term = raft.current_term
    began: dict[str, float] = {}

    def has_committed() -> bool:
        for name in slow:
            world[name].disk_held = True
            world[name].driver.disk.check_at = float("inf")  # a look at the free space needs no sync
            if world[name].workers["disk"] and world.now >= began.setdefault(name, world.now) + seconds:
                world[name].do_job()
                del began[name]
        return raft.is_leader and raft.has_established_leader

    world.until(has_committed, 40 * T)
    assert raft.current_term <= term + most_terms


@pytest.mark.medium
def test_voters_whose_disks_have_hung_do_not_wait_for_a_candidate_that_has_gone() -> None:
    world = formed("abcde")
    for name in "cde":
        world[name].disk_held = True
    world["a"].propose(b"x")
    world.run(4 * T)
    world["a"].crash()
    world.run(10 * T)
    assert {world[name].member.raft.voted_for for name in "cde"} == {world["b"].member.node_id}
    world["b"].crash()
    world.run(2 * T)
    for name in "cde":
        world[name].disk_held = False
    world.until(lambda: any(world[name].member.raft.is_leader for name in "cde"), 2 * T)


def test_split_vote_on_hung_disks_is_repeated_soon_after_they_are_back() -> None:
    world = formed()
    world["a"].crash()
    for name in "bc":
        world[name].disk_held = True
        world[name].member.raft._become_candidate(transfer=False)
    world.run(4 * T)
    for name in "bc":
        world[name].disk_held = False
    world.until(lambda: any(world[name].member.raft.is_leader for name in "bc"), 2 * T)


@pytest.mark.medium
@pytest.mark.parametrize("trouble", ["rival", "cut"])
def test_nobody_gives_up_an_election_that_only_waits_for_a_disk(trouble: str) -> None:
    world = formed("abcde")
    world["a"].crash()
    world.settle()
    for name in "bcde":
        world[name].disk_held = True
        world[name].member.raft._election_deadline = float("inf")  # the test chooses the candidates
    for name in "be" if trouble == "rival" else "b":
        world[name].member.raft._become_candidate(transfer=False)
    world.run(2 * T)
    world["b"].disk_held = False
    world.run(2 * T)
    if trouble == "cut":
        world.part("b", "c")
        world.cut_all(world["c"], world["b"])
        world.run(0.2 * T)
    world["c"].disk_held = False
    world["e"].disk_held = trouble != "rival"
    world.run(1.2 * T)
    assert Role.PRE_CANDIDATE not in {world[name].member.raft.role for name in "bcde"}
    world.heal()
    world["d"].disk_held = False
    world.until(lambda: world["b"].member.raft.is_leader, T)
