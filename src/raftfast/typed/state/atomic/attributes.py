"""Decides which attributes of a record the end of an atomic command must not drop."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from raftfast.typed.details.derived import Attributes, Derived
from raftfast.typed.details.describing import NO_DATA, Describer
from raftfast.typed.state.plan import Plan
from raftfast.typed.values import walk
from raftfast.typed.values.undeclared import code_of
from raftfast.typed.values.walk_kinds import Path


class AtomicAttributes(Derived):
    """Describes the attributes of records, but ignores those that their class marks or fills as a cache."""

    def __init__(self, plan: Plan, *, counts_unsupported: bool) -> None:
        """With `counts_unsupported`, an attribute of an unsupported type is compared by its class.

        So a lock from `__post_init__` is the same in each copy, and one from a command is not.
        """
        super().__init__(plan.classes, plan.constants.by_id)
        records = (each for form in plan.fields.values() for each in form.builder.records)
        fields = {each.kind: frozenset(each.adapter.names) for each in records}

        @lru_cache(maxsize=1024)
        def rules_of(kind: Any, name: str) -> tuple[bool, bool]:
            code = code_of(kind, fields[kind])
            is_cache = code.is_marked(name) or code.is_filled_by_reads(name)
            return is_cache, counts_unsupported and not code.is_renewed(name)

        self._rules_of: Callable[[Any, str], tuple[bool, bool]] = rules_of

    def of(self, found: walk.Walk, places: dict[int, Path], *, step: int = 1) -> Attributes:
        describer = Describer(self.classes, places, step=step)
        attributes = {}
        for path, name, value, record in found.attributes:
            is_cache, is_compared = self._rules_of(type(record), name)
            if is_cache:  # only one member may have filled it, so it must not change the other descriptions
                attributes[path, name] = NO_DATA
            else:
                description = self.described(describer, value)
                attributes[path, name] = type(value) if description is NO_DATA and is_compared else description
        return attributes
