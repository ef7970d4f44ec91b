"""The storage over restarts: appends, votes, cuts, rewrites, app state files, the lock, damaged folders."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import select
import subprocess
import sys
import threading
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from types import SimpleNamespace

import pytest
from storage_disks import (
    MY_ID,
    NODES,
    OTHER_ID,
    THIRD_ID,
    CountingDisk,
    QuickDisk,
    facts_of,
    line,
    node,
    state_of,
    write,
)

from raftfast.errors import InvariantViolation, ParseError, SnapshotError, StorageError
from raftfast.hot import disk_py, nodesconf
from raftfast.records import AppFile, HardState, NodeRecord, NodesConf, StoredState
from raftfast.runtime.storage import Storage, app_of, copy_aside, inspect
from raftfast.runtime.storage.disk import Disk
from raftfast.runtime.storage.folder import Folder, refuse_if_in_use
from stored_file import check_file

VECTORS = Path(__file__).resolve().parents[2] / "vectors" / "nodesconf"
FIRST = HardState(1, MY_ID)


def opened(folder: Path, disk: QuickDisk | None = None) -> Storage:
    """Opens a folder. If it is new, first stores a state of index 0."""
    storage, loaded = Storage.open(folder, disk=disk or QuickDisk())
    if loaded.conf is None:
        storage.rewrite(state_of(0), None, hard_state=FIRST)
    return storage


def filled(folder: Path, count: int, disk: QuickDisk | None = None) -> Storage:
    storage = opened(folder, disk)
    storage.append(None, None, 1, [line(1, f"e{index}") for index in range(1, count + 1)])
    return storage


def entries(*names: str, term: int = 1) -> tuple[bytes, ...]:
    return tuple(line(term, name) for name in names)


# Fresh folders.


def test_new_folder_is_created_locked_and_empty(tmp_path):
    storage, loaded = Storage.open(tmp_path / "new")
    assert (loaded.conf, loaded.stored, loaded.app, loaded.hard_state) == (None, None, None, HardState(0, None))
    assert (storage.last_index, storage.stored_index, storage.log_bytes, storage.state_bytes) == (0, 0, 0, 0)
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == ["raftfast.lock"]
    assert (tmp_path / "new" / "raftfast.lock").read_text() == f"{os.getpid()}\n"
    storage.close()
    again, loaded = Storage.open(tmp_path / "new")
    assert loaded.conf is None
    again.close()


def test_append_before_the_first_state_is_refused(tmp_path):
    storage, _ = Storage.open(tmp_path)
    with pytest.raises(InvariantViolation):
        storage.append(FIRST, None, 1, [line(1)])
    assert storage.failed is None
    assert not (tmp_path / "nodes.conf").exists()
    storage.close()


def test_missing_parent_folder_is_not_created(tmp_path):
    with pytest.raises(StorageError, match="the directory above it does not exist"):
        Storage.open(tmp_path / "a" / "b")
    assert list(tmp_path.iterdir()) == []


def test_file_instead_of_a_folder_and_the_reverse_are_refused(tmp_path):
    (tmp_path / "plain").write_text("x")
    with pytest.raises(StorageError, match="is not a directory"):
        Storage.open(tmp_path / "plain")
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "nodes.conf").mkdir()
    with pytest.raises(StorageError, match=r"nodes\.conf: Is a directory"):
        Storage.open(tmp_path / "d")


def test_pipe_instead_of_a_file_is_refused(tmp_path):
    os.mkfifo(tmp_path / "nodes.conf")
    with pytest.raises(StorageError, match="not a regular file"):
        Storage.open(tmp_path)


# Appending.


def test_append_is_one_write_and_one_fdatasync(tmp_path):
    disk = CountingDisk()
    storage = opened(tmp_path, disk)
    disk.calls.clear()
    storage.append(HardState(2, None), None, 1, [line(2, f"e{n}") for n in range(100)])
    assert disk.calls == ["pwrite", "fdatasync"]
    check_file(storage)
    storage.close()


def test_append_without_changes_makes_no_system_call(tmp_path):
    disk = CountingDisk()
    storage = opened(tmp_path, disk)
    disk.calls.clear()
    storage.append(None, None, 1, [])
    storage.append(FIRST, 1, 1, [])
    assert disk.calls == []
    storage.close()


def test_entries_votes_and_terms_survive_a_restart(tmp_path):
    storage = opened(tmp_path)
    storage.append(None, None, 1, entries("a", "b"))
    storage.append(HardState(3, None), None, 3, [])
    storage.append(HardState(3, OTHER_ID), None, 3, [line(3, "c")])
    storage.append(HardState(4, None), None, 4, [])
    check_file(storage)
    assert (storage.last_index, storage.stored_index) == (3, 0)
    storage.close()
    assert facts_of(tmp_path) == (HardState(4, None), 0, 0, None, (*entries("a", "b"), line(3, "c")))


def test_opening_a_folder_folds_the_file_into_one_vars_line(tmp_path):
    storage = opened(tmp_path)
    for term in range(2, 9):
        storage.append(HardState(term, OTHER_ID), None, 1, [])
    storage.close()
    assert (tmp_path / "nodes.conf").read_bytes().count(b"vars ") == 8
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert loaded.hard_state == HardState(8, OTHER_ID)
    assert (tmp_path / "nodes.conf").read_bytes().count(b"vars ") == 1
    assert storage.log_bytes == 0
    check_file(storage)
    storage.close()


def test_app_data_with_any_bytes_is_the_same_after_a_restart(tmp_path):
    data = bytes(byte for byte in range(256) if byte not in b"\n\\") + b"\\\\ \\n  log vars\r"
    storage = opened(tmp_path)
    storage.append(None, None, 1, [b"1 APP - " + data, b"1 NOOP"])
    check_file(storage)
    storage.close()
    facts = facts_of(tmp_path)
    assert facts is not None
    assert facts[4] == (b"1 APP - " + data, b"1 NOOP")


def test_log_bytes_and_state_bytes_match_the_files(tmp_path):
    storage = opened(tmp_path)
    head = (tmp_path / "nodes.conf").stat().st_size
    assert (storage.log_bytes, storage.state_bytes) == (0, head)
    app = storage.write_app(0, [b"12345"])
    storage.rewrite(state_of(0, app=app), 0)
    head = (tmp_path / "nodes.conf").stat().st_size
    storage.append(None, None, 1, [line(1)])
    assert storage.log_bytes == (tmp_path / "nodes.conf").stat().st_size - head
    assert storage.state_bytes == head + 5
    storage.close()


def test_bytes_up_to_tells_what_a_rewrite_frees_and_copies(tmp_path):
    storage, loaded = Storage.open(tmp_path / "fresh", disk=QuickDisk())
    assert loaded.conf is None
    assert storage.bytes_up_to(0) == (0, 0)
    storage.close()
    storage = filled(tmp_path, 3)
    sizes = [0]
    sizes += [len(nodesconf.log_line(index, line(1, f"e{index}"))) for index in (1, 2, 3)]
    assert [storage.bytes_up_to(index) for index in range(5)] == [
        (0, 0),
        (sizes[1], sizes[2] + sizes[3]),
        (sizes[1] + sizes[2], sizes[3]),
        (sum(sizes), 0),
        (sum(sizes), 0),  # more may be applied than is on the disk
    ]
    storage.append(HardState(2, OTHER_ID), None, 4, [line(2, "e4")])
    gone, kept = storage.bytes_up_to(3)
    assert kept == len(nodesconf.log_line(4, line(2, "e4")))
    assert gone + kept == storage.log_bytes  # no rewrite copies a term and a vote between the lines
    state_bytes, size = storage.state_bytes, (tmp_path / "nodes.conf").stat().st_size
    storage.rewrite(state_of(3), 3)
    assert (tmp_path / "nodes.conf").stat().st_size == size - gone + storage.state_bytes - state_bytes
    assert storage.bytes_up_to(3) == (0, 0)
    assert storage.bytes_up_to(4) == (kept, 0)
    storage.append(None, 4, 4, [])
    assert storage.bytes_up_to(4) == (0, 0)
    storage.close()


BAD_APPENDS = {
    "a term that goes back": (HardState(0, None), None, 4, []),
    "another vote in the term": (HardState(1, OTHER_ID), None, 4, []),
    "a vote taken back": (HardState(1, None), None, 4, []),
    "an invalid node id": (HardState(2, "x"), None, 4, []),
    "a gap": (None, None, 5, [line(1)]),
    "an overlap without a cut": (None, None, 3, [line(1)]),
    "a gap after the cut": (None, 2, 3, [line(1)]),
    "an entry before its term": (None, None, 4, [line(2)]),
}


@pytest.mark.parametrize("case", BAD_APPENDS)
def test_invalid_append_raises_an_error_and_changes_nothing(tmp_path, case):
    storage = filled(tmp_path, 3)
    before = (tmp_path / "nodes.conf").read_bytes()
    with pytest.raises(InvariantViolation):
        storage.append(*BAD_APPENDS[case])
    assert storage.failed is None
    assert (tmp_path / "nodes.conf").read_bytes() == before
    storage.append(None, None, 4, [line(1, "e4")])
    check_file(storage)
    storage.close()


@pytest.mark.parametrize("bad", [b"1 NOOP\n", b"x NOOP", b""])
def test_invalid_line_is_refused_before_anything_is_written(tmp_path, bad):
    storage = filled(tmp_path, 1)
    before = (tmp_path / "nodes.conf").read_bytes()
    with pytest.raises(ValueError):
        storage.append(HardState(2, None), None, 2, [bad])
    assert storage.failed is None
    assert (tmp_path / "nodes.conf").read_bytes() == before
    storage.close()


# Appending without blocking.


def test_writer_makes_the_same_calls_and_bytes_as_append(tmp_path):
    """Later calls can go on after such a write."""
    folders = tmp_path / "appended", tmp_path / "written"
    for folder, by_writer in zip(folders, (False, True), strict=True):
        disk = CountingDisk()
        storage = filled(folder, 3, disk)
        disk.calls.clear()
        for index, names in ((4, "d"), (5, "efg"), (8, "")):
            if by_writer:
                write(storage, index, entries(*names))
            else:
                storage.append(None, None, index, entries(*names))
        assert disk.calls[:4] == ["pwrite", "fdatasync"] * 2
        check_file(storage)
        storage.append(HardState(2, OTHER_ID), 6, 6, [line(2, "h")])
        check_file(storage)
        storage.close()
    assert (folders[0] / "nodes.conf").read_bytes() == (folders[1] / "nodes.conf").read_bytes()


def test_write_counts_only_after_it_is_durable(tmp_path):
    storage = filled(tmp_path, 3)
    before = storage.last_index, storage.log_bytes, storage.bytes_up_to(3)
    writing = storage.begin_append(4, entries("d"))
    storage.writer.write(*writing)
    select.select([storage.writer], [], [])
    assert (storage.last_index, storage.log_bytes, storage.bytes_up_to(3)) == before
    storage.finish_append(storage.writer.take_result())
    assert (storage.last_index, storage.log_bytes) == (4, before[1] + len(writing[2]))
    check_file(storage)
    storage.close()


def test_writer_works_on_the_real_disk(tmp_path):
    storage = opened(tmp_path, Disk())
    write(storage, 1, entries("a"))
    check_file(storage)
    storage.close()
    assert facts_of(tmp_path) == (FIRST, 0, 0, None, entries("a"))


@pytest.mark.parametrize("case", ["a gap", "an overlap without a cut", "an entry before its term"])
def test_invalid_write_raises_an_error_and_changes_nothing(tmp_path, case):
    storage = filled(tmp_path, 3)
    with pytest.raises(InvariantViolation):
        storage.begin_append(*BAD_APPENDS[case][2:])
    with pytest.raises(ValueError):
        storage.begin_append(4, [b"1 NOOP\n"])
    write(storage, 4, entries("d"))
    check_file(storage)
    storage.close()


def test_lines_that_the_stored_state_covers_are_not_written(tmp_path):
    storage = filled(tmp_path, 2)
    storage.rewrite(state_of(4, 1), 4)
    write(storage, 3, entries("c", "d"))
    write(storage, 4, entries("d", "e"))
    check_file(storage)
    storage.close()
    assert facts_of(tmp_path) == (FIRST, 4, 1, None, entries("e"))


def test_only_one_append_or_rewrite_can_run_at_a_time(tmp_path):
    def called_meanwhile(fd: int) -> None:
        with pytest.raises(InvariantViolation, match="at a time"):
            storage.begin_append(5, entries("e"))

    disk = QuickDisk()
    storage = filled(tmp_path, 3, disk)
    with pytest.raises(InvariantViolation, match="no append was prepared"):
        storage.finish_append(0)
    writing = storage.begin_append(4, entries("d"))
    calls = (
        lambda: storage.begin_append(5, entries("e")),
        lambda: storage.append(None, None, 5, entries("e")),
        lambda: storage.rewrite(state_of(3, 1), 3),
    )
    for call in calls:
        with pytest.raises(InvariantViolation, match="at a time"):
            call()
    storage.discard_app(storage.write_app(3, [b"meanwhile"]))
    storage.writer.write(*writing)
    select.select([storage.writer], [], [])
    storage.finish_append(storage.writer.take_result())
    check_file(storage)
    disk.fdatasync = called_meanwhile  # type: ignore[method-assign]
    storage.append(None, None, 5, entries("e"))
    storage.close()


def test_close_waits_for_a_write_before_it_closes_the_file(tmp_path):
    disk = CountingDisk()
    storage = filled(tmp_path, 3, disk)
    disk.calls.clear()
    storage.writer.write(*storage.begin_append(4, entries("d" * 1_000_000)))
    storage.close()
    assert disk.calls[:3] == ["pwrite", "fdatasync", "close"]
    assert facts_of(tmp_path) == (FIRST, 0, 0, None, entries("e1", "e2", "e3", "d" * 1_000_000))


# Cutting.


@pytest.mark.parametrize("index", [1, 2, 3])
def test_cut_after_the_vote_truncates_the_file(tmp_path, index):
    disk = CountingDisk()
    storage = opened(tmp_path, disk)
    storage.append(HardState(2, OTHER_ID), None, 1, [])
    storage.append(None, None, 1, entries("a", "b", "c"))
    disk.calls.clear()
    storage.append(HardState(3, THIRD_ID), index, index, [line(3, "n"), line(3, "m")])
    assert "rename" not in disk.calls
    assert [call for call in disk.calls if call != "pread"] == ["ftruncate", "fdatasync", "pwrite", "fdatasync"]
    check_file(storage)
    storage.append(HardState(4, None), index + 2, index + 2, [line(4, "o")])
    check_file(storage)
    storage.close()
    kept = entries("a", "b", "c")[: index - 1]
    assert facts_of(tmp_path) == (HardState(4, None), 0, 0, None, (*kept, line(3, "n"), line(3, "m"), line(4, "o")))


@pytest.mark.parametrize("index", [1, 2, 3])
def test_cut_before_the_vote_rewrites_the_file(tmp_path, index):
    disk = CountingDisk()
    storage = filled(tmp_path, 3, disk)
    storage.append(HardState(2, OTHER_ID), None, 4, [])
    disk.calls.clear()
    storage.append(None, index, index, [line(2, "n")])
    assert "rename" in disk.calls
    assert "ftruncate" not in disk.calls
    check_file(storage)
    storage.close()
    kept = entries("e1", "e2", "e3")[: index - 1]
    assert facts_of(tmp_path) == (HardState(2, OTHER_ID), 0, 0, None, (*kept, line(2, "n")))


def test_cut_can_drop_no_lines_or_all_lines(tmp_path):
    storage = filled(tmp_path, 3)
    storage.append(None, 4, 4, entries("d"))
    storage.append(None, 3, 3, [])
    assert storage.last_index == 2
    storage.append(None, 1, 1, [])
    assert (storage.last_index, storage.log_bytes) == (0, 0)
    check_file(storage)
    storage.close()


def test_cut_of_applied_lines_is_refused(tmp_path):
    storage = filled(tmp_path, 3)
    storage.rewrite(state_of(2, 1), 2)
    with pytest.raises(InvariantViolation, match="stored as applied"):
        storage.append(None, 2, 2, [line(1)])
    storage.close()


# Rewriting.


def test_rewrite_keeps_all_lines_above_the_stored_state(tmp_path):
    storage = filled(tmp_path, 3)
    storage.append(HardState(2, OTHER_ID), None, 4, [line(2, "e4")])
    state = state_of(2, 1, cluster_id=THIRD_ID, joining=True, raft_leader=OTHER_ID, extra={"newName": "7"})
    storage.append(HardState(3, None), None, 5, [line(3, "e5")])
    storage.rewrite(state, 2)
    assert (storage.stored_index, storage.last_index) == (2, 5)
    check_file(storage)
    storage.append(None, None, 6, [line(3, "e6")])
    storage.append(None, 5, 5, [line(3, "f5")])
    check_file(storage)
    storage.close()
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert loaded.stored == state
    assert loaded.hard_state == HardState(3, None)
    assert loaded.conf is not None
    assert [(index, entry) for index, _, entry in loaded.conf.entries] == [
        (3, line(1, "e3")),
        (4, line(2, "e4")),
        (5, line(3, "f5")),
    ]
    storage.close()


def test_rewrite_and_cut_work_at_each_index(tmp_path):
    """The log has lines and votes in turn. Each rewrite and cut must give the right entries and a valid file."""
    for number, (keep, cut) in enumerate(combinations(range(8), 2)):
        storage = opened(tmp_path / str(number))
        for index in range(1, 7):
            storage.append(HardState(index, MY_ID), None, index, [line(index, f"e{index}")])
            storage.append(HardState(index + 1, None), None, index + 1, [])
        storage.rewrite(state_of(keep, keep), keep)
        check_file(storage)
        storage.append(HardState(9, OTHER_ID), cut, cut, [line(9, "n")])
        check_file(storage)
        storage.close()
        wanted = (*(line(index, f"e{index}") for index in range(keep + 1, cut)), line(9, "n"))
        assert facts_of(tmp_path / str(number)) == (HardState(9, OTHER_ID), keep, keep, None, wanted)


def test_installed_state_replaces_all_lines(tmp_path):
    storage = filled(tmp_path, 5)
    app = storage.write_app(3, [b"state"])
    storage.rewrite(state_of(3, 2, app=app), None, hard_state=HardState(2, None))
    assert (storage.stored_index, storage.last_index) == (3, 3)
    storage.append(None, None, 4, [line(2, "n")])
    storage.close()
    assert facts_of(tmp_path) == (HardState(2, None), 3, 2, b"state", (line(2, "n"),))


def test_state_can_be_stored_before_the_lines_that_it_covers(tmp_path):
    """A node applies entries before they are on its own disk (PROTOCOL 5.5)."""
    storage = filled(tmp_path, 2)
    storage.rewrite(state_of(4, 1), 4)
    storage.append(None, 3, 3, entries("e3", "e4"))
    assert storage.last_index == 4
    storage.append(None, None, 4, entries("e4", "e5"))
    check_file(storage)
    storage.close()
    assert facts_of(tmp_path) == (FIRST, 4, 1, None, entries("e5"))


BAD_REWRITES = {
    "an index that goes back": (state_of(1, 1), 1, {}),
    "a gap between state and lines": (state_of(3, 1), 4, {}),
    "lines that the state covers": (state_of(3, 1), 2, {}),
    "a term that goes back": (state_of(3, 1), 3, {"hard_state": HardState(0, None)}),
    "a state above the term": (state_of(3, 2), 3, {}),
    "a reset that keeps lines": (state_of(3, 1), 3, {"reset": True}),
    "no line of this node": (StoredState((node(OTHER_ID, "master"),), 3, 1), 3, {}),
    "two lines of this node": (StoredState((NODES[0], node(OTHER_ID, "myself", "master")), 3, 1), 3, {}),
    "a reserved name": (state_of(3, 1, extra={"lastApplied": 7}), 3, {}),
    "a missing app file": (state_of(3, 1, app=AppFile("app-3-0123456789abcdef", 0, 0)), 3, {}),
}


@pytest.mark.parametrize("case", BAD_REWRITES)
def test_invalid_rewrite_raises_an_error_and_changes_nothing(tmp_path, case):
    storage = filled(tmp_path, 3)
    storage.rewrite(state_of(2, 1), 2)
    before = (tmp_path / "nodes.conf").read_bytes()
    state, keep_above, more = BAD_REWRITES[case]
    with pytest.raises(InvariantViolation):
        storage.rewrite(state, keep_above, **more)
    assert storage.failed is None
    assert (tmp_path / "nodes.conf").read_bytes() == before
    storage.append(None, None, 4, [line(1, "e4")])
    check_file(storage)
    storage.close()


def test_reset_can_lower_the_term_and_the_index(tmp_path):
    storage = filled(tmp_path, 3)
    storage.rewrite(state_of(2, 1), 2, hard_state=HardState(5, OTHER_ID))
    storage.rewrite(state_of(0, joining=True), None, hard_state=HardState(0, None), reset=True)
    assert (storage._hard, storage.stored_index, storage.last_index) == (HardState(0, None), 0, 0)
    check_file(storage)
    storage.close()
    assert facts_of(tmp_path) == (HardState(0, None), 0, 0, None, ())


# App state files.


def app_names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.name.startswith("app-")}


def test_old_app_file_is_removed_after_the_new_one_is_committed(tmp_path):
    storage = opened(tmp_path)
    first = storage.write_app(0, [b"a", b"", b"bc" * 700_000])
    assert first == AppFile(first.name, 1_400_001, nodesconf.crc64(b"a" + b"bc" * 700_000))
    storage.rewrite(state_of(0, app=first), 0)
    second = storage.write_app(0, [])
    assert second == AppFile(second.name, 0, 0)
    assert app_names(tmp_path) == {first.name, second.name}
    storage.rewrite(state_of(0, app=second), 0)
    assert app_names(tmp_path) == {second.name}
    storage.rewrite(state_of(0, app=second), 0)
    assert app_names(tmp_path) == {second.name}
    storage.close()
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert loaded.app == second
    assert b"".join(storage.read_app(second)) == b""
    storage.rewrite(state_of(0), 0)
    assert app_names(tmp_path) == set()
    storage.close()


def test_rewrite_keeps_an_app_file_that_is_being_written(tmp_path):
    storage = opened(tmp_path)
    begun, go_on = threading.Event(), threading.Event()
    written: list[AppFile] = []

    def pieces():
        yield b"x" * (1 << 20)
        begun.set()
        go_on.wait(120)
        yield b"y"

    writer = threading.Thread(target=lambda: written.append(storage.write_app(0, pieces())))
    writer.start()
    assert begun.wait(120)
    storage.rewrite(state_of(0), 0)
    assert len(app_names(tmp_path)) == 1
    go_on.set()
    writer.join(120)
    storage.rewrite(state_of(0), 0)
    assert app_names(tmp_path) == {written[0].name}
    storage.rewrite(state_of(0, app=written[0]), 0)
    storage.close()
    facts = facts_of(tmp_path)
    assert facts is not None
    assert facts[3] == b"x" * (1 << 20) + b"y"


def test_failed_or_cancelled_app_file_is_removed(tmp_path):
    storage = opened(tmp_path)

    def failing():
        yield b"x" * (2 << 20)
        raise KeyError("the service's own")

    with pytest.raises(KeyError):
        storage.write_app(1, failing())
    with pytest.raises(SnapshotError, match="cancelled"):
        storage.write_app(1, [b"a"], lambda: True)
    with pytest.raises(TypeError):
        storage.write_app(1, ["text"])  # type: ignore[list-item]
    assert app_names(tmp_path) == set()
    assert storage.failed is None
    storage.close()


def test_discarded_app_file_is_removed_after_its_last_pin(tmp_path):
    storage = opened(tmp_path)
    app = storage.write_app(0, [b"abc"])
    storage.pin(app)
    storage.pin(app)
    storage.discard_app(app)
    storage.unpin(app)
    assert app_names(tmp_path) == {app.name}
    storage.unpin(app)
    assert app_names(tmp_path) == set()
    with pytest.raises(StorageError, match="no longer kept"):
        storage.pin(app)
    with pytest.raises(InvariantViolation, match="not pinned"):
        storage.unpin(app)
    storage.close()


def test_app_file_that_is_unpinned_during_its_commit_stays(tmp_path):
    class LettingGo(QuickDisk):
        def rename(self, source: str, target: str) -> None:
            storage.unpin(app)
            super().rename(source, target)

    opened(tmp_path).close()
    storage, _ = Storage.open(tmp_path, disk=QuickDisk())
    app = storage.write_app(0, [b"abc"])
    storage.pin(app)
    storage.discard_app(app)
    storage._disk = LettingGo()
    storage.rewrite(state_of(0, app=app), 0)
    assert app_names(tmp_path) == {app.name}
    storage.close()
    facts = facts_of(tmp_path)
    assert facts is not None
    assert facts[3] == b"abc"


def test_app_file_stays_while_it_is_read(tmp_path):
    storage = opened(tmp_path)
    app = storage.write_app(0, [b"a" * (1 << 20), b"b"])
    storage.rewrite(state_of(0, app=app), 0)
    reading = storage.read_app(app)
    assert next(reading) == b"a" * (1 << 20)
    storage.rewrite(state_of(0), 0)
    assert app_names(tmp_path) == {app.name}
    assert list(reading) == [b"b"]
    assert app_names(tmp_path) == set()
    storage.close()


def test_unused_files_are_removed_only_after_a_commit(tmp_path):
    strays = ["app-1-0123456789abcdef", "nodes.conf.tmp-1-2"]
    others = ["app-1-xyz", "app-1-0123456789abcdef.bak", "nodes.conf.tmp", "notes.txt", "nodes.conf.tmp-a-2"]
    for name in strays + others:
        (tmp_path / name).write_text("x")
    storage, _ = Storage.open(tmp_path, disk=QuickDisk())
    assert {path.name for path in tmp_path.iterdir()} >= {*strays, *others}
    storage.rewrite(state_of(0), None, hard_state=FIRST)
    assert {path.name for path in tmp_path.iterdir()} == {*others, "nodes.conf", "raftfast.lock"}
    storage.close()
    for name in strays:
        (tmp_path / name).write_text("x")
    Storage.open(tmp_path, disk=QuickDisk())[0].close()
    assert {path.name for path in tmp_path.iterdir()} == {*others, "nodes.conf", "raftfast.lock"}


# Folders that are refused; nothing in them changes.


def folder_bytes(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "raftfast.lock"}


def refused(folder: Path, pattern: str) -> None:
    before = folder_bytes(folder)
    with pytest.raises(StorageError, match=pattern):
        Storage.open(folder, disk=QuickDisk())
    assert folder_bytes(folder) == before


def test_missing_or_damaged_app_file_is_refused(tmp_path):
    storage = opened(tmp_path)
    app = storage.write_app(0, [b"abcdef"])
    storage.rewrite(state_of(0, app=app), 0)
    storage.close()
    path = tmp_path / app.name
    path.write_bytes(b"abcdeg")
    refused(tmp_path, f"{app.name}: the app state file has the checksum")
    path.write_bytes(b"abcde")
    refused(tmp_path, "has 5 bytes, nodes.conf says 6")
    path.unlink()
    refused(tmp_path, "No such file")
    path.write_bytes(b"abcdef")
    assert facts_of(tmp_path) is not None


def test_a_checksum_of_zero_is_checked_like_any_other(tmp_path):
    storage = opened(tmp_path)
    app = storage.write_app(0, [b"\0" * 9])
    assert app.crc == 0
    storage.rewrite(state_of(0, app=app), 0)
    storage.close()
    (tmp_path / app.name).write_bytes(b"\0" * 8 + b"\1")
    refused(tmp_path, "has the checksum")


@pytest.mark.parametrize("name", ["07_raft_corrupt_middle", "08_raft_index_gap", "x12_raft_snapshot_crc_mismatch"])
def test_error_for_a_damaged_file_names_the_line(tmp_path, name):
    data = (VECTORS / f"{name}.conf").read_bytes()
    (tmp_path / "nodes.conf").write_bytes(data)
    with pytest.raises(ParseError) as parsed:
        inspect(tmp_path / "nodes.conf")
    assert parsed.value.lineno > 0
    refused(tmp_path, rf"nodes\.conf: line {parsed.value.lineno}: .*not changed")


def test_error_for_a_gossip_file_says_what_to_do(tmp_path):
    (tmp_path / "nodes.conf").write_bytes((VECTORS / "01_small_valid.conf").read_bytes())
    refused(tmp_path, r"gossip cluster.*move the file away.*MEET")


def test_a_file_without_a_term_is_refused(tmp_path):
    (tmp_path / "nodes.conf").write_bytes(nodesconf.format_node_line(NODES[0]) + b"\n")
    refused(tmp_path, "currentTerm is missing")


def file_of(*nodes: NodeRecord, state: str = "lastApplied 5 snapshotTerm 2") -> bytes:
    lines = b"".join(nodesconf.format_node_line(record) + b"\n" for record in nodes or NODES)
    return lines + f"vars currentTerm 3 {state}\n".encode()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (file_of(NODES[0], node(OTHER_ID, "master", "handshake")), f"node {OTHER_ID} is in handshake and not a member"),
        (
            file_of(replace(NODES[0], flags=("myself", "slave"), primary_id=OTHER_ID), node(OTHER_ID, "handshake")),
            f"node {OTHER_ID} is in handshake and not a member",
        ),
        (file_of(state="lastApplied 5"), "lastApplied without snapshotTerm: the term of the stored state is unknown"),
        (file_of(state="lastApplied 18446744073709551615 snapshotTerm 2"), "lastApplied 1844.* no indexes for a log"),
        (file_of(state="lastApplied 9223372036854775808 snapshotTerm 2"), "lastApplied 9223.* no indexes for a log"),
    ],
)
def test_file_that_a_node_cannot_continue_is_refused_unchanged(tmp_path, data, reason):
    (tmp_path / "nodes.conf").write_bytes(data)
    for _ in range(2):
        refused(tmp_path, rf"nodes\.conf: {reason}.*; the file was not changed")
    assert inspect(tmp_path / "nodes.conf").vars["currentTerm"] == 3  # it can still be inspected


@pytest.mark.parametrize("state", ["lastApplied 9223372036854775807 snapshotTerm 2", "lastApplied 0", ""])
def test_file_with_the_lowest_or_highest_index_is_accepted(tmp_path, state):
    (tmp_path / "nodes.conf").write_bytes(file_of(state=state))
    assert facts_of(tmp_path) is not None


@pytest.mark.parametrize("name", ["06_raft_torn_last_line", "x11_raft_zero_checksums", "x14_raft_no_final_newline"])
def test_file_without_snapshot_term_can_be_inspected_but_not_opened(tmp_path, name):
    (tmp_path / "nodes.conf").write_bytes((VECTORS / f"{name}.conf").read_bytes())
    assert inspect(tmp_path / "nodes.conf").vars["lastApplied"] == 42
    refused(tmp_path, "lastApplied without snapshotTerm")


def test_check_can_refuse_a_folder_before_anything_is_written(tmp_path):
    filled(tmp_path, 2).close()
    with open(tmp_path / "nodes.conf", "ab") as file:
        file.write(b"log 0123")  # a rewrite would drop this
    before = folder_bytes(tmp_path)

    def check(conf: NodesConf) -> None:
        assert [index for index, _, _ in conf.entries] == [1, 2]
        assert folder_bytes(tmp_path) == before
        raise KeyError("not mine")

    with pytest.raises(KeyError, match="not mine"):
        Storage.open(tmp_path, disk=QuickDisk(), check=check)
    assert folder_bytes(tmp_path) == before
    assert facts_of(tmp_path) is not None  # the lock is free


def test_file_of_blank_lines_is_refused_but_a_restore_may_replace_an_empty_file(tmp_path):
    (tmp_path / "nodes.conf").write_bytes(b"\n\n\n")
    refused(tmp_path, "myself")
    (tmp_path / "nodes.conf").write_bytes(b"")
    assert facts_of(tmp_path) is None


def test_incomplete_last_line_is_dropped_with_a_warning(tmp_path):
    storage = filled(tmp_path, 2)
    storage.close()
    with open(tmp_path / "nodes.conf", "ab") as file:
        file.write(b"log 0123456789abcdef 3 1 AP")
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert any("27 bytes" in warning for warning in loaded.warnings)
    assert b"0123456789abcdef" not in (tmp_path / "nodes.conf").read_bytes()
    check_file(storage)
    storage.close()
    assert facts_of(tmp_path) == (FIRST, 0, 0, None, entries("e1", "e2"))


def test_complete_file_of_a_valkey_server_can_be_opened(tmp_path):
    data = (VECTORS / "05_raft_full.conf").read_bytes()
    (tmp_path / "nodes.conf").write_bytes(data)
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert (loaded.hard_state.current_term, storage.stored_index, storage.last_index) == (8, 42, 53)
    folded, original = inspect(tmp_path / "nodes.conf"), nodesconf.parse(data)
    assert (folded.vars, folded.entries) == (original.vars, original.entries)
    assert folded.nodes == tuple(sorted(original.nodes, key=lambda record: record.id))
    check_file(storage)
    storage.close()


# The lock.

HOLDER = """
import sys
from raftfast.runtime.storage import Storage
storage, _ = Storage.open(sys.argv[1])
print("locked", flush=True)
sys.stdin.read()
"""


@pytest.mark.processes
def test_two_processes_cannot_share_a_folder(tmp_path):
    opened(tmp_path).close()
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    with subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=environment,
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdin is not None
        assert holder.stdout.readline() == "locked\n"
        with pytest.raises(StorageError, match=rf"in use by another process \(pid {holder.pid}\)"):
            Storage.open(tmp_path)
        holder.stdin.close()
        assert holder.wait(120) == 0
    assert facts_of(tmp_path) is not None


@pytest.mark.medium
def test_error_mentions_reloaders_if_the_parent_process_uses_the_folder(tmp_path):
    """Flask and Django run a program twice during development."""
    storage = opened(tmp_path)
    program = "import sys; from raftfast.runtime.storage import Storage; Storage.open(sys.argv[1])"
    child = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True, timeout=60)
    assert f"is in use by the parent of this process (pid {os.getpid()}): if a reloader" in child.stderr
    storage.close()


def test_lock_works_on_nfs_which_needs_a_writable_file(tmp_path, monkeypatch):
    """Otherwise NFS refuses the lock with the error `Bad file descriptor`."""
    storage = opened(tmp_path)
    flock = fcntl.flock

    def as_nfs(fd: int, what: int) -> None:
        if fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        flock(fd, what)

    monkeypatch.setattr(fcntl, "flock", as_nfs)
    with pytest.raises(StorageError, match="in use by another process"):
        refuse_if_in_use(str(tmp_path))
    storage.close()


def test_two_checks_at_once_do_not_take_each_other_for_a_member(tmp_path, monkeypatch):
    """All workers with mode="auto" check the folder ten times a second."""
    opened(tmp_path).close()
    close = Disk.close
    checked = []

    def check_again_before_closing(disk: Disk, fd: int) -> None:
        monkeypatch.undo()
        try:
            checked.append(refuse_if_in_use(str(tmp_path)))
        finally:
            close(disk, fd)

    monkeypatch.setattr(Disk, "close", check_again_before_closing)
    refuse_if_in_use(str(tmp_path))
    assert checked == [None]


def test_folder_stays_locked_until_close(tmp_path):
    storage = opened(tmp_path)
    storage.rewrite(state_of(0), 0)
    with pytest.raises(StorageError, match="in use"):
        Storage.open(tmp_path)
    (tmp_path / "raftfast.lock").unlink()
    with pytest.raises(StorageError, match=r"nodes\.conf is in use"):
        Storage.open(tmp_path)
    storage.close()
    storage.close()
    with pytest.raises(StorageError, match="is closed"):
        storage.append(None, None, 1, [line(1)])
    with pytest.raises(StorageError, match="is closed"):
        storage.rewrite(state_of(0), 0)
    assert facts_of(tmp_path) is not None


# What some systems lack.


def test_copy_of_a_file_is_complete_after_partial_writes(tmp_path, monkeypatch):
    """Linux writes at most 2 GiB in one call, and the repair of a longer file must work too."""
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[: 1 << 20], offset))
    data = os.urandom(3 << 20)
    assert Path(copy_aside(Disk(), str(tmp_path / "file"), data)).read_bytes() == data


@pytest.mark.parametrize("lacks", ["ctypes", "the program"])
def test_folder_opens_if_birth_times_are_not_available(tmp_path, monkeypatch, lacks):
    if lacks == "ctypes":
        monkeypatch.setitem(sys.modules, "ctypes", None)
    else:
        monkeypatch.setattr(ctypes, "CDLL", lambda name: os.stat(tmp_path / "missing"))
    storage, _ = Storage.open(tmp_path / "new", claims=True)
    storage.close()


def test_gevent_gets_the_writer_that_does_not_block(monkeypatch):
    """Otherwise a node would hang before its first write, and only SIGKILL could end it."""
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda name: True))
    writer = Disk().writer()
    writer.close()
    assert isinstance(writer, disk_py.Writer)


# Reading without a lock.


def test_inspect_changes_nothing_and_needs_no_lock(tmp_path):
    storage = filled(tmp_path, 2)
    app = storage.write_app(1, [b"q"])
    storage.rewrite(state_of(1, 1, app=app), 1)
    before = folder_bytes(tmp_path)
    conf = inspect(tmp_path / "nodes.conf")
    assert [index for index, _, _ in conf.entries] == [2]
    assert app_of(conf) == app
    assert folder_bytes(tmp_path) == before
    storage.close()
    with pytest.raises(StorageError, match="No such file"):
        inspect(tmp_path / "none")
    with pytest.raises(StorageError, match="Is a directory"):
        inspect(tmp_path)


def test_folder_that_another_process_just_created_can_be_opened(tmp_path: Path) -> None:
    """If two processes start at once, the lock decides between them, not who created the folder."""

    class Late(Disk):
        looked = False

        def is_folder(self, path: str) -> bool:
            if not self.looked:
                self.looked = True
                os.mkdir(path)
                raise FileNotFoundError(path)
            return super().is_folder(path)

    folder = Folder(str(tmp_path / "node"), Late())
    with pytest.raises(StorageError, match="in use by another process"):
        Folder(str(tmp_path / "node"), Disk())
    folder.close()


def test_folder_that_needs_a_later_release_is_refused_unchanged(tmp_path):
    """PROTOCOL 13: a later release's folder is refused and left as it is."""
    storage = opened(tmp_path)
    storage.rewrite(replace(state_of(3), level=2), None)
    storage.close()
    path = tmp_path / "nodes.conf"
    storage, loaded = Storage.open(tmp_path, disk=QuickDisk())
    assert loaded.stored.level == 2
    storage.rewrite(loaded.stored, None)  # also with the flag that was read
    storage.close()
    text = path.read_bytes()
    assert text.count(b"needs-raftfast-0.2") == 1
    path.write_bytes(later := text.replace(b"needs-raftfast-0.2", b"needs-raftfast-0.9"))
    with pytest.raises(StorageError, match=r"line 1: this data directory needs raftfast 0\.9 or newer"):
        Storage.open(tmp_path, disk=QuickDisk())
    assert path.read_bytes() == later


@pytest.mark.parametrize("name", ["app-9-0123456789abcdef", "nodes.conf.tmp-1-1"])
def test_leftovers_are_removed_before_a_start_needs_their_space(tmp_path, name):
    leftover = tmp_path / name
    calls = []

    class FullDisk(QuickDisk):
        def fsync_folder(self, path):
            calls.append("sync")

        def unlink(self, path):
            calls.append("unlink")
            super().unlink(path)

        def pwrite(self, fd, data, offset):
            if leftover.exists() and len(data) > 100:  # the lock file has its block already
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return super().pwrite(fd, data, offset)

    filled(tmp_path, 3).close()
    leftover.write_bytes(b"unfinished")
    storage = opened(tmp_path, FullDisk())
    storage.close()
    assert storage.last_index == 3
    assert calls[:2] == ["sync", "unlink"], "until the folder is synced, an older nodes.conf may need the file"
