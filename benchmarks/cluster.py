"""Measures raftfast on this machine: real processes on loopback, each with a node, and commands through one of them.

    python benchmarks/cluster.py [--through follower] [--payload 64,1024] [--nodes 1,3,5,7] [--twin pure]

Prints the commands (and linearizable reads) per second, how long one takes, and its CPU time on the leader and on
a follower, for the compiled and the pure package. Every command is synced on a majority before it is answered. The
callers run in the process of the member that they use, as in a service that embeds a node. So the figures include their
work.

Except for the last lines, this program uses only public calls of `raftfast.Node`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import importlib.util
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import chain
from types import FrameType
from typing import IO, Any, Self, cast
from unittest import mock

import raftfast
from raftfast import Config, Node, StateMachine
from raftfast.messages import Message

FOLDER = os.path.dirname(raftfast.__file__) + os.sep
HOST = "127.0.0.1"
LOOP = "uvloop" if importlib.util.find_spec("uvloop") else "asyncio"
LARGE = 64 << 10  # commands of this many bytes or more are limited by the bandwidth of the disk
MAX_OUTSTANDING_BYTES = 16 << 20  # all outstanding commands together
PATIENCE = 60.0
TWINS = ("compiled", "pure", "secret")
MEMBER = (sys.executable, __file__, "--member")
RANDOM_MEMBER = (sys.executable, __file__, "--random", "--member")  # its commands have bytes that the log must escape
SECRET = "only for this benchmark"
WHAT = ("commands", "batches", "reads")


# ---------------------------------------------------------------------- a member, in its own process


class Machine(StateMachine):
    """The smallest possible state machine. Its state is a counter."""

    def __init__(self) -> None:
        self.commands = 0

    def apply(self, index: int, command: bytes) -> bytes | None:
        self.commands += 1
        return None

    def snapshot(self) -> Iterable[bytes]:
        return [b"%020d" % self.commands]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.commands = int(b"".join(pieces) or b"0")


async def load(
    node: Node, what: str, outstanding: int, payload: int, count: int, is_random: bool = False
) -> dict[str, float]:
    """Runs `count` commands or reads. Each caller waits for an answer before its next call."""
    command = random.Random(0).randbytes(payload) if is_random else b"x" * payload
    clock = time.perf_counter
    calls = {
        "commands": lambda: node.submit(command),
        "batches": lambda: node.propose_many([command] * outstanding),
        "reads": node.barrier,
    }
    a_call = outstanding if what == "batches" else 1
    call = calls[what]
    turns = iter(range(0, count, a_call))
    waits = []

    async def caller() -> None:
        for _ in turns:
            began = clock()
            await call()
            waits.append(clock() - began)

    began = clock()
    async with asyncio.TaskGroup() as callers:
        for _ in range(outstanding // a_call):
            callers.create_task(caller())
    took = clock() - began
    waits.sort()
    return {"rate": len(waits) * a_call / took, "p50": waits[len(waits) // 2], "p99": waits[len(waits) * 99 // 100]}


async def facts(node: Node) -> dict[str, Any]:
    """Returns what the parent process asks about a member."""
    status = node.status()
    return {"leads": status.leader_id == status.node_id, "voters": len(status.voters), "cpu": time.process_time()}


class Trace:
    """A profiler for `sys.setprofile`. Counts the calls of raftfast's Python functions in this thread, by file."""

    def __init__(self) -> None:
        self.calls: Counter[str] = Counter()

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(FOLDER):
            self.calls[frame.f_code.co_filename] += 1


async def trace(node: Node, begins: bool) -> dict[str, int]:
    """Starts to trace the node's thread, or stops and returns the counted calls."""
    last = sys.getprofile()
    sys.setprofile(Trace() if begins else None)
    return last.calls if isinstance(last, Trace) else {}


class StoppableLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock can be stopped for good. No timer becomes due after that."""

    stopped_at: float | None = None

    def time(self) -> float:
        return self.stopped_at or super().time()


async def stop_clock(node: Node) -> None:
    loop = cast(StoppableLoop, asyncio.get_running_loop())
    loop.stopped_at = loop.time()


def wait_until_stored(node: Node, index: int) -> int:
    """Waits until the node has stored its whole log, and at least `index`. Returns its last index.

    Run it in a thread, so that its own calls are not counted.
    """
    raft = node._member().raft
    end = time.monotonic() + PATIENCE
    while raft.durable_index < max(index, raft.log.last_index):
        if time.monotonic() > end:
            raise RuntimeError(f"a member did not store its log within {PATIENCE:.0f} s")
        time.sleep(0.002)
    return raft.durable_index


async def moments(node: Node, count: int) -> list[float]:
    """Runs `count` commands, one after the other, on the leader.

    Returns median times in seconds after the call: until the entry was sent to the last member, until it was committed,
    and until the caller had the answer.
    """
    # builds.py runs this file with other releases too, which have other folders
    from raftfast.runtime.net import Link

    seen: dict[str, float] = {}
    clock = time.perf_counter
    send = Link.send
    driver = node._running().driver
    apply = driver._apply

    def sends(link: Link, message: Message) -> bool:
        is_sent = send(link, message)
        seen["sent"] = clock()
        return is_sent

    def applies(now: float) -> bool:
        seen["committed"] = clock()
        return apply(now)

    with mock.patch.object(Link, "send", sends), mock.patch.object(driver, "_apply", applies):
        times = []
        for _ in range(count):
            began = seen["sent"] = clock()  # a node alone sends nothing
            await node.submit(b"x" * 64)
            times.append((seen["sent"] - began, seen["committed"] - began, clock() - began))
    return [statistics.median(column) for column in zip(*times, strict=True)]


async def serve(folder: str, secret: str | None, is_random: bool) -> None:
    """Runs a node that carries out the requests on its standard input one by one. Ends when the input ends."""
    verbs: dict[str, Callable[..., Awaitable[Any]]] = {
        "load": partial(load, is_random=is_random),
        "facts": facts,
        "trace": trace,
        "stop clock": stop_clock,
        "stored": lambda node, index: asyncio.to_thread(wait_until_stored, node, index),
        "moments": moments,
        "meet": lambda node, port: node.meet(HOST, 7000, port),
    }
    config = Config(node_timeout=5.0)
    node = Node(folder, bus_port=0, state_machine=Machine(), config=config, secret=secret)
    await node.start()
    try:
        print(json.dumps([node.bus_port, raftfast.COMPILED]), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            verb, *arguments = json.loads(line)
            print(json.dumps(await verbs[verb](node, *arguments)), flush=True)
    finally:
        await node.abort()


# ---------------------------------------------------------------------- the cluster, in the parent process


@dataclass(frozen=True)
class Row:
    """The rate per second, and times in seconds.

    `leader` and `follower` are the CPU time of one command. `follower` is 0 if there is none.
    """

    rate: float
    p50: float
    p99: float
    leader: float
    follower: float


@dataclass(frozen=True)
class Calls:
    """The number of calls of raftfast's Python functions for one command.

    `leader` counts those on the leader, in `files` files. `everywhere` counts those on all members.
    """

    leader: float
    files: int
    everywhere: float


class Cluster:
    """A cluster of processes. As a context manager, it ends them and removes their folder."""

    def __init__(
        self,
        twin: str = "compiled",
        size: int = 3,
        loop: str = LOOP,
        program: Sequence[str] = MEMBER,
    ) -> None:
        """Starts `program` for each member, and lets the members form one cluster.

        Raises RuntimeError if a process ends, or if `twin` is not pure and the package is.
        """
        self._program = program
        self._ending = contextlib.ExitStack()
        with contextlib.ExitStack() as undo:
            undo.callback(self.close)
            folder = self._ending.enter_context(tempfile.TemporaryDirectory(prefix="raftfast-"))
            environ = {**os.environ, "RAFTFAST_NO_EXTENSIONS": "1" if twin == "pure" else ""}
            options = ["--loop", loop, "--twin", twin]
            self._members = [self._start(f"{folder}/{n}", options, environ) for n in range(size)]
            ports = [self._answer(member) for member in self._members]
            if any(compiled != (twin != "pure") for _, compiled in ports):
                raise RuntimeError("raftfast was installed without its extensions: use --twin pure")
            for port, _ in ports[1:]:
                self.ask(0, "meet", port)
            self.ask(0, "load", "commands", 1, 1, 1)
            end = time.monotonic() + PATIENCE
            while any(self.ask(n, "facts")["voters"] < size for n in range(size)):
                if time.monotonic() > end:
                    raise RuntimeError(f"{size} processes did not form one cluster within {PATIENCE:.0f} s")
                time.sleep(0.05)
            undo.pop_all()

    def _start(self, folder: str, options: list[str], environ: dict[str, str]) -> subprocess.Popen[str]:
        command = [*self._program, folder, *options]
        pipe = subprocess.PIPE  # if this process is killed, the pipe closes and the member ends
        member = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environ, start_new_session=True)
        self._ending.enter_context(member)  # waits for the process to end
        self._ending.callback(member.kill)
        return member

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends all processes and removes their files."""
        self._ending.close()

    def ask(self, number: int, *request: object) -> Any:
        """Returns a member's answer to a request. Raises RuntimeError if the member has ended."""
        member = self._members[number]
        assert member.stdin is not None
        print(json.dumps(request), file=member.stdin, flush=True)
        return self._answer(member)

    def _answer(self, member: subprocess.Popen[str]) -> Any:
        assert member.stdout is not None
        line = member.stdout.readline()
        if not line:
            raise RuntimeError("a member of the cluster has ended")
        return json.loads(line)

    def by_role(self) -> list[int]:
        """Returns the numbers of the members, beginning with the leader."""
        return sorted(range(len(self._members)), key=lambda n: not self.ask(n, "facts")["leads"])

    def run(self, what: str, outstanding: int, payload: int, count: int, through: str = "leader") -> Row:
        """Runs `count` commands, batches of commands, or reads. See `load`."""
        order = self.by_role()
        before = [self.ask(n, "facts")["cpu"] for n in order]
        member = order[-1 if through == "follower" else 0]
        done = self.ask(member, "load", what, outstanding, payload, count)
        used = [(self.ask(n, "facts")["cpu"] - cpu) / count for n, cpu in zip(order, before, strict=True)]
        return Row(**done, leader=used[0], follower=sum(used[1:]) / max(1, len(used) - 1))

    def measure(self, what: str, outstanding: int, payload: int, seconds: float, through: str = "leader") -> Row:
        """Does the same for about `seconds`. A first run warms up, and shows how many commands that takes."""
        warm = self.run(what, outstanding, payload, 20 + 4 * outstanding, through)
        return self.run(what, outstanding, payload, int(4 * outstanding + warm.rate * seconds), through)


def count_calls(twin: str, size: int = 3, count: int = 100) -> Calls:
    """Starts a cluster, and counts the calls for one command alone. Other load on the machine does not matter.

    The clocks stand still, so no heartbeat is counted. Each command waits until all members have stored the one before,
    so no member saves calls by handling several together.
    """
    with Cluster(twin, size, "stoppable") as cluster:
        order = cluster.by_role()
        for n in reversed(order):  # the leader is last, or the others would miss its heartbeats
            cluster.ask(n, "stop clock")
        for commands in (20, count):  # the first ones bring the members onto the steady path
            for n in order:
                cluster.ask(n, "trace", True)
            for _ in range(commands):
                cluster.ask(order[0], "load", "commands", 1, 64, 1)
                index = 0
                for n in order:
                    index = cluster.ask(n, "stored", index)
        leader, *followers = (Counter(cluster.ask(n, "trace", False)) for n in order)
    usual = [file for file, calls in leader.items() if calls >= count / 2]
    return Calls(leader.total() / count, len(usual), (leader.total() + sum(map(Counter.total, followers))) / count)


# ---------------------------------------------------------------------- the table


def table(given: argparse.Namespace, size: int, payload: int) -> None:
    """Prints a table with one cluster for each twin. Both run together, so that other load affects both alike."""
    terms = f"{os.cpu_count()} cores; {given.loop}; fsync yes; payload {payload:,} bytes; through the {given.through}"
    columns = f"{'a second':>12}{'p50 ms':>10}{'p99 ms':>10}{'cpu µs *':>18}  "
    print(f"\nnodes: {size}, a process each; {terms}\n")
    print(" " * 20 + "".join(f"{twin:^52}" for twin in given.twin))
    print(f"{'outstanding':20}" + columns * len(given.twin))
    stored = 0.0  # bytes per second
    with contextlib.ExitStack() as stack:
        clusters = {twin: stack.enter_context(Cluster(twin, size, given.loop)) for twin in given.twin}
        for what, outstanding in loads(given, payload):
            print(f"{what:10}{outstanding:>8,}  ", end="")
            for cluster in clusters.values():
                row = cluster.measure(what, outstanding, payload, given.seconds, given.through)
                cpu = f"{row.leader * 1e6:,.1f} / {row.follower * 1e6:,.1f}"
                print(f"{row.rate:>12,.0f}{row.p50 * 1e3:>10.2f}{row.p99 * 1e3:>10.2f}{cpu:>18}  ", end="", flush=True)
                stored = max(stored, row.rate * payload * size * (what != "reads"))
            print()
        for twin, cluster in clusters.items():
            calls = count_calls(twin, size)
            print(f"{twin}: one command alone is {calls.everywhere:.0f} Python calls on all members", end="")
            print(f", {calls.leader:.0f} of them on the leader, in {calls.files} files")
            times = [1e6 * seconds for seconds in cluster.ask(cluster.by_role()[0], "moments", 1000)]
            print("{}: it is sent after {:.0f} µs, committed after {:.0f}, answered after {:.0f}".format(twin, *times))
    alone, together = (1e6 * sync_time(files) for files in (1, size))
    print(f"the disk appends and syncs a line in {alone:.0f} µs, and in {together:.0f} µs if all members do it at once")
    if payload >= LARGE:
        print(f"all members together stored {stored / disk_bandwidth():.0%} of what the disk can write with syncs")


def loads(given: argparse.Namespace, payload: int) -> Iterator[tuple[str, int]]:
    """Yields what to measure, and how many calls are outstanding."""
    for what in given.what:
        for outstanding in dict.fromkeys(min(each, most(payload)) for each in given.outstanding):
            if what != "batches" or outstanding > 1:
                yield what, outstanding


def disk_bandwidth() -> float:
    """Returns the bytes per second that can be written to one file with a sync after every 16 MiB."""
    piece = os.urandom(MAX_OUTSTANDING_BYTES)
    pieces = 16
    with tempfile.TemporaryFile(buffering=0) as file:
        began = time.perf_counter()
        for _ in range(pieces):
            file.write(piece)
            os.fdatasync(file.fileno())
        return pieces * len(piece) / (time.perf_counter() - began)


def sync_time(files: int) -> float:
    """Returns the median time in seconds to append a log line to a file and sync it, while `files` threads do that."""

    def append(file: IO[bytes]) -> list[float]:
        times = []
        for _ in range(300):
            began = time.perf_counter()
            file.write(bytes(160))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - began)
        return times

    with contextlib.ExitStack() as stack:
        opened = [stack.enter_context(tempfile.TemporaryFile(buffering=0)) for _ in range(files)]
        threads = stack.enter_context(ThreadPoolExecutor(files))
        return statistics.median(chain.from_iterable(threads.map(append, opened)))


def most(payload: int) -> int:
    """Returns how many commands of this size may be outstanding. Large commands are fewer."""
    return max(1, MAX_OUTSTANDING_BYTES // payload)


def parsed(arguments: list[str] | None = None) -> argparse.Namespace:
    def numbers(text: str) -> list[int]:
        return [int(each) for each in text.split(",")]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=numbers, default=[3], metavar="N,N", help="number of processes (3)")
    parser.add_argument(
        "--outstanding", type=numbers, default=[1, 64, 1024], metavar="N,N", help="outstanding calls (1,64,1024)"
    )
    parser.add_argument("--payload", type=numbers, default=[64], metavar="N,N", help="bytes of a command (64)")
    parser.add_argument(
        "--through", choices=("leader", "follower"), default="leader", help="the member that the callers use"
    )
    parser.add_argument(
        "--what", choices=WHAT, nargs="+", default=WHAT, help="batches: all outstanding commands in one call"
    )
    parser.add_argument(
        "--twin",
        choices=TWINS,
        nargs="+",
        default=TWINS[:2],
        help="the package to measure (compiled pure); secret: compiled, and the members have a secret",
    )
    parser.add_argument("--loop", choices=("uvloop", "asyncio", "stoppable"), metavar="{uvloop,asyncio}", default=LOOP)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement (2)")
    parser.add_argument("--member", help=argparse.SUPPRESS)
    parser.add_argument("--random", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args(arguments)


def main() -> None:
    given = parsed()
    if given.member:
        with asyncio.Runner(loop_factory=loop_factory(given.loop)) as runner:
            runner.run(serve(given.member, SECRET if given.twin == ["secret"] else None, given.random))
        return
    print(f"raftfast {raftfast.__version__}")
    for size in given.nodes:
        for payload in given.payload:
            table(given, size, payload)
    print("\n* CPU time of one command or read: the leader's / a follower's (the mean of them)")


def loop_factory(name: str) -> Any:
    """Returns the function that creates an event loop of this kind."""
    return StoppableLoop if name == "stoppable" else importlib.import_module(name).new_event_loop


if __name__ == "__main__":
    main()
