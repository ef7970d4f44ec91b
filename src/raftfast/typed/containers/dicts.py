"""The ready-made dict, set and counter."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, MutableMapping
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Self, TypeVar, overload
from weakref import WeakKeyDictionary

from raftfast.durations import Duration, checked_seconds
from raftfast.errors import ClusterReset, Conflict, Rejected
from raftfast.runtime.facts import NodeFacts
from raftfast.typed.state import dispatch
from raftfast.typed.state.stale import Gate
from raftfast.version import since

from .job_puts import Puts, TransactionQueue, require_handles
from .tables.job_tables import JobTables
from .tables.tables import Item, Tables, Write
from .tables.watchers import Watcher
from .texts import SetIndex, values_of

if TYPE_CHECKING:
    from typing_extensions import TypeForm  # unlike `type`, it takes unions too

__all__ = [
    "Change",
    "SharedCounter",
    "SharedDict",
    "SharedSet",
    "TableAccess",
    "Transaction",
    "TransactionDict",
    "Typed",
    "key_list",
    "transaction",
]

T = TypeVar("T")
D = TypeVar("D")
N = TypeVar("N", int, float)

_NOTHING = Item(0, "")

_WRITE = Tables.write.verb
_ADD = Tables.add.verb
_INCREASE = Tables.increase.verb

_MAX_KINDS = 10_000
"""Number of tables whose types are compared. A process may use a table per user, and must not remember them all."""

_SET_INDEXES = WeakKeyDictionary[JobTables, dict[str, SetIndex]]()
"""The indexes of each node's sets of records, by name."""

_STEP = 500
"""Number of keys that a watch, or a call for many keys, handles before it lets other tasks run."""

_MAX_WRITE_LENGTH = 64_000
"""Characters of the keys and values that a call for many keys puts into one command, which is applied in one step."""

_IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


class TableAccess(NamedTuple):
    """The tables of a node, and the calls that the ready-made types make on it."""

    tables: JobTables
    running: Callable[[], NodeFacts]
    """Returns the node's facts. Raises NodeClosed if the node is not running."""
    barrier: Callable[[], Awaitable[None]]
    gate: Gate = Gate()


@dataclass(frozen=True, slots=True)
class Change(Generic[T]):
    """A change of one key, from `SharedDict.watch`.

    `value` is None if the key was deleted. `old` is the value that this watcher saw last, or None if the key is new to
    it.
    """

    key: str
    value: T | None
    old: T | None
    rev: int
    """Revision of `value`. For a deleted key, the last revision that this watcher saw."""


class _Shared:
    """Base of the ready-made types: each is one table."""

    def __init__(self, access: TableAccess, name: str) -> None:
        self._access = access
        self._tables = access.tables
        self._gate = access.gate
        self._name = name

    @property
    def _table(self) -> dict[str, Item]:
        return self._tables.table(self._name)

    @property
    def _local(self) -> dict[str, Item]:
        """The table, for a read without a barrier. Raises NodeClosed if this process has no copy of its own."""
        if not self._gate.is_open[0]:
            self._gate.on_closed()
        return self._tables._tables.get(self._name) or {}  # `table` written out, which pays for the check above


class Typed(_Shared, Generic[T]):
    """Base of the types whose values have a type hint."""

    def __init__(self, access: TableAccess, name: str, kind: TypeForm[T]) -> None:
        """Raises TypeError if `kind` is not a supported type, or not the one with which this process uses the name."""
        super().__init__(access, name)
        self._values = values_of(kind)
        self._read: Callable[[str], T] = self._values.read
        tree = self._values.form.layout
        known = self._tables.kinds.get(name, tree)
        if known != tree:
            raise TypeError(f"{name.replace(':', ' ', 1)} has values of the type {known} elsewhere, not {tree}")
        if len(self._tables.kinds) < _MAX_KINDS:
            self._tables.kinds[name] = tree

    def _write(self, value: T) -> str:
        first_level = self._values.first_level
        level = self._tables.level() if first_level else 0
        if level < first_level:
            level = self._access.running().next_level
        return self._values.write(value, level)


class SharedDict(Typed[T]):
    """A replicated dict with `str` keys and values of one type. Returned by `Node.dict`.

    `users["ann"]`, `in`, `len()`, iteration, `keys()`, `values()` and `items()` read this member's copy, which may lag
    slightly behind. `await users.get("ann")` returns the current value.

    Each read returns a new object. Changing it does not change the dict: call `set`.
    """

    async def set(self, key: str, value: T, *, if_rev: int | None = None, ttl: Duration | None = None) -> int:
        """Sets a value and returns its revision. Later revisions are greater.

        With `if_rev`, sets the value only if the key still has that revision, and raises Conflict otherwise. Pass 0 if
        the key must not exist yet.

        With `ttl`, the key is deleted shortly after that many seconds, never earlier, unless it is set again.
        """
        inner = self._tables._inner
        if type(key) is not str:
            _check_key(key)
        elif if_rev is None and ttl is None and inner.link is not None:
            # A call that waits holds no dict or tuple here. With many callers, the garbage collector would visit them.
            answer: Any = await inner.link(dispatch.set_command(self._name, key, self._write(value)))
            return int(answer[6:-1])  # it is `[null,REVISION]`
        if_revs = {} if if_rev is None else {key: if_rev}
        lifetime = 0.0 if ttl is None else checked_seconds("ttl", ttl)
        answer = await inner.submit(_WRITE, (self._name, if_revs, {key: self._write(value)}, lifetime))
        return int(answer[6:-1]) if if_rev is None else _done([if_revs], *json.loads(answer))

    async def add(self: SharedDict[N], key: str, amount: N | int = 1, *, ttl: Duration | None = None) -> N:
        """Adds `amount`, which may be negative, to a value in a dict of `int` or `float`. Returns the sum.

        A missing key starts at 0, and is deleted after `ttl` seconds if you pass that. Later additions keep the time
        at which a key expires. The call is one command, so it never conflicts with others.

        Raises TypeError if the values have another type, and Rejected while a member runs a raftfast older than 0.4.
        """
        if type(key) is not str:
            _check_key(key)
        layout = self._values.form.layout
        if layout != "int" and layout != "float":
            raise TypeError(f"add() needs a dict of int or float, not of {layout}")
        if type(amount) is not int:
            amount = self._read(self._values.form.write(amount, "amount"))
        lifetime = 0.0 if ttl is None else checked_seconds("ttl", ttl)
        tables = self._tables
        if tables.level() < since.INCREASE and self._access.running().next_level < since.INCREASE:
            raise Rejected("add() needs level 4, which the cluster reaches once all members run raftfast 0.4")
        total: N = self._values.form.decode(await tables._inner.submit(_INCREASE, (self._name, key, amount, lifetime)))
        return total

    async def set_many(self, items: Mapping[str, T] | Iterable[tuple[str, T]], *, ttl: Duration | None = None) -> None:
        """Sets any number of values, in order, much faster than a `set` for each. `ttl` works as in `set`.

        If a key or value is invalid, none is set. It is no transaction: readers may see some of the values before the
        others, and some may have been set if it raises a RaftError.
        """
        lifetime = 0.0 if ttl is None else checked_seconds("ttl", ttl)
        pairs = dict(items).items() if isinstance(items, Mapping) else items  # other tasks may change it meanwhile
        await self._write_many(((key, self._write(value)) for key, value in pairs), lifetime)

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Deletes any number of keys, as `set_many` sets them. Missing keys are skipped."""
        await self._write_many(((key, None) for key in key_list(keys)), 0.0)

    async def _write_many(self, texts: Iterable[tuple[str, str | None]], ttl: float) -> None:
        calls = []
        changes: dict[str, str | None] = {}
        length = 0
        for key, text in texts:
            _check_key(key)
            size = len(key) + len(text or "")
            if changes and (len(changes) == _STEP or length + size > _MAX_WRITE_LENGTH):
                calls.append(Tables.write.call(self._name, {}, changes, ttl))
                changes = {}
                length = 0
                await asyncio.sleep(0)
            changes[key] = text
            length += size
        if changes:
            calls.append(Tables.write.call(self._name, {}, changes, ttl))
        await self._tables._inner.call_many(calls)

    async def delete(self, key: str, *, if_rev: int | None = None) -> bool:
        """Deletes a key. Returns whether it existed. `if_rev` works as in `set`."""
        _check_key(key)
        if_revs = {} if if_rev is None else {key: if_rev}
        return _done([if_revs], *await self._tables.write(self._name, if_revs, {key: None}, 0.0)) > 0

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[TransactionDict[T]]:
        """Changes several keys of this dict together: all or none.

        See `Node.transaction` for Conflict::

            async with accounts.transaction() as t:
                t["ann"] -= 5
                t["bob"] += 5
        """
        async with transaction(self._access) as t:
            yield t._of(self)

    @overload
    async def get(self, key: str) -> T | None: ...
    @overload
    async def get(self, key: str, default: D) -> T | D: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the current value, or `default` if the key is missing.

        Includes every write that finished before this call, on any member. Raises NotLinearizable if no leader confirms
        the read in time.
        """
        if type(key) is not str:
            _check_read_key(key)
        # This is `Node.barrier` written out, because a second coroutine makes each read about a fifth slower.
        member = self._access.running()._member
        identity = member.identity
        await member.barriers.intake.submit(b"")
        if member.identity.node_id != identity.node_id:
            raise ClusterReset("cluster reset")
        item = self._tables.table(self._name).get(key)
        return default if item is None else self._read(item.text)

    async def get_many(self, keys: Iterable[str]) -> dict[str, T]:
        """Returns the current values of those keys that exist, all from the same moment. Raises as `get` does."""
        wanted = key_list(keys)
        for key in wanted:
            _check_read_key(key)
        await self._access.barrier()
        values = {}
        for at, (key, item) in enumerate(zip(wanted, list(map(self._table.get, wanted)), strict=True), 1):
            if item is not None:
                values[key] = self._read(item.text)
            if at % _STEP == 0:
                await asyncio.sleep(0)
        return values

    def watch(self, prefix: str = "") -> ChangeStream[T]:
        """Yields a `Change` for each existing key, then one for each change, until the node stops::

            async for change in users.watch():
                print(change.key, change.value)

        Only reports keys that begin with `prefix`. A slow consumer gets the latest value of each key and may miss the
        values in between. A value that this version of the program can't read is skipped, and the log has a warning.
        """
        if not isinstance(prefix, str):
            raise TypeError(f"prefix must be str, not {type(prefix).__name__}")
        return ChangeStream(self, prefix)

    # ------------------------------------------------------------------ local

    def rev(self, key: str) -> int:
        """Returns the local revision of a key, to pass as `if_rev`; 0 if the key is missing."""
        _check_read_key(key)
        return self._local.get(key, _NOTHING).rev

    def keys(self) -> list[str]:
        return list(self._local)

    def values(self) -> list[T]:
        return [self._read(item.text) for item in self._local.copy().values()]

    def items(self) -> list[tuple[str, T]]:
        return [(key, self._read(item.text)) for key, item in self._local.copy().items()]

    def __getitem__(self, key: str) -> T:
        if type(key) is not str:
            _check_read_key(key)
        if not self._gate.is_open[0]:  # see `__contains__`
            self._gate.on_closed()
        return self._read((self._tables._tables.get(self._name) or {})[key].text)

    def __contains__(self, key: object) -> bool:
        if type(key) is not str:
            _check_read_key(key)
        # This is `_local` written out, because the call would be a third of the time.
        if not self._gate.is_open[0]:
            self._gate.on_closed()
        return key in self._tables._tables.get(self._name, ())

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return len(self._local)


class ChangeStream(Generic[T]):
    """The changes of a dict, as an async iterator. Returned by `SharedDict.watch`.

    Watching starts with the first iteration. If you cancel the wait for the next change, for example by a timeout, you
    can iterate again and miss nothing.
    """

    def __init__(self, values: SharedDict[T], prefix: str) -> None:
        self._values = values
        self._prefix = prefix
        self._told: dict[str, Item] = {}
        self._keys: Iterator[str] = iter(())
        """Keys to compare next."""
        self._compared = 0
        """Number of keys that were compared since other tasks ran."""
        self._watching = ExitStack()  # unregisters the watcher when this object is deleted
        self._watcher: Watcher | None = None
        self._has_warned = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[T]:
        values = self._values
        if self._watcher is None:
            self._ended = values._access.running().closing
            self._watcher = self._watching.enter_context(values._tables.watching(values._name, self._prefix))
        while not self._ended.done():
            if self._compared >= _STEP:
                await asyncio.sleep(0)
                self._compared = 0
            key = next(self._keys, None)
            self._compared += 1
            if key is None:
                await self._watcher.event.wait()
                self._keys = self._watcher.take_changed_keys(values._table, self._told)
            elif key.startswith(self._prefix):
                now = values._table.get(key)
                before = self._told.get(key)
                if (now and now.rev) == (before and before.rev):
                    continue
                try:
                    value = None if now is None else values._read(now.text)
                except Exception as error:  # a class of the user may raise anything
                    self._warn(error)
                    continue
                if now is None:
                    del self._told[key]
                else:
                    self._told[key] = now
                try:
                    old = None if before is None else values._read(before.text)
                except Exception as error:  # for example, a validator that looks at the date
                    self._warn(error)
                    old = None
                return Change(key, value, old, (now or before or _NOTHING).rev)
        raise StopAsyncIteration

    def _warn(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            name = self._values._name.partition(":")[2]
            kind = type(error).__name__  # not its text, which may quote the value
            text = f"this program can't read a value of the dict {name!r} ({kind}): its watch skips such values"
            self._values._tables.errands.log(logging.WARNING, text)

    async def aclose(self) -> None:
        """Stops watching."""
        self._watching.close()


def _check_key(key: object) -> None:
    if not isinstance(key, str):
        raise TypeError(f"a key must be str, not {type(key).__name__}")


def _check_read_key(key: object) -> None:
    """Lets None pass as a missing key, because callers look up optional values: `sessions.get(cookies.get("id"))`."""
    if key is not None:
        _check_key(key)


def key_list(keys: Iterable[str]) -> list[str]:
    """Returns keys as a list. Raises TypeError for a single key, whose characters would be taken for keys."""
    if isinstance(keys, str):
        raise TypeError("keys must be a list of keys, not a single str")
    return list(keys)


def _done(if_revs: list[dict[str, int]], key: str | None, rev: int) -> int:
    """Returns the revision of a write. Raises Conflict if the write failed because `key` has the revision `rev`."""
    if key is not None:
        wanted = next(revs[key] for revs in if_revs if revs.get(key, rev) != rev)
        raise Conflict(f"{key} has the revision {rev}, not {wanted}" if rev else f"{key} does not exist")
    return rev


@asynccontextmanager
async def transaction(access: TableAccess) -> AsyncIterator[Transaction]:
    """Collects the changes of the body and proposes them as one command. See `Node.transaction`."""
    await access.barrier()  # the body must not decide by outdated values
    t = Transaction(access)
    yield t
    for at, (origin, read_key) in enumerate(list(t._origins.values()), 1):
        origin._store_changes(read_key)
        if at % _STEP == 0:
            await asyncio.sleep(0)
    tables = access.tables
    counts = {name: part.count for name, part in t._parts.items() if part.count is not None}
    wholes = {name: part.whole for name, part in t._parts.items() if part.whole is not None}
    sums = {}
    for name, whole in wholes.items():
        if len(whole) != counts[name]:
            raise Conflict(f"{name.partition(':')[2]} has got or lost keys")
        if tables.level() >= since.REVISION_SUMS:
            sums[name] = dispatch.rev_sum(whole.values())
        else:
            t._parts[name].read = whole | t._parts[name].read
    writes = t._writes()
    if t._puts.jobs:
        key, rev = await t._puts.commit(tables, counts, sums, writes)
    elif sums:
        key, rev = await tables.write_unchanged(counts, sums, writes)
    elif counts and tables.level() >= since.COUNTED_WRITES:
        key, rev = await tables.write_counted(counts, writes)
    else:  # a member with raftfast 0.1 would miss a key that is added after this check
        key, rev = tables.other_count(counts) or await tables.write_all(writes)
    if key in counts and rev < 0:
        raise Conflict(f"{key.partition(':')[2]} {'has got or lost keys' if rev == -1 else 'has changed'}")
    _done([if_revs for _, if_revs, _, _ in writes], key, rev)


class Transaction:
    """A transaction over several dicts and queues of a node. Returned by `Node.transaction`."""

    def __init__(self, access: TableAccess) -> None:
        self._access = access
        self._parts: dict[str, _Part] = {}
        self._origins: _Origins = {}
        self._puts = Puts()

    def dict(self, name: str, kind: TypeForm[T]) -> TransactionDict[T]:
        """Returns the dict that `Node.dict` returns for this name, as part of the transaction."""
        return self._of(SharedDict(self._access, f"dict:{name}", kind))

    def queue(self, name: str, kind: TypeForm[T]) -> TransactionQueue[T]:
        """Returns the queue that `Node.queue` returns for this name, to add jobs. Raises Rejected below level 4."""
        require_handles(self._access.running().next_level, "a queue in a transaction")
        return TransactionQueue(name, Typed(self._access, f"queue:{name}", kind)._write, self._puts)

    def _of(self, shared: SharedDict[T]) -> TransactionDict[T]:
        return TransactionDict(shared, self._parts.setdefault(shared._name, _Part()), self._origins)

    def _writes(self) -> list[Write]:
        """Returns the writes to propose, on the condition that the keys that were read have not changed."""
        writes = list[Write]()
        for name, part in self._parts.items():
            by_ttl: dict[float, dict[str, str | None]] = {}
            for key, (text, ttl) in part.changes.items():
                by_ttl.setdefault(ttl, {})[key] = text
            writes.append((name, {key: item.rev for key, item in part.read.items()}, {}, 0.0))
            writes += ((name, {}, changes, ttl) for ttl, changes in by_ttl.items())
        return writes


class _Part:
    """The part of a transaction that concerns one table."""

    def __init__(self) -> None:
        self.read: dict[str, Item] = {}
        """The items that the body read. A missing key has revision 0."""
        self.changes: dict[str, tuple[str | None, float]] = {}
        """New texts with their time to live. None deletes the key."""
        self.objects: dict[str, Any] = {}
        """The values that the body has read and may change in place."""
        self.count: int | None = None
        """The number of keys in the table, if the body depends on it."""
        self.whole: dict[str, Item] | None = None
        """A copy of the table, if the body read which keys there are."""


_Origins = dict[int, tuple["TransactionDict[Any]", str]]
"""The dict and the key of each value in `_Part.objects`, by its `id`."""


class TransactionDict(MutableMapping[str, T]):
    """A `SharedDict` within a transaction. Use it like a plain dict: reads include the transaction's own changes.

    Values are current when the transaction starts or later. Reading a key again returns the same object.

    If you change that object in place, as in `t["ann"].age += 1`, the change is committed, and the key's `ttl` begins
    again. An assignment stores a copy. If you read an object, change it and assign it to another key, only that key
    gets the change.

    Reading a key makes the transaction depend on that key. `len()` makes it depend on the number of keys. Iteration,
    `items()` and `clear()` make it depend on the whole dict.
    """

    def __init__(self, shared: SharedDict[T], part: _Part, origins: _Origins) -> None:
        self._shared = shared
        self._part = part
        self._origins = origins

    def _text(self, key: str) -> str | None:
        part = self._part
        if key in part.changes:
            return part.changes[key][0]
        item = self._stored(key)
        return item.text if item.rev else None

    def _stored(self, key: str) -> Item:
        """Returns the item of a key without the transaction's changes, and makes the transaction depend on it."""
        part = self._part
        if key in part.read:
            return part.read[key]
        if part.whole is not None:
            return part.whole.get(key, _NOTHING)
        item = part.read[key] = self._shared._table.get(key, _NOTHING)
        return item

    def __getitem__(self, key: str) -> T:
        if key not in self:
            raise KeyError(key)
        value: T
        if key in self._part.objects:
            # The changes so far belong to this key, even if the caller now makes a copy for another one.
            with suppress(TypeError, ValueError):  # raised at the end, unless the body corrects the value
                self._store_changes(key)
            value = self._part.objects[key]
        else:
            value = self._shared._read(self._text(key) or "")
            self._track(key, value)
        return value

    def __contains__(self, key: object) -> bool:
        _check_read_key(key)
        return isinstance(key, str) and self._text(key) is not None

    def _track(self, key: str, value: T) -> None:
        """Makes changes of the object count for this key, and for no other one."""
        if type(value) not in _IMMUTABLE:
            if id(value) in self._origins:
                other, other_key = self._origins[id(value)]
                other._untrack(other_key)
            self._part.objects[key] = value
            self._origins[id(value)] = self, key

    def _untrack(self, key: str) -> None:
        if key in self._part.objects:
            del self._origins[id(self._part.objects.pop(key))]

    def _is_changed(self, key: str) -> bool:
        """Returns whether the body has changed the object of a key since it was read or stored."""
        value = self._part.objects[key]
        text = self._text(key) or ""
        try:
            new = self._shared._write(value)
            # Another program or level may have written the same value as another text.
            return new != text and new != self._shared._write(self._shared._read(text))
        except (TypeError, ValueError):  # some stored values can be read, but not written
            return bool(value != self._shared._read(text))

    def _store_changes(self, key: str) -> None:
        """Stores the object of a key if it has changed. Raises TypeError or ValueError if it has a wrong value."""
        part = self._part
        if self._is_changed(key):
            ttl = part.changes[key][1] if key in part.changes else self._stored(key).ttl
            part.changes[key] = self._shared._write(part.objects[key]), ttl

    def _take_as_copy(self, key: str, value: T) -> None:
        """Keeps the changes of an object away from the key from which it was read, if that is another one."""
        if id(value) in self._origins and self._part.objects.get(key) is not value:
            other, other_key = self._origins[id(value)]
            if other._is_changed(other_key):
                other._untrack(other_key)

    def __iter__(self) -> Iterator[str]:
        part = self._part
        if part.whole is None:
            part.whole = self._shared._table.copy()
            part.count = len(part.whole) if part.count is None else part.count
        keys: dict[str, object] = {**part.whole, **part.read, **part.changes}
        for key in part.read.keys() | part.changes.keys():
            if key not in self:
                del keys[key]
        return iter(keys)

    def __len__(self) -> int:
        part = self._part
        if part.count is None and self._shared._tables.level() < since.COUNTED_WRITES:
            iter(self)  # members with raftfast 0.1 can check only keys, not their number
        if part.count is None:
            part.count = len(self._shared._table)
        added = sum((text is not None) - (self._stored(key).rev > 0) for key, (text, _) in part.changes.items())
        return max(0, part.count + added)  # less only if the dict has changed meanwhile, which ends in Conflict

    def set(self, key: str, value: T, *, ttl: Duration | None = None) -> None:
        """Sets a value, like `t[key] = value`.

        With `ttl`, the key is deleted after that many seconds, unless it is set again.

        Raises TypeError or ValueError if the value does not have the type of the dict.
        """
        _check_key(key)
        self._part.changes[key] = self._shared._write(value), 0.0 if ttl is None else checked_seconds("ttl", ttl)
        self._take_as_copy(key, value)
        if self._part.objects.get(key) is not value:
            self._untrack(key)

    def setdefault(self, key: str, default: T = None) -> T:  # type: ignore[assignment]
        """Returns the value of a key, which is first set to `default` if it is missing. You may change it in place."""
        if key in self:
            self._take_as_copy(key, default)
            return self[key]
        self.set(key, default)
        self._track(key, default)
        return default

    def copy(self) -> dict[str, T]:
        """Returns a plain dict with the same keys and objects."""
        return dict(self)

    def __setitem__(self, key: str, value: T) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._part.changes[key] = None, 0.0
        self._untrack(key)

    def clear(self) -> None:
        """Deletes all keys."""
        for key in self:
            del self[key]


class SharedSet(Typed[T]):
    """A replicated set of values of one type, in insertion order. Returned by `Node.set`.

    `in`, `len()` and iteration read this member's copy, which may lag slightly behind.
    """

    async def add(self, value: T) -> bool:
        """Adds a value. Returns True if it is new."""
        text = self._write(value)
        key = self._values.key(value)
        absent = dict.fromkeys([key, *await self._current_others(key)], 0)
        return (await self._tables.write(self._name, absent, {key: "" if text == key else text}, 0.0))[0] is None

    async def discard(self, value: T) -> bool:
        """Removes a value. Returns True if it was in the set."""
        key = self._values.key(value)
        keys = [key, *await self._current_others(key)]
        return (await self._tables.write(self._name, {}, dict.fromkeys(keys), 0.0))[1] > 0

    async def has(self, value: T) -> bool:
        """Returns whether the set contains the value now. `value in tags` checks this member's copy."""
        key = self._values.key(value)
        if not self._values.may_differ:
            await self._access.barrier()
        return bool(await self._current_others(key)) or key in self._table

    async def _current_others(self, key: str) -> list[str]:
        """Returns the keys under which other versions of the program have stored the same value."""
        if not self._values.may_differ:
            return []
        await self._access.barrier()
        for _ in self._index.read_new_values(self._table):
            await asyncio.sleep(0)
        return self._index.others(key, self._table)

    @property
    def _index(self) -> SetIndex:
        indexes = _SET_INDEXES.setdefault(self._tables, {})
        if len(indexes) >= _MAX_KINDS:
            indexes.clear()
        return indexes.get(self._name) or indexes.setdefault(self._name, SetIndex(self._values))

    def __contains__(self, value: Any) -> bool:
        key = self._values.key(value)
        return key in self._local or (self._values.may_differ and bool(self._index.others(key, self._local)))

    def __iter__(self) -> Iterator[T]:
        return iter([self._read(item.text or key) for key, item in self._local.copy().items()])

    def __len__(self) -> int:
        return len(self._local)


class SharedCounter(_Shared):
    """A replicated integer that starts at 0. Returned by `Node.counter`."""

    async def add(self, amount: int = 1) -> int:
        """Adds `amount`, which may be negative, and returns the sum."""
        return int(await self._tables._inner.submit(_ADD, (self._name, "", amount)))

    async def get(self) -> int:
        """Returns the current number."""
        await self._access.barrier()
        return int(self._table.get("", _NOTHING).text or 0)

    @property
    def value(self) -> int:
        """The number in this member's copy, which may lag slightly behind."""
        item = self._local.get("")
        return 0 if item is None else int(item.text)
