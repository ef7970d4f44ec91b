"""Finds this node's own proposals among the entries that are committed, but not applied yet."""

from __future__ import annotations

from ..consensus import Raft

__all__ = ["CommitWatch"]

_MAX_HEAD_BYTES = 128
"""More than the term, the type and the identity of an entry with commands."""


class CommitWatch:
    """Tells callers that can't wait for the end of a pause whether their commands are committed."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._index = 0
        self._keys: set[bytes] = set()
        """The identities in the committed entries up to `_index`, since this node had last applied all of them."""

    def are_committed(self, keys: set[bytes]) -> bool:
        """Returns True only if entries with all these identities are committed. It may miss those that are applied."""
        raft = self._raft
        if not raft.last_applied < self._index <= raft.commit_index:
            self._index = raft.last_applied
            self._keys.clear()
        for line in raft.log.lines(self._index + 1, raft.commit_index + 1):
            self._keys.update(line[:_MAX_HEAD_BYTES].split(b" ", 3)[2:3])
        self._index = raft.commit_index
        return keys <= self._keys
