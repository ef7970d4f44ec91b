"""Decides which values of a `LargeDict` stay objects when a command ends, because their text would lose something.

A reference count differs between members, because a reader or a snapshot may hold a value. So it may decide only where
a copy could not be told from the object. A copy can be told if it converts a value, or runs `__post_init__` again.
Otherwise a search of the state decides.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, TypeAlias

from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.values import walk
from raftfast.typed.values.derived import LiveRecords
from raftfast.typed.values.losses import shapes_inside
from raftfast.typed.values.outlines import outline_of
from raftfast.typed.values.walk_kinds import Kind

from .plan import Plan

__all__ = ["KeptRows"]

_RowPages: TypeAlias = RowPages[Any, Any]

_MIN_KEPT = 64
"""A `LargeDict` tries to write its kept values when it has this many more than twice as many as after the last try."""


class KeptRows:
    """Serves one state."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._are_plain = walk.Walk().are_plain
        self._outlines = {name: outline_of(form.shape.item) for name, form in plan.large.items()}
        self._records = LiveRecords(plan.derived)
        self.on_live = {
            name: partial(self._records.remember, self._outlines[name])
            for name, form in plan.large.items()
            if any(each.adapter.derive for each in form.builder.records)
        }
        """For each field whose records have code of their own, the function that must see each live value first."""

    def close(self, name: str, fields: dict[str, Any]) -> None:
        """Ends a command for one field."""
        pages: _RowPages = fields[name]._pages
        if self._are_plain(self._outlines[name], pages.live):
            pages.close()
            return
        live = pages.live.copy()
        pages.close()
        keys = [key for key in live if isinstance(pages.row(key), bytes)]  # a wrong value is an object anyway
        changed = [key for key in keys if self._records.has_changed(self._outlines[name], live[key])]
        self._records.forget(live.values())
        kept = self._to_keep(name, live, keys, set(changed), fields)
        pages.keep({key: live[key] for key in kept})
        del live
        if len(pages.kept) > 2 * pages.settled + _MIN_KEPT:
            self._settle(name, pages, fields)

    def end(self) -> None:
        """Ends a command, once all fields are closed."""
        self._records.forget()

    def _to_keep(
        self, name: str, live: dict[Any, Any], keys: list[Any], changed: set[Any], fields: dict[str, Any]
    ) -> list[Any]:
        kept = []
        unsure: list[Any] = []
        for key in keys:
            found = walk.Walk()
            found.visit_item(self._outlines[name], (name,), live, key)
            if not self._plan.constants.by_id.keys().isdisjoint(found.first):
                continue
            has_subclass = any(isinstance(value, dict | list | set) for _, _, value in found.odd)
            has_mutable_key = any(_has_mutable_key(outline, each) for _, outline, each in found.keyed)
            if key in changed or found.shared or has_subclass or has_mutable_key:
                kept.append(key)
            elif found.first:
                (unsure if found.odd or found.keyed or name in self.on_live else kept).append(key)
        return kept + self._shared(name, unsure, live, fields)

    def _shared(self, name: str, keys: list[Any], live: dict[Any, Any], fields: dict[str, Any]) -> list[Any]:
        """Returns the keys whose values share something with the state. It searches each field that could hold that."""
        if not keys:
            return []
        found = walk.Walk()
        for at, value in enumerate(live.values()):
            found.visit(self._outlines[name], (at,), value)
        parts = self._plan.classes.reachable([live[key] for key in keys])
        wanted = {type(each) for each in parts if id(each) in found.first}
        for other, form in self._plan.fields.items():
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
        owners = {path[0] for pair in found.shared for path in pair}
        for path, value in _beside_the_text(found):
            places = filter(None, map(found.first.get, map(id, self._plan.classes.reachable(value))))
            owners.update(place[0] for place in places if place[0] != path[0])
        shared = {key for at, key in enumerate(live) if at in owners}
        return [key for key in keys if key in shared]

    def _settle(self, name: str, pages: _RowPages, fields: dict[str, Any]) -> None:
        """Writes the kept values that their text gives back by now. Each member may do that at another time."""
        outline = self._outlines[name]
        rows = {key: row for key in pages.kept if (row := pages.row(key)) and not isinstance(row, bytes)}
        exact = []
        for key, row in rows.items():
            found = walk.Walk()
            found.visit_item(outline, (name,), {key: row.value}, key)
            if row.head and not (found.odd or found.keyed or found.shared):
                exact.append(key)
        exact = [key for key in exact if not self._plan.derived.changed_in(outline, rows[key].value)[1]]
        shared = set(self._shared(name, exact, {key: row.value for key, row in rows.items()}, fields))
        pages.live.update((key, rows.pop(key).value) for key in exact if key not in shared)
        pages.close()
        pages.kept = set(rows)
        pages.settled = len(rows)


def _has_mutable_key(outline: walk.Outline, container: Any) -> bool:
    inner = outline.key if outline.kind == Kind.DICT else outline.item
    found = walk.Walk()
    return any(found.visit(inner, (), key) for key in container) or bool(found.attributes)


def _beside_the_text(found: walk.Walk) -> Iterable[tuple[tuple[Any, ...], Any]]:
    """Yields the values whose parts a walk has not looked at, each with its path."""
    yield from ((path, value) for path, _, value in found.odd)
    yield from ((path, list(container)) for path, _, container in found.keyed)
    yield from ((path, value) for path, _, value, _ in found.attributes)
