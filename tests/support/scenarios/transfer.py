"""Runs for one law: a member gets its snapshot in the time and with the bytes that its faults explain (PROTOCOL 7).

The member's link may be slow or down, its writes of pieces may fail, and its settings differ from the leader's. No
other fault happens, and the leader goes on writing. The leader's node timeout T is a second.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from math import inf
from random import Random
from typing import Any, NamedTuple, cast

from raftfast.config import Config
from raftfast.core.member import Member
from raftfast.messages import Message, SnapshotPiece
from raftfast.testing.world.network import End
from raftfast.testing.world.process import SimulatedNode
from raftfast.testing.world.settings import Faults
from raftfast.testing.world.simulated_disk import DiskFault, SimulatedDisk
from strict import StrictChecks, StrictSimulation

__all__ = ["Settings", "Situation", "Transfer"]

_STATE_BYTES = 600_000
"""The size of the state. It is many windows long, so that a transfer that begins again stands out."""

_QUOTA_BYTES = _STATE_BYTES // 4

_FIRST_WINDOW_BYTES = 32 << 10
_MAX_PAUSE_TIMEOUTS = 8
"""The protocol's figures. They are not imported, so that a run notices if the code departs from them."""

_CONNECT_SECONDS = 5.0
"""The time in which a member and its leader find each other, and the leader takes in a new member."""


class Settings(NamedTuple):
    """The settings of a transfer in which members may differ."""

    piece_bytes: int = 1 << 20
    inflight: int = 4
    node_timeout: float = 1.0

    def config(self) -> Config:
        """Returns them with limits that make the log short, and the wait for a lost member too."""
        return Config(
            node_timeout=self.node_timeout,
            snapshot_piece_bytes=self.piece_bytes,
            snapshot_inflight=self.inflight,
            replace_after=3.0,
            trim_keep=2,
            trim_keep_time=0.0,
        )


class Situation(NamedTuple):
    """The faults and settings of one run, for the member that needs a snapshot.

    - `is_new`: it has lost its folder. Otherwise it has only been down.
    - `rate`: the bytes that its link carries in a second.
    - `quota_seconds`: for how long it can write only a quarter of the snapshot, although its disk has space.
    - `outages`: when its link fails, as the share of the snapshot that it has by then, and for how many seconds.
      They come after the quota, and need a limited `rate`.
    - `sender`, `receiver`: the settings of the other members, and its own.
    """

    is_new: bool = True
    rate: float = inf
    quota_seconds: float = 0.0
    outages: tuple[tuple[float, float], ...] = ()
    sender: Settings = Settings()
    receiver: Settings = Settings()


def _draw_situation(rng: Random) -> Situation:
    is_slow = rng.random() < 0.5
    shares = sorted(rng.sample((0.1, 0.4, 0.7, 1.0), rng.choice((0, 1, 1, 2)) if is_slow else 0))
    windows = (1, 4, 4, 16)
    return Situation(
        is_new=rng.random() < 0.7,
        rate=_STATE_BYTES // rng.uniform(2.0, 8.0) if is_slow else inf,
        quota_seconds=rng.choice((0, 0, rng.randint(1, 30))),
        outages=tuple((share, rng.uniform(2.0, 15.0)) for share in shares),
        sender=Settings(rng.choice((4000, 10_000, 10_000, 1 << 20)), rng.choice(windows)),
        receiver=Settings(rng.choice((500, 500, 2000, 1 << 20)), rng.choice(windows), rng.choice((0.5, 1.0, 1.0, 2.0))),
    )


def _grow_within_quota(disk: SimulatedDisk, size: int, nbytes: int) -> None:
    """Takes the place of a disk's `grow_app`. A quota does not show in the free space."""
    disk.before_app_write(size, nbytes)
    if size + nbytes > _QUOTA_BYTES:
        raise DiskFault(f"{disk.path}: the quota is used up")
    disk.require_space(nbytes)


class _CountingChecks(StrictChecks):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.piece_bytes = Counter[int]()
        """The bytes of snapshot pieces that were sent to each member, by its number."""

    def message_sent(self, node: SimulatedNode, end: End, message: Message) -> None:
        if isinstance(message, SnapshotPiece):
            self.piece_bytes[end.other.site.number] += len(message.data)
        super().message_sent(node, end, message)


class _Cluster(StrictSimulation):
    _checks_class = _CountingChecks


class Transfer:
    """A run with one seed, in which one member needs a snapshot."""

    def __init__(self, seed: int, nodes: int = 3, *, situation: Situation | None = None, keep: int = 400) -> None:
        """Takes the seed and the number of nodes. The seed draws the `situation` if none is given.

        `keep` is the number of trace lines to keep. Raises ValueError for fewer than 3 nodes.
        """
        if nodes < 3:
            raise ValueError("a transfer needs at least 3 nodes, so that the others can write meanwhile")
        rng = Random(seed)
        self.situation = situation or _draw_situation(rng)
        self.simulation = _Cluster(
            seed,
            nodes,
            config=self.situation.sender.config(),
            faults=Faults(delay=rng.choice((0.0005, 0.002, 0.01)), disk_delay=rng.choice((0.0002, 0.001))),
            by_name=True,
            keep=keep,
            again=f"Transfer({seed}, {nodes}, situation={self.situation}).run() runs it again",
        )
        self._is_writing = True

    def run(self) -> None:
        """Forms a cluster, and lets one member meet the situation. Raises SimulationFailure."""
        simulation = self.simulation
        situation = self.situation
        simulation.form()
        simulation._wait_for_convergence()  # the founding has had faults
        leader = cast(SimulatedNode, simulation.leader())
        node = simulation.rng.choice([node for node in simulation.nodes if node is not leader])
        self._leave_behind(node, leader)
        node.config = situation.receiver.config()
        if situation.quota_seconds:
            node.disk.grow_app = partial(_grow_within_quota, node.disk)
        node.start()
        if situation.rate < inf:
            simulation.throttle(node, situation.rate)
        self._wait_for_bytes(node, 1)
        if situation.quota_seconds:
            simulation.run_for(situation.quota_seconds)
            del node.disk.grow_app
            self._wait_for_bytes(node, _QUOTA_BYTES + 1, _MAX_PAUSE_TIMEOUTS * max(node.config.node_timeout, 1.0))
        for share, seconds in situation.outages:
            self._wait_for_bytes(node, int(share * _STATE_BYTES))
            self._interrupt(node, seconds)
        simulation.catch_up(node)
        self._check_bytes(node)
        self._is_writing = False
        simulation.heal()
        simulation.converge()

    def _leave_behind(self, node: SimulatedNode, leader: SimulatedNode) -> None:
        """Ends the node, writes the state and drops its entries. In half of the runs, the leader stores that state."""
        simulation = self.simulation
        if self.situation.is_new:
            node.wipe()
        else:
            node.crash()
        simulation.propose(leader, b"large " + b"x" * _STATE_BYTES)
        self._keep_writing(leader)
        simulation.run_for(1.0)
        leader.now(leader.trim)
        if simulation.rng.random() < 0.5:
            leader.now(leader.compact)
        simulation.run_for(0.5)

    def _keep_writing(self, leader: SimulatedNode) -> None:
        if self._is_writing:
            self.simulation.propose(leader, b"r0 x")
            leader.later(0.4, self._keep_writing, leader)

    def _wait_for_bytes(self, node: SimulatedNode, nbytes: int, pause: float = 0.0) -> None:
        """Waits until the node has written so many bytes of a snapshot. It may do nothing for `pause` seconds."""
        disk = node.disk
        limit = pause + _CONNECT_SECONDS + 1.5 * nbytes / self.situation.rate

        def has_them() -> bool:
            return disk.snapshot_bytes >= nbytes or disk.state_bytes > _STATE_BYTES

        if not self.simulation.run_until(has_them, limit):
            self.simulation.fail(f"node {node.number} did not get {nbytes} bytes of a snapshot within {limit:.1f} s")

    def _interrupt(self, node: SimulatedNode, seconds: float) -> None:
        """Cuts the node off for some seconds, and waits until it hears its leader again."""
        simulation = self.simulation
        node.note("outage", f"{seconds:.3f}")
        simulation.partition([node], [other for other in simulation.nodes if other is not node])
        simulation.run_for(seconds)
        simulation.network.unblock()
        member = cast(Member, node.member)
        if not simulation.run_until(lambda: member.raft.silent_for(node.clock()) < 0.1, _CONNECT_SECONDS):
            simulation.fail(f"node {node.number} hears no leader after an outage")

    def _check_bytes(self, node: SimulatedNode) -> None:
        """Fails the run if the node was sent more than one snapshot, and what its faults may cost.

        An outage costs the pieces in flight. A failed attempt also costs what the quota has let through, and the pause
        between two attempts doubles from T / 4 to its limit.
        """
        situation = self.situation
        sender = situation.sender
        window = min(_FIRST_WINDOW_BYTES + situation.rate / 4, sender.inflight * sender.piece_bytes)
        limit = 1.01 * _STATE_BYTES + len(situation.outages) * 1.5 * window
        if situation.quota_seconds:
            timeout = min(node.config.node_timeout, sender.node_timeout)
            attempts = 7 + situation.quota_seconds / (_MAX_PAUSE_TIMEOUTS * timeout)
            limit += attempts * min(_QUOTA_BYTES + 2 * window, _STATE_BYTES)
        sent = self.simulation.checks.piece_bytes[node.number]
        if sent > limit:
            self.simulation.fail(f"node {node.number} was sent {sent} bytes of snapshots, but {limit:.0f} would do")
