"""Reads back a snapshot of a `State` that has details, beside the state in use.

Comparing snapshots is not enough for these: a set that can't find its members is written like a sound one.
"""

import copy
import gc
from collections import deque
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from raftfast.statemachine import StateMachine
from raftfast.typed.large_dict.mapping import LargeDict
from raftfast.typed.machine.router import Router
from raftfast.typed.machine.snapshot_layout import split_snapshot
from raftfast.typed.state.capture import without_details
from raftfast.typed.state.replacement import NewFields
from raftfast.typed.state.state import State

_WITHOUT_DATA = (str, bytes, int, float, type(None), type, ModuleType, FunctionType, BuiltinFunctionType)


def state_with_fields(machine: StateMachine) -> State | None:
    """Returns the machine's `State`, unless it has none, or one with its own `snapshot`."""
    state = machine.own if isinstance(machine, Router) else machine
    return state if isinstance(state, State) and type(state).snapshot is State.snapshot else None


def read_back(machine: StateMachine, snapshot: bytes) -> None:
    """Reads the present snapshot of a machine if it has details. Raises what a restore would.

    Raises LookupError if a set or dict then does not find one of its keys.
    """
    state = state_with_fields(machine)
    if state is None:
        return
    if state is not machine:
        tables, own = split_snapshot(iter([snapshot]))
        deque(tables, 0)
        snapshot = b"".join(own)
    if b"".join(without_details([snapshot])) != snapshot:
        check_keys(NewFields(state, [snapshot], copy.copy(state._inner.schema)).values)


def check_keys(fields: dict[str, Any]) -> None:
    """Raises LookupError if a set or dict in the fields does not find one of its keys. Chains may have any length."""
    seen: dict[int, object] = {}
    for name, field in fields.items():
        todo = [field]
        while todo:
            value = todo.pop()
            if isinstance(value, _WITHOUT_DATA) or id(value) in seen:
                continue
            seen[id(value)] = value
            if isinstance(value, LargeDict):  # its other rows are text, and have no details
                todo += (item for _, _, item in value._pages.kept_items())
                continue
            for key in value if isinstance(value, set | frozenset | dict) else ():
                if key not in value:
                    raise LookupError(f"a {type(value).__name__} in {name} does not find its {type(key).__name__}")
            todo += gc.get_referents(value)
