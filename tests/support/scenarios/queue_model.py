"""A plain model of queues and expiry, which follows the commands of a simulated cluster.

It shares no code with `JobTables`. After each command, it compares its lists with the tables of the member
that applied the command first.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from typing import Any

from raftfast.testing.checks.invariants import BrokenInvariant
from raftfast.typed.containers.tables.tables import LEASES, Tables
from raftfast.typed.machine.router import TABLES, Router

__all__ = ["Model", "ModelledRouters"]

_MIN_PAGED_ITEMS = (1, 3, 2, 2048)
"""The sizes from which the processes of a run pack a dict, in turn. So packed and plain tables must agree."""


class _Queue:
    """One queue. A pause is a number of seconds, "first" or "last"."""

    def __init__(self) -> None:
        self.due: list[str] = []
        self.later: dict[str, float] = {}
        self.taken: dict[str, tuple[int, float | str]] = {}
        """The token of each job, and the pause if its lease ends."""
        self.failed: list[str] = []
        self.attempts = Counter[str]()
        self.excused: dict[str, list[int]] = {}
        """The tokens of the attempts that a graceful stop has ended."""
        self.deaths = Counter[str]()
        """How many attempts in a row have ended with their lease."""
        self.key_of: dict[str, str] = {}

    @classmethod
    def of(cls, tables: Tables, name: str) -> _Queue:
        """Reads a queue from the tables."""
        self = cls()
        held = tables.table(f"held:{name}")
        for key, item in tables.table(f"taken:{name}").items():
            self.taken[key] = item.rev, _pause(held[key].text.partition(" ")[0])
        self.due = [item.key for item in tables.copy_of(f"queue:{name}")]
        self.later = {key: item.ttl for key, item in tables.table(f"later:{name}").items()}
        self.failed = list(tables.table(f"failed:{name}"))
        self.attempts.update({key: int(item.text.split()[0]) for key, item in tables.table(f"attempts:{name}").items()})
        self.excused = {key: list(map(int, item.text.split())) for key, item in tables.table(f"excused:{name}").items()}
        self.deaths.update({key: int(item.text) for key, item in tables.table(f"died:{name}").items()})
        self.key_of = {key: item.text for key, item in tables.table(f"key_of:{name}").items()}
        return self

    def with_key(self, user_key: str | None) -> list[int]:
        """Returns the jobs with this key that wait or run."""
        return [int(key) for key, its in self.key_of.items() if its == user_key and key not in self.failed]

    def pop(self, count: int, passed: Iterable[str] = ()) -> list[str]:
        keys = [key for key in self.due if key not in passed][:count]
        for key in keys:
            self.remove(key)
        return keys

    def remove(self, key: str) -> None:
        self.later.pop(key, None)
        self.taken.pop(key, None)
        for keys in (self.due, self.failed):
            if key in keys:
                keys.remove(key)

    def has(self, key: str, token: int) -> bool:
        """Returns whether the job was last taken with this token."""
        return key in self.taken and self.taken[key][0] == token

    def move(self, key: str, pause: float | str) -> None:
        self.remove(key)
        if pause == "last":
            self.failed.append(key)
        elif pause == "first":
            self.due.insert(0, key)
        elif pause == 0:
            self.due.append(key)
        else:
            self.later[key] = float(pause)


@dataclass(eq=False)
class _OneOf:
    """An answer for which the model allows several ids."""

    ids: list[int]

    def __eq__(self, other: object) -> bool:
        return other in self.ids

    __hash__ = object.__hash__


def _pause(text: str) -> float | str:
    return text if text in ("first", "last") else float(text)


class Model:
    """Checks the order, the keys, the attempts and the pauses of jobs, and that nothing expires early.

    `now` returns the virtual time. No member's clock runs faster than `max_rate` times that.
    """

    def __init__(self, queues: Iterable[str], now: Callable[[], float], max_rate: float) -> None:
        self.queues = {name: _Queue() for name in queues}
        self.attempt_of: dict[tuple[str, int], tuple[int, int]] = {}
        """Maps a job's key and token to (all attempts so far, those that count against its limit)."""
        self.verbs = Counter[str]()
        """How often each command was applied."""
        self.texts: dict[int, str] = {}
        """The text of each job that a command has added, by its id."""
        self.cancelled: set[int] = set()
        self.handed_out: dict[str, str] = {}
        """The ticket of the last fetch that has removed an item for `get`, by the item's text."""
        self.on_applied: Callable[[int, Tables], None] = lambda index, tables: None
        """Called after each command that the model follows."""
        self._tickets: dict[tuple[str, int], str] = {}
        """The ticket of each lease, by key and token."""
        self._lapsed: dict[str, list[str]] = {}
        """For each job, the tickets under which a lease has ended."""
        self._has_expired: set[str] = set()
        """The jobs whose last attempt has ended with its lease."""
        self._spared: set[tuple[str, int]] = set()
        """The leases that have begun with one attempt too many."""
        self._receipts: dict[str, dict[str, tuple[int, list[int], str]]] = {}
        """For the ticket of each fetch by `get`, the jobs that it has removed. `_undo` needs them to put a job back.

        The inner dict maps the key of a job to its number of attempts, its excused attempts, and the user's key.
        """
        self._fence = 0
        self._now = now
        self._max_rate = max_rate
        self._index = 0
        self._applied_at: dict[int, float] = {}
        self._called_at: dict[int, float] = {}
        self._calls: dict[bytes, float] = {}
        """The time of the last call with each command."""

    def on_proposed(self, command: bytes) -> None:
        self._calls[command] = self._now()

    def follow(self, index: int, command: bytes, tables: Tables, apply: Callable[[], bytes | None]) -> bytes | None:
        """Calls `apply` and returns its answer. Raises BrokenInvariant if it does not do what the model does."""
        verb, _, text = command.removeprefix(TABLES).decode().partition("\t")[0].partition(" ")  # less its conditions
        args = json.loads(text)
        if index <= self._index or args[:1] == ["other"]:  # the workload also writes in clusters that were reset
            return apply()
        self._index = index
        self._applied_at[index] = self._now()
        self._called_at[index] = self._calls.get(command, self._now())
        self.verbs[verb] += 1
        expired = self._check_expiry(args[0], tables) if verb == "end" else []
        is_valid = verb == "write_with_jobs" and all(
            tables.rev(table, key) == rev for table, if_revs, _, _ in args[2] for key, rev in if_revs.items()
        )
        answer = apply()
        for table, key in expired:
            self._expire(table, key, tables)
        if verb in ("write", "write_all"):
            self._write(args[0] if verb == "write_all" else [args], tables)
        elif verb == "write_with_jobs":
            self._commit(index, args[2], args[3], json.loads(answer or "null")[2], tables, is_valid=is_valid)
        elif args and isinstance(args[0], str) and (name := args[0].removeprefix("queue:")) in self.queues:
            wanted = self._run(verb, index, name, tables, args[1:])
            got = json.loads(answer or "null")
            if verb == "hand_out_jobs":
                self.handed_out.update({text: args[1] for _, text, *_ in got})
                got = [key for key, *_ in got]
            if got != wanted:
                raise BrokenInvariant(f"{verb} {args} gives {got}, but the model gives {wanted}")
        for name, queue in self.queues.items():
            real = vars(_Queue.of(tables, name))
            if real != vars(queue):
                raise BrokenInvariant(f"after {verb} {args} the queue is {real}, but the model has {vars(queue)}")
            by_key = {
                (key, int(id)) for key, item in tables.table(f"by_key:{name}").items() for id in item.text.split()
            }
            if by_key != {(key, id) for key in queue.key_of.values() for id in queue.with_key(key)}:
                raise BrokenInvariant(f"after {verb} {args} the keys in use are {by_key}, but the queue is {real}")
        self.on_applied(index, tables)
        return answer

    def _commit(
        self, index: int, writes: list[Any], jobs: list[Any], ids: list[int], tables: Tables, *, is_valid: bool
    ) -> None:
        """Adds the jobs of a transaction if nothing that it has read has changed. Its writes must go with them."""
        wanted = [self._add(self.queues[name], id or index, *job) for name, id, *job in jobs if is_valid]
        written = {tables.rev(table, key) == index for table, _, changes, _ in writes for key in changes}
        if ids != wanted or written - {is_valid}:
            raise BrokenInvariant(f"a transaction adds {ids} and writes {written}, but the model adds {wanted}")

    def _add(self, queue: _Queue, id: int, text: str, delay: float, user_key: str | None) -> _OneOf:
        if others := queue.with_key(user_key):
            return _OneOf(others)
        if id in self.texts:
            raise BrokenInvariant(f"two jobs have the id {id}")
        self.texts[id] = text
        queue.move(str(id), delay)
        if user_key is not None:
            queue.key_of[str(id)] = user_key
        return _OneOf([id])

    def _check_expiry(self, items: list[Any], tables: Tables) -> list[tuple[str, str]]:
        """Returns the keys that the command `end` will delete."""
        expired = [(table, key) for table, key, rev in items if tables.rev(table, key) == rev]
        for table, key in expired:
            item = tables.table(table)[key]
            age = self._now() - self._counted_from(table, item.rev, tables)
            if age * self._max_rate < item.ttl:
                raise BrokenInvariant(f"{key} in {table} expires after {age:.3f} s, but has a ttl of {item.ttl} s")
        return expired

    def _counted_from(self, table: str, rev: int, tables: Tables) -> float:
        """Returns the earliest time from which an item's lifetime may count.

        A write that a lost leader has left uncommitted gets an estimate (PROTOCOL 16.1). It may be first applied much
        later, so it counts from its call.
        """
        marks = list(tables.table("ages").items())[1:]
        is_estimated = next((mark.text for key, mark in marks if int(key) >= rev), "").startswith("~")
        return (self._called_at if is_estimated and not table.startswith(LEASES) else self._applied_at)[rev]

    def _expire(self, table: str, key: str, tables: Tables) -> None:
        kind, _, name = table.partition(":")
        if kind == "later":
            self.queues[name].move(key, 0)
        elif kind == "held":
            queue = self.queues[name]
            token, pause = queue.taken[key]
            if token in queue.excused.get(key, ()):
                self._fail(queue, key, pause)
            else:
                deaths = queue.deaths[key] + 1
                self._fail(queue, key, pause)
                self._has_expired.add(key)
                if ticket := self._tickets.get((key, token)):
                    self._lapsed.setdefault(key, []).append(ticket)
                    if key not in queue.failed:
                        queue.deaths[key] = deaths

    def _fail(self, queue: _Queue, key: str, pause: float | str) -> None:
        is_spared = pause == "last" and key in queue.taken and (key, queue.taken[key][0]) in self._spared
        self._has_expired.discard(key)
        queue.attempts[key] += 1
        queue.deaths.pop(key, None)
        queue.move(key, 0 if is_spared else pause)

    def _forget(self, queue: _Queue, key: str) -> tuple[int, list[int], str]:
        """Forgets and returns the attempts of a job, the excused ones, and its key."""
        self._lapsed.pop(key, None)
        queue.deaths.pop(key, None)
        return queue.attempts.pop(key, 0), queue.excused.pop(key, []), queue.key_of.pop(key, "")

    def _grant_attempt(self, queue: _Queue, key: str) -> None:
        if key in queue.taken:
            self._spared.add((key, queue.taken[key][0]))
            self.attempt_of.pop((key, queue.taken[key][0]), None)  # its worker may see either number
        elif key in queue.failed:
            queue.move(key, "first")

    def _lease(self, queue: _Queue, index: int, count: int, policy: list[Any], max_suspects: int) -> list[str]:
        _, max_attempts, pause, max_pause = policy
        suspects = [key for key in queue.due if queue.deaths[key] >= (1 if max_attempts else 2)]
        keys = queue.pop(count, suspects[max_suspects:])
        for key in keys:
            counted = max(0, queue.attempts[key] - len(queue.excused.get(key, ()))) + 1
            self.attempt_of[key, index] = queue.attempts[key] + 1, counted
            is_last = max_attempts and counted >= max_attempts
            queue.taken[key] = index, "last" if is_last else min(pause * 2 ** (counted - 1), max_pause)
        return keys

    def _undo(self, queue: _Queue, ticket: str, keys: list[str], pause: float) -> None:
        """Returns the jobs that a fetch has got, if they are among `keys`."""
        for key in keys[:: 1 if pause else -1]:
            if key in self._receipts.get(ticket, ()):
                queue.move(key, pause or "first")
                attempts, excused, user_key = self._receipts[ticket].pop(key)
                queue.attempts += Counter({key: attempts})
                queue.excused.update({key: excused} if excused else {})
                queue.key_of.update({key: user_key} if user_key else {})
            elif key in queue.taken and self._tickets.get((key, queue.taken[key][0])) == ticket:
                queue.move(key, pause or "first")
            elif ticket in self._lapsed.get(key, ()):
                self._lapsed[key].remove(ticket)
                queue.attempts -= Counter([key])
                queue.deaths -= Counter([key])
                self._grant_attempt(queue, key)
                if key in queue.later and key in self._has_expired:
                    queue.move(key, "first")

    def _write(self, writes: list[Any], tables: Tables) -> None:
        """Takes over the result of plain writes to a queue, such as renewals."""
        for table, _, changes, _ in writes:
            kind, _, name = table.partition(":")
            if kind == "receipts":
                for ticket in changes:
                    self._receipts.pop(ticket, None)
            elif kind != "line" and name in self.queues:
                self.queues[name] = _Queue.of(tables, name)

    def _run(self, verb: str, index: int, name: str, tables: Tables, args: list[Any]) -> Any:
        """Applies a command to the model of a queue. Returns its answer."""
        queue = self.queues[name]
        match verb, args:
            case "push", _:
                queue.due.append(str(index))
                return index
            case "put_job", [text, delay, user_key]:
                return self._add(queue, index, text, delay, user_key)
            case "cancel_job", [key]:
                if key not in (*queue.due, *queue.later):
                    return False
                queue.remove(key)
                self._forget(queue, key)
                self.cancelled.add(int(key))
                return True
            case "excuse_attempts", [tokens]:
                for key, token in tokens:
                    has_begun = key in (*queue.taken, *queue.attempts)
                    if has_begun and token not in queue.excused.get(key, ()):
                        queue.excused.setdefault(key, []).append(token)
                        self._grant_attempt(queue, key)
            case "confirm_jobs", [tokens, _]:
                others = [job for job in tokens if job[0] in queue.taken and queue.taken[job[0]][0] != job[1]]
                for job in tokens:
                    self._run("confirm_job", index, name, tables, job)
                return others
            case "hand_out_jobs", [ticket, fence, count, received, _]:
                for each in received:
                    self._receipts.pop(each, None)
                keys = queue.pop(count if fence >= self._fence else 0)
                self._receipts[ticket] = {key: self._forget(queue, key) for key in keys}
                return keys
            case "lease_jobs", [ticket, fence, count, *policy, max_suspects, _]:
                keys = self._lease(queue, index, count if fence >= self._fence else 0, policy, max_suspects)
                self._tickets.update({(key, index): ticket for key in keys})
                return [index, keys]
            case "undo_fetch", [ticket, keys, pause]:
                if keys is None:
                    self._fence = index
                if ticket in self._receipts:
                    keys = [key for key in self._receipts[ticket] if keys is None or key in keys]
                elif keys is None:
                    keys = [*self._lapsed, *queue.taken]
                self._undo(queue, ticket, keys, pause)
            case "confirm_job", [key, token]:
                if key in queue.taken and queue.taken[key][0] != token:
                    return False
                queue.remove(key)
                self._forget(queue, key)
                return True
            case "fail_job", [key, token, pause, error] if queue.has(key, token):
                # An error during a stop has a text after its name, and needs no pause.
                has_raised = error == "ZeroDivisionError" and (key, token) not in self._spared
                if has_raised:
                    pause = queue.taken[key][1]
                self._fail(queue, key, _pause(str(pause)))
            case "retry_job" | "delete_job", [key]:
                if key not in queue.failed:
                    return False
                if verb == "retry_job" and queue.with_key(queue.key_of.get(key)):
                    return False
                queue.remove(key)
                user_key = self._forget(queue, key)[2]
                if verb == "retry_job":
                    queue.due.append(key)
                    queue.key_of.update({key: user_key} if user_key else {})
                return True
        return None


class ModelledRouters:
    """Makes the state machines of a run. In the second process it makes plain ones, because the model stays here."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._thresholds = cycle(_MIN_PAGED_ITEMS)

    def __call__(self) -> Router:
        return _ModelledRouter(self._model, next(self._thresholds))

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, (Router, None)


class _ModelledRouter(Router):
    """A state machine with the shared containers, whose commands a model follows."""

    def __init__(self, model: Model, min_paged_items: int) -> None:
        super().__init__(None)
        self._model = model
        self.on_proposed = model.on_proposed
        new_rows = self.tables._new_rows

        def with_threshold(rows: Any) -> Any:
            rows.min_paged_items = min_paged_items
            return rows

        with_threshold(self.tables._rows)
        vars(self.tables)["_new_rows"] = lambda: with_threshold(new_rows())  # for each snapshot that it restores

    def apply(self, index: int, command: bytes) -> bytes | None:
        return self._model.follow(index, command, self.tables, lambda: Router.apply(self, index, command))
