"""The cluster entry of a caller takes effect at most once, and its caller gets an honest answer (PROTOCOL 6.2)."""

from __future__ import annotations

import pytest
from test_failover import Data, owner, shard

from raftfast.core.member import Phase
from raftfast.core.metadata.entries import Failover, NodeForget, NodeInfo, SlotChange
from raftfast.core.replication.cluster_changes import GUARDED, Guarded
from raftfast.errors import Conflict, Dropped, Expired, Rejected, UnknownOutcome
from raftfast.messages import AppendEntries, Message, Module, Propose, ReadIndex
from wiring import Host, Token, Wiring

PROPOSALS = (Module, Propose)


def cluster(names: str = "abc", **knobs: float) -> Wiring:
    """Returns a cluster that `a` leads. `a` owns slot 1."""
    world = Wiring(names, **knobs)
    world.form(names)
    world.done(world["a"].entry(SlotChange(None, 0, world["a"].id, 0, ((1, 1),))))
    world.run(0.1)
    return world


def move(world: Wiring, by: str, source: str, target: str) -> Token:
    return world[by].entry(SlotChange(world[source].id, 0, world[target].id, 0, ((1, 1),)))


def owner_of_slot(world: Wiring) -> str:
    owner_id = world.leader.member.state.owner_of(1)
    return next(host.name for host in world.hosts.values() if host.id == owner_id)


def hold(world: Wiring, sender: str, receiver: str, *kinds: type[Message]) -> None:
    world.held = lambda one, to, message: (one.name, to.name) == (sender, receiver) and isinstance(message, kinds)


def renew_link(world: Wiring, dialer: str, listener: str) -> None:
    world.cut(world[dialer].member.links.outbound[world[listener].id].link)
    world.until(lambda: world[listener].id in world[dialer].member.links.outbound)


def hand_over(world: Wiring, to: str) -> None:
    world.leader.member.transfer(world[to].id, world.now)
    world.until(lambda: world[to].member.raft.is_leader)


def skip_guards(host: Host) -> None:
    """Makes the host skip guards, as a Valkey server does."""
    host.member._on_guarded = lambda info, message: None  # type: ignore[method-assign]


@pytest.mark.medium
@pytest.mark.parametrize("skips_guards", [False, True])
@pytest.mark.parametrize("target", ["a", "c"])
def test_entry_in_the_log_is_not_appended_again_after_a_new_link(target: str, skips_guards: bool) -> None:
    world = cluster()
    if skips_guards:
        skip_guards(world["a"])
    hold(world, "a", "c", AppendEntries)
    late = move(world, "c", "a", "b")
    world.until(lambda: owner_of_slot(world) == "b")
    world.done(move(world, "a", "b", target))
    renew_link(world, "c", "a")
    world.release()
    world.done(late)
    world.run(0.5)
    assert owner_of_slot(world) == target


@pytest.mark.parametrize("skips_guards", [False, True])
def test_entry_that_was_lost_with_its_link_is_sent_again_only_with_a_guard(skips_guards: bool) -> None:
    world = cluster()
    if skips_guards:
        skip_guards(world["a"])
    hold(world, "c", "a", *PROPOSALS)
    lost = move(world, "c", "a", "b")
    world.settle()
    world.kept.clear()
    world.release()
    renew_link(world, "c", "a")
    world.until(lambda: lost.answered)
    assert (type(lost.error), owner_of_slot(world)) == ((Expired, "a") if skips_guards else (type(None), "b"))


def test_entry_in_the_log_is_not_appended_again_by_the_next_leader() -> None:
    world = cluster("abcd")
    world.held = lambda sender, to, message: to.name == "c" and isinstance(message, AppendEntries)
    late = move(world, "c", "a", "b")
    world.until(lambda: owner_of_slot(world) == "b")
    world.done(move(world, "a", "b", "a"))
    world.kept.clear()
    hand_over(world, "b")
    world.release()
    world.done(late)
    world.run(0.5)
    assert owner_of_slot(world) == "a"


def test_late_copy_is_not_appended_by_a_leader_that_was_elected_again() -> None:
    world = cluster()
    hold(world, "c", "a", *PROPOSALS, ReadIndex)
    late = move(world, "c", "a", "b")
    world.settle()
    hand_over(world, "b")
    world.done(late)
    world.done(move(world, "b", "b", "a"))
    hand_over(world, "a")
    assert world.is_kept(Propose, "a")
    world.release()
    world.run(0.5)
    assert owner_of_slot(world) == "a"


def test_late_copy_is_not_appended_after_an_equal_entry_has_answered_its_caller() -> None:
    world = cluster()
    hold(world, "c", "a", *PROPOSALS)
    late = move(world, "c", "a", "b")
    world.done(move(world, "b", "a", "b"))
    world.done(late)
    world.done(move(world, "b", "b", "a"))
    world.release()
    world.run(0.5)
    assert owner_of_slot(world) == "a"


def test_copy_that_is_older_than_what_the_leader_remembers_is_dropped() -> None:
    world = cluster()
    a, c = world["a"], world["c"]
    entry = SlotChange(a.id, 0, world["b"].id, 0, ((1, 1),)).encode()
    late = Guarded(a.member.raft.current_term, c.member.raft.last_applied, entry)
    world.done(move(world, "b", "a", "b"))
    world.done(move(world, "b", "b", "a"))
    world.run(4.0)
    assert not a.member.leader_work._appended
    c.member.links.send_to(a.id, late.encode(), world.now)
    world.settle()
    assert owner_of_slot(world) == "a"


def test_equal_entries_of_one_node_are_one_proposal() -> None:
    world = cluster()
    last = world["a"].member.raft.log.last_index
    for token in [move(world, "c", "a", "b") for _ in range(3)]:
        world.done(token)
    assert world["a"].member.raft.log.last_index == last + 1
    assert (world["c"].member.proposals.intake.count, world["c"].member.proposals.intake.nbytes) == (0, 0)


@pytest.mark.parametrize("copies", [1, 2])
def test_refusal_is_certain_only_if_there_is_one_copy(copies: int) -> None:
    world = cluster()
    hold(world, "c", "a", *PROPOSALS)
    wrong = move(world, "c", "b", "c")
    world.settle()
    if copies == 2:
        renew_link(world, "c", "a")
    world.release()
    world.until(lambda: wrong.answered)
    assert type(wrong.error) is (Rejected if copies == 1 else UnknownOutcome)


def test_snapshot_that_may_hide_the_entry_gives_an_unknown_outcome() -> None:
    world = cluster(trim_keep=0, trim_keep_time=0, max_log_bytes=200)
    hold(world, "a", "c", AppendEntries)
    late = move(world, "c", "a", "b")
    world.until(lambda: owner_of_slot(world) == "b")
    world.kept.clear()
    world.isolate("c")
    world.done(move(world, "a", "b", "a"))
    for _ in range(10):
        world.done(world["a"].propose(b"x" * 100))
    world.release()
    world.heal()
    world.until(lambda: late.answered, 2.0)
    assert type(late.error) is UnknownOutcome
    world.run(0.5)
    assert owner_of_slot(world) == "a"


def test_node_that_has_moved_does_not_undo_its_flag_by_the_state_that_it_had_stored() -> None:
    world = cluster()
    c = world["c"]
    world.done(c.entry(NodeInfo(c.id, c.member.identity.info_text, True)))
    c.crash()
    c.move("10.0.9.9")
    c.start()
    c.member.lifecycle.propose_own_address(world.now)
    world.until(lambda: world["a"].member.state.nodes[c.id].address.ip == "10.0.9.9")
    world.run(3.0)
    assert world["a"].member.state.nodes[c.id].nofailover


@pytest.mark.parametrize("is_sent", [False, True])
def test_address_from_a_member_that_lags_does_not_undo_a_flag(is_sent: bool) -> None:
    world = cluster()
    b, c = world["b"], world["c"]
    hold(world, "a", "b", AppendEntries)
    world.done(c.entry(NodeInfo(c.id, c.member.identity.info_text, True)))
    if not is_sent:
        world.release()
        world.settle()
    b.member.changes.add_address(NodeInfo(c.id, "10.0.9.9:7000@17000,", False), world.now)
    world.run(0.3)
    world.release()
    world.run(0.3)
    assert world["a"].member.state.nodes[c.id].nofailover


@pytest.mark.parametrize(
    "data", [b"", b"1 2", b"1 2 APP - x", b"1 2 noop", b"1 x NOOP", b"1 2 NOOP\nNOOP", b"1 2 WHAT"]
)
def test_malformed_guard_is_skipped(data: bytes) -> None:
    assert Guarded.decode(Module(GUARDED, 0, data)) is None


# ---------------------------------------------------------------------- a failover without force


def paused_shard() -> tuple[Wiring, Data, Failover]:
    """Returns a cluster whose primary `p` has paused for `q`, its data plane, and the entry that `q` must propose."""
    world = shard()
    p, q = world["p"], world["q"]
    assert q.member.roles.ask_for_pause(world.now)
    world.until(lambda: q.member.roles.paused_at is not None)
    data = p.member.roles.data_plane
    assert isinstance(data, Data)
    return world, data, Failover(q.id, p.id, p.shard, q.member.state.shard_epoch(p.shard))


@pytest.mark.medium
def test_primary_stays_paused_until_it_knows_the_outcome() -> None:
    world, data, entry = paused_shard()
    for name in "aqr":
        world[name].disk_held = True
    world["q"].entry(entry)
    world.run(2.5)
    assert len(data.pauses) > 2
    for name in "aqr":
        world[name].disk_held = False
    world.until(lambda: world["p"].member.state.owner_of(0) == world["q"].id)  # there may be an election first
    world.run(0.5)
    count = len(data.pauses)
    world.run(3.0)
    assert len(data.pauses) == count


@pytest.mark.medium
def test_primary_that_is_forgotten_before_it_hears_the_outcome_stays_paused_until_it_is_reset() -> None:
    world, data, entry = paused_shard()
    a, p = world["a"], world["p"]
    world.isolate("p")
    world.done(world["q"].entry(entry))
    world.done(a.entry(NodeForget(p.id, a.member.state.shard_epoch(entry.shard_id))))
    world.heal()
    world.until(lambda: p.member.phase is Phase.FORGOTTEN)
    assert p.member.state.owner_of(0) == p.id
    world.run(3.0)
    data.pauses.clear()
    world.run(3.0)
    assert sum(data.pauses) >= 3.0
    assert not p.member.changes

    reset = Token()
    p.member.reset(reset, world.now)
    world.done(reset)
    world.run(1.0)
    data.pauses.clear()
    world.run(3.0)
    assert not data.pauses


def test_failover_that_arrives_after_the_pause_is_refused() -> None:
    world, data, entry = paused_shard()
    hold(world, "q", "a", *PROPOSALS)
    late = world["q"].entry(entry)
    world.run(2.5)
    assert data.pauses == [2.0]
    world.release()
    world.until(lambda: late.answered)
    assert isinstance(late.error, Conflict)
    assert owner(world) is world["p"]


def test_failover_is_not_sent_to_a_leader_that_appears_too_late() -> None:
    world, _, entry = paused_shard()
    world["a"].lose(unnoticed=True)
    late = Token()
    world["q"].member.propose_entry(entry, late, world.now, send_by=world.now + 0.5)
    world.until(lambda: late.answered)
    assert isinstance(late.error, Dropped)
    assert owner(world) is world["p"]
