"""The version of raftfast. `pyproject.toml` repeats it, and a test compares the two."""

from __future__ import annotations

from typing import Final

__all__ = ["LEVEL", "LEVELS", "VERSION", "since"]

VERSION: Final = "0.17.0"

LEVELS: Final = {2: "0.2", 3: "0.3", 4: "0.4"}
"""The first release that knows a level. Every release knows level 1."""

LEVEL: Final = max(LEVELS)
"""The highest level that this release knows. A release that changes what members store or replicate raises it."""


class since:
    """The level at which each feature begins, as in `level >= since.CLIENTS`."""

    OWN_RULES: Final = 2
    """The cluster no longer keeps to what Valkey's servers can apply, and its files and snapshots name their level."""
    COUNTED_WRITES: Final = 2
    """A transaction can depend on the number of keys in a table."""
    EXPIRY_RANGE: Final = 2
    """The store refuses a time to live that is too small for 64 bits."""
    STORED_SCRIPTS: Final = 2
    """All members keep the scripts that were loaded into the store."""
    CLOCK_CHECKS: Final = 3
    """Members answer questions about their clocks."""
    DELAYED_JOBS: Final = 3
    """A job can become due later."""
    EXACT_VALUES: Final = 3
    """Commands get their arguments as they were written. Below it, members do what raftfast 0.2 does."""
    FILLED_FILES: Final = 3
    """A node with a state machine fills its `nodes.conf` ahead of its writes."""
    JOB_ATTEMPTS: Final = 3
    """Queues count the attempts of each job, and keep the jobs that failed."""
    KEPT_LOG: Final = 3
    """A leader keeps the entries that a silent member lacks (PROTOCOL 7)."""
    KEY_AGES: Final = 3
    """The leader records the age of keys, so that they expire although members restart."""
    LINEAGE: Final = 3
    """`raftfast govern` records which history the data of each server belongs to."""
    PAUSE_NOTICES: Final = 3
    """A member tells its peers that it applies nothing for a while (PROTOCOL 7.1)."""
    REVISION_SUMS: Final = 3
    """A transaction that has read a whole table depends on the sum of its revisions."""
    UNNAMED_JOINERS: Final = 3
    """A joiner takes a snapshot from before its own NODE_JOIN."""
    CLOSED_SESSIONS: Final = 3
    """Entries can close sessions, and the floor of the session table keeps them closed (PROTOCOL 6.3)."""
    CLIENTS: Final = 3
    """Members feed clients (PROTOCOL 17)."""
    CLIENT_LEVELS: Final = 4
    """Members tell each other of clients that don't know the next level (PROTOCOL 13)."""
    STAMPS: Final = 4
    """The first entry of each leader has a random stamp, which tells histories apart (PROTOCOL 18)."""
    TICKETS: Final = 4
    """A queue remembers what it gave to each fetch, so that a process can undo one (`queues/fetches.py`)."""
    WHOLE_VALUES: Final = 4
    """Commands get private attributes, rows of SQLModel and members of enums as they were written (docs/values.md)."""
    LATEST_VALUES: Final = WHOLE_VALUES
    """The newest change of how values are written or read."""
    AGREEMENT_DELAY: Final = 4
    """Members list their `agreement_delay` in a table, and all keep to the longest one."""
    SPACE_NOTICES: Final = 4
    """Voters tell each other that their disks are short of space (PROTOCOL 6.7)."""
    INCREASE: Final = 4
    """Dicts of numbers have the command `increase`, which keeps a time to live (`tables/tables.py`)."""
    EXCUSED_ATTEMPTS: Final = 4
    """An attempt at a job that a graceful stop ends does not count (`queues/endings.py`)."""
    JOB_HANDLES: Final = 4
    """Jobs have keys, can be cancelled, and can be added by a transaction (`typed/containers/job_puts.py`)."""
    JOB_TURNS: Final = 4
    """Idle workers take turns, and one command confirms many jobs (`queues/turns.py`)."""
    OWN_ERRORS: Final = 4
    """An exception that a command declares is stored as its answer (`typed/state/own_errors.py`)."""
