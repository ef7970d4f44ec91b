"""Rules of a member that only show if events meet: resets, joins, hand-overs and moves (PROTOCOL 5 to 9)."""

from __future__ import annotations

import pytest

from raftfast.core.consensus import Standing
from raftfast.core.member import Phase
from raftfast.core.metadata.entries import MAX_TERMLESS_BYTES, DelVoter, NodeForget, NodeJoin, SetReplicaOf, SlotChange
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import session_part
from raftfast.core.orders import SnapshotOrder
from raftfast.errors import Busy, ClusterReset, Expired, NodeClosed, Rejected, UnknownOutcome
from raftfast.messages import (
    AddMe,
    AppendEntries,
    AppendEntriesAck,
    Hello,
    Hi,
    InstallSnapshot,
    Meet,
    Propose,
    ReadIndex,
    ReadIndexOk,
    Reject,
    Role,
    SnapshotAck,
    SnapshotPiece,
    TimeoutNow,
    TransferLeader,
    Welcome,
)
from raftfast.records import Address
from wiring import Token, Wiring, handing_over, new_disk


def test_three_members_form_a_cluster_and_apply_the_same_commands() -> None:
    world = Wiring("abc")
    world.form("abc")
    token = world["b"].propose(b"x")
    world.done(token)
    assert token.result == b"1"
    world.run(0.5)
    assert [host.machine.applied for host in world.hosts.values()] == [[b"x"]] * 3


def test_single_node_finishes_its_pending_changes_before_it_joins_a_cluster() -> None:
    """PROTOCOL 8: a change may mean that it can't join any more. Slots don't: they are claimed in the other cluster."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    world.held = lambda sender, to, message: isinstance(message, Meet)
    a.meet(b)
    world.settle()
    world.done(b.entry(SlotChange(None, 0, b.id, 0, ((0, 9),))))
    late = b.entry(SlotChange(None, 0, b.id, 0, ((10, 19),)))
    (link, meet), *_ = world.kept
    b.member.on_messages(world.ends[link].other, [meet], world.now)
    assert b.member.raft.standing is Standing.MEMBER
    world.done(late)
    world.until(lambda: a.member.state.slots_of(b.id) == ((0, 19),))


def test_node_that_accepted_a_command_before_a_meet_keeps_its_own_cluster() -> None:
    """PROTOCOL 8: if it joined the other one, it would lose a command that it acknowledges."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    world.held = lambda sender, to, message: isinstance(message, Meet)
    met = a.meet(b)
    world.settle()
    command = b.propose(b"x")
    (link, meet), *_ = world.kept
    b.member.on_messages(world.ends[link].other, [meet], world.now)
    world.done(command)
    world.done(met)
    assert b.member.raft.is_leader
    assert b.machine.applied == [b"x"]
    world.until(lambda: a.machine.applied == [b"x"])


def test_compaction_that_began_before_a_join_does_not_restore_the_old_cluster() -> None:
    """Otherwise a restarted voter would be a single node again, without the entries that it has acknowledged since."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    for slot in range(9):
        world.done(b.entry(SlotChange(None, 0, b.id, 0, ((slot, slot),))))
    b.install_held = True
    assert b.driver.compaction.start()
    world.done(a.meet(b))
    world.until(lambda: b.member.is_voter(b.id))
    b.install_held = False
    world.run(0.1)
    b.crash()
    b.start()
    world.until(lambda: b.member.raft.leader_id == a.id)
    world.done(b.propose(b"x"))
    assert a.machine.applied == [b"x"]


def test_restarted_node_with_commands_cannot_join_another_cluster() -> None:
    """PROTOCOL 8: if it were taken for a new node, the cluster would get a member that nobody ever reaches."""
    world = Wiring("abc")
    world.form("ab")
    a, c = world["a"], world["c"]
    world.done(c.propose(b"x"))
    c.crash()
    c.start()
    met = c.meet(a)
    world.until(lambda: met.answered)
    assert str(met.error) == "Cannot merge two existing clusters"
    assert c.id not in a.member.state.nodes


def test_slots_taken_in_the_turn_of_a_reset_belong_to_the_new_node() -> None:
    """Without a state machine, the new node's lines came before the old node's log."""
    world = Wiring("abc")
    world.form("abc")
    b = world["b"]
    assert b.disk.lines
    done = Token()
    b.member.reset(done, world.now)
    slots = b.entry(SlotChange(None, 0, b.id, 0, ((0, 9),)))
    world.done(slots)
    assert done.ok
    b.crash()
    b.start()
    world.until(lambda: b.member.state.slots_of(b.id) == ((0, 9),))
    assert b.member.phase is Phase.ALONE


@pytest.mark.medium
@pytest.mark.parametrize("how", ["reset", "gives-up"])
def test_crash_between_reset_and_founding_leaves_a_new_node(how: str) -> None:
    """The file is rewritten, but the founding is not appended. The node must not believe that it has a cluster."""
    world = Wiring("abc")
    world.form("ab")
    a, c = world["a"], world["c"]
    if how == "reset":
        c.member.reset(Token(), world.now)
        c.propose(b"x")
    else:
        kinds = (AppendEntries, InstallSnapshot, SnapshotPiece)
        world.held = lambda sender, to, message: to is c and isinstance(message, kinds)
        c.meet(a)
        world.until(lambda: c.member.raft.standing is Standing.JOINER)
        world.isolate("c")
        world.run(1.5)
        c.propose(b"x")
        while c.member.raft.standing is Standing.JOINER:
            world.settle()
            world.now += 0.02
            c.member.tick(world.now)
    job = c.member.take_orders(world.now).store
    assert job is not None
    assert job.lines
    c.driver.writes._store(job._replace(lines=[]))
    c.crash()
    c.start()
    world.heal()
    world.release()
    met = c.meet(a)
    world.done(met)


@pytest.mark.parametrize("stored", [0, 1, 2])
def test_members_agree_on_the_slots_of_a_node_that_crashed_while_founding(stored: int) -> None:
    """Only a part of the founding may be stored. The node line has the slots, but joiners learn them from the log."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    slots = ((0, 99),)
    a.member.lifecycle.begin(slots, world.now)
    job = a.member.take_orders(world.now).store
    assert job is not None
    assert len(job.lines) == 2
    a.driver.writes._store(job._replace(lines=job.lines[:stored]))
    a.crash()
    a.start()
    world.done(a.meet(b))
    world.run(1.0)
    assert [host.member.state.slots_of(a.id) for host in (a, b)] == [slots, slots]


def test_new_leader_carries_out_the_voter_change_that_it_had_proposed() -> None:
    """PROTOCOL 6.2 and 8: a new leader appends its own proposals, and voter changes are queued."""
    world = Wiring("abc")
    world.form("abc")
    world.isolate("a")
    b, c = world["b"], world["c"]
    change = b.entry(DelVoter(world["a"].id))
    world.until(lambda: b.up and (b.member.raft.is_leader or c.member.raft.is_leader))
    if not b.member.raft.is_leader:
        c.member.transfer(b.id, world.now)
    world.until(lambda: change.answered, 2.5)
    assert change.ok
    assert b.member.raft.voters == {b.id, c.id}


def test_learner_is_promoted_even_if_a_command_arrives_before_each_tick() -> None:
    world = Wiring("ab", steady=False)
    a, b = world["a"], world["b"]
    a.meet(b)
    world.until(lambda: b.member.raft.standing is Standing.MEMBER)
    for number in range(20):
        world.now += 0.02
        b.propose(b"%d" % number)
        b.driver.schedule()
        b.turn()
        while world.deliver():
            pass
        a.driver.tick()
        world.flow()
    assert a.member.is_voter(b.id)


def test_command_after_the_removal_of_the_leader_succeeds_under_the_next_one() -> None:
    """PROTOCOL 4 and 8: a leader that is to be removed hands over, and holds the commands that come meanwhile."""
    world = Wiring("abc")
    world.form("abc")
    a = world["a"]
    removal = a.entry(DelVoter(a.id))
    command = a.propose(b"x")
    world.until(lambda: removal.answered and command.answered, 3.0)
    assert removal.ok
    assert command.ok
    assert not a.member.raft.is_leader


@pytest.mark.parametrize("proposer", "ab")
def test_commands_held_during_a_handover_are_appended_before_later_ones(proposer: str) -> None:
    """PROTOCOL 4 and 6.3: otherwise a command could overtake the opening of its own session."""
    world = Wiring("ab")
    world.form("ab")
    a, host = world["a"], world[proposer]
    world.held = lambda sender, to, message: isinstance(message, TimeoutNow)
    a.entry(DelVoter(a.id))
    first = host.propose(b"1")
    world.settle()
    world.kept.clear()
    world.held = lambda sender, to, message: isinstance(message, Propose)
    second = host.propose(b"2")
    world.settle()
    for _ in range(200):
        world.now += 0.02
        a.driver.tick()
        if a.member.raft.accepts_proposals:  # nobody took over
            break
        world.settle()
    world.release()
    world.done(first)
    world.done(second)
    assert a.machine.applied == [b"1", b"2"]


def test_entry_held_during_a_handover_may_start_another_handover() -> None:
    """After a late transfer, the leader handles its own removal and the entries behind it, without errors."""
    world = handing_over()
    a, b = world["a"], world["b"]
    forget, change, command = b.entry(NodeForget(a.id, 0)), b.entry(DelVoter(world["c"].id)), b.propose(b"x")
    world.until(lambda: len(world.kept) > 1)
    assert not command.answered
    world.release()
    world.until(lambda: command.answered and change.answered and forget.answered, 5.0)
    assert command.ok
    assert change.ok
    assert forget.ok


def test_voter_that_cannot_be_forgotten_stays_a_voter() -> None:
    """PROTOCOL 8: NODE_FORGET is refused for a primary with slots, and then changes nothing."""
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"], world["c"]
    slots = c.entry(SlotChange(None, 0, c.id, 0, ((5, 9),)))
    world.until(lambda: slots.answered)
    forget = a.entry(NodeForget(c.id, a.member.state.shard_epoch(c.shard)))
    world.until(lambda: forget.answered)
    assert isinstance(forget.error, Rejected)
    assert "slots" in str(forget.error)
    assert a.member.is_voter(c.id)
    assert c.id in a.member.raft.voters


def test_repeated_join_of_a_founder_during_a_voter_change_is_refused() -> None:
    """A forwarded entry never stops the leader, whatever it is (PROTOCOL 6.4)."""
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"], world["b"]
    b.disk_held = True
    a.entry(DelVoter(world["c"].id))
    world.settle()
    assert a.member.raft.voter_change_pending
    joined = b.entry(NodeJoin(a.id, a.member.identity.text, True))
    world.until(lambda: joined.answered, 0.4)
    assert isinstance(joined.error, Rejected)


def test_leader_finds_a_moved_member_that_does_not_know_the_leader() -> None:
    """Neither finds the other, so members that know both propose the new address."""
    world = Wiring("abcd")
    world.form("abc")
    a, c, d = world["a"], world["c"], world["d"]
    c.crash()
    met = d.meet(a)
    world.until(lambda: met.answered and a.member.is_voter(d.id) and d.member.raft.standing is Standing.MEMBER)
    world.run(1.0)
    a.member.transfer(d.id, world.now)
    world.until(lambda: d.member.raft.is_leader)
    c.address = Address("10.0.9.9", 7000, 17000, "", {"tls-port": "0"})
    c.start()
    assert d.id not in c.member.state.nodes
    world.until(lambda: c.member.raft.leader_id == d.id)
    done = c.propose(b"x")
    world.done(done)
    world.run(3.0)
    assert all(host.member.state.nodes[c.id].address.ip == "10.0.9.9" for host in world.hosts.values())
    assert not any(host.member.peers._other_addresses for host in world.hosts.values())


def test_a_member_that_comes_back_at_another_address_is_dialled_there() -> None:
    """PROTOCOL 9: HELLO has the address to dial. Otherwise the leader would never reach it, or get its NODE_INFO."""
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"], world["c"]
    c.crash()
    world.run(5.0)
    c.address = Address("10.0.9.9", 7000, 17000, "", {"tls-port": "0"})
    c.start()
    world.until(lambda: a.member.state.nodes[c.id].address.ip == "10.0.9.9")
    token = a.propose(b"x")
    world.until(lambda: token.answered and c.machine.applied == [b"x"])


def test_new_address_is_proposed_again_if_there_was_no_leader() -> None:
    """The first NODE_INFO expired while there was no leader."""
    world = Wiring("abc")
    world.form("abc")
    b, c = world["b"], world["c"]
    for host in world.hosts.values():
        host.crash()
    c.address = Address("10.0.9.9", 7000, 17000, "", {"tls-port": "0"})
    c.start()
    world.run(4.0)
    b.start()
    world.until(lambda: c.id in b.member.state.nodes and b.member.state.nodes[c.id].address.ip == "10.0.9.9")


def test_joiner_of_one_cluster_accepts_nothing_from_another() -> None:
    """PROTOCOL 9: links between two cluster ids are closed, even if the joiner had no id when the link began."""
    world = Wiring("abc")
    world.settle()
    a, b, c = world["a"], world["b"], world["c"]
    for host in (a, b):
        host.propose(b"of " + host.name.encode())
        world.until(lambda: host.machine.applied != [])  # noqa: B023
    world.held = lambda sender, to, message: isinstance(message, AppendEntries) and to is c
    a.meet(c)
    world.until(lambda: c.member.raft.standing is Standing.JOINER)
    # The other cluster has invited the same node once, before it gave up waiting for it.
    b.member.changes.add_wanted(NodeJoin(c.id, c.member.identity.text, False).encode(), world.now)
    world.settle()
    assert {a.id, b.id} <= c.member.links.inbound.keys()
    world.release()
    world.settle()
    (other,) = {a.id, b.id} - c.member.links.inbound.keys()
    assert c.member.cluster_id not in (None, (a if other == a.id else b).member.cluster_id)
    world.until(lambda: c.member.raft.standing is Standing.MEMBER)
    world.run(1.0)
    assert c.machine.applied == (b if other == a.id else a).machine.applied


def lagging(world: Wiring) -> None:
    """Isolates `c` until all others have trimmed the entries that it lacks, so that it needs a snapshot."""
    world.form("abc")
    world.isolate("c")
    for number in range(20):
        entry = world["a"].entry(SlotChange(None, 0, world["a"].id, 0, ((number, number),)))
        world.until(lambda: entry.answered)  # noqa: B023
        world.run(0.1)
    world.run(1.2)
    behind = world["c"].member.raft.log.last_index
    assert min(world[name].member.raft.log.boundary_index for name in "ab") > behind


def test_snapshot_of_a_new_leader_is_answered_during_an_install() -> None:
    """PROTOCOL 7: a transfer always ends; here the first leader dies while its snapshot is being installed."""
    world = Wiring("abc", machine=lambda: None, trim_keep=0, trim_keep_time=0.0)
    lagging(world)
    _a, b, c = world["a"], world["b"], world["c"]
    c.install_held = True
    world.heal()
    world.until(lambda: c.member.installing)
    world.isolate("a")
    world.until(lambda: b.member.raft.is_leader)
    # The new leader trims too: for it, too, nothing but a snapshot reaches c.
    b.member.raft.log.trim_to(b.member.raft.last_applied)
    world.run(0.2)
    assert any(x == "b" and y == "c" and isinstance(m, InstallSnapshot) for x, y, m in world.passed)
    c.install_held = False
    # With a away the new leader commits nothing without c.
    world.until(lambda: c.member.raft.last_applied == b.member.raft.log.last_index, 2.0)


def test_a_joiner_does_not_give_up_while_a_snapshot_is_being_installed() -> None:
    """PROTOCOL 3: the snapshot is dropped as a whole or not at all. The state machine never keeps half of it."""
    world = Wiring("ab", trim_keep=0, trim_keep_time=0.0)
    a, b = world["a"], world["b"]
    world.settle()
    for _ in range(5):
        a.propose(b"x")
        world.run(0.1)
    a.member.raft.log.trim_to(a.member.raft.last_applied)
    b.install_held = True
    a.meet(b)
    world.until(lambda: b.member.installing)
    a.crash()
    world.run(6.0)
    b.install_held = False
    world.settle()
    assert b.member.raft.standing is Standing.MEMBER
    assert b.machine.applied == [b"x"] * 5
    assert b.member.raft.last_applied > 0


def test_malformed_join_in_the_log_stops_no_member_even_at_a_restart() -> None:
    """Members apply such an entry without effect. Reading the log at a start must not be stricter."""
    world = Wiring("ab")
    world.form("ab")
    a, b = world["a"], world["b"]
    a.member.raft.propose([b"NODE_JOIN somebody somewhere"], world.now)
    b.crash()
    world.run(0.1)
    b.start()
    token = a.propose(b"x")
    world.until(lambda: token.answered and b.machine.applied == [b"x"])
    assert any("malformed" in text for text in b.said)


def test_node_that_only_a_dropped_log_named_is_no_longer_known() -> None:
    """PROTOCOL 2 and 7: a member knows the nodes that its state or its unapplied entries name."""
    world = Wiring("abcd", trim_keep=0, trim_keep_time=0.0)
    world.form("abc")
    a, c, d = world["a"], world["c"], world["d"]
    world.isolate("a")
    # Never committed: the rest elects another leader.
    a.member.raft.propose([b"NOOP"] * 40 + [NodeJoin(d.id, d.member.identity.text, False).encode()], world.now)
    world.settle()
    shared = a.member.raft.commit_index
    assert a.member.knows(d.id)
    world.until(lambda: c.member.raft.is_leader or world["b"].member.raft.is_leader)
    for number in range(8):
        token = world.leader.propose(b"%d" % number)
        world.until(lambda: token.answered)  # noqa: B023
    world.run(1.5)
    assert shared < world.leader.member.raft.log.boundary_index < a.member.raft.log.last_index - 20
    world.heal()
    world.until(lambda: a.member.caught_up_by == "snapshot")
    assert not a.member.knows(d.id)


def test_refusal_of_a_command_that_was_sent_twice_is_an_unknown_outcome() -> None:
    """PROTOCOL 6.4: the first copy may be in the log; `Rejected` would say that it certainly is not."""
    world = Wiring("abc")
    world.form("abc")
    b = world["b"]
    first = b.propose(b"first")
    world.until(lambda: first.answered)
    world.held = lambda sender, to, message: isinstance(message, (Propose, AppendEntriesAck))
    token = b.propose(b"x")
    world.settle()
    ((_, message),) = [item for item in world.kept if isinstance(item[1], Propose)]
    for _ in range(2):
        b.member.proposals.send_all_again()
        world.settle()
    b.member.proposals.on_refused(message.entry, Rejected("no"))
    world.settle()
    assert isinstance(token.error, UnknownOutcome)
    assert token.error.may_take_effect


def test_capturing_the_state_encodes_no_session_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """The event loop never encodes a snapshot (PROTOCOL 7, "Taking it does not stop proposals")."""
    world = Wiring("a")
    a = world["a"]
    a.propose(b"x")
    world.settle()
    encode, expected = Sessions.encode, session_part(a.member.sessions) + b"x\n"
    monkeypatch.setattr(Sessions, "encode", lambda self: pytest.fail("encoded while it was captured"))
    capture = a.member.capture()
    a.propose(b"y")
    world.settle()
    assert a.machine.applied == [b"x", b"y"]
    monkeypatch.setattr(Sessions, "encode", encode)
    assert capture.app_pieces is not None
    assert b"".join(capture.app_pieces) == expected


def test_refused_read_is_not_repeated_immediately() -> None:
    """PROTOCOL 5.6: a leader that hands over answers READ_INDEX_NO; asking again at once would keep both busy."""
    world = handing_over()
    read = world["b"].barrier()
    world.run(0.5)
    asked = sum(isinstance(message, ReadIndex) for _, _, message in world.passed)
    assert 1 <= asked <= 6
    assert not read.answered
    world.release()
    world.done(read)


def test_no_read_is_answered_while_the_state_machine_is_being_replaced() -> None:
    """Another thread replaces it, so the caller could see half of a state."""
    world = Wiring("abc", trim_keep=0, trim_keep_time=0.0)
    world.form("abc")
    a, b = world["a"], world["b"]
    world.held = lambda sender, to, message: (
        isinstance(message, ReadIndexOk) or (to is b and isinstance(message, AppendEntries) and bool(message.lines))
    )
    read = b.barrier()
    world.until(lambda: any(isinstance(message, ReadIndexOk) for _, message in world.kept))
    link, confirmation = next(each for each in world.kept if isinstance(each[1], ReadIndexOk))
    b.install_held = True
    done = a.propose(b"x")
    world.until(lambda: done.answered)
    world.kept.clear()
    for number, end in list(world.ends.items()):  # b's own link to a, on which the answer comes, lives on
        if number in world.ends and end.host is a and end.key == b.id:
            world.cut(number)
    a.member.raft.log.trim_to(a.member.raft.last_applied)
    world.until(lambda: b.member.installing)
    b.member.on_messages(world.ends[link].other, [confirmation], world.now)
    b.turn()
    assert not read.answered
    b.install_held = False
    world.release()
    world.done(read)


def test_read_that_is_confirmed_in_the_turn_of_a_reset_fails() -> None:
    """PROTOCOL 5.6: its caller would read immediately, when the state is already empty."""
    world = Wiring("abc")
    world.form("abc")
    b = world["b"]
    world.held = lambda sender, to, message: isinstance(message, ReadIndexOk)
    read = b.barrier()
    world.until(lambda: bool(world.kept))
    (link, confirmation), *_ = world.kept
    b.member.on_messages(world.ends[link].other, [confirmation], world.now)
    b.member.reset(Token(), world.now)
    b.turn()
    assert isinstance(read.error, ClusterReset)


def test_single_node_closes_the_link_of_a_leader() -> None:
    """PROTOCOL 8: it accepts no AppendEntries, and its term does not change."""
    world = Wiring("ac")
    a, c = world["a"], world["c"]
    world.settle()
    a.propose(b"x")
    world.settle()
    a.member.changes.add_wanted(NodeJoin(c.id, c.member.identity.text, False).encode(), world.now)
    world.settle()
    assert any(isinstance(message, AppendEntries) for _, _, message in world.passed)
    assert a.id not in c.member.links.inbound
    assert c.member.phase is Phase.ALONE
    assert c.member.raft.current_term == 1


def test_closed_member_refuses_all_calls() -> None:
    world = Wiring("a")
    a = world["a"]
    world.settle()
    a.member.close(lambda sent: NodeClosed("closed"))
    for call in (a.barrier, lambda: a.meet(a), lambda: a.propose(b"x"), lambda: a.entry(DelVoter(a.id))):
        with pytest.raises(NodeClosed):
            call()


def test_joiner_keeps_only_one_meet_for_each_link() -> None:
    world = Wiring("ab")
    world.settle()
    a, b = world["a"], world["b"]
    b.meet(a)
    world.held = lambda sender, to, message: isinstance(message, AppendEntries)
    world.settle()
    joiner = next(host for host in (a, b) if host.member.raft.standing is Standing.JOINER)
    link = next(iter(joiner.member.links.inbound.values()))
    joiner.member.on_messages(link.link, [Meet("singleton")] * 1000, world.now)
    assert len(joiner.member.meetings.kept) == 1


def test_leader_that_cannot_hand_over_refuses_its_own_removal() -> None:
    """The caller gets a clear error and does not have to wait for the timeout."""
    world = Wiring("ab")
    world.form("ab")
    a = world["a"]
    world.cut_all(a, world["b"])
    world.isolate("a")
    removal = a.entry(DelVoter(a.id))
    world.settle()
    assert isinstance(removal.error, Rejected)
    assert a.member.raft.is_leader


def test_snapshot_that_began_before_a_reset_is_not_sent_in_the_new_cluster() -> None:
    """PROTOCOL 7, 8: what was captured in one cluster never reaches another."""
    world = Wiring("a")
    a = world["a"]
    a.propose(b"x")
    world.settle()
    snapshots = a.member.outgoing_snapshots
    before, old = snapshots.on_begun(a.member.capture(), SnapshotOrder()), a.member.cluster_id
    token = Token()
    a.member.reset(token, world.now)
    world.settle()
    a.propose(b"y")
    world.settle()
    assert token.ok
    assert a.member.raft.is_leader
    assert a.member.cluster_id not in (None, old)
    snapshots.on_built(before, 100, "old")
    snapshots.release_unused(world.now)
    assert (snapshots.newest, a.member.orders.release) == (None, ["old"])


def test_new_leader_gives_voters_time_to_answer_before_it_refuses_a_change() -> None:
    """PROTOCOL 8: the request is queued. After a handover, the next leader has heard only one voter."""
    world = Wiring("abc")
    world.form("abc")
    a, b, c = world["a"], world["b"], world["c"]
    forget = c.entry(NodeForget(a.id, 0))
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck) and sender is not a and to is not a
    world.until(lambda: not a.member.raft.is_leader)
    world.run(0.3)
    assert {a.member.raft.leader_id} < {b.id, c.id}
    assert not forget.answered
    world.release()
    world.done(forget)
    # If a voter stays silent, the change can't be committed. The leader refuses it once it knows that.
    other = c if b.member.raft.is_leader else b
    world.isolate(other.name)
    world.leader.member.raft.leadership.peers[other.id].heard_at = None
    change = world.leader.entry(DelVoter(world.leader.id))
    world.until(lambda: change.answered)
    assert isinstance(change.error, Rejected)


def test_forwarded_command_that_is_too_long_for_a_log_line_is_refused() -> None:
    world = Wiring("abc")
    world.form("abc")
    leader = next(host for host in world.hosts.values() if host.member.raft.is_leader)
    other = next(host for host in world.hosts.values() if host is not leader)
    info = leader.member.links.inbound[other.member.node_id]
    head = b"APP " + b"a" * 40 + b":1 "
    last = leader.member.raft.log.last_index
    longest = head + b"x" * (MAX_TERMLESS_BYTES - len(head))
    leader.member.leader_work.on_propose(info.link, longest + b"x", world.now)
    leader.member.leader_work.release_waiting(world.now)
    assert leader.member.raft.log.last_index == last
    assert [type(message) for _, message in leader.member.orders.sends] == [Reject]
    leader.member.leader_work.on_propose(info.link, longest, world.now)
    leader.member.leader_work.release_waiting(world.now)
    assert leader.member.raft.log.last_index == last + 1


@pytest.mark.medium
def test_uncommitted_log_does_not_grow_without_limit() -> None:
    """PROTOCOL 6.6: proposals expire and callers propose again, while the disk of the only voter hangs."""
    world = Wiring("ab", max_voters=1, max_log_bytes=1000, max_pending_bytes=5 * 80)
    leader, other = world["a"], world["b"]
    for host in (leader, other):  # the proposers of older releases have no window
        host.member.proposals.pace.next_entry = lambda: 1024  # type: ignore[method-assign]
    asked = leader.meet(other)
    world.until(lambda: asked.ok and other.member.raft.standing is Standing.MEMBER)
    assert leader.member.raft.voters == {leader.id}
    leader.disk_held = True
    refused = 0
    for _ in range(40):
        waiting = []
        for host in (leader, other):
            for _ in range(5):
                try:
                    waiting.append(host.propose(b"x" * 30))
                except Busy:
                    refused += 1
        world.run(world.config.proposal_timeout + 1.0)
        assert all(isinstance(token.error, Expired) for token in waiting)
    assert refused > 20
    assert leader.member.counters["proposals_over_limit"] > 20
    assert leader.member.raft.uncommitted < 100
    leader.disk_held = False
    world.until(lambda: leader.member.raft.uncommitted == 0)
    done = other.propose(b"again")
    world.done(done)


def test_leader_hands_over_only_to_the_member_that_asked() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"].member, world["c"].member
    a.raft.leadership.peers[c.node_id].heard_at = None
    ask = TransferLeader(a.raft.current_term)
    a.deliver(a.links.inbound[c.node_id], ask)
    assert a.raft.accepts_proposals  # c asks again
    world.run(0.1)
    a.deliver(a.links.inbound[c.node_id], ask)
    world.until(lambda: c.raft.is_leader)


@pytest.mark.parametrize("message", [SnapshotAck(7, 1, 0), TransferLeader(7)], ids=["snapshot-ack", "transfer-leader"])
def test_leader_steps_down_for_a_higher_term_in_any_message(message: SnapshotAck | TransferLeader) -> None:
    """PROTOCOL 4: also in messages that the Raft core does not handle."""
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"].member, world["b"].member
    assert (a.raft.role, a.raft.current_term) == (Role.LEADER, 1)
    links = a.links.outbound if isinstance(message, SnapshotAck) else a.links.inbound
    a.deliver(links[b.node_id], message)
    assert (a.raft.role, a.raft.current_term) == (Role.FOLLOWER, 7)
    world.settle()
    assert world["a"].disk.hard.current_term == 7
    world.until(lambda: any(host.member.raft.is_leader for host in world.hosts.values()))
    assert world.leader.member.raft.current_term > 7


@pytest.mark.parametrize("leads", ["a", "b"])
def test_invited_node_is_served_even_if_members_dialled_it_too_early(leads: str) -> None:
    """Those members never served it again."""
    world = Wiring("abc")
    world.form("ab")
    world.held = lambda sender, to, message: isinstance(message, Welcome)
    world["c"].meet(world["a"])
    world.until(lambda: all(world[name].member.knows(world["c"].id) for name in "ab"))
    world.run(0.5)
    assert any(isinstance(message, Hi) and message.cluster == "-" for _, _, message in world.passed)
    world.release()
    world.until(lambda: all(host.member.is_voter(world["c"].id) for host in world.hosts.values()))
    if leads == "b":
        world["a"].member.transfer(world["b"].id, world.now)
        world.until(lambda: world["b"].member.raft.is_leader)
    done = world["c"].propose(b"x")
    world.done(done)


def test_silent_voter_is_replaced_even_if_more_voters_are_allowed() -> None:
    """PROTOCOL 8: the learner is promoted first, then the silent voter is removed. It votes again when it is back."""
    world = Wiring("abcd", replace_after=3.0)
    world.form("abc")
    a, c, d = world["a"], world["c"], world["d"]
    world.isolate("c")
    world.run(4.0)
    assert c.id in a.member.raft.voters  # there is nobody to take its place
    asked = d.meet(a)
    world.until(lambda: asked.answered)
    world.until(lambda: a.member.state.voters() == {a.id, world["b"].id, d.id})
    assert a.member.is_voter(d.id)
    world.heal()
    world.until(lambda: a.member.state.voters() == {host.id for host in world.hosts.values()})


def test_new_leader_accepts_proposals_before_it_has_applied_anything() -> None:
    """A proposal is sent once in a term. If it were dropped, its caller would wait in vain (PROTOCOL 6.2)."""
    world = Wiring("abc")
    world.form("abc")
    for host in world.hosts.values():
        host.crash()
    for host in world.hosts.values():
        host.start()
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    world.until(lambda: any(host.member.raft.is_leader for host in world.hosts.values()))
    leader = world.leader
    assert leader.member.raft.last_applied == 0
    other = next(host for host in world.hosts.values() if host is not leader)
    done = other.propose(b"x")
    world.until(lambda: any(isinstance(message, Propose) for _, to, message in world.passed if to == leader.name))
    world.release()
    world.done(done)


def test_forgotten_primary_can_be_restarted_and_reset() -> None:
    """PROTOCOL 8: in its own outdated state it still has replicas."""
    world = Wiring("abc")
    world.form("abc")
    a, b, c = world["a"], world["b"], world["c"]

    def done_by_a(entry: object) -> None:
        token = a.entry(entry)
        world.done(token)

    done_by_a(SetReplicaOf(b.id, b.shard, 0, c.id, c.shard, 0))
    world.run(0.5)
    world.isolate("c")
    done_by_a(SetReplicaOf(b.id, c.shard, a.member.state.shard_epoch(c.shard), None, b.shard, 0))
    done_by_a(NodeForget(c.id, a.member.state.shard_epoch(c.shard)))
    world.heal()
    world.until(lambda: c.member.raft.standing is Standing.REMOVED)
    world.settle()
    c.crash()
    c.start()
    assert c.member.raft.standing is Standing.REMOVED
    assert c.member.state.nodes[b.id].primary_id == c.id
    c.member.reset(Token(), world.now)
    world.settle()
    asked = c.meet(a)
    world.done(asked)


def test_joiner_answers_a_meet_only_after_it_has_stored_that_it_joins() -> None:
    """PROTOCOL 8."""
    world = Wiring("ab")
    world.settle()
    a, b = world["a"], world["b"]
    b.disk_held = True
    a.meet(b)
    world.until(lambda: b.member.raft.standing is Standing.JOINER)
    world.settle()
    assert not any(isinstance(message, AddMe) for _, _, message in world.passed)
    b.do_job()
    assert b.disk.stored.joining
    world.settle()
    assert any(isinstance(message, AddMe) for _, _, message in world.passed)


def test_node_of_another_cluster_is_not_linked_even_if_it_has_the_id_of_a_member() -> None:
    """PROTOCOL 9 **(stricter)**: if two cluster ids differ, the link is closed and its messages are ignored."""
    world = Wiring("ab")
    world.form("ab")
    a, b = world["a"], world["b"]
    b.crash()
    b.disk = new_disk()
    world.isolate("b")
    b.start()
    alone = b.propose(b"its own")
    world.done(alone)
    assert a.member.cluster_id != b.member.cluster_id
    world.passed.clear()
    world.heal()
    world.run(3.0)
    assert any("belongs to another cluster" in text for text in b.said)
    assert world.passed
    assert {type(message) for _, _, message in world.passed} <= {Hello, Hi}
    assert (b.member.raft.current_term, b.machine.applied) == (1, [b"its own"])
    # The same, if the other node does not close the link.
    a.member.on_link_opened(999, b.id, b.address.ip, a.address.ip, world.now)
    a.member.on_messages(999, [Hi(b.id, b.member.identity.text, b.member.cluster_id)], world.now)
    assert 999 in dict(a.member.orders.closes)
    assert b.id not in a.member.links.outbound
    assert any("belongs to another cluster" in text for text in a.said)  # once


def test_stranger_with_the_right_cluster_id_is_not_followed_while_a_leader_is_heard() -> None:
    """PROTOCOL 9: its snapshot could empty a follower, which would then tell the others that they are forgotten."""
    world = Wiring("abcd")
    world.form("abc")
    world.done(world["a"].propose(b"x"))
    b, stranger = world["b"], "e" * 40
    link = 999
    hello = Hello(stranger, f"127.0.0.1:1@2,,shard-id={stranger}", b.member.cluster_id)
    entry = b"99 " + DelVoter(b.id).encode()
    line = f"{stranger} 127.0.0.1:1@2,,shard-id={stranger} master - 0 0 0 connected\n".encode()
    for message in (
        AppendEntries(stranger, 99, 0, 0, 1, (99,), (entry,), None),
        InstallSnapshot(stranger, 99, 999, 99, line),
        TimeoutNow(99),
    ):
        b.member.on_link_opened(link, None, "127.0.0.1", "127.0.0.1", world.now)
        b.member.on_messages(link, [hello, message], world.now)
        world.run(2.0)
        link += 1
    assert b.member.raft.current_term < 99
    assert b.machine.applied == [b"x"]
    assert {host.member.raft.standing for host in (world["a"], b, world["c"])} == {Standing.MEMBER}


def test_member_follows_an_unknown_leader_once_the_former_one_is_silent() -> None:
    """PROTOCOL 9: the new leader joined while the member was isolated."""
    world = Wiring("abcd")
    world.form("abc")
    a, c, d = world["a"], world["c"], world["d"]
    world.isolate("c")
    world.done(d.meet(a))
    world.until(lambda: d.member.is_voter(d.id))
    a.member.transfer(d.id, world.now)
    world.until(lambda: d.member.raft.is_leader)
    assert not c.member.knows(d.id)
    world.heal()
    world.part("a", "c")
    world.part("b", "c")
    world.until(lambda: c.member.raft.leader_id == d.id)
    world.until(lambda: c.member.knows(d.id))
