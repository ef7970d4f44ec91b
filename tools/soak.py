"""Runs three real nodes for a long time, with clients and strangers that misbehave in every way at once.

    python tools/soak.py                   an hour
    python tools/soak.py --minutes 5       less

Some clients count, and check each answer. All others misbehave: they leave commands half sent, request long answers and
do not read them, open hundreds of silent connections, or connect to the bus without the cluster's secret. The cluster
must not be affected. The same leader must stay in the same term, no count may be lost, and the use of memory and
descriptors must not grow. Otherwise the program prints a line for each fault, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import os
import random
import socket
import ssl
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))

from raftfast.cli.node_process import HOST, poll
from raftfast.cli.resp_client import ReplyError, RespClient, encode_command
from raftfast.cli.secret import make_secret
from served_node import ServedNode

PATIENCE = 60.0
POLL_INTERVAL = 10.0
LARGE = 64
"""Number of stored values, of a megabyte each, that clients can request."""


class Seen(NamedTuple):
    """The resources that a node uses at one moment."""

    megabytes: float
    descriptors: int


def seen_of(node: ServedNode) -> Seen:
    """Returns the resources of a node's process, from /proc."""
    pages = int(Path(f"/proc/{node.pid}/statm").read_text().split()[1])
    return Seen(pages * os.sysconf("SC_PAGE_SIZE") / 1e6, len(os.listdir(f"/proc/{node.pid}/fd")))


class Counter:
    """A client that increments one key, through a random member each time it connects."""

    def __init__(self, name: str, nodes: list[ServedNode]) -> None:
        self.name = name
        self.faults: list[str] = []
        self.count = 0
        self._nodes = nodes
        self._unknown = 0

    def __call__(self, stop: threading.Event) -> None:
        """Counts until `stop` is set. An answer may be higher than the count only by the calls that got no answer."""
        while not stop.is_set():
            with suppress(OSError), random.choice(self._nodes).client() as client:
                while not stop.is_set():
                    self._unknown += 1
                    try:
                        answer = client.call("INCR", self.name)
                    except ReplyError:
                        stop.wait(0.1)
                        continue
                    if not isinstance(answer, int) or not self.count < answer <= self.count + self._unknown:
                        self.faults.append(f"{self.name}: {answer} after {self.count}")
                    self.count = int(str(answer))
                    self._unknown = 0


def idle(port: int, stop: threading.Event) -> None:
    """Opens hundreds of connections that send nothing and stay for a while."""
    with ExitStack() as stack:
        for _ in range(300):
            with suppress(OSError):
                stack.enter_context(socket.create_connection((HOST, port), timeout=1))
        stop.wait(5)


def half(port: int, stop: threading.Event) -> None:
    """Sends a command that never ends."""
    with socket.create_connection((HOST, port), timeout=1) as link:
        link.sendall(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$8000000\r\n" + bytes(4_000_000))
        stop.wait(5)


def deaf(port: int, stop: threading.Event) -> None:
    """Requests long answers and does not read them."""
    with socket.create_connection((HOST, port), timeout=1) as link:
        keys = [f"large:{number}" for number in range(LARGE)]
        link.sendall(encode_command(["MGET", *keys]) * 20)
        stop.wait(5)


def curious(port: int, stop: threading.Event) -> None:
    """Requests all keys and all large values."""
    with RespClient(HOST, port) as client, suppress(ReplyError):
        client.call("KEYS", "*")
        client.call("MGET", *[f"large:{number}" for number in range(LARGE)])
        client.call("DEBUG", "DIGEST")
    stop.wait(1)


def noise(port: int, stop: threading.Event) -> None:
    """Sends random bytes to a client port or a bus port."""
    with socket.create_connection((HOST, port), timeout=1) as link:
        link.sendall(random.randbytes(20_000))
        link.recv(100)
    stop.wait(0.1)


def stranger(port: int, stop: threading.Event) -> None:
    """Connects to the bus with TLS, and then sends a proof for the wrong secret."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with socket.create_connection((HOST, port), timeout=1) as link, context.wrap_socket(link) as tls:
        tls.sendall(b"RAFT\x00\x00\x00\x4ePROOF " + b"0" * 64)
        tls.recv(100)
    stop.wait(0.1)


def repeated(what: Callable[[int, threading.Event], None], port: int) -> Callable[[threading.Event], None]:
    """Returns a function that repeats `what`, and ignores closed connections, because the nodes should close them."""

    def go_on(stop: threading.Event) -> None:
        while not stop.is_set():
            with suppress(OSError):
                what(port, stop)

    return go_on


@contextmanager
def running(callers: list[Callable[[threading.Event], None]]) -> Iterator[None]:
    """Runs all callers at the same time, each in its own thread."""
    stop = threading.Event()
    threads = [threading.Thread(target=caller, args=(stop,), daemon=True) for caller in callers]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def form(nodes: list[ServedNode]) -> None:
    """Forms one cluster of all nodes and stores the large values."""
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready(within=PATIENCE)
    for node in nodes[1:]:
        nodes[0].call("CLUSTER", "MEET", HOST, node.port, node.bus_port)
    poll(lambda: nodes[0].number("cluster_size") == len(nodes), within=PATIENCE, what="all nodes are voters")
    for number in range(LARGE):
        nodes[0].call("SET", f"large:{number}", bytes(1_000_000))


def reigns(nodes: list[ServedNode]) -> set[tuple[str, ...]]:
    """Returns the leader and the term, as each member sees them. The set has one item if all agree."""
    found = [node.info() for node in nodes]
    return {(info["cluster_raft_leader"], info["cluster_raft_current_term"]) for info in found}


def soak(folder: Path, minutes: float, node_timeout: float) -> list[str]:
    """Runs the test and returns the faults that it found."""
    make_secret(folder / "secret")
    extra = ["--secret-file", str(folder / "secret"), "--node-timeout", str(round(node_timeout * 1000))]
    with ExitStack() as stack:
        nodes = [stack.enter_context(ServedNode(folder / f"node-{number}", extra=extra)) for number in range(3)]
        form(nodes)
        poll(lambda: len(reigns(nodes)) == 1, within=PATIENCE, what="there is one leader")
        (reign,) = reigns(nodes)
        counters = [Counter(f"count:{number}", nodes) for number in range(4)]
        at_clients = (idle, half, deaf, curious, noise)
        at_bus = (idle, noise, stranger)
        others = [repeated(what, node.port) for node in nodes for what in at_clients]
        others += [repeated(what, node.bus_port) for node in nodes for what in at_bus]
        looks: list[list[Seen]] = []
        faults: list[str] = []
        with running([*counters, *others]):
            end = time.monotonic() + 60 * minutes
            while time.monotonic() < end:
                time.sleep(POLL_INTERVAL)
                looks.append([seen_of(node) for node in nodes])
                told = ", ".join(f"{seen.megabytes:.0f} MB {seen.descriptors} open" for seen in looks[-1])
                print(f"{sum(counter.count for counter in counters)} counted; {told}", flush=True)
        poll(lambda: len(reigns(nodes)) == 1, within=PATIENCE, what="there is one leader at the end")
        if reigns(nodes) != {reign}:
            faults.append(f"the leader and term were {reign}, and are now {reigns(nodes)}")
        for counter in counters:
            faults += counter.faults
            if int(nodes[0].text("GET", counter.name)) < counter.count:
                stored = nodes[0].text("GET", counter.name)
                faults.append(f"{counter.name}: the last answer was {counter.count}, but the stored value is {stored}")
    third = len(looks) // 3
    for number in range(len(nodes)) if third else ():
        for what in (0, 1):
            before, after = (max(look[number][what] for look in part) for part in (looks[:third], looks[-third:]))
            if after > 1.25 * before:
                faults.append(f"node-{number}: {Seen._fields[what]} grew from {before:.0f} to {after:.0f}")
    return faults


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--node-timeout", type=float, default=2.0, help="in seconds (2)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="raftfast-soak-") as folder:
        faults = soak(Path(folder), options.minutes, options.node_timeout)
    print("\n".join(faults) or "no faults")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
