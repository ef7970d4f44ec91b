"""A `raftfast serve` process that a test, or a program in `tools` and `benchmarks`, can query, stop and suspend."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from load_warnings import without_load_warnings
from raftfast.cli.node_process import HOST, NodeProcess, ProcessFailed, poll
from raftfast.cli.resp_client import Argument, RespClient
from raftfast.valkey.resp.replies import Value

__all__ = ["ServedNode"]


class ServedNode(NodeProcess):
    """A node's process, and a connection to its client port that stays open."""

    def __init__(self, directory: Path, *, extra: Sequence[str] = (), answer_timeout: float = 10.0) -> None:
        """`answer_timeout` is how many seconds to wait for each reply."""
        super().__init__(directory, extra=extra)
        self.directory = directory
        self.answer_timeout = answer_timeout
        self.node_id = ""
        self.paused = False
        self._client: RespClient | None = None

    @property
    def pid(self) -> int | None:
        """The process id, or None if the process is not running."""
        return self._process.pid if self.running else None

    @property
    def running(self) -> bool:
        """Whether the process exists, paused or not."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        if self.running:
            raise ProcessFailed(f"{self.name} is already running")
        super().start()
        self.paused = False

    def wait_ready(self, *, within: float = 15.0) -> None:
        """Waits until the node serves and answers PING. Then `node_id` is known."""
        super().wait_ready(within=within)
        poll(lambda: self.call("PING") == "PONG", within=within, what=f"{self.name} answering PING")
        self.node_id = self.text("CLUSTER", "MYID")

    def wait_exit(self, *, within: float) -> int:
        """Waits until the process has ended and returns its exit code, which is negative if a signal ended it."""
        if self._process is None:
            raise ProcessFailed(f"{self.name} was never started")
        try:
            return self._process.wait(within)
        except subprocess.TimeoutExpired:
            raise ProcessFailed(f"{self.name} did not end within {within:g} s") from None
        finally:
            self._disconnect()

    def stop(self, *, within: float = 15.0) -> int:
        """Stops the process gracefully with SIGTERM, waits for its end, and returns the exit code."""
        self._signal(signal.SIGTERM)
        return self.wait_exit(within=within)

    def pause(self) -> None:
        """Suspends the process with SIGSTOP, which looks like a machine that hangs."""
        self._disconnect()
        self._signal(signal.SIGSTOP)
        self.paused = True

    def resume(self) -> None:
        self._signal(signal.SIGCONT)
        self.paused = False

    def kill(self) -> None:
        self._disconnect()
        super().kill()
        self.paused = False

    def _signal(self, number: signal.Signals) -> None:
        if self._process is None or not self.running:
            raise ProcessFailed(f"{self.name} is not running")
        self._process.send_signal(number)

    def client(self) -> RespClient:
        """Opens a new connection to the client port. The caller must close it."""
        return RespClient(HOST, self.port, timeout=self.answer_timeout)

    def call(self, *arguments: Argument) -> Value:
        """Sends one command and returns the reply. Raises `ReplyError` or OSError."""
        if self.paused:
            raise TimeoutError(f"{self.name} is paused")
        if self._client is None:
            self._client = self.client()
        try:
            return self._client.call(*arguments)
        except OSError:
            self._disconnect()
            raise

    def text(self, *arguments: Argument) -> str:
        """Sends one command and returns the reply as text."""
        reply = self.call(*arguments)
        return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else str(reply)

    def info(self) -> dict[str, str]:
        """Returns the fields of INFO raftfast and CLUSTER INFO."""
        lines = [*self.text("INFO", "raftfast").splitlines(), *self.text("CLUSTER", "INFO").splitlines()]
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def number(self, field: str) -> int:
        """Returns one field of `info()` as a number. Raises KeyError if it is missing."""
        return int(self.info()[field])

    def problems(self) -> list[str]:
        """Returns the log lines above the level INFO since the last start, except those that a busy machine causes."""
        return without_load_warnings(line for line in self.log_lines() if " INFO " not in line)

    def _disconnect(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None
