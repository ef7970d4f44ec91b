"""When the reads and proposals of a member are sent, repeated, held and answered (PROTOCOL 5.6, 6 and 8)."""

from __future__ import annotations

import pytest

from raftfast.config import Config
from raftfast.core.membership import leader
from raftfast.core.metadata.entries import NodeForget, SlotChange, parse_entry
from raftfast.core.replication.read_barriers import Barriers
from raftfast.errors import Rejected
from raftfast.messages import AppendEntriesAck, Message, Propose, ReadIndex, ReadIndexOk
from wiring import Host, Token, Wiring, handing_over


def in_log(host: Host, text: bytes) -> int:
    """Returns how many entries in the log of a host contain the text."""
    log = host.member.raft.log
    return sum(text in line for line in log.lines(log.first_index, log.last_index + 1))


# ---------------------------------------------------------------------- reads


def test_read_waits_for_its_own_number_and_index() -> None:
    """PROTOCOL 5.6: the answered index is applied; a number is never used twice in the life of a process."""
    first, second = Token(), Token()
    barriers = Barriers(Config(), lambda answer: answer[0].set_result(answer[1]), lambda count, nbytes: None)
    barriers.intake.submit(b"", first)
    barriers.gather(0.0)
    old = barriers.begin_request()
    barriers.resend_all()
    barriers.intake.submit(b"", second)
    barriers.gather(0.0)
    new = barriers.begin_request()
    assert new > old
    barriers.on_confirmed(old, 1)  # late
    barriers.serve(5)
    assert [first.answered, second.answered] == [False, False]
    barriers.on_confirmed(new, 7)
    barriers.serve(6)
    assert [first.answered, second.answered] == [False, False]
    barriers.serve(7)
    assert [first.ok, second.ok] == [True, True]


def test_late_read_blames_the_leader_only_if_none_has_confirmed_it() -> None:
    confirmed, unconfirmed = Token(), Token()
    config = Config()
    barriers = Barriers(config, lambda answer: answer[0].set_exception(answer[2]), lambda count, nbytes: None)
    barriers.intake.submit(b"", confirmed)
    barriers.gather(0.0)
    barriers.on_confirmed(barriers.begin_request(), 7)
    barriers.intake.submit(b"", unconfirmed)
    barriers.gather(0.0)
    barriers.expire(config.proposal_timeout)
    assert str(confirmed.error) == "this node is too far behind"
    assert str(unconfirmed.error) == "no leader confirmed the read in time"


def test_read_is_confirmed_only_by_the_current_leader() -> None:
    """PROTOCOL 5.6: a former leader may send a late answer."""
    world = Wiring("abc")
    world.form("abc")
    b, c = world["b"], world["c"]
    world.held = lambda sender, to, message: isinstance(message, ReadIndex)
    read = b.barrier()
    world.settle()
    ((_, asked),) = world.kept
    assert isinstance(asked, ReadIndex)
    b.member.on_messages(b.member.links.outbound[c.id].link, [ReadIndexOk(asked.number, 0)], world.now)
    b.turn()
    assert not read.answered
    world.release()
    world.done(read)


@pytest.mark.parametrize("kind", [ReadIndex, Propose])
def test_request_that_was_lost_with_its_link_is_sent_again_on_the_next_one(kind: type) -> None:
    """PROTOCOL 5.6 and 6.2: also if the leader and the term are the same."""
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"], world["b"]
    term = a.member.raft.current_term
    world.held = lambda sender, to, message: isinstance(message, kind)
    token = b.barrier() if kind is ReadIndex else b.propose(b"x")
    world.settle()
    assert world.kept
    world.kept.clear()
    world.release()
    world.cut(b.member.links.outbound[a.id].link)
    world.done(token)
    assert (a.member.raft.is_leader, a.member.raft.current_term) == (True, term)


# ---------------------------------------------------------------------- checks of a leader


def test_proposal_that_conflicts_with_an_unapplied_entry_is_refused() -> None:
    """PROTOCOL 6.4: the leader refuses it before it is appended."""
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"], world["b"]
    epoch_a, epoch_b = (a.member.state.shard_epoch(host.shard) for host in (a, b))
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    one = a.entry(SlotChange(None, 0, a.id, epoch_a, ((0, 9),)))
    a.turn()
    last = a.member.raft.log.last_index
    two = a.entry(SlotChange(None, 0, b.id, epoch_b, ((5, 6),)))
    a.turn()
    a.turn()
    assert not one.answered
    assert isinstance(two.error, Rejected)
    assert a.member.raft.log.last_index == last


def test_voter_is_removed_once_and_forgotten_only_after_that() -> None:
    """PROTOCOL 8: DEL_VOTER first, and NODE_FORGET when that is committed."""
    world = Wiring("abc")
    world.form("abc")
    a, c = world["a"], world["c"]
    removal, forgetting = b" DEL_VOTER " + c.id.encode(), b" NODE_FORGET " + c.id.encode()
    world["b"].disk_held = True
    forgotten = a.entry(NodeForget(c.id, 0))
    for _ in range(5):
        world.settle()
        a.turn()
    assert (in_log(a, removal), in_log(a, forgetting)) == (1, 0)
    world["b"].disk_held = False
    world.done(forgotten)
    world.run(0.5)
    assert (in_log(a, removal), in_log(a, forgetting)) == (1, 1)


def test_reelected_leader_drops_proposals_that_it_held_during_a_handover() -> None:
    """Their members have sent them to the next leader. Sessions detect a repeated command, but not a cluster entry."""
    world = handing_over(to="b")
    a, b, c = world["a"], world["b"], world["c"]
    done = c.propose(b"held")
    world.settle()
    assert any(isinstance(message, Propose) and to == "a" for _, to, message in world.passed)
    assert in_log(a, b" held") == 0
    world.release()
    world.done(done)
    assert b.member.raft.is_leader
    b.member.transfer(a.id, world.now)
    world.until(lambda: a.member.raft.is_leader)
    world.run(1.0)
    assert in_log(a, b" held") == 1


def test_leader_does_not_parse_all_unapplied_entries_for_each_proposal(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the disks of members hang, nothing is committed, and the time would grow with the square of the entries."""
    world = Wiring("abc")
    world.form("abc")
    a, parsed = world["a"], list[bytes]()
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    monkeypatch.setattr(leader, "parse_entry", lambda raw: parsed.append(raw) or parse_entry(raw))
    changes = [a.entry(SlotChange(None, 0, a.id, 0, ((number, number),))) for number in range(50)]
    world.settle()
    assert in_log(a, b" SLOT_CHANGE ") == 50
    assert len(parsed) <= 2 * 50
    again = a.entry(SlotChange(None, 0, world["b"].id, 0, ((7, 7),)))  # conflicts with an unapplied entry
    world.settle()
    assert isinstance(again.error, Rejected)
    world.release()
    for change in changes:
        world.done(change)


def test_dead_link_that_carries_only_proposals_is_detected() -> None:
    """PROTOCOL 9: a PROPOSE has no direct answer, so without this check all proposals on the link would expire."""
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"], world["b"]
    dead = b.member.links.outbound[a.id]

    def is_swallowed(sender: Host, to: Host, message: Message) -> bool:
        on_it = b.member.links.outbound.get(a.id) is dead and isinstance(message, (Propose, ReadIndex))
        return on_it and (sender, to) == (b, a)

    world.held = is_swallowed
    done = b.propose(b"through the link that is dead")
    world.until(lambda: done.answered, 2 * world.config.node_timeout)
    assert done.ok, done.error
    assert b.member.links.outbound[a.id] is not dead
    assert b.member.counters["links_silent"] == 1
    world.run(2 * world.config.node_timeout)
    assert b.member.counters["links_silent"] == 1
    assert b.member.links.outbound[a.id].waits == {}, "a link on which nothing waits may be quiet"
