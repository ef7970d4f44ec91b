"""Members whose states differ: changes outside commands, nondeterministic and changed commands, and false verdicts.

A run draws these beside the usual faults, and all members must end equal. Then it draws episodes without other faults,
in which the right state is known.
"""

from __future__ import annotations

import copy
import math
import zlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from raftfast.core.member import Need
from raftfast.errors import InvariantViolation, StorageError
from raftfast.messages import Module
from raftfast.runtime.divergence.changed_code import CodeWatch
from raftfast.runtime.divergence.comparison import COMPARISON, Comparison, ComparisonTimes
from raftfast.runtime.divergence.interfaces import Code, CodeChange
from raftfast.runtime.procedures import Procedure
from raftfast.runtime.ready import is_ready
from raftfast.testing.checks.workload import default_command
from raftfast.testing.machine import Registers
from raftfast.testing.world.process import SimulatedNode
from strict import StrictNode, StrictSimulation

__all__ = ["EPISODES", "Repairs"]

_LONGEST_PAUSE = 8
"""Node timeouts. A real node's longest pause between repairs would make a run last for an hour."""


def _next_total(total: int, command: bytes, fee: int) -> int:
    return zlib.crc32(b"%d %s" % (fee, command), total)


class Ledger(Registers):
    """Registers, which the usual checks compare, and a `total` of all commands, which may differ between members."""

    total = 0
    fee = 0
    """What a release may change."""
    dice: Callable[[], int] = int
    is_misread = False
    """Whether the next comparison gets a wrong digest."""

    def apply(self, index: int, command: bytes) -> bytes | None:
        self.total = _next_total(self.total, command, self.fee + self.dice())
        return super().apply(index, command)

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d\n" % self.total, *super().snapshot()]

    def restore(self, pieces: Iterable[bytes]) -> None:
        total, _, rest = b"".join(pieces).partition(b"\n")
        self.total = int(total or 0)
        super().restore([rest])

    def compared_state(self) -> tuple[str, list[bytes]]:
        is_misread, self.is_misread = self.is_misread, False
        return "1", [b"%d %d" % (self.total, is_misread)]


def with_key_order(code: Code, node: SimulatedNode, compared_state: Callable[[], tuple[str, list[bytes]]]) -> Code:
    """Gives two seeds in three a loose digest. In one, each process has its own order, as after a set loop."""

    def with_order(order: bytes, is_loose: bool, is_brief: bool) -> tuple[str, list[bytes]]:
        form, pieces = compared_state()
        return form, pieces if is_loose else [*pieces, order]

    if kind := node.simulation.seed % 3:
        code.compared_state = partial(with_order, b" %d" % node.number if kind == 2 else b"")
    return code


def _registers_of(ledger: Any) -> bytes:
    return b"".join(Registers.snapshot(ledger))


class _Release(Code):
    """Each release has another source. Only a new `fee` changes what the commands do."""

    def __init__(self, number: int, fee: int, *, is_vouched_for: bool = False) -> None:
        self.number = number
        self.fee = fee
        self.text = str(number)
        self._is_vouched_for = is_vouched_for

    def changes_since(self, text: str) -> list[CodeChange]:
        return [] if text == self.text or self._is_vouched_for else [CodeChange("write", b"", "its body")]


class _Files:
    def __init__(self) -> None:
        self.code = b""

    def read_code(self) -> bytes:
        return self.code

    def write_code(self, data: bytes) -> None:
        self.code = data

    def backup_bytes(self, name: str) -> int:
        return 0

    def save_backup(self, name: str, head: object, snapshot: object) -> str:
        return name


class _Node(StrictNode):
    """Runs what `raftfast.node.divergence` runs on a real node."""

    simulation: Repairs

    def __init__(self, simulation: Repairs, number: int) -> None:
        super().__init__(simulation, number)
        self.release = simulation.release
        """For the next start."""
        self._files = _Files()

    @property
    def ledger(self) -> Any:
        return self.state_machine

    @property
    def is_outvoted(self) -> bool:
        return self.member is not None and "differs" in self.member.raft.doubt

    def start(self) -> None:
        super().start()
        simulation = self.simulation
        self.running = self.release
        self.ledger.fee = self.release.fee
        self.ledger.dice = lambda: simulation.rng.getrandbits(30) if simulation.has_dice else 0
        self.machine.compared_state = self.ledger.compared_state
        self._watch = CodeWatch(self.driver, self.release, self._files)
        try:
            self._watch.check()
        except StorageError as refusal:
            self.note("refuses", refusal)
            self.vouch()
            return
        code = with_key_order(copy.copy(self.release), self, self.ledger.compared_state)
        self._comparison = Comparison(self.driver, self._send, code, self._files, simulation.pace, self.later)
        self.member.on_module = self._on_module
        self._run_procedure(self._watch.record())
        self.later(simulation.pace.tick, self._tick)

    def vouch(self) -> None:
        """Restarts the node as an operator does who sets RAFTFAST_REPLAY."""
        self.release = _Release(self.release.number, self.release.fee, is_vouched_for=True)
        self.crash()
        self.start()

    def wipe(self, *, new_address: bool = False) -> None:
        super().wipe(new_address=new_address)
        self._files = _Files()

    def _send(self, link: int, message: Module) -> None:
        if link in self.driver.links:
            self.driver.links[link].send(message)

    def _on_module(self, link: int, node_id: str, message: Module) -> None:
        if message.module_id == COMPARISON:
            self._comparison.receive(link, node_id, message)

    def _tick(self) -> None:
        self.later(self.simulation.pace.tick, self._tick)
        self._watch.tick()
        self._comparison.tick()

    def _stop_gracefully(self, down: float) -> Procedure[None]:
        yield from self._watch.end()
        self.stop()
        self.simulation.restart_later(self, down)

    def log(self, severity: int, text: str) -> None:
        super().log(severity, text)
        self.simulation.repair_count += "installs a snapshot, because" in text

    def node_fails(self, error: BaseException) -> None:
        """A member with other commands may stop. Its supervisor starts it again."""
        if not (isinstance(error, InvariantViolation) and "in spite of" in str(error)):
            super().node_fails(error)
        elif len({each.running.number for each in self.simulation.nodes}) == 1 and self.simulation.is_healed:
            self.simulation.fail(f"node {self.number} has stopped, although all have the same commands: {error}")
        else:
            self._timeline.soon(self.simulation.restart_later, self, self.config.node_timeout)


class Repairs(StrictSimulation):
    """One run. `episodes` are the names of those that follow the faults; by default two are drawn."""

    nodes: list[_Node]

    def __init__(self, seed: int, nodes: int, *, keep: int = 400, episodes: Iterable[str] | None = None) -> None:
        self.release = _Release(0, 0)
        self.has_dice = False
        self.repair_count = 0
        super().__init__(seed, nodes, state_machine=Ledger, command=default_command, digest=_registers_of, keep=keep)
        self._timeout = self.config.node_timeout
        self._episodes = self.rng.sample(EPISODES, 2) if episodes is None else episodes

    @property
    def pace(self) -> ComparisonTimes:
        timeout = self.config.node_timeout
        return ComparisonTimes(timeout / 2, 2 * timeout, 2, 1, timeout / 4, _LONGEST_PAUSE * timeout)

    def _new_node(self) -> SimulatedNode:
        self.nodes.append(_Node(self, self.nodes[-1].number + 1 if self.nodes else 1))
        return self.nodes[-1]

    def run(self, duration: float | None = None) -> None:
        self.form()
        self.workload.begin(self.rng.choice((3.0, 10.0)) / self._timeout)
        self.storm.begin()
        end = self.timeline.now + (self._timeout * self.rng.uniform(6, 16) if duration is None else duration)
        while self.timeline.now < end:
            self.run_for(self._timeout * self.rng.uniform(0.3, 2.0))
            self._draw_trouble()
        self.storm.end()
        self.has_dice = False
        self.heal()
        self.workload.end()
        self._finish_deploy()
        self._settle()
        for name in self._episodes:
            self.trace.note(self.timeline.now, 0, "episode", name)
            getattr(self, name)()
        self.workload.check_end()
        for node in self.nodes:
            node.machine.compare_state()

    # ------------------------------------------------------------------ beside other faults

    def _draw_trouble(self) -> None:
        rng = self.rng
        node = rng.choice(self.nodes)
        kind = rng.choice(("outside", "verdict", "dice", "deploy", "deploy"))
        node.note("trouble", kind)
        if kind == "dice":
            self.has_dice = not self.has_dice
        elif kind == "deploy":
            if rng.random() < 0.3 or not self.release.number:
                self._make_release(changes_fee=rng.random() < 0.5)
            node.release = self.release
            if rng.random() < 0.5:
                node.stop_gracefully(self._timeout * rng.random())
            else:
                node.crash()
                self.restart_later(node, self._timeout * rng.random())
        elif node.is_up:
            node.ledger.total += kind == "outside"
            node.ledger.is_misread = kind == "verdict"

    def _make_release(self, *, changes_fee: bool) -> None:
        self.release = _Release(self.release.number + 1, self.release.fee + changes_fee)

    def _finish_deploy(self) -> None:
        """Gives all nodes the last release. If all voters then wait for each other, an operator vouches for one."""
        for node in self.nodes:
            node.release = self.release
            if node.running.number != self.release.number:
                node.stop_gracefully(0.01)
        for _ in range(30):
            self.run_for(2 * self._timeout)
            self.bring_in_lost()
            waiting = [node for node in self.nodes if node.member and node.member.raft.doubt]
            leader = self.leader()
            if leader in waiting and all(
                node in waiting or node.member.raft.awaits_snapshot for node in self._voters()
            ):
                self.run_for(5 * self._timeout)
                if leader.member and leader.member.raft.doubt and not leader.is_outvoted and leader is self.leader():
                    self._check_wait(leader)
                    leader.vouch()
            elif not waiting and all(node.is_up and not node.stopping for node in self.nodes):
                return
            for node in self.nodes:  # one whose stop was cut short by a fault
                if node.running.number != self.release.number:
                    node.stop_gracefully(0.01)

    def _check_wait(self, leader: _Node) -> None:
        """A cluster may wait for an operator only if some voter can have answered a call after the leader's state."""
        raft = leader.member.raft
        voters = [node.member for node in self._voters()]
        is_newest = all(each.raft.last_applied <= raft.last_applied for each in voters)
        is_unknown = len(voters) < len(raft.voters) or any(each.doubt.need is Need.SNAPSHOT for each in voters)
        if is_newest and not is_unknown:
            self.fail("the cluster waits for an operator, although its leader has the newest state")

    def _settle(self, right: int | None = None) -> int:
        """Waits until all members are ready and equal, and returns their total, which must be `right` if given."""
        if right is None:
            self._wait_for_convergence()

        def is_settled() -> bool:
            return self._has_converged() and len({node.ledger.total for node in self.nodes}) == 1

        if not self.run_until(is_settled, (_LONGEST_PAUSE + 4) * self._timeout * (len(self.nodes) + 1)):
            self.fail(f"the members do not end equal: {[node.member and node.ledger.total for node in self.nodes]}")
        total: int = self.nodes[0].ledger.total
        if right not in (None, total):
            self.fail("all members have another state than the one that was acknowledged")
        return total

    # ------------------------------------------------------------------ episodes

    def _voters(self) -> list[_Node]:
        return [node for node in self.nodes if node.is_up and node.node_id in self.leader().member.raft.voters]

    def _serve(self, timeouts: float, each_timeout: Callable[[], object] = int) -> None:
        """Calls the ready members for a while. They must keep answering, and only one may be under repair."""
        workload = self.workload
        served_at = self.timeline.now
        for step in range(round(4 * timeouts)):
            if not step % 4:
                each_timeout()
            done = workload.counts["done"]
            if ready := [node for node in self.members() if is_ready(node.member) and not node.stopping]:
                self.propose(self.rng.choice(ready), default_command(self.rng))
            self.run_for(self._timeout / 4)
            if workload.counts["done"] > done:
                served_at = self.timeline.now
            if self.timeline.now - served_at > 5 * self._timeout:
                self.fail("a sound quorum has answered no call for five node timeouts")
            if sum(node.is_outvoted for node in self.nodes) > 1:
                self.fail("several members are repaired at the same time")
        if not self.run_until(lambda: not workload.open, 30 * self._timeout):
            self.fail(f"calls stay open: {list(workload.open)[:5]}")

    def _serve_soundly(self, timeouts: float, each_timeout: Callable[[], object] = int) -> None:
        """Does `_serve`. All members must end with the state that these calls give."""
        right = self._settle()
        count = len(self.workload.truth.applied)
        self._serve(timeouts, each_timeout)
        self._settle_after_calls(right, count)

    def _settle_after_calls(self, right: int, count: int) -> None:
        """`right` is the total after the first `count` commands."""
        self._settle()
        for command in self.workload.truth.applied[count:]:
            right = _next_total(right, command.inner, self.release.fee)
        self._settle(right)

    def false_verdicts(self) -> None:
        """No acknowledged call is lost."""
        self._serve_soundly(8, lambda: setattr(self.rng.choice(self.members()).ledger, "is_misread", True))
        for node in self.nodes:
            node.ledger.is_misread = False

    def graceful_deploy(self) -> None:
        """A rewrite needs neither a repair nor an operator."""
        self.run_for(2 * self.pace.idle)
        self._settle()
        self._make_release(changes_fee=False)
        count = self.repair_count
        for node in self.nodes:
            node.release = self.release
            node.stop_gracefully(self._timeout * self.rng.random())
            if len(self._voters_before_stop) > 2:
                self._serve(1)
            if not self.run_until(
                lambda it=node: it.running is self.release and self._has_converged(), 30 * self._timeout
            ):
                self.fail(f"node {node.number} does not come back with the new release")
        if self.repair_count > count:
            self.fail("a graceful deploy of a rewrite has caused a repair")

    @property
    def _voters_before_stop(self) -> frozenset[str]:
        return frozenset().union(*(node.member.raft.voters for node in self.members()))

    def kill_and_change(self) -> None:
        """No replay changes acknowledged data. If all voters were killed, one of them goes back."""
        self._settle()
        for node in self.nodes:  # a replay of earlier nondeterministic calls would change the state in any release
            node.compact()
        self._serve(1)
        right = self._settle()
        voters = self._voters()
        if len(voters) == 1:
            return
        former = self.release
        self._make_release(changes_fee=True)
        killed = self.rng.sample(voters, self.rng.randint(len(voters) // 2 + 1, len(voters)))
        for node in killed:
            node.crash()
        for node in killed:
            node.release = self.release
            node.start()
        self.run_for(6 * self._timeout)
        if all(node.member.raft.doubt for node in voters):
            if not any(node.member.doubt.need is Need.SNAPSHOT for node in voters):
                self.fail("all voters wait, although none has answered a call that it would replay")
            back = self.rng.choice(voters)
            back.release = former
            back.crash()
            back.start()
        self._settle(right)
        self._finish_deploy()
        self._settle()

    def quiet_changes(self) -> None:
        """A quiet cluster keeps its state as long as one voter has it."""
        self._serve(1)
        right = self._settle()
        self.run_for(3 * self.pace.idle)
        voters = self._voters()
        for node in self.rng.sample(voters, len(voters) - 1):
            node.ledger.total += self.rng.choice((1, 1, 2))
        self._settle(right)

    def changed_leader(self) -> None:
        """In a busy cluster, the state of most voters counts, and not that of the leader."""
        right = self._settle()
        if len(self._voters()) > 2:
            count = len(self.workload.truth.applied)
            self.leader().ledger.total += 1
            self.propose(self.leader(), default_command(self.rng))
            self._serve(4)
            self._settle_after_calls(right, count)

    def lasting_dice(self) -> None:
        """If no repair helps, repairs become rare, and the cluster keeps serving."""
        timeouts = 2 * _LONGEST_PAUSE
        count = self.repair_count
        self.has_dice = True
        self._serve(timeouts)
        self.has_dice = False
        if (count := self.repair_count - count) > 2 + math.log2(
            timeouts * self._timeout / self.pace.first_repair_pause
        ):
            self.fail(f"{count} repairs within {timeouts} node timeouts")
        self._settle()


EPISODES = ("false_verdicts", "graceful_deploy", "kill_and_change", "quiet_changes", "changed_leader", "lasting_dice")
