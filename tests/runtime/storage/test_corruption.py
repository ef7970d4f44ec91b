"""Bytes that change on the disk: a folder gives exactly the stored state, or an error that says where and why.

The tests change each byte of a small folder's files in several ways, and sampled bytes of a larger one. They compare
what a node would start with: cluster state, term and vote, log, app state.
"""

from __future__ import annotations

import os
import random
import re
from pathlib import Path

import pytest
from memory_disk import MemoryDisk
from storage_disks import MY_ID, OTHER_ID, QuickDisk, line, state_of

from raftfast.core.member import Origin
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.errors import StorageError
from raftfast.records import Address, HardState
from raftfast.runtime.storage import Storage

Found = tuple[object, ...]


def small(folder: Path) -> None:
    """Writes files with all that they can contain: an app state, and log lines before and after an appended vote."""
    storage, _ = Storage.open(folder, disk=QuickDisk())
    app = storage.write_app(2, [b"the app state\n", bytes(range(256))])
    storage.rewrite(state_of(2, 1, cluster_id="c" * 40, app=app), None, hard_state=HardState(3, MY_ID))
    storage.append(None, None, 3, [line(1, "first"), line(2, "two  blanks"), line(3, r"a\nb")])
    storage.append(HardState(4, OTHER_ID), None, 6, [])
    storage.append(None, None, 6, [line(4, "behind the vote"), line(4, "the last one")])
    storage.close()


def ending_in_a_vote(folder: Path) -> None:
    storage, _ = Storage.open(folder, disk=QuickDisk())
    storage.rewrite(state_of(0), None, hard_state=HardState(1, None))
    storage.append(None, None, 1, [line(1, "one")])
    storage.append(HardState(9, OTHER_ID), None, 2, [])
    storage.close()


def without_a_log(folder: Path) -> None:
    storage, _ = Storage.open(folder, disk=QuickDisk())
    storage.rewrite(state_of(0), None, hard_state=HardState(1, MY_ID))
    storage.close()


def large(folder: Path) -> None:
    storage, _ = Storage.open(folder, disk=QuickDisk())
    app = storage.write_app(5, [os.urandom(1 << 16)] * 4)
    storage.rewrite(state_of(5, 1, app=app), None, hard_state=HardState(2, MY_ID))
    for start in range(6, 2006, 100):
        storage.append(None, None, start, [line(2, f"{number} {'x' * 50}") for number in range(start, start + 100)])
    storage.close()


def found_on(disk: MemoryDisk) -> Found:
    """Returns all that a node starts with. Raises StorageError if it would not start."""
    storage, loaded = Storage.open(disk.path, disk=disk)
    try:
        assert loaded.conf is not None, "a folder that was in use is not fresh"
        origin = Origin.of_file(loaded.conf, Address("127.0.0.1", 7000, 17000, "", {"tls-port": "0"}))
        app = None if loaded.app is None else b"".join(storage.read_app(loaded.app))
        return (
            origin.identity.node_id,
            origin.standing,
            node_lines(origin.state),
            loaded.hard_state,
            origin.last_applied,
            origin.snapshot_term,
            origin.cluster_id,
            origin.entries,
            app,
        )
    finally:
        storage.close()


def changes(data: bytes, rng: random.Random, sample: int | None) -> list[tuple[int, int]]:
    """Returns the changes to try, as (offset, xor). They flip one bit or all bits, or make a NUL or a line end."""
    offsets = range(len(data)) if sample is None else sorted(rng.sample(range(len(data)), min(sample, len(data))))
    found = []
    for offset in offsets:
        byte = data[offset]
        ways = [1 << rng.randrange(8), 0x20, 0xFF, byte, byte ^ 0x0A]
        found += [(offset, xor) for xor in (dict.fromkeys(ways) if byte == 0x0A else [rng.choice(ways)]) if xor]
    return found


def outcomes(made: Path, seed: int, sample: int | None) -> tuple[int, int]:
    """Returns how many changes were tried, and after how many of them the folder was refused."""
    rng = random.Random(seed)
    files = {path.name: path.read_bytes() for path in made.iterdir() if path.name != "raftfast.lock"}
    right = found_on(MemoryDisk(files))
    tried = refused = 0
    for name, data in files.items():
        for offset, xor in changes(data, rng, sample):
            changed = data[:offset] + bytes([data[offset] ^ xor]) + data[offset + 1 :]
            disk = MemoryDisk({**files, name: changed})
            tried += 1
            where = f"byte {offset} of {name}, {data[offset]:#04x} became {changed[offset]:#04x}"
            try:
                found = found_on(disk)
            except StorageError as error:
                refused += 1
                text = str(error)
                assert name in text, f"{where}: {text!r} does not name the file"
                if name == "nodes.conf":
                    assert re.search(r"line \d+: .", text) or "no line" in text or "after currentTerm" in text, text
                assert disk.files[name] == changed, f"{where}: the file was touched"
            else:
                assert found == right, f"{where}: another state"
    return tried, refused


@pytest.mark.medium
@pytest.mark.parametrize("make", [small, ending_in_a_vote, without_a_log], ids=lambda make: make.__name__)
def test_change_of_any_byte_is_refused_or_harmless(tmp_path: Path, shown_seed: int, make) -> None:
    make(tmp_path / "made")
    tried, refused = outcomes(tmp_path / "made", shown_seed, None)
    assert refused > tried * 0.8


def test_change_of_sampled_bytes_in_a_large_folder_is_refused_or_harmless(tmp_path: Path, shown_seed: int) -> None:
    large(tmp_path / "made")
    tried, refused = outcomes(tmp_path / "made", shown_seed, 40)
    assert refused > tried * 0.8
