"""The source of a `State`'s commands: which are nondeterministic, and which have changed since an earlier release."""

import hmac
import inspect
import json
import os
import sys
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, get_origin

from raftfast.runtime.divergence.digests import hash_of
from raftfast.runtime.divergence.interfaces import Code, CodeChange
from raftfast.statemachine import StateMachine
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.large_dict.mapping import LargeDict
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.state.enum_orders import enum_orders, reordered
from raftfast.typed.state.lost_attributes import is_lost_unseen, is_reset, mark_for
from raftfast.typed.state.source import BODY, Files, Parts, Reach, Search, differing, digest_of, modules_of, recipes_of
from raftfast.typed.state.state import Command, State

from .code_in_force import CodeTable, source_in_force
from .spare import spare_maker

_Keys = Callable[[], Sequence[bytes]]

_SOURCE, _CONSTANTS, _KEY, _ORDERS = "its source", "its constants", "its key", "its orders"
"""The entries in the record of a method."""

_EFFECT = "its effect"
"""A further one in the table CODE."""

_PARTS, _PYTHON, _REPLAY = "all parts", "the Python", "the replay"
"""Stand among the commands of a record. Each has a blank, so that it is no command's name."""

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
"""Another one may compute another result from the same source, as 3.12 did for a `sum` of floats."""


class _Method(NamedTuple):
    """What one body of a command reaches."""

    source: int
    """Its mask in `_Commands.parts`."""
    first_form: int
    """Its mask in `_Commands.first_form`."""
    constants: dict[str, list[str]]
    """The values of its constants in this process. They may be secrets, which neither the log nor a client may get."""
    orders: dict[str, list[str]]
    """Its `enum_orders`."""
    effect: str
    """A digest of all that may change the state. Two bodies with the same one differ at most in what they return."""

    def record(self, key: bytes) -> dict[str, Any]:
        found: dict[str, Any] = {_SOURCE: f"{self.source:x}"}
        if self.orders:
            found[_ORDERS] = self.orders
        if self.constants:
            found |= {_KEY: _keyed(key, ""), _CONSTANTS: self.keyed_constants(key)}
        return found

    def keyed_constants(self, key: bytes) -> dict[str, list[str]]:
        return {name: sorted(_keyed(key, f"{name} {each}") for each in texts) for name, texts in self.constants.items()}


def _keyed(key: bytes, text: str) -> str:
    return hmac.digest(key, b"raftfast constant " + text.encode(errors="backslashreplace"), "sha256")[:8].hex()


class _Commands(NamedTuple):
    """The methods of all commands of a class, and the error for each nondeterministic one, by their names."""

    methods: dict[str, dict[str, _Method]]
    """The inner key is the version that has replaced a method. The present one has ""."""
    refusals: dict[str, str]
    parts: Parts
    """Digests of source alone. No value of a process goes into them."""
    first_form: Parts
    """The digests that raftfast 0.18 may have recorded for the same source."""

    def changed_parts(self, now: _Method, record: dict[str, Any], parts: Parts, keys: Sequence[bytes]) -> list[str]:
        """Compares a method with its record, and that record's `parts`. Constants count only under a known key."""
        if _SOURCE not in record:  # raftfast 0.18 has written it
            first = self.first_form.of(now.first_form)
            first |= {name: list(map(digest_of, texts)) for name, texts in now.constants.items()}
            return [name for name in record.keys() & first.keys() if record[name] not in first[name]]
        changes = differing(parts.of(int(record[_SOURCE], 16)), self.parts.of(now.source))
        for key in (*keys, b""):
            if record.get(_KEY) == _keyed(key, ""):
                changes += differing(record[_CONSTANTS], now.keyed_constants(key))
        return changes + reordered(record.get(_ORDERS, {}), now.orders)


_READ: dict[type[State], _Commands] = {}
"""Each class is read once, because a later deploy may replace its files while this process runs."""


def _commands_of(state: State) -> _Commands:
    kind = type(state)
    if kind not in _READ:
        _READ[kind] = _read(state)
    return _READ[kind]


def _read(state: State) -> _Commands:
    plan = state._inner.plan
    commands = {name: inspect.getattr_static(type(state), name) for name in plan.methods}
    files, reach = _reached(state, commands)
    records = [each for form in plan.fields.values() for each in form.builder.records]
    search = Search(files, plan.hints, Command, partial(is_reset, records))
    found = _Commands({name: {} for name in commands}, {}, Parts(), Parts())
    containers = _containers_of(state)
    for name, command in commands.items():
        for version, (function, _) in command.sources.items():
            digests, (local_use, constants, assignments) = reach.digests_of(function), search.findings_in(function)
            orders, effect = enum_orders(state, digests.source), digests.source
            with files.attempt("the results of a command"):
                effect = reach.effect_of(function, containers) or effect
            text = json.dumps([{part: sorted(each) for part, each in effect.items()}, orders], sort_keys=True)
            found.methods[name][version] = _Method(
                found.parts.add(digests.source),
                found.first_form.add(digests.first_form),
                constants,
                orders,
                hash_of([text.encode()])[:16],
            )
            for kinds, attribute, place in assignments if plan.is_atomic and not version else ():
                if all(is_lost_unseen(records, kind, attribute) for kind in kinds):
                    found.refusals[name] = (
                        f"{plan.name}.{name} sets {place}, which is lost when the command ends: make it a field. If "
                        f"it is no data, {mark_for(kinds[0], attribute)}; see docs/objects.md"
                    )
                    break
            if local_use and not (version or command.is_vouched_for):
                found.refusals[name] = (
                    f"{plan.name}.{name} uses {local_use}, which differs between members and in a replay: pass the "
                    "value as an argument, keep the counter in a field, use sorted() on the set, or define the class "
                    "in a module. If it can reach neither the state nor the result, use @command(deterministic=True)"
                )
    for source, scope in reach.functions.items():
        with files.attempt("the classes that a command makes"):
            plan.late_classes.modules.update(modules_of(source.imports, scope))
            plan.late_classes.recipes += recipes_of(source, scope)
    for node, scope in reach.late_imports.items():
        with files.attempt("the modules that a command imports"):
            plan.late_classes.modules.update(modules_of([node], scope))
    reach.close()
    return found


def _containers_of(state: State) -> set[str]:
    """Returns the fields with a plain container. An assignment checks their type, and replaces a `defaultdict`."""
    if type(state).snapshot is not State.snapshot:
        return set()
    kinds = dict, list, tuple, set, frozenset, str, deque, Counter, LargeDict
    return {name for name, hint in state._inner.plan.hints.items() if (get_origin(hint) or hint) in kinds}


def _reached(state: State, commands: Mapping[str, Any]) -> tuple[Files, Reach]:
    """Reads the program until that runs no lazy import, so that the result is the same whichever had run before."""
    methods = [method for each in commands.values() for method in each.sources.values()]
    plan = state._inner.plan
    fields = plan.hints.keys() - plan.outboxes.keys()  # an `Outbox` gets a digest, which shows who uses it
    has_warned = False
    while True:
        files = Files(type(state), methods, has_warned=has_warned)
        reach = Reach(files, [each.function for each in methods], commands, fields)
        if not files.is_outdated:
            return files, reach
        reach.close()
        has_warned = files.has_warned


def refuse_nondeterministic(state: State) -> list[str]:
    """Makes the calls of a state's nondeterministic commands raise TypeError, and returns the texts of these errors.

    So do those of an atomic command that sets an attribute which would be lost. The commands themselves stay, so that a
    log with their calls still opens.
    """
    refusals = _commands_of(state).refusals
    for name, reason in refusals.items():
        state._inner.refuse(name.encode(), reason)
    return list(refusals.values())


def check_deterministic(state: State) -> None:
    """Raises TypeError if a state has a nondeterministic command. A test need not call it to see that."""
    if refusals := _commands_of(state).refusals:
        raise TypeError("\n".join(refusals.values()))


def _at_version[T](methods: Mapping[str, T], version: int) -> T:
    later = [int(each) for each in methods if each and int(each) > version]
    return methods[str(min(later)) if later else ""]


def users_of(state: State, member: str, version: int) -> set[str]:
    """Returns the commands that may use a member of the state's class while the cluster has this version."""
    found = _commands_of(state)
    return {name for name, each in found.methods.items() if member in found.parts.of(_at_version(each, version).source)}


def users_in_force(tables: Tables, member: str, version: int) -> set[str]:
    """Does that for the code in force."""
    _, records, rows = source_in_force(tables) or (0, {}, ())
    parts = Parts(rows)
    return {name for name, each in records.items() if member in parts.of(int(_at_version(each, version)[_SOURCE], 16))}


class CommandCode(Code):
    """The commands of a node with typed state. `keys` gives those of its present secrets, the newest first."""

    way_out = "RAFTFAST_REPLAY"

    def __init__(self, router: Router, state: State, keys: _Keys = tuple) -> None:
        self._router = router
        self._keys = keys
        self._inner = state._inner
        self._commands = _commands_of(state)
        self._methods = self._commands.methods
        self.compared_state = None if router.has_user_snapshot() else router.compared_state
        self.make_spare = spare_maker(state)
        self.refusals = refuse_nondeterministic(state)
        self._text: tuple[bytes | None, str] = None, ""
        self._permits = os.environ.get(self.way_out, "").replace(",", " ").split()
        if rows := self._commands.parts.rows:
            records = {
                name: {at: it._replace(constants={}).record(b"") | {_EFFECT: it.effect} for at, it in methods.items()}
                for name, methods in self._methods.items()
            }
            text = json.dumps([self._inner.plan.version, records, rows], sort_keys=True, separators=(",", ":"))
            self.in_force = CodeTable(router, state, text, self._edited_since)

    def _edited_since(self, found: Any, version: int) -> dict[str, bool]:
        """Compares the methods for one version with those in the table CODE, which knows no constants."""
        _, records, rows = found
        parts = Parts(rows)
        edited = {}
        for name in sorted(records.keys() & self._methods.keys()):
            now, record = _at_version(self._methods[name], version), _at_version(records[name], version)
            if self._commands.changed_parts(now, record, parts, ()):
                edited[name] = record.get(_EFFECT) == now.effect  # raftfast 0.19 records none
        return edited

    @property
    def text(self) -> str:  # type: ignore[override]
        key = next(iter(self._keys()), b"")
        if key != self._text[0]:
            permits = {_REPLAY: ",".join(self._permits)} if self._permits else {}
            self._text = key, self._text_with({_PYTHON: PYTHON_VERSION, **permits})
        return self._text[1]

    def compared_text(self) -> str:
        return self._text_with({})

    def _text_with(self, more: dict[str, str]) -> str:
        key = next(iter(self._keys()), b"")
        methods, rows = self._methods, self._commands.parts.rows
        records = {name: {at: each.record(key) for at, each in methods[name].items()} for name in methods}
        return json.dumps([self._inner.plan.version, {**records, _PARTS: rows, **more}], sort_keys=True) if rows else ""

    def changes_since(self, text: str) -> list[CodeChange]:
        return [change for change in self._all_changes(text) if change.permit not in self._permits]

    def is_unchanged_since(self, text: str) -> bool:
        return not self._all_changes(text)

    def _all_changes(self, text: str) -> list[CodeChange]:
        """Compares the methods for each version from that of the present state on, because the log may have all."""
        if text == self.text:
            return []
        old_version, old = json.loads(text)
        old_parts = Parts(old.get(_PARTS, ()))
        old_python = old.get(_PYTHON, PYTHON_VERSION)  # raftfast 0.18 records none
        of_python = [] if old_python == PYTHON_VERSION else [f"Python from {old_python} to {PYTHON_VERSION}"]
        agreed = self._inner.schema.agreed
        # The values of constants may be secrets, so they stay out. The old permits keep one from counting twice.
        release = hash_of([f"{self.in_force.source} {PYTHON_VERSION} {old.get(_REPLAY, '')}".encode()])[:8]
        changes = []
        for name in sorted(old.keys() & self._methods.keys()):
            first = (
                agreed.version if agreed else min((int(each) - 1 for each in old[name] if each), default=old_version)
            )
            versions = {first, *(int(each) for each in (*old[name], *self._methods[name]) if each)}
            for version in sorted(each for each in versions if first <= each <= max(first, old_version)):
                now, before = _at_version(self._methods[name], version), _at_version(old[name], version)
                if parts := self._commands.changed_parts(now, before, old_parts, self._keys()) or of_python:
                    part = BODY if BODY in parts else min(parts)
                    changes.append(CodeChange(name, OWN + f"{name} ".encode(), part, f"{name}@{release}"))
                    break
        return changes

    def last_call(self) -> int:
        return int(self._inner.index)

    def is_agreed(self) -> bool:
        return self._router.own_state.runs_agreed_program


def code_of(machine: StateMachine | None, keys: _Keys) -> Code:
    """Reads the commands of a node's machine, and refuses the calls of nondeterministic ones from now on."""
    if isinstance(machine, Router) and machine.own is not None:
        return CommandCode(machine, machine.own, keys)
    return Code()
