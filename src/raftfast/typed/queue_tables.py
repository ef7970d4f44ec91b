"""The replicated part of queues: the commands that move a job from one table to another.

A job is a key, the revision of its `put`, with the text of its item. It is in one of four tables of its queue:

    later --> queue --> taken --> failed

`later` has the jobs that are delayed or pause after an attempt, each with a time to live. `held` has a key with a time
to live for each job in `taken`: the lease of its worker. When the leader ends such a key, the job moves on.

These commands need level 3. Members of earlier levels use `queue`, `taken` and `held` alike, but by plain writes. They
leave a job in `taken` when its lease ends, so such jobs are the first ones that are due.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import chain
from threading import get_ident
from typing import Any, NamedTuple, TypeVar
from weakref import WeakValueDictionary

from raftfast.runtime.engine import Engine

from .ages import Ages
from .fifo import Fifo
from .queue_retries import FIRST, LAST, RetryPolicy
from .state import command
from .tables import Item, Tables

__all__ = ["JobTables", "Names", "names_of"]

_T = TypeVar("_T")

_READ_TRIES = 20
_MAX_POPPED_BYTES = 1 << 18

_EXPIRED = "LeaseLost: the worker ended, hung or was cut off"


class Names(NamedTuple):
    """The tables of a queue."""

    queue: str
    taken: str
    held: str
    """The text is the pause that follows if the lease ends. It is empty if an earlier level has taken the job."""
    later: str
    failed: str
    attempts: str
    """For jobs with an attempt that has ended: their number, a space, and the last error."""


@lru_cache(maxsize=1024)
def names_of(queue: str) -> Names:
    """Returns the tables of the queue with this name."""
    return Names(*(f"{table}:{queue}" for table in Names._fields))


class JobTables(Tables):
    """Tables with what level 3 adds: their `ages`, and commands that each take the name of a queue."""

    def __init__(self) -> None:
        super().__init__()
        self.ages = Ages(self)
        self.workers = WeakValueDictionary[str, Any]()
        """The `Workers` of this process, by queue."""
        self.waiting_leases: dict[Any, None] = {}
        """The `Lease` of each task of this process that waits for a lock."""
        self.is_closing = False
        """Whether the node has begun to close, so that it takes no more jobs and locks."""

    def begin(self, engine: Engine) -> None:
        self.is_closing = False
        super().begin(engine)
        marking = engine.loop.create_task(self.ages.keep(engine))
        engine.closing.add_done_callback(lambda _: marking.cancel())

    def in_child(self) -> None:
        """Forgets the tasks of the parent process that watch tables or wait for jobs."""
        self._of_parent = [self._watchers, *(vars(workers).copy() for workers in self.workers.values())]
        """Kept alive, because their finalizers would run on this object."""
        self._watchers = {}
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
        return chain(((names.taken, key) for key in self._abandoned(names)), ((names.queue, key) for key in keys))

    def _abandoned(self, names: Names) -> list[str]:
        """Returns the jobs that an earlier level has left in `taken`."""
        taken = self.table(names.taken)
        held = self.table(names.held)
        return [key for key in taken if key not in held] if len(taken) > len(held) else []

    def makes_room(self, command: bytes) -> bool:
        return command.startswith((b"confirm_job ", b"pop_jobs ", b"delete_job ")) or super().makes_room(command)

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
        names = names_of(queue)
        policy = RetryPolicy(ttl, max_attempts, pause, max_pause)
        keys = []
        for key, item in self._remove_due(names, count):
            self._put(names.taken, key, item.text)
            self._put(names.held, key, policy.pause_after(self.attempts(names, key)[0] + 1), ttl)
            keys.append(key)
        return self._inner.index, keys

    @command
    def pop_jobs(self, queue: str, count: int) -> list[tuple[str, str]]:
        """Removes up to `count` due jobs for good. Returns their keys and texts."""
        names = names_of(queue)
        jobs = []
        size = 0
        for key, item in self._remove_due(names, count):
            self._discard(names.attempts, key)
            jobs.append((key, item.text))
            size += len(item.text)
            if size > _MAX_POPPED_BYTES:
                break
        return jobs

    @command
    def confirm_job(self, queue: str, key: str, token: int) -> bool:
        """Removes a job that is done, also if its lease has ended. Returns False if another worker has it."""
        names = names_of(queue)
        if self.rev(names.taken, key) == token:
            self._release(names, key)
        elif key in self.table(names.held):
            return False
        else:
            for name in (names.taken, names.queue, names.later, names.failed):
                self._discard(name, key)
        self._discard(names.attempts, key)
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
            self._fail(names_of(queue), key, text, _EXPIRED)
            return
        super()._expire(name, key)
        if table == "later":
            self._put(names_of(queue).queue, key, text)

    def _fail(self, names: Names, key: str, pause: str, error: str) -> None:
        self._put(names.attempts, key, f"{self.attempts(names, key)[0] + 1} {error}")
        self._move(names, key, pause)

    def _move(self, names: Names, key: str, pause: str) -> None:
        """Moves a taken job to where it spends its pause."""
        text = self._release(names, key)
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
        self._discard(names.held, key)
        self._drop(names.taken, key)
        return text

    def _remove_failed(self, names: Names, key: str) -> Item | None:
        item = self.table(names.failed).get(key)
        if item is not None:
            self._drop(names.failed, key)
            self._discard(names.attempts, key)
        return item

    def _discard(self, name: str, key: str) -> None:
        if key in self.table(name):
            self._drop(name, key)
