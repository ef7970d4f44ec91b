"""Real Valkey servers beside nodes of `raftfast serve`, on 127.0.0.1.

`RAFT_VALKEY_SERVER` names a `valkey-server` of the commit that `valkey_dialect` follows.
"""

import os
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

from raftfast.cli.node_process import HOST, poll, unused_ports
from served_node import ServedNode

SERVER = os.environ.get("RAFT_VALKEY_SERVER", "")
PATIENCE = 60.0

type Row = tuple[str, list[str], str, str, list[str]]
"""The id, the flags, the primary, the epoch and the slots of a member."""


def until(what: str, condition: Callable[[], object]) -> None:
    poll(lambda: bool(condition()), within=PATIENCE, what=what)


class Process(ServedNode):
    """A member. Its `make` is `v` for a Valkey server, and `r` for raftfast."""

    def __init__(self, make: str, directory: Path, timeout_ms: int, extra: Sequence[str]) -> None:
        super().__init__(directory, extra=["--node-timeout", str(timeout_ms), *extra])
        self.make = make
        self.dialled_port = self.bus_port
        self.command.remove("--kv")
        if make == "v":
            directory.mkdir(exist_ok=True)
            self.command = [SERVER, "--bind", HOST, "--port", str(self.port), "--dir", str(directory), "--save", ""]
            self.command += [
                "--cluster-enabled",
                "yes",
                "--cluster-protocol",
                "raft",
                "--repl-diskless-sync-delay",
                "0",
            ]
            self.command += ["--cluster-port", str(self.bus_port), "--cluster-node-timeout", str(timeout_ms), *extra]

    def _is_ready(self) -> bool:
        return self.make == "v" or super()._is_ready()

    def run(self) -> None:
        self.start()
        self.wait_ready(within=PATIENCE)

    def meet(self, other: Process) -> None:
        assert self.call("CLUSTER", "MEET", HOST, other.port, other.dialled_port) == "OK"

    @property
    def leads(self) -> bool:
        return self.running and "cluster_raft_role:leader" in self.text("CLUSTER", "INFO")

    def table(self) -> list[Row]:
        rows = map(str.split, self.text("CLUSTER", "NODES").splitlines())
        shown = {"master", "slave", "learner"}
        return sorted((row[0], sorted(shown & {*row[2].split(",")}), row[3], row[6], row[8:]) for row in rows)

    def row_of(self, other: Process) -> Row:
        return next(row for row in self.table() if row[0] == other.node_id)


class Gate:
    """A proxy before a member's peer port. It ends the links between members that are `apart`."""

    def __init__(self, process: Process, apart: set[frozenset[str]]) -> None:
        self._process = process
        self._apart = apart
        self._listener = socket.create_server((HOST, 0))
        self.port = self._listener.getsockname()[1]
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def close(self) -> None:
        """Call it after all members have ended."""
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):  # the listener was shut down
            while True:
                self._threads.append(threading.Thread(target=self._serve, args=(self._listener.accept()[0],)))
                self._threads[-1].start()

    def _serve(self, outer: socket.socket) -> None:
        with suppress(OSError), outer, socket.create_connection((HOST, self._process.bus_port)) as inner:
            hello = outer.recv(54, socket.MSG_PEEK | socket.MSG_WAITALL)
            pair = frozenset((hello[14:].decode(), self._process.node_id))
            back = threading.Thread(target=self._copy, args=(inner, outer, pair))
            back.start()
            self._copy(outer, inner, pair)
            back.join()

    def _copy(self, source: socket.socket, target: socket.socket, pair: frozenset[str]) -> None:
        with suppress(OSError):  # one end has gone
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(1 << 16)) and pair not in self._apart:
                target.sendall(data)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Processes:
    """Starts members in a folder, and ends them on exit. With `has_gates`, `apart` takes pairs of ids to separate."""

    def __init__(self, folder: Path, *, timeout_ms: int = 2000) -> None:
        self._folder = folder
        self._timeout_ms = timeout_ms
        self._processes = ExitStack()
        self._gates = ExitStack()
        self.all: list[Process] = []
        self.has_gates = False
        self.apart: set[frozenset[str]] = set()
        self.flags: dict[str, Callable[[], list[str]]] = {"r": list, "v": list}
        """Returns further flags for a new member of each make."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._processes.close()
        self._gates.close()

    def start(self, make: str, *extra: str) -> Process:
        directory = self._folder / f"{make}{len(self.all)}"
        process = Process(make, directory, self._timeout_ms, [*self.flags[make](), *extra])
        self.all.append(self._processes.enter_context(process))
        if self.has_gates:
            gate = Gate(process, self.apart)
            self._gates.callback(gate.close)
            process.dialled_port = gate.port
            process.command += ["--cluster-announce-bus-port" if make == "v" else "--announce-bus-port", str(gate.port)]
        process.run()
        return process

    def form(self, makes: str) -> list[Process]:
        """Returns an odd number of voters, of which the first has founded the cluster."""
        members = [self.start(make) for make in makes]
        for other in members[1:]:
            members[0].meet(other)
        agree(members)
        until("all vote", lambda: not any("learner" in row[1] for each in members for row in each.table()))
        return members


def server_tls_flags(cert: Path, key: Path, ca: Path) -> list[str]:
    files = ["--tls-cert-file", str(cert), "--tls-key-file", str(key), "--tls-ca-cert-file", str(ca)]
    return ["--tls-port", str(unused_ports(1)[0]), "--tls-cluster", "yes", *files]


def agree(members: Sequence[Process]) -> list[Row]:
    """Waits until the members show the same table, which has exactly them. Returns it."""
    tables: list[list[Row]] = []

    def are_equal() -> bool:
        tables[:] = [each.table() for each in members]
        return len(tables[0]) == len(members) and all(table == tables[0] for table in tables)

    until("equal tables", are_equal)
    return tables[0]


def leader_of(members: Sequence[Process]) -> Process:
    found: list[Process] = []

    def has_one() -> bool:
        found[:] = [each for each in members if each.leads]
        return len(found) == 1

    until("one leader", has_one)
    return found[0]


def compact(members: Sequence[Process]) -> None:
    """Commits so many changes that no log in memory has its first entries any more."""
    leader = leader_of(members)
    for _ in range(150):
        leader.call("CLUSTER", "ADDSLOTS", 16383)
        leader.call("CLUSTER", "DELSLOTS", 16383)
    if leader.make == "r":  # it keeps the entries of the last second, and trims when it applies one
        threading.Event().wait(2.5)
        leader.call("CLUSTER", "ADDSLOTS", 16383)
        leader.call("CLUSTER", "DELSLOTS", 16383)
