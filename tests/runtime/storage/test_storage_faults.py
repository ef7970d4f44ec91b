"""Each system call of the storage fails once. No failed step is acknowledged, and no data is lost."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from storage_disks import MY_ID, OTHER_ID, Facts, FaultyDisk, QuickDisk, facts_of, line, state_of, write

from raftfast.errors import StorageError
from raftfast.records import HardState
from raftfast.runtime.storage import Disk, Storage
from stored_file import check_file

OLD_VOTE, NEW_VOTE = HardState(2, MY_ID), HardState(3, OTHER_ID)
OLD_LINES = (line(1, "a"), line(2, "b"), line(2, "c"))


def base(folder: Path, disk: QuickDisk, *, vote_behind: bool) -> Storage:
    """Makes a storage with S = 0, the app state `old`, three lines, and a vote of term 2 before or after them."""
    storage, _ = Storage.open(folder, disk=disk)
    app = storage.write_app(0, [b"old"])
    first = HardState(2, None) if vote_behind else OLD_VOTE
    storage.rewrite(state_of(0, app=app), None, hard_state=first)
    storage.append(None, None, 1, list(OLD_LINES))
    storage.append(OLD_VOTE, None, 4, [])
    return storage


def rewritten(storage: Storage) -> None:
    storage.rewrite(state_of(2, 2, app=storage.stored_state.app), 2, hard_state=NEW_VOTE)


def installed(storage: Storage) -> None:
    app = storage.write_app(7, [b"new"])
    storage.rewrite(state_of(7, 2, app=app), None, hard_state=NEW_VOTE)


def appended(storage: Storage) -> None:
    storage.append(NEW_VOTE, None, 4, [line(3, "d"), line(3, "e")])


def cut(storage: Storage) -> None:
    storage.append(NEW_VOTE, 2, 2, [line(3, "n")])


CASES: dict[str, tuple[Callable[[Storage], None], bool, Facts]] = {
    "append": (appended, True, (NEW_VOTE, 0, 0, b"old", (*OLD_LINES, line(3, "d"), line(3, "e")))),
    "write": (
        lambda storage: write(storage, 4, [line(2, "d"), line(2, "e")]),
        True,
        (OLD_VOTE, 0, 0, b"old", (*OLD_LINES, line(2, "d"), line(2, "e"))),
    ),
    "vote": (lambda storage: storage.append(NEW_VOTE, None, 4, []), True, (NEW_VOTE, 0, 0, b"old", OLD_LINES)),
    "cut in place": (cut, False, (NEW_VOTE, 0, 0, b"old", (*OLD_LINES[:1], line(3, "n")))),
    "cut by rewrite": (cut, True, (NEW_VOTE, 0, 0, b"old", (*OLD_LINES[:1], line(3, "n")))),
    "rewrite": (rewritten, True, (NEW_VOTE, 2, 2, b"old", OLD_LINES[2:])),
    "install": (installed, True, (NEW_VOTE, 7, 2, b"new", ())),
}
OLD_FACTS: Facts = (OLD_VOTE, 0, 0, b"old", OLD_LINES)


def between(old: Facts, new: Facts, found: Facts) -> bool:
    """Returns whether `found` is the old state, the new one, or a step of an append or cut between them."""
    if found in (old, new):
        return True
    if old is None or new is None or found is None or found[1:4] != old[1:4] or old[1:4] != new[1:4]:
        return False
    same = [mine == theirs for mine, theirs in zip(old[4], new[4], strict=False)]
    common = same.index(False) if False in same else len(same)
    if found[0] == old[0] and found[4] == old[4][:common]:
        return True
    return found[0] == new[0] and len(found[4]) >= common and found[4] == new[4][: len(found[4])]


FAULTS = {
    "full": ("before", errno.ENOSPC),
    "broken": ("before", errno.EIO),
    "quota": ("before", errno.EDQUOT),
    "error after success": ("after", errno.EIO),
    "short write": ("short", errno.ENOSPC),
}
HARMLESS = ("unlink", "names", "close")
"""If one of these calls fails, it only leaves an unused file or descriptor."""


@pytest.mark.medium
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("case", CASES)
def test_no_data_is_lost_if_any_system_call_fails(tmp_path, case, fault):
    step, vote_behind, new_facts = CASES[case]
    failed_calls = []
    for number in range(200):
        folder = tmp_path / str(number)
        disk = FaultyDisk(*FAULTS[fault])
        storage = base(folder, disk, vote_behind=vote_behind)
        disk.arm(number)
        error = None
        try:
            step(storage)
        except StorageError as raised:
            error = raised
        failed_call = disk.failed_call
        disk.arm(-1)
        if error is None:
            assert failed_call in ("", *HARMLESS), f"{failed_call} failed and the step was acknowledged"
            check_file(storage)
        else:
            assert str(folder) in str(error), "it says where"
            assert "\n" not in str(error)
        if failed_call:
            failed_calls.append(failed_call)
        if error is not None:
            if storage.failed is not None:
                assert_refuses_everything(storage, disk)
            else:
                assert facts_while_open(storage) == OLD_FACTS[1], "all is as it was"
        storage.close()
        assert disk.retried == [], "a sync that had failed was tried again on its descriptor"
        found = facts_of(folder)
        if error is None:
            assert found == new_facts
        else:
            assert between(OLD_FACTS, new_facts, found), f"after {failed_call} failed: {found}"
        assert len(list(folder.glob("app-*"))) == 1
        assert list(folder.glob("*.tmp-*")) == []
        if failed_call == "":
            break
    assert failed_calls
    assert failed_call == "", "the step makes more calls than this test expects"
    assert set(failed_calls) & {"fsync", "fdatasync"}
    assert "pwrite" in failed_calls


def test_faulty_disk_notices_a_repeated_sync(tmp_path):
    disk = FaultyDisk()
    fd = disk.open(str(tmp_path / "file"), os.O_RDWR | os.O_CREAT)
    disk.arm(0)
    with pytest.raises(OSError, match="error"):
        disk.fdatasync(fd)
    disk.fdatasync(fd)
    assert disk.retried == [fd]
    disk.close(fd)


def facts_while_open(storage: Storage) -> int:
    check_file(storage)
    return storage.stored_index


def assert_refuses_everything(storage: Storage, disk: FaultyDisk) -> None:
    """After a failure each further call raises, and makes no call on the disk."""
    disk.arm(-1)
    calls: list[Callable[[], object]] = [
        lambda: storage.append(None, None, storage.last_index + 1, [line(1)]),
        lambda: storage.append(None, None, 1, []),
        lambda: storage.begin_append(storage.last_index + 1, [line(1)]),
        lambda: storage.rewrite(state_of(9, 2), 9),
        lambda: storage.write_app(9, [b"x"]),
        lambda: storage.incoming(9, 9),
        lambda: storage.write_outgoing(b""),
    ]
    for call in calls:
        with pytest.raises(StorageError, match="failed"):
            call()
    assert disk.count == 0


@pytest.mark.medium
@pytest.mark.parametrize("fault", FAULTS)
def test_no_data_is_lost_if_any_system_call_of_opening_fails(tmp_path, fault):
    """The error names the folder or the file, and the stored data is still there."""
    base(tmp_path, QuickDisk(), vote_behind=True).close()
    failed_calls = []
    for number in range(100):
        disk = FaultyDisk(*FAULTS[fault])
        disk.arm(number)
        try:
            storage, _ = Storage.open(tmp_path, disk=disk)
            storage.close()
        except StorageError as error:
            if str(tmp_path) not in str(error):
                pytest.fail(f"{error} does not say where")
            assert disk.failed_call
        else:
            assert disk.failed_call in ("", *HARMLESS)
        assert disk.retried == []
        assert facts_of_unchanged(tmp_path) == OLD_FACTS
        if disk.failed_call == "":
            break
        failed_calls.append(disk.failed_call)
    assert disk.failed_call == ""
    assert {"open", "lock", "pread", "pwrite", "fsync", "rename", "fsync_folder", "size"} <= set(failed_calls)


@pytest.mark.parametrize("fault", FAULTS)
def test_new_folder_can_be_used_after_any_system_call_failed(tmp_path, fault):
    """The folder then has its first state or nothing. In both cases it can be used afterwards."""
    failed_calls = []
    for number in range(100):
        folder = tmp_path / str(number)
        disk = FaultyDisk(*FAULTS[fault])
        disk.arm(number)
        error = None
        try:
            storage, _ = Storage.open(folder, disk=disk)
            try:
                storage.rewrite(state_of(0), None, hard_state=OLD_VOTE)
            finally:
                storage.close()
        except StorageError as raised:
            error = raised
            assert str(folder) in str(error)
        assert disk.retried == []
        call = disk.failed_call
        founded: Facts = (OLD_VOTE, 0, 0, None, ())
        assert facts_of(folder) in ((founded,) if error is None else (founded, None))
        if call == "":
            break
        assert error is not None or call in HARMLESS
        failed_calls.append(call)
    assert {"mkdir", "is_folder", "open", "pwrite", "fsync", "rename", "fsync_folder"} <= set(failed_calls)


def facts_of_unchanged(folder: Path) -> Facts:
    """Returns `facts_of` a copy, so that the folder does not change."""
    copy = folder / "copy"
    copy.mkdir()
    for path in folder.iterdir():
        if path.is_file():
            (copy / path.name).write_bytes(path.read_bytes())
    found = facts_of(copy)
    for path in copy.iterdir():
        path.unlink()
    copy.rmdir()
    return found


def test_storage_refuses_appends_after_an_interrupted_write(tmp_path):
    class Interrupting(QuickDisk):
        def fdatasync(self, fd: int) -> None:
            raise KeyboardInterrupt

    storage = base(tmp_path, QuickDisk(), vote_behind=True)
    storage.close()
    storage, _ = Storage.open(tmp_path, disk=Interrupting())
    with pytest.raises(KeyboardInterrupt):
        storage.append(None, None, 4, [line(2)])
    with pytest.raises(StorageError, match="append failed"):
        storage.append(None, None, 4, [line(2)])
    storage.close()


def test_unused_file_that_cannot_be_removed_is_removed_later(tmp_path):
    disk = FaultyDisk()
    storage = base(tmp_path, disk, vote_behind=True)
    old = storage.stored_state.app
    assert old is not None
    disk.unlink = lambda path: (_ for _ in ()).throw(OSError(5, "no"))  # type: ignore[method-assign]
    storage.rewrite(state_of(0), 0)
    assert storage.failed is None
    assert (tmp_path / old.name).exists()
    del disk.unlink
    storage.rewrite(state_of(0), 0)
    assert not (tmp_path / old.name).exists()
    storage.close()


def test_file_that_cannot_be_removed_is_logged_once_and_a_missing_one_never(tmp_path, caplog):
    def refuse(path: str) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    disk = QuickDisk()
    storage = base(tmp_path, disk, vote_behind=True)
    old = tmp_path / storage.current.name
    storage.remove("missing")
    disk.unlink = refuse
    for _ in range(3):
        storage.rewrite(state_of(0), 0)
    storage.close()
    assert caplog.messages == [f"can't remove {old}, which is no longer needed: Operation not permitted"]


@pytest.mark.parametrize("call", ["rename", "fsync_folder"])
def test_storage_goes_on_if_its_folder_is_removed_during_a_rewrite(tmp_path, call):
    """The file is still open, so the node goes on, and writes its files again."""
    folder = tmp_path / "node"

    class Removing(QuickDisk):
        def rename(self, source: str, target: str) -> None:
            if call == "rename":
                shutil.rmtree(folder)
            super().rename(source, target)

        def fsync_folder(self, path: str) -> None:
            if call == "fsync_folder":
                shutil.rmtree(folder)
            Disk.fsync_folder(self, path)

    storage = base(folder, QuickDisk(), vote_behind=True)
    storage.disk = Removing()
    if call == "rename":
        with pytest.raises(StorageError, match="No such file"):
            storage.rewrite(state_of(2, 2), 2)
    else:
        storage.rewrite(state_of(2, 2), 2)
    assert storage.failed is None
    assert not storage.is_in_place
    storage.disk = QuickDisk()
    storage.append(None, None, 4, [line(2, "d")])
    storage.reclaim()
    storage.rewrite(state_of(3, 2), 3)
    storage.close()
    assert facts_of(folder) == (OLD_VOTE, 3, 2, None, (line(2, "d"),))


def replace_folder(folder):
    """Removes the folder, and leaves another node in its place, as a restore does. Returns the files of that node."""
    shutil.rmtree(folder)
    base(folder, QuickDisk(), vote_behind=False).close()
    return files_beside_the_lock(folder)


def files_beside_the_lock(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "raftfast.lock"}


@pytest.mark.parametrize("how", ["reclaim", "cut"])
def test_storage_leaves_a_node_alone_that_was_put_in_the_place_of_its_folder(tmp_path, how):
    folder = tmp_path / "node"
    storage = base(folder, QuickDisk(), vote_behind=True)
    files = replace_folder(folder)
    call = storage.reclaim if how == "reclaim" else lambda: storage.append(NEW_VOTE, 3, 3, [line(3, "d")])
    with pytest.raises(StorageError, match="was replaced while the node was running"):
        call()
    assert files_beside_the_lock(folder) == files
    Storage.open(folder, claims=True)[0].close()  # it is neither locked nor marked as a copy
    storage.close()


@pytest.mark.parametrize("call", ["open", "names"])
def test_rewrite_leaves_a_node_alone_that_is_put_in_the_place_of_its_folder_meanwhile(tmp_path, call):
    """The process stalls before it creates the new file, or before it removes the old ones."""
    folder = tmp_path / "node"
    files = {}

    def replacing(disk, *args):
        if not files:
            files.update(replace_folder(folder))
        return getattr(Disk, call)(disk, *args)

    storage = base(folder, QuickDisk(), vote_behind=True)
    storage.disk = type("Replacing", (QuickDisk,), {call: replacing})()
    with contextlib.suppress(StorageError):
        storage.rewrite(state_of(2, 2), 2)
    storage.close()
    assert any(name.startswith("app-") for name in files)
    assert files_beside_the_lock(folder) == files


@pytest.mark.parametrize("left", ["own file", "empty file"])
def test_storage_reclaims_a_folder_without_the_data_of_another_node(tmp_path, left):
    folder = tmp_path / "node"
    storage = base(folder, QuickDisk(), vote_behind=True)
    (folder / "raftfast.lock").unlink()
    if left == "empty file":
        (folder / "nodes.conf").unlink()
        (folder / "nodes.conf").touch()
    storage.reclaim()
    storage.rewrite(state_of(2, 2), 2)
    assert storage.is_in_place
    storage.close()


def test_storage_cuts_its_log_after_its_folder_was_removed(tmp_path):
    """A cut before the newest vote rewrites the file. The node may not have noticed the removal yet."""
    folder = tmp_path / "node"
    storage = base(folder, QuickDisk(), vote_behind=True)
    shutil.rmtree(folder)
    storage.append(NEW_VOTE, 3, 3, [line(3, "d")])
    assert not storage.is_in_place, "the app state is still missing"
    storage.rewrite(state_of(1, 1), 1)
    storage.close()
    assert facts_of(folder) == (NEW_VOTE, 1, 1, None, (line(2, "b"), line(3, "d")))


def test_rewrite_names_no_new_app_state_file_that_was_removed(tmp_path):
    storage = base(tmp_path, QuickDisk(), vote_behind=True)
    app = storage.write_app(2, [b"new"])
    (tmp_path / app.name).unlink()
    with pytest.raises(StorageError, match=f"{app.name} was removed"):
        storage.rewrite(state_of(2, 2, app=app), 2)
    assert storage.failed is None
    storage.close()
    assert facts_of(tmp_path) == (OLD_VOTE, 0, 0, b"old", OLD_LINES)


def test_rewrite_changes_no_file_of_a_node_that_has_taken_the_removed_folder(tmp_path):
    folder = tmp_path / "node"
    storage = base(folder, QuickDisk(), vote_behind=True)
    shutil.rmtree(folder)
    other = base(folder, QuickDisk(), vote_behind=False)
    before = {path: path.read_bytes() for path in folder.iterdir()}
    with pytest.raises(StorageError, match="the data directory was removed"):
        storage.rewrite(state_of(2, 2), 2)
    with pytest.raises(StorageError, match="is in use by another process"):
        storage.append(NEW_VOTE, 3, 3, [line(3, "d")])
    assert {path: path.read_bytes() for path in folder.iterdir()} == before
    storage.close()
    other.close()
