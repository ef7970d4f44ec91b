"""Measures how long a program without any node waits for the disk. No durable write can be faster than that."""

from __future__ import annotations

import os
import tempfile
import threading
import time
from typing import Self

PAUSE_SECONDS = 0.01
_BLOCK = bytes(512)


class SyncProbe:
    """A thread that overwrites one block of a temporary file and syncs it, with a pause after each sync."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._longest = 0.0
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="sync-probe")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def take_longest(self) -> float:
        """Returns the seconds of the longest sync since the last call, including one that still waits."""
        with self._guard:
            longest = self._longest
            self._longest = 0.0
        return longest

    def _run(self) -> None:
        with tempfile.TemporaryFile(prefix="raftfast-", buffering=0) as file:
            while not self._is_over.wait(PAUSE_SECONDS):
                with self._guard:
                    began = time.perf_counter()
                    os.pwrite(file.fileno(), _BLOCK, 0)
                    os.fdatasync(file.fileno())
                    self._longest = max(self._longest, time.perf_counter() - began)
