"""Tells the attributes that a record's own code gives it, as in `__post_init__`, from those that a command has set."""

from collections.abc import Callable
from typing import Any, NamedTuple

from raftfast.typed.values import walk
from raftfast.typed.values.hints import MAX_STORED_DEPTH
from raftfast.typed.values.pieces import codec_of
from raftfast.typed.values.shapes import ABSENT, Refused
from raftfast.typed.values.walk_kinds import SCALARS, Path, is_same
from raftfast.version import since

from .chains import ChainDescriber
from .classes import Classes
from .describing import NO_DATA, Describer

type Attributes = dict[tuple[Path, str], Any]
"""The descriptions of attributes, by the path of their record and their name."""


class Constant(NamedTuple):
    """Stands for the description of a constant of the program. Code that derives an attribute gives the same object."""

    identity: int


class Derived:
    """Compares the attributes of values with those of their copies."""

    def __init__(self, classes: Classes, constants: dict[int, Any], level: Callable[[], int] | None = None) -> None:
        """`level` returns that of the running command, if the values are those of a `LargeDict`.

        Only there, an attribute that leads to a long chain of records counts as data.
        """
        self._level = level
        self.classes = classes
        self._constants = constants

    def described(self, describer: Describer, value: Any) -> Any:
        """Returns the description of an attribute, a `Constant`, or NO_DATA."""
        if type(value) in SCALARS:
            return value
        return Constant(id(value)) if id(value) in self._constants else describer.attribute(value)

    def of(self, found: walk.Walk, places: dict[int, Path], *, step: int = 1) -> Attributes:
        """Returns the attributes that a walk has found."""
        classes = self.classes if self._level is None else self.classes.at(self._level())
        keeps_chains = self._level is not None and self._level() >= since.LINKED_RECORDS
        describer = Describer(classes, places, step=step)
        attributes = {}
        for path, name, value, _ in found.attributes:
            if (description := self.described(describer, value)) is NO_DATA and keeps_chains:
                description = ChainDescriber(classes, places, step=step).attribute(value)
            attributes[path, name] = description
        return attributes

    def changed(self, own: Attributes, outline: walk.Outline, path: Path, copy: Any, *, step: int = 1) -> Attributes:
        """Returns the attributes of a value that its `copy` lacks or has otherwise. One that only it has is ABSENT.

        Leaves out those that are no data, and those that differ from copy to copy, as the time does.
        """
        fresh = self._in(outline, path, copy, step)
        changed = {key: each for key, each in own.items() if not is_same(each, fresh.get(key, ABSENT))}
        changed |= {key: ABSENT for key, each in fresh.items() if key not in own and each is not NO_DATA}
        if changed.keys().isdisjoint(fresh):
            again = fresh
        else:
            again = self._in(outline, path, codec_of(outline.shape).copy(copy, MAX_STORED_DEPTH), step)
        return {
            key: each
            for key, each in changed.items()
            if each is not NO_DATA and is_same(fresh.get(key, ABSENT), again.get(key, ABSENT))
        }

    def changed_in(self, outline: walk.Outline, value: Any) -> tuple[walk.Walk, Attributes]:
        """Walks a valid value, and returns what `changed` does for it."""
        found = walk.Walk()
        found.visit(outline, (), value)
        if not found.attributes:
            return found, {}
        copy = codec_of(outline.shape).copy(value, MAX_STORED_DEPTH)
        return found, self.changed(self.of(found, found.first), outline, (), copy)

    def _in(self, outline: walk.Outline, path: Path, value: Any, step: int) -> Attributes:
        found = walk.Walk()
        found.visit(outline, path, value)
        return self.of(found, found.first, step=step)


class _Before(NamedTuple):
    """A value as a command first saw it."""

    value: Any
    found: walk.Walk
    by_identity: Attributes
    """Here, the description of a reference stays the same if the command moves the parts of the value.

    It is empty, as `by_path` is, if all attributes are scalars. They can't change, so `found` has them when needed.
    """
    by_path: Attributes
    text: bytes
    """Empty, as `by_path` is, if the value was just decoded. Its attributes were then derived from its fields."""


class LiveRecords:
    """Watches the values that one command takes from a `LargeDict`, or puts there.

    Each command decodes a row again, which computes its derived attributes again. That ends once a command changes
    such an attribute itself.
    """

    def __init__(self, derived: Derived) -> None:
        self._derived = derived
        self.seen: dict[int, _Before] = {}
        """By `id`, the values that had attributes. Clear it after each command."""

    def remember(self, outline: walk.Outline, value: Any, is_decoded: bool) -> None:
        """Call it before the command can change the value."""
        found = walk.Walk()
        found.visit(outline, (), value)
        if not found.attributes or id(value) in self.seen:
            return
        try:
            text = b"" if is_decoded else codec_of(outline.shape).encode(value, MAX_STORED_DEPTH)
        except Refused:  # then nothing counts as derived
            return
        by_identity = self._by_identity(found, found) if found.has_objects else {}
        by_path = self._derived.of(found, found.first) if text and found.has_objects else {}
        self.seen[id(value)] = _Before(value, found, by_identity, by_path, text)

    def _by_identity(self, found: walk.Walk, before: walk.Walk) -> Attributes:
        if not found.has_objects:
            return {((id(record),), name): value for _, name, value, record in found.attributes}
        by_path = self._derived.of(found, {each: (each,) for each in before.first})
        return {((id(record),), name): by_path[path, name] for path, name, _, record in found.attributes}

    def has_changed(self, outline: walk.Outline, value: Any) -> bool:
        """Returns whether a value has an attribute that a command has set, and that its text would lose."""
        found = walk.Walk()
        found.visit(outline, (), value)
        if not found.attributes:
            return False
        before = self.seen.get(id(value))
        if before is not None and not before.text and not self._set_since(before, found):
            return False  # the usual command, which needs no copy
        try:
            copy = codec_of(outline.shape).copy(value, MAX_STORED_DEPTH)
        except Refused:  # it has no text
            return False
        if not found.has_objects and walk.Walk().has_scalars(outline, (), copy, found.attributes):
            return False
        changed = self._derived.changed(self._derived.of(found, found.first), outline, (), copy)
        keys = {((id(record),), name) for path, name, _, record in found.attributes if (path, name) in changed}
        if not keys or before is None:
            return bool(keys)
        if not keys.isdisjoint(self._set_since(before, found)):
            return True
        if not before.text:
            return False
        copy = codec_of(outline.shape).decode(before.text, MAX_STORED_DEPTH)
        by_path = before.by_path or self._derived.of(before.found, {})
        return any(each is not ABSENT for each in self._derived.changed(by_path, outline, (), copy).values())

    def first_changed(self, outline: walk.Outline, value: Any) -> tuple[Path, str]:
        """Names an attribute for which `has_changed` is true, with the path of its record."""
        found, changed = self._derived.changed_in(outline, value)
        before = self.seen.get(id(value))
        newer = set(self._set_since(before, found)) if before else set()
        # The others may be derived, and only outdated.
        own = {(path, name) for path, name, _, record in found.attributes if ((id(record),), name) in newer}
        return min(changed.keys() & own or changed.keys(), key=repr, default=((), "an attribute"))

    def _set_since(self, before: _Before, found: walk.Walk) -> list[tuple[Path, str]]:
        """Returns the keys of `by_identity` for the attributes that are new or different."""
        now = self._by_identity(found, before.found)
        then = before.by_identity or self._by_identity(before.found, before.found)
        return [key for key, each in now.items() if not is_same(each, then.get(key, ABSENT))]
