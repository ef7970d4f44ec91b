"""Measures the control plane of three `raftfast serve` nodes beside that of three Valkey servers with the Raft bus.

    RAFT_VALKEY_SERVER=/path/to/valkey-server python benchmarks/valkey_bus.py

Clients at the leader each add a slot and delete it again. Then a fourth member of the same make joins by
InstallSnapshot. The makes take turns, and each figure is the median of the rounds.
CPU time is that of all three members.
"""

import argparse
import os
import socket
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))

from mixed_processes import HOST, SERVER, Process, Processes, compact, leader_of


def cpu_seconds(members: Sequence[Process]) -> float:
    fields = (Path(f"/proc/{each.pid}/stat").read_text().rpartition(")")[2].split() for each in members)
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def change_slots(leader: Process, clients: int, seconds: float) -> int:
    """Returns the number of committed changes."""
    changes = 0
    with ExitStack() as stack:
        links = [stack.enter_context(socket.create_connection((HOST, leader.port))) for _ in range(clients)]
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            first = changes // 2 % 16000  # equal entries would be parsed only once
            for verb in (b"ADDSLOTS", b"DELSLOTS"):
                for slot, link in enumerate(links, first):
                    link.sendall(b"CLUSTER %b %d\r\n" % (verb, slot))
                for link in links:
                    if (reply := link.recv(1024)) != b"+OK\r\n":
                        raise RuntimeError(f"a change has failed: {reply!r}")
                changes += clients
    return changes


def measure(make: str, seconds: float) -> Iterator[tuple[str, float]]:
    with tempfile.TemporaryDirectory(prefix="raftfast-") as folder, Processes(Path(folder), timeout_ms=5000) as world:
        members = world.form(3 * make)
        leader = leader_of(members)
        for clients in (1, 32):
            cpu, began = cpu_seconds(members), time.monotonic()
            changes = change_slots(leader, clients, seconds)
            yield f"changes a second, clients: {clients}", changes / (time.monotonic() - began)
            yield f"CPU time of a change, µs, clients: {clients}", 1e6 * (cpu_seconds(members) - cpu) / changes
        compact(members)
        joiner = world.start(make)
        began = time.monotonic()
        leader.meet(joiner)
        while len(joiner.table()) < 4:
            time.sleep(0.001)
        yield "a join by InstallSnapshot, from MEET, ms", 1e3 * (time.monotonic() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each load")
    options = parser.parse_args()
    makes = {"r": "raftfast"} | ({"v": "Valkey"} if SERVER else {})
    figures: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(options.rounds):
        for make in makes:
            for row, figure in measure(make, options.seconds):
                figures[row][make].append(figure)
    print("| |", " | ".join(makes.values()), "|")
    print("|---" * (1 + len(makes)) + "|")
    for row, by_make in figures.items():
        print(f"| {row} |", " | ".join(f"{statistics.median(each):,.0f}" for each in by_make.values()), "|")


if __name__ == "__main__":
    main()
