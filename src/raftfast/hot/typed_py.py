"""Dispatches typed commands to their methods, and changes tables. The pure twin of `typed_c`.

`Dispatcher`, `Executor` and `Spec` handle the usual command. They are base classes of those in `typed/`, whose methods
handle what is rare, and make all errors.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from threading import get_ident
from time import perf_counter
from typing import Any, final

from .codec_shapes import Refused, Unreadable

__all__ = ["OWN", "TABLES", "Dispatcher", "Executor", "Item", "Spec", "TableSet", "item_lines", "rev_sum"]

OWN = b"state "
TABLES = b"tables "
"""The prefixes of commands: those of the user's own state, and those of the ready-made types."""


class Spec:
    """Writes the commands of one method, and applies them."""

    def __init__(
        self,
        function: Callable[..., Any],
        prefix: bytes,
        count: int,
        arguments: Any,
        result: Any,
        first_level: int,
        depths: tuple[int, int],
    ) -> None:
        """`arguments` is the `Codec` of a tuple of `count` arguments, and `result` that of the return value.

        They serve from `first_level` on. `depths` has their limits for writing and for reading.
        """
        self.function = function
        self.count = count
        self.first_level = first_level
        self._prefix = prefix
        self._arguments = arguments
        self._result = result
        self._write_depth, self._read_depth = depths

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any], level: int | None = None) -> bytes:
        """Returns the command with these arguments, by default for the newest level.

        Raises TypeError or ValueError for a wrong argument.
        """
        if kwargs or len(args) != self.count:
            args = self.bound(args, kwargs)
        if level is None or level >= self.first_level:
            try:
                text: bytes = self._arguments.encode(args, self._write_depth + 1)
                return self._prefix + text
            except Refused:
                pass  # the error needs the name of the argument
        return self._encode_each(args, self.first_level if level is None else level)

    def run(self, state: object, text: bytes, level: int) -> bytes | None:
        """Applies the command with these arguments. Returns its result as JSON, or None if the result is None."""
        values = None
        if level >= self.first_level:
            try:  # noqa: SIM105  # `suppress` takes as long as the decoding
                values = self._arguments.decode(text, self._read_depth)
            except Unreadable:
                pass  # another version may have written more or fewer arguments
        if values is None:
            values = self._read_each(text, level)
        result = self.function(state, *values)
        answer = None
        if level >= self.first_level:
            try:  # noqa: SIM105
                answer = self._result.encode(result, self._write_depth)
            except Refused:
                pass  # the error needs the name of the command
        if answer is None:
            answer = self._encode_result(result, level)
        return None if answer == b"null" else answer

    def bound(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """Returns the values of all arguments. Raises TypeError if one is missing or unknown."""
        raise NotImplementedError

    def _encode_each(self, values: tuple[Any, ...], level: int) -> bytes:
        raise NotImplementedError

    def _read_each(self, text: bytes, level: int) -> list[Any]:
        raise NotImplementedError

    def _encode_result(self, result: Any, level: int) -> bytes:
        raise NotImplementedError


class Executor:
    """Applies the commands of one state."""

    def __init__(self, state: Any, forms: Any, level: Callable[[], int], last_level: int) -> None:
        """`forms.commands` has the present `Spec` of each command, by its name.

        Each command raises `forms.level` to the cluster's level, up to `last_level`.
        """
        self.state = state
        self.forms = forms
        self._last_level = last_level
        self.level = level
        """Returns the level that the cluster has agreed on."""
        self.index = 0
        """Log index of the last command."""
        self.applying = 0
        """Id of the thread that is applying a command; 0 if none is."""

    def apply(self, index: int, command: bytes) -> bytes | None:
        """Applies a command and returns its result as JSON. Raises what the command raises."""
        verb, _, text = command.partition(b" ")
        spec: Spec | None = self.forms.commands.get(verb)
        if spec is None:
            raise self._unknown(verb)
        if self.forms.level < self._last_level:
            self.forms.level = min(self.level(), self._last_level)
        self.index = index
        self.applying = get_ident()
        try:
            return spec.run(self.state, text, self.forms.level)
        finally:
            self.applying = 0

    def _unknown(self, verb: bytes) -> Exception:
        raise NotImplementedError


class Dispatcher:
    """Passes each command to the `Executor` that its prefix names."""

    def __init__(self, own: Executor | None, tables: Executor, skipped: Container[int], longest: float) -> None:
        """`_apply_other` gets the commands without an executor, and those whose index is in `skipped`.

        `_on_slow` gets those that take more than `longest` seconds.
        """
        self._own_executor = own
        self._tables_executor = tables
        self._skipped = skipped
        self._longest = longest

    def apply(self, index: int, command: bytes) -> bytes | None:
        """Applies a command to the state it belongs to."""
        began = perf_counter()
        try:
            if index not in self._skipped:
                if command.startswith(OWN) and self._own_executor is not None:
                    return self._own_executor.apply(index, command[len(OWN) :])
                if command.startswith(TABLES):
                    return self._tables_executor.apply(index, command[len(TABLES) :])
            return self._apply_other(index, command)
        except (MemoryError, RecursionError, OSError, ImportError):
            self._on_fatal(index)
            raise
        finally:
            seconds = perf_counter() - began
            if seconds > self._longest:
                self._on_slow(command, seconds)

    def _apply_other(self, index: int, command: bytes) -> bytes | None:
        raise NotImplementedError

    def _on_fatal(self, index: int) -> None:
        raise NotImplementedError

    def _on_slow(self, command: bytes, seconds: float) -> None:
        raise NotImplementedError


@final
class Item:
    """A value as text, with its revision: the log index of the command that wrote it. It never changes.

    A `ttl` of 0 means no expiry. `end` is when the item expires by this member's clock, and is no part of snapshots.
    The garbage collector does not visit compiled items.
    """

    __slots__ = ("end", "rev", "text", "ttl")

    def __init__(self, rev: int, text: str, ttl: float = 0.0, end: float = 0.0) -> None:
        self.rev = rev
        self.text = text
        self.ttl = ttl
        self.end = end


@final
class TableSet:
    """Tables by name, each with items by key. A table exists while it has a key: there may be one for each user."""

    def __init__(self, lifetimes: Any, watchers: dict[str, Any], queue_type: type) -> None:
        """`lifetimes` learns when keys expire, and the `watchers` of a table which of its keys change.

        The tables of queues have the class `queue_type`.
        """
        self.tables: dict[str, dict[str, Item]] = {}
        self.lifetimes = lifetimes
        self.nbytes = 0
        """The length of all names, keys and texts."""
        self.queues = 0
        """Number of tables that are queues."""
        self.newest_waiting = 0
        """No item that has a time to live or is in a queue has a greater revision."""
        self._watchers = watchers
        self._queue_type = queue_type

    def place(self, name: str, key: str, item: Item) -> None:
        """Sets an item and starts its time to live. Watchers are not notified."""
        table = self.tables.get(name)
        if table is None:
            table = self.tables[name] = self._queue_type() if name.startswith("queue:") else {}
            self.queues += type(table) is not dict
        before = table.get(key)
        table[key] = item
        self.nbytes += len(item.text) + (len(name) + len(key) if before is None else -len(before.text))
        if before is not None and before.ttl:
            self.lifetimes.drop(name, key, before.end)
        if item.ttl:
            self.lifetimes.add(name, key, item.end)
        if (item.ttl or type(table) is not dict) and item.rev > self.newest_waiting:
            self.newest_waiting = item.rev

    def put(self, name: str, key: str, item: Item) -> None:
        """Does `place`, and notifies the watchers."""
        self.place(name, key, item)
        self._notify(name, key)

    def drop(self, name: str, key: str) -> None:
        """Deletes a key, and notifies the watchers. Raises KeyError if it is missing."""
        table: Any = self.tables[name]
        item = table.pop(key) if type(table) is dict else table.remove(key)
        self.nbytes -= len(name) + len(key) + len(item.text)
        if item.ttl:
            self.lifetimes.drop(name, key, item.end)
        if not table:
            del self.tables[name]
            self.queues -= type(table) is not dict
        elif name.startswith("lock:"):
            self._notify(name, next(iter(table)))  # the first key holds the lock
        self._notify(name, key)

    def write(self, name: str, changes: dict[str, str | None], rev: int, ttl: float, end: float) -> int:
        """Sets texts, and deletes the keys whose text is None. Returns `rev`, or 0 if nothing has changed."""
        result = 0
        for key, text in changes.items():
            if text is not None:
                self.put(name, key, Item(rev, text, ttl, end))
                result = rev
            elif key in self.tables.get(name, ()):
                self.drop(name, key)
                result = rev
        return result

    def load(self, rows: Iterable[tuple[str, str, int, str, float]], now: float) -> None:
        """Places the rows of a snapshot. Their times to live start at `now`."""
        for name, key, rev, text, ttl in rows:
            self.place(name, key, Item(rev, text, ttl, now + ttl if ttl else 0.0))

    def _notify(self, name: str, key: str) -> None:
        if name in self._watchers:
            self._watchers[name].changed(key)


def item_lines(name: str, items: Iterable[tuple[str, Item]], row: Any, size: int) -> bytes:
    """Returns the lines of a table in a snapshot, which the `Codec` `row` writes. Stops once they have `size` bytes."""
    lines = []
    for key, item in items:
        lines.append(row.encode((name, key, item.rev, item.text, item.ttl), 1))
        size -= len(lines[-1]) + 1
        if size <= 0:
            break
    return b"\n".join([*lines, b""])


def rev_sum(items: Iterable[Item]) -> int:
    """Returns the sum of the revisions of items, modulo 2 to the power of 64."""
    return sum([item.rev for item in items]) % (1 << 64)
