"""Finds the values that commands have stored before the state was atomic, and that an atomic command can't take.

An atomic command works on copies. If two places shared an object, a change through one would miss the other.
"""

from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from raftfast.typed.details.derived import LiveRecords
from raftfast.typed.state.nesting import Recursion, recursion_of
from raftfast.typed.state.plan import Plan
from raftfast.typed.state.sharing import beside_the_text, kept_attributes
from raftfast.typed.values import walk
from raftfast.typed.values.shapes import ABSENT, Refused, TooLarge
from raftfast.typed.values.walk_kinds import Path

from .stored import MAX_BYTES, Stored

type Place = tuple[str, Any]
"""A field with the key of a row, or with ABSENT if it is no `LargeDict`."""


class _Object(NamedTuple):
    """A field that may hold a mutable value, or a row that is no text."""

    place: Place
    value: Any
    stored: Stored

    @property
    def step(self) -> str:
        return "" if self.place[1] is ABSENT else "[...]"

    def name_of(self, path: Path) -> str:
        """Names a part. It shows no keys, because the log may get the name."""
        steps = (f".{step}" if isinstance(step, str) else "[...]" for step in self.stored.steps_of(path))
        return self.stored.where + self.step + "".join(steps)


def _objects(plan: Plan, fields: dict[str, Any]) -> Iterator[_Object]:
    records = LiveRecords(plan.derived)
    for name in sorted(plan.outlines):
        if name not in plan.large:
            yield _Object((name, ABSENT), fields[name], Stored(plan, name, records))
        elif kept := fields[name]._pages.kept_values():
            stored = Stored(plan, name, records, plan.large[name].row_format.outline.shape)
            yield from (_Object((name, key), value, stored) for key, value in kept.items())


def shared_places(plan: Plan, fields: dict[str, Any]) -> dict[Place, str]:
    """Returns the places that share a mutable object, each with a text that names two parts which do."""
    objects = list(_objects(plan, fields))
    found = walk.Walk()
    unwalked: list[tuple[Path, Any]] = []
    for at, each in enumerate(objects):
        if _is_walkable(each):
            found.visit(each.stored.outline, (at,), each.value)
        else:
            unwalked.append(((at,), each.value))
    pairs = [(first, further) for further, first in found.shared]
    for path, value in (*beside_the_text(found), *unwalked):
        parts = plan.classes.reachable(value, partial(kept_attributes, plan))
        pairs += ((first, path) for first in filter(None, map(found.first.get, map(id, parts))) if first[0] != path[0])
    shared: dict[Place, str] = {}
    for pair in pairs:
        if any(objects[path[0]].place not in shared for path in pair):
            text = " and ".join(objects[path[0]].name_of(path[1:]) for path in pair)
            for path in pair:
                shared.setdefault(objects[path[0]].place, f"{text} are the same object")
    return shared


def _is_walkable(each: _Object) -> bool:
    """Returns False if a walk might not end."""
    stored = each.stored
    if recursion_of(stored.outline) is not Recursion.HIDDEN:
        return True
    try:
        return len(stored.codec.encode(each.value, stored.depth, MAX_BYTES)) <= MAX_BYTES
    except Refused, TooLarge:
        return False


def refused_values(plan: Plan, fields: dict[str, Any]) -> list[str]:
    """Returns for each field the error of its first value that a command can't keep, and the number of such rows."""
    errors: dict[str, list[Exception]] = {}
    for each in _objects(plan, fields):
        try:
            each.stored.text_of_stored(each.value)
        except Refused as refused:
            errors.setdefault(each.place[0], []).append(each.stored.error(refused, each.step, shows_keys=False))
    return [f"{first} (and {len(more):,} more rows)" if more else str(first) for first, *more in errors.values()]
