"""The driver of a client. It stores nothing, and restores snapshots from memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import cast

from raftfast.core.member import FeedClient, Orders
from raftfast.core.metadata.snapshot_format import state_of
from raftfast.core.metadata.state import ClusterState
from raftfast.errors import SnapshotError
from raftfast.hot import nodesconf

from .compaction import Compaction
from .disk_space import DiskSpace
from .driver import Driver
from .opening import Restored, restore_pieces
from .storage import SnapshotHead, Storage
from .world import World

__all__ = ["ClientDriver"]


class _NoStorage:
    """Has the few attributes of a storage that a driver reads although its member never orders a job."""

    state_bytes = 1

    def descriptors(self) -> list[int]:
        return []

    def close(self) -> None:
        pass


class _NoCompaction(Compaction):
    """A client has no file to rewrite."""

    def on_turn(self, *, wants_rewrite: bool) -> None:
        pass

    def _app_bytes(self) -> None:
        return None


class ClientDriver(Driver):
    """Runs a `FeedClient` in a `World`."""

    member: FeedClient
    _compaction_class = _NoCompaction

    def __init__(self, client: FeedClient, world: World) -> None:
        storage = cast(Storage, _NoStorage())
        super().__init__(client, storage, DiskSpace(storage, 0), world)
        self.disk.check_at = float("inf")

    def dial_failed(self, key: str, reason: str) -> None:
        self.member.on_dial_failed(key, reason)

    def _tick_member(self, now: float) -> None:
        self.member.on_partial_frames(self._partial_frames(), now)
        self.member.tick(now)

    def _carry_out(self, orders: Orders) -> None:
        super()._carry_out(orders)
        if self.member.to_restore is not None:
            index, pieces = self.member.to_restore
            self.member.to_restore = None
            self.run_state(lambda: self._restore(pieces), lambda found: self._on_restored(index, *found))

    def _on_restored(self, index: int, state: ClusterState, restored: Restored) -> None:
        self.swap_in(restored.replacement)
        self.member.on_restored(index, state, restored.sessions)

    def _restore(self, pieces: deque[bytes]) -> tuple[ClusterState, Restored]:
        """Reads a snapshot. Raises SnapshotError, which ends the client: no other snapshot would fit."""
        client = self.member
        head = SnapshotHead(sum(map(len, pieces)))
        crc = 0
        for _ in range(len(pieces)):
            pieces.append(head.feed(pieces.popleft()))
            crc = nodesconf.crc64(pieces[-1], crc)
        try:
            head.check(crc)
            state = state_of(bytes(head.nodes), client.config.known_level)
            app = None if head.app_length is None else _drained(pieces)
            return state, restore_pieces(app, client.state_machine, client.config)
        except SnapshotError as error:
            raise SnapshotError(f"this client can't load the cluster's state: {error}") from error


def _drained(pieces: deque[bytes]) -> Iterator[bytes]:
    """Yields the pieces and drops them, so that the memory is freed while the state grows."""
    while pieces:
        yield pieces.popleft()
