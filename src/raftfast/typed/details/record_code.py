"""Runs code such as `__post_init__` for records whose parts are complete, without letting it change those parts."""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from raftfast.typed.values.records import RecordShape, run_or_warn
from raftfast.typed.values.shapes import ABSENT
from raftfast.typed.values.walk_kinds import SCALARS

from .classes import Classes
from .describing import base_of
from .linking import refill


class RecordCode:
    """Serves values that nobody else reads yet. Call `undo` before you change one, and at the end."""

    def __init__(self, classes: Classes, on_record: Callable[[RecordShape, Any], None]) -> None:
        """`on_record` sees each record before code may change it."""
        self._classes = classes
        self._on_record = on_record
        self._undo: dict[int, tuple[Callable[[], object], list[Any], bool]] = {}
        """By `id`, the result of `_undoing` for each value that the code may have changed."""

    def run_linked(self, records: list[Any]) -> None:
        """Runs the code of records that refer to each other. That of a child may need its parent's, or the reverse."""
        while records:
            failed = []
            for record in records:
                try:
                    self.run(record, warns=False)
                except Exception:  # it runs again
                    failed.append(record)
            if len(failed) == len(records):
                break
            records = failed[::-1]
        for record in records:
            self.run(record)

    def run(self, record: Any, *, warns: bool = True) -> None:
        """Runs the code that gives a record its attributes, and undoes what that does to the fields.

        All records may lead to each other. So the parts of those that an earlier call has met wait for `undo`.
        """
        shape: Any = self._classes.record_of(type(record))
        steps = {}
        left = [record]
        while left:
            value = left.pop()
            if type(value) not in SCALARS and id(value) not in steps:
                is_new = id(value) not in self._undo
                if is_new:
                    self._undo[id(value)] = self._undoing(value)
                steps[id(value)], parts, is_record = self._undo[id(value)]
                if is_new or value is record or not is_record:
                    left += parts
        derive = partial(shape.adapter.derive, record, shape.adapter.values(record))
        try:
            run_or_warn(shape.name, derive) if warns else derive()
        finally:
            for step in steps.values():
                step()

    def undo(self, values: Iterable[Any] | None = None) -> None:
        """Gives these values their parts again, by default all. They may be changed from then on."""
        for key in list(self._undo) if values is None else map(id, values):
            if key in self._undo:
                self._undo.pop(key)[0]()

    def _undoing(self, value: Any) -> tuple[Callable[[], object], list[Any], bool]:
        """Returns a function that gives a value its present parts again, those parts, and whether it is a record."""
        if (shape := self._classes.record_of(type(value))) is not None:
            fields = shape.adapter.values(value)
            self._on_record(shape, value)
            is_whole = all(each is not ABSENT for each in fields.values())
            return partial(shape.adapter.fill, value, fields) if is_whole else lambda: value, [*fields.values()], True
        base = base_of(value)
        if base is dict:
            return partial(refill, value, dict, dict(value)), [*dict.keys(value), *dict.values(value)], False
        if base in (list, set, deque):
            content = set(value) if base is set else list(value)  # a set keeps the hashes
            return partial(refill, value, base, content), list(content), False
        if base is frozendict:
            return lambda: value, [*frozendict.keys(value), *frozendict.values(value)], False
        return lambda: value, list(value) if base in (tuple, frozenset) else [], False
