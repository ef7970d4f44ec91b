"""Takes the digest of a state, as one process tells it to the others."""

import hashlib
import re
from collections import deque
from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import partial
from typing import NamedTuple

from raftfast.errors import RaftError, describe
from raftfast.machine_calls import pieces_of
from raftfast.runtime.driver import Driver

from .interfaces import Code

AGREED = "agreed"

_LOOSE, _BRIEF = "~", "+"
"""Begin the form of a digest that was taken in `Mode.LOOSE`, or for a wished comparison."""

_TENTATIVE = "?"

NO_FORM = "-"
"""The form and the state in the digest of a state that can't be compared."""


class Mode(IntEnum):
    """What a question says about the order of keys (PROTOCOL 14.5)."""

    EXACT = 0
    """The digests cover it, and are tentative."""
    FIRM = 1
    """The same, but that of an unconfirmed state is not tentative."""
    LOOSE = 2
    """The digests ignore it."""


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
    """A digest of the source of its commands. A verdict has the id of the voter whose unconfirmed state it is."""
    basis: Basis = Basis()
    is_tentative: bool = False
    """Whether another digest may differ from this one only because of the order of keys."""

    def __str__(self) -> str:
        return " ".join([*map(str, self[:-1]), _TENTATIVE * self.is_tentative])

    @property
    def flags(self) -> tuple[bool, bool]:
        """The arguments of `Code.compared_state`."""
        return _LOOSE in self.form, _BRIEF in self.form

    @classmethod
    def parsed(cls, fields: list[str]) -> Digest | None:
        """Reads the fields of a message, of which the last two are optional."""
        form, state, program, code, basis, mark = [*fields, "", ""][:6] if 4 <= len(fields) <= 6 else [""] * 6
        return cls(form, state, program, code, Basis.parsed(basis), mark == _TENTATIVE) if form else None

    def disputes(self, other: Digest) -> bool:
        """Returns whether `other` differs from this one, but perhaps only in the order of keys."""
        return self.form == other.form and self.state != other.state and other.is_tentative

    def overrules(self, other: Digest) -> bool:
        """Returns whether `other` is wrong if this one counts. No other program outvotes the agreed one."""
        is_weaker = other.program == AGREED != self.program and not other.basis.first
        return self.form == other.form and self.state != other.state and not (is_weaker or other.is_tentative)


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
        self._code_digest = hash_of([code.compared_text().encode()])
        self.seconds = 0.0
        """The cost of the last digest: its CPU time, and the time for which calls have waited."""
        self.ended_at = driver.world.clock()
        self.basis: Callable[[], Basis] = Basis
        self._waits: deque[float] = deque(maxlen=2)
        self._work = deque([0.0], maxlen=2)
        """Both parts of that cost, for the last digests that nobody has wished for."""
        self._is_running = False
        self._commands = (0, 0)
        self._first_states: dict[str, str] = {}
        """By its form, the first `Digest.state` since `commands` has changed."""

    @property
    def usual_cost(self) -> tuple[float, float]:
        """The wait of calls and the CPU time. One slow digest does not count: the first has to read all pages."""
        return min(self._waits, default=0.0), min(self._work)

    @property
    def commands(self) -> tuple[int, int]:
        """Stays the same only as long as no command and no snapshot changes this process's state."""
        return self._member.applier.entry_index, self._member.counters.get("snapshots_installed", 0)

    def take(self, then: Callable[[Digest], None], mode: Mode, *, is_wished: bool = False) -> bool:
        """Calls `then` with the digest of the state as it is now. Returns False if the state is not compared now.

        If somebody waits for the verdict, a state that can't be compared gives a digest of `NO_FORM`.
        """
        member = self._member
        world = self._driver.world
        machine = member.state_machine
        compared_state = getattr(machine, "compared_state", None)
        flags = _LOOSE * (mode is Mode.LOOSE) + _BRIEF * is_wished
        basis = self.basis()
        is_tentative = False
        if self._code.compared_state is not None:
            compared_state = partial(self._code.compared_state, mode is Mode.LOOSE, is_wished)
            is_tentative = mode is Mode.EXACT or (mode is Mode.FIRM and not basis.first)
        program = AGREED if self._code.is_agreed() else "other"
        member.snapshot_calls.is_digest_awaited |= is_wished and self._is_running
        if compared_state is None or not self._is_free():
            return False
        formless = Digest(NO_FORM, NO_FORM, program, self._code_digest, basis)
        if self._commands != self.commands:
            self._commands, self._first_states = self.commands, {}
        first_states = self._first_states

        def give_up() -> bool:
            if is_wished:
                world.soon(partial(then, formless))
            return is_wished

        began_at = world.clock()
        try:
            compared = compared_state()
            if compared is None:
                return give_up()
            form = flags + hash_of([f"{compared[0]} {member.applied_level()}".encode()])
            pieces = pieces_of(machine, compared[1], "compared_state")
        except Exception as error:
            self._report(error)
            return give_up()
        member.snapshot_calls.add(pieces)
        is_live = pieces.is_live
        blocked = world.clock() - began_at

        def work() -> tuple[str | Exception, float, float]:
            waited = world.clock() - began_at if is_live else blocked
            began = world.processor_clock()
            try:
                state: str | Exception = hash_of(pieces, lambda: member.closed)
            except Exception as error:
                state = error
            return state, waited, world.processor_clock() - began

        def done(result: tuple[str | Exception, float, float]) -> None:
            state, waited, worked = result
            self._is_running = member.snapshot_calls.is_digest_awaited = False
            self.seconds = waited + worked
            if not is_wished:
                self._waits.append(waited)
                self._work.append(worked)
            self.ended_at = world.clock()
            if isinstance(state, Exception):
                self._report(state)
                give_up()
            else:
                is_unchanged = first_states.setdefault(form, state) == state  # or no loop of a command is the cause
                then(formless._replace(form=form, state=state, is_tentative=is_tentative and is_unchanged))

        self._is_running, member.snapshot_calls.is_digest_awaited = True, is_wished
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
