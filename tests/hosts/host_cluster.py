"""Three members and a client, each on its own host of a `Network`."""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import host_service
from host_network import Network
from host_service import CLIENT, MEMBERS, PORT

EVERYONE = (*MEMBERS, CLIENT)
PATIENCE = 90.0


def until(condition: Callable[[], Any], what: str) -> Any:
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.2)
    return result


class Cluster:
    """Runs `host_service` on the hosts, and remembers which writes were acknowledged."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.hosts = {name: network.add_host() for name in EVERYONE}
        network.set_names(self.hosts)
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._numbers = itertools.count()
        self._acknowledged: list[int] = []

    def form(self) -> None:
        """Starts all processes, and waits until they serve."""
        self.start(*EVERYONE)
        self.check_serving(*EVERYONE)

    def start(self, *names: str) -> None:
        for name in names:
            with (self.network.folder / f"{name}.log").open("a") as log:
                command = self.hosts[name].command(sys.executable, host_service.__file__, name)
                self._processes[name] = self.network.spawn(command, log)

    def kill(self, *names: str) -> None:
        for name in names:
            self._processes[name].kill()
            self._processes[name].wait()

    def call(self, name: str, method: str, *arguments: object) -> Any:
        """Calls a method of a process's `Service`."""
        process = self._processes[name]
        print(json.dumps([method, *arguments]), file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    def insist(self, name: str, method: str, *arguments: object) -> Any:
        """Repeats `call` until its result is true."""
        return until(partial(self.call, name, method, *arguments), f"{method} succeeds on {name}")

    def log(self, name: str) -> str:
        return (self.network.folder / f"{name}.log").read_text()

    def sockets(self, name: str, state: str, end: str) -> list[str]:
        """Returns the local addresses of a host's sockets whose `end`, `sport` or `dport`, is the peer port."""
        lines = self.hosts[name].run(f"ss -Htn state {state} {end} = {PORT}").splitlines()
        return sorted(line.split()[2] for line in lines)

    def roles(self) -> list[str]:
        """Returns the members, the leader first."""
        leaders = until(lambda: [name for name in MEMBERS if self.call(name, "is_leader")], "a member leads")
        return sorted(MEMBERS, key=lambda name: name not in leaders)

    def check_serving(self, *names: str) -> None:
        """Waits until each process can write, and checks that it has all acknowledged writes, once and in order."""
        for name in names:
            self.insist(name, "is_ready")
            until(partial(self._write, name), f"{name} can write")
        for name in names:
            numbers = self.insist(name, "numbers")
            assert [number for number in numbers if number in self._acknowledged] == self._acknowledged

    def check_messages(self) -> None:
        """Waits until a new message of each process has reached each other one."""
        for sender, receiver in itertools.permutations(EVERYONE, 2):
            text = str(next(self._numbers))
            until(partial(self._is_delivered, sender, receiver, text), f"{receiver} hears {sender}")

    def _write(self, name: str) -> bool:
        number = next(self._numbers)
        if self.call(name, "append", number):
            self._acknowledged.append(number)
        return number in self._acknowledged

    def _is_delivered(self, sender: str, receiver: str, text: str) -> bool:
        self.call(sender, "publish", text)
        return self.call(receiver, "has_heard", text)
