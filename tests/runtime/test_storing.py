"""What a member stores in its turns, and which jobs share one write (PROTOCOL 11)."""

from __future__ import annotations

from collections import deque
from typing import Any

from raftfast.core.metadata.entries import SlotChange
from raftfast.core.orders import StoreJob
from raftfast.messages import AppendEntries
from raftfast.records import HardState
from raftfast.runtime.storage.conffile import head_of
from raftfast.runtime.storage_queue import join_jobs
from wiring import Token, Wiring, new_disk


def job(ticket: int, first: int, *lines: bytes, hard: HardState | None = None, cut: int | None = None) -> StoreJob:
    return StoreJob(ticket, first, list(lines), None, None, hard, cut)


def test_consecutive_jobs_are_joined_with_the_newest_hard_state() -> None:
    """With an older one, the node could vote a second time in the newer term."""
    waiting: deque[Any] = deque([job(2, 6, b"1 APP - b", hard=HardState(2, "x")), job(3, 7, b"2 NOOP")])
    first = job(1, 5, b"1 APP - a", hard=HardState(1, None))
    lines = (b"1 APP - a", b"1 APP - b", b"2 NOOP")
    assert join_jobs(first, waiting) == job(3, 5, *lines, hard=HardState(2, "x"))
    assert list(waiting) == []


def test_job_that_truncates_is_not_joined_to_the_previous_one() -> None:
    """The truncation comes after the lines of the previous job, and before its own lines."""
    first, cut = job(1, 5, b"1 APP - old", b"1 APP - old"), job(2, 6, b"2 NOOP", cut=6)
    waiting: deque[Any] = deque([cut])
    assert join_jobs(first, waiting) == first
    assert list(waiting) == [cut]


def test_stored_state_has_the_term_of_the_last_applied_entry() -> None:
    """PROTOCOL 7: `snapshotTerm` is the term of the last entry that is applied, not of the log's last one."""
    world = Wiring("abc")
    world.form("abc")
    b, c = world["b"], world["c"]
    raft, term = b.member.raft, b.member.raft.current_term
    world.isolate("b")
    line = b"%d NOOP" % (term + 1)
    noop = AppendEntries(c.id, term + 1, raft.log.last_index, term, 0, (term + 1,), (line,), 1)
    raft.receive(c.id, noop, world.now, None)
    b.turn()
    assert (raft.log.last_index, raft.log.last_term) == (raft.last_applied + 1, term + 1)
    image = b.member.image()
    assert (image.last_applied, image.snapshot_term) == (raft.last_applied, term)
    assert b" snapshotTerm %d " % term in head_of(image, HardState(term + 1, None))


def test_new_node_sends_nothing_before_its_id_is_stored() -> None:
    """After a crash it would have another id."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    b.crash()
    b.disk, b.disk_held = new_disk(), True
    b.start()
    a.meet(b)
    world.run(1.0)
    assert world.passed == []
    b.disk_held = False
    world.settle()
    world.done(a.meet(b))


def test_reset_node_sends_no_messages_from_before_the_reset() -> None:
    """A turn may leave messages for the next turn, in which the node has a new id."""
    world = Wiring("abc")
    world.form("abc")
    leader = world["a"]
    old_id = leader.id
    leader.is_time_up = lambda began: True  # type: ignore[method-assign]
    world.run(0.1)
    leader.entry(SlotChange(None, 0, old_id, 0, ((7, 7),)))
    leader.turn()
    assert leader.driver._unsent
    leader.member.reset(Token(), world.now)
    world.queue.clear()
    leader.driver.schedule()
    leader.turn()
    assert not [message for _, message in world.queue if isinstance(message, AppendEntries)]
