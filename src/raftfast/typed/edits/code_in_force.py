"""The table with the code in force: the source of most voters, which gives calls their meaning (PROTOCOL 14.4)."""

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from raftfast.errors import RaftError
from raftfast.runtime.command_context import detached_context
from raftfast.runtime.divergence.digests import hash_of
from raftfast.runtime.divergence.interfaces import CodeInForce
from raftfast.runtime.tasks import start_task
from raftfast.typed.containers.tables.tables import Tables, Write
from raftfast.typed.machine.program_tables import CODE
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.state.own_errors import MARK
from raftfast.typed.state.program import Program, new_record_fields
from raftfast.typed.state.state import State

_SOURCE, _SWITCH, _DIFFERENCE, _ABSENT = "source", "switch", "difference", "absent"
"""The keys. A switch writes the first two."""

_Edited = Callable[[Any, int], dict[str, bool]]


def source_in_force(tables: Tables) -> Any:
    """Returns the parsed `text` of the `CodeTable` that is in force, or None."""
    row = tables.table(CODE).get(_SOURCE)
    return None if row is None else json.loads(row.text)


class CodeTable(CodeInForce):
    """One process's view of that table."""

    def __init__(self, router: Router, state: State, text: str, edited: _Edited) -> None:
        """`text` is the JSON `[version, {command: digests of its source}, ...]`.

        `edited` gets such a list and the agreed version, and returns the commands that this process has otherwise,
        each with whether it differs only in what it returns.
        """
        self._router = router
        self._tables = router.tables
        self._inner = state._inner
        self._text = text
        self._edited = edited
        self.source = hash_of([text.encode()])
        self._seen: tuple[str, int] | None = None
        self._switch = 0
        self._names: dict[str, bool] = {}
        self._prefixes: tuple[bytes, ...] = ()
        self._lacks_commands = True
        self._absent: dict[str, int] = {}
        self._new_fields: tuple[Program | None, set[str]] = None, set()
        self._writes: dict[str, asyncio.Task[None]] = {}
        router.on_code = self._read
        router.code_writes = self._writes_of_agreement
        self._read()

    def _read(self) -> None:
        row = self._tables.table(CODE).get(_SOURCE)
        agreed = self._inner.schema.agreed
        seen = None if row is None or agreed is None else (row.text, agreed.version)
        if seen != self._seen:
            self._seen = seen
            self._names = {}
            self._lacks_commands = True
            if seen is not None and (found := json.loads(seen[0]))[0] >= seen[1]:  # or it lacks the agreed methods
                self._names = {} if seen[0] == self._text else self._edited(found, seen[1])
                self._lacks_commands = not self._inner.plan.methods.keys() <= found[1].keys()
            self._prefixes = tuple(OWN + f"{name} ".encode() for name in self._names)
        row = self._tables.table(CODE).get(_ABSENT)
        self._absent = {} if row is None else json.loads(row.text)
        switch, self._switch = self._switch, self._tables.rev(CODE, _SWITCH)
        self.on_change(switch != self._switch and self._tables._inner.applying != 0)

    def exists(self) -> bool:
        return self._seen is not None

    def other_commands(self) -> Sequence[str]:
        return list(self._names)

    def has_same_effects(self) -> bool:
        """A result may raise with only one code, and an atomic command then has no effect."""
        return not self._names or (all(self._names.values()) and not self._inner.schema.is_atomic)

    def has_other_calls(self, commands: Sequence[bytes]) -> bool:
        return any(command.startswith(self._prefixes) for command in commands)

    def may_have_calls(self, entry: bytes) -> bool:
        return OWN in entry

    def outcome_of(self, answer: bytes, *, as_agreed: bool = False) -> bytes:
        """Leaves out the order of keys, and all of a declared error but its class."""
        new = self._fields_not_agreed() if as_agreed else ()
        hook = (lambda record: {key: each for key, each in record.items() if key not in new}) if new else None
        try:
            is_error = answer.startswith(MARK)
            found = json.loads(answer[len(MARK) :])[1][0] if is_error else [json.loads(answer, object_hook=hook)]
            return json.dumps(found, sort_keys=True).encode()
        except ValueError, RecursionError:
            return answer

    def _fields_not_agreed(self) -> set[str]:
        schema = self._inner.schema
        if schema.agreed is not None and schema.agreed is not self._new_fields[0]:
            self._new_fields = schema.agreed, new_record_fields(schema.program, schema.agreed)
        return self._new_fields[1]

    def has_differed(self) -> bool:
        return self._tables.table(CODE).get(_DIFFERENCE) is not None

    def absent(self) -> Mapping[str, int]:
        return self._absent

    # ------------------------------------------------------------------ writes

    def _writes_of_agreement(self) -> list[Write]:
        """The code of a new program is in force from its first call on."""
        if self._names or (self._seen is not None and self._seen[0] == self._text):
            return []
        return [(CODE, self._unchanged(), {_SOURCE: self._text}, 0.0)]

    def complete(self) -> None:
        if self._lacks_commands and self._router.own_state.runs_agreed_program:
            self._write(_SOURCE, {_SOURCE: self._text})

    def put(self) -> None:
        self._write(_SOURCE, {_SOURCE: self._text, _SWITCH: self.source})

    def note_difference(self, has_differed: bool) -> None:
        self._write(_DIFFERENCE, {_DIFFERENCE: "[]" if has_differed else None})

    def note_absent(self, absent: Mapping[str, int]) -> None:
        self._write(_ABSENT, {_ABSENT: json.dumps(absent, sort_keys=True) if absent else None})

    def _unchanged(self, key: str = _SOURCE) -> dict[str, int]:
        return {key: self._tables.rev(CODE, key)}

    def _write(self, key: str, changes: dict[str, str | None]) -> None:
        revs = self._unchanged(key)

        async def write() -> None:
            with suppress(RaftError):  # the caller tries again for as long as the write is due
                await self._tables.write(CODE, revs, changes, 0.0)

        loop = asyncio.get_running_loop()
        if key not in self._writes or self._writes[key].done() or self._writes[key].get_loop() is not loop:
            self._writes[key] = start_task(write(), loop, context=detached_context())
