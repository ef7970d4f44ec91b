"""Lets a test wait until the folder of a running member can be recovered."""

from __future__ import annotations

from pathlib import Path

from raftfast import StorageError
from raftfast.node.restore import plan_of_folder


def is_recoverable(directory: str | Path, index: int = 0) -> bool:
    """Returns whether `recover` would accept this folder after a kill, and find the log up to `index` in it.

    The others can commit without a member's disk, and a new member's file calls it a joiner until its first compaction.
    """
    try:
        return plan_of_folder(str(directory)).last_index >= index
    except StorageError:
        return False
