"""Takes the digest of a state, as one process tells it to the others."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from raftfast.errors import RaftError, describe
from raftfast.machine_calls import pieces_of
from raftfast.runtime.driver import Driver
from raftfast.statemachine import StateMachine

from .interfaces import Code

AGREED = "agreed"

_BYTES_PER_SECOND = 20_000_000
"""Gives the time for a digest from the size of the state, until that time is measured."""


NO_FORM = "-"
"""The form and the state in the digest of a state that can't be compared."""


class Basis(NamedTuple):
    """The code that has given a state (PROTOCOL 14.4). Among unconfirmed states, that of the greatest one counts."""

    first: int = 0
    """The first unconfirmed entry, or 0."""
    is_in_force: bool = True
    source: str = ""
    """`CodeInForce.source`; empty if the log names no code. In a verdict, the source that should be in force."""

    def __str__(self) -> str:
        return f"{self.first}:{self.is_in_force:d}:{self.source}" if self.source else ""

    @classmethod
    def parsed(cls, text: str) -> Basis:
        """Takes a malformed text for an empty one."""
        found = re.fullmatch(r"([0-9]{1,19}):([01]):(.+)", text)
        return cls() if found is None else cls(int(found[1]), found[2] == "1", found[3])


class Digest(NamedTuple):
    """The state of one process at some index."""

    form: str
    """Only digests of one form can be compared."""
    state: str
    program: str
    """`AGREED`, or `other` if the process does not run the agreed program."""
    code: str
    """A digest of the source of its commands."""
    basis: Basis = Basis()

    @classmethod
    def parsed(cls, fields: list[str]) -> Digest | None:
        """Reads the fields of a message, in which the basis is optional."""
        form, state, program, code, basis = [*fields, ""][:5] if len(fields) in (4, 5) else [""] * 5
        return cls(form, state, program, code, Basis.parsed(basis)) if form else None

    def overrules(self, other: Digest) -> bool:
        """Returns whether `other` is wrong if this one counts. No other program outvotes the agreed one."""
        is_weaker = other.program == AGREED != self.program and not other.basis.first
        return self.form == other.form and self.state != other.state and not is_weaker


def hash_of(pieces: Iterable[bytes], is_cancelled: Callable[[], bool] = bool) -> str:
    """Returns 32 hex digits, which do not depend on where the pieces are cut."""
    digest = hashlib.blake2b(digest_size=16)
    for piece in pieces:
        digest.update(piece)
        if is_cancelled():
            break
    return digest.hexdigest()


class Digests:
    """Takes the digests of one process, and measures their cost."""

    def __init__(self, driver: Driver, code: Code) -> None:
        self._driver = driver
        self._member = driver.member
        self._code = code
        self._code_digest = hash_of([code.text.encode()])
        machine = driver.member.state_machine
        size = machine.snapshot_bytes() if isinstance(machine, StateMachine) else None
        self.seconds = (size or 0) / _BYTES_PER_SECOND
        """The cost of the last digest: its CPU time, and the time for which calls have waited."""
        self.ended_at = driver.world.clock()
        self.basis: Callable[[], Basis] = Basis
        self.unmatched_program = ""
        """The `Digest.program` under which this process writes equal states otherwise than its leader."""

    def take(self, then: Callable[[Digest], None], *, is_wished: bool = False) -> bool:
        """Calls `then` with the digest of the state as it is now. Returns False if the state is not compared now.

        If somebody waits for the verdict, a state that can't be compared gives a digest of `NO_FORM`.
        """
        member = self._member
        world = self._driver.world
        machine = member.state_machine
        compared_state = getattr(machine, "compared_state", None)
        program = AGREED if self._code.is_agreed() else "other"
        if compared_state is None or not self._is_free():
            return False
        formless = Digest(NO_FORM, NO_FORM, program, self._code_digest, self.basis())

        def give_up() -> bool:
            if is_wished:
                world.soon(partial(then, formless))
            return is_wished

        began_at = world.clock()
        try:
            compared = None if program == self.unmatched_program else compared_state()
            if compared is None:
                return give_up()
            form = hash_of([f"{compared[0]} {member.applied_level()}".encode()])
            pieces = pieces_of(machine, compared[1], "compared_state")
        except Exception as error:
            self._report(error)
            return give_up()
        member.snapshot_calls.add(pieces)
        is_live = pieces.is_live
        blocked = world.clock() - began_at

        def work() -> tuple[str | Exception, float]:
            waited = world.clock() - began_at if is_live else blocked
            began = world.processor_clock()
            try:
                state: str | Exception = hash_of(pieces, lambda: member.closed)
            except Exception as error:
                state = error
            return state, waited + world.processor_clock() - began

        def done(result: tuple[str | Exception, float]) -> None:
            state, self.seconds = result
            self.ended_at = world.clock()
            if isinstance(state, Exception):
                self._report(state)
                give_up()
            else:
                then(formless._replace(form=form, state=state))

        self._driver.jobs.run_state(work, done, pieces)
        return True

    def _is_free(self) -> bool:
        member = self._member
        is_busy = self._driver.jobs.states_running or member.installing or member.snapshot_calls.is_busy
        is_unsound = member.raft.doubt or member.failed_restore or self._driver.compaction.is_over or member.closed
        return not (is_busy or is_unsound) and member.raft.last_applied >= member.ahead.index

    def _report(self, error: Exception) -> None:
        cause = str(error) if isinstance(error, RaftError) else f"writing it raised {describe(error)}"
        self._member.report(f"this node's state can't be compared with other members: {cause}", once="comparison")
