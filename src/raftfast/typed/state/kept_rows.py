"""Decides which values of a `LargeDict` stay objects when a command ends, because their text would lose something.

A reference count differs between members, because a reader or a snapshot may hold a value. So it may decide only where
a copy could not be told from the object. A copy can be told if it converts a value, derives another attribute, or drops
a cache. Then a search of the state decides.

Each member makes a text of such a value again in its own time, once a copy can't be told from it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from inspect import getattr_static
from typing import Any, TypeAlias

from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.large_dict.references import deep_copy, held_parts
from raftfast.typed.large_dict.row_types import Kept
from raftfast.typed.values import walk
from raftfast.typed.values.derived import LiveRecords
from raftfast.typed.values.losses import other_attributes, shapes_inside
from raftfast.typed.values.outlines import attributes_of, outline_of
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.shapes import DictLike
from raftfast.typed.values.singles import names_of_class
from raftfast.typed.values.walk_kinds import Kind, Path

from .copies import plain_copy
from .plan import Plan

_RowPages: TypeAlias = RowPages[Any, Any]

_REVIEWS_PER_NEW_ROW = 2
"""So the rows that stay objects without need are at most as many as the others."""

_MAX_FREE_REVIEWS = 16
"""After each review that has made a text, a command does another one, up to so many."""


class _Verdict(Enum):
    TEXT = auto()
    OBJECT = auto()
    OBJECT_IF_SHARED = auto()


class KeptRows:
    """Serves one state."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._outlines = {name: form.row_format.outline for name, form in plan.large.items()}
        self._records = LiveRecords(plan.derived)
        self._are_plain = walk.Walk().are_plain
        self.seen = self._records.seen
        """Is true if a command has used a record with attributes that are no fields. `decide` must then follow."""
        self.on_live: dict[str, Callable[[Any, bool], None]] = {}
        """For each field whose records have code of their own, the function that must see each live value first."""
        for name, form in plan.large.items():
            remember = partial(self._records.remember, self._outlines[name])
            if caches := {each.kind: names for each in form.builder.records if (names := _cached_names(each))}:
                self.on_live[name] = partial(self._drop_caches, caches, remember)
            elif any(each.adapter.derive for each in form.builder.records):
                self.on_live[name] = remember

    def _drop_caches(
        self, caches: dict[type, list[str]], remember: Callable[[Any, bool], None], value: Any, is_decoded: bool
    ) -> None:
        """A member that has restored an object lacks its cached properties. So a command finds them on no member."""
        for each in () if is_decoded else self._plan.classes.reachable(value):
            for name in caches.get(type(each), ()):
                vars(each).pop(name, None)
        remember(value, is_decoded)

    def decide(self, fields: dict[str, Any], is_review_due: bool) -> dict[str, set[Any]]:
        """Ends a command. Returns by field the keys of the live values that stay objects.

        It also makes kept values live that can be texts again.
        """
        dicts: dict[str, _RowPages] = {}
        changed: dict[str, set[Any]] = {}
        try:
            for name in self._outlines:
                if (pages := fields[name]._pages).keeps_objects:
                    dicts[name], changed[name] = pages, self._with_changed_attributes(name, pages)
        finally:
            self.seen.clear()  # first, because it refers to the values
        for name, pages in dicts.items():
            if is_review_due or changed[name] or not self._are_plain(self._outlines[name], pages.live, True):
                break
        else:
            return {}  # the usual command
        kept = {name: self._to_keep(name, pages, changed[name], fields) for name, pages in dicts.items()}
        for name, pages in dicts.items():
            new = sum(not isinstance(pages.row(key), Kept) for key in kept[name])
            self._review(name, pages, _REVIEWS_PER_NEW_ROW * new + is_review_due)
        return kept

    def _with_changed_attributes(self, name: str, pages: _RowPages) -> set[Any]:
        return {key for key, value in pages.live.items() if self._records.has_changed(self._outlines[name], value)}

    def _to_keep(self, name: str, pages: _RowPages, changed: set[Any], fields: dict[str, Any]) -> set[Any]:
        verdicts = {key: self._verdict(name, pages, key, key in changed) for key in pages.live}
        unsure = [key for key, verdict in verdicts.items() if verdict is _Verdict.OBJECT_IF_SHARED]
        kept = {key for key, verdict in verdicts.items() if verdict is _Verdict.OBJECT}
        return kept.union(self._shared(name, unsure, pages.live, fields)) if unsure else kept

    def _verdict(self, name: str, pages: _RowPages, key: Any, has_changed: bool) -> _Verdict:
        """Judges a live value. No variable may refer to a part of it while its references are counted."""
        found = walk.Walk()
        found.visit_item(self._outlines[name], (name,), pages.live, key)
        if not (found.first or found.odd or found.keyed or has_changed):
            return _Verdict.TEXT
        is_valid = pages.can_write(pages.live[key])
        if not self._plan.constants.by_id.keys().isdisjoint(found.first):  # a later command must not change a constant
            if is_valid:
                pages.live[key] = self._plan.constants.replace_in(self._outlines[name], pages.live[key], plain_copy)
            else:
                pages.live[key] = deep_copy(pages.live[key], pages.row_format.opened)
            found = walk.Walk()
            found.visit_item(self._outlines[name], (name,), pages.live, key)
        if has_changed or found.shared or not is_valid or _has_special_container(found):
            return _Verdict.OBJECT
        doubtful = set(found.first)
        is_converted = bool(found.odd or found.keyed)
        has_attributes = bool(found.attributes)
        del found
        known = 1 + _is_row_of(pages.row(key), pages.live[key])
        if not doubtful or doubtful.isdisjoint(held_parts(pages.live, key, known, pages.row_format.opened)):
            return _Verdict.TEXT
        is_stale = has_attributes and self._plan.derived.changed_in(self._outlines[name], pages.live[key])[1]
        # Without a node, a test gets the values themselves, and may still hold one.
        can_be_told = pages.is_detached or is_converted or is_stale or self._has_cache(pages.live[key])
        return _Verdict.OBJECT_IF_SHARED if can_be_told else _Verdict.OBJECT

    def _has_cache(self, value: Any) -> bool:
        """Returns whether a record in a value has an attribute that no snapshot keeps."""
        for each in self._plan.classes.reachable(value):
            if (shape := self._plan.classes.record_of(type(each))) is not None:
                names = {*getattr(each, "__dict__", ()), *other_attributes(each, shape.fields)}
                if names - shape.fields.keys() - attributes_of(shape, each).keys():
                    return True
        return False

    def _shared(self, name: str, keys: list[Any], live: dict[Any, Any], fields: dict[str, Any]) -> list[Any]:
        """Returns the keys whose values share something with the state. It searches each field that could hold that."""
        found = walk.Walk()
        for at, value in enumerate(live.values()):
            found.visit(self._outlines[name], (at,), value)
        parts = self._plan.classes.reachable([live[key] for key in keys])
        wanted = {type(each) for each in parts if id(each) in found.first}
        for other in sorted(self._plan.fields, key=lambda each: _size_of(fields[each])):
            if _found_in(found.shared, live).issuperset(keys):
                return keys
            form = self._plan.fields[other]
            held = tuple(kind for each in (form.shape, *shapes_inside(form.shape)) for kind in each.kinds)
            if not any(issubclass(each, held) for each in wanted):
                continue
            if other not in self._outlines:
                found.visit(outline_of(form.shape), (other,), fields[other])
                continue
            pages = fields[other]._pages
            for key, value in (pages.kept_values() | pages.live).items():
                if other != name or key not in live:
                    found.visit(self._outlines[other], (other,), value)
        pairs = found.shared.copy()
        for path, value in _beside_the_text(found):
            places = filter(None, map(found.first.get, map(id, self._plan.classes.reachable(value))))
            pairs += ((place, place) for place in places if place[0] != path[0])
        shared = _found_in(pairs, live)
        return [key for key in keys if key in shared]

    def _review(self, name: str, pages: _RowPages, count: int) -> None:
        """Tests about so many kept rows in turn, and makes those live that their text would give back."""
        free = _MAX_FREE_REVIEWS
        for key in pages.kept_keys_in_turn() if count else ():
            values = {key: pages.row(key).value}  # type: ignore[union-attr]
            if key not in pages.live and self._can_be_text(name, pages, values, key):
                pages.live.update(values)
                count += free > 0
                free -= 1
            if not (count := count - 1):
                return

    def _can_be_text(self, name: str, pages: _RowPages, values: dict[Any, Any], key: Any) -> bool:
        """Takes the value of a kept row. Only that row and `values` may refer to it, unless it is in use."""
        found = walk.Walk()
        found.visit(self._outlines[name], (name,), values[key])
        if found.odd or found.keyed or found.shared:
            return False
        doubtful, has_attributes = set(found.first), bool(found.attributes)
        del found
        return (
            doubtful.isdisjoint(held_parts(values, key, 2, pages.row_format.opened))
            and pages.can_write(values[key])
            and not (has_attributes and self._plan.derived.changed_in(self._outlines[name], values[key])[1])
        )


def cause_of(plan: Plan, name: str, pages: _RowPages, value: Any) -> str:
    """Returns why a value of a `LargeDict` is an object, and what helps."""
    outline = plan.large[name].row_format.outline
    found = walk.Walk()
    found.visit(outline, (), value)
    if not pages.can_write(value):
        return "a value of a wrong type; correct it, or the hint"
    if _has_special_container(found):
        return "a subclass of a container, or a mutable key; use the class that the hint names"
    if found.attributes and plan.derived.changed_in(outline, value)[1]:
        return "an attribute that is no field; make it a field or a property"
    return "an object that is in another place too; store a deep copy, or only its key"


def _cached_names(record: RecordShape) -> list[str]:
    """Returns the names under which descriptors such as `cached_property` may keep a value in a record."""
    usual, _ = names_of_class(record)
    parts = {name: getattr_static(record.kind, name) for name in (usual or set()) - record.fields.keys()}
    return [name for name, part in parts.items() if name[:2] != "__" and "cached" in type(part).__name__.lower()]


def _size_of(field: object) -> int:
    return len(field) if isinstance(field, dict | list | DictLike) else 0  # type: ignore[arg-type]


def _found_in(pairs: list[tuple[Path, Path]], live: dict[Any, Any]) -> set[Any]:
    """Returns the keys of the live values into which some paths lead. Such a path begins with the value's position."""
    owners = {path[0] for pair in pairs for path in pair}
    return {key for at, key in enumerate(live) if at in owners}


def _is_row_of(row: object, value: object) -> bool:
    return isinstance(row, Kept) and row.value is value


def _has_special_container(found: walk.Walk) -> bool:
    """Returns whether a walk has found a container that would not act as its copy does."""
    has_subclass = any(isinstance(value, dict | list | set | deque) for _, _, value in found.odd)
    return has_subclass or any(_has_mutable_key(outline, each) for _, outline, each in found.keyed)


def _has_mutable_key(outline: walk.Outline, container: Any) -> bool:
    inner = outline.key if outline.kind == Kind.DICT else outline.item
    found = walk.Walk()
    return any(found.visit(inner, (), key) for key in container) or bool(found.attributes)


def _beside_the_text(found: walk.Walk) -> Iterable[tuple[tuple[Any, ...], Any]]:
    """Yields the values whose parts a walk has not looked at, each with its path."""
    yield from ((path, value) for path, _, value in found.odd)
    yield from ((path, list(container)) for path, _, container in found.keyed)
    yield from ((path, value) for path, _, value, _ in found.attributes)
