"""A voter change waits for a fresh round that a majority of the new voters answers (PROTOCOL 8)."""

from __future__ import annotations

from raftfast.core.metadata.entries import DelVoter, NodeForget, SlotChange
from raftfast.errors import Rejected
from raftfast.messages import AppendEntries, AppendEntriesAck
from raftfast.runtime.ready import waits_for
from wiring import Wiring


def test_voter_is_not_removed_if_another_one_has_just_lost_its_folder() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, b, c = world["a"], world["b"], world["c"]
    voters = a.member.raft.voters
    c.crash()
    world.run(2.0)
    b.lose()
    world.run(0.3)
    forgotten = a.entry(NodeForget(c.id, 0))
    world.until(lambda: forgotten.answered)
    assert not forgotten.ok
    assert a.member.raft.voters == voters
    c.start()
    world.until(lambda: any(host.member.raft.is_leader for host in (a, c)))
    world.done(a.propose(b"x"))


def test_voter_is_not_removed_if_the_new_voters_stop_answering_but_the_old_ones_do_not() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"], world["c"]
    world["b"].lose()
    forgotten = a.entry(NodeForget(c.id, 0))
    world.until(lambda: forgotten.answered)
    assert isinstance(forgotten.error, Rejected)
    assert "no majority of the new voters" in str(forgotten.error)
    world.done(a.propose(b"x"))


def test_leader_promotes_no_learner_while_only_old_answers_make_a_majority() -> None:
    world = Wiring("abcd")
    world.form("abc")
    a = world["a"]
    world["c"].crash()
    world.run(2.0)
    d = world["d"]
    a.meet(d)
    world.held = lambda sender, to, message: (
        sender.name == "b" and isinstance(message, AppendEntriesAck) and d.id in a.member.state.nodes
    )
    world.until(lambda: d.id in a.member.state.nodes)
    world.run(0.45)
    assert a.member.raft.is_caught_up(d.id)
    assert len(a.member.raft.voters) == 3
    world.release()
    world.until(lambda: len(a.member.raft.voters) == 4)


def test_status_names_recover_if_one_of_two_voters_has_lost_its_folder() -> None:
    world = Wiring("abc", peers="abc")
    world.start("abc")
    world.until(lambda: all(len(host.member.state.voters()) == 3 for host in world.hosts.values()))
    world.run(1.0)
    leader = world.leader
    kept, removed = (host for host in world.hosts.values() if host is not leader)
    removed.crash()
    kept.disk_held = True
    leader.entry(DelVoter(removed.id))
    world.until(lambda: len(leader.member.raft.voters) == 2)
    kept.lose()
    kept.disk_held = False
    kept.start()
    removed.start()
    world.run(5.0)
    assert "1 of 2 voters respond: bring the data directories back, or see `raftfast recover`" in waits_for(
        leader.member
    )


def test_new_leader_promotes_one_learner_in_a_heartbeat_interval() -> None:
    world = Wiring("abc", machine=lambda: None, steady=False)
    a = world["a"]
    world.run(0.04)  # the first MEET begins a leadership between two ticks
    for name in "bc":
        world.done(a.meet(world[name]))
    world.until(lambda: len(a.member.raft.voters) == 2)
    since = world.now
    world.until(lambda: len(a.member.raft.voters) == 3)
    assert world.now - since > world.config.heartbeat_interval - 0.001


def test_forget_is_not_refused_while_its_removal_of_the_vote_is_uncommitted() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"], world["c"]
    world.held = lambda sender, to, message: isinstance(message, AppendEntries) and bool(message.lines)
    forgotten = a.entry(NodeForget(c.id, 0))
    world.until(lambda: c.id not in a.member.raft.voters)
    a.entry(SlotChange(None, 0, c.id, 0, ((1, 1),)))
    world.run(0.04)
    assert not forgotten.answered
    world.release()
    world.until(lambda: forgotten.answered)
    assert "has slots" in str(forgotten.error)
