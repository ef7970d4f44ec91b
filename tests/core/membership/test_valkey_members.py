"""Clusters of raftfast nodes and members of Valkey (PROTOCOL 8, 9), in virtual time.

In most tests, the first named member invites the others and leads at first.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from raftfast.core.consensus import Standing
from raftfast.core.metadata.entries import DelVoter, Entry, Failover, NodeForget, NodeInfo, SetReplicaOf, SlotChange
from raftfast.core.phase import Phase
from raftfast.errors import Conflict, MeetError, NotLinearizable, Rejected
from raftfast.messages import AppendEntries, InstallSnapshot, Module, Propose, Unchanged
from valkey_member import Mixed, Valkey
from wiring import Commands


def valkey(world: Mixed, name: str) -> Valkey:
    host: Any = world[name]
    assert isinstance(host, Valkey)
    return host


def slots(world: Mixed, name: str, *numbers: int) -> Entry:
    """Returns an entry by which a member takes free slots."""
    return SlotChange(None, 0, world[name].id, 0, tuple((number, number) for number in numbers))


def replica_of(world: Mixed, replica: str, primary: str, *, seen_by: str = "a") -> Entry:
    state = world[seen_by].member.state
    shards = [state.shard_of(world[name].id) or "" for name in (replica, primary)]
    epochs = [state.shard_epoch(shard) for shard in shards]
    return SetReplicaOf(world[replica].id, shards[0], epochs[0], world[primary].id, shards[1], epochs[1])


def take_many_slots(world: Mixed, name: str) -> None:
    """Creates so many entries that the leader trims its log."""
    for number in range(150):
        if name.isupper():
            world.done(valkey(world, name).wish(f"SLOT_CHANGE - 0 {world[name].id} 0 {number}"))
        else:
            world.done(world[name].entry(slots(world, name, number)))


# ---------------------------------------------------------------------- a common log


@pytest.mark.medium
@pytest.mark.parametrize("names", ["aVW", "VWa", "VaW"])
@pytest.mark.parametrize("newest", [False, True])
def test_each_member_can_lead_and_commit_entries_with_the_others(names: str, newest: bool) -> None:
    world = Mixed(names, newest=newest)
    world.form(names)
    for name in names:
        others = [each for each in names if each != name]
        world[name].crash()
        world.until(lambda others=others: any(map(world.leads, others)))
        world[name].start()
        world.agree()
    world.done(world["a"].entry(slots(world, "a", 1, 2)))
    world.done(valkey(world, "V").wish(f"SLOT_CHANGE - 0 {world['V'].id} 0 3-4"))
    assert [view[4] for _, view in sorted(world.agree().items())] == [[1, 2], [3, 4], []]


def test_valkey_leader_that_has_forgotten_a_term_stops_no_member() -> None:
    world = Mixed("VWa")
    world.form("VWa")
    for name in "VWa":
        world[name].crash()
    for name in "VW":
        world[name].start()
    world.until(lambda: world.leads("V") or world.leads("W"))
    world.run(3.0)
    world["a"].start()
    world.agree()


@pytest.mark.parametrize("is_far_behind", [False, True])
def test_entries_that_a_valkey_leader_sends_before_hello_are_accepted(is_far_behind: bool) -> None:
    world = Mixed("VWa", early=True)
    world.form("VWa")
    world["a"].crash()
    if is_far_behind:
        take_many_slots(world, "V")
    world["a"].start()
    world.agree(seconds=3.0)
    if is_far_behind:
        assert any(isinstance(message, InstallSnapshot) for _, to, message in world.passed if to == "a")


def test_messages_before_hello_share_one_memory_limit() -> None:
    world = Mixed("a", max_frame=9 << 20)
    member = world["a"].member
    for link in (901, 902, 903):
        member.on_link_opened(link, None, f"10.9.9.{link - 900}", "10.0.0.1", world.now)
        member.on_messages(link, [InstallSnapshot("f" * 40, 1, 5, 1, bytes(4 << 20))], world.now)
    assert member.links.infos.keys() == {902, 903}


def needs_a_snapshot() -> Mixed:
    """A cluster that `a` leads. `V`, a member of Valkey, is down, and the entries that it lacks are compacted."""
    world = Mixed("aVW")
    world.form("aVW")
    world["V"].crash()
    take_many_slots(world, "a")
    world.run(10.0)
    return world


@pytest.mark.medium
def test_valkey_member_accepts_a_snapshot_and_the_entries_after_it() -> None:
    world = needs_a_snapshot()
    world["V"].start()
    world.agree()
    world.done(world["a"].entry(slots(world, "a", 500)))
    world.agree()


@pytest.mark.medium
def test_valkey_member_gets_a_snapshot_only_after_it_has_answered() -> None:
    """Its answer has no round, so two open messages would let it confirm a read that it never heard of."""
    world = needs_a_snapshot()
    a = world["a"]
    read: list[Any] = []
    run = a.run
    a.run = lambda worker, *job: read.append(job) if worker == "pieces" else run(worker, *job)  # type: ignore[method-assign]
    world["V"].start()
    world.until(lambda: bool(read))
    world.held = lambda sender, to, message: sender is world["V"]
    world.run(0.2)  # a heartbeat leaves
    seen = len(world.passed)
    del a.run  # type: ignore[method-assign]
    a.workers["pieces"].extend(read)
    world.run(0.1)
    assert not any(isinstance(message, InstallSnapshot) for _, _, message in world.passed[seen:])
    world.release()
    world.agree()


# ---------------------------------------------------------------------- members and voters


def test_valkey_leader_can_forget_a_voter_without_removing_its_vote_first() -> None:
    """The version of mid-2026 does that."""
    world = Mixed("VWa")
    world.form("VWa")
    world.done(valkey(world, "V").wish(f"NODE_FORGET {world['W'].id} 0"))
    assert world["W"].id not in world.agree("Va")
    assert world["a"].member.raft.voters == {world["V"].id, world["a"].id}


def test_newest_valkey_member_can_ask_a_raftfast_leader_to_forget_a_voter() -> None:
    world = Mixed("abVW", newest=True)
    world.form("abVW")
    gone = world["b"].id
    world.done(valkey(world, "V").wish(f"NODE_FORGET {gone} 0"))
    assert f"FORGET_VOTER {gone} 0" not in valkey(world, "W").heard
    assert gone not in world.agree("aVW")


def test_newest_valkey_leader_is_asked_with_forget_voter() -> None:
    world = Mixed("VWXa", newest=True)
    for name in "WXa":
        world.done(valkey(world, "V").meet(world[name]))
        world.until(lambda name=name: world[name].id in valkey(world, "V").state.nodes)
    world.until(lambda: len(valkey(world, "V").state.voters()) == 4)
    world.agree()
    gone = world["W"].id
    world.done(world["a"].entry(NodeForget(gone, 0)))
    assert f"FORGET_VOTER {gone} 0" in valkey(world, "V").heard
    assert gone not in world.agree("VXa")


def test_request_to_forget_a_valkey_leader_succeeds_under_the_next_leader() -> None:
    world = Mixed("VWa")
    world.form("VWa")
    gone = world["V"].id
    world.done(world["a"].entry(NodeForget(gone, 0)))
    assert not world.leads("V")
    assert gone not in world.agree("Wa")


def test_proposal_that_the_leader_already_has_succeeds_once_it_is_applied() -> None:
    world = Mixed("ab")
    world.form("ab")
    world.held = lambda sender, to, message: isinstance(message, (Module, Propose))
    b, entry = world["b"], slots(world, "a", 1)
    token = b.entry(entry)
    world.run(0.1)
    index = b.member.raft.last_applied + 1
    link = b.member.links.outbound[world["a"].id].link
    b.driver.link_messages(world.ends[link], [Unchanged(index, entry.encode())])  # type: ignore[arg-type]
    world.run(0.1)
    assert not token.answered
    world.done(world["a"].entry(entry))
    world.done(token)


def test_voter_change_is_pending_until_each_valkey_member_has_applied_it() -> None:
    world = Mixed("abcVW")
    world.form("abcVW")
    world.run(1.0)
    raft = world["a"].member.raft
    world.held = lambda sender, to, message: to.name == "V"
    world.done(world["a"].entry(NodeForget(world["c"].id, 0)))
    assert raft.voter_change_pending
    world.release()
    world.until(lambda: not raft.voter_change_pending)


def test_new_leader_changes_no_voter_before_it_has_heard_the_valkey_members() -> None:
    """They may not have applied the last change, and count votes by what they have applied."""
    world = Mixed("abcVW")
    world.form("abcVW")
    world.run(1.0)
    a, b = world["a"], world["b"]
    world.held = lambda sender, to, message: to.name == "V" and isinstance(message, AppendEntries)
    world.done(a.entry(DelVoter(world["c"].id)))
    a.member.transfer(b.id, world.now)
    world.until(lambda: world.leads("b"))
    voters = b.member.raft.voters
    token = b.entry(DelVoter(a.id))
    world.run(0.4)
    assert b.member.raft.voters == voters
    world.release()
    world.done(token)


def test_node_learns_that_a_valkey_leader_has_forgotten_it() -> None:
    """The version of mid-2026 sends it no further messages."""
    world = Mixed("VWa")
    world.form("VWa")
    world.done(valkey(world, "V").wish(f"NODE_FORGET {world['a'].id} 0"))
    world.until(lambda: world["a"].member.raft.standing is Standing.REMOVED)


@pytest.mark.medium
@pytest.mark.parametrize("is_far_behind", [False, True])
def test_returning_node_follows_a_valkey_leader_that_joined_in_the_meantime(is_far_behind: bool) -> None:
    world = Mixed("VWXa")
    world.form("VWa")
    world["a"].crash()
    world.done(valkey(world, "V").meet(world["X"]))
    world.until(lambda: world["X"].id in valkey(world, "W").state.voters())
    if is_far_behind:
        take_many_slots(world, "V")
    valkey(world, "X").elect()
    world.until(lambda: world.leads("X"))
    world["a"].start()
    world.agree()


# ---------------------------------------------------------------------- reads


def test_valkey_members_confirm_reads_of_a_raftfast_leader() -> None:
    world = Mixed("aVW")
    world.form("aVW")
    world.done(world["a"].barrier())
    world["V"].crash()
    world["W"].crash()
    token = world["a"].barrier()
    world.run(5.0)
    assert isinstance(token.error, NotLinearizable)


@pytest.mark.parametrize("newest", [False, True])
def test_read_under_a_valkey_leader_sees_what_was_committed_and_changes_nothing(newest: bool) -> None:
    world = Mixed("Vab", newest=newest)
    world.form("Vab")
    a, b = world["a"], world["b"]
    world.done(a.entry(NodeInfo(a.id, a.member.identity.info_text, True)))
    world.held = lambda sender, to, message: to is a and isinstance(message, AppendEntries)
    world.done(b.barrier())
    world.done(b.entry(slots(world, "b", 1)))
    read = a.barrier()
    world.run(0.2)
    assert not read.answered
    world.release()
    world.done(read)
    assert a.member.state.owner_of(1) == b.id
    assert a.member.state.nodes[a.id].nofailover


def test_read_under_a_valkey_leader_does_not_undo_a_flag_that_is_being_set() -> None:
    world = Mixed("Vab")
    world.form("Vab")
    a = world["a"]
    tokens = [a.entry(NodeInfo(a.id, a.member.identity.info_text, True)), a.barrier()]
    for token in tokens:
        world.done(token)
    assert a.member.state.nodes[a.id].nofailover


def test_valkey_leader_gets_no_second_copy_on_a_new_link() -> None:
    world = Mixed("Vab")
    world.form("Vab")
    a, b, leader = world["a"], world["b"], world["V"]
    world.held = lambda sender, to, message: to is a and isinstance(message, AppendEntries)
    late = a.entry(slots(world, "a", 1))
    world.until(lambda: b.member.state.owner_of(1) == a.id)
    world.done(b.entry(SlotChange(a.id, 0, b.id, 0, ((1, 1),))))
    world.cut(a.member.links.outbound[leader.id].link)
    world.run(0.2)
    world.release()
    world.done(late)
    world.run(0.5)
    assert world.agree()[b.id][-1] == [1]


@pytest.mark.parametrize("newest", [False, True])
def test_valkey_voter_takes_over_without_waiting_for_leases(newest: bool) -> None:
    world = Mixed("abV", newest=newest)
    world.form("abV")
    world.run(1.0)
    world["a"].member.transfer(world["V"].id, world.now)
    world.until(lambda: world.leads("V"), 0.2)


# ---------------------------------------------------------------------- joining


def test_node_with_a_state_machine_cannot_meet_a_valkey_member() -> None:
    world = Mixed("aVW", machine=Commands)
    world.done(world["a"].propose(b"x"))
    token = world["a"].meet(world["V"])
    world.until(lambda: token.answered)
    assert isinstance(token.error, MeetError)
    assert "is a Valkey server" in str(token.error)
    token = valkey(world, "W").meet(world["a"])
    world.until(lambda: token.answered)
    assert token.error is not None
    world.done(world["a"].propose(b"y"))


def test_valkey_can_read_the_greeting_of_a_node_that_may_found_a_cluster() -> None:
    world = Mixed("abV", peers="ab")
    world.start("a")
    valkey(world, "V").meet(world["a"])
    world.run(1.0)
    assert any(line.startswith("HI ") for line in valkey(world, "V").heard)


def test_single_control_plane_node_has_no_log() -> None:
    world = Mixed("aV")
    a = world["a"]
    world.done(a.entry(slots(world, "a", 1, 2)))
    for _ in range(2):
        assert a.member.raft.log.last_index == 0
        assert a.member.state.slots_of(a.id) == ((1, 2),)
        a.crash()
        a.start()
        world.run(1.0)
        assert a.member.phase is Phase.ALONE, "only such a node may join another cluster"
    world.done(a.meet(world["V"]))
    assert world.agree()[a.id][4] == [1, 2]


# ---------------------------------------------------------------------- equal states after each entry


def test_a_primary_that_becomes_a_replica_takes_its_replicas_along() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["a"].entry(replica_of(world, "b", "V")))
    world.done(world["a"].entry(replica_of(world, "V", "W")))
    views = world.agree()
    assert {views[world[name].id][1] for name in "bV"} == {world["W"].id}


def test_replica_of_a_node_that_failed_over_follows_the_new_primary() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["a"].entry(replica_of(world, "V", "W")))
    wish = replica_of(world, "b", "W")
    assert isinstance(wish, SetReplicaOf)
    world.done(world["a"].entry(Failover(world["V"].id, world["W"].id, wish.target_shard, wish.target_epoch)))
    world.done(world["a"].entry(replica_of(world, "b", "W")))
    assert world.agree()[world["b"].id][1] == world["V"].id


def test_primary_that_loses_its_last_slot_follows_the_new_owner() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["b"].entry(slots(world, "b", 1)))
    world.done(world["a"].entry(SlotChange(world["b"].id, 0, world["V"].id, 0, ((1, 1),))))
    world.until(lambda: world.agree()[world["b"].id][1] == world["V"].id)


def test_entry_that_a_raftfast_leader_would_refuse_is_applied_from_a_valkey_leader() -> None:
    world = Mixed("VWa")
    world.form("VWa")
    for name, numbers in (("V", "1-3"), ("W", "2-5")):
        world.done(valkey(world, "V").wish(f"SLOT_CHANGE - 0 {world[name].id} 0 {numbers}"))
    assert world.agree()[world["W"].id][4] == [2, 3, 4, 5]


# ---------------------------------------------------------------------- failover by command


def test_raftfast_and_valkey_primaries_report_the_offset_at_which_they_paused() -> None:
    world = Mixed("aVW")
    world.form("aVW")
    world.done(world["a"].entry(replica_of(world, "a", "V")))
    roles = world["a"].member.roles
    assert roles.ask_for_pause(world.now)
    world.until(lambda: roles.paused_at == 0)
    valkey(world, "V").heard.clear()
    world.done(world["a"].entry(Failover(world["a"].id, world["V"].id, world["V"].shard, 1)))
    valkey(world, "V").say(valkey(world, "V").outs[world["a"].id], "FAILOVER_PREPARE")
    world.until(lambda: "FAILOVER_PAUSED 0" in valkey(world, "V").heard)


# ---------------------------------------------------------------------- all together


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_five_members_survive_kills_restarts_and_moving_replicas(seed: int) -> None:
    names = "abcVW"
    world = Mixed(names, newest=seed % 2 == 1, early=seed % 4 > 1)
    world.form(names)
    source = random.Random(seed)
    for slot in range(60):
        name = source.choice(names)
        host = world[name]
        if not host.up:
            host.start()
        elif source.random() < 0.4 and all(each.up for each in world.hosts.values()):
            host.crash()
        elif name.islower():
            wish = slots(world, name, slot)
            if source.random() < 0.5:
                target = source.choice(names.replace(name, ""))
                wish = replica_of(world, name, target, seen_by=name)
            host.entry(wish)
        else:
            valkey(world, name).wish(f"SLOT_CHANGE - 0 {host.id} {valkey(world, name).state.epoch(host.id)} {slot}")
        world.run(source.choice((0.1, 0.5, 3.0)))
    for host in world.hosts.values():
        if not host.up:
            host.start()
    assert len(world.agree(seconds=60.0)) == 5
    world.run(5.0)
    world.agree()


@pytest.mark.medium
@pytest.mark.parametrize("newest", [False, True])
def test_leader_appends_no_entry_after_which_valkey_would_have_other_epochs(newest: bool) -> None:
    world = Mixed("abcV", newest=newest)
    world.form("abcV")
    a, b = world["a"], world["b"]
    moved = replica_of(world, "b", "a")
    world.done(a.entry(moved))
    world.done(a.entry(replica_of(world, "c", "a")))
    world.done(a.entry(Failover(b.id, a.id, a.shard, 2)))
    world.done(a.entry(Failover(a.id, b.id, a.shard, 3)))
    repeated = [moved, Failover(a.id, b.id, a.shard, 3), Failover(a.id, b.id, a.shard, 4)]
    ahead = SetReplicaOf(world["V"].id, world["V"].shard, 7, a.id, a.shard, 4)
    last = a.member.raft.log.last_index
    tokens = [a.entry(entry) for entry in (*repeated, ahead)]
    world.run(0.5)
    assert [type(token.error) for token in tokens] == [Conflict, Conflict, Rejected, Conflict]
    assert a.member.raft.log.last_index == last
    world.agree()
