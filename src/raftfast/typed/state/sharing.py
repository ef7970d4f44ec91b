"""Finds out whether values of a `LargeDict` share an object with the rest of the state.

A reference count can't tell that, because a reader may hold the object. So it is looked for: first where it was seen
before, and among the newest items. Only if it is in none of those places, each field is searched.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any

from raftfast.typed.details.describing import attributes_of_subclass, base_of
from raftfast.typed.details.outlines import attributes_of, outline_of, part_of
from raftfast.typed.large_dict.row_types import Kept
from raftfast.typed.values import walk
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.shapes import ABSENT, DictLike
from raftfast.typed.values.walk_kinds import Path
from raftfast.version import since

from .plan import Plan


class Sharing:
    """Serves one state. What it remembers changes only the time of an answer."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._places: dict[str, dict[int, Any]] = {}
        """For each field, by the `id` of an object: the key or index of the item that had it at the last search."""
        self._kinds: dict[str, tuple[type, ...]] = {}
        """The classes that the hint of each field names."""

    def shared(self, name: str, keys: list[Any], fields: dict[str, Any], level: int) -> list[Any]:
        """Takes keys of live values in the field `name`. Returns those whose values share something."""
        live = fields[name]._pages.live
        found = walk.Walk()
        for at, value in enumerate(live.values()):
            found.visit(self._plan.large[name].row_format.outline, (at,), value)
        own = found.first.copy()
        classes = self._plan.classes.at(level)
        others = sorted(self._plan.outlines, key=lambda other: _size_of(fields[other]))
        if level < since.WHOLE_DETAILS:  # such a log replays to copies in the fields whose hints lack the class
            wanted = {type(each) for each in classes.reachable([live[key] for key in keys]) if id(each) in own}
            others = [other for other in others if any(self._names(other, each) for each in wanted)]
        for other in others:
            self._visit_items(found, other, fields[other], self._likely(other, fields[other], own), live)
        for other in others:
            if _found_in(found.shared, live).issuperset(keys):
                return keys
            self._search(found, other, fields[other], live, own)
        pairs = found.shared.copy()
        attributes = partial(kept_attributes, self._plan)
        for path, value in beside_the_text(found):
            parts = classes.reachable(value, attributes if level >= since.WHOLE_DETAILS else None)
            places = filter(None, map(found.first.get, map(id, parts)))
            pairs += ((place, place) for place in places if place[0] != path[0])
        shared = _found_in(pairs, live)
        return [key for key in keys if key in shared]

    def _names(self, name: str, kind: type) -> bool:
        if name not in self._kinds:
            shape = self._plan.fields[name].shape
            self._kinds[name] = tuple(kind for each in (shape, *shapes_inside(shape)) for kind in each.kinds)
        return issubclass(kind, self._kinds[name])

    def _likely(self, name: str, field: Any, own: Iterable[int]) -> set[Any]:
        """Returns the keys or indexes of the items that probably have one of some objects."""
        places = self._places.get(name, {})
        steps = {places[each] for each in own if each in places}
        if name in self._plan.large:
            steps.update(field._pages.live)
        elif type(field) in (dict, list):
            steps.update(islice(reversed(_steps_of(field)), 1))
        return steps

    def _visit_items(self, found: walk.Walk, name: str, field: Any, steps: Iterable[Any], live: dict[Any, Any]) -> None:
        """Skips the steps that lead to nothing now, and the values in `live`."""
        outline = part_of(outline_of(self._plan.fields[name].shape), {} if name in self._plan.large else field, None)
        for step in () if outline is None else steps:
            if name not in self._plan.large:
                item = field[step] if type(field) in (dict, list) and step in _steps_of(field) else ABSENT
            elif step in field._pages.live:
                item = ABSENT if field._pages.live is live else field._pages.live[step]
            else:
                item = row.value if isinstance(row := field._pages.row(step), Kept) else ABSENT
            if item is not ABSENT and outline is not None:
                found.visit(outline, (name, step), item)

    def _search(self, found: walk.Walk, name: str, field: Any, live: dict[Any, Any], own: dict[int, Path]) -> None:
        """Walks a whole field, and remembers where its objects are."""
        if name in self._plan.large:
            items = field._pages.kept_values()
            self._visit_items(found, name, field, items | field._pages.live, live)
        else:
            items = field
            found.visit(outline_of(self._plan.fields[name].shape), (name,), field)
        if type(items) in (dict, list):
            ids = {path: each for each, path in own.items()}
            paths = [*found.first.items(), *((ids[first], path) for path, first in found.shared if first in ids)]
            places = self._places[name] = {each: path[1] for each, path in paths if path[0] == name and path[1:]}
            places.update(zip(map(id, items.values() if type(items) is dict else items), _steps_of(items), strict=True))


def kept_attributes(plan: Plan, part: Any) -> Iterable[Any]:
    """Returns the values of the attributes that a snapshot keeps."""
    if (record := plan.classes.record_of(type(part))) is not None:
        return attributes_of(record, part).values()
    return () if base_of(part) in (None, type(part)) else attributes_of_subclass(part).values()


def _steps_of(field: Any) -> Any:
    return field if type(field) is dict else range(len(field))


def _size_of(field: object) -> int:
    return len(field) if isinstance(field, dict | list | DictLike) else 0  # type: ignore[arg-type]


def _found_in(pairs: list[tuple[Path, Path]], live: dict[Any, Any]) -> set[Any]:
    """Returns the keys of the live values into which some paths lead. Such a path begins with the value's position."""
    owners = {path[0] for pair in pairs for path in pair}
    return {key for at, key in enumerate(live) if at in owners}


def beside_the_text(found: walk.Walk) -> Iterator[tuple[Path, Any]]:
    """Yields the values whose parts a walk has not looked at, each with its path."""
    yield from ((path, value) for path, _, value in found.odd)
    yield from ((path, list(container)) for path, _, container in found.keyed)
    yield from ((path, value) for path, _, value, _ in found.attributes)
