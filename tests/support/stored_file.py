"""Checks an open storage against its `nodes.conf`."""

from __future__ import annotations

from dataclasses import replace

from raftfast.hot import nodesconf
from raftfast.records import HardState
from raftfast.runtime.storage import Storage
from raftfast.runtime.storage.conffile import salt_of, stored_in
from raftfast.runtime.storage.disk import read_exactly

__all__ = ["check_file"]


def check_file(storage: Storage) -> None:
    """Compares the file with what the storage keeps in memory."""
    conf = storage._require_file()
    data = read_exactly(storage.disk, conf.fd, storage.disk.size(conf.fd), 0)
    parsed = nodesconf.parse(data)
    assert conf.size == (len(data.rstrip(b"\n")) + 1 if conf.salt else len(data))
    assert conf.crc == (salt_of(parsed) or nodesconf.crc64(data))
    assert storage.stored_state == replace(stored_in(parsed), nodes=storage.stored_state.nodes)
    assert storage._hard == HardState(parsed.vars.get("currentTerm"), parsed.vars.get("votedFor"))
    assert [index for index, _, _ in parsed.entries] == list(range(conf.first_index, conf.last_index + 1))
    assert all(data.startswith(b"log ", start) for start in conf.starts)
    assert not parsed.torn_tail
