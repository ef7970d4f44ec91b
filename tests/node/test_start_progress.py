"""A long start logs how far its restore is, and counts the restore in the time until it is ready."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterable
from pathlib import Path

import pytest

from node_cluster import PATIENCE
from raftfast import Node, StateMachine
from raftfast.runtime import log_messages


class Stepped(StateMachine):
    """A state of 64 KiB, whose restore waits for a permit at each piece."""

    def __init__(self) -> None:
        self.permits = threading.Semaphore(0)

    def apply(self, index: int, command: bytes) -> None:
        pass

    def snapshot(self) -> Iterable[bytes]:
        return [bytes(64 << 10)]

    def restore(self, pieces: Iterable[bytes]) -> None:
        for _ in pieces:
            assert self.permits.acquire(timeout=PATIENCE)


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["member", "auto"])
async def test_long_start_logs_its_progress(
    mode: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def logged(text: str) -> None:
        async with asyncio.timeout(PATIENCE):
            while text not in caplog.text:
                await asyncio.sleep(0.01)

    async with Node(tmp_path, state_machine=Stepped()) as node:
        await node.propose(b"x")
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(log_messages, "PROGRESS_PAUSE", 0.02)
    monkeypatch.setattr("raftfast.runtime.storage.disk.PIECE_BYTES", 32 << 10)
    machine = Stepped()
    node = Node(tmp_path, state_machine=machine, mode=mode)
    starting = asyncio.create_task(node.start())
    try:
        await logged(" bytes: 0 % read")
        machine.permits.release()
        await logged(" bytes: 49 % read")
        await asyncio.sleep(0.6)  # the log rounds to seconds
        machine.permits.release(2)
        await starting
        await logged("ready after")
        assert "ready after 0 s" not in caplog.text
        await asyncio.sleep(0.05)
        assert "restoring" not in caplog.text.partition("ready after")[2]
    finally:
        await node.close()
