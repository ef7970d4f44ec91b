"""Carries out the orders of a member about snapshots: sends them, receives one, and installs it.

The driver runs the blocking parts in a `World`.
"""

from __future__ import annotations

import contextlib

from raftfast.core.member import Capture, Member, Orders, PieceRead, PieceWrite
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import UNNAMED_LEVEL, node_lines
from raftfast.core.metadata.state import ClusterState
from raftfast.core.orders import SnapshotName
from raftfast.core.severity import WARNING
from raftfast.errors import SnapshotError, StorageError
from raftfast.records import AppFile, StoredState

from .compaction import Compaction, try_storing
from .disk_space import DiskSpace
from .opening import restore_state
from .storage import IncomingSnapshot, SnapshotFile, Storage
from .world import Jobs, World

__all__ = ["Transfers"]


def _head_of(stored: StoredState) -> bytes:
    return node_lines(ClusterState.from_records(stored.nodes, stored.level, stored.stamps))


class Transfers:
    """The snapshots of one node.

    Invariant: at most one snapshot is being received, and its pieces are written in order.
    """

    def __init__(
        self, jobs: Jobs, member: Member, storage: Storage, space: DiskSpace, world: World, compaction: Compaction
    ) -> None:
        self._jobs = jobs
        self._member = member
        self._storage = storage
        self._space = space
        self._world = world
        self._compaction = compaction
        self._incoming: IncomingSnapshot | None = None
        self._held: list[PieceWrite] = []
        """Pieces that wait for space on the disk."""
        self._in_use: list[SnapshotFile] = []
        self._offered_app: AppFile | None = None
        """The stored state that was last made a snapshot. If that did not help, the next snapshot is a new one."""

    # ------------------------------------------------------------------ sending

    def carry_out(self, orders: Orders) -> None:
        """Carries out a turn's orders about snapshots."""
        if orders.build_snapshot:
            stored = self._storage.stored_state
            if self.can_send(stored) and stored.app != self._offered_app:
                self._offer_stored(stored)
            else:
                self._build()
        for read in orders.piece_reads:
            self._read_piece(read)
        if orders.abandon_incoming:
            self._held.clear()
            self._jobs.run("pieces", self._abandon, lambda _: None)
        for write in orders.piece_writes:
            self._write_piece(write)
        if orders.install is not None:
            self._install(*orders.install)
        for handle in orders.release:
            self.release_snapshot(handle)

    def _build(self) -> None:
        member = self._member
        began = self._world.clock()
        if member.installing or not self._compaction.may_write_state(began, None):
            member.snapshot_sender.on_build_failed()  # a later turn builds the snapshot for the member that needs it
            return
        try:
            capture = member.capture()
        except SnapshotError as error:
            self._compaction.postpone(error, began)
            member.snapshot_sender.on_build_failed()
            return

        def built(file: SnapshotFile | Exception) -> None:
            if isinstance(file, Exception):
                self._compaction.postpone(file, began)
                member.snapshot_sender.on_build_failed()
                return
            for unused in member.snapshot_sender.on_built(capture, file.total, file):
                self.release_snapshot(unused)

        self._jobs.run_state(
            lambda: try_storing(self._storage, lambda: self.write_snapshot(capture)), built, capture.live
        )

    def can_send(self, stored: StoredState) -> bool:
        """Returns whether the stored state and the log in memory can bring any member up to date."""
        is_usable = stored.level >= UNNAMED_LEVEL and not stored.joining and stored.app is not None
        return is_usable and stored.last_applied >= self._member.raft.log.boundary_index

    def _offer_stored(self, stored: StoredState) -> None:
        """Makes the stored state the snapshot to send, which costs neither a pause nor a second file."""
        self._offered_app = stored.app
        capture = Capture(stored.last_applied, stored.snapshot_term, _head_of(stored), None, stored)
        sender = self._member.snapshot_sender

        def opened(file: SnapshotFile | Exception) -> None:
            if isinstance(file, Exception):  # a rewrite has replaced the file meanwhile
                sender.on_build_failed()
                return
            for unused in sender.on_built(capture, file.total, file, is_stored=True):
                self.release_snapshot(unused)

        self._jobs.run("pieces", lambda: try_storing(self._storage, lambda: self.open_stored(stored)), opened)

    def open_stored(self, stored: StoredState) -> SnapshotFile:
        """Opens the stored state as a snapshot, which is kept like that of `write_snapshot`. Runs in a worker."""
        file = self._storage.open_outgoing(_head_of(stored), stored.app)
        self._in_use.append(file)
        return file

    def write_snapshot(self, capture: Capture) -> SnapshotFile:
        """Writes a snapshot to a file, which is kept until `release_snapshot` or until the node ends.

        Runs in the "state" worker.
        """
        file = self._storage.write_outgoing(
            capture.node_lines, pieces=capture.app_pieces, index=capture.index, cancelled=lambda: self._member.closed
        )
        # already here, so that the end of the node closes it even if nobody waits for it any more
        self._in_use.append(file)
        return file

    def release_snapshot(self, file: SnapshotFile) -> None:
        """Removes the file of a snapshot that is no longer read."""
        if file in self._in_use and not self._member.closed:
            self._in_use.remove(file)
            self._jobs.run("pieces", file.close, lambda _: None)

    def _read_piece(self, order: PieceRead) -> None:
        def done(data: bytes | StorageError) -> None:
            if isinstance(data, StorageError):
                self._world.log(WARNING, f"sending a snapshot was aborted: {data}")
                self._member.snapshot_sender.on_piece_failed(order)
            else:
                self._member.snapshot_sender.on_piece_read(order, data, self._world.clock())

        def read() -> bytes | StorageError:
            try:
                data: bytes = order.source.read(order.offset, order.size)
            except StorageError as error:
                if self._storage.failed is not None:
                    raise
                return error
            return data

        self._jobs.run("pieces", read, done)

    # ------------------------------------------------------------------ receiving

    def _write_piece(self, order: PieceWrite) -> None:
        """Writes a piece, or holds it and those that follow while the disk has no space for the whole snapshot.

        The sender waits meanwhile, and then continues.
        """
        name = order.name
        if not order.offset:
            self._held.clear()
            if not self._space.fits(name.total):
                self._world.log(WARNING, f"a snapshot of {name.total} bytes waits for space on the disk")
                self._held.append(order)
                return
        if self._held:
            self._held.append(order)
            return

        def write() -> tuple[bytes, AppFile | None] | SnapshotError | None:
            try:
                if not order.offset:
                    self._abandon()
                    self._incoming = self._storage.incoming(name.last_included_index, name.total)
                if self._incoming is None:
                    return SnapshotError("its first pieces were discarded")
                self._incoming.write(order.offset, order.data)
                return self._incoming.finish() if order.is_last else None
            except SnapshotError as error:
                return error
            except StorageError as error:  # the sender starts again
                if self._storage.failed is not None:
                    raise
                return SnapshotError(str(error))

        def done(result: tuple[bytes, AppFile | None] | SnapshotError | None) -> None:
            receiver = self._member.snapshot_receiver
            now = self._world.clock()
            if isinstance(result, SnapshotError):
                receiver.on_refused(name, str(result))
            elif result is None:
                receiver.on_piece_written(name, order.offset + len(order.data), now)
            elif not receiver.on_complete(name, *result) and result[1] is not None:
                self._compaction.discard_app(result[1])

        self._jobs.run("pieces", write, done)

    def _abandon(self) -> None:
        if self._incoming is not None:
            self._incoming.abandon()
            self._incoming = None

    def _install(self, name: SnapshotName, app: AppFile | None) -> None:
        member = self._member

        def restore() -> Sessions | SnapshotError:
            ahead = member.ahead
            if name.last_included_index <= ahead.index and member.cluster_id == ahead.cluster_id:
                return member.sessions
            try:
                return restore_state(self._storage, app, member.state_machine, member.config)
            except SnapshotError as error:
                return error

        def done(result: Sessions | SnapshotError) -> None:
            # From here on the app file belongs to the rewrite that stores it, so `_abandon` must not remove it.
            self._jobs.run("pieces", self._forget_incoming, lambda _: None)
            if isinstance(result, SnapshotError):
                member.snapshot_receiver.on_refused(name, str(result))
                if app is not None:
                    self._compaction.discard_app(app)
            else:
                member.on_installed(name, result, app, self._world.clock())
                self._compaction.on_state_replaced()

        self._jobs.run_state(restore, done)

    def _forget_incoming(self) -> None:
        self._incoming = None

    def write_held_pieces(self) -> None:
        """Writes the held pieces if the last check of the disk has found enough space."""
        if self._held and self._space.fits(self._held[0].name.total):
            held = self._held
            self._held = []
            for order in held:
                self._write_piece(order)

    def close_files(self) -> None:
        """Closes all files after the workers have ended. An error in one file does not skip the others. Blocking."""
        with contextlib.ExitStack() as last_first:
            last_first.callback(self._abandon)
            for file in self._in_use:
                last_first.callback(file.close)
