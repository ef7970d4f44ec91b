"""The replicated data of the ready-made types: named tables that map keys to texts, all in one state.

`containers` decides what a text means. A member can therefore hold tables that its own program does not know.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, TypeAlias

from ..runtime.engine import Engine
from ..runtime.ready import leads
from .encoding import Tree, form_of, packed, parsed
from .fifo import Fifo, in_order
from .lifetimes import Lifetimes, sweep
from .state import State, command
from .watchers import Listener, Watcher, Watchers

__all__ = ["Item", "Tables", "Write", "read_tables"]

_PIECE_BYTES = 1 << 18


_line_form = form_of(tuple[str, str, int, str, float])


Write: TypeAlias = tuple[str, dict[str, int], dict[str, str | None], float]
"""The arguments of `Tables.write`."""


class Item(NamedTuple):
    """A value as text, with its revision: the log index of the command that wrote it. A `ttl` of 0 means no expiry."""

    rev: int
    text: str
    ttl: float = 0.0
    end: float = 0.0
    """When the item expires, by this member's `Tables.clock`. Not part of snapshots."""


class Tables(State):
    """Tables by name. A missing key has revision 0."""

    def __init__(self) -> None:
        self._tables: dict[str, dict[str, Item]] = {}
        self._watchers: dict[str, Watchers] = {}
        self.kinds: dict[str, Tree] = {}
        """The types of values with which this process uses the tables."""
        self._nbytes = 0
        self.clock: Callable[[], float] = lambda: 0.0
        """Seconds for which nodes have been running with these tables."""
        self._lifetimes = Lifetimes(0.0)
        self._queues = 0
        """Number of tables that are queues."""
        self.newest_waiting = 0
        """No item that has a time to live or is in a queue has a greater revision."""
        self.level: Callable[[], int] = lambda: 1
        """Returns the level that the cluster has agreed on. See `LeveledMachine`."""

    def table(self, name: str) -> dict[str, Item]:
        """Returns a table for reading; an empty one if it does not exist."""
        return self._tables.get(name) or {}

    def rev(self, name: str, key: str) -> int:
        """Returns the revision of a key; 0 if it is missing."""
        item = self.table(name).get(key)
        return 0 if item is None else item.rev

    def other_count(self, counts: dict[str, int]) -> tuple[str, int] | None:
        """Returns a table that has more or fewer keys than `counts` says, with -1, or None if there is none."""
        return next(((name, -1) for name, count in counts.items() if len(self.table(name)) != count), None)

    @property
    def is_waiting(self) -> bool:
        """Whether there is an item whose age matters: it has a time to live, or is in a queue."""
        return bool(self._lifetimes or self._queues)

    def over(self) -> list[tuple[str, str, int]]:
        """Returns a batch of keys that have expired by this member's clock, in that order, as `end` takes them."""
        items = [(self.table(name).get(key), name, key) for name, key in self._lifetimes.over(self.clock())]
        found = sorted((item.end, item.rev, name, key) for item, name, key in items if item is not None)
        return [(name, key, rev) for _, rev, name, key in found]

    def shorten_lifetimes(self, age: Callable[[int], float]) -> Iterator[bool]:
        """Lets items expire earlier whose revision is older than this member has counted. Yields after each step."""
        for keys in self._lifetimes.batches():
            for name, key in keys:
                item = self.table(name).get(key)
                if item is not None and item.ttl:
                    left = max(0.0, item.ttl - age(item.rev))
                    end = self.clock() + left
                    if end < item.end:
                        self._place(name, key, item, item._replace(end=end))
            yield True

    def makes_room(self, command: bytes) -> bool:
        """Returns whether the command only deletes. Such commands are accepted even when the disk is full."""
        verb, _, text = command.partition(b" ")
        if verb in (b"write", b"write_all", b"write_counted"):
            with contextlib.suppress(Exception):  # `apply` reports malformed commands
                values = parsed(text)
                writes = [values] if verb == b"write" else values[-1]
                return all(each is None for _, _, changes, _ in writes for each in changes.values())
        return verb in (b"end", b"take")

    # ------------------------------------------------------------------ commands

    @command
    def write(
        self, name: str, if_revs: dict[str, int], changes: dict[str, str | None], ttl: float
    ) -> tuple[str | None, int]:
        """Sets texts and deletes the keys whose text is None, if all keys in `if_revs` have the given revision.

        Returns None and the new revision, or 0 if nothing changed. If a revision differs, changes nothing and returns
        that key with its actual revision.
        """
        return Tables.write_all(self, [(name, if_revs, changes, ttl)])

    @command
    def write_all(self, writes: list[Write]) -> tuple[str | None, int]:
        """Does several `write` at once, all or none. Costs a microsecond more than `write` for a single one."""
        for name, if_revs, _, _ in writes:
            for key, rev in if_revs.items():
                if self.rev(name, key) != rev:
                    return key, self.rev(name, key)
        rev = 0
        for name, _, changes, ttl in writes:
            for key, text in changes.items():
                if text is not None:
                    rev = self._put(name, key, text, ttl)
                elif key in self.table(name):
                    rev = self._drop(name, key)
        return None, rev

    @command
    def write_counted(self, counts: dict[str, int], writes: list[Write]) -> tuple[str | None, int]:
        """Does `write_all` if each table in `counts` has that many keys. Needs level 2: raftfast 0.1 lacks it.

        Otherwise changes nothing and returns the name of the table and -1.
        """
        return self.other_count(counts) or Tables.write_all(self, writes)

    @command
    def renew(self, name: str, key: str) -> bool:
        """Restarts the key's time to live. Returns False if the key is missing. Watchers are not notified."""
        item = self.table(name).get(key)
        if item is None:
            return False
        self._place(name, key, item, item._replace(rev=self._inner.index, end=self.clock() + item.ttl))
        return True

    @command
    def end(self, items: list[tuple[str, str, int]]) -> None:
        """Deletes expired keys, given as table, key and revision. A key with a newer revision stays."""
        for name, key, rev in items:
            if rev and self.rev(name, key) == rev:
                self._expire(name, key)

    @command
    def add(self, name: str, key: str, amount: int) -> int:
        """Adds to a number, which starts at 0. Returns the sum."""
        before = self.table(name).get(key)
        total = amount + (int(before.text) if before is not None else 0)
        self._put(name, key, str(total))
        return total

    @command
    def push(self, name: str, text: str) -> int:
        """Appends a text to the end of a table. Returns its revision."""
        return self._put(name, str(self._inner.index), text)

    @command
    def take(self, name: str) -> tuple[str, str] | None:
        """Removes the first text. Returns its key and the text, or None if the table is empty."""
        table = self.table(name)
        if not table:
            return None
        key = table.first() if isinstance(table, Fifo) else next(iter(table))
        text = table[key].text
        self._drop(name, key)
        return key, text

    @command
    def give_back(self, name: str, key: str, text: str) -> None:
        """Puts a text that was taken back at the front."""
        self._put(name, key, text)
        table = self._tables[name]
        if isinstance(table, Fifo):
            table.move_to_front(key)

    def _expire(self, name: str, key: str) -> None:
        """Handles a key whose time to live is over."""
        self._drop(name, key)

    def _put(self, name: str, key: str, text: str, ttl: float = 0.0) -> int:
        """Sets a text and returns its revision, the index of the command that is being applied."""
        end = self.clock() + ttl if ttl else 0.0
        item = Item(self._inner.index, text, ttl, end)
        before = self.table(name).get(key)
        self._nbytes += _size(name, key, item) - (0 if before is None else _size(name, key, before))
        self._place(name, key, before, item)
        self._notify(name, key)
        return item.rev

    def _place(self, name: str, key: str, before: Item | None, item: Item) -> None:
        """Replaces the item `before` and starts the new item's time to live."""
        table = self._tables.get(name)
        if table is None:
            table = self._tables[name] = _new_table(name)
            self._queues += type(table) is Fifo
        table[key] = item
        if before is not None and before.ttl:
            self._lifetimes.drop(name, key, before.end)
        if item.ttl:
            self._lifetimes.add(name, key, item.end)
        if (item.ttl or type(table) is Fifo) and item.rev > self.newest_waiting:
            self.newest_waiting = item.rev

    def _drop(self, name: str, key: str) -> int:
        """Deletes a key, and its table once that is empty: there may be one table per user."""
        table = self._tables[name]
        item = table.remove(key) if isinstance(table, Fifo) else table.pop(key)
        self._nbytes -= _size(name, key, item)
        if item.ttl:
            self._lifetimes.drop(name, key, item.end)
        if not table:
            del self._tables[name]
            self._queues -= type(table) is Fifo
        elif name.startswith("lock:"):
            self._notify(name, next(iter(table)))  # the first key holds the lock
        self._notify(name, key)
        return self._inner.index

    # ------------------------------------------------------------------ watchers

    @contextlib.contextmanager
    def watching(self, name: str, prefix: str = "", watcher: Watcher | None = None) -> Iterator[Watcher]:
        """Yields a watcher that is notified if a key with the prefix changes, and woken when the node ends."""
        watcher = watcher or Watcher()
        self._watch(name, prefix, watcher)
        try:
            yield watcher
        finally:
            self._unwatch(name, prefix, watcher)

    def listen(self, name: str, call: Callable[[], None], ended: asyncio.Future[None] | None = None) -> None:
        """Calls `call` at each change of a table, before the command that changes it returns, until `ended` is done."""
        listener = Listener(call)
        self._watch(name, "", listener)
        if ended is not None:
            ended.add_done_callback(lambda _: self._unwatch(name, "", listener))

    def _watch(self, name: str, prefix: str, watcher: Watcher) -> None:
        watchers = self._watchers.get(name) or Watchers()
        watchers.add(prefix, watcher)
        self._watchers[name] = watchers

    def _unwatch(self, name: str, prefix: str, watcher: Watcher) -> None:
        self._watchers[name].remove(prefix, watcher)
        if not self._watchers[name]:
            del self._watchers[name]

    def _notify(self, name: str, key: str) -> None:
        if name in self._watchers:
            self._watchers[name].changed(key)

    def _all_watchers(self) -> list[Watcher]:
        return [watcher for watchers in list(self._watchers.values()) for watcher in watchers]

    def begin(self, engine: Engine) -> None:
        """Starts the clock and the deletion of expired keys, until the engine closes."""
        began = engine.loop.time() - self.clock()
        self.clock = lambda: engine.loop.time() - began
        sweeping = engine.loop.create_task(sweep(self.over, lambda: leads(engine.member), self.end))

        def on_closing(_: object) -> None:
            sweeping.cancel()
            for watcher in self._all_watchers():
                watcher.node_ended()

        engine.closing.add_done_callback(on_closing)

    # ------------------------------------------------------------------ snapshots

    def snapshot_bytes(self) -> int:
        """Returns the approximate size of a snapshot: the length of all names, keys and texts."""
        return self._nbytes

    def snapshot(self) -> Iterable[bytes]:
        """Returns one line per key. **Cost**: copies each table first, without its texts."""
        return _pieces({name: in_order(table) for name, table in self._tables.items()})

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replaces the tables by those of a snapshot. Raises ValueError and keeps the old tables if it is not one."""
        self.replace(read_tables(pieces))

    def replace(self, tables: dict[str, dict[str, Item]]) -> None:
        """Replaces all tables. Watchers are notified of every key that differs."""
        nbytes = 0
        queues = 0
        newest = 0
        lifetimes = Lifetimes(self.clock())
        for name, table in tables.items():
            is_queue = type(table) is Fifo
            queues += is_queue
            for key, item in table.items():
                nbytes += _size(name, key, item)
                if item.ttl:
                    table[key] = item = item._replace(end=self.clock() + item.ttl)
                    lifetimes.add(name, key, item.end)
                if (item.ttl or is_queue) and item.rev > newest:
                    newest = item.rev
        self._nbytes = nbytes
        self._queues = queues
        self.newest_waiting = newest
        self._tables = tables
        self._lifetimes = lifetimes
        for watcher in self._all_watchers():
            watcher.all_changed()


def read_tables(pieces: Iterable[bytes]) -> dict[str, dict[str, Item]]:
    """Reads the tables of a snapshot. Raises ValueError or TypeError if the format is wrong."""
    tables: dict[str, dict[str, Item]] = {}
    begun = b""
    for piece in pieces:
        *lines, begun = (begun + piece).split(b"\n")
        for line in lines:
            name, key, *item = _line_form.read(parsed(line))
            if name not in tables:
                tables[name] = _new_table(name)
            tables[name][key] = Item(*item)
    if begun:
        raise ValueError("the snapshot ends in the middle of a line")
    return tables


def _size(name: str, key: str, item: Item) -> int:
    return len(name) + len(key) + len(item.text)


def _new_table(name: str) -> dict[str, Item]:
    return Fifo() if name.startswith("queue:") else {}


def _pieces(tables: dict[str, Iterator[tuple[str, Item]]]) -> Iterator[bytes]:
    lines = []
    size = 0
    for name in sorted(tables):
        for key, item in tables[name]:
            lines.append(packed(_line_form.write((name, key, *item[:3]))) + b"\n")
            size += len(lines[-1])
            if size >= _PIECE_BYTES:
                yield b"".join(lines)
                lines = []
                size = 0
    if lines:
        yield b"".join(lines)
