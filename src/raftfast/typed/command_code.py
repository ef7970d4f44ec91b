"""The source of a `State`'s commands: which are nondeterministic, and which have changed since an earlier release."""

from __future__ import annotations

import inspect
import json
import os
from typing import NamedTuple

from raftfast.runtime.divergence.interfaces import Change, Code
from raftfast.statemachine import StateMachine

from .router import OWN, Router
from .state.source import Source, Sources
from .state.state import Command, State

_Methods = dict[str, dict[str, int]]
"""The `Source.parts` of a command's methods, by the version that has replaced each. The present one has ""."""


class _Commands(NamedTuple):
    """The methods of all commands of a class, and the error for each nondeterministic one, by their names."""

    methods: dict[str, _Methods]
    refusals: dict[str, str]


_READ: dict[type[State], _Commands] = {}
"""Each class is read once, because a later deploy may replace its files while this process runs."""


def _commands_of(state: State) -> _Commands:
    kind = type(state)
    if kind not in _READ:
        plan = state._inner.plan
        sources = Sources(kind, plan.hints, Command)
        found = _Commands({}, {})
        for name in plan.methods:
            command = inspect.getattr_static(kind, name)
            source = Source(sources, command.function)
            found.methods[name] = {str(at): Source(sources, each).parts for at, each in command.earlier.items()}
            found.methods[name][""] = source.parts
            if source.local_use and not command.is_vouched_for:
                found.refusals[name] = (
                    f"{plan.name}.{name} uses {source.local_use}, which differs between members and in a replay: pass "
                    "the value as an argument, or sort the set. If it can reach neither the state nor the result, use "
                    "@command(deterministic=True)"
                )
        _READ[kind] = found
    return _READ[kind]


def refuse_nondeterministic(state: State) -> list[str]:
    """Makes the calls of a state's nondeterministic commands raise TypeError, and returns the texts of these errors.

    The commands themselves stay, so that a log with their calls still opens.
    """
    refusals = _commands_of(state).refusals
    for name, reason in refusals.items():
        state._inner.refuse(name.encode(), reason)
    return list(refusals.values())


def check_deterministic(state: State) -> None:
    """Raises TypeError if a state has a nondeterministic command. A test need not call it to see that."""
    if refusals := _commands_of(state).refusals:
        raise TypeError("\n".join(refusals.values()))


def _parts_at(methods: _Methods, version: int) -> dict[str, int]:
    later = [int(each) for each in methods if each and int(each) > version]
    return methods[str(min(later)) if later else ""]


class CommandCode(Code):
    """The commands of a node with typed state."""

    way_out = "RAFTFAST_REPLAY"

    def __init__(self, router: Router, state: State) -> None:
        self._router = router
        self._inner = state._inner
        self._methods = _commands_of(state).methods
        self.refusals = refuse_nondeterministic(state)
        if any(parts for methods in self._methods.values() for parts in methods.values()):
            self.text = json.dumps([self._inner.plan.version, self._methods], sort_keys=True)

    def changes_since(self, text: str) -> list[Change]:
        """Compares the methods for each version from that of the present state on, because the log may have all."""
        old_version, old = json.loads(text)
        agreed = self._inner.forms.agreed
        vouched_for = os.environ.get(self.way_out, "").replace(",", " ").split()
        changes = []
        for name in sorted((old.keys() & self._methods.keys()).difference(vouched_for)):
            first = (
                agreed.version if agreed else min((int(each) - 1 for each in old[name] if each), default=old_version)
            )
            versions = {first, *(int(each) for each in (*old[name], *self._methods[name]) if each)}
            for version in sorted(each for each in versions if first <= each <= max(first, old_version)):
                before, now = _parts_at(old[name], version), _parts_at(self._methods[name], version)
                if parts := [part for part in before.keys() & now.keys() if before[part] != now[part]]:
                    changes.append(Change(name, OWN + f"{name} ".encode(), min(parts)))
                    break
        return changes

    def last_call(self) -> int:
        return int(self._inner.index)

    def is_agreed(self) -> bool:
        return self._router.runs_agreed_program

    def compares_snapshot(self) -> bool:
        return not self._router.has_user_snapshot() and self._router.compares_fields_set()

    def fuller_members(self, node_id: str) -> list[str]:
        lacked = self._router.lacked_fields()
        return sorted(each for each, names in lacked.items() if not names) if lacked.get(node_id) else []


def code_of(machine: StateMachine | None) -> Code:
    """Reads the commands of a node's machine, and refuses the calls of nondeterministic ones from now on."""
    return CommandCode(machine, machine.own) if isinstance(machine, Router) and machine.own is not None else Code()
