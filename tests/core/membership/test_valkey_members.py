"""Clusters whose members speak Valkey's dialect (PROTOCOL 19), in virtual time. Upper-case names pass for servers.

In most tests, the first named member invites the others and leads at first.
"""

import random
from dataclasses import replace

import pytest

from mixed import Mixed
from raftfast.core.metadata.entries import (
    AddVoter,
    DelVoter,
    Entry,
    Failover,
    NodeForget,
    NodeInfo,
    SetReplicaOf,
    SlotChange,
)
from raftfast.core.phase import Phase
from raftfast.errors import Conflict, MeetError, NotLinearizable, Rejected
from raftfast.messages import AppendEntries, AppendEntriesAck, Hello, InstallSnapshot, Module, Propose, Unchanged
from wiring import Commands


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
        world.done(world[name].entry(slots(world, name, number)))


# ---------------------------------------------------------------------- a common log


@pytest.mark.medium
@pytest.mark.parametrize("names", ["aVW", "VWa", "VaW"])
def test_each_member_can_lead_and_commit_entries_with_the_others(names: str) -> None:
    world = Mixed(names)
    world.form(names)
    for name in names:
        others = [each for each in names if each != name]
        world[name].crash()
        world.until(lambda others=others: any(map(world.leads, others)))
        world[name].start()
        world.agree()
    world.done(world["a"].entry(slots(world, "a", 1, 2)))
    world.done(world["V"].entry(slots(world, "V", 3, 4)))
    state = world.agree()
    assert [state.slots_of(world[name].id) for name in "aVW"] == [((1, 2),), ((3, 4),), ()]


@pytest.mark.parametrize(
    ("message", "reason"),
    [(Hello("f" * 40, "10.9.9.9:1@2"), "neither that of raftfast"), (Propose(b"NOOP"), "before identification")],
)
def test_peer_without_a_known_greeting_is_refused(message: Hello | Propose, reason: str) -> None:
    world = Mixed("a")
    member = world["a"].member
    member.on_link_opened(901, None, "10.9.9.9", "10.0.0.1", world.now)
    member.on_messages(901, [message], world.now)
    ((link, text),) = member.orders.closes
    assert link == 901
    assert reason in text


@pytest.mark.medium
@pytest.mark.parametrize("names", ["aVW", "VaW"])
def test_each_make_gets_a_snapshot_from_the_other(names: str) -> None:
    world = Mixed(names)
    world.form(names)
    world[names[1]].crash()
    take_many_slots(world, names[0])
    world.run(10.0)
    world[names[1]].start()
    world.agree()
    assert any(isinstance(message, InstallSnapshot) for _, to, message in world.passed if to == names[1])


def test_leader_finds_the_one_entry_that_a_server_has_not_compacted() -> None:
    """The server's answers were lost, and it has stored its state since. It refuses each entry before that."""
    world = Mixed("abV")
    world.form("abV")
    a, server = world["a"], world["V"]
    world.held = lambda sender, to, message: sender is server
    for number in range(3):
        world.done(a.entry(slots(world, "a", number)))
    world.run(0.1)
    stored = server.member.raft.last_applied
    world.isolate("V")
    world.release()
    world.done(a.entry(slots(world, "a", 9)))
    came = server.came

    def refuse_compacted(link, message) -> None:
        if isinstance(message, AppendEntries) and message.prev_log_index < stored:
            link.send(AppendEntriesAck(message.term, False, stored + 1, 0, message.round))
        else:
            came(link, message)

    server.came = refuse_compacted  # type: ignore[method-assign]
    world.done(a.entry(slots(world, "a", 10)))
    world.heal()
    assert world.agree().owner_of(10) == a.id


def test_server_is_told_after_which_entry_it_may_repeat_a_conflict() -> None:
    world = Mixed("abV")
    world.form("abV")
    stale = replica_of(world, "V", "a")
    world.done(world["a"].entry(replica_of(world, "b", "a")))
    token = world["V"].entry(stale)
    world.until(lambda: token.answered)
    assert ("V", b"REJECT conflict %d %b" % (world["a"].member.raft.log.last_index, stale.encode())) in world.frames


# ---------------------------------------------------------------------- members and voters


def test_request_to_forget_a_valkey_leader_succeeds_under_the_next_leader() -> None:
    world = Mixed("VWa")
    world.form("VWa")
    gone = world["V"].id
    world.done(world["a"].entry(NodeForget(gone, 0)))
    assert not world.leads("V")
    assert gone not in world.agree("Wa").nodes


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


@pytest.mark.parametrize(("names", "commits"), [("abcd", True), ("abcV", False)])
def test_beside_servers_a_change_needs_a_majority_of_the_former_voters_too(names: str, commits: bool) -> None:
    world = Mixed(names)
    world.form(names)
    a, last = world["a"], world[names[3]]
    world.held = lambda sender, to, message: to.name in names[2:] and last.id not in a.member.raft.voters
    token = a.entry(DelVoter(last.id))
    world.until(lambda: last.id not in a.member.raft.voters)
    read = a.barrier()
    world.run(0.3)
    assert (token.answered, read.answered) == (commits, commits)
    world.release()
    world.done(token)


@pytest.mark.parametrize(("names", "is_elected"), [("abcd", True), ("abcV", False)])
def test_beside_servers_an_election_needs_a_majority_of_the_former_voters_too(names: str, is_elected: bool) -> None:
    world = Mixed(names)
    world.form(names)
    a, last = world["a"], world[names[3]]
    a.entry(DelVoter(last.id))
    world.held = lambda sender, to, message: to is a and last.id not in a.member.raft.voters
    world.until(lambda: last.id not in world["b"].member.raft.voters)
    for name in names:
        world[name].crash()
    world.release()
    world.start("bc")  # they know of the servers only from their files
    world.run(6.0)
    assert (world.leads("b") or world.leads("c")) is is_elected
    last.start()
    world.until(lambda: any(map(world.leads, names)))


def test_node_that_has_no_link_with_a_server_is_told_of_it() -> None:
    world = Mixed("abV")
    world.part("b", "V")
    world.form("abV")
    assert world["b"].member.raft.has_servers


def test_new_leader_tells_a_server_that_each_voter_change_but_the_last_is_committed() -> None:
    """Otherwise the server would store two changes that it has not applied."""
    world = Mixed("abV")
    world.form("abV")
    raft = world["a"].member.raft
    first = raft.log.last_index + 1
    for number, entry in enumerate((DelVoter(world["b"].id), DelVoter(world["V"].id)), first):
        raft.log.append(raft.current_term, b"%d %b" % (raft.current_term, entry.encode()))
        raft._read_voter_changes(number)
    raft._become_leader()
    assert raft.commit_index == first


@pytest.mark.medium
def test_server_that_declines_its_vote_loses_it_and_is_not_promoted() -> None:
    world = Mixed("abV")
    world.form("abV")
    server = world["V"]
    server.member.set_address(replace(server.address, aux={**server.address.aux, "voter": "no"}), world.now)
    world.until(lambda: not world["a"].member.is_voter(server.id))
    last = world["a"].member.raft.log.last_index
    world.run(2.0)
    assert world["a"].member.raft.log.last_index == last


@pytest.mark.medium
@pytest.mark.parametrize("is_far_behind", [False, True])
def test_returning_node_follows_a_valkey_leader_that_joined_in_the_meantime(is_far_behind: bool) -> None:
    world = Mixed("VWXa")
    world.form("VWa")
    world["a"].crash()
    world.done(world["V"].meet(world["X"]))
    world.until(lambda: world["W"].member.is_voter(world["X"].id))
    if is_far_behind:
        take_many_slots(world, "V")
    world["V"].member.transfer(world["X"].id, world.now)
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


def test_read_under_a_valkey_leader_sees_what_was_committed_and_changes_nothing() -> None:
    world = Mixed("Vab")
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
    assert world.agree().owner_of(1) == b.id


def test_valkey_voter_takes_over_without_waiting_for_leases() -> None:
    world = Mixed("abV")
    world.form("abV")
    world.run(1.0)
    world["a"].member.transfer(world["V"].id, world.now)
    world.until(lambda: world.leads("V"), 0.2)


@pytest.mark.medium
@pytest.mark.parametrize("names", ["abV", "WbV"])
def test_replica_without_data_does_not_replace_a_server_at_offset_0(names: str) -> None:
    """A server counts its writes only once a replica has connected, so it may have keys."""
    world = Mixed(names)
    world.form(names)
    b, server = world["b"], world["V"]
    world.done(server.entry(slots(world, "V", 1)))
    world.done(b.entry(replica_of(world, "b", "V", seen_by="b")))
    world.run(1.0)
    assert b.member.roles.ask_for_pause(world.now) is not None
    world.until(lambda: not b.member.roles.awaits_pause)
    assert not b.member.roles.has_all_writes
    server.crash()
    world.until(lambda: b.member.state.nodes[server.id].failed)
    world.run(3.0)
    assert b.member.state.primary_of(b.id) == server.id


# ---------------------------------------------------------------------- joining


def test_node_with_a_state_machine_cannot_meet_a_valkey_member() -> None:
    machines = [Commands()]
    world = Mixed("aVW", machine=lambda: machines.pop() if machines else None)
    world.done(world["a"].propose(b"x"))
    token = world["a"].meet(world["V"])
    world.until(lambda: token.answered)
    assert isinstance(token.error, MeetError)
    assert "is a Valkey server" in str(token.error)
    token = world["W"].meet(world["a"])
    world.until(lambda: token.answered)
    assert token.error is not None
    world.done(world["a"].propose(b"y"))


def test_valkey_can_read_the_greeting_of_a_node_that_may_found_a_cluster() -> None:
    world = Mixed("abV", peers="ab")
    world.start("a")
    world["V"].start()
    world["V"].meet(world["a"])
    world.run(1.0)
    (greeting,) = {payload for to, payload in world.frames if payload.startswith(b"HI ")}
    assert b"founders" not in greeting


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
    assert world.agree().slots_of(a.id) == ((1, 2),)


# ---------------------------------------------------------------------- equal states after each entry


def test_a_primary_that_becomes_a_replica_takes_its_replicas_along() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["a"].entry(replica_of(world, "b", "V")))
    world.done(world["a"].entry(replica_of(world, "V", "W")))
    state = world.agree()
    assert {state.primary_of(world[name].id) for name in "bV"} == {world["W"].id}


def test_replica_of_a_node_that_failed_over_follows_the_new_primary() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["a"].entry(replica_of(world, "V", "W")))
    wish = replica_of(world, "b", "W")
    assert isinstance(wish, SetReplicaOf)
    world.done(world["a"].entry(Failover(world["V"].id, world["W"].id, wish.target_shard, wish.target_epoch)))
    world.done(world["a"].entry(replica_of(world, "b", "W")))
    assert world.agree().primary_of(world["b"].id) == world["V"].id


def test_primary_that_loses_its_last_slot_follows_the_new_owner() -> None:
    world = Mixed("abVW")
    world.form("abVW")
    world.done(world["b"].entry(slots(world, "b", 1)))
    world.done(world["a"].entry(SlotChange(world["b"].id, 0, world["V"].id, 0, ((1, 1),))))
    world.until(lambda: world.agree().primary_of(world["b"].id) == world["V"].id)


# ---------------------------------------------------------------------- failover


def test_valkey_primary_reports_the_offset_at_which_it_paused() -> None:
    world = Mixed("aVW")
    world.form("aVW")
    world.done(world["a"].entry(replica_of(world, "a", "V")))
    roles = world["a"].member.roles
    world["V"].member.roles.data_plane.offset = lambda: 14  # type: ignore[method-assign]
    assert roles.ask_for_pause(world.now)
    world.until(lambda: roles.paused_at == 14)


@pytest.mark.medium
@pytest.mark.parametrize(("priority", "heir"), [("0", "b"), ("5", "c")])
def test_under_a_server_the_best_replica_proposes_its_own_failover(
    priority: str, heir: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftfast.core.membership.leader.failovers", lambda *_: ())  # as a server leads
    world = Mixed("VabcW")
    world.form("VabcW")
    b = world["b"]
    b.member.set_address(replace(b.address, aux={**b.address.aux, "replica-priority": priority}), world.now)
    world.done(world["a"].entry(slots(world, "a", 1)))
    for name in "bc":
        world[name].member.roles.data_plane.offset = lambda: 7  # type: ignore[method-assign]
        world.done(world["a"].entry(replica_of(world, name, "a")))
    world.run(1.0)
    world["a"].crash()
    world.until(lambda: world.agree().owner_of(1) != world["a"].id)
    assert world.agree().owner_of(1) == world[heir].id


# ---------------------------------------------------------------------- all together


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_five_members_survive_kills_restarts_and_moving_replicas(seed: int) -> None:
    names = "abcVW"
    world = Mixed(names)
    world.form(names)
    source = random.Random(seed)
    for slot in range(60):
        name = source.choice(names)
        host = world[name]
        other = source.choice(names.replace(name, ""))
        if not host.up:
            host.start()
        elif source.random() < 0.4 and all(each.up for each in world.hosts.values()):
            host.crash()
        else:
            wishes = slots(world, name, slot), replica_of(world, name, other, seen_by=name), AddVoter(world[other].id)
            host.entry(source.choice([*wishes, DelVoter(host.id)]))
        world.run(source.choice((0.1, 0.5, 3.0)))
    for host in world.hosts.values():
        if not host.up:
            host.start()
    assert len(world.agree(seconds=60.0).nodes) == 5


@pytest.mark.medium
def test_leader_appends_no_entry_after_which_valkey_would_have_other_epochs() -> None:
    world = Mixed("abcV")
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
