"""Power cuts while a `nodes.conf` is made shorter: by dropping entries, after a short write, and by a repair."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest
from storage_disks import MY_ID, QuickDisk, half_truncated, line, state_of

from raftfast.errors import ParseError, StorageError
from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_filled import SEAL_BYTES, SECTOR_BYTES
from raftfast.records import HardState
from raftfast.runtime.storage import CONF_NAME, Storage, repair_tail
from raftfast.testing.world.power_cut import after_power_cut
from stored_file import check_file

FORMS = pytest.mark.parametrize("form", ["plain", "filled", "rewritten"])


class CutDisk(QuickDisk):
    """Collects in `images` what a power cut during each truncation of `path` may leave. Writes end at `limit`."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / CONF_NAME
        self.images: set[bytes] = set()
        self.truncations = 0
        self.limit = 1 << 30

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        return super().pwrite(fd, data[: max(0, self.limit - offset)], offset)

    def ftruncate(self, fd: int, size: int) -> None:
        if self.is_at(str(self.path), fd):
            data = self.path.read_bytes()
            self.images |= {data[:size], *half_truncated(data, size)}
            self.truncations += 1
        super().ftruncate(fd, size)


@contextlib.contextmanager
def stored(disk: CutDisk, form: str, lines: list[bytes]):
    """Yields a new storage that has got each line in a write of its own."""
    disk.path.unlink(missing_ok=True)
    with contextlib.closing(Storage.open(disk.path.parent, disk=disk)[0]) as storage:
        storage.rewrite(state_of(0, is_filled=form != "plain"), None, hard_state=HardState(1, MY_ID))
        for index, each in enumerate(lines, 1):
            storage.append(None, None, index, [each])
        if form == "rewritten":
            storage.rewrite(storage.stored_state, 0)
        yield storage


def entries_of(data: bytes) -> list[bytes]:
    conf = nodesconf.parse(data)
    assert conf.vars["votedFor"] == MY_ID
    return [entry for _, _, entry in conf.entries]


@pytest.mark.medium
@FORMS
@pytest.mark.parametrize("dropped", [[1], [700, 1, 1], [30, 5000, 30]], ids=str)
@pytest.mark.parametrize("stride", [37, pytest.param(1, marks=pytest.mark.slow)])
def test_power_cut_while_entries_are_dropped_leaves_a_beginning_of_the_log(tmp_path, form, dropped, stride):
    for length in range(1, SECTOR_BYTES + 1, stride):
        disk = CutDisk(tmp_path)
        lines = [line(1, "x" * size) for size in (9 * length, *dropped)]  # each offset in a sector, all over a page
        with stored(disk, form, lines) as storage:
            storage.append(None, 2, 2, [])
            check_file(storage)
        assert disk.images
        for found in map(entries_of, disk.images):
            assert found == lines[: max(1, len(found))]


@FORMS
def test_dropping_many_entries_needs_no_space_and_few_steps(tmp_path, form):
    disk = CutDisk(tmp_path)
    with stored(disk, form, [line(1, "x" * 10_000)] * 50) as storage:
        disk.limit = 0
        storage.append(None, 3, 3, [])
    assert len(entries_of(disk.path.read_bytes())) == 2
    assert disk.truncations <= os.sysconf("SC_PAGESIZE") // SECTOR_BYTES + 1


@FORMS
def test_nuls_from_a_line_to_the_end_of_its_page_are_damage_if_entries_follow(tmp_path, form):
    disk = CutDisk(tmp_path)
    with stored(disk, form, [line(1, "x" * 1000)] * 8):
        data = disk.path.read_bytes()
    for image in half_truncated(data, data.index(b"\nlog ") + 1):
        with pytest.raises(ParseError):
            nodesconf.parse(image)


@pytest.mark.parametrize("stride", [37, pytest.param(1, marks=pytest.mark.slow)])
def test_power_cut_after_a_short_write_loses_only_that_write(tmp_path, stride):
    lines = [line(1), line(1, "x" * 600)]
    for written in range(len(nodesconf.log_line(2, lines[1])) + SEAL_BYTES - 1, 0, -stride):
        disk = CutDisk(tmp_path)
        with stored(disk, "filled", lines[:1]) as storage:
            before = disk.path.read_bytes()
            disk.limit = storage.end[1] + written
            with pytest.raises(StorageError, match="short write"):
                storage.append(None, None, 2, lines[1:])
        for image in {disk.path.read_bytes(), *disk.images}:
            for lost in range(0, 4 * SECTOR_BYTES, SECTOR_BYTES):  # the write itself was not synced either
                left = after_power_cut(before[: len(image)], image, len(image), lost.__ne__)
                assert entries_of(left) in (lines[:1], lines)


@pytest.mark.medium
@FORMS
@pytest.mark.parametrize(("damaged", "kept"), [(b"?\n", 1), (b"Z?", 2)], ids=["in the line", "its line end"])
def test_interrupted_repair_can_be_repeated(tmp_path, form, damaged, kept):
    for length in range(SECTOR_BYTES, 2 * SECTOR_BYTES, SEAL_BYTES - 1):
        folder = tmp_path / str(length)
        disk = CutDisk(folder)
        lines = [line(1), line(1, "x" * length + "Z")]
        with stored(disk, form, lines):
            disk.path.write_bytes(disk.path.read_bytes().replace(b"Z\n", damaged))
        assert repair_tail(str(folder), disk=disk) is not None
        for image in disk.images:
            disk.path.write_bytes(image)
            repair_tail(str(folder), disk=QuickDisk())
            assert entries_of(disk.path.read_bytes()) == lines[:kept]
