"""A standard error that never blocks the process: a separate thread does the writing.

If standard error is a pipe that no program reads, the pipe fills up, and then every direct write would block forever.
"""

import io
import logging
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Any

_MAX_HELD = 1 << 20
_SETTLE_SECONDS = 1.0
"""Seconds that the process waits at its end for the last lines to be written."""

_log = logging.getLogger("raftfast.log")


class NonblockingStream(io.TextIOBase):
    """A text stream whose thread writes to `behind`. `write` never blocks.

    Text that would bring the buffer above `most_held` characters is dropped. The drops are counted and logged.
    """

    def __init__(self, behind: Any, most_held: int = _MAX_HELD) -> None:
        self.behind = behind
        buffer = getattr(behind, "buffer", behind)
        # Bypass the buffer: its lock, held by a blocked write, would also block the end of the process.
        self._raw = getattr(buffer, "raw", buffer)
        self._max_held = most_held
        self._texts: deque[str] = deque()
        self._held = 0
        self._lost = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._drain, name="raftfast-log", daemon=True).start()

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        if not isinstance(text, str):  # some libraries write bytes to find out whether a stream takes text
            raise TypeError(f"write() needs a str, not {type(text).__name__}")
        with self._changed:
            if self._held and self._held + len(text) > self._max_held:
                self._lost += 1
            else:
                self._texts.append(text)
                self._held += len(text)
                self._changed.notify_all()
        return len(text)

    def settle(self, seconds: float) -> None:
        """Waits until all text has been written, but at most `seconds`."""
        with self._changed:
            self._changed.wait_for(lambda: not self._held, seconds)

    def _drain(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._texts)
                text = self._texts.popleft()
            with suppress(OSError, ValueError):  # the reader is gone: drop the text
                self._write(text.encode("utf-8", "backslashreplace"))
            with self._changed:
                self._held -= len(text)
                lost = 0 if self._texts else self._lost
                self._lost -= lost
                self._changed.notify_all()
            if lost:
                _log.warning("%d lines were lost because standard error was not read in time", lost)

    def _write(self, data: bytes) -> None:
        while data:
            written = self._raw.write(data)
            if written is None:  # a full pipe in non-blocking mode, which some parent processes set
                time.sleep(0.05)
            data = data[written or 0 :]


def install() -> NonblockingStream:
    """Replaces `sys.stderr` by a stream that never blocks, also for Python's own messages, and returns the stream."""
    if not isinstance(sys.stderr, NonblockingStream):
        sys.stderr = NonblockingStream(sys.stderr)
    return sys.stderr


def settle() -> None:
    """Waits briefly until the last lines are written, then restores the original `sys.stderr`."""
    if isinstance(sys.stderr, NonblockingStream):
        sys.stderr.settle(_SETTLE_SECONDS)
        sys.stderr = sys.stderr.behind
