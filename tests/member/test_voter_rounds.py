"""A voter change waits for a fresh round that a majority of the new voters answers (PROTOCOL 8)."""

from __future__ import annotations

from wiring import Wiring

from raftfast.cluster.entries import NodeForget
from raftfast.errors import Rejected
from raftfast.messages import AppendEntriesAck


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
    a.meet(world["d"])
    world.until(lambda: world["d"].id in a.member.state.nodes)
    world.held = lambda sender, to, message: sender.name == "b" and isinstance(message, AppendEntriesAck)
    world.run(0.45)
    assert len(a.member.raft.voters) == 3
    world.release()
    world.until(lambda: len(a.member.raft.voters) == 4)
