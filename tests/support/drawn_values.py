"""Random values of a type, drawn as the simulator draws the arguments of commands."""

from __future__ import annotations

from random import Random
from typing import Any

from raftfast.testing.user_state.random_commands import _Drawing
from raftfast.typed.values.encoding import form_of


def value_of(hint: Any, rng: Random) -> Any:
    """Returns a random value for a type hint that commands may use.

    Raises ValueError for a type of `store_as` without examples, if its hook accepts none of the values that are tried.
    """
    form = form_of(hint)
    return _Drawing(form, rng, set()).value(form.shape, 0)
