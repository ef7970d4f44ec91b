"""Decides which values of a `LargeDict` stay objects when a command ends, because their text would lose something.

A reference count differs between members, because a reader or a snapshot may hold a value. So it may decide only where
a copy could not be told from the object. A copy can be told if it converts a value, derives another attribute, or drops
a cache. Then `sharing` decides. From `since.CONVERTED_ROWS` on, the value's own fields are converted in any case.

Each member makes a text of such a value again in its own time, once a copy can't be told from it.
"""

from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any

from raftfast.typed.details.derived import Derived, LiveRecords
from raftfast.typed.details.outlines import outline_at
from raftfast.typed.details.sieve import is_left_out
from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.large_dict.references import deep_copy, held_parts, parts_of
from raftfast.typed.large_dict.row_types import Kept
from raftfast.typed.values import walk
from raftfast.typed.values.shapes import Refused
from raftfast.typed.values.walk_kinds import Kind
from raftfast.version import since

from .caches import Caches
from .copies import copy_of_constant, plain_copy
from .hinted_types import converted
from .inspection import Inspection
from .kept_causes import KeptWatch, special_container
from .nesting import Recursion, is_tree, recursion_of
from .plan import ClusterSchema, Plan
from .sharing import Sharing

type _RowPages = RowPages[Any, Any]

_MAX_FREE_REVIEWS = 16
"""After each review that has made a text, a command does another one, up to so many."""


class _Verdict(Enum):
    TEXT = auto()
    OBJECT = auto()
    OBJECT_IF_SHARED = auto()


_TEXT, _OBJECT, _OBJECT_IF_SHARED = _Verdict


class KeptRows:
    """Serves one state."""

    def __init__(self, plan: Plan, schema: ClusterSchema) -> None:
        self._plan = plan
        self._schema = schema
        self._sharing = Sharing(plan)
        self._watches = {name: KeptWatch(plan, name) for name in plan.large}
        self._caches = Caches(plan.classes, (each for form in plan.large.values() for each in form.builder.records))
        self._outlines = {name: form.row_format.outline for name, form in plan.large.items()}
        self._derived = Derived(plan.classes, plan.constants.by_id, lambda: schema.level)
        self._records = LiveRecords(self._derived)
        self._are_plain = walk.Walk().are_plain
        self._recursion = {name: recursion_of(outline) for name, outline in self._outlines.items()}
        self.seen = self._records.seen
        """Is true if a command has used a record with attributes that are no fields. `decide` must then follow."""
        self.on_live: dict[str, Callable[[Any, bool], None]] = {}
        """For each field whose records have code of their own, the function that must see each live value first."""
        for name, form in plan.large.items():
            remember = partial(self._records.remember, self._outlines[name])
            if self._recursion[name] is not Recursion.NONE:
                remember = partial(self._unless_swollen, name, remember)
            if any(map(self._caches.has_properties, form.builder.records)):
                self.on_live[name] = partial(self._drop_caches, remember)
            elif any(each.adapter.derive for each in form.builder.records):
                self.on_live[name] = remember

    def is_swollen(self, name: str, value: Any) -> bool:
        """Returns whether the text of a value would be exponential or endless. It stays an object on all members."""
        is_tested = self._recursion[name] is not Recursion.NONE and self._schema.level >= since.LINKED_RECORDS
        return is_tested and is_left_out(self._plan.large[name].shape, value)

    def _unless_swollen(self, name: str, remember: Callable[[Any, bool], None], value: Any, is_decoded: bool) -> None:
        if is_decoded or not self.is_swollen(name, value):
            remember(value, is_decoded)

    def _drop_caches(self, remember: Callable[[Any, bool], None], value: Any, is_decoded: bool) -> None:
        """A member that has restored an object lacks its cached properties. So a command finds them on no member."""
        if not is_decoded:
            self._caches.drop_properties(value, self._schema.level)
        remember(value, is_decoded)

    def decide(self, fields: dict[str, Any], is_review_due: bool) -> dict[str, set[Any]]:
        """Ends a command. Returns by field the keys of the live values that stay objects.

        It also makes kept values live that can be texts again.
        """
        changed: dict[str, set[Any]] | None = None
        if self.seen:
            try:
                changed = {name: self._with_changed_attributes(name, fields[name]._pages) for name in self._outlines}
            finally:
                self.seen.clear()  # first, because it refers to the values
            if not (is_review_due or any(changed.values()) or self._has_doubt(fields)):
                return {}  # the usual command
        kept = {}
        for name in self._outlines:
            if (pages := fields[name]._pages).keeps_objects:
                kept[name] = self._to_keep(name, pages, None if changed is None else changed[name], fields)
        for name, keys in kept.items():
            pages = fields[name]._pages
            new = 0
            for key in keys:
                new += type(pages.row(key)) is not Kept
            if new:
                self._watches[name].note(pages, keys, new)
            if new or is_review_due:  # so the rows that stay objects without need are about as many as the others
                self._review(name, pages, new + is_review_due)
        return kept

    def _has_doubt(self, fields: dict[str, Any]) -> bool:
        for name, outline in self._outlines.items():
            if not self._are_plain(outline, fields[name]._pages.live, True):
                return True
        return False

    def _with_changed_attributes(self, name: str, pages: _RowPages) -> set[Any]:
        return {key for key, value in pages.live.items() if self._has_changed(name, self._outlines[name], value)}

    def _has_changed(self, name: str, outline: walk.Outline, value: Any) -> bool:
        """A swollen value counts as changed, because it has no copy to compare with."""
        return self.is_swollen(name, value) or self._records.has_changed(outline, value)

    def _to_keep(self, name: str, pages: _RowPages, changed: set[Any] | None, fields: dict[str, Any]) -> set[Any]:
        kept, unsure = set(), []
        for key in pages.live:
            verdict = self._verdict(name, pages, key, None if changed is None else key in changed)
            if verdict is _OBJECT:
                kept.add(key)
            elif verdict is _OBJECT_IF_SHARED:
                unsure.append(key)
        return kept.union(self._sharing.shared(name, unsure, fields, self._schema.level)) if unsure else kept

    def _verdict(self, name: str, pages: _RowPages, key: Any, has_changed: bool | None) -> _Verdict:
        """Judges a live value. No variable may refer to a part of it while its references are counted.

        `has_changed` tells whether a command has set an attribute. It is None if that is still unknown.
        """
        outline, live = self._outlines[name], pages.live
        if self._recursion[name] is Recursion.HIDDEN and self.is_swollen(name, live[key]):  # no walk would end
            if not self._plan.constants.by_id.keys().isdisjoint(parts_of([live[key]], pages.row_format.opened)[0]):
                live[key] = self._without_constants(pages, live[key])
            return _OBJECT
        if self._schema.level < since.MUTABLE_ATTRS:
            outline = outline_at(outline.shape, self._schema.level)
        found = walk.Walk()
        found.visit_item(outline, (name,), live, key)
        if has_changed is None and found.attributes:
            del found
            return self._verdict(name, pages, key, self._has_changed(name, outline, live[key]))
        if not (found.first or found.odd or found.keyed or has_changed):
            return _TEXT
        if not self._plan.constants.by_id.keys().isdisjoint(found.first):  # a later command must not change a constant
            live[key] = self._without_constants(pages, live[key])
            found = walk.Walk()
            found.visit_item(outline, (name,), live, key)
        if has_changed or found.shared or ((found.odd or found.keyed) and special_container(found) is not None):
            return _OBJECT
        if found.odd and found.first and self._schema.level >= since.CONVERTED_ROWS and pages.can_write(live[key]):
            own = [path[1:] for path, each, _ in found.odd if len(path) == 2 and each.kind < Kind.CLOSED]
            found = walk.Walk()
            live[key] = converted(outline, live[key], own) if own else live[key]
            found.visit_item(outline, (name,), live, key)
        has_attributes, is_row = bool(found.attributes), _is_row_of(pages.row(key), live[key])
        # Without a node, a test gets the values themselves, and may still hold one.
        can_be_told = pages.is_detached or bool(found.odd or found.keyed) or self._caches.are_in(live[key])
        if len(found.first) > is_row and not (can_be_told or has_attributes):
            return _OBJECT  # a part has a second reference, which no attribute of the value can be
        if not pages.can_write(live[key]):
            return _OBJECT
        doubtful = set(found.first)
        del found
        if not doubtful or doubtful.isdisjoint(held_parts(live, key, 1 + is_row, pages.row_format.opened)):
            return _TEXT
        if can_be_told or (has_attributes and self._derived.changed_in(outline, live[key])[1]):
            return _OBJECT_IF_SHARED
        return _OBJECT

    def _without_constants(self, pages: _RowPages, value: Any) -> Any:
        outline, keeps_details = pages.row_format.outline, self._schema.level >= since.ASSIGNED_DETAILS
        plan = self._plan.at(self._schema.level)
        copy = partial(copy_of_constant, plan) if keeps_details else plain_copy
        if (not keeps_details or is_tree(outline.shape, value)) and pages.can_write(value):
            return self._plan.constants.replace_in(outline, value, copy)
        if keeps_details:
            with suppress(Refused):  # no hint leads to the constants in a value of a wrong type
                return Inspection(plan, copy, outline.shape, value, None, converts=False).finish()
        return deep_copy(value, pages.row_format.opened)

    def _review(self, name: str, pages: _RowPages, count: int) -> None:
        """Tests about so many kept rows in turn, and makes those live that their text would give back."""
        free = _MAX_FREE_REVIEWS
        for key in pages.kept_keys_in_turn():
            values = {key: pages.row(key).value}  # type: ignore[union-attr]
            if key not in pages.live and self._can_be_text(name, pages, values, key):
                pages.live.update(values)
                count += free > 0
                free -= 1
            if not (count := count - 1):
                return

    def _can_be_text(self, name: str, pages: _RowPages, values: dict[Any, Any], key: Any) -> bool:
        """Takes the value of a kept row. Only that row and `values` may refer to it, unless it is in use."""
        if self.is_swollen(name, values[key]):
            return False
        found = walk.Walk()
        found.visit(self._outlines[name], (name,), values[key])
        if found.odd or found.keyed or found.shared:
            return False
        if len(found.first) > 1 and not (found.attributes or self._caches.are_in(values[key])):
            return False  # a part has a second reference, which no attribute of the value can be
        doubtful, has_attributes = set(found.first), bool(found.attributes)
        del found
        return (
            doubtful.isdisjoint(held_parts(values, key, 2, pages.row_format.opened))
            and pages.can_write(values[key])
            and not (has_attributes and self._derived.changed_in(self._outlines[name], values[key])[1])
        )


def _is_row_of(row: object, value: object) -> bool:
    return isinstance(row, Kept) and row.value is value
