"""A file that is filled ahead: what a power cut leaves always opens, and damage is refused (NODESCONF 1.10)."""

from __future__ import annotations

import builtins
import errno
import io
import itertools
import os
import random
import resource
import select
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import pytest
from memory_disk import MemoryDisk
from storage_disks import MY_ID, OTHER_ID, QuickDisk, facts_of, facts_of_image, line, state_of, write

from raftfast.errors import ParseError, StorageError
from raftfast.hot import nodesconf
from raftfast.hot.nodesconf_filled import MAX_FILLER_BYTES, SEAL_BYTES, SECTOR_BYTES, seal
from raftfast.records import HardState
from raftfast.runtime.storage import CONF_NAME, Storage, inspect, repair_tail
from raftfast.testing.world.power_cut import after_power_cut
from stored_file import check_file
from twins import IMPLEMENTATIONS, load_twin

Content = tuple[HardState, tuple[bytes, ...]]


class WatchedDisk(MemoryDisk):
    """Remembers the node's file as it was at each sync."""

    def __init__(self) -> None:
        super().__init__({})
        self.synced: list[bytes] = []

    def fdatasync(self, fd: int) -> None:
        self.synced.append(self.files[CONF_NAME])

    def fsync_folder(self, path: str) -> None:
        self.synced.append(self.files[CONF_NAME])


@dataclass
class Write:
    """The last write to a file: where it begins, the file before and after it, and what a reader may find."""

    start: int
    before: bytes
    after: bytes
    allowed: list[Content]

    @property
    def end(self) -> int:
        return len(self.after.rstrip(b"\n")) + 1


class Log:
    """A storage with a filled file in memory, and the content that the file must have."""

    def __init__(self) -> None:
        self.disk = WatchedDisk()
        self.storage, _ = Storage.open(self.disk.path, disk=self.disk)
        self.hard = HardState(1, MY_ID)
        self.lines: tuple[bytes, ...] = ()
        self.storage.rewrite(state_of(0, is_filled=True), None, hard_state=self.hard)

    def append(self, *commands: bytes, votes: bool = False, keep: int | None = None) -> Write:
        """Appends commands after the first `keep` lines, perhaps with a new term and vote."""
        old = self.hard
        self.hard = HardState(old.current_term + 1, OTHER_ID) if votes else old
        kept = self.lines[:keep]
        new = tuple(b"%d APP - %b" % (self.hard.current_term, command) for command in commands)
        first = self.storage.stored_index + len(kept) + 1
        self.storage.append(self.hard, first, first, new)
        check_file(self.storage)
        self.lines = kept + new
        before, after = self.disk.synced[-2:]
        allowed = [(old, kept), *((self.hard, kept + new[:count]) for count in range(len(new) + 1))]
        return Write(len(before.rstrip(b"\n")) + 1, before, after, allowed)

    def rewrite(self, advance: int) -> None:
        index = self.storage.stored_index + advance
        self.storage.rewrite(state_of(index, 1, is_filled=True), index)
        check_file(self.storage)
        self.lines = self.lines[advance:]


@pytest.fixture(params=IMPLEMENTATIONS)
def impl(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def log() -> Iterator[Log]:
    made = Log()
    yield made
    made.storage.close()


def read(data: bytes, impl: str = IMPLEMENTATIONS[0]) -> Content | None:
    """Returns what a twin of the parser finds in a file, or None if it refuses the file."""
    try:
        conf = load_twin(impl, "nodesconf").parse(data)
    except ParseError:
        return None
    hard = HardState(conf.vars["currentTerm"], conf.vars.get("votedFor"))
    return hard, tuple(entry for _, _, entry in conf.entries)


def command(rng: random.Random, size: int) -> bytes:
    """Returns random bytes, NULs, or what looks like the seals of later writes."""
    forged = seal(1 << 40, 1, nodesconf.crc64).strip() * size
    return rng.choice((rng.randbytes(size), bytes(size), forged[:size])).replace(b"\n", b"n")


def replaced(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


# Power cuts.


def within_the_filler(log: Log) -> Write:
    log.append(b"first")
    return log.append(b"a" * 700, bytes(1200), b"c", votes=True)


def adds_the_first_filler(log: Log) -> Write:
    return log.append(b"a" * 300, bytes(600), votes=True)


def passes_the_filler(log: Log) -> Write:
    first = log.append(b"first")
    log.append(b"x" * (len(first.after) - first.end - 700))
    return log.append(b"a" * 300, bytes(600), votes=True)


def follows_a_cut(log: Log) -> Write:
    log.append(b"kept\0", b"dropped" * 300)
    log.append(b"dropped too")
    return log.append(b"a" * 600, votes=True, keep=1)


def follows_a_rewrite(log: Log) -> Write:
    log.append(b"applied", b"kept")
    log.rewrite(1)
    return log.append(b"a" * 600)


LAST_WRITES = [within_the_filler, adds_the_first_filler, passes_the_filler, follows_a_cut, follows_a_rewrite]


@pytest.mark.medium
@pytest.mark.parametrize("last_write", LAST_WRITES)
def test_storage_opens_whichever_sectors_of_the_last_write_were_written(log, last_write):
    """Tries each set of the sectors with text and of the first two with filler. The rest is all there or missing."""
    last = last_write(log)
    sectors = range(last.start - last.start % SECTOR_BYTES, last.end + 2 * SECTOR_BYTES, SECTOR_BYTES)
    sizes = {len(last.before), len(last.after), *(at for at in (sectors[2], last.end) if at > len(last.before))}
    images = set()
    for *choices, other_filler in itertools.product((False, True), repeat=len(sectors) + 1):
        is_written = defaultdict(other_filler.__bool__, zip(sectors, choices, strict=True))
        images |= {after_power_cut(last.before, last.after, size, is_written.__getitem__) for size in sizes}
    found = set()
    for image in images:
        hard, _, _, _, lines = facts_of_image({CONF_NAME: image})
        found.add((hard, lines))
    assert {last.allowed[0], last.allowed[-1]} <= found <= set(last.allowed)


@pytest.mark.medium
def test_a_sector_may_end_at_any_byte_of_a_vote_a_line_or_a_seal():
    for length in range(1, SECTOR_BYTES + 1):
        log = Log()
        log.append(b"x" * length)
        for last in (log.append(b"a", b"b", votes=True), log.append(b"c", votes=True, keep=2)):
            boundary = last.start + -last.start % SECTOR_BYTES
            for is_written in (boundary.__gt__, boundary.__le__, boundary.__ne__):
                assert read(after_power_cut(last.before, last.after, len(last.after), is_written)) in last.allowed
        log.storage.close()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(40))
def test_power_cut_after_random_steps_loses_nothing_that_was_synced(log, seed):
    rng = random.Random(seed)
    for _ in range(12):
        if rng.random() < 0.15:
            log.rewrite(rng.randint(0, len(log.lines)))
        commands = [command(rng, rng.choice((1, 60, 60, 700, 2000))) for _ in range(rng.randint(1, 3))]
        if rng.random() < 0.03:
            commands.append(command(rng, 40_000))
        keep = rng.randint(0, len(log.lines)) if rng.random() < 0.2 else None
        last = log.append(*commands, votes=rng.random() < 0.3, keep=keep)
        if not last.after.startswith(last.before[: last.start]):
            continue  # the cut has rewritten the file, which is atomic
        for number in range(12):
            share = rng.choice((0.2, 0.5, 0.9))
            size = rng.choice((len(last.after), rng.randint(len(last.before), len(last.after))))
            image = after_power_cut(last.before, last.after, size, lambda _: rng.random() < share)  # noqa: B023
            assert read(image) in last.allowed
            assert number or rng.random() < 0.7 or read(image, "py") == read(image)


@pytest.mark.medium
@pytest.mark.parametrize("last_write", LAST_WRITES)
def test_write_may_end_at_any_byte(log, last_write):
    """A limit for the size of files ends a write at any byte. A reader beside a running node may see that too."""
    last = last_write(log)
    for end in range(last.start, last.end):
        assert read(last.after[:end]) in last.allowed, end
        # Until the writer has removed the filler, a single byte of it looks like the end of a damaged line.
        assert read(last.after[:end] + last.before[end:]) in last.allowed or end == len(last.before) - 1, end


def test_dropped_bytes_are_reported_but_filler_is_not(log, impl):
    last = within_the_filler(log)
    parse = load_twin(impl, "nodesconf").parse
    assert (parse(last.after).torn_tail, parse(last.after).warnings) == (b"", ())
    torn = parse(last.after[: last.start + 10] + last.before[last.start + 10 :])
    assert torn.torn_tail == b"vars curre"
    assert torn.warnings == ("a crash cut the end of the file short: 10 bytes were dropped",)


# Damage.


@pytest.mark.medium
@pytest.mark.parametrize("last_write", [within_the_filler, follows_a_rewrite])
def test_no_flipped_bit_loses_an_entry_unnoticed(log, last_write):
    """The last write has a sector of NULs in a command. It is not taken for unwritten, because filler was there."""
    last = last_write(log)
    rng = random.Random(0)
    for at in range(last.end + 2):
        for bit in range(8) if last.after[at] == 10 else [rng.randrange(8)]:
            assert read(replaced(last.after, at, bytes([last.after[at] ^ 1 << bit]))) in (None, last.allowed[-1]), at


@pytest.mark.medium
@pytest.mark.parametrize(
    "content",
    [b"\0" * SECTOR_BYTES, b"\n" * SECTOR_BYTES, random.Random(0).randbytes(SECTOR_BYTES)],
    ids=["NULs", "filler", "noise"],
)
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_damaged_sector_before_the_last_write_is_refused(log, impl, content, is_rewritten):
    for number in range(12):
        log.append(b"a" * 150 * number + b"b", votes=number % 3 == 0)
    last = log.append(b"z" * 600)
    if is_rewritten:
        log.rewrite(0)
    data = log.disk.files[CONF_NAME]
    for at in range(0, len(data) - SECTOR_BYTES - SEAL_BYTES if is_rewritten else last.start, SECTOR_BYTES):
        assert read(replaced(data, at, content), impl) is None, at


def test_damage_is_refused_if_the_next_write_has_only_begun(log, impl):
    damaged = log.append(b"a" * 2000)
    last = log.append(b"b" * 2000)
    data = last.after[: last.start + 100] + last.before[last.start + 100 :]
    assert read(data, impl) == last.allowed[0]
    assert read(replaced(data, damaged.start + -damaged.start % SECTOR_BYTES, b"\n" * SECTOR_BYTES), impl) is None


def test_nuls_in_place_of_filler_are_damage_even_in_the_last_write(log, impl):
    last = within_the_filler(log)
    assert read(replaced(last.after, last.start + -last.start % SECTOR_BYTES, bytes(SECTOR_BYTES)), impl) is None


@pytest.mark.parametrize("garbage", [b"no line begins so", b"log 0123\n\nlog 4567"])
def test_text_that_no_interrupted_write_leaves_is_refused(log, impl, garbage):
    last = log.append(b"first")
    assert read(replaced(last.after, last.end, garbage), impl) is None


def test_seal_of_another_file_is_refused(log, impl):
    first = log.append(b"a")
    last = log.append(b"b")
    other = seal(first.start, 1, nodesconf.crc64, extends=True)
    assert read(replaced(last.after, first.end - SEAL_BYTES, other), impl) is None


@pytest.mark.medium
@pytest.mark.skipif(len(IMPLEMENTATIONS) < 2, reason="RAFTFAST_PURE_TESTS: there is one twin")
def test_twins_agree_on_damaged_files(log):
    def outcome(impl: str, data: bytes) -> object:
        try:
            return load_twin(impl, "nodesconf").parse(data)
        except ParseError as error:
            return str(error)

    log.append(b"a", b"b", votes=True)
    last = log.append(b"c")
    rng = random.Random(0)
    lines = last.after[: last.end].splitlines(keepends=True)
    for _ in range(500):
        at = rng.choice((rng.randrange(last.end), len(b"".join(lines[: rng.randrange(len(lines) + 1)]))))
        new = rng.choice((rng.randbytes(1), b"\n", b"\0", b"E", rng.choice(lines), b"\n" * SECTOR_BYTES))
        data = replaced(last.after, at, new)[: rng.choice((None, last.end, last.end - 1))]
        assert outcome("c", data) == outcome("py", data), data


def test_storage_leaves_a_damaged_file_as_it_is(log):
    log.append(b"first")
    disk = MemoryDisk({CONF_NAME: log.append(b"second").after.replace(b"first", b"fir5t")})
    before = disk.files[CONF_NAME]
    with pytest.raises(StorageError, match=r"line 5: log line: CRC mismatch.*the file was not changed"):
        Storage.open(disk.path, disk=disk)
    assert disk.files[CONF_NAME] == before


# Writing.


def filled_storage(folder, disk=None) -> Storage:
    storage, _ = Storage.open(folder, disk=disk or QuickDisk())
    storage.rewrite(state_of(0, is_filled=True), None, hard_state=HardState(1, None))
    return storage


def test_most_writes_do_not_change_the_size_of_the_file(tmp_path):
    storage = filled_storage(tmp_path)
    sizes = set()
    for index in range(1, 1001):
        write(storage, index, [line(1, "x" * 1000)])
        sizes.add(os.path.getsize(storage.path))
        assert max(sizes) - storage.end[1] < min(storage.end[1], MAX_FILLER_BYTES) + 4096
    assert len(sizes) < 12
    check_file(storage)
    storage.close()


def test_large_write_and_rewrite_add_no_filler(log):
    last = log.append(b"x" * 40_000)
    assert len(last.after) == last.end
    assert log.append(b"x").after.endswith(b"\n\n")
    log.rewrite(1)
    assert not log.disk.files[CONF_NAME].endswith(b"\n\n")


def test_writers_of_both_twins_write_the_same_bytes(tmp_path):
    files = set()
    for impl in IMPLEMENTATIONS:
        writer = load_twin(impl, "disk").Writer()
        with open(tmp_path / impl, "w+b", buffering=0) as file:
            offset = 0
            states = []
            for size in (100, 3916, 0, 1, 32768, 32769, 50_000, 300_000, 5):
                writer.write(file.fileno(), offset, b"x" * size, (1 << 64) - 1)
                select.select([writer], [], [])
                assert writer.take_result() == size + SEAL_BYTES
                offset += size + SEAL_BYTES
                states.append((tmp_path / impl).read_bytes())
        writer.close()
        files.add(tuple(states))
    assert len(files) == 1


class SmallDisk(QuickDisk):
    """Has room for files of `limit` bytes."""

    limit = 1 << 30

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        if offset >= self.limit:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().pwrite(fd, data[: self.limit - offset], offset)


@pytest.mark.parametrize("room", [0, 1, 2, 30, 70, 71, 100, 1000])
def test_no_room_for_filler_is_no_error_and_a_full_disk_loses_nothing(tmp_path, room):
    disk = SmallDisk()
    storage = filled_storage(tmp_path, disk)
    disk.limit = storage.end[1] + len(nodesconf.log_line(1, line(1))) + SEAL_BYTES + room
    stored = 0
    with pytest.raises(StorageError, match="append failed"):  # noqa: PT012
        while True:
            write(storage, stored + 1, [line(1)])
            stored += 1
    storage.close()
    assert stored >= 1
    assert len(facts_of(tmp_path)[4]) in (stored, stored + 1)


@pytest.mark.parametrize("writer", [*IMPLEMENTATIONS, None])
@pytest.mark.parametrize("filler_left", [0, 1, 2, 600])
def test_storage_opens_after_a_size_limit_has_ended_a_write_in_the_filler(tmp_path, monkeypatch, writer, filler_left):
    if writer is not None:
        monkeypatch.setattr(QuickDisk, "writer", lambda _: load_twin(writer, "disk").Writer())
    storage = filled_storage(tmp_path)
    write(storage, 1, [line(1)])
    append = partial(storage.append, None, None) if writer is None else partial(write, storage)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    size = os.path.getsize(storage.path)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size - filler_left, limits[1]))
    try:
        with pytest.raises(StorageError, match="append failed"):
            append(2, [line(1, "x" * 5000)])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        storage.close()
    assert os.path.getsize(storage.path) == size - (filler_left == 1)
    assert facts_of(tmp_path)[4] == (line(1),)


def test_filling_a_file_keeps_its_content_and_makes_older_releases_refuse_it(tmp_path):
    storage, _ = Storage.open(tmp_path, disk=QuickDisk())
    storage.rewrite(state_of(0), None, hard_state=HardState(1, None))
    storage.append(HardState(2, MY_ID), None, 1, [line(1), line(2)])
    assert b"needs-raftfast" not in (tmp_path / CONF_NAME).read_bytes()
    storage.fill_ahead()
    check_file(storage)
    storage.close()
    assert b"needs-raftfast-0.3" in (tmp_path / CONF_NAME).read_bytes()
    assert facts_of(tmp_path) == (HardState(2, MY_ID), 0, 0, None, (line(1), line(2)))
    assert (tmp_path / CONF_NAME).read_bytes().endswith(b"\n\n"), "it stays filled after it was opened again"


def test_rewrite_copies_a_log_of_several_pieces(log, monkeypatch):
    monkeypatch.setattr("raftfast.runtime.storage.log_file.PIECE_BYTES", 1000)
    for number in range(5):
        log.append(b"a" * 400, b"b", votes=number == 2)
    log.append(b"c" * 1200)
    log.rewrite(1)
    assert read(log.disk.files[CONF_NAME]) == (log.hard, log.lines)


# Tools.


@pytest.mark.parametrize(
    ("from_end", "entries"), [(SEAL_BYTES + 3, 1), (SEAL_BYTES + 1, 2)], ids=["in the line", "its line end"]
)
def test_repair_drops_only_a_damaged_last_line(log, tmp_path, from_end, entries):
    last = log.append(b"first", b"second")
    (tmp_path / CONF_NAME).write_bytes(replaced(last.after, last.end - from_end, b"?"))
    assert repair_tail(str(tmp_path)) is not None
    assert facts_of(tmp_path)[4] == log.lines[:entries]


def test_repair_drops_a_damaged_last_seal_and_no_entry(log, tmp_path):
    log.append(b"first", b"second")
    log.rewrite(0)
    data = log.disk.files[CONF_NAME]
    (tmp_path / CONF_NAME).write_bytes(replaced(data, len(data) - 25, b"f"))
    assert repair_tail(str(tmp_path)).dropped.startswith(b"end ")
    assert facts_of(tmp_path)[4] == log.lines


def test_repair_refuses_earlier_damage_and_a_damaged_vote(log, tmp_path):
    log.append(b"first")
    data = log.append(votes=True).after
    for damaged in (data.replace(b"first", b"fir5t"), data.replace(b"vars currentTerm 2", b"vars currentTerm 3")):
        (tmp_path / CONF_NAME).write_bytes(damaged)
        with pytest.raises(StorageError, match="can't be repaired safely"):
            repair_tail(str(tmp_path))


def test_inspect_reads_again_if_a_running_node_has_overtaken_it(log, monkeypatch):
    early = log.append(b"first")
    log.append(b"a" * 1000)
    late = log.append(b"b" * 1000)
    reads = iter([early.after[:1024] + late.after[1024:], late.after])
    with monkeypatch.context() as patch:
        patch.setattr(builtins, "open", lambda *_: io.BytesIO(next(reads)))
        conf = inspect("nodes.conf")
    assert len(conf.entries) == 3
    assert next(reads, None) is None
