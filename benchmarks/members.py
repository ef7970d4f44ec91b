"""Measures what the members of a cluster cost each other: CPU time, and how long it blocks their event loops.

    python benchmarks/members.py [10 100 1000]

The leader and one follower are real members in virtual time. The other members only answer, as if they had stored
everything that they were sent. The figures do not include sockets and disks, so add the cost of a message there: for
each member and change, the leader writes and reads two messages. Half of the nodes are primaries. A reply is built once
after a change. `again` is the cost of each further client of the same kind.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))
sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "core" / "member"))

from crowd import Crowd, client_of

from raftfast.core.metadata.entries import SetReplicaOf, SlotChange
from raftfast.records import SLOTS
from raftfast.valkey.server import cluster_views
from raftfast.valkey.server.request_parser import Parts, Reply

ROUNDS = 20
Row = tuple[str, float, float]
"""The name of a measurement, its total time in seconds, and the longest step of the event loop in that time."""


def measure(size: int) -> Iterator[Row]:
    """Forms a cluster of `size` members and measures its heartbeats, changes and replies to clients."""
    crowd = Crowd(size)
    leader = crowd.real

    def worked(what: str, work: Callable[[], object], times: int) -> Iterator[Row]:
        gc.collect()
        gc.disable()  # the time of a collection depends on everything else in the process
        for gauge in crowd.gauges:
            gauge.worked = 0.0
            gauge.longest = (0.0, "")
        work()
        gc.enable()
        for gauge, whose in zip(crowd.gauges, ("", ": a follower"), strict=True):
            yield what + whose, gauge.worked / times, gauge.longest[0]

    def change_slots() -> None:
        epoch = leader.member.state.shard_epoch(leader.shard)
        for slot in range(ROUNDS):
            crowd.done(leader.entry(SlotChange(None, 0, leader.id, epoch, ((slot, slot),))))

    yield from worked("a node joins", crowd.form, size - 1)
    share_slots(crowd)
    yield from worked("a heartbeat", lambda: crowd.run(ROUNDS * crowd.config.heartbeat_interval), ROUNDS)
    yield from worked("a change", change_slots, ROUNDS)
    client = client_of(crowd)
    for name in ("nodes", "slots", "shards"):
        for again in ("", " again"):
            yield (
                f"CLUSTER {name.upper()}{again}",
                *asked(lambda name=name: getattr(cluster_views, f"cluster_{name}")(client)),
            )


def share_slots(crowd: Crowd) -> None:
    """Makes every second node a primary, and the node after it its replica.

    The primaries get equal shares of the slots. The first few slots stay free for later changes.
    """
    nodes = sorted(crowd.real.member.state.nodes)
    first = ROUNDS
    share = (SLOTS - ROUNDS) // ((len(nodes) + 1) // 2)
    shards = crowd.real.member.state.shard_of
    for primary, replica in zip(nodes[::2], [*nodes[1::2], None], strict=False):
        crowd.real.entry(SlotChange(None, 0, primary, 0, ((first, first + share - 1),)))
        if replica is not None:
            crowd.real.entry(SetReplicaOf(replica, shards(replica) or "", 0, primary, shards(primary) or "", 0))
        first += share
        crowd.run(0.02)


def asked(ask: Callable[[], Reply]) -> tuple[float, float]:
    """Returns the seconds that it takes to build a reply, and the longest step."""
    steps = []
    began = time.thread_time()
    reply = ask()
    pieces = iter(()) if not isinstance(reply, Parts) else reply.pieces
    while True:
        steps.append(time.thread_time() - began)
        began = time.thread_time()
        if next(pieces, None) is None:
            return sum(steps), max(steps)


def main(sizes: list[int]) -> None:
    print("milliseconds of CPU time: in all, and the longest step")
    columns = [list(measure(size)) for size in sizes]
    print(f"{'members':24}" + "".join(f"{size:>18,}" for size in sizes))
    for rows in zip(*columns, strict=True):
        cells = "".join(f"{1000 * total:>10.2f} {1000 * longest:>7.2f}" for _, total, longest in rows)
        print(f"{rows[0][0]:24}{cells}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sizes", type=int, nargs="*", default=[10, 100, 1000], help="numbers of members")
    main(parser.parse_args().sizes)
