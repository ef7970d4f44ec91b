"""Checks the reference count up to which the compiled modules take a value to be in only one place.

It is a constant: one reference for the container, and one for the variable that holds the value. If another Cython
borrowed that reference, two places would count as one, and a snapshot would silently split a shared object. Further
references would only cost time.
"""

from types import ModuleType, SimpleNamespace
from typing import Any

from .walk_kinds import Kind


def check_margin(walk: ModuleType) -> None:
    """Takes a twin of `walk`. Raises RuntimeError if it misses a list to which only two places refer."""
    part = _outline(walk, Kind.ITEMS, list, None)
    items, rows = walk.Walk(), walk.Walk()
    items.visit_item(part, ("a",), dict.fromkeys("ab", []), "a")  # noqa: RUF024
    rows.visit_rows(part, (), dict.fromkeys("abc", []))  # noqa: RUF024  # the third reference stands for its row
    findings = [items.first, rows.shared]
    for kind, value in _containers():
        found = walk.Walk()
        found.visit(_outline(walk, kind, type(value), part), (), value)
        findings.append(found.shared)
    if not all(findings):
        raise RuntimeError(
            "this build of raftfast miscounts references, so snapshots would lose shared objects: build it with "
            "Cython 3.3, or set RAFTFAST_NO_EXTENSIONS=1"
        )


def _containers() -> list[tuple[Kind, object]]:
    """Returns containers that each have one list twice. No variable refers to these lists."""
    return [
        (Kind.ITEMS, [[]] * 2),
        (Kind.FIXED, ([],) * 2),
        (Kind.DICT, dict.fromkeys("ab", [])),  # noqa: RUF024
        (Kind.KEYED, dict.fromkeys("ab", [])),  # noqa: RUF024
        (Kind.RECORD, SimpleNamespace(dict.fromkeys("ab", []))),  # noqa: RUF024
    ]


def _outline(walk: ModuleType, kind: Kind, cls: type, part: Any) -> Any:
    outline = walk.Outline(kind)
    outline.kind, outline.cls, outline.is_mutable = kind, cls, True
    outline.key = walk.Outline(Kind.SINGLE)
    outline.key.kind, outline.key.cls = Kind.SINGLE, str
    outline.item = part or outline.key
    outline.parts = (outline.item,) * 2
    outline.names = outline.reads = ("a", "b")
    return outline
