"""The calls of this node whose commands are in no entry yet, and the queue in which they wait (PROTOCOL 6.8).

An entry is made only when it can be sent. So it has the size that fits then, and no command that was given up.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from itertools import compress, repeat
from typing import Any

from raftfast.core.orders import Answer
from raftfast.errors import RaftError, partly_applied
from raftfast.hot import batch as hot_batch

from .capacity import free_capacity
from .pending import ClientSession

type Deadlines = dict[Any, float]
"""When the `timeout` of each submitted command ends, by its future. A command is removed only when it is sent."""

WITHDRAWN = -math.inf
"""The deadline of a command whose caller was told that it has no effect."""


def error_of_many(error: RaftError, errors: Iterable[BaseException | None]) -> RaftError:
    """Returns the error of a call with several commands, which may take effect if one of them may.

    `errors` has the error of each command, or None if it was applied.
    """
    return partly_applied(error) if any(getattr(each, "may_take_effect", True) for each in errors) else error


class Call:
    """The unsent commands of one caller. Their bytes fit into one entry."""

    session: ClientSession | None = None
    """The user's session of its commands."""
    sequence = 0
    """The number of its entry, unless that session is ordered."""
    may_share = True
    """Whether it may share an entry with other calls of the same session, or of none."""
    began_at = math.inf
    gives_up_at = math.inf
    """When its caller's `timeout` ends. The caller then raises its own error, so the call may be dropped silently."""
    is_accepted = False
    """Whether it counts against `max_pending`."""
    is_sent = False
    """Whether one of its commands is in an entry."""
    _is_withdrawn = False
    _parts: _Parts | None = None

    def __init__(self, token: Any, commands: list[bytes], nbytes: int, as_list: bool, is_patient: bool) -> None:
        """`token` gets the answer, or with `as_list` a list of them. `nbytes` is the sum of the commands' `measure`.

        A call that `is_patient` waits for as long as the cluster answers this node. Others end within 3 T.
        """
        self.token = token
        self.commands = commands
        self.nbytes = nbytes
        self.is_patient = is_patient
        self.as_list = as_list

    @property
    def callers(self) -> int:
        return 1

    def withdraw(self) -> None:
        """Cancels the caller's future. No further command of this call is sent."""
        self._is_withdrawn = True
        self.token.cancel()

    def drop_given_up(self, now: float) -> None:
        """Drops the commands for which nobody waits. A cancelled call that need not wait is still sent."""
        if (self._is_withdrawn or self.began_at < now) and self.token.done():
            self._take(len(self.commands))

    def drop_late(self, now: float, answer_time: Callable[[int], float]) -> None:
        """Drops the commands whose `timeout` would end before their answer. `answer_time` is that of `Pace`."""
        if not self.is_sent and self.gives_up_at <= now + answer_time(len(self.commands)):
            self._take(len(self.commands))

    def move_to(self, batch: hot_batch.Batch, count: int) -> None:
        """Moves the first `count` commands to the batch, or all if there are fewer."""
        self.is_sent = True
        commands, nbytes = self._take(count)
        waiter = self._waiter(len(commands))
        batch.add((waiter, len(commands)) if self.as_list else waiter, commands, nbytes)

    def give_up(self) -> Any:
        """Drops all commands, and returns the token that must get their error."""
        return self._waiter(len(self._take(len(self.commands))[0]))

    def _take(self, count: int) -> tuple[list[bytes], int]:
        taken = self.commands
        self.commands = taken[count:]
        nbytes = self.nbytes
        if self.commands:
            taken = taken[:count]
            nbytes = sum(map(hot_batch.measure, taken))
        self.nbytes -= nbytes
        return taken, nbytes

    def _waiter(self, count: int) -> Any:
        """Returns the token for the `count` commands that were just taken."""
        if self._parts is None:
            if not self.commands:
                return self.token
            self._parts = _Parts(self.token, count + len(self.commands))
        return _Part(self._parts, len(self._parts.results) - len(self.commands) - count, count)


class Submitted(Call):
    """The commands that `Intake.submit` or a session has joined. Each has its own future, and may have a `timeout`."""

    def __init__(
        self, waiters: list[Any], commands: list[bytes], nbytes: int, is_patient: bool, deadlines: Deadlines
    ) -> None:
        super().__init__(None, commands, nbytes, False, is_patient)
        self._waiters = waiters
        self._deadlines = deadlines
        if deadlines:
            self.gives_up_at = min(self._each_deadline())

    @property
    def callers(self) -> int:
        return len(self._waiters)

    def append(self, waiter: Any, command: bytes, nbytes: int) -> None:
        self._waiters.append(waiter)
        self.commands.append(command)
        self.nbytes += nbytes

    def _each_deadline(self) -> Iterator[float]:
        return map(self._deadlines.get, self._waiters, repeat(math.inf))

    def _keep(self, is_kept: list[bool]) -> None:
        self.commands = list(compress(self.commands, is_kept))
        self._waiters = list(compress(self._waiters, is_kept))
        self.nbytes = sum(map(hot_batch.measure, self.commands))

    def drop_given_up(self, now: float) -> None:
        if self.began_at < now:
            if any(waiter.done() for waiter in self._waiters):
                self._keep([not waiter.done() for waiter in self._waiters])
        elif self._deadlines and WITHDRAWN in self._each_deadline():
            self._keep([deadline != WITHDRAWN for deadline in self._each_deadline()])

    def drop_late(self, now: float, answer_time: Callable[[int], float]) -> None:
        answer_at = now + answer_time(1)
        if self.gives_up_at <= answer_at:
            self._keep([deadline > answer_at for deadline in self._each_deadline()])
            self.gives_up_at = min(self._each_deadline(), default=math.inf)

    def move_to(self, batch: hot_batch.Batch, count: int) -> None:
        if deadlines := self._deadlines:
            for waiter in self._waiters[:count]:
                deadlines.pop(waiter, None)
        self._move_to(batch, count)

    def _move_to(self, batch: hot_batch.Batch, count: int) -> None:
        first, *others = self._waiters[:count]
        del self._waiters[:count]
        batch.add(first, *self._take(count))
        batch.waiters.extend(others)

    def give_up(self) -> Any:
        batch = hot_batch.Batch()
        self._move_to(batch, len(self.commands))
        return batch


class _Parts:
    """Collects the outcomes of a list that travels in several entries, and answers its caller after the last one."""

    def __init__(self, token: Any, count: int) -> None:
        self.token = token
        self.results: list[Any] = [None] * count
        self._undecided = count
        self._errors: dict[int, RaftError | None] = {}

    def on_decided(self, first: int, count: int, error: RaftError | None) -> None:
        self._errors[first] = error
        self._undecided -= count
        if self._undecided:
            return
        errors = [each for _, each in sorted(self._errors.items()) if each is not None]
        if errors:
            self.token.set_exception(error_of_many(errors[0], self._errors.values()))
        else:
            self.token.set_result(self.results)


class _Part:
    """Stands for the commands of a list that share one entry, in the place of a future."""

    def __init__(self, parts: _Parts, first: int, count: int) -> None:
        self._parts = parts
        self._first = first
        self._count = count
        self.done = parts.token.done

    def set_result(self, results: list[Any]) -> None:
        self._parts.results[self._first : self._first + self._count] = results
        self._parts.on_decided(self._first, self._count, None)

    def set_exception(self, error: RaftError) -> None:
        self._parts.on_decided(self._first, self._count, error)


class CallQueue:
    """Calls in the order in which they were made. `intake` counts their commands as outstanding."""

    def __init__(self, intake: hot_batch.Intake, answer: Callable[[Answer], object]) -> None:
        self._intake = intake
        self._answer = answer
        self.calls: OrderedDict[Call, None] = OrderedDict()
        self.impatient: OrderedDict[Call, None] = OrderedDict()
        self.count = 0
        self.nbytes = 0
        self.dropped = 0
        """How many commands have ended here, without being sent."""

    def __iter__(self) -> Iterator[Call]:
        return iter(self.calls)

    def append(self, call: Call) -> None:
        self.calls[call] = None
        if not call.is_patient:
            self.impatient[call] = None
        self.count += len(call.commands)
        self.nbytes += call.nbytes

    def first(self, now: float) -> Call | None:
        """Returns the oldest call for which somebody waits, and drops those before it."""
        while self.calls:
            call = next(iter(self.calls))
            self.drop_given_up(call, now)
            if call.commands:
                return call
        return None

    def move(self, call: Call, batch: hot_batch.Batch, max_count: int) -> None:
        count = len(call.commands)
        nbytes = call.nbytes
        call.move_to(batch, max_count - batch.count)
        self._remove(call, count - len(call.commands), nbytes - call.nbytes)

    def drop_given_up(self, call: Call, now: float) -> None:
        count = len(call.commands)
        nbytes = call.nbytes
        call.drop_given_up(now)
        if len(call.commands) < count:
            self._end(call, count - len(call.commands), nbytes - call.nbytes)

    def drop_late(self, call: Call, now: float, answer_time: Callable[[int], float]) -> None:
        """Drops the commands of the call whose `timeout` is too near. Their callers raise their own errors."""
        count = len(call.commands)
        nbytes = call.nbytes
        call.drop_late(now, answer_time)
        if len(call.commands) < count:
            self._end(call, count - len(call.commands), nbytes - call.nbytes)

    def fail(self, call: Call, error: Exception) -> None:
        count = len(call.commands)
        nbytes = call.nbytes
        token = call.give_up()
        self._end(call, count, nbytes)
        self._answer((token, None, error))

    def _end(self, call: Call, count: int, nbytes: int) -> None:
        self.dropped += count
        free_capacity(self._intake, count, nbytes)
        self._remove(call, count, nbytes)

    def _remove(self, call: Call, count: int, nbytes: int) -> None:
        self.count -= count
        self.nbytes -= nbytes
        if not call.commands:
            del self.calls[call]
            self.impatient.pop(call, None)
