"""Finds what a restore would change in the typed states of a test, such as one object in two places."""

from __future__ import annotations

from collections.abc import Iterable

from raftfast.statemachine import StateMachine
from raftfast.typed.router import Router
from raftfast.typed.state.state import State

from .command_check import CommandCheck

__all__ = ["check_commands", "states_in", "warnings_of"]


def states_in(machines: Iterable[StateMachine | None]) -> list[State]:
    """Returns the typed states of these machines, except those with a `snapshot` of their own."""
    states = (machine.own if isinstance(machine, Router) else machine for machine in machines)
    return [state for state in states if isinstance(state, State) and type(state).snapshot is State.snapshot]


def check_commands(machine: StateMachine) -> None:
    """Lets a state with a `LargeDict` check every command. A node checks only a sample."""
    for state in states_in([machine]):
        state._inner.check_command = CommandCheck


def warnings_of(machines: Iterable[StateMachine | None]) -> list[str]:
    """Returns the warnings that snapshots of their classes have given, and those that they would give now.

    It logs nothing and raises nothing, so it can't change the outcome of a test. No command may run meanwhile.
    """
    found: dict[object, str] = {}
    for state in states_in(machines):
        found |= state._inner.plan.warnings
        try:
            state._inner.forms.check(vars(state), found.setdefault)
        except Exception as error:  # such as a value of a wrong type
            found[type(state)] = f"{type(state).__name__} can't be stored: {error!r}"
    return list(found.values())
