"""A second copy of a node's typed state, from which the node can get its fields back."""

import copy
import math
from collections.abc import Callable
from functools import partial

from raftfast.runtime.divergence.interfaces import Spare
from raftfast.statemachine import Replacement
from raftfast.typed.machine.router import Router
from raftfast.typed.state.replacement import NewFields
from raftfast.typed.state.state import State


def spare_maker(state: State) -> Callable[[], Spare] | None:
    """Returns `Code.make_spare`. A class that stores itself, or applies commands itself, has none."""
    is_plain = all(getattr(type(state), name) is getattr(State, name) for name in ("apply", "snapshot", "restore"))
    return partial(_make_spare, state) if is_plain else None


def _make_spare(state: State) -> Spare:
    args, kwargs = state._inner.made_with
    second = type(state)(*args, **kwargs)
    router = Router(second, math.inf)

    def replacement() -> Replacement:
        # The tables stay: the program can't change them outside a command, and their times to live would begin again.
        return NewFields(state, second.snapshot(), copy.copy(state._inner.schema))

    return Spare(router, router.compared_state, replacement)
