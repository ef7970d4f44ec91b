"""Counts what is outstanding against `max_pending` and `max_pending_bytes` (PROTOCOL 6.6).

The sums are in the `Intake`, because its `submit` checks and raises them for each command. Only these two functions
change them elsewhere.
"""

from raftfast.hot import batch as hot_batch


def take_capacity(intake: hot_batch.Intake, count: int, nbytes: int) -> None:
    """Counts commands or cluster changes as outstanding, without a look at the limits."""
    intake.count += count
    intake.nbytes += nbytes


def free_capacity(intake: hot_batch.Intake, count: int, nbytes: int) -> None:
    """Stops counting commands or cluster changes that have ended."""
    intake.count -= count
    intake.nbytes -= nbytes
