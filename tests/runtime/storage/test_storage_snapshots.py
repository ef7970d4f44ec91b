"""Snapshots as bytes: they arrive complete however they are split. Invalid ones are refused and leave no file."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path
from typing import ClassVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from storage_disks import NODES, CountingDisk, FaultyDisk, QuickDisk, facts_of, line, state_of

from raftfast.errors import SnapshotError, StorageError
from raftfast.hot import nodesconf
from raftfast.records import HardState
from raftfast.runtime.storage import IncomingSnapshot, SnapshotFile, Storage
from raftfast.runtime.storage.snapshot_files import SnapshotHead

HEAD = b"".join(nodesconf.format_node_line(node) + b"\n" for node in NODES)


def opened(folder: Path, disk: QuickDisk | None = None) -> Storage:
    storage, loaded = Storage.open(folder, disk=disk or QuickDisk())
    if loaded.conf is None:
        storage.rewrite(state_of(0), None, hard_state=HardState(1, None))
    return storage


def app_names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.name.startswith("app-")}


def snapshot_of(body: bytes, head: bytes = HEAD) -> bytes:
    return head + b"app %d %016x\n" % (len(body), nodesconf.crc64(body)) + body


# Sending.


@pytest.mark.parametrize("body", [None, b"", b"state\napp 3 x\n" * 9])
@pytest.mark.parametrize("size", [1, 7, 1 << 20])
def test_outgoing_snapshot_has_node_lines_app_line_and_state(tmp_path, body, size):
    storage = opened(tmp_path)
    app = None if body is None else storage.write_app(5, [body])
    outgoing = SnapshotFile(storage, HEAD, app)
    wanted = HEAD if body is None else snapshot_of(body)
    assert outgoing.total == len(wanted)
    read = b"".join(outgoing.read(offset, size) for offset in range(0, outgoing.total, size))
    assert read == wanted
    assert outgoing.read(outgoing.total, size) == b""
    outgoing.close()
    outgoing.close()
    with pytest.raises(StorageError, match="closed"):
        outgoing.read(0, 1)
    storage.close()


def test_app_file_stays_while_a_snapshot_of_it_is_sent(tmp_path):
    storage = opened(tmp_path)
    app = storage.write_app(0, [b"first"])
    storage.rewrite(state_of(0, app=app), 0)
    one, two = SnapshotFile(storage, HEAD, app), SnapshotFile(storage, HEAD, app)
    storage.rewrite(state_of(0), 0)
    one.close()
    assert app_names(tmp_path) == {app.name}
    assert two.read(two.total - 5, 5) == b"first"
    two.close()
    assert app_names(tmp_path) == set()
    with pytest.raises(StorageError, match="no longer kept"):
        SnapshotFile(storage, HEAD, app)
    storage.close()


def test_app_file_written_for_sending_is_removed_with_the_snapshot(tmp_path):
    storage = opened(tmp_path)
    outgoing = storage.write_outgoing(HEAD, pieces=[b"ab", b"c"], index=7)
    (name,) = app_names(tmp_path)
    assert name.startswith("app-7-")
    storage.rewrite(state_of(0), 0)
    assert outgoing.read(0, 1 << 20) == snapshot_of(b"abc")
    outgoing.close()
    assert app_names(tmp_path) == set()
    storage.close()


# Receiving.


def taken(incoming: IncomingSnapshot, data: bytes, cuts: list[int]) -> None:
    bounds = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    for start, stop in pairwise(bounds):
        assert incoming.next_offset == start
        assert incoming.write(start, data[start:stop]) == stop


@pytest.mark.medium
@settings(max_examples=60, deadline=None)
@given(
    head=st.sampled_from([b"", HEAD, HEAD * 3]),
    body=st.binary(max_size=200) | st.just(b"\napp 1 0123456789abcdef\n"),
    cuts=st.lists(st.integers(0, 2000), max_size=8),
)
def test_incoming_snapshot_is_complete_wherever_it_is_split(tmp_path_factory, head, body, cuts):
    folder = tmp_path_factory.mktemp("taken")
    storage = opened(folder)
    data = snapshot_of(body, head)
    incoming = storage.incoming(9, len(data))
    taken(incoming, data, cuts)
    got_head, app = incoming.finish()
    assert got_head == head
    assert app is not None
    assert app.name.startswith("app-9-")
    assert b"".join(storage.read_app(app)) == body
    storage.rewrite(state_of(9, 1, app=app), None)
    incoming.abandon()
    storage.append(None, None, 10, [line(1)])
    storage.close()
    assert facts_of(folder) == (HardState(1, None), 9, 1, body, (line(1),))


@pytest.mark.parametrize("size", [1, 5, 1000])
def test_incoming_snapshot_may_have_pieces_of_any_size(tmp_path, size):
    storage = opened(tmp_path)
    data = snapshot_of(b"x" * 50)
    incoming = storage.incoming(9, len(data))
    taken(incoming, data, list(range(0, len(data), size)))
    head, app = incoming.finish()
    assert (head, app.length if app else None) == (HEAD, 50)
    incoming.abandon()
    assert app_names(tmp_path) == set()
    storage.close()


def test_arriving_state_leaves_the_cache_only_after_it_was_read(tmp_path):
    dropped = [0]

    class Noting(QuickDisk):
        def drop_cached(self, fd, length):
            dropped.append(length)
            super().drop_cached(fd, length)

    body = bytes(range(256)) * (40 << 10)
    data = snapshot_of(body)
    storage = opened(tmp_path, Noting())
    incoming = storage.incoming(9, len(data))
    incoming.write(0, data)
    incoming.finish()
    read = b""
    for piece in incoming.read_arriving(lambda: False):
        assert max(dropped) <= len(read)
        read += piece
    assert read == body
    assert max(dropped) > len(body) // 2
    storage.close()


def test_incoming_snapshot_may_have_no_app_state(tmp_path):
    storage = opened(tmp_path)
    incoming = storage.incoming(9, len(HEAD))
    taken(incoming, HEAD, [10, 20])
    assert incoming.finish() == (HEAD, None)
    with pytest.raises(SnapshotError):
        incoming.finish()
    storage.close()


BODY = b"the state"
GOOD = snapshot_of(BODY)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (GOOD[:-1] + b"X", "has the checksum"),
        (GOOD.replace(b"app 9 ", b"app 8 "), "does not fill"),
        (GOOD.replace(b"app 9 ", b"app 99999999999999999999 "), "does not fill"),
        (GOOD.replace(b"app 9 ", b"app 09 "), "app line is invalid"),
        (GOOD.replace(b"app 9 ", b"app +9 "), "app line is invalid"),
        (GOOD.replace(b"app 9 ", b"app  9 "), "app line is invalid"),
        (GOOD.replace(b"app 9 ", b"app 1_0 "), "app line is invalid"),
        (HEAD + b"app 2 000000000000000\nab", "app line is invalid"),
        (HEAD + b"app 2 00000000000000AA\nab", "app line is invalid"),
        (HEAD + b"app 2 0000000000000000 \nab", "app line is invalid"),
        (HEAD + b"app 2 0000000000000000\r\nab", "app line is invalid"),
        (HEAD + b"app 3 " + b"0" * 400, "app line is invalid"),
        (HEAD + b"app 0 0000000000000001\n", "has the checksum"),
        (HEAD + b"app 9 0000000000000000\n" + BODY, "has the checksum"),
        (HEAD + b"app 3 00", "ends within a line"),
        (HEAD[:-1], "ends within a line"),
        (b"", "ends within a line"),
    ],
)
@pytest.mark.parametrize("size", [1, 1 << 20])
def test_invalid_snapshot_is_refused_and_leaves_no_file(tmp_path, data, reason, size):
    storage = opened(tmp_path)
    incoming = storage.incoming(9, len(data))

    def take() -> None:
        taken(incoming, data, list(range(0, len(data), size)))
        incoming.finish()

    with pytest.raises(SnapshotError, match=reason):
        take()
    assert app_names(tmp_path) == set()
    with pytest.raises(SnapshotError, match="finished, refused or abandoned"):
        incoming.write(incoming.next_offset, b"")
    assert storage.failed is None
    storage.close()


def test_piece_at_a_wrong_offset_or_beyond_the_end_is_refused(tmp_path):
    storage = opened(tmp_path)
    incoming = storage.incoming(9, len(GOOD))
    half = len(GOOD) // 2
    incoming.write(0, GOOD[:half])
    for offset, data in ((0, GOOD[:half]), (half + 1, b"x"), (half, b"x" * (len(GOOD) - half + 1))):
        with pytest.raises(SnapshotError):
            incoming.write(offset, data)
        assert incoming.next_offset == half
    incoming.write(half, b"")
    with pytest.raises(SnapshotError, match="were announced"):
        incoming.finish()
    assert app_names(tmp_path) == set()
    storage.close()


def test_announced_length_of_a_snapshot_allocates_no_space(tmp_path):
    storage = opened(tmp_path)
    total = (1 << 64) - 1
    incoming = storage.incoming(9, total)
    head = HEAD + b"app %d %016x\n" % (total - len(HEAD) - 42, 1)
    assert incoming.write(0, head) == len(HEAD) + 42
    assert [path.stat().st_size for path in tmp_path.iterdir() if path.name.startswith("app-")] == [0]
    incoming.abandon()
    incoming.abandon()
    assert app_names(tmp_path) == set()
    storage.close()


def test_snapshot_with_too_many_bytes_of_node_lines_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(SnapshotHead, "MAX_BYTES", 1000)
    storage = opened(tmp_path)
    incoming = storage.incoming(9, 1 << 40)
    incoming.write(0, b"a" * 1000)
    with pytest.raises(SnapshotError, match="more than 1000 bytes of node lines"):
        incoming.write(1000, b"a")
    storage.close()


def test_rewrite_keeps_the_file_of_an_incoming_snapshot(tmp_path):
    storage = opened(tmp_path)
    incoming = storage.incoming(9, len(GOOD))
    incoming.write(0, GOOD)
    storage.rewrite(state_of(0), 0)
    _, app = incoming.finish()
    storage.rewrite(state_of(0), 0)
    assert app is not None
    storage.rewrite(state_of(9, 1, app=app), None)
    assert app_names(tmp_path) == {app.name}
    storage.close()


@pytest.mark.parametrize("how", ["before", "short"])
def test_disk_error_during_an_incoming_snapshot_removes_its_file(tmp_path, how):
    """Each system call fails once. The result is one clear error and no file, and the storage itself goes on."""
    disk = FaultyDisk(how)
    storage = opened(tmp_path, disk)
    failed_calls = []
    for number in range(20):
        incoming = storage.incoming(9, len(GOOD))
        disk.arm(number)
        try:
            incoming.write(0, GOOD)
            incoming.finish()
        except StorageError:
            failed_calls.append(disk.failed_call)
            assert app_names(tmp_path) == set()
        else:
            assert disk.failed_call == ""
            break
    assert failed_calls == ["open", "pwrite", "fsync", "close", "fsync_folder"]
    disk.arm(-1)
    incoming.abandon()
    assert app_names(tmp_path) == set()
    assert storage.failed is None
    storage.append(None, None, 1, [line(1)])
    storage.close()


def test_large_piece_of_app_state_is_written_in_parts(tmp_path):
    """A state machine may give its state as one piece. The worker must not write all of it in one long step."""

    class Sized(QuickDisk):
        sizes: ClassVar[list[int]] = []

        def pwrite(self, fd: int, data: bytes, offset: int) -> int:
            self.sizes.append(len(data))
            return super().pwrite(fd, data, offset)

    storage, _ = Storage.open(tmp_path, disk=Sized())
    pieces = [b"a" * 10, bytes(range(256)) * (20 << 10), b"z" * ((1 << 20) - 1), b"end"]
    Sized.sizes.clear()
    app = storage.write_app(0, pieces)
    assert b"".join(storage.read_app(app)) == b"".join(pieces)
    assert (app.length, app.crc) == (sum(map(len, pieces)), nodesconf.crc64(b"".join(pieces)))
    assert len(Sized.sizes) >= 5
    assert max(Sized.sizes) < 2 << 20
    storage.close()


def test_small_pieces_are_written_in_blocks_of_one_size(tmp_path):
    """Blocks whose sizes differ by a few bytes would each leave a hole in the heap of glibc."""
    sizes = []

    class Sized(QuickDisk):
        def pwrite(self, fd: int, data: bytes, offset: int) -> int:
            sizes.append(len(data))
            return super().pwrite(fd, data, offset)

    storage, _ = Storage.open(tmp_path, disk=Sized())
    pieces = [*(bytes([number]) * (200_000 + number) for number in range(17)), bytes(1 << 19), b"end"]
    sizes.clear()
    app = storage.write_app(0, pieces)
    assert sizes == [1 << 20, 1 << 20, 1 << 20, sum(map(len, pieces[:17])) - (3 << 20), 1 << 19, 3]
    assert b"".join(storage.read_app(app)) == b"".join(pieces)
    storage.close()


def test_the_error_of_an_invalid_app_line_does_not_quote_it() -> None:
    """The error is logged, and what follows the node lines may be data of a user."""
    head = SnapshotHead(len(HEAD) + 60)
    with pytest.raises(SnapshotError) as raised:
        head.feed(HEAD + b"app secret " + b"x" * 49)
    assert str(raised.value) == "the app line is invalid"


def test_only_the_receiver_syncs_a_snapshot_and_it_does_so_in_parts(tmp_path):
    disk = CountingDisk()
    storage = opened(tmp_path, disk)
    disk.calls.clear()
    outgoing = storage.write_outgoing(HEAD, [bytes(6 << 20)])
    assert not {"fsync", "fsync_folder"} & set(disk.calls)
    incoming = storage.incoming(1, outgoing.total)
    for offset in range(0, outgoing.total, 1 << 20):
        incoming.write(offset, outgoing.read(offset, 1 << 20))
    assert disk.calls.count("fsync") == 1
    incoming.finish()
    assert disk.calls[-3:] == ["fsync", "close", "fsync_folder"]
    outgoing.close()
    storage.close()


def test_disk_begins_to_write_each_piece_and_refused_advice_is_no_error(tmp_path, monkeypatch):
    offsets = []

    def refuse(fd: int, offset: int, size: int, advice: int) -> None:
        offsets.append(offset)
        raise PermissionError

    monkeypatch.setattr("os.posix_fadvise", refuse, raising=False)
    monkeypatch.setattr("os.POSIX_FADV_DONTNEED", 4, raising=False)
    storage = opened(tmp_path, QuickDisk())
    pieces = [bytes([number]) * (1 << 14) for number in range(130)]
    app = storage.write_app(0, pieces, syncs_parts=True)
    assert offsets == [0, 1 << 20, 2 << 20]
    assert b"".join(storage.read_app(app)) == b"".join(pieces)
    storage.close()
