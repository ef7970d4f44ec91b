"""Lets members run different versions of the user's program during a rolling update.

docs/internals/updates.md has the steps: each member publishes its program in a table, and one records the agreement.

A member without a `State` publishes nothing, and a command would end it. The table can't tell it from a member that is
only slow. So a member asks the others before it records the first program.

A client neither publishes nor records. Its member speaks for it: see `client_programs`.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import reduce
from typing import Any

from raftfast.errors import Dropped, InvariantViolation, RaftError, Rejected
from raftfast.runtime.background import Failures, repeat, run_until
from raftfast.runtime.facts import NodeFacts
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.containers.tables.tables import Write
from raftfast.typed.machine.program_tables import AGREED, PROGRAM, VERSIONS, published_in
from raftfast.typed.state.commands import CommandSpec
from raftfast.typed.state.mixed_calls import CallEncoder, known_by_all
from raftfast.typed.state.program import Program, common, is_same, with_recorded_defaults
from raftfast.typed.state.state import State
from raftfast.typed.values.encoding import Lacking
from raftfast.version import since

from .agreement_delay import AgreementDelay
from .client_programs import ClientPrograms, digest_of
from .program_names import Programs, log_changes, name_of

_RETRY_SECONDS = 0.5
"""Seconds between attempts of a member to publish its program, or to record it as the agreed one."""

_log = logging.getLogger("raftfast.node")


def _lacks(place: str, what: str) -> Rejected:
    return Rejected(f"{place} runs a schema that lacks {what}: update it first")


def _is_recorded(program: Program, agreed: Program) -> bool:
    """Returns whether a member with this program has nothing to record, except whether it is atomic."""
    return agreed.without_names() == with_recorded_defaults(program, agreed)._replace(is_atomic=agreed.is_atomic)


class Versions:
    """The programs that the members of this node's cluster have published."""

    def __init__(
        self,
        tables: JobTables,
        facts: NodeFacts,
        state: State,
        code_writes: Callable[[], list[Write]] = list,
        check_deploy: Callable[[bool], object] = bool,
    ) -> None:
        """Starts publishing the program of `state`. `code_writes` is that of its `Router`.

        `check_deploy` is called once before that, and may refuse the start with InvariantViolation. It gets whether the
        agreement comes before the first call.
        """
        self._check_deploy = check_deploy
        self._code_writes = code_writes
        self._tables = tables
        self._facts = facts
        self._state = state._inner
        self._schema = state._inner.schema
        self._commands = state._inner.plan.commands
        self._encoder: CallEncoder | None = None
        """Writes commands as all members can read them. None if a published program has changed since."""
        self._has_tried = False
        self._stateless_at: dict[str, int] = {}
        """The members that last answered that they have no program, each with its revision in the table then."""
        self._failures = Failures("publish the schema", facts.log)
        self._recording = asyncio.Lock()
        self._delay = AgreementDelay(tables, facts)
        self._is_held = False
        self._has_named = False
        """Whether the agreed program has had the names of this process's classes."""
        self._names: dict[str, str | None] = {}
        """The names of the programs by member id, and that of the agreed one. Emptied if one has changed."""
        self._logged: Programs | None = None
        self._checked = asyncio.Event()
        """Is set once `_check_deploy` has passed. Later it must not stop the node, because all members would stop."""
        facts.closing.add_done_callback(lambda _: self._checked.set())
        self._has_warned = False
        """Whether the log has said that commands are not atomic yet."""
        tables.listen(VERSIONS, self._changed, facts.closing)
        tables.listen(PROGRAM, self._changed, facts.closing)
        self._state.on_plan = self._describe_own
        self._describe_own()
        run_until(facts.closing, "publish the schema", self._keep_publishing, facts.log)

    @property
    def is_needed(self) -> bool:
        """Whether there is anything to agree on: the state has commands, or an earlier program had some."""
        return bool(self._commands) or self._schema.agreed is not None

    @property
    def is_published(self) -> bool:
        """Whether this program is published, need not be, or could not be when this node tried."""
        return not self.is_needed or self._has_tried or self._facts.is_client or self._is_alone or self._is_written

    @property
    def _is_written(self) -> bool:
        item = self._tables.table(VERSIONS).get(self._facts.node_id)
        return item is not None and f" {item.text}".endswith(f" {self._text}")

    @property
    def _is_alone(self) -> bool:
        return len(self._facts.members) == 1

    @property
    def _is_about_to_switch(self) -> bool:
        """Whether this is a single member whose start will make commands atomic, or give them an `Outbox`."""
        agreed, own = self._schema.agreed, self._own
        if self._checked.is_set() or agreed is None or self._facts.is_client or not self._is_alone:
            return False
        return own.is_atomic != agreed.is_atomic or not agreed.fields.keys() >= set(own.outboxes)

    def _describe_own(self) -> None:
        self._own = self._schema.program
        self._text = self._own.text()
        self._name = name_of(self._own)
        self._clients = ClientPrograms(self._tables, self._facts, digest_of(self._text))
        self._changed()

    def _changed(self) -> None:
        self._encoder = None
        self._names = {}
        self._atomic_members = set[str]()
        self._state.adapt = self.encode

    # ------------------------------------------------------------------ calls

    async def encode(self, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Returns a command as all members can read it. Raises Rejected if it uses something that one of them lacks."""
        if self._schema.agreed is not None and not (self._recording.locked() or self._is_about_to_switch):
            with suppress(Lacking):
                return self._encode(spec, args, kwargs)
        with self._tables.waiting_calls.waiting(self._facts):
            return await self._encode_once_agreed(spec, args, kwargs)

    async def _encode_once_agreed(self, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        give_up_at = self._facts.clock() + self._facts.config.proposal_timeout + 2 * _RETRY_SECONDS
        if self._is_about_to_switch:
            try:
                await asyncio.wait_for(self._checked.wait(), self._facts.config.proposal_timeout)
            except TimeoutError:
                raise Dropped("the command was not sent: the node is still starting") from None
        if self._recording.locked():
            async with self._recording:
                pass
        while self._schema.agreed is None:
            if stateless := self._stateless():
                raise _lacks(self._facts.members[stateless[0]].place, spec.verb)
            if not self._facts.is_client:
                await self._record()
            elif self._facts.clock() < give_up_at:
                await asyncio.sleep(_RETRY_SECONDS / 10)
                self._facts.refuse_if_closed()
            else:
                raise Rejected("the members have agreed on no schema: start them with the same state= as this client")
        try:
            return self._encode(spec, args, kwargs)
        except Lacking:
            await self._record()  # perhaps all members have it by now
        try:
            return self._encode(spec, args, kwargs)
        except Lacking as error:
            raise self._rejected(str(error), spec, args, kwargs) from None

    def _encode(self, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        if self._encoder is None:
            known = known_by_all(self._own, self._schema.agreed or self._own, (other for _, other in self._others()))
            self._encoder = CallEncoder(self._state.plan, self._own, known)
        if self._encoder.is_plain:
            self._state.adapt = None
        return self._encoder.encode(spec.verb, args, kwargs)

    def _rejected(self, lacking: str, spec: CommandSpec, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Rejected:
        """Returns the error for a call that uses something new. Names the member that lacks it."""
        for place, other in self._others():
            encoder = CallEncoder(self._state.plan, self._own, common(self._own, other).commands)
            try:
                encoder.encode(spec.verb, args, kwargs)
            except Lacking as error:
                return _lacks(place, str(error))
        if self._runs_one_program(self.programs()) and (end := self._delay.waits_for()):
            return Rejected(f"{lacking} can't be used until the cluster has agreed on this schema: it waits for {end}")
        who = "members and clients" if self._facts.is_client or self._clients.are_delaying else "members"
        return Rejected(f"{lacking} can't be used until all {who} run the same schema: update them")

    # ------------------------------------------------------------------ what the members have

    def _published(self, node_id: str) -> Program | None:
        """Returns the program that a member has published, or None if it has published none."""
        item = self._tables.table(VERSIONS).get(node_id)
        return None if item is None else published_in(item)

    def _others(self) -> Iterator[tuple[str, Program]]:
        """Yields the address and the program of each other member that has published one."""
        for node in self._facts.members.values():
            program = self._published(node.id)
            if node.id != self._facts.node_id and program is not None:
                yield str(node.place), program

    def _stateless(self) -> list[str]:
        """Returns the ids of the members that hold the first agreement back, because they have no program."""
        if self._schema.agreed is not None:
            return []
        return [
            each for each in self._facts.members if self._stateless_at.get(each) == self._tables.rev(VERSIONS, each)
        ]

    async def _ask(self, node_ids: list[str]) -> set[str]:
        """Asks members whether they have a program. Returns those that have neither answered nor published one."""
        revs = {node_id: self._tables.rev(VERSIONS, node_id) for node_id in node_ids}
        answers = await self._facts.ask_programs(node_ids)
        for node_id, has_program in answers.items():
            if has_program:
                self._stateless_at.pop(node_id, None)
            else:
                self._stateless_at[node_id] = revs[node_id]
        return revs.keys() - answers.keys() - self._tables.table(VERSIONS).keys()

    async def _find_stateless(self) -> None:
        """Brings `_stateless` up to date. Raises Dropped if most voters stay silent: a command might end them all.

        A member that has published a program is asked too, because it may have gone back.
        """
        facts = self._facts
        give_up_at = facts.clock() + facts.config.proposal_timeout
        await self._ask(self._stateless()[:1])  # one is enough to go on waiting
        while self._schema.agreed is None and not self._stateless():
            silent = await self._ask([node_id for node_id in facts.members if node_id != facts.node_id])
            voters = {node.id for node in facts.members.values() if node.voter}
            if not silent or self._stateless() or 2 * len(voters - silent) > len(voters):
                return
            if facts.clock() > give_up_at:
                raise Dropped("the command was not sent: too few members have said that they have the State")
            await asyncio.sleep(_RETRY_SECONDS / 5)
            facts.refuse_if_closed()

    def programs(self) -> Programs:
        """Returns which programs the members run, and how far the agreement is."""
        nodes = self._facts.members
        names = self._names
        for key in {AGREED, *nodes} - names.keys():
            program = self._schema.agreed if key == AGREED else self._published(key)
            names[key] = None if program is None else name_of(program)
            if program is not None and program.is_atomic:
                self._atomic_members.add(key)
        names[self._facts.node_id] = self._name
        stateless = self._stateless()
        names = names | dict.fromkeys(stateless)  # a member that has gone back is still in the table
        members = {node.place or node.id: name for node in nodes.values() if (name := names[node.id])}
        programs = Programs(self._name, names[AGREED], dict(sorted(members.items())))
        is_settled = not stateless and (programs.agreed is None or set(members.values()) <= {programs.agreed})
        waits_for = "" if is_settled else self._waits_for(programs)
        if self._is_atomic_due():
            waits_for = waits_for or ("the members to run this schema" if is_settled else "")
            waits_for = waits_for and f"{waits_for}; commands are not atomic until then"
        return programs._replace(waits_for=waits_for)

    def _waits_for(self, programs: Programs) -> str:
        if not self._runs_one_program(programs):
            return "all members to run the same schema"
        if self._is_atomic_due() and self._facts.next_level < since.ATOMIC:
            return f"level {since.ATOMIC}, which needs all nodes to be upgraded and not pinned by max_level"
        return self._delay.waits_for() or ("clients that run another schema" if self._clients.are_delaying else "")

    def _is_atomic_due(self) -> bool:
        """Returns whether this node or a member has an atomic class, although commands are not atomic."""
        agreed = self._schema.agreed
        if agreed is None or agreed.is_atomic:
            return False
        return self._own.is_atomic or not self._atomic_members.isdisjoint(self._facts.members)

    def _runs_one_program(self, programs: Programs) -> bool:
        names = list(programs.members.values())
        return len(names) == len(self._facts.members) and len(set(names)) == 1

    def _log_programs(self) -> None:
        programs = self.programs()
        log_changes(self._logged, programs)
        self._logged = programs
        name = self._state.plan.name
        if self._own.is_atomic and self._is_atomic_due() and programs.waits_for and not self._has_warned:
            self._has_warned = True
            _log.warning("%s is not atomic yet: the agreement waits for %s", name, programs.waits_for)
        elif self._has_warned and self._schema.is_atomic:
            self._has_warned = False
            _log.info("the commands of %s are atomic from now on", name)

    # ------------------------------------------------------------------ publishing

    async def _keep_publishing(self) -> None:
        await repeat("publish the schema", self._publish_if_due, _RETRY_SECONDS, self._facts.log)

    async def _publish_if_due(self) -> None:
        if not (self.is_needed and self._facts.is_ready):
            return
        self._log_programs()
        if self._facts.is_client:
            return
        try:
            await self._clients.list_own()
        except RaftError as error:  # readiness waits for the step below
            self._failures.note(error)
        if not self._is_done():
            try:
                await self.publish()
            except InvariantViolation as error:
                self._facts.fail(error)

    async def publish(self) -> None:
        """Publishes this program, and records it as the agreed one if all members have it.

        A node that is alone waits: once it has committed a command, no other cluster can meet it (PROTOCOL 8).
        Raises InvariantViolation if a program with commands adds a field that stored records can't get, or if a
        member's program lacks one that they have.
        """
        if not (self._checked.is_set() or self._facts.is_client):
            self._check_deploy(self._is_alone and not (self._facts.config.agreement_delay or self._clients.would_delay))
            self._checked.set()
        if self._schema.agreed is not None and not self._is_done():
            try:
                self._schema.check_additions(self._schema.agreed)
            except InvariantViolation as error:
                if self._commands:
                    raise
                self._failures.note(Rejected(str(error)))  # without commands, it can run without an agreement
                self._has_tried = True
                return
        if self._facts.is_client or not self.is_needed:
            return
        if self._schema.agreed is not None:
            self._schema.check_records(self._schema.agreed)
        self._log_programs()
        try:
            await self._delay.list_own()  # first, because others may agree as soon as they see the program
            if not (self._is_alone or self._is_written):
                await self._write_own()
            if not (self._is_alone and self._schema.agreed is None) or self._facts.client_programs():
                await self._record()
                await self._record_names()
        except RaftError as error:
            self._failures.note(error)
            self._has_tried = True

    def _is_done(self) -> bool:
        agreed = self._schema.agreed
        is_agreed = agreed is not None and _is_recorded(self._own, agreed) and agreed.is_atomic == self._own.is_atomic
        is_listed = (self._is_alone or self._is_written) and self._delay.is_listed
        return is_agreed and is_listed and self._renamed() is None

    async def _write_own(self) -> None:
        """Publishes this program, and removes the entries of former members."""
        gone = dict.fromkeys(self._tables.table(VERSIONS).keys() - self._facts.members.keys())
        await self._tables.write(VERSIONS, {}, {**gone, self._facts.node_id: self._text}, 0.0)

    # ------------------------------------------------------------------ agreeing

    async def confirm(self) -> str:
        """Agrees at once on the program that all members run, and returns its name. Call it after a barrier.

        Raises Rejected if they run different programs.
        """
        await self.publish()
        await self._record(is_confirmed=True)
        programs = self.programs()
        if not self._runs_one_program(programs):
            listed = ", ".join(f"{member} runs {name}" for member, name in programs.members.items())
            raise Rejected(f"not all members run the same schema: {listed}")
        if self._is_atomic_due() and self._facts.next_level < since.ATOMIC:
            raise Rejected(f"the agreement waits for {programs.waits_for}")
        if programs.agreed not in (None, self._name):
            raise Rejected("a member has changed its schema meanwhile: try again")
        return self._name

    def _must_wait(self, program: Program | None, published: dict[str, int]) -> bool:
        """Returns whether the delay or clients hold back the agreement on `program`, which is None if none is due."""
        agreed = self._schema.agreed
        is_change = program is not None and agreed is not None
        is_new = program is not None and agreed is not None and not is_same(program, agreed)
        was_held = self._is_held
        self._is_held = self._delay.holds(published if is_new else None)
        if self._is_held and not was_held:
            end = self._delay.waits_for()
            _log.warning("all members run the schema %s; the agreement on it waits for %s", self._name, end)
        return self._clients.delay(is_due=is_change) or self._is_held

    async def _record(self, *, is_confirmed: bool = False) -> None:
        """Records the program that the cluster agrees on, if it is another one than before."""
        async with self._recording:
            if self._schema.agreed is None:
                await self._find_stateless()
            program = None if self._facts.is_client or self._stateless() else self._next()
            tables = self._tables
            published = {node_id: tables.rev(VERSIONS, node_id) for node_id in self._facts.members}
            if (not is_confirmed and self._must_wait(program, published)) or program is None:
                return
            agreed = {AGREED: tables.rev(PROGRAM, AGREED)}
            unchanged: Write = (VERSIONS, published, {}, 0.0)  # else a member may have gone back to another program
            if self._schema.agreed is not None:
                # Calls wait from now on. One behind the record in its entry would convert the state on the event loop.
                self._changed()
                await asyncio.sleep(0)
            record: Write = (PROGRAM, agreed, {AGREED: self._with_names(program).text()}, 0.0)
            try:
                await tables.write_all([unchanged, *self._code_writes(), record])
            except RaftError as error:
                if error.may_take_effect:  # only the record may: the command was not sent
                    raise Dropped(f"the command was not sent: {error}") from error
                raise

    def _next(self) -> Program | None:
        """Returns the program to record, or None if the agreed one stays."""
        agreed = self._schema.agreed
        others = list(self._others())
        is_alike = all(other.is_atomic == self._own.is_atomic for _, other in others)
        own = self._schema.program
        own = own._replace(is_atomic=own.is_atomic and is_alike and self._facts.next_level >= since.ATOMIC)
        if agreed is None:
            return reduce(common, (other for _, other in others), own)  # what all members have
        if len(others) < len(self._facts.members) - 1:
            return None
        if not (is_alike and all(is_same(self._own, other) for _, other in others)):
            return None
        program = with_recorded_defaults(own, agreed)
        is_renamed = is_same(program, agreed)
        if is_renamed and any(_is_recorded(each, agreed) and not _is_recorded(each, program) for _, each in others):
            return None  # that member has other names or another order, and would record its own program again
        return None if program == agreed.without_names() else program

    # ------------------------------------------------------------------ the names of classes

    def _with_names(self, program: Program) -> Program:
        """Adds the names of this process's classes to a program that has their types."""
        return program._replace(names=self._state.plan.class_names) if is_same(self._own, program) else program

    def _renamed(self) -> Program | None:
        """Returns the agreed program with this process's names, if it must record them.

        It does so only once, because members with other names would undo it. So the latest start decides.
        """
        agreed = self._schema.agreed
        if self._has_named or agreed is None:
            return None
        program = self._with_names(agreed)
        self._has_named = program == agreed and is_same(self._own, agreed)
        return None if program == agreed else program

    async def _record_names(self) -> None:
        """Changes no type, so it waits neither for other members nor for clients."""
        async with self._recording:
            if (program := self._renamed()) is not None:
                revs = {AGREED: self._tables.rev(PROGRAM, AGREED)}
                await self._tables.write(PROGRAM, revs, {AGREED: program.text()}, 0.0)
                self._renamed()
