"""Computes `Node.state_digest` on the event loop."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator
from contextlib import closing

from raftfast.core.member import Member
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.machine_calls import Pieces, SnapshotCalls, take_snapshot
from raftfast.statemachine import has_user_snapshot

__all__ = ["digest_steps"]

_POLL_SECONDS = 0.001


def digest_steps(member: Member, *, is_read_at_once: bool = False) -> Iterator[str]:
    """Computes a digest of the current cluster metadata and state machine in steps.

    Yields an empty text after each piece of state, and the digest last: 40 hex digits. If a copy that a user's
    `snapshot` has left on `self` is still being read, the first steps wait for that. The digest is then that of the
    state after them.

    The node takes steps too, so that a slow caller holds up no compaction. It takes none if the digest
    `is_read_at_once`, because that caller may be another thread.
    """
    if not has_user_snapshot(member.state_machine):  # the results of raftfast's own machines share nothing
        return _Digest(member, None, is_read_at_once).steps()
    calls = member.snapshot_calls
    if _is_in_use(calls):
        return _steps_after_others(member, is_read_at_once)
    return _Digest(member, calls, is_read_at_once).steps()


def _is_in_use(calls: SnapshotCalls) -> bool:
    # A wait for a worker blocks the event loop for as long as the disk needs. Only a copy on `self` is worth that.
    shares_copy = any(pieces.is_lazy and pieces.relies_on_attribute for pieces in calls.open_results)
    return shares_copy or calls.read_on_loop is not None


def _steps_after_others(member: Member, is_read_at_once: bool) -> Iterator[str]:
    """Waits for the open result as long as it gives pieces. It may be waiting for the event loop, which this blocks."""
    calls = member.snapshot_calls
    count = None
    deadline = 0.0
    while _is_in_use(calls):
        if calls.read_on_loop is not None:
            calls.read_on_loop()
        elif count != calls.read_count:
            count = calls.read_count
            deadline = time.monotonic() + member.config.node_timeout / 2
        elif time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
        else:
            for pieces in calls.open_results:
                pieces.is_lazy = False  # so that a disk that hangs does not delay each later digest too
        yield ""
    yield from _Digest(member, calls, is_read_at_once).steps()


class _Digest:
    """A digest of the state as it is now. Other snapshots wait for it if `calls` is given."""

    def __init__(self, member: Member, calls: SnapshotCalls | None, is_read_at_once: bool) -> None:
        lines = node_lines(member.state, with_stamps=False)  # an election changes no data
        self._hash = hashlib.sha1(lines, usedforsecurity=False)
        self._error: Exception | None = None
        self._has_ended = False
        self._calls = None if is_read_at_once else calls
        take = take_snapshot if calls is None else calls.take
        self._pieces = Pieces(()) if member.state_machine is None else take(member.state_machine)
        if self._pieces.is_live:
            self._pieces.freeze()
        self._unread = self._read()
        if self._calls is not None:
            self._calls.read_on_loop = self._step
        while self._pieces.is_live:  # commands are applied between two steps
            self._step()

    def _read(self) -> Iterator[bytes]:
        with closing(self._pieces):
            yield from self._pieces

    def _step(self) -> None:
        try:
            self._hash.update(next(self._unread))
        except StopIteration:
            self._end()
        except Exception as error:  # it is for the caller, who may not be the one that does this step
            self._error = error
            self._end()

    def _end(self) -> None:
        self._has_ended = True
        self._pieces.close()
        if self._calls is not None:
            self._calls.read_on_loop = None

    def steps(self) -> Iterator[str]:
        try:
            while not self._has_ended:
                self._step()
                yield ""
        finally:
            if not self._has_ended:  # the caller has given up, or was interrupted
                self._end()
        if self._error is not None:
            raise self._error
        yield self._hash.hexdigest()
