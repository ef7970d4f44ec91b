"""Administrators on simulated nodes, who use the real calls that change a cluster while single links are delayed.

They compete for a few slots and for the roles in the shards. The nodes have different node timeouts, and replicas lag.
`change_history` checks their answers.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import TYPE_CHECKING, cast

from raftfast.core.member import Member
from raftfast.core.membership.roles import DataPlane
from raftfast.core.metadata.entries import DelVoter, Failover, SlotChange, parse_entry
from raftfast.core.metadata.members import ClusterMember
from raftfast.errors import RaftError
from raftfast.node.cluster_calls import MembershipCalls
from raftfast.runtime.engine import Engine
from raftfast.testing import BrokenInvariant
from raftfast.testing.machine import Registers
from raftfast.testing.world.settings import draw_config, draw_faults
from strict import StrictSimulation

from .change_history import ChangeCall, Goal, Loss, check_history
from .loop import NodeLoop

if TYPE_CHECKING:
    from raftfast.testing.world.process import SimulatedNode

__all__ = ["Administrators"]

_SLOTS = range(3)

_STEP = 0.05
"""Seconds between two writes of a primary."""

_LONGEST_FACTOR = 4
"""By how much the node timeout of a member may exceed that of the simulation."""

_Plan = tuple[str, tuple[Goal, ...], Callable[[], Awaitable[None]]]
"""The name of a call, what it asks for, and how to make it."""


@dataclass(frozen=True, slots=True, eq=False)
class _Write:
    """A write of a primary, with the epoch of its shard.

    `offset` is greater than that of all earlier writes. `reliable_since` is how many calls had begun at the primary's
    last long break.
    """

    offset: int
    epoch: int
    reliable_since: int


class _SimulatedServer(MembershipCalls, DataPlane):
    """A server during one life of its node: its calls, and its stream of writes. It stands in for an `Engine`."""

    def __init__(self, node: SimulatedNode, run: Administrators) -> None:
        self.node = node
        self.loop = NodeLoop(node)
        self.member = cast(Member, node.member)
        self.node_id = self.member.node_id
        self.schedule = node.driver.schedule
        self.data: tuple[_Write, ...] = ()
        self.accepted: list[_Write] = []
        """The writes that this server has accepted since it last became a primary."""
        self.started = len(run.calls)
        """How many calls had begun when the process started."""
        self._reliable_since = 0
        self._run = run
        self._primary_id = self.member.state.primary_of(self.node_id)
        mine = self.member.state.nodes.get(self.node_id)
        self._shard_id = "" if mine is None else mine.shard_id
        self._paused_until = 0.0
        self._stream_number = 0
        """Grows with each change of role, which ends the copies that are on their way."""
        self.member.roles.start(self, self.loop.time())
        self._add_for_term = self.member.changes.add_for_term
        self.member.changes.add_for_term = self._note_leaders_entry  # type: ignore[method-assign]
        self._propose = self.member.raft.propose
        self.member.raft.propose = self._note_replacements  # type: ignore[method-assign]

    def _note_leaders_entry(self, entry: bytes, now: float) -> None:
        self._run.wanted_by_leaders.add(entry)
        self._add_for_term(entry, now)

    def _note_replacements(self, entries: Sequence[bytes], now: float) -> int:
        """Notes the removal of a voter that was silent for `replace_after`, which may be shorter than this T."""
        raft = self.member.raft
        leadership = raft.leadership
        is_replacement = leadership is not None and any(
            DelVoter(peer).encode() in entries and now - progress.silent_since > self.member.config.replace_timeout
            for peer, progress in leadership.peers.items()
        )
        index = self._propose(entries, now)
        if is_replacement:
            self._run.replacements.add((raft.current_term, index))
        return index

    def _running(self) -> Engine:
        return cast(Engine, self)

    def check_loop(self) -> None:
        """Does nothing, because a simulated node has only one event loop."""

    async def turn(self) -> None:
        await asyncio.sleep(_STEP / 5)

    def offset(self) -> int:
        return self.data[-1].offset if self.data else 0

    def pause_writes(self, seconds: float) -> None:
        self._paused_until = self.loop.time() + seconds

    def follow(self, primary: ClusterMember) -> None:
        self._primary_id = primary.id
        self._shard_id = primary.shard_id
        self._paused_until = 0.0
        self._stream_number += 1
        self.data = ()

    def lead(self, myself: ClusterMember) -> None:
        if self._primary_id is not None or self._shard_id != myself.shard_id:
            self.accepted = []
        self._stream_number += 1
        self._primary_id = None
        self._shard_id = myself.shard_id

    def _stream(self) -> tuple[str, int]:
        """Returns this server's shard, and the epoch of it that the node knows."""
        return self._shard_id, self.member.state.shard_epoch(self._shard_id)

    async def serve(self) -> None:
        """Accepts writes as a primary, or copies them with a lag as a replica."""
        rng = self.node.simulation.rng
        timeout = self.node.simulation.config.node_timeout  # no node has a shorter one
        lag = arrives_at = 0.0
        while True:
            before = self.loop.time()
            await asyncio.sleep(_STEP)
            now = self.loop.time()
            if now - before > _STEP + timeout / 3:
                self._reliable_since = len(self._run.calls)
            if rng.random() < _STEP / timeout / 4:
                lag = timeout * rng.choice((0.0, rng.uniform(0.0, 1.0), rng.uniform(2.0, _LONGEST_FACTOR)))
            primary = self._run.server_of(self._primary_id)
            if self._primary_id is None and now >= self._paused_until:
                self._accept_write()
            elif primary is not None and primary._serves(self._stream()) and rng.random() < 0.4:
                arrives_at = max(arrives_at + 1e-6, now + lag)
                self.loop.call_at(arrives_at, self._take_copy, self._stream_number, primary.data)

    def _take_copy(self, stream_number: int, data: tuple[_Write, ...]) -> None:
        if stream_number == self._stream_number:
            self.data = data

    def _serves(self, stream: tuple[str, int]) -> bool:
        return self._primary_id is None and self._stream() == stream

    def _accept_write(self) -> None:
        _, epoch = self._stream()
        if self.accepted and self.member.state.primary_of(self.node_id) is not None:
            epoch = self.accepted[-1].epoch  # the node has not called `follow` yet
        write = _Write(next(self._run.offsets), epoch, self._reliable_since)
        self.accepted.append(write)
        self.data += (write,)


@dataclass(frozen=True, slots=True)
class _Promotion:
    """The two servers of a FAILOVER at the time of its commit. `accepted` grows until the old primary hears of it.

    `started` is how many calls had begun when the replica started.
    """

    epoch: int
    started: int
    copied: tuple[_Write, ...]
    accepted: list[_Write]

    def loss(self) -> Loss:
        writes = [write for write in self.accepted if write.epoch <= self.epoch]
        reliable_since = max([self.started, *(write.reliable_since for write in writes)])
        return Loss(len(set(writes).difference(self.copied)), reliable_since)


class Administrators:
    """A run with one seed.

    With an even seed the nodes have no state machine, and so stay at level 1. The calls concern slots, shards, members,
    or all of these, for two seeds each in turn.
    """

    def __init__(self, seed: int, nodes: int = 3, *, keep: int = 400) -> None:
        """Takes the seed and the number of nodes. `keep` is the number of trace lines to keep."""
        rng = Random(seed)
        # Only the administrators change the cluster, and links keep the order of their messages, as TCP does.
        faults = replace(draw_faults(rng), entry=0, voter_change=0, forget=0, reset=0, wipe=0, message_chaos=0)
        self.simulation = StrictSimulation(
            seed,
            nodes,
            state_machine=Registers if seed % 2 or nodes == 1 else None,
            config=draw_config(rng),
            faults=faults,
            keep=keep,
            again=f"Administrators({seed}, {nodes}).run() runs it again",
        )
        self.calls: list[ChangeCall] = []
        self.failovers = Counter[str]()
        """After the run: how many failovers were judged, and how many were not for each reason."""
        self.offsets = count(1)
        self.wanted_by_leaders: set[bytes] = set()
        """The entries that leaders have made by themselves."""
        self.replacements: set[tuple[int, int]] = set()
        """The term and index of each entry by which a leader has removed a silent voter."""
        self._promotions: dict[int, _Promotion] = {}
        self._next_index = 1
        self._rng = self.simulation.rng
        self._servers: dict[int, _SimulatedServer] = {}
        self._is_over = False
        slot_calls = [self._add_slots, self._del_slots, *[self._move_slots, self._move_back] * 3]
        shard_calls = [self._replicate, self._replicate, *[self._failover] * 4]
        member_calls = [self._announce, self._announce, self._announce, self._change_voter, self._forget]
        topics = (slot_calls, shard_calls, member_calls, slot_calls + shard_calls + member_calls)
        self._planners = topics[seed // 2 % 4]
        self._rate = rng.choice((1.0, 3.0, 10.0))
        self._per_node = rng.choice((1, 2))
        """Administrators on each node. A second one often begins a new pause before the first one's has ended."""

    def server_of(self, node_id: str | None) -> _SimulatedServer | None:
        """Returns the running server with this id, or None."""
        return next((each for each in self._servers.values() if each.node_id == node_id and each.loop.is_alive), None)

    def run(self) -> None:
        """Forms a cluster, makes calls during faults, heals it and checks the answers. Raises SimulationFailure."""
        simulation = self.simulation
        timeout = simulation.config.node_timeout
        try:
            simulation.form()
            self._start_servers()
            self._delay_a_link()
            self._change_timeouts()
            simulation.storm.begin()
            simulation.run_until(self._note_promotions, self._rng.uniform(15, 40) * timeout)
            simulation.storm.end()
            self._is_over = True
            self._change_timeouts()
            simulation.heal()
            simulation.run_until(self._note_promotions, 5 * _LONGEST_FACTOR * timeout)
            losses = {index: promotion.loss() for index, promotion in self._promotions.items()}
            log = simulation.workload.truth.committed
            self.failovers = check_history(self.calls, log, losses, self.wanted_by_leaders, self.replacements)
        except BrokenInvariant as error:
            simulation.fail(str(error), error)
        finally:
            for server in self._servers.values():
                server.loop.end()
        simulation.converge()

    def _note_promotions(self) -> bool:
        """Notes what the servers have if a FAILOVER was committed in the last step. Returns False: the run goes on."""
        committed = self.simulation.workload.truth.committed
        for index in range(self._next_index, len(committed)):
            raw = committed[index].partition(b" ")[2]
            if raw.startswith(Failover.TYPE) and isinstance(entry := parse_entry(raw), Failover):
                replica = self.server_of(entry.replica_id)
                primary = self.server_of(entry.primary_id)
                if replica is not None and primary is not None:
                    promotion = _Promotion(entry.shard_epoch, replica.started, replica.data, primary.accepted)
                    self._promotions[index] = promotion
        self._next_index = len(committed)
        return False

    def _start_servers(self) -> None:
        """Starts a server on each member that has none, and adds forgotten nodes again. Schedules itself again."""
        simulation = self.simulation
        if self._is_over:
            return
        if self._rng.random() < 0.02:
            simulation.bring_in()
        for node in simulation.nodes:
            server = self._servers.get(node.number)
            if server is not None and not server.loop.is_alive:
                self._servers.pop(node.number).loop.end()
            if node.number not in self._servers and node.is_member and node.cluster_id == simulation.cluster_id:
                server = self._servers[node.number] = _SimulatedServer(node, self)
                server.loop.spawn(server.serve())
                for _ in range(self._per_node):
                    server.loop.spawn(self._administer(server))
        simulation.timeline.at(simulation.timeline.now + 0.1 * self._rng.random(), self._start_servers)

    def _change_timeouts(self) -> None:
        """Gives each node a node timeout of its own, or the common one once the calls are over. Schedules itself."""
        simulation = self.simulation
        timeout = simulation.config.node_timeout
        for node in simulation.nodes:
            factor = 1 if self._is_over else self._rng.choice((1, 1, 2, _LONGEST_FACTOR, _LONGEST_FACTOR))
            node.config.change_node_timeout(factor * timeout)
        if not self._is_over:
            simulation.timeline.at(simulation.timeline.now + self._rng.uniform(5, 20) * timeout, self._change_timeouts)

    def _delay_a_link(self) -> None:
        """Holds back what one node sends on one link, and may break another link of the two. Schedules itself again."""
        simulation = self.simulation
        rng = self._rng
        timeline = simulation.timeline
        timeout = simulation.config.node_timeout
        if self._is_over:
            return
        leader = simulation.leader()
        ends = [end for end in simulation.network.ends.values() if leader in (end.site, end.other.site)]
        if not ends or rng.random() < 0.2:
            ends = list(simulation.network.ends.values())
        if ends:
            end = rng.choice(ends)
            delay = timeout * rng.uniform(0.05, rng.choice((0.45, 0.45, 3.0)))
            end.last_arrival = max(end.last_arrival, timeline.now + delay)
            simulation.trace.note(timeline.now, end.site.number, "delayed", (f"to n{end.other.site.number}", delay))
            back = [
                each for each in end.other.site.ends.values() if each.other.site is end.site and each.other is not end
            ]
            if back and rng.random() < 0.5:
                timeline.at(timeline.now + delay * rng.random(), simulation.network.cut, rng.choice(back))
        timeline.at(timeline.now + rng.expovariate(2 / timeout), self._delay_a_link)

    # ------------------------------------------------------------------ calls

    async def _administer(self, server: _SimulatedServer) -> None:
        committed = self.simulation.workload.truth.committed
        while True:
            await asyncio.sleep(self._rng.expovariate(self._rate / 2))
            if self._is_over or not server.node.is_member:
                return
            name, goals, make = self._rng.choice(self._planners)(server)
            call = ChangeCall(name, server.node.number, goals, len(committed) - 1)
            self.calls.append(call)
            server.node.note("call", str(call))
            try:
                await make()
            except RaftError as error:
                call.error = error
            finally:
                call.returned = len(committed) - 1
            if call.error is None or not call.error.may_take_effect:
                call.ended = len(committed) - 1
            server.node.note("answer", f"{call}: {call.error!r}")

    def _any_member(self) -> str:
        return self._rng.choice(sorted(self.simulation.workload.truth.state.nodes))

    def _slots_for(self, owner: str | None) -> tuple[list[int], tuple[Goal, ...]]:
        slots = self._rng.sample(_SLOTS, self._rng.choice((1, 1, 1, 2)))
        return slots, tuple(Goal("owner", slot, owner) for slot in slots)

    def _add_slots(self, server: _SimulatedServer) -> _Plan:
        slots, goals = self._slots_for(server.node_id)
        return "add_slots", goals, partial(server.valkey.add_slots, slots)

    def _del_slots(self, server: _SimulatedServer) -> _Plan:
        slots, goals = self._slots_for(None)
        return "del_slots", goals, partial(server.valkey.del_slots, slots)

    def _move_slots(self, server: _SimulatedServer) -> _Plan:
        to = self._any_member()
        slots, goals = self._slots_for(to)
        return "move_slots", goals, partial(server.valkey.move_slots, slots, to)

    def _move_back(self, server: _SimulatedServer) -> _Plan:
        """Undoes the last move, so that a late copy of it could take effect again."""
        line = self.simulation.workload.truth.committed[-1]
        entry = parse_entry(line.split(b" ", 1)[1]) if b" SLOT_CHANGE " in line else None
        if not isinstance(entry, SlotChange) or entry.source_id is None:
            return self._move_slots(server)
        slots = [slot for first, last in entry.ranges for slot in range(first, last + 1)]
        goals = tuple(Goal("owner", slot, entry.source_id) for slot in slots)
        return "move_slots", goals, partial(server.valkey.move_slots, slots, entry.source_id)

    def _replicate(self, server: _SimulatedServer) -> _Plan:
        to = None if self._rng.random() < 0.2 else self._any_member()
        return "replicate", (Goal("primary", server.node_id, to),), partial(server.valkey.replicate, to)

    def _failover(self, server: _SimulatedServer) -> _Plan:
        force = self._rng.random() < 0.1
        goals = (Goal("primary", server.node_id, None),)
        return "failover by force" if force else "failover", goals, partial(server.valkey.failover, force=force)

    def _announce(self, server: _SimulatedServer) -> _Plan:
        flag = self._rng.random() < 0.5
        return "announce", (Goal("nofailover", server.node_id, flag),), partial(server.valkey.announce, nofailover=flag)

    def _change_voter(self, server: _SimulatedServer) -> _Plan:
        node_id = self._any_member()
        if self._rng.random() < 0.5:
            return "add_voter", (Goal("voter", node_id, True),), partial(server.add_voter, node_id)
        return "del_voter", (Goal("voter", node_id, False),), partial(server.del_voter, node_id)

    def _forget(self, server: _SimulatedServer) -> _Plan:
        """Forgets a member, if at least two would remain after all such calls that may still take effect."""
        members = set(self.simulation.workload.truth.state.nodes)
        going = {call.goals[0].subject for call in self.calls if call.name == "forget" and call.ended == inf}
        if len(members - going) < 3:
            return self._announce(server)
        node_id = self._any_member()
        return "forget", (Goal("member", node_id, False),), partial(server.forget, node_id)
