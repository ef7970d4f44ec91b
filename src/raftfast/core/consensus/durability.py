"""Tracks what is durable, and holds back messages that promise more than that.

A ticket stands for one storage job. Votes, refusals and acknowledgements are promises. Each waits for the job that
makes it true, and is dropped if its term has passed by then (PROTOCOL 5.3, 5.5).

A truncation can overtake a write that is still in flight. When that write completes, it must not count the truncated
entries as durable.
"""

from collections import deque

from raftfast.errors import InvariantViolation
from raftfast.records import HardState

from .update import Send


class _Promised:
    """The term and vote that a storage job makes durable, and the messages that wait for it."""

    def __init__(self, hard_state: HardState | None, owed: dict[int, str]) -> None:
        self.hard_state = hard_state
        self.held: list[tuple[int, Send]] = []
        """Messages to send, each with the term in which it was promised."""
        self.owed = owed
        """Links that are owed an acknowledgement, each with the peer's id."""


class Durability:
    """The durable index and hard state, the storage jobs in flight, and the promises that wait for them.

    Jobs end in the order of their tickets, which are numbered from 1 on.

    Invariants:
    1. no job in flight covers entries that were truncated after it was issued;
    2. `index` falls only when the log is truncated or dropped;
    3. an acknowledgement is built when it is sent, from what is durable then, so a truncation cannot make it false.
    """

    def __init__(self, index: int, hard_state: HardState) -> None:
        self.index = index
        self.issued_index = index
        """The last index that was given to a job."""
        self.last_ticket = 0
        """The newest ticket issued, whether its job is in flight or done; 0 if none."""
        self.progressed_at = 0.0
        """When the disk last completed a job, or received one while it was idle."""
        self.is_rewriting = False
        """Whether the jobs wait for a compaction that replaces the file."""
        self._late_for = 0.0
        self._watched_at = 0.0
        self._jobs: deque[tuple[int, float]] = deque()  # the last index of each job, and when it was issued
        self.hard_state = hard_state
        self.promised = False
        """Whether a message or an acknowledgement was promised in this turn."""
        self.awaited: dict[int, _Promised] = {}
        """The promises that wait for jobs in flight, by ticket. The oldest is first."""
        self._held: list[tuple[int, Send]] = []
        self._owed: dict[int, tuple[str, bool]] = {}

    # ------------------------------------------------------------------ storage jobs

    def __len__(self) -> int:
        return len(self._jobs)

    def begin(self, last_index: int, now: float) -> int:
        """Returns the ticket of a new job that makes the entries up to `last_index` durable."""
        if not self._jobs:
            self.progressed_at = now
        self._jobs.append((last_index, now))
        self.issued_index = last_index
        self.last_ticket += 1
        return self.last_ticket

    def end(self, ticket: int, now: float) -> None:
        """Marks the job of `ticket` and all earlier ones as durable."""
        if ticket > self.last_ticket:
            raise InvariantViolation(f"ticket {ticket} was never issued")
        while self._jobs and self.last_ticket - len(self._jobs) < ticket:
            self.progressed_at = now
            if (index := self._jobs.popleft()[0]) > self.index:
                self.index = index

    def truncate_to(self, index: int) -> None:
        """Records that entries above `index` were dropped, so that no job in flight counts them as durable."""
        self.index = min(self.index, index)
        self._jobs = deque((min(last_index, index), issued_at) for last_index, issued_at in self._jobs)

    def is_slow(self, now: float, limit: float) -> bool:
        return bool(self._jobs) and now - self._jobs[0][1] > limit

    def watch(self, now: float, timeout: float, overdue_index: int, *, has_memory: bool) -> bool:
        """Returns whether the disk is stalled (PROTOCOL 10). Call it at each tick.

        `timeout` is T, and `overdue_index` was committed more than T ago. While the log `has_memory` for the entries
        that wait, a compaction gets more time.
        """
        passed = min(now - self._watched_at, timeout / 2)  # a job may have ended unseen while the process was paused
        self._watched_at = now
        if self.is_slow(now, timeout) and (now - self.progressed_at > timeout or self.index < overdue_index):
            self._late_for += passed / 5 if self.is_rewriting and has_memory else passed
        else:
            self._late_for = 0.0
        return self._late_for > 2 * timeout and self.is_slow(now, 3 * timeout)

    def has_lasted(self, now: float, seconds: float) -> bool:
        """Returns whether the disk has hung, or has stayed behind the others, for more than `seconds`."""
        return self.is_slow(now, seconds) or self._late_for > seconds

    def issued_by(self, moment: float) -> int:
        """Returns the last index that is durable, or was given to a job by `moment`."""
        return next((index for index, issued_at in reversed(self._jobs) if issued_at <= moment), self.index)

    def issue(
        self, last_index: int, hard_state: HardState | None, now: float = 0.0, owed: dict[int, str] | None = None
    ) -> int:
        """Returns the ticket of a new job that makes the entries up to `last_index`, and `hard_state`, durable.

        `owed` maps links to the peers that must get an acknowledgement when the job is done.
        """
        ticket = self.begin(last_index, now)
        if hard_state is not None or owed:
            self.awaited[ticket] = _Promised(hard_state, owed or {})
        return ticket

    def on_stored(self, ticket: int, term: int, now: float = 0.0) -> tuple[list[Send], dict[int, str]]:
        """Does `end`. Returns the messages of `term` that may leave now, and the acknowledgements owed, by link."""
        self.end(ticket, now)
        sends: list[Send] = []
        owed: dict[int, str] = {}
        while self.awaited and (oldest := next(iter(self.awaited))) <= ticket:
            promised = self.awaited.pop(oldest)
            if promised.hard_state is not None:
                self.hard_state = promised.hard_state
            sends += [send for promised_in, send in promised.held if promised_in == term]
            owed.update(promised.owed)
        return sends, owed

    # ------------------------------------------------------------------ promises

    def hold(self, term: int, send: Send) -> None:
        """Holds `send` until the current hard state, that of `term`, is durable."""
        self._held.append((term, send))
        self.promised = True

    def schedule_ack(self, sender: str, link: int, has_new: bool) -> None:
        """Schedules one acknowledgement for everything that `link` brought in this turn (PROTOCOL 5.3).

        If that included new entries, the acknowledgement waits for this turn's write.
        """
        self._owed[link] = (sender, has_new or self._owed.get(link, ("", False))[1])
        self.promised = True

    def end_turn(self, term: int, disk_is_slow: bool = False) -> tuple[list[Send], dict[int, str]]:
        """Attaches this turn's promises to storage jobs, and returns those that need not wait, as `on_stored` does.

        Call it after this turn's storage job has got its ticket. While the disk is slow, new entries are acknowledged
        twice: at once with what is durable so far, and again when they are durable. The leader then sees a lagging disk
        and not a dead link (PROTOCOL 5.2).
        """
        self.promised = False
        of_hard_state = next((each for each in reversed(self.awaited.values()) if each.hard_state is not None), None)
        held = self._held
        self._held = []
        if of_hard_state is not None:
            of_hard_state.held += held
            held = []
        acks = {}
        for link, (sender, has_new) in self._owed.items():
            promised = of_hard_state
            if has_new and len(self):
                promised = self.awaited.setdefault(self.last_ticket, _Promised(None, {}))
            if promised is not None:
                promised.owed[link] = sender
            if promised is None or (disk_is_slow and of_hard_state is None):
                acks[link] = sender
        self._owed.clear()
        return [send for promised_in, send in held if promised_in == term], acks

    def drop_scheduled_acks(self) -> None:
        """Drops all owed acknowledgements, because their term has passed (PROTOCOL 5.3)."""
        self._owed.clear()
        for promised in self.awaited.values():
            promised.owed.clear()

    def drop_promises(self) -> None:
        """Drops all promises, because the node starts over or can't store its term."""
        self.drop_scheduled_acks()
        self._held.clear()
        for promised in self.awaited.values():
            promised.held.clear()
