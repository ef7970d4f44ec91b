"""Accepts or refuses the calls of this node, and keeps them in order until they can be sent (PROTOCOL 6.6).

A call first waits in `waiting` if `max_pending` has no room for it, and then in a `CallQueue`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Any, NamedTuple

from raftfast.config import Config
from raftfast.core.orders import Answer
from raftfast.errors import Busy, RaftError, StorageError
from raftfast.hot import batch as hot_batch

from .calls import Call, CallQueue, Submitted

__all__ = ["MAX_BATCH_BYTES", "Admission"]

MAX_BATCH_BYTES = (1 << 20) - 128
"""The maximum size of one entry's commands, unless it has only one: an entry cannot be split."""


class _Waiting(NamedTuple):
    commands: int
    nbytes: int
    add: Callable[[float], object]
    since: float


class Admission:
    """The part of `Proposals` that has the commands without an identity.

    Their order is `_urgent`, `_queue`, `_new`, the batches of `intake`, and `waiting`.
    """

    def __init__(self, config: Config, answer: Callable[[Answer], object], refuse: Callable[[], None]) -> None:
        self._config = config
        self._answer = answer
        self._refuse = refuse
        self.low_disk_reason = ""
        """Why this node's own disk is short of space; empty if there is enough."""
        self.is_disk_full = False
        """Whether most of its reserve is used up too."""
        self.refusal = ""
        """Why this node, as the leader, refuses commands for lack of disk space; empty if it does not."""
        self.count_refusal: Callable[[], None] = lambda: None
        self._apart_until = 0.0
        """Until when calls get entries of their own, because a leader had no space for one. 0 once that is over."""
        self.is_submit_patient = False
        """Whether the commands of `intake.submit` are patient, as those of typed state are. See `Call`."""
        self.waiting: OrderedDict[Any, _Waiting] = OrderedDict()
        """Callers that wait because of `max_pending`, by token."""
        self._waits = 0
        self.intake = hot_batch.Intake(
            self.check_submit,
            config.max_pending,
            config.max_pending_bytes,
            min(MAX_BATCH_BYTES, config.max_append_bytes - 128),
        )
        self.intake.is_held = True
        self._new: list[Call] = []
        """The calls since the last turn. Their time begins in the next one, because the loop may be blocked first."""
        self._queue = CallQueue(self.intake, answer)
        self._urgent = CallQueue(self.intake, answer)
        self._is_overtaking = False
        self._sweep_at = 0.0

    def longest_wait(self, now: float) -> float:
        """Returns for how many seconds the oldest unsent call has waited."""
        for call in self._queue:
            return now - call.began_at
        return next((now - each.since for each in self.waiting.values()), 0.0)

    # ------------------------------------------------------------------ room

    def refuse_for_space(self, why: str) -> None:
        """Sets `refusal`."""
        self.refusal = why
        self.intake.is_held = True

    @property
    def keeps_calls_apart(self) -> bool:
        """Whether each call gets an entry of its own.

        A leader that lacks space refuses an entry as a whole. So a renewal of a lock must not share one with a write.
        """
        return bool(self.refusal or self._apart_until)

    def check_submit(self, count: int, nbytes: int) -> None:
        """Does `_check_admission` for `intake.submit`, whose caller learns at once that this leader has no space."""
        self._check_admission(count, nbytes)
        if self.refusal:
            self.count_refusal()
            raise StorageError(self.refusal)

    def _check_admission(self, count: int, nbytes: int) -> None:
        """Accepts the given number of commands and bytes, or raises the error that refuses them."""
        if self._is_overtaking:
            with suppress(Busy):
                self._refuse()
            return
        self._refuse()
        if self.waiting:
            raise Busy(f"{len(self.waiting)} callers are already waiting for room")
        self.check_capacity(count, nbytes)
        self.intake.is_held = self.keeps_calls_apart
        if self.intake.is_held:
            self._take_intake()

    def check_capacity(self, count: int, nbytes: int, *, overtakes: bool = False) -> None:
        """Raises Busy if this many more commands and bytes would exceed the limits.

        The calls in the queue don't count for a proposal that `overtakes` them.
        """
        intake = self.intake
        pending = intake.count - self._queue.count if overtakes else intake.count
        pending_bytes = intake.nbytes - self._queue.nbytes if overtakes else intake.nbytes
        if pending and count > intake.max_count - pending:
            raise Busy(f"{pending} proposals are pending")
        if pending and nbytes > intake.max_bytes - pending_bytes:
            raise Busy(f"{pending_bytes} bytes of proposals are pending")

    def may_overtake(self, nbytes: int) -> bool:
        """Returns whether a client's entry has room ahead of this node's calls. Raises any refusal except Busy."""
        try:
            self._refuse()
            self.check_capacity(1, nbytes, overtakes=True)
        except Busy:
            return False
        return True

    def admit(
        self, token: Any, count: int, nbytes: int, add: Callable[[float], object], now: float, *, wait: bool
    ) -> None:
        """Calls `add(now)` if there is room for the commands, or later if `wait` is true.

        Waiting callers are served in the order of these calls. A `token` that is done by then is skipped. If commands
        are refused for another reason meanwhile, `token` is answered with that error. Raises the error that refuses
        commands, and Busy if `wait` is false.
        """
        try:
            self._check_admission(count, nbytes)
        except Busy:
            if not wait:
                raise
            self.waiting[token] = _Waiting(count, nbytes, add, now)
            self._waits += 1
            self.intake.is_held = True  # later callers queue behind those that wait
        else:
            add(now)

    def admit_waiting(self, now: float) -> bool:
        """Accepts as many waiting callers as there is room for. Returns whether there were any."""
        self._gather(self._queue, now)
        before = len(self.waiting)
        while self.waiting:
            token, (count, nbytes, add, since) = next(iter(self.waiting.items()))
            if not token.done():
                try:
                    self._refuse()
                    self.check_capacity(count, nbytes)
                except Busy:
                    break
                except RaftError as error:
                    self._answer((token, None, error))
                else:
                    add(now)
                    self._gather(self._queue, since)
            del self.waiting[token]
        return len(self.waiting) < before

    def enqueue(self, token: Any, commands: list[bytes], size: int, now: float, *, as_list: bool) -> Call:
        """Accepts one part of the commands from `intake.cut` when there is room.

        Raises the error that refuses them, except Busy.
        """
        call = Call(token, commands, size, as_list, True)
        intake = self.intake
        if intake.is_held or len(commands) > intake.max_count - intake.count or size > intake.max_bytes - intake.nbytes:
            self.admit(token, len(commands), size, lambda _: self.add(call), now, wait=True)
        else:  # the same quick check as in `intake.submit`
            self.add(call)
        return call

    def add(self, call: Call) -> None:
        """Accepts a call behind all earlier ones, without a look at the limits."""
        intake = self.intake
        if len(intake):
            self._take_intake()
        call.is_accepted = True
        intake.count += len(call.commands)
        intake.nbytes += call.nbytes
        self._new.append(call)
        intake.wake()

    @contextmanager
    def overtaking(self, now: float) -> Iterator[None]:
        """Lets the commands that the block proposes leave first, and without room. The block must not wait."""
        self._gather(self._queue, now)
        self._is_overtaking = True
        try:
            yield
        finally:
            self._is_overtaking = False
            self._gather(self._urgent, now)

    def _take_intake(self) -> None:
        for batch in self.intake.take_batches():
            self._new.append(Submitted(batch, self.is_submit_patient))

    def _gather(self, queue: CallQueue, began_at: float) -> None:
        """Moves the newest calls to `queue`."""
        self._take_intake()
        calls = self._new
        self._new = []
        for call in calls:
            call.began_at = began_at
            queue.append(call)

    # ------------------------------------------------------------------ giving up

    def fail_unsent(self, error: Callable[[], Exception], began_by: float) -> None:
        """Fails the calls that are in no entry, and began no later than `began_by`."""
        self._gather(self._queue, began_by)
        for queue in (self._urgent, self._queue):
            for call in list(takewhile(lambda call: call.began_at <= began_by, queue)):
                queue.fail(call, error())
        for token in list(takewhile(lambda token: self.waiting[token].since <= began_by, self.waiting)):
            del self.waiting[token]
            self._answer((token, None, error()))

    def _sweep(self, now: float) -> None:
        """Frees the calls that were given up behind one that still waits. It looks at all, so it runs seldom."""
        if now < self._sweep_at:
            return
        self._sweep_at = now + self._config.proposal_timeout
        for call in list(self._queue):
            self._queue.drop_given_up(call, now)
        for token in [token for token in self.waiting if token.done()]:
            del self.waiting[token]
