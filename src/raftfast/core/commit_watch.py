"""Finds the commands that will take effect among the entries that are committed, but not applied yet."""

from raftfast.version import since

from .consensus import Raft
from .metadata.entries import Level
from .metadata.session_table import CLOSING
from .metadata.sessions import Sessions

_MAX_HEAD_BYTES = 128
"""More than the term, the type and the identity of an entry with commands."""


class CommitWatch:
    """Tells callers that can't wait for the end of a pause whether their commands will be applied.

    A commit is not enough for that, because an entry has no effect if its session is closed by then (PROTOCOL 6.3).
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._index = 0
        self._sessions = Sessions()
        """The sessions that are open after the entry at `_index`."""
        self._keys: set[bytes] = set()
        """The identities of the entries up to `_index` that take effect, since this node had last applied all."""

    def will_apply(self, keys: set[bytes], sessions: Sessions, level: int) -> bool:
        """Returns True only if entries with all these identities take effect. It may miss those that are applied.

        `sessions` and `level` are those of the applied state.
        """
        raft = self._raft
        if raft.last_applied < raft.log.boundary_index:  # a client waits for a snapshot, which hides these entries
            return False
        if not raft.last_applied < self._index <= raft.commit_index:
            self._index = raft.last_applied
            self._sessions = sessions.copy_without_results()
            self._keys.clear()
        for line in raft.log.lines(self._index + 1, raft.commit_index + 1):
            kind, _, rest = line[:_MAX_HEAD_BYTES].partition(b" ")[2].partition(b" ")
            if kind == Level.TYPE:  # other rules for sessions may follow
                break
            self._index += 1
            if kind in (b"APP", b"BATCH"):
                self._follow(rest.partition(b" ")[0], level)
        return keys <= self._keys

    def _follow(self, key: bytes, level: int) -> None:
        """Opens, closes or uses a session, as applying the entry with this identity will."""
        client_id, _, sequence = key.decode("latin-1").partition(":")
        sessions = self._sessions
        if sequence == "0":
            sessions.open(client_id, self._index, level)
        elif sequence == str(CLOSING) and level >= since.CLOSED_SESSIONS:
            sessions.close(client_id)
            self._keys.add(key)
        else:
            sessions.touch(client_id, self._index)
        if client_id in sessions:
            self._keys.add(key)
