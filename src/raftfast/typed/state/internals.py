"""What a `State` has beside its fields. It encodes and proposes calls, and gives their callers the results."""

import asyncio
import functools
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any, Protocol

from raftfast.errors import (
    CommandFailed,
    Dropped,
    EntryError,
    InvariantViolation,
    NodeClosed,
    RaftError,
    partly_applied,
)
from raftfast.hot import batch
from raftfast.runtime.command_context import IS_UPDATING_STATE
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.version import since

from . import dispatch
from .assignments import Assignments
from .commands import OTHER_VERSION, CommandSpec
from .kept_rows import KeptRows
from .own_errors import MARK, OwnErrors
from .plan import ClusterSchema, Plan

type Submit = Callable[[bytes], Awaitable[bytes | None]]
type SubmitMany = Callable[[list[bytes]], Awaitable[list[bytes | CommandFailed | None]]]

_MAX_PART_CALLS = 4096
_MAX_PART_BYTES = 1 << 20
"""The size of the parts in which `call_many` encodes and proposes its commands. Other tasks run in between."""


class _Command(Protocol):
    """The part of `Command` that a call uses. That class can't be imported, because its module imports this one."""

    verb: bytes

    @property
    def owner(self) -> type: ...

    def _verb_in(self, state: Any) -> bytes | None: ...


@dataclass(slots=True)
class Call[R]:
    """A command with its arguments, for `Node.call_many`. Made by `Command.call`."""

    command: _Command
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class StateInternals(dispatch.Executor):
    """The internals of a state, kept apart from its fields."""

    __slots__ = (
        "adapt",
        "assignments",
        "calls",
        "is_special",
        "kept_rows",
        "made_with",
        "on_job",
        "on_plan",
        "plan",
        "refusals",
        "stand_in",
        "submit_command",
        "submit_commands",
        "work",
        "writable",
    )

    schema: ClusterSchema

    def __init__(self, state: object, plan: Plan, made_with: tuple[tuple[Any, ...], dict[str, Any]]) -> None:
        super().__init__(state, ClusterSchema(plan), lambda: since.LATEST_VALUES, since.LATEST_VALUES)
        self.plan = plan
        self.on_plan: Callable[[], None] | None = None
        """Is called when the cluster has made the state use another plan."""
        self.on_job: Callable[[], object] = bool
        """Is called when a command adds a job to an `Outbox`."""
        self.work: Any = None
        """The `Work` of atomic commands, from the first one after a restore or an agreement."""
        self.is_special = bool(plan.outboxes)
        """False if the state has no `Outbox`, and has never had a `work`. That saves tests in each assignment."""
        self.made_with = made_with
        self.assignments = Assignments(plan)
        self.kept_rows = KeptRows(plan, self.schema)
        self.stand_in: Any = None
        """The copy on which a `restore` of the user runs. It is kept, because the class may have a finalizer."""
        self.submit_command: Submit | None = None
        """Proposes a command. None until the state belongs to a node."""
        self.submit_commands: SubmitMany | None = None
        """Proposes several commands in order."""
        self.adapt: Callable[[CommandSpec, tuple[Any, ...], dict[str, Any]], Awaitable[bytes]] | None = None
        """Encodes a command while other members may have another program. None if all have the same."""
        self.writable: Container[str] = plan.fields
        """The fields that may be set between commands."""
        self.refusals: dict[bytes, str] = {}
        """The error for each command that may not be called."""
        self.calls = {verb: functools.partial(self._propose, verb) for verb in plan.commands}
        """The functions that a caller gets as attributes of the state, by command name."""

    def follow_schema(self) -> None:
        """Takes over the plan that the schema has chosen for the agreed program. The fields may be new ones."""
        self.work = None
        if self.plan is not self.schema.plan:
            self.plan = self.schema.plan
            self.assignments = Assignments(self.plan)
            self.kept_rows = KeptRows(self.plan, self.schema)
            if self.on_plan is not None:
                self.on_plan()

    def refuse(self, verb: bytes, reason: str) -> None:
        """Makes each call of a command raise TypeError. The command is still applied if the log has it."""

        def refused(*args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
            raise TypeError(reason)

        self.refusals[verb] = reason
        self.calls[verb] = functools.partial(refused)

    def _unknown(self, verb: bytes) -> Exception:
        name = verb[:80].decode(errors="replace")
        return InvariantViolation(f"{type(self.state).__name__} has no command {name}: {OTHER_VERSION}")

    @property
    def is_new(self) -> bool:
        """Whether no command has changed the state yet."""
        return not (self.index or self.schema.stored)

    def _without_node(self) -> NodeClosed:
        return NodeClosed(f"this {type(self.state).__name__} belongs to no node: give it to one as state=")

    def _is_called_by_command(self) -> bool:
        if self.applying == threading.get_ident():
            return True
        # Compiled code notes the system's thread. All of gevent's threads share it, but each has its own context.
        gevent = sys.modules.get("gevent.monkey")
        if gevent is None or not IS_UPDATING_STATE.get():
            return False
        return bool(self.applying == gevent.get_original("_thread", "get_ident")())

    def _plain_call(self, verb: str) -> str:
        """Returns what a command must write in place of `self.verb()`, or of `super().verb()`."""
        kind = type(self.state)
        plain = f"{kind.__name__}.{verb}(self, ...)"
        owners = [each.__name__ for each in kind.__mro__ if verb in vars(each)]
        if len(owners) > 1 and self.schema.level >= since.OVERRIDDEN_COMMANDS:
            return f"{plain}. In place of super(), name the base class, as in {owners[1]}.{verb}(self, ...)"
        return plain

    def _propose(self, verb: bytes, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        spec = self.plan.commands[verb]
        if self.applying and self._is_called_by_command():
            raise TypeError(f"a command can't await another command: call {self._plain_call(spec.verb)}")
        try:
            if self.adapt is None:
                answer = self._answer(spec, spec.encode(args, kwargs))
            else:
                spec.encode(args, kwargs)  # a wrong argument raises at the call
                answer = self._adapted_answer(spec, args, kwargs)
        except EntryError as error:
            answer = _raise_entry_error(str(error))
        answer.__qualname__ = spec.called  # type: ignore[attr-defined]  # used in Python's "was never awaited" warning
        return answer

    async def _answer(self, spec: CommandSpec, command: bytes) -> Any:
        if self.submit_command is None:
            raise self._without_node()
        try:
            answer = await self.submit_command(command)
        except CommandFailed as failed:
            error = self._error_for(spec, failed)
            if error is failed:
                del error  # its traceback keeps this frame, and a cycle would wait for the garbage collector
                raise
        else:
            if answer is None:
                return None
            if answer[:1] != MARK:
                return spec.result.codec.decode(answer, MAX_STORED_DEPTH)
            error = self._error_for(spec, answer)
        try:
            raise error
        finally:
            del error  # as above

    def _error_for(self, spec: CommandSpec, answer: bytes | CommandFailed) -> Exception:
        """Returns what the caller of a command that has raised gets."""
        errors: OwnErrors = getattr(type(self.state), spec.verb).errors
        return errors.error_in(answer) if isinstance(answer, bytes) else errors.for_caller(answer)

    def submit(self, verb: bytes, args: tuple[Any, ...]) -> Awaitable[Any]:
        """Proposes a command that all members have, without a coroutine. The caller decodes the answer."""
        if self.submit_command is None:
            raise self._without_node()
        spec = self.plan.commands[verb]
        return self.submit_command(spec.encode(args, {}))

    async def _adapted_answer(self, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        return await self._answer(spec, await self._encoded(spec, args, kwargs))

    async def _encoded(self, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        if self.adapt is None:
            return spec.encode(args, kwargs)
        if spec.has_markers:  # `adapt` ignores them, because an earlier method of the command may have other ones
            args, kwargs = spec.without_markers(args, kwargs)
        return await self.adapt(spec, args, kwargs)

    async def call_many(self, calls: Iterable[Call[Any]], *, return_exceptions: bool = False) -> list[Any]:
        """Proposes commands in order, and returns their results. See `Node.call_many`."""
        if self.submit_commands is None:
            raise self._without_node()
        parts = await self._encoded_parts(calls)
        results: list[Any] = []
        failure = None
        while parts:
            specs, commands = parts.popleft()
            try:
                answers = await self.submit_commands(commands)
            except RaftError as error:
                if return_exceptions:
                    unsent = Dropped(f"the command was not sent, because an earlier one was not decided: {error}")
                    return results + [error] * len(specs) + [unsent] * sum(len(later) for later, _ in parts)
                if results:
                    raise partly_applied(error) from error.__cause__
                raise
            for spec, answer in zip(specs, answers, strict=True):
                if answer is None:
                    results.append(None)
                elif isinstance(answer, bytes) and answer[:1] != MARK:
                    results.append(spec.result.decode(answer))
                else:
                    results.append(self._error_for(spec, answer))
                    failure = results[-1] if failure is None else failure
        if failure is not None and not return_exceptions:
            try:
                raise failure
            finally:
                del failure, results, answers, answer  # the error's traceback keeps this frame
        return results

    async def _encoded_parts(self, calls: Iterable[Call[Any]]) -> deque[tuple[list[CommandSpec], list[bytes]]]:
        """Returns the commands of calls in parts. Raises TypeError, ValueError or EntryError if one is invalid."""
        parts = deque[tuple[list[CommandSpec], list[bytes]]]()
        specs: list[CommandSpec] = []
        commands: list[bytes] = []
        size = 0
        last = None
        for call in calls:
            if type(call) is not Call or call.command is not last:
                spec = self._spec_of(call)
                last = call.command
            if not parts or len(commands) == _MAX_PART_CALLS or size >= _MAX_PART_BYTES:
                if parts:
                    await asyncio.sleep(0)
                specs = []
                commands = []
                parts.append((specs, commands))
                size = 0
            if self.adapt is None:
                command = spec.encode(call.args, call.kwargs)
            else:
                command = await self._encoded(spec, call.args, call.kwargs)
            size += batch.measure(dispatch.TABLES + command)  # with the longer one of the prefixes
            specs.append(spec)
            commands.append(command)
        return parts

    def _spec_of(self, call: Call[Any]) -> CommandSpec:
        """Raises TypeError unless the call is one of this state's commands, and may be made."""
        verb = call.command._verb_in(self.state) if isinstance(call, Call) else None
        if verb is None:
            given = call.command.owner if isinstance(call, Call) else type(call)
            kind = type(self.state).__name__
            raise TypeError(f"a call must be made by {kind}.<command>.call(), not by {given.__name__}")
        if verb in self.refusals:
            raise TypeError(self.refusals[verb])
        return self.plan.commands[verb]


async def _raise_entry_error(reason: str) -> None:
    """Raises at the `await`, like every RaftError, so that the other calls of a `gather` go on."""
    raise EntryError(reason)
