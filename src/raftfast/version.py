"""The version of raftfast. `pyproject.toml` repeats it, and a test compares the two."""

from __future__ import annotations

from typing import Final

__all__ = ["LEVEL", "LEVELS", "VERSION", "since"]

VERSION: Final = "0.4.0"

LEVELS: Final = {2: "0.2", 3: "0.3", 4: "0.4"}
"""The first release that knows a level. Every release knows level 1."""

LEVEL: Final = max(LEVELS)
"""The highest level that this release knows. A release that changes what members store or replicate raises it."""


class since:
    """The level at which each feature begins, as in `level >= since.CLIENTS`."""

    CLOSED_SESSIONS: Final = 3
    """Entries can close sessions, and the floor of the session table keeps them closed (PROTOCOL 6.3)."""
    CLIENTS: Final = 3
    """Members feed clients (PROTOCOL 17)."""
    CLIENT_LEVELS: Final = 4
    """Members tell each other of clients that don't know the next level (PROTOCOL 13)."""
    STAMPS: Final = 4
    """The first entry of each leader has a random stamp, which tells histories apart (PROTOCOL 18)."""
    TICKETS: Final = 4
    """A queue remembers what it gave to each fetch, so that a process can undo one (`typed/queue_fetches.py`)."""
    WHOLE_VALUES: Final = 4
    """Commands get private attributes, rows of SQLModel and members of enums as they were written (docs/values.md)."""
    AGREEMENT_DELAY: Final = 4
    """Members list their `agreement_delay` in a table, and all keep to the longest one."""
    SPACE_NOTICES: Final = 4
    """Voters tell each other that their disks are short of space (PROTOCOL 6.7)."""
    INCREASE: Final = 4
    """Dicts of numbers have the command `increase`, which keeps a time to live (`typed/tables.py`)."""
    EXCUSED_ATTEMPTS: Final = 4
    """An attempt at a job that a graceful stop ends does not count (`typed/queue_endings.py`)."""
    JOB_HANDLES: Final = 4
    """Jobs have keys, can be cancelled, and can be added by a transaction (`typed/queue_puts.py`)."""
    JOB_TURNS: Final = 4
    """Idle workers take turns, and one command confirms many jobs (`typed/queue_turns.py`)."""
    OWN_ERRORS: Final = 4
    """An exception that a command declares is stored as its answer (`typed/own_errors.py`)."""
