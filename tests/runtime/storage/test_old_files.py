"""A running node frees large files in steps, but never shortens one that somebody may still need.

`test_crash.py` cuts the power between the steps.
"""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import shutil
import socket
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from storage_disks import MY_ID, QuickDisk, line, state_of, wait_until_freed

from node_cluster import Journal, cluster_of
from platforms import linux_only, open_files, path_of
from raftfast.errors import StorageError
from raftfast.records import HardState
from raftfast.runtime.storage import Disk, Storage, folder, old_files
from raftfast.runtime.storage.old_files import STEP_BYTES
from raftfast.runtime.storage.snapshot_files import app_line
from stored_file import check_file

pytestmark = linux_only

STEP = 1 << 17
BODY = b"x" * (3 * STEP + 5)
STEPS = [3 * STEP, 2 * STEP, STEP]
RESERVE = 1 << 30
PATIENCE = 30


class SteppingDisk(QuickDisk):
    """Notes the sizes that each old file gets. A step hangs while `may_step` is clear."""

    def __init__(self) -> None:
        self.steps: dict[str, list[int]] = defaultdict(list)
        self.free = 1 << 40
        self.is_stepping = threading.Event()
        self.may_step = threading.Event()
        self.may_step.set()

    def allows_shortening(self, folder: str) -> bool:
        return True  # the tests may run on tmpfs or an overlay

    def free_bytes(self, path: str) -> int:
        return self.free

    def ftruncate(self, fd: int, size: int) -> None:
        if not path_of(fd).endswith(".lock"):
            self.steps[Path(path_of(fd)).name.removesuffix(" (deleted)")].append(size)
            self.is_stepping.set()
            assert self.may_step.wait(PATIENCE)
        super().ftruncate(fd, size)


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SteppingDisk:
    monkeypatch.setattr(old_files, "STEP_BYTES", STEP)
    return SteppingDisk()


@pytest.fixture
def storage(tmp_path: Path, disk: SteppingDisk) -> Iterator[Storage]:
    """A storage whose state and log each take three steps."""
    with closing(Storage.open(tmp_path / "node", disk=disk)[0]) as opened:
        opened.free_in_steps(RESERVE)
        opened.rewrite(state_of(0, app=opened.write_app(0, [BODY])), 0, hard_state=HardState(1, MY_ID))
        opened.append(None, None, 1, [line(1, BODY.decode())])
        yield opened
        disk.may_step.set()
    assert not unfreed(opened)


def unfreed(storage: Storage) -> list[str]:
    return [path for path in open_files() if path.startswith(storage.directory) and path.endswith(" (deleted)")]


def compact(storage: Storage) -> None:
    storage.rewrite(state_of(1, 1, app=storage.write_app(1, [b"new"])), 1)


def install(storage: Storage) -> None:
    storage.rewrite(state_of(9, 1, app=storage.write_app(9, [b"new"])), None)


def send(storage: Storage) -> None:
    storage.write_outgoing(b"nodes\n", [BODY]).close()


def discard(storage: Storage) -> None:
    storage.discard_app(storage.write_app(1, [BODY]))


def abandon_incoming(storage: Storage) -> None:
    incoming = storage.incoming(9, len(head := b"nodes\n" + app_line(2 * len(BODY), 0)) + 2 * len(BODY))
    incoming.write(0, head + BODY)
    incoming.abandon()


def fail(*_: object) -> None:
    raise OSError(errno.EIO, os.strerror(errno.EIO))


def abandon_rewrite(storage: Storage) -> None:
    storage.disk.fsync = fail
    with pytest.raises(StorageError):
        storage.rewrite(storage.stored_state, 0)


@pytest.mark.parametrize(
    ("remove", "count"),
    [(compact, 2), (install, 2), (send, 1), (discard, 1), (abandon_incoming, 1), (abandon_rewrite, 1)],
)
def test_each_kind_of_large_file_is_freed_in_steps(storage, disk, remove, count) -> None:
    remove(storage)
    wait_until_freed()
    assert list(disk.steps.values()) == [STEPS] * count
    assert not unfreed(storage)
    check_file(storage)


def test_each_step_syncs_one_byte_at_the_cut_and_not_the_whole_file(storage, disk) -> None:
    snapshot = storage.write_outgoing(b"nodes\n", [BODY])
    writes = []
    disk.fsync = disk.fdatasync = fail
    disk.pwrite = lambda fd, data, offset: writes.append(
        (offset, len(data), fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_SYNC)
    )
    snapshot.close()
    wait_until_freed()
    assert writes == [(size, 1, os.O_SYNC) for size in STEPS]


async def test_running_node_frees_its_old_state_and_log_in_steps(tmp_path, disk, monkeypatch) -> None:
    monkeypatch.setattr(folder, "Disk", lambda: disk)
    disk.writer = Disk().writer
    async with cluster_of(tmp_path, 0) as cluster:
        (node,) = await cluster.start(0, state_machine=Journal())
        for _ in range(2):
            await node.propose(BODY)
            await node.compact()
        await cluster.until(lambda: {name[:4] for name in list(disk.steps)} == {"app-", "node"}, "both shrink")


# ---------------------------------------------------------------------- files that must stay whole


@pytest.fixture(params=["log", "state"])
def old(request, storage: Storage) -> Path:
    return Path(storage.path if request.param == "log" else storage.file(storage.current.name))


def test_hard_link_stays_whole(storage, disk, old, tmp_path) -> None:
    content = old.read_bytes()
    os.link(old, tmp_path / "link")
    compact(storage)
    wait_until_freed()
    assert (tmp_path / "link").read_bytes() == content
    assert len(disk.steps) == 1, "the other file"


def test_reader_in_another_process_gets_the_whole_file(storage, old) -> None:
    content = old.read_bytes()
    command = ["sh", "-c", 'exec 3<"$0"; echo opened; read go; cat <&3', old]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout.readline() == b"opened\n"
        compact(storage)
        wait_until_freed()
        assert reader.communicate(b"\n")[0] == content


def test_bytes_that_sendfile_has_left_in_a_socket_stay_as_they_were(storage, disk, monkeypatch) -> None:
    """The socket refers to the cached pages without an open file, so no lease shows it."""
    monkeypatch.setattr(old_files, "STEP_BYTES", STEP_BYTES)  # a shorter step may end inside a folio
    app = storage.write_app(1, [b"x" * (1 << 20)] * 5)
    sender, receiver = socket.socketpair()
    with sender, receiver:
        with open(storage.file(app.name), "rb") as file:
            sender.sendfile(file, STEP_BYTES - 100, 200)
        storage.discard_app(app)
        wait_until_freed()
        assert disk.steps[app.name] == [STEP_BYTES]
        assert receiver.recv(200, socket.MSG_WAITALL) == b"x" * 200


def test_state_is_freed_only_after_its_transfer(storage, disk) -> None:
    name = storage.current.name
    with closing(storage.open_outgoing(b"nodes\n", storage.current)) as snapshot:
        compact(storage)
        wait_until_freed()
        assert snapshot.read(len(snapshot.head), len(BODY)) == BODY
    wait_until_freed()
    assert disk.steps[name] == STEPS


def test_nothing_is_shortened_after_a_failed_sync_of_the_folder(storage, disk) -> None:
    """A power cut may leave the old `nodes.conf` or the new one, so each state may be needed."""
    app = storage.write_app(1, [BODY])
    disk.fsync_folder = fail
    with pytest.raises(StorageError):
        storage.rewrite(state_of(1, 1, app=app), 1)
    storage.discard_app(app)
    wait_until_freed()
    assert not disk.steps


@pytest.mark.parametrize("fate", ["removed", "moved", "replaced", "moved back"])
def test_nothing_is_shortened_if_the_folder_was_gone_at_its_sync(storage, disk, tmp_path, fate) -> None:
    def sync_too_late(path: str) -> None:
        os.rename(path, tmp_path / "away")
        if fate == "removed":
            shutil.rmtree(tmp_path / "away")
        elif fate == "replaced":
            os.mkdir(path)
        try:
            Disk().fsync_folder(path)
        finally:
            if fate == "moved back":
                os.rename(tmp_path / "away", path)

    app = storage.write_app(1, [b"new"])
    disk.fsync_folder = sync_too_late
    storage.rewrite(state_of(1, 1, app=app), 1)
    wait_until_freed()
    assert not disk.steps


def test_log_stays_whole_if_the_folder_is_removed_during_a_rewrite(storage, disk) -> None:
    disk.fsync = lambda fd: shutil.rmtree(storage.directory)
    with pytest.raises(StorageError, match="the data directory was removed"):
        storage.rewrite(state_of(1, 1), 1)
    wait_until_freed()
    check_file(storage)


@pytest.mark.parametrize("lacks", ["leases", "the call for leases", "a device", "threads"])
def test_files_are_only_closed_on_a_system_without(storage, disk, monkeypatch, lacks) -> None:
    def control(fd: int, command: int, argument: int, real=fcntl.fcntl) -> int:
        if command == fcntl.F_SETLEASE:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        return real(fd, command, argument)

    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        if lacks == "leases":
            patch.setattr(fcntl, "fcntl", control)
        elif lacks == "the call for leases":
            patch.delattr(fcntl, "F_SETLEASE")
        elif lacks == "a device":
            disk.allows_shortening = lambda folder: Disk().allows_shortening("/proc")
        else:
            patch.setattr(threading.Thread, "start", start)
        compact(storage)
        wait_until_freed()
    assert not disk.steps
    assert not unfreed(storage)


@pytest.mark.parametrize(("page_bytes", "is_allowed"), [(4096, True), (16384, False), (65536, False)])
def test_files_are_shortened_only_if_no_folio_can_exceed_a_step(monkeypatch, page_bytes, is_allowed) -> None:
    monkeypatch.setattr(os, "major", lambda device: 8)  # the tests may run on tmpfs or an overlay
    monkeypatch.setattr(mmap, "PAGESIZE", page_bytes)
    assert Disk().allows_shortening(".") is is_allowed


def test_failed_step_is_logged_and_the_file_is_closed(storage, disk, caplog) -> None:
    disk.ftruncate = fail
    send(storage)
    wait_until_freed()
    assert "in steps, so writes may wait for it" in caplog.text
    assert not unfreed(storage)


# ---------------------------------------------------------------------- who waits


@pytest.fixture
def stuck(storage: Storage, disk: SteppingDisk) -> Storage:
    """A storage that has compacted. Its first step hangs."""
    disk.may_step.clear()
    compact(storage)
    assert disk.is_stepping.wait(PATIENCE)
    return storage


def test_log_and_transfers_go_on_during_a_step(stuck) -> None:
    stuck.append(None, None, 2, [line(1)])
    send(stuck)
    stuck.free_bytes()
    stuck.rewrite(state_of(2, 1), 2)
    assert len(unfreed(stuck)) == 3


@pytest.mark.parametrize("call", [Storage.close, Storage.free_bytes, send])
def test_stop_and_short_disk_wait_for_one_step(stuck, disk, monkeypatch, call) -> None:
    def join(thread: threading.Thread, real=threading.Thread.join) -> None:
        disk.may_step.set()
        real(thread)

    if call is not Storage.close:
        disk.free = RESERVE + len(BODY)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "join", join)
        call(stuck)
    assert not unfreed(stuck)
    assert list(disk.steps.values()) == [STEPS[:1]]


def test_files_do_not_pile_up(stuck, disk) -> None:
    for _ in range(10):
        send(stuck)
    assert len(unfreed(stuck)) == old_files.MAX_FILES
    disk.may_step.set()
    wait_until_freed()
    send(stuck)
    wait_until_freed()
    assert len(disk.steps) == old_files.MAX_FILES + 1


def test_forked_child_is_told_to_give_up_the_old_files(stuck) -> None:
    assert set(unfreed(stuck)) < set(map(path_of, stuck.descriptors()))
