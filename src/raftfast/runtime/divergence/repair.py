"""The repair of an outvoted member: it stops serving, saves its state as a backup, and then gets a snapshot.

The only voter of a cluster can get none, so it reloads its own folder.
"""

import math
from collections.abc import Callable
from contextlib import closing
from functools import partial

from raftfast.core.member import Capture
from raftfast.core.severity import ERROR
from raftfast.errors import InvariantViolation, RaftError, StorageError, describe
from raftfast.runtime.command_context import new_command_context
from raftfast.runtime.driver import Driver
from raftfast.runtime.snapshots.backoff import result_or_error
from raftfast.runtime.storage import BackupHead
from raftfast.statemachine import Replacement

from .digests import Digest
from .interfaces import Code, Files, Spare
from .reloading import reload_state

SEE = 'see "Members have different states" in docs/runbook.md'

_MAX_REPAIRS = 2
"""A member with other commands than all others stops if so many repairs in a row have not helped."""


class StateRepair:
    """Carries out the leader's orders for this member."""

    def __init__(self, driver: Driver, code: Code, files: Files) -> None:
        self._driver = driver
        self._member = driver.member
        self._code = code
        self._files = files
        self._name = ""
        """The name of the backup that waits until a snapshot may be taken. Otherwise empty."""
        self._lacks_first = False
        """Whether the first backup of this series is still to be saved."""
        self._is_working = False
        self._is_last = False
        self._verdict: Digest | None = None
        self._unmatched_verdict: Digest | None = None
        """The last verdict that a reload has failed to meet."""

    def may_reload(self, verdict: Digest) -> bool:
        """Returns whether this is the only voter, and its own folder may still have the state of this verdict."""
        is_only_voter = self._member.raft.voters == {self._member.node_id}
        return is_only_voter and self._code.make_spare is not None and verdict != self._unmatched_verdict

    def begin(self, index: int, count: int, verdict: Digest | None, *, has_other_code: bool) -> None:
        """Begins repair number `count` of a series, because of the comparison at `index`."""
        member = self._member
        if member.raft.doubt or member.installing or self._is_working:
            return
        self._lacks_first |= count == 1
        self._name = "first" if self._lacks_first else "last"  # only the first has answers that no repair has touched
        in_vain = min(count - 1, member.counters.get("states_repaired", 0))  # an earlier run may have had other code
        self._is_last = has_other_code and in_vain >= _MAX_REPAIRS
        reason = f"its state after log entry {index} differs from that of the cluster"
        self._verdict = None
        if verdict is not None and self.may_reload(verdict):
            self._verdict = verdict
            reason = f"its state has changed without a command after log entry {index}"
        member.doubt.begin_for_verdict(reason)
        self.tick()

    def tick(self) -> None:
        """Begins to save the backup, if it waits and that is possible now."""
        driver = self._driver
        member = self._member
        if not self._name or member.snapshot_calls.is_busy or member.installing or driver.compaction.is_over:
            return
        if self._verdict is not None and driver.compaction.in_progress is not None:  # it would replace the files
            return
        name, self._name = self._name, ""
        if not member.raft.doubt:
            return
        then = partial(self._on_saved, member.raft.doubt)
        if isinstance(capture := result_or_error(driver.storage, partial(member.capture, is_backup=True)), Exception):
            driver.guard(then, capture)
        else:
            self._is_working = True
            save = partial(self._save, name, capture, member.raft.current_term, driver.compaction.size.expected())
            driver.jobs.run_state(partial(result_or_error, driver.storage, save), then, capture.app_pieces)

    def _save(self, name: str, capture: Capture, current_term: int, size: int) -> str:
        """Returns the path, or an empty text if it has skipped a later backup. Runs in the "state" worker."""
        storage, space = self._driver.storage, self._driver.disk.space
        room = math.inf
        if space.free is not None:
            # The file stays until somebody deletes it, so it must cause no shortage. Writing it needs a second copy.
            lasting = space.free + self._files.backup_bytes(name) - space.reserve_bytes - storage.rewrite_bytes
            room = min(lasting, (space.free - space.log_reserve) / 2)
        if size <= room:
            snapshot = storage.write_outgoing(
                capture.node_lines,
                pieces=capture.app_pieces,
                index=capture.index,
                cancelled=lambda: self._member.closed,
            )
            with closing(snapshot):
                if snapshot.total <= room:  # `size` was an estimate
                    cluster_id = capture.image.cluster_id
                    head = BackupHead(capture.index, capture.term, current_term, cluster_id, snapshot.total)
                    return self._files.save_backup(name, head, snapshot)
        if name == "last" and self._files.backup_bytes("first"):
            return ""
        raise StorageError("the disk has no space for it")

    def _on_saved(self, reason: str, path: str | Exception) -> None:
        member = self._member
        self._is_working = False
        self._lacks_first &= isinstance(path, Exception)
        if not member.raft.doubt:
            return
        if isinstance(path, Exception):
            self._go_on(reason, f"it can't save a backup ({str(path) or describe(path)})")
            return
        saved = f"{path} has that state" if path else "The disk has no space for a further backup"
        path = path or member.doubt.backup
        if self._is_last:
            raise InvariantViolation(
                f"{reason}, in spite of {_MAX_REPAIRS} repairs. {saved}. This release has changed what a command "
                f"does: start the previous one, and keep the old method with `before`; {SEE}"
            )
        if self._verdict is not None and self._code.make_spare is not None:
            member.log(f"this member reloads its data directory, because {reason}. {saved}; {SEE}", ERROR)
            self._reload(reason, path, self._code.make_spare, self._verdict)
        else:
            member.log(f"this member installs a snapshot, because {reason}. {saved}; {SEE}", ERROR)
            member.doubt.on_saved(path)

    def _go_on(self, reason: str, obstacle: str) -> None:
        self._unmatched_verdict = self._verdict
        self._member.log(f"this member goes on, although {reason}: {obstacle}; {SEE}", ERROR)
        self._member.doubt.end()

    def _reload(self, reason: str, path: str, make_spare: Callable[[], Spare], verdict: Digest) -> None:
        """Gives the only voter the state of the verdict, if its folder has that."""
        driver = self._driver
        member = self._member
        index = member.raft.last_applied
        context = new_command_context()

        def read() -> Replacement:
            return reload_state(member, driver.storage, make_spare(), context, index, verdict)

        def done(result: Replacement | Exception) -> None:
            self._is_working = False
            if not member.raft.doubt or member.installing:
                return
            if isinstance(result, Exception):
                self._go_on(reason, str(result) if isinstance(result, RaftError) else describe(result))
            else:
                driver.jobs.swap_in(result)
                member.doubt.on_reloaded(path)
                member.event("snapshot-installed", None)
                member.log("this member is repaired: it has reloaded its data directory")

        self._is_working = True
        driver.jobs.run_state(partial(result_or_error, driver.storage, read), done)
