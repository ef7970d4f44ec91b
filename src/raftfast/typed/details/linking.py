"""Fills values that refer to each other, in an order in which each key has its final hash when it is stored."""

from collections import OrderedDict, deque
from collections.abc import Callable
from graphlib import TopologicalSorter
from operator import itemgetter
from typing import Any, final

from raftfast.typed.values.walk_kinds import SCALARS

type Fill = Callable[[list[Any]], Any]
"""Gives a mutable value exactly these parts, or makes an immutable one of them. Returns the value."""

_MAX_REHASHES = 16
"""The hash of a record may depend on a set that holds this record. Then it never settles."""


@final
class Pending:
    """A value that may have to be filled again. An immutable one is another object then, so its holders have this."""

    __slots__ = ("error", "fill", "hashes", "keys", "parts", "rehashes", "value", "version", "versions")

    def __init__(self, value: Any, fill: Fill | None, parts: list[Any], keys: int = 0) -> None:
        """The first `keys` parts are hashed. Without `fill`, the value is complete."""
        self.value = value
        self.fill = fill
        self.parts = parts
        self.keys = keys
        self.error: Exception | None = None
        """What the last hashing has raised."""
        self.version = self.rehashes = 0
        self.hashes: list[int] | None = None
        self.versions: list[int] | None = None
        """The hashes of the keys and the versions of the pending parts, as they were at the last filling."""

    def update(self) -> bool:
        """Fills the value unless its parts are as they were. Returns whether it has done that."""
        if self.fill is None:
            return False
        versions = [each.version for each in self.parts if type(each) is Pending]
        parts = _values(self.parts)
        try:
            hashes = list(map(hash, parts[: self.keys]))
            if self.error is None and versions == self.versions:
                if hashes == self.hashes or self.rehashes == _MAX_REHASHES:
                    return False
                self.rehashes += 1
            self.value = self.fill(parts)
        except Exception as error:  # a key may still lack what its `__hash__` or `__eq__` reads
            self.error = error
            return False
        self.error, self.hashes, self.versions = None, hashes, versions
        self.version += 1
        return True


class Linker:
    """Takes values whose parts come first. It fills each at once, until it `waits` because a part is incomplete."""

    def __init__(self) -> None:
        self.waits = False
        self._pending: dict[int, Pending] = {}
        """By the `id` of what holders have: a value or its `Pending`."""

    def filled(self, value: Any, fill: Fill, parts: list[Any], keys: int = 0) -> Any:
        """Returns a value with these parts, or a `Pending`. `value` is the empty object, or None if it is immutable."""
        if not self.waits:
            return fill(parts)
        is_hashed = not SCALARS.issuperset(map(type, parts[:keys]))
        keeps_hash = value is None and not SCALARS.issuperset(map(type, parts))  # as a tuple does
        if not (is_hashed or keeps_hash or Pending in map(type, parts)):
            value = fill(parts)
            self._pending[id(value)] = Pending(value, None, parts)
            return value
        early = fill([] if is_hashed else _values(parts))  # so a hash finds the other fields of a record
        pending = Pending(early, fill, parts, keys)
        held = pending if value is None else value
        self._pending[id(held)] = pending
        return held

    def promise(self) -> Pending:
        """Returns a stand-in for a value that `keep` will give."""
        self.waits = True
        pending = Pending(None, itemgetter(0), [])
        self._pending[id(pending)] = pending
        return pending

    @staticmethod
    def keep(promise: Pending, value: Any) -> None:
        """Takes a result of `filled`."""
        promise.parts = [value]
        (promise.value,) = _values(promise.parts)

    def finish(self, derive: Callable[[list[Any]], object]) -> None:
        """Completes all values. Raises what hashing a key raises, and ValueError if a tuple would contain itself.

        `derive` gets the values with the parts first, to run the code of records. A hash may need what that sets.
        """
        ordered = self._in_order()
        unfinished = [each for each in ordered if each.fill is not None]
        holders = {each: [part for part in each.parts if type(part) is Pending] for each in unfinished}
        TopologicalSorter({each: parts for each, parts in holders.items() if parts}).prepare()
        self._pending.clear()
        self.waits = False
        _settle(unfinished)
        derive([each.value for each in ordered])
        if _settle(unfinished):
            derive([each.value for each in ordered])
            _settle(unfinished)
        for each in unfinished:
            if each.error is not None:
                raise each.error

    def _in_order(self) -> list[Pending]:
        """Returns each value behind its parts, except in a cycle. A chain may be too long for recursion."""
        left = self._pending.copy()
        ordered = []
        while left:
            _, root = left.popitem()
            path = [(root, iter(root.parts))]
            while path:
                for part in path[-1][1]:
                    if (inner := left.pop(id(part), None)) is not None:
                        path.append((inner, iter(inner.parts)))
                        break
                else:
                    ordered.append(path.pop()[0])
        return ordered


def _settle(values: list[Pending]) -> bool:
    """Fills values until none changes. Returns whether any has, apart from being made again.

    A tuple or a `frozendict` keeps its first hash, although its parts may have been incomplete then. So those are made
    again until the hashes of all keys stay.
    """
    has_changed = _update(values)
    keyed = [each for each in values if each.keys]
    fixed = [each for each in values if isinstance(each.value, tuple | frozendict)]
    for _ in range(_MAX_REHASHES if keyed and fixed else 0):
        hashes = [each.hashes for each in keyed]
        for each in fixed:
            each.versions = None
        _update(values)
        if hashes == [each.hashes for each in keyed]:
            break
        has_changed = True
    return has_changed


def _update(values: list[Pending]) -> bool:
    has_changed = False
    while sum(map(Pending.update, values)):
        has_changed = True
    return has_changed


def _values(parts: list[Any]) -> list[Any]:
    return [each.value if type(each) is Pending else each for each in parts]


def with_content(empty: Any, base: Any, content: Any) -> Any:
    """Returns a value with this content, past the methods of a subclass. It is `empty` itself if that is mutable."""
    if isinstance(empty, OrderedDict):
        for key, item in content.items():
            OrderedDict.__setitem__(empty, key, item)
    elif base in (dict, set):
        base.update(empty, content)
    elif base in (list, deque):
        base.extend(empty, content)
    else:
        return base.__new__(type(empty), content)
    return empty


def refill(container: Any, base: Any, content: Any) -> None:
    """Gives a mutable container this content in place of its own."""
    (OrderedDict if isinstance(container, OrderedDict) else base).clear(container)
    with_content(container, base, content)
