"""Starts a `raftfast serve` process, waits until it serves, and kills it.

Signals go to this one process, by its id. Its output is kept in `<name>.log` beside its folder.
"""

import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from raftfast.valkey.resp.replies import ReplyError

HOST = "127.0.0.1"
_PAUSE = 0.02
_MAX_HELD = 256 if sys.platform == "linux" else 0  # on macOS, no server can listen on a reserved port
_held: deque[int] = deque()
"""Descriptors of the sockets that reserve the ports returned by `unused_ports`."""


class ProcessFailed(Exception):
    """A node's process ended unexpectedly, did not respond in time, or is not running."""


def poll(condition: Callable[[], bool], *, within: float, what: str) -> None:
    """Waits until `condition()` is true. Raises `ProcessFailed`, which names `what`, after `within` seconds.

    An OSError or ReplyError from `condition()` counts as false: the node is not up yet, or replied with an error.
    """
    deadline = time.monotonic() + within
    while True:
        last = time.monotonic() >= deadline
        with suppress(OSError, ReplyError):
            if condition():
                return
        if last:
            raise ProcessFailed(f"{what}: not within {within:g} s")
        time.sleep(_PAUSE)


def unused_ports(count: int) -> list[int]:
    """Returns loopback ports that the system gives to no other program while this process lives.

    A bound socket that does not listen reserves each port. So the port of a node that is down can't be taken by another
    program's bind to port 0 or by an outgoing connection. A server that sets SO_REUSEADDR, as nearly all do, can still
    listen on it. Only the newest 256 ports stay reserved, which is more than one test needs.
    """
    taken = [socket.socket() for _ in range(count)]
    for holder in taken:
        holder.bind((HOST, 0))
        # after the bind, which must not get a port that is already reserved
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    ports = [holder.getsockname()[1] for holder in taken]
    _held.extend(holder.detach() for holder in taken)
    while len(_held) > _MAX_HELD:
        socket.close(_held.popleft())
    return ports


def serve_command(directory: Path, port: int, bus_port: int, extra: Sequence[str]) -> list[str]:
    """Returns the command that runs a node with the built-in store. It works from any folder, with this Python."""
    command = [sys.executable, "-P", "-m", "raftfast", "serve", "--kv", "--dir", str(directory), "--host", HOST]
    return [*command, "--port", str(port), "--bus-port", str(bus_port), *extra]


class NodeProcess:
    """A node with its folder, its ports and its process. As a context manager it kills the process on exit."""

    def __init__(self, directory: Path, *, extra: Sequence[str] = ()) -> None:
        """`directory` is the node's folder and gives the node its name. `extra` are further flags for `serve`."""
        self.name = directory.name
        self.log_path = directory.with_name(f"{self.name}.log")
        self.port, self.bus_port = unused_ports(2)
        self.command = serve_command(directory, self.port, self.bus_port, extra)
        self._process: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()

    def start(self) -> None:
        """Starts the process in its own session, so that Ctrl-C in the terminal does not reach it."""
        with self.log_path.open("ab") as log:
            self._log_start = log.tell()
            self._process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def wait_ready(self, *, within: float = 15.0) -> None:
        """Waits until the node has logged `ready:`. Raises `ProcessFailed` if the process ends before."""
        poll(self._is_ready, within=within, what=f"{self.name} ready")

    def _is_ready(self) -> bool:
        code = None if self._process is None else self._process.poll()
        is_ready = any("ready: client" in line for line in self.log_lines())
        if not is_ready and code is not None:
            raise ProcessFailed(f"{self.name} ended with exit code {code}: {self.last_line()}")
        return is_ready

    def log_lines(self) -> list[str]:
        """Returns the lines that the process has written since its last start."""
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode("utf-8", "replace").splitlines()

    def last_line(self) -> str:
        lines = self.log_lines()
        return lines[-1] if lines else "no output"

    def kill(self) -> None:
        """Kills the process with SIGKILL, even while it is suspended, and waits for its end."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
