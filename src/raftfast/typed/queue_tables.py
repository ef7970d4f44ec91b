"""The replicated part of queues: the commands that move a job from one table to another.

A job is a key, the revision of its `put`, with the text of its item. It is in one of four tables of its queue:

    later --> queue --> taken --> failed

`later` has the jobs that are delayed or pause after an attempt, each with a time to live. `held` has a key with a time
to live for each job in `taken`: the lease of its worker. When the leader ends such a key, the job moves on.

These commands need level 3. Members of earlier levels use `queue`, `taken` and `held` alike, but by plain writes. They
leave a job in `taken` when its lease ends, so such jobs are the first ones that are due.

From level 4 on, each fetch has a ticket (see `queue_fetches`). Three more tables let its process undo it:

- `receipts` has the items that `get` has removed, by ticket, until the process says that its callers have them. They
  never return by themselves, because a caller may have them already.
- `lapsed` has the tickets under which a lease of a job has ended. If no worker had begun, the attempt is taken back.
- `fence`, for all queues, has one key. Its revision voids the fetches that were sent before it was written.
"""

from __future__ import annotations

import itertools
import math
import secrets
import time
from collections.abc import Callable, Iterator
from functools import lru_cache
from threading import get_ident
from typing import Any, NamedTuple, TypeVar
from weakref import WeakValueDictionary

from raftfast.runtime.background import Errands, run_until
from raftfast.runtime.engine import Engine
from raftfast.version import since

from .ages import Ages
from .encoding import form_of
from .fifo import Fifo
from .queue_retries import FIRST, LAST, PAUSE, RetryPolicy
from .state import command
from .tables import Item, Tables

__all__ = ["JobTables", "Names", "lease_text", "names_of", "receipts_of"]

_T = TypeVar("_T")

_READ_TRIES = 20
_MAX_POPPED_BYTES = 1 << 18

_MAX_RECEIPTS = 10_000
"""Receipts for each queue. A process that is killed leaves its last one behind, so the oldest must go at some point."""

_MAX_LAPSED = 16
"""Tickets that are kept for each job."""

_RECEIPT = form_of(list[tuple[str, str, str]])
"""The key, the text and the attempts of each item."""

_FENCE = "fence"

_EXPIRED = "LeaseLost: the worker ended, hung or was cut off"


class Names(NamedTuple):
    """The tables of a queue."""

    queue: str
    taken: str
    held: str
    """The text is that of `lease_text`. It is empty if an earlier level has taken the job."""
    later: str
    failed: str
    attempts: str
    """For jobs with an attempt that has ended: their number, a space, and the last error."""


@lru_cache(maxsize=1024)
def names_of(queue: str) -> Names:
    """Returns the tables of the queue with this name."""
    return Names(*(f"{table}:{queue}" for table in Names._fields))


def receipts_of(queue: str) -> str:
    """Returns the table with the receipts of a queue."""
    return f"receipts:{queue}"


@lru_cache(maxsize=1024)
def _lapsed_of(names: Names) -> str:
    return f"lapsed:{names.queue.partition(':')[2]}"


def lease_text(pause: str, ticket: str) -> str:
    """Returns the text of a lease: the pause that follows if it ends, and the ticket of its fetch if that has one."""
    return f"{pause} {ticket}" if ticket else pause


def _tickets() -> Iterator[str]:
    process = secrets.token_hex(8)
    return (f"{process}{number:x}" for number in itertools.count())


class JobTables(Tables):
    """Tables with what level 3 adds: their `ages`, and commands that each take the name of a queue."""

    def __init__(self) -> None:
        super().__init__()
        self.ages = Ages(self)
        self.workers = WeakValueDictionary[str, Any]()
        """The `Workers` of this process, by queue."""
        self.waiting_leases: dict[Any, None] = {}
        """The `Lease` of each task of this process that waits for a lock."""
        self.left_entries: dict[str, dict[str, None]] = {}
        """The entries that tasks of this process have left in the queues of locks, by table. An errand removes them."""
        self.errands = Errands()
        self.new_ticket = _tickets().__next__
        self.is_closing = False
        """Whether the node has begun to close, so that it takes no more jobs and locks."""

    def begin(self, engine: Engine) -> None:
        self.is_closing = False
        super().begin(engine)
        run_until(engine.closing, self.ages.keep(engine))
        self.errands.cancel()  # those of an earlier run
        self.errands.log = engine.log
        engine.closing.add_done_callback(lambda _: self.errands.cancel())

    def in_child(self) -> None:
        """Forgets the tasks of the parent process that watch tables or wait for jobs."""
        self._of_parent = [self._watchers, self.errands, *(vars(workers).copy() for workers in self.workers.values())]
        """Kept alive, because their finalizers would run on this object."""
        self._watchers = {}
        self.waiting_leases = {}
        self.left_entries = {}
        self.errands = Errands()
        self.new_ticket = _tickets().__next__
        for workers in self.workers.values():
            workers.__init__(workers.access, workers.queue)

    def between_commands(self, read: Callable[[], _T]) -> _T:
        """Returns what `read` returns while no command moves a job. May be called from any thread.

        `read` must not raise if it meets a half-applied command. After some tries, such a result is returned.
        """
        inner = self._inner
        for _ in range(_READ_TRIES):
            index = inner.index
            if inner.applying in (0, get_ident()):
                result = read()
                if index == inner.index:
                    return result
            time.sleep(0.001)
        return read()

    def attempts(self, names: Names, key: str) -> tuple[int, str]:
        """Returns how many attempts at a job have ended, and the error of the last one."""
        return self.read_attempts(self.table(names.attempts).get(key))

    @staticmethod
    def read_attempts(item: Item | None) -> tuple[int, str]:
        if item is None:
            return 0, ""
        count, _, error = item.text.partition(" ")
        return int(count), error

    def count_due(self, names: Names) -> int:
        return len(self.table(names.queue)) + len(self.table(names.taken)) - len(self.table(names.held))

    def due(self, names: Names) -> Iterator[tuple[str, str]]:
        """Yields the table and the key of each job that is due, in order. Nothing may change meanwhile."""
        table = self.table(names.queue)
        keys = table.ordered_keys() if isinstance(table, Fifo) else ()
        return itertools.chain(
            ((names.taken, key) for key in self._abandoned(names)), ((names.queue, key) for key in keys)
        )

    def _abandoned(self, names: Names) -> list[str]:
        """Returns the jobs that an earlier level has left in `taken`."""
        taken = self.table(names.taken)
        held = self.table(names.held)
        return [key for key in taken if key not in held] if len(taken) > len(held) else []

    @property
    def fence(self) -> int:
        """What a fetch must name to take effect."""
        return self.rev(_FENCE, "")

    # ------------------------------------------------------------------ commands

    @command
    def push_later(self, queue: str, text: str, delay: float) -> None:
        """Adds a job that is due after `delay` seconds."""
        self._put(names_of(queue).later, str(self._inner.index), text, delay)

    @command
    def take_jobs(
        self, queue: str, count: int, ttl: float, max_attempts: int, pause: float, max_pause: float
    ) -> tuple[int, list[str]]:
        """Gives the next `count` due jobs a lease, or fewer if no more are due. Returns their token and their keys."""
        return self._lease(names_of(queue), "", count, RetryPolicy(ttl, max_attempts, pause, max_pause))

    @command
    def lease_jobs(
        self,
        queue: str,
        ticket: str,
        fence: int,
        count: int,
        ttl: float,
        max_attempts: int,
        pause: float,
        max_pause: float,
    ) -> tuple[int, list[str]]:
        """Does `take_jobs` under a ticket. Needs level 4."""
        policy = RetryPolicy(ttl, max_attempts, pause, max_pause)
        return self._lease(names_of(queue), ticket, 0 if fence < self.fence else count, policy)

    @command
    def pop_jobs(self, queue: str, count: int) -> list[tuple[str, str]]:
        """Removes up to `count` due jobs for good. Returns their keys and texts."""
        return [(key, text) for key, text, _ in self._pop(names_of(queue), count)]

    @command
    def hand_out_jobs(
        self, queue: str, ticket: str, fence: int, count: int, received: list[str]
    ) -> list[tuple[str, str, str]]:
        """Removes the receipts in `received`. Then does `pop_jobs`, and keeps and returns a receipt. Needs level 4."""
        receipts = receipts_of(queue)
        for each in received:
            self._rows.discard(receipts, each)
        jobs = [] if fence < self.fence else self._pop(names_of(queue), count)
        if jobs:
            self._put(receipts, ticket, _RECEIPT.write(jobs))
            if len(self._tables[receipts]) > _MAX_RECEIPTS:
                self._drop(receipts, next(iter(self._tables[receipts])))
        return jobs

    @command
    def undo_fetch(self, queue: str, ticket: str, keys: list[str] | None, pause: float) -> None:
        """Gives jobs of a fetch back that no worker has begun: to the front, or else after a pause. Needs level 4.

        Without `keys` it gives all back, and voids the fetch if that is still on its way. Repeating it does no harm.
        """
        names = names_of(queue)
        where = repr(pause) if pause else FIRST
        if keys is None:
            self._put(_FENCE, "", "")
        if ticket in self.table(receipts_of(queue)):
            self._undo_receipt(queue, ticket, keys, where)
            return
        if keys is None:
            keys = [*self.table(_lapsed_of(names)), *self.table(names.held)]
        for key in keys if pause else reversed(keys):
            lease = self.table(names.held).get(key)
            if lease is not None and lease.text.partition(" ")[2] == ticket:
                self._move(names, key, where)
            else:
                self._take_back_attempt(names, key, ticket)

    @command
    def confirm_job(self, queue: str, key: str, token: int) -> bool:
        """Removes a job that is done, also if its lease has ended. Returns False if another worker has it."""
        names = names_of(queue)
        if self.rev(names.taken, key) == token:
            self._rows.drop(names.taken, key)
            self._rows.discard(names.held, key)
        elif key in self.table(names.held):
            return False
        else:
            for name in (names.taken, names.queue, names.later, names.failed):
                self._rows.discard(name, key)
        self._forget_attempts(names, key)
        return True

    @command
    def fail_job(self, queue: str, key: str, token: int, pause: str, error: str) -> None:
        """Ends an attempt without success. `pause` is a number of seconds, FIRST or LAST."""
        names = names_of(queue)
        if self.rev(names.taken, key) == token:
            self._fail(names, key, pause, error)

    @command
    def return_jobs(self, queue: str, keys: list[str], token: int, pause: float) -> None:
        """Gives jobs back that no worker has begun: to the front, or else after a pause."""
        names = names_of(queue)
        for key in keys if pause else reversed(keys):
            if self.rev(names.taken, key) == token:
                self._move(names, key, repr(pause) if pause else FIRST)

    @command
    def retry_job(self, queue: str, key: str) -> bool:
        """Appends a failed job to the queue, with all its attempts ahead. Returns False if there is no such job."""
        names = names_of(queue)
        item = self._remove_failed(names, key)
        if item is not None:
            self._put(names.queue, key, item.text)
        return item is not None

    @command
    def delete_job(self, queue: str, key: str) -> bool:
        """Deletes a failed job. Returns False if there is no such job."""
        return self._remove_failed(names_of(queue), key) is not None

    # ------------------------------------------------------------------ moves

    def _expire(self, name: str, key: str) -> None:
        table, _, queue = name.partition(":")
        text = self.table(name)[key].text
        if table == "held" and text:
            self._end_lease(names_of(queue), key, text)
            return
        super()._expire(name, key)
        if table == "later":
            self._put(names_of(queue).queue, key, text)

    def _lease(self, names: Names, ticket: str, count: int, policy: RetryPolicy) -> tuple[int, list[str]]:
        rev = self._inner.index
        abandoned = self._abandoned(names)[:count]
        queue = self.table(names.queue)
        waiting = queue.firsts(max(0, count - len(abandoned))) if isinstance(queue, Fifo) else []
        self._rows.move(names.taken, names.taken, abandoned, rev)
        self._rows.move(names.queue, names.taken, waiting, rev)
        leases: dict[str, str | None] = dict.fromkeys(abandoned + waiting, lease_text(policy.pause_after(1), ticket))
        for key in leases.keys() & self.table(names.attempts).keys():
            leases[key] = lease_text(policy.pause_after(self.attempts(names, key)[0] + 1), ticket)
        self._rows.write(names.held, leases, rev, policy.ttl, self.clock() + policy.ttl)
        return rev, list(leases)

    def _pop(self, names: Names, count: int) -> list[tuple[str, str, str]]:
        """Removes due jobs. Returns the key, the text and the attempts of each."""
        attempts = self.table(names.attempts)
        jobs = []
        size = 0
        for key, item in self._remove_due(names, count):
            jobs.append((key, item.text, self._forget_attempts(names, key) if key in attempts else ""))
            size += len(item.text)
            if size > _MAX_POPPED_BYTES:
                break
        return jobs

    def _undo_receipt(self, queue: str, ticket: str, keys: list[str] | None, pause: str) -> None:
        names = names_of(queue)
        receipts = receipts_of(queue)
        jobs = _RECEIPT.decode(self.table(receipts)[ticket].text)
        returned = {key for key, _, _ in jobs} if keys is None else set(keys)
        for key, text, attempts in reversed(jobs) if pause == FIRST else jobs:
            if key in returned:
                self._place(names, key, text, pause)
                if attempts:
                    self._put(names.attempts, key, attempts)
        if rest := [job for job in jobs if job[0] not in returned]:
            self._put(receipts, ticket, _RECEIPT.write(rest))
        else:
            self._drop(receipts, ticket)

    def _end_lease(self, names: Names, key: str, text: str) -> None:
        """Counts the attempt of a worker that has not renewed its lease."""
        pause, _, ticket = text.partition(" ") if self.level() >= since.TICKETS else (text, "", "")
        self._fail(names, key, pause, _EXPIRED)
        if ticket:
            self._set_lapsed(names, key, [*self._lapsed(names, key), ticket])

    def _take_back_attempt(self, names: Names, key: str, ticket: str) -> None:
        """Undoes `_end_lease`, if it has counted an attempt for this ticket."""
        lapsed = self._lapsed(names, key)
        if ticket not in lapsed:
            return
        lapsed.remove(ticket)
        attempts, error = self.attempts(names, key)
        if attempts > 1:
            self._put(names.attempts, key, f"{attempts - 1} {error}")
        else:
            self._rows.discard(names.attempts, key)
        if token := self.rev(names.taken, key):
            lapsed.append(f"-{token}")  # its worker has counted one attempt too many: see `_fail`
        self._set_lapsed(names, key, lapsed)
        for name in (names.failed, names.later) if error == _EXPIRED else (names.failed,):
            if (item := self.table(name).get(key)) is not None:
                self._drop(name, key)
                self._place(names, key, item.text, FIRST)

    def _lapsed(self, names: Names, key: str) -> list[str]:
        item = self.table(_lapsed_of(names)).get(key)
        return [] if item is None else item.text.split()

    def _set_lapsed(self, names: Names, key: str, tickets: list[str]) -> None:
        if tickets:
            self._put(_lapsed_of(names), key, " ".join(tickets[-_MAX_LAPSED:]))
        else:
            self._rows.discard(_lapsed_of(names), key)

    def _forget_attempts(self, names: Names, key: str) -> str:
        """Removes what is known of the earlier attempts at a job. Returns the text that `attempts` had."""
        item = self.table(names.attempts).get(key)
        self._rows.discard(_lapsed_of(names), key)
        if item is None:
            return ""
        self._drop(names.attempts, key)
        return item.text

    def _fail(self, names: Names, key: str, pause: str, error: str) -> None:
        if pause == LAST and f"-{self.rev(names.taken, key)}" in self._lapsed(names, key):
            pause = "0"
        elif self.level() >= since.TICKETS and not _is_pause(pause):
            pause = repr(PAUSE)  # a client with raftfast 0.3 sends the `repr` of any subclass of float
        self._put(names.attempts, key, f"{self.attempts(names, key)[0] + 1} {error}")
        self._move(names, key, pause)

    def _move(self, names: Names, key: str, pause: str) -> None:
        """Moves a taken job to where it spends its pause."""
        self._place(names, key, self._release(names, key), pause)

    def _place(self, names: Names, key: str, text: str, pause: str) -> None:
        if pause == LAST:
            self._put(names.failed, key, text)
        elif pause == FIRST:
            Tables.give_back(self, names.queue, key, text)
        else:
            self._put(names.later if float(pause) else names.queue, key, text, float(pause))

    def _remove_due(self, names: Names, count: int) -> Iterator[tuple[str, Item]]:
        """Removes due jobs one by one, and yields each."""
        abandoned = self._abandoned(names)[:count]
        for key in abandoned:
            item = self.table(names.taken)[key]
            self._drop(names.taken, key)
            yield key, item
        for _ in range(count - len(abandoned)):
            table = self.table(names.queue)
            if not isinstance(table, Fifo):  # it is empty
                return
            key = table.first()
            item = table[key]
            self._drop(names.queue, key)
            yield key, item

    def _release(self, names: Names, key: str) -> str:
        """Removes a taken job and its lease. Returns its text."""
        text = self.table(names.taken)[key].text
        self._rows.discard(names.held, key)
        self._drop(names.taken, key)
        return text

    def _remove_failed(self, names: Names, key: str) -> Item | None:
        item = self.table(names.failed).get(key)
        if item is not None:
            self._drop(names.failed, key)
            self._forget_attempts(names, key)
        return item


def _is_pause(text: str) -> bool:
    try:
        return text in (FIRST, LAST) or 0 <= float(text) < math.inf
    except ValueError:
        return False
