"""Settings of a simulated run: what may go wrong, how often and for how long.

This module only holds the values and draws them. `faults.random_faults` implements the faults.
"""

from dataclasses import dataclass, fields
from random import Random

from raftfast.config import Config


@dataclass(frozen=True, slots=True)
class Faults:
    """The faults of a run.

    `delay` is the seconds that a message takes, and `disk_delay` those of a write. With `long_delay_chance`, a message
    takes longer: at most `long_delay` seconds.

    `message_chaos` is the chance that a single message is lost, duplicated or reordered, which TCP never does.
    `clock_drift` is how much faster or slower than real time a node's clock may run: 0.05 is five percent. Safety does
    not depend on clocks, because reads do not rely on leases. Random runs drift by at most 0.2, so that the cluster
    recovers in time at the end.

    The other fields are rates, in faults per election timeout over the whole cluster:

    - `crash`: one process is killed, or all are, with or without a power cut.
    - `power_cut`: a machine, or all of them, loses power in the middle of its next write.
    - `pause`: a process does not run for a while.
    - `starve`: a process gets little CPU time for a while.
    - `overload`: commands are slow for a while, on one node or on all, and a burst of them exceeds the capacity.
    - `partition`: the nodes are split into two groups.
    - `one_way`: messages get through in one direction only.
    - `closed_port`: some or all nodes can't connect to a node for a while, although it can connect to them.
    - `cut`: a connection breaks.
    - `half_open`: a connection stays open but delivers nothing.
    - `slow_link`: the connections of a node have little bandwidth for a while, and sometimes a small send buffer.
    - `slow_disk`, `stalled_disk`: a disk is slow, or does not respond for a while.
    - `hung_disk`: for many election timeouts, one disk or all hang, or take more than an election timeout for a write.
    - `failing_disk`: a write fails, and the node stops.
    - `full_disk`: another program fills a disk for a while. In a run with this fault, all disks have a size. At its
      end disks also run short while voters are down, and the cluster's writes must not end a member that it needs.
    - `transfer`: a leader is asked to hand over leadership.
    - `voter_change`: a voter becomes a learner, or a learner a voter.
    - `forget`, `join`: a node is forgotten, or a new one joins.
    - `compact`, `trim`: a node compacts its file, or drops all applied entries from its log in memory.
    - `large_state`: a node compacts its file, and applies nothing for a while, as if its state were large.
    - `stop`: a node stops gracefully, and starts again later.
    - `entry`: a random cluster entry is proposed, such as a change of slots.
    - `reset`: a node is reset, and joins again.
    - `wipe`: a node loses its data directory and starts again as a new node.
    """

    delay: float = 0.002
    long_delay: float = 0.3
    long_delay_chance: float = 0.0
    message_chaos: float = 0.0
    clock_drift: float = 0.0
    disk_delay: float = 0.001
    crash: float = 0.0
    pause: float = 0.0
    partition: float = 0.0
    one_way: float = 0.0
    cut: float = 0.0
    half_open: float = 0.0
    slow_disk: float = 0.0
    stalled_disk: float = 0.0
    failing_disk: float = 0.0
    full_disk: float = 0.0
    transfer: float = 0.0
    voter_change: float = 0.0
    forget: float = 0.0
    join: float = 0.0
    compact: float = 0.0
    trim: float = 0.0
    stop: float = 0.0
    entry: float = 0.0
    reset: float = 0.0
    wipe: float = 0.0
    slow_link: float = 0.0
    starve: float = 0.0
    power_cut: float = 0.0
    large_state: float = 0.0
    overload: float = 0.0
    closed_port: float = 0.0
    hung_disk: float = 0.0

    @classmethod
    def kinds(cls) -> tuple[str, ...]:
        """Returns the names of the fields that are rates."""
        names = tuple(field.name for field in fields(cls))
        return names[names.index("crash") :]


CALM = Faults()
"""No faults, short delays."""


def draw_faults(rng: Random) -> Faults:
    """Draws some of the faults, each with a random rate. Runs differ more if each has only some of them."""
    kinds = [name for name in Faults.kinds() if name not in ("overload", "closed_port", "hung_disk")]
    chosen = {name: rng.choice((0.02, 0.05, 0.1, 0.3)) for name in kinds if rng.random() < 0.45}
    # Bursts cost processor time, so they are rarer. They take nothing from `rng`: tests rely on what a seed draws.
    chosen["overload"] = Random(repr(chosen)).choice((0.0, 0.0, 0.0, 0.1))
    for name in ("closed_port", "hung_disk"):
        chosen[name] = Random(repr(chosen)).choice((0.0, 0.0, 0.0, 0.03, 0.1))
    return Faults(
        **chosen,
        delay=rng.choice((0.0005, 0.002, 0.01, 0.03)),
        long_delay_chance=rng.choice((0.0, 0.0, 0.01, 0.05)),
        long_delay=rng.choice((0.1, 0.5, 2.0)),
        message_chaos=rng.choice((0.0, 0.0, 0.0, 0.02, 0.1)),
        clock_drift=rng.choice((0.0, 0.0, 0.05, 0.2)),
        disk_delay=rng.choice((0.0002, 0.001, 0.005, 0.02)),
    )


def draw_config(rng: Random) -> Config:
    """Draws a configuration with small limits, so that rare cases happen often."""
    return Config(
        node_timeout=1.0,
        max_append_bytes=rng.choice((1, 100, 500, 1 << 20)),
        max_inflight=rng.choice((1, 2, 8)),
        max_inflight_bytes=rng.choice((100, 8 << 20)),
        trim_keep=rng.choice((0, 2, 8, 64)),
        trim_keep_time=rng.choice((0.0, 0.0, 0.05, 0.5)),
        max_log_bytes=rng.choice((500, 5000, 256 << 20, 256 << 20)),
        max_pending=rng.choice((5, 50, 100_000)),
        session_window=rng.choice((4, 16, 1024)),
        session_result_bytes=rng.choice((0, 60, 2000)),
        max_sessions=rng.choice((3, 30, 10_000, 10_000)),
        disk_reserve_bytes=rng.choice((0, 2000, 10_000)),
        max_voters=rng.choice((3, 5, 7, 7)),
        replace_after=rng.choice((None, 3.0)),
        snapshot_piece_bytes=rng.choice((200, 1000, 1 << 20)),
        snapshot_inflight=rng.choice((1, 2, 4)),
        rewrite_factor=rng.choice((0.1, 0.5, 2.0)),
        rewrite_min_bytes=rng.choice((0, 1000, 1 << 20)),
    )
