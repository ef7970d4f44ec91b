"""A start holds its log in memory once, whatever the size of the entries and the end of the file."""

from __future__ import annotations

import random
import tracemalloc
import zlib
from contextlib import nullcontext

import pytest
from storage_disks import MY_ID, QuickDisk, state_of

from raftfast.config import Config
from raftfast.core import context
from raftfast.core.member import PeerNames
from raftfast.errors import StorageError
from raftfast.hot import COMPILED, nodesconf
from raftfast.records import Address, HardState
from raftfast.runtime.opening import open_member
from raftfast.runtime.storage import CONF_NAME, Storage, conffile, log_store

pytestmark = pytest.mark.medium

PART_BYTES = 8 << 10
LOG_BYTES = 1 << 20


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("is_filled", [False, True])
@pytest.mark.parametrize("command_bytes", [200, 3000, 10_000])
def test_start_holds_its_log_once(tmp_path, monkeypatch, command_bytes, is_filled, is_damaged):
    if not COMPILED:  # the pure checksum makes a number for each byte, and tracing those takes minutes
        monkeypatch.setattr(nodesconf, "crc64", lambda data, crc=0: zlib.crc32(data, crc))
    storage, _ = Storage.open(tmp_path, disk=QuickDisk(), claims=True)  # its imports must not count later
    storage.rewrite(state_of(1, 1, is_filled=is_filled), None, hard_state=HardState(1, MY_ID))
    storage.append(None, None, 2, [b"1 APP - " + b"x" * command_bytes] * (LOG_BYTES // command_bytes))
    storage.append(HardState(2, None), None, 0, [])  # without filler, its checksum covers the whole file
    last_index = storage.last_index
    storage.close()
    path = tmp_path / CONF_NAME
    if is_damaged:
        path.write_bytes(path.read_bytes().replace(b"xx", b"xy", 1))
    size = path.stat().st_size
    monkeypatch.setattr(log_store, "_PART_BYTES", PART_BYTES)
    monkeypatch.setattr(conffile, "PIECE_BYTES", PART_BYTES)
    monkeypatch.setattr(context, "_ENTRIES_PER_STEP", 100)
    address = Address("127.0.0.1", 7000, 17000, "", {})

    tracemalloc.start()
    try:
        with pytest.raises(StorageError, match="CRC mismatch") if is_damaged else nullcontext():
            opened = open_member(str(tmp_path), address, None, Config(), random.Random(1), PeerNames(), 0.0)
            opened.storage.close()
            assert opened.member.raft.log.last_index == last_index
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1.3 * size + 16 * PART_BYTES
