"""The repair of an outvoted member: it stops serving, saves its state as a backup, and then gets a snapshot."""

from __future__ import annotations

from functools import partial

from raftfast.core.member import Capture
from raftfast.core.metadata.snapshot_format import split_sessions
from raftfast.core.severity import ERROR
from raftfast.errors import InvariantViolation, StorageError
from raftfast.records import AppFile
from raftfast.runtime.driver import Driver
from raftfast.runtime.snapshots.backoff import result_or_error
from raftfast.runtime.storage import BackupHead
from raftfast.statemachine import LeveledMachine

from .digests import Digest, Digests, hash_of
from .interfaces import Code, Files

SEE = 'see "Members have different states" in docs/runbook.md'

_MAX_REPAIRS = 2
"""A member with other commands than all others stops if so many repairs in a row have not helped."""


class Repair:
    """Carries out the leader's orders for this member."""

    def __init__(self, driver: Driver, digests: Digests, code: Code, files: Files) -> None:
        self._driver = driver
        self._member = driver.member
        self._digests = digests
        self._code = code
        self._files = files
        self._name = ""
        """The name of the backup that waits until a snapshot may be taken. Otherwise empty."""
        self._is_saving = False
        self._is_last = False
        driver.member.doubt.on_repaired = self._on_repaired

    def begin(self, index: int, count: int, *, has_other_code: bool) -> None:
        """Begins repair number `count` of a series, because of the comparison at `index`."""
        member = self._member
        if member.raft.doubt or member.installing or self._is_saving:
            return
        self._name = "first" if count == 1 else "last"  # only the first has answers that no repair has touched
        in_vain = min(count - 1, member.counters.get("states_repaired", 0))  # an earlier run may have had other code
        self._is_last = has_other_code and in_vain >= _MAX_REPAIRS
        member.doubt.begin_for_verdict(f"its state after log entry {index} differs from that of the cluster")
        self.tick()

    def tick(self) -> None:
        """Begins to save the backup, if it waits and that is possible now."""
        driver = self._driver
        member = self._member
        if not self._name or member.snapshot_calls.is_busy or member.installing or driver.compaction.is_over:
            return
        name, self._name = self._name, ""
        if not member.raft.doubt:
            return
        then = partial(self._on_saved, member.raft.doubt)
        if not driver.disk.space.fits(2 * driver.compaction.size.expected()):  # the backup, and a snapshot
            driver.guard(then, StorageError("the disk has no space for it"))
        elif isinstance(capture := result_or_error(driver.storage, partial(member.capture, is_backup=True)), Exception):
            driver.guard(then, capture)
        else:
            self._is_saving = True
            save = partial(self._save, name, capture, member.raft.current_term)
            driver.jobs.run_state(partial(result_or_error, driver.storage, save), then, capture.app_pieces)

    def _save(self, name: str, capture: Capture, current_term: int) -> str:
        """Runs in the "state" worker."""
        snapshot = self._driver.storage.write_outgoing(
            capture.node_lines, pieces=capture.app_pieces, index=capture.index, cancelled=lambda: self._member.closed
        )
        try:
            head = BackupHead(capture.index, capture.term, current_term, capture.image.cluster_id, snapshot.total)
            return self._files.save_backup(name, head, snapshot)
        finally:
            snapshot.close()

    def _on_saved(self, reason: str, path: str | Exception) -> None:
        member = self._member
        self._is_saving = False
        if not member.raft.doubt:
            return
        if isinstance(path, Exception):
            member.log(f"this member goes on, although {reason}: it can't save a backup ({path}); {SEE}", ERROR)
            member.doubt.end()
        elif self._is_last:
            raise InvariantViolation(
                f"{reason}, in spite of {_MAX_REPAIRS} repairs, and {path} has that state. This release has changed "
                f"what a command does: start the previous one, and keep the old method with `before`; {SEE}"
            )
        else:
            member.log(f"this member installs a snapshot, because {reason}. {path} has that state; {SEE}", ERROR)
            member.doubt.on_saved(path)

    def _on_repaired(self, app: AppFile | None) -> None:
        """Finds out whether this process writes the installed state with other bytes. No repair could help then."""
        self._member.log("this member is repaired: it has installed the state of its leader")
        machine = self._member.state_machine
        if app is None or not (isinstance(machine, LeveledMachine) and self._code.compares_snapshot()):
            return
        storage = self._driver.storage
        installed: list[str | Exception] = []

        def read() -> str:
            return hash_of(machine.compared_part(split_sessions(storage.read_app(app))[1]))

        def compare(own: Digest) -> None:
            if isinstance(installed[0], str) and installed[0] != own.state:
                self._digests.unmatched_program = own.program
                self._member.report("this member writes equal states otherwise than its leader, so it is not compared")

        self._driver.jobs.run("state", partial(result_or_error, storage, read), installed.append)
        self._digests.take(compare)  # the same worker does this afterwards
