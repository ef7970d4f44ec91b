"""Says why values of a `LargeDict` stay objects, and warns if many do."""

from collections import Counter, deque
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

from raftfast.typed.details.outlines import possible
from raftfast.typed.large_dict.pages import RowPages
from raftfast.typed.values import walk
from raftfast.typed.values.walk_kinds import Kind, Path

from .nesting import is_tree
from .plan import Plan

MANY_ROWS = 100
"""So many objects in one field get a warning. A few, such as the last order, cost nothing."""

_SAMPLED_ROWS = 20

listeners: list[Callable[[str], None]] = []
"""Each gets a text about the first such value in each field of each state. A test seldom has `MANY_ROWS`."""


class KeptWatch:
    """Serves one field of one state."""

    def __init__(self, plan: Plan, name: str) -> None:
        self._plan = plan
        self._name = name
        self._uncounted = 1
        """After so many new objects, the field may have `MANY_ROWS`. A restore may have brought some."""
        self._is_first = True

    def note(self, pages: RowPages[Any, Any], kept: Collection[Any], new: int) -> None:
        """Takes the keys of the live values that stay objects, and the number of those that were none before."""
        self._uncounted -= new
        if self._uncounted > 0:
            return
        plan, field = self._plan, f"{self._plan.name}.{self._name}"
        values = {key: each for key, each in pages.kept_values().items() if key not in pages.live}
        values |= {key: pages.live[key] for key in kept}
        is_many = len(values) >= MANY_ROWS
        self._uncounted = 1 << 62 if is_many else MANY_ROWS - len(values)
        is_heard, self._is_first = self._is_first and bool(listeners), False
        if not (is_many or is_heard):
            return
        try:
            cause = usual_cause(plan, self._name, pages, values.values())
        except Exception as error:  # such as that of a property; the command must not fail on this member alone
            cause = f"a record whose code raises {type(error).__name__}"
        for listener in listeners.copy() if is_heard else ():
            listener(f"a value of {field} stays an object, which is slow if many do. It has {cause}")
        if is_many:
            plan.warn(
                (plan, self._name, KeptWatch),
                f"{len(values):,} values of {field} stay objects, which makes commands, snapshots and restarts slow. "
                f"Most have {cause}; see docs/objects.md",
            )


def usual_cause(plan: Plan, name: str, pages: RowPages[Any, Any], values: Collection[Any]) -> str:
    """Returns why most of these values of a `LargeDict` are objects, in which part, and what helps."""
    sample = islice(values, 0, None, 1 + len(values) // _SAMPLED_ROWS)
    ((cause, _),) = Counter(_cause_of(plan, name, pages, value) for value in sample).most_common(1)
    return cause


def _cause_of(plan: Plan, name: str, pages: RowPages[Any, Any], value: Any) -> str:
    form = plan.large[name]
    outline = form.row_format.outline
    found = walk.Walk(stops_early=True)
    found.visit(outline, (), value)

    def at(path: Path, attribute: str = "") -> str:
        fields = {field for record in form.builder.records for field in record.fields}
        # Other steps are keys, which a log must not show.
        return f"at {name}[...]{''.join(f'.{step}' if step in fields else '[...]' for step in path)}{attribute}"

    for path, hint, odd in found.odd:
        if any(each.kind == Kind.RECORD and isinstance(odd, each.cls) for each in possible(hint)):
            return f"a subclass of a record {at(path)}; name each class in the hint, as in `Cat | Dog`"
    if is_tree(outline.shape, value):
        if not pages.can_write(value):
            return f"a value of a wrong type {at(found.odd[0][0] if found.odd else ())}; correct it, or the hint"
        if (special := special_container(found)) is not None:
            return f"a subclass of a container, or a mutable key, {at(special)}; use the class that the hint names"
        for path, attribute in plan.derived.changed_in(outline, value)[1] if found.attributes else ():
            return f"an attribute that is no field {at(path, f'.{attribute}')}; make it a field or a property"
    inner = min(filter(None, found.first.values()), key=len, default=())
    return f"an object that is in another place too {at(inner)}; store a deep copy, an immutable value, or only a key"


def special_container(found: walk.Walk) -> Path | None:
    """Returns the path of a container that a walk has found, and that would not act as its copy does."""
    for path, _, value in found.odd:
        if isinstance(value, dict | list | set | deque):
            return path
    return next((path for path, outline, each in found.keyed if _has_mutable_key(outline, each)), None)


def _has_mutable_key(outline: walk.Outline, container: Any) -> bool:
    inner = outline.key if outline.kind == Kind.DICT else outline.item
    found = walk.Walk()
    return any(found.visit(inner, (), key) for key in container) or bool(found.attributes)
