"""Decides which attributes of a record the end of an atomic command must not drop."""

from typing import Any

from raftfast.typed.details.derived import Attributes, Derived
from raftfast.typed.details.describing import NO_DATA
from raftfast.typed.state.plan import Plan
from raftfast.typed.values import walk
from raftfast.typed.values.undeclared import ClassCode, code_of
from raftfast.typed.values.walk_kinds import Path


class CommandAttributes(Derived):
    """Also counts an attribute of an unsupported type, of which it compares only the class.

    So a lock from `__post_init__` is the same in each copy, and one from a command is not.
    """

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan.classes, plan.constants.by_id)
        records = (each for form in plan.fields.values() for each in form.builder.records)
        self._fields = {each.kind: frozenset(each.adapter.names) for each in records}
        self._renewed: dict[tuple[type, str], bool] = {}

    def of(self, found: walk.Walk, places: dict[int, Path], *, step: int = 1) -> Attributes:
        attributes = super().of(found, places, step=step)
        for path, name, value, record in found.attributes:
            if attributes[path, name] is NO_DATA and not self._is_renewed(type(record), name):
                attributes[path, name] = type(value)
        return attributes

    def _code_of(self, kind: Any) -> ClassCode:
        return code_of(kind, self._fields[kind])

    def _is_renewed(self, kind: type, name: str) -> bool:
        if (kind, name) not in self._renewed:
            self._renewed[kind, name] = self._code_of(kind).is_renewed(name)
        return self._renewed[kind, name]
