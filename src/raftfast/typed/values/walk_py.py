"""`Walk`, which finds what the text of a value would lose. The pure twin of `walk_c`.

It remembers only the values that have a second reference, as `marshal` does. A reader or an earlier snapshot may hold
such a reference. So `first` differs between members, and everything else depends on the values alone.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from itertools import islice
from typing import Any, final

from .shapes import ABSENT, DictLike
from .walk_kinds import (
    GROWTH_BETWEEN_TESTS,
    MAX_DEPTH,
    MAX_PARTS,
    SAFE_DEPTH,
    SCALARS,
    SWOLLEN_HEIGHT,
    SWOLLEN_PARTS,
    Kind,
    Path,
    Ranges,
    has_usual_zone,
    is_same,
)

__all__ = ["Outline", "Survey", "Walk"]

_MAX_INT = 1 << 63

_ENDLESS = -1
_TOO_DEEP = -2


@final
class Outline:
    """A shape, prepared for a walk. `outlines` fills it."""

    def __init__(self, shape: Any) -> None:
        self.shape = shape
        self.kind: int = Kind.CLOSED
        self.cls: Any = None
        """The class of the values that are read."""
        self.is_mutable = False
        self.accepted: frozenset[Any] = frozenset()
        """Further classes; or the strings of a choice and the `id`s of its other values; or the optional keys."""
        self.key: Any = None
        self.item: Any = None
        self.parts: tuple[Outline, ...] = ()
        """The outlines of the fields, of the items of a fixed tuple, or of the alternatives of a union."""
        self.names: tuple[str, ...] = ()
        """The names of the fields that are written."""
        self.reads: tuple[str, ...] = ()
        """The attributes that hold them."""
        self.by_class: dict[type, Outline] = {}
        """The alternative for each class that has only one."""
        self.choose: Any = None
        """Returns the alternative for any other value, or None."""
        self.derives = False
        """Whether reading a record runs code of its class."""
        self.usual: frozenset[str] | None = None
        self.count = -1
        """See `names_of_class`."""
        self.attributes: Callable[[Any], dict[str, Any]] | None = None
        """Returns the further attributes of a record, if they may lie outside its `__dict__`."""


@final
class Walk:
    """Looks once at each part of some values. They must not change meanwhile, and may have any type."""

    def __init__(
        self, ranges: Ranges | None = None, *, stops_early: bool = False, splits_immutable: bool = False
    ) -> None:
        """If it `stops_early`, it opens nothing more after a shared value, or one that is deeper than `SAFE_DEPTH`.

        If it `splits_immutable`, it opens an immutable value in each place. Only its mutable parts count as shared.
        """
        self._stops_early = stops_early
        self._splits_immutable = splits_immutable
        self._in_split = 0
        self._ranges = ranges or {}
        self._path: list[Any] = []
        self._in_key = 0
        self._in_deriving = 0
        self._opened = 0
        """In `are_plain`, one more than the parts that it has opened."""
        self._is_deep = False
        self._copies: list[Any] = []
        """Keeps temporary values alive, so that Python can't reuse their `id`s."""
        self._reset()

    def _reset(self) -> None:
        self.first: dict[int, Path] = {}
        """By `id`, the first place of each value that is held elsewhere too, and is mutable or has a mutable part."""
        self.shared: list[tuple[Path, Path]] = []
        """Each further place of such a value, with the first one."""
        self.odd: list[tuple[Path, Outline, Any]] = []
        """The values that are read as another class, or can't be written."""
        self.keyed: list[tuple[Path, Outline, Any]] = []
        """The dicts and sets with a key or member that is odd, has further attributes, or has a mutable part."""
        self.attributes: list[tuple[Path, str, Any, Any]] = []
        """The attributes that are no fields, each with its name, its value and its record."""
        self.has_objects = False
        """False if all their values are scalars."""
        self.deriving: dict[Outline, tuple[list[Any], list[Any]]] = {}
        """The outermost records with code of their own that have such attributes.

        The second list has three items for each: its path, and the start and the stop of its slice of `attributes`.
        """
        self._in_keys: set[int] = set()
        """Does what `first` does for the values inside keys, to which no path leads."""
        self.has_stopped = False
        self._is_unchecked = False
        """Whether only writing can tell that all values are valid."""

    def visit(self, outline: Outline, path: Path, value: Any) -> bool:
        """Walks a value that may be held elsewhere too. Returns whether it is mutable, or has a mutable part."""
        self._path = list(path)
        return self._look(outline, value, is_held=True)

    def visit_item(self, outline: Outline, path: Path, items: dict[Any, Any], key: Any) -> bool:
        """Does that for a value of a dict. The reference of that dict does not count."""
        self._path = list(path[:-1])
        return self._look_at_all([(path[-1], outline, items[key])])

    def visit_rows(self, outline: Outline, path: Path, items: dict[Any, Any]) -> None:
        """Does that for each value of a dict whose keys are steps. One more reference, its row's, does not count."""
        self._path = list(path)
        self._look_at_all([(key, outline, items[key]) for key in items], _ALONE + 1)

    def are_plain(self, outline: Outline, items: dict[Any, Any], ignores_attributes: bool = False) -> bool:
        """Returns whether a walk of the values of a dict finds nothing. Remembers nothing.

        It gives up, and returns False, once they are deep and large enough to be swollen.
        """
        self._path, self._opened, self._is_deep = [], 1, False
        try:
            self._look_at_all([(0, outline, value) for value in items.values()])
            has_attributes = self.attributes and not ignores_attributes
            return not (self.has_stopped or self.first or self.odd or self.keyed or has_attributes)
        finally:
            self._forget()

    def can_assign(self, constants: dict[int, Any], outline: Outline, value: Any, fields: dict[str, Any]) -> bool:
        """Returns True if a value is surely valid, is none of the fields, and holds nothing odd and no constant.

        Remembers nothing.
        """
        if id(value) in constants or any(each is value for each in fields.values()):
            return False
        self._path = []
        try:
            self._look(outline, value, is_held=False)
            is_usual = not (self._is_unchecked or self.shared or self.odd or self.keyed or self.attributes)
            return is_usual and constants.keys().isdisjoint(self.first)
        finally:
            self._forget()

    def has_scalars(self, outline: Outline, path: Path, value: Any, attributes: list[Any]) -> bool:
        """Returns whether a tree has exactly the `attributes` that another walk has found, and all are scalars.

        Remembers nothing.
        """
        self._path = list(path)
        try:
            self._look(outline, value, is_held=False)
            if self.has_objects or len(self.attributes) != len(attributes):
                return False
            pairs = zip(self.attributes, attributes, strict=True)
            return all(
                own[:2] == other[:2] and (own[2] is other[2] or is_same(own[2], other[2])) for own, other in pairs
            )
        finally:
            self._forget()

    def strike_derived(
        self, outline: Outline, copies: list[Any], places: list[Any], attributes: list[Any], are_left: bytearray
    ) -> list[int]:
        """Asks `has_scalars` about the copies of records that another walk has found, with its `places` for them.

        Clears the attributes of each such record in `are_left`, and returns the indexes of the other copies.
        """
        others = []
        for number, copy in enumerate(copies):
            path, start, stop = places[3 * number : 3 * number + 3]
            if self.has_scalars(outline, path, copy, attributes[start:stop]):
                are_left[start:stop] = bytes(stop - start)
            else:
                others.append(number)
        return others

    def _forget(self) -> None:
        self._copies.clear()
        self._in_key = self._in_deriving = self._opened = 0
        self._reset()

    def _look_at_all(self, parts: Iterable[tuple[Any, Outline, Any]], alone: int = 0) -> bool:
        """Takes steps with their values. Only its container and its tuple may refer to a value that is alone."""
        found = False
        for part in list(parts):
            is_held = _references(part) > (alone or _ALONE)
            self._path.append(part[0])
            found |= self._look(part[1], part[2], is_held)
            self._path.pop()
        return found

    def _look(self, outline: Outline, value: Any, is_held: bool) -> bool:
        while outline.kind <= Kind.UNION:
            if outline.kind == Kind.UNION:
                chosen = outline.by_class.get(type(value)) or outline.choose(value)
            elif value is None:
                return False
            else:
                chosen = outline.item
            if chosen is None:
                return self._note_odd(outline, value)
            outline = chosen
        if outline.kind < Kind.CLOSED:
            if not _is_exact(outline, value):
                return self._note_odd(outline, value)
            self._is_unchecked |= type(value) is int and not -_MAX_INT <= value < _MAX_INT
            return False
        is_held = is_held or self._in_split > 0
        if is_held and self._in_key:
            return self._look_into_key(outline, value)
        if self._splits_immutable and is_held and not outline.is_mutable:
            self._in_split += 1
            found = self._look_into(outline, value)
            self._in_split -= 1
            return found
        is_held = is_held and outline.cls is not frozenset
        if is_held:
            if id(value) in self.first:
                self.shared.append((tuple(self._path), self.first[id(value)]))
                return True
            self.first[id(value)] = tuple(self._path)
        found = self._look_into(outline, value)
        if is_held and not found:
            del self.first[id(value)]
        return found

    def _look_into_key(self, outline: Outline, value: Any) -> bool:
        if id(value) in self._in_keys:
            self._is_unchecked = True
            return True
        self._in_keys.add(id(value))
        if not (found := self._look_into(outline, value)):
            self._in_keys.remove(id(value))
        return found

    def _note_odd(self, outline: Outline, value: Any) -> bool:
        self.odd.append((tuple(self._path), outline, value))
        return False

    def _look_into(self, outline: Outline, value: Any) -> bool:
        kind = outline.kind
        self._is_unchecked |= kind == Kind.CLOSED or len(self._path) > SAFE_DEPTH
        if self._stops_early and (self.has_stopped or len(self._path) > SAFE_DEPTH or self.shared):
            self.has_stopped = True
            return True
        if self._opened:
            self._opened += 1
            self._is_deep |= len(self._path) >= SWOLLEN_HEIGHT
            if self._is_deep and self._opened > SWOLLEN_PARTS:
                self.has_stopped = True
                return True
        if len(self._path) > MAX_DEPTH:
            return self._note_odd(outline, value)
        if type(value) is not outline.cls and type(value) not in outline.accepted:
            self._note_odd(outline, value)
            if kind == Kind.DICT and isinstance(value, DictLike):
                self._copies.append(value := dict(value.items()))  # type: ignore[attr-defined]
            if kind == Kind.RECORD or not isinstance(value, outline.cls):
                return True
        if kind == Kind.RECORD:
            return self._look_into_record(outline, value)
        found = outline.is_mutable
        if kind == Kind.ITEMS:
            found |= self._look_at_all((at, outline.item, item) for at, item in self._in_doubt(outline, value, value))
        elif kind == Kind.FIXED:
            if len(value) != len(outline.parts):
                return self._note_odd(outline, value)
            found |= self._look_at_all([(at, outline.parts[at], value[at]) for at in range(len(value))])
        elif kind == Kind.SET:
            found |= self._look_at_keys(outline, outline.item, value, value)
        elif kind == Kind.DICT:
            keys = list(self._in_doubt(outline, value, value))
            self._look_at_keys(outline, outline.key, value, [key for _, key in keys])
            items = value.values() if type(value) is dict else (value[key] for key in value)  # a hash may have changed
            steps = {at: key if type(key) in (str, int) else (at,) for at, key in keys}
            self._look_at_all((steps[at], outline.item, item) for at, item in self._in_doubt(outline, value, items))
        elif kind == Kind.KEYED:
            if not set(outline.names) - outline.accepted <= value.keys() <= set(outline.names):
                self._note_odd(outline, value)
            parts = zip(outline.names, outline.parts, strict=True)
            self._look_at_all((name, part, value[name]) for name, part in parts if name in value)
        return found

    def _in_doubt(self, outline: Outline, container: Any, parts: Iterable[Any]) -> Iterator[tuple[int, Any]]:
        """Takes the items, keys or values of a container. Yields those in doubt, each with its position in the text."""
        _, shape, ranges = self._ranges.get(id(container), (None, None, []))
        rest = iter(parts)
        at = 0
        for start, stop, left_out in ranges if shape is outline.shape else [(0, len(container), 0)]:
            yield from zip(range(start - left_out, stop - left_out), islice(rest, start - at, stop - at), strict=False)
            at = stop

    def _look_at_keys(self, outline: Outline, inner: Outline, container: Any, keys: Iterable[Any]) -> bool:
        """No path leads into a key, so a finding there counts for the container."""
        marks = len(self.odd), len(self.attributes)
        self._in_key += 1
        found = self._look_at_all((0, inner, key) for key in keys)
        self._in_key -= 1
        is_odd = found or marks != (len(self.odd), len(self.attributes))
        if is_odd and not self._in_key:
            del self.odd[marks[0] :], self.attributes[marks[1] :]
            self.keyed.append((tuple(self._path), outline, container))
        return found

    def _look_into_record(self, outline: Outline, record: Any) -> bool:
        start = len(self.attributes)
        self._in_deriving += outline.derives
        parts = zip(outline.names, outline.parts, outline.reads, strict=True)
        found = self._look_at_all((name, part, getattr(record, read, ABSENT)) for name, part, read in parts)
        if not (self._in_key and self._in_deriving):
            for name, value in _attributes(outline, record):
                self.attributes.append((tuple(self._path), name, value, record))
                self.has_objects |= type(value) not in SCALARS
        self._in_deriving -= outline.derives
        if outline.derives and not self._in_deriving and len(self.attributes) > start:
            records, places = self.deriving.setdefault(outline, ([], []))
            records.append(record)
            places += tuple(self._path), start, len(self.attributes)
        return found or outline.is_mutable


def _is_exact(outline: Outline, value: Any) -> bool:
    if outline.kind == Kind.CHOICE:
        return (value if type(value) is str else id(value)) in outline.accepted
    if type(value) is outline.cls:
        return outline.kind == Kind.SINGLE or has_usual_zone(value)
    return type(value) in outline.accepted


def _attributes(outline: Outline, record: Any) -> Iterable[tuple[str, Any]]:
    if outline.attributes is not None:
        return outline.attributes(record).items()
    usual = outline.usual
    if usual is None:
        return ()
    pairs = list(record.__dict__.items())
    return sorted((name, value) for name, value in pairs if name not in usual and type(name) is str and name[:1] != "_")


def _references(part: tuple[Any, Any, Any]) -> int:
    return sys.getrefcount(part[2])


def _count_alone() -> int:
    container: list[list[None]] = [[]]
    return _references((0, 0, container[0]))


_ALONE = _count_alone()
"""What `_references` returns for a value that only one container holds."""


@final
class Survey:
    """Counts the parts of values as their text would have them, in a time that follows the number of objects."""

    def __init__(
        self, parts_of: Callable[[type], Any], is_swollen: Callable[[Any, int], bool], asks_always: bool
    ) -> None:
        """`parts_of` gives the attributes to follow in a record, True for a container, and else False.

        `is_swollen` takes a deep and large value with the number of its parts. Unless it `asks_always`, the compiled
        twin takes the answer for False if no part has a second reference.
        """
        self._parts_of: Callable[[type], Any] = cache(parts_of)
        self._is_swollen = is_swollen
        self._known: dict[int, tuple[Any, int, int, int]] = {}
        """By `id`, values with the result of `_measure`."""

    def is_endless(self, value: Any) -> bool:
        """Returns whether a value has a swollen part, contains itself, or has more than `MAX_DEPTH` levels."""
        return self._measure(value, MAX_DEPTH)[0] < 0

    def _measure(self, value: Any, depth: int) -> tuple[int, int, int]:
        """Returns the number of records and filled containers in a value, its height, and that number at its last test.

        The first number is `_ENDLESS`, or `_TOO_DEEP` if the value may only lack depth in this place.
        """
        names = self._parts_of(type(value))
        if not names or (names is True and not len(value)):
            return 0, 0, 0
        if id(value) in self._known:
            return self._known[id(value)][1:]
        if not depth:
            return _TOO_DEEP, 0, 0
        self._known[id(value)] = value, _ENDLESS, 0, 0
        if names is not True:
            parts = [getattr(value, name, None) for name in names]
        else:
            parts = [*value, *value.values()] if isinstance(value, dict | frozendict) else value
        count, height, tested = 1, 0, 0
        for part in parts:
            inner = self._measure(part, depth - 1)
            if inner[0] == _TOO_DEEP:
                del self._known[id(value)]
            if inner[0] < 0:
                return inner
            count, height, tested = count + inner[0], max(height, inner[1]), max(tested, inner[2])
        if height >= MAX_DEPTH or count > MAX_PARTS:
            return _ENDLESS, 0, 0
        if height >= SWOLLEN_HEIGHT and count > max(SWOLLEN_PARTS, GROWTH_BETWEEN_TESTS * tested):
            if self._is_swollen(value, count):
                return _ENDLESS, 0, 0
            tested = count
        self._known[id(value)] = value, count, height + 1, tested
        return count, height + 1, tested
