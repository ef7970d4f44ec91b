"""When a process with idle workers asks for a new job, so that not all processes ask at once.

Such processes form a *line* in a replicated table. The first one asks at once, and the others only if
the job is still due after a while. The line is a hint: a wrong one delays a job, and never gives it to two workers.

The commands that fetch and confirm jobs also move their process in the line. So a job needs no further entry.
"""

from functools import partial
from itertools import takewhile

from raftfast.typed.containers.tables.job_moves import LINE_TTL, Names, Turn
from raftfast.typed.containers.tables.job_tables import JobTables

_JOIN_AFTER = 0.1
"""Seconds for which workers are idle before their process joins the line by a command of its own."""

_PATIENCE = 0.05
_MAX_PATIENCE = 1.0
"""Seconds that the second process leaves to the first: more than the least if commands are slow."""


class Line:
    """The place of this process in the line of one queue."""

    def __init__(self, tables: JobTables, names: Names) -> None:
        self._tables = tables
        self._names = names
        self._patience = _PATIENCE
        self._idle_since: float | None = None
        self._yielding: tuple[int, float] | None = None
        """The revision of the first place, and since when a job has waited for that process."""
        self._passed: list[str] = []
        """The processes that have not used their turn."""

    def wait_for_turn(self, due: int, now: float) -> float:
        """Returns the seconds until this process may ask for one of `due` jobs. 0 means now."""
        line = self._tables.table(self._names.line)
        self._passed = []
        if self._idle_since is None or not 0 < due <= len(line):  # a worker that finds a job waiting takes it
            self._yielding = None
            return 0.0
        ahead = list(takewhile(self._tables.process.__ne__, line))
        if len(ahead) < due:
            self._yielding = None
            return 0.0
        first = line[ahead[0]].rev
        if self._yielding is None or self._yielding[0] != first:
            self._yielding = first, now
        # Twice as many processes ask in each round, so that many dead ones don't delay a job for long.
        left = self._yielding[1] + self._patience * len(ahead).bit_length() - now
        if left > 0:
            return left
        self._yielding = None
        self._passed = ahead
        return 0.0

    def take_turn(self, *, stays: bool) -> Turn | None:
        """Returns how a fetch changes the line. `stays` says whether this process goes on waiting."""
        turn = dict.fromkeys(self._passed, False)
        self._passed = []
        if self._tables.process in self._tables.table(self._names.line):
            turn[self._tables.process] = stays
        return turn or None

    def on_fetched(self, seconds: float) -> None:
        """Notes how long a fetch has taken."""
        self._patience = min(max(_PATIENCE, 3 * seconds), _MAX_PATIENCE)

    def leave(self) -> None:
        """Notes that no worker waits. The place stays until another process passes it, because workers come back."""
        self._idle_since = None
        self._yielding = None

    def wait(self, now: float) -> float:
        """Notes that workers wait, and joins the line in time. Returns the seconds until the next call, or 0."""
        tables = self._tables
        line = self._names.line
        if self._idle_since is None:
            self._idle_since = now
        if tables.process in tables.table(line) or tables.is_closing:
            return 0.0
        left = self._idle_since + _JOIN_AFTER - now
        if left > 0:
            return left
        join = partial(tables.write, line, {}, {tables.process: ""}, LINE_TTL)
        tables.errands.start("join the line of a queue", join, line, is_optional=True)
        return 0.0
