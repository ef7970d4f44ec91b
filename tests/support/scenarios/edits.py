"""Deploys that edit a command without a new version: rewrites and real changes, with rollbacks, clients and learners.

Each state spells out what each call has meant to it. All answers and awaited reads must spell one history, which the
cluster keeps, and in which each call means what the code in force does. A run deploys either beside the usual faults,
or in an episode without other faults. Only an operator who forgets a voter may lose a call.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, NamedTuple

from raftfast import Config
from raftfast.core.consensus import ProgressState
from raftfast.core.member import Need
from raftfast.core.metadata.entries import Entry, NodeForget
from raftfast.errors import InvariantViolation, StorageError
from raftfast.messages import Module
from raftfast.runtime.divergence.changed_code import CodeRecord, CodeWatch
from raftfast.runtime.divergence.comparison import Comparison, ComparisonTimes
from raftfast.runtime.divergence.interfaces import Code, CodeChange, CodeInForce
from raftfast.runtime.divergence.witnesses import OUTCOMES
from raftfast.runtime.procedures import Procedure
from raftfast.runtime.ready import is_ready
from raftfast.testing.checks.workload import Barrier, Operation, default_command
from raftfast.testing.machine import Registers
from raftfast.testing.world.process import SimulatedNode

from .client_runs import ClientSimulation, SimulatedClient, _Process
from .repairs import _Files, with_key_order

__all__ = ["EPISODES", "Edits"]

_CHANGED = b"r0 "
"""The calls that a real change gives another meaning. All calls of registers belong to the edited command."""

_TAKE, _FREE = b"rtake ", b"rfree "
"""The first leaves its meaning in the state, and the second erases that. Both return it."""

_LETTERS = "abcdefghijklmnopqrstuvwxyz"


class Release(NamedTuple):
    """Each has another source. Only another `meaning` is a real change."""

    number: int
    meaning: str
    result: bytes = b""
    """What it adds to each result."""
    form: str = "1"
    """That of its digests. Another one stands for fields that can't be compared, such as a new `LargeDict`."""
    is_vouched_for: bool = False
    effect: int = 0
    """Stands for the digest of its effect. Only an edit of the result leaves that as it was."""


class History(Registers):
    """Registers, which the usual checks compare, and a letter for each `_CHANGED` call, which may differ.

    Three registers stand for the table with the code in force.
    """

    letters = ""
    taken = ""
    """The meaning of the last `_TAKE`, its argument and the `meanings` at that time, unless a `_FREE` has followed."""
    node: _Edited | None = None

    def apply(self, index: int, command: bytes) -> bytes | None:
        before, absent = self.values.get(b"code"), self.values.get(b"absent")
        if command.startswith(b"absent ") and not command.startswith(b"absent %d " % zlib.crc32(absent or b"")):
            command = b"absent " + (absent or b"0 {}")  # a compare-and-set that fails
        answer = super().apply(index, command)
        if self.node is not None and command.startswith(_CHANGED):
            self.node.simulation.in_force[len(self.letters)] = self.meanings
            self.letters += self.node.running.meaning
        elif self.node is not None and command.startswith((_TAKE, _FREE)):
            is_taken = command.startswith(_TAKE)
            self.taken = f"{self.node.running.meaning} {command.split()[1].decode()} {self.meanings}" * is_taken
        elif self.node is not None and self.values.get(b"code") != before:
            self.node.code.on_change(before is not None)
        elif self.node is not None and self.values.get(b"absent") != absent:
            self.node.code.on_change(False)
        return answer

    @property
    def meanings(self) -> str:
        """Those of all releases that have been in force. The last one still is."""
        return self.values.get(b"code", b"0 a").split()[1].decode()

    def snapshot(self) -> Iterable[bytes]:
        return [f"{self.letters} {self.taken}\n".encode(), *super().snapshot()]

    def restore(self, pieces: Iterable[bytes]) -> None:
        if self.node is not None:
            self.node.simulation.look_at_voters()  # a voter that was forgotten just now still shows what it had
        letters, _, rest = b"".join(pieces).partition(b"\n")
        self.letters, _, self.taken = letters.decode().partition(" ")
        super().restore([rest])
        if self.node is not None:
            self.node.simulation.on_state_replaced(self.node)
            self.node.code.on_change(False)

    def compared_state(self) -> tuple[str, list[bytes]]:
        return "1" if self.node is None else self.node.running.form, [
            self.letters.encode(),
            self.taken.upper().encode(),
        ]


def _registers_of(history: Any) -> bytes:
    return b"".join(Registers.snapshot(history))


class _Code(Code, CodeInForce):
    def __init__(self, node: _Edited) -> None:
        self._node = node
        self._release = node.running
        self._values = lambda: node.history.values
        self._writes: dict[bytes, Operation] = {}
        self.text = self.source = str(self._release.number)
        self.in_force = self

    def changes_since(self, text: str) -> list[CodeChange]:
        return [] if text == self.text or self._release.is_vouched_for else [CodeChange("write", b"", "its body")]

    def exists(self) -> bool:
        return b"code" in self._values()

    def other_commands(self) -> list[str]:
        return ["write"] if self.exists() and int(self._values()[b"code"].split()[0]) != self._release.number else []

    def has_same_effects(self) -> bool:
        in_force = int(self._values()[b"code"].split()[0]) if self.exists() else self._release.number
        return self._node.simulation.releases[in_force].effect == self._release.effect

    def has_other_calls(self, commands: Sequence[bytes]) -> bool:
        return bool(self.other_commands()) and any(each.partition(b" ")[2].startswith(b"r") for each in commands)

    def may_have_calls(self, entry: bytes) -> bool:
        return b" r" in entry

    def put(self) -> None:
        if self._node.simulation.timeline.now < self._node.simulation.switch_at:
            return
        meanings = self._node.history.meanings + self._release.meaning
        self._write(b"code", b"%d %s" % (self._release.number, meanings.encode()))

    def complete(self) -> None:
        if not self.exists() and self._node.simulation.cluster_id:
            self.put()

    def has_differed(self) -> bool:
        return self._values().get(b"differs") == b"yes"

    def note_difference(self, has_differed: bool) -> None:
        self._write(b"differs", b"yes" if has_differed else b"no")

    def absent(self) -> Any:
        return json.loads(self._values().get(b"absent", b"0 {}").partition(b" ")[2])

    def note_absent(self, absent: Any) -> None:
        self._write(b"absent", b"%d %b" % (zlib.crc32(self._values().get(b"absent", b"")), json.dumps(absent).encode()))

    def _write(self, key: bytes, value: bytes) -> None:
        if key not in self._writes or self._writes[key].state != "open":
            self._writes[key] = self._node.simulation.propose(self._node, b"%s %s" % (key, value))


class _Edited(SimulatedNode):
    """Runs what `raftfast.node.divergence` runs on a real member or client."""

    simulation: Edits
    release = running = Release(0, "a")
    """For the next start, and of the last one."""
    history: Any = None
    """Its machine, or the last one if it is down."""

    def _attach(self) -> None:
        simulation = self.simulation
        if self.running.meaning != self.release.meaning:
            simulation.on_code_lost()
        self.running = self.release
        machine = self.machine
        self.history = machine.inner
        self.history.node = self
        self.code = _Code(self)
        machine.compared_state = self.history.compared_state
        with_key_order(self.code, self, self.history.compared_state)
        machine.apply = partial(self._apply, machine)
        self.member.on_module = self._on_module

    def _apply(self, machine: Any, index: int, command: bytes) -> bytes:
        """Adds the history to the answer, once the usual checks have seen it."""
        taken = machine.inner.taken
        answer: bytes = type(machine).apply(machine, index, command)
        if not command.partition(b" ")[2].startswith(b"r"):
            return answer + b"|0"
        is_hidden = self.simulation.hides_changes and command.partition(b" ")[2].startswith(_CHANGED)
        letters = "" if is_hidden else machine.inner.letters
        self.simulation.histories[zlib.crc32(letters.encode())] = letters
        taken = (machine.inner.taken or taken) if command.partition(b" ")[2].startswith((_TAKE, _FREE)) else ""
        answer += b"|%d%b %b" % (zlib.crc32(letters.encode()), self.running.result, taken.encode())
        self.simulation.answer_bytes[int(command.partition(b" ")[0])] = len(answer)
        return answer

    def _compare(self, files: _Files, watch: CodeWatch | None) -> None:
        self.comparison = Comparison(self.driver, self._send, self.code, files, self.simulation.pace, self.later, watch)

    def _send(self, link: int, message: Module) -> None:
        if link in self.driver.links:
            self.driver.links[link].send(message)

    def _on_module(self, link: int, node_id: str, message: Module) -> None:
        is_lost = message.module_id == OUTCOMES and self.simulation.is_deaf
        if message.module_id in self.comparison.handlers and not is_lost:
            self.comparison.handlers[message.module_id](link, node_id, message)

    def log(self, severity: int, text: str) -> None:
        super().log(severity, text)
        self.simulation.repair_count += "installs a snapshot, because" in text or "loads the state again" in text


class _Client(_Edited, SimulatedClient):
    def start(self) -> None:
        super().start()
        self._attach()
        self._compare(_Files(), None)


class _Node(_Edited, _Process):
    is_refused = False

    def __init__(self, simulation: Edits, number: int) -> None:
        super().__init__(simulation, number)
        self.release = simulation.release
        self._files = _Files()

    def start(self) -> None:
        super().start()
        self._attach()
        self._watch = CodeWatch(self.driver, self.code, self._files)
        try:
            self._watch.check()
        except StorageError as refusal:
            self.note("refuses", refusal)
            self.roll_back()
            return
        self._compare(self._files, self._watch)
        self._run_procedure(self._watch.record())
        self.later(self.simulation.pace.tick, self._tick)

    def roll_back(self) -> None:
        """Starts the release that has last applied the log, as the runbook says. RAFTFAST_REPLAY is then harmless."""
        self.release = self.simulation.releases[int(CodeRecord.read(self._files).code)]._replace(is_vouched_for=True)
        self.note("rolls back", self.release)
        self.crash()
        self.start()

    def wipe(self, *, new_address: bool = False) -> None:
        super().wipe(new_address=new_address)
        self._files = _Files()
        self.history = None

    def _tick(self) -> None:
        self.later(self.simulation.pace.tick, self._tick)
        self._watch.tick()
        self.comparison.tick()

    def _stop_gracefully(self, down: float) -> Procedure[None]:
        yield from self._watch.end()
        self.stop()
        self.simulation.restart_later(self, down)

    def node_fails(self, error: BaseException) -> None:
        if isinstance(error, InvariantViolation) and self.running.form != "1" and "can't be compared" in str(error):
            self.note("refuses", error)
            self.is_refused = True
        else:
            super().node_fails(error)


class Edits(ClientSimulation):
    """One run. It has the `episodes` with these names, or faults if there is none. Each other seed draws one."""

    nodes: list[_Node]
    clients: list[_Client]

    def __init__(self, seed: int, nodes: int, *, keep: int = 400, episodes: Iterable[str] | None = None) -> None:
        self.release = Release(0, "a")
        self.releases = [self.release]
        self.hides_changes = seed % 5 < 2
        """Whether a change shows only in later calls and in reads, as one of the objects that a state shares does."""
        self.histories = {0: ""}
        self.in_force: dict[int, str] = {}
        """`History.meanings` at each position of a history."""
        self.told = ""
        """The longest history that an answer or an awaited read has shown."""
        self.answer_bytes: dict[int, int] = {}
        """By the number of the operation."""
        self._needed_bytes: dict[int, int] = {}
        """What the session of each unknown operation had to keep: its answer, and the later ones up to its end."""
        self._taken: dict[str, str] = {}
        """The meaning that answers have shown for each `_TAKE`, by its argument."""
        self._is_switching = False
        """Whether the former code may count too."""
        self.is_deaf = False
        """Whether all messages about outcomes are lost."""
        self.switch_at = 0.0
        """No switch can be written before this time, as on a full disk."""
        self.repair_count = 0
        self.losses: list[str] = []
        """The excused ones."""
        self._excused = 0
        """How many calls at the beginning of the history are older than a `forget` that may have lost them."""
        self._has_lost_code = False
        """Whether no voter may be left that gives the calls which nobody has answered the meaning in force."""
        self._forgotten: set[str] = set()
        """The voters that an operator has asked to forget."""
        self._given_up: set[tuple[str, int]] = set()
        """The voters whose state such a request may cost, each with the leader's term."""
        self._is_calm = False
        self._voter_ids: frozenset[str] = frozenset()
        self._episodes = Random(seed).sample(EPISODES, seed % 2) if episodes is None else list(episodes)
        # With the small limits of a drawn configuration, no member catches up on a slow link.
        config = (
            Config(node_timeout=1.0) if {"rewrite_on_slow_links", "rewrite_catches_up"} & {*self._episodes} else None
        )
        if "change_with_learners" in self._episodes:
            config = Config(node_timeout=1.0, max_voters=max(2, nodes - 2))
        if {"change_with_a_client_of_a_learner", "change_is_erased_before_the_switch"} & {*self._episodes}:
            config = Config(node_timeout=1.0, max_voters=nodes - 2)
        machine = {"state_machine": History, "command": default_command, "digest": _registers_of}
        super().__init__(seed, nodes, clients=0, config=config, keep=keep, **machine)
        self._timeout = self.config.node_timeout
        self._acknowledged, self.workload.acknowledged = self.workload.acknowledged, self._on_answer
        self._change, self.workload.change = self.workload.change, self._on_change
        self._read, self.workload.read = self.workload.read, self._on_read
        self._ended, self.workload.ended = self.workload.ended, self._on_end

    @property
    def pace(self) -> ComparisonTimes:
        timeout = self.config.node_timeout
        return ComparisonTimes(timeout / 2, 2 * timeout, 2, 1, timeout / 4, 4 * timeout)

    def _new_node(self) -> SimulatedNode:
        self.nodes.append(_Node(self, self.nodes[-1].number + 1 if self.nodes else 1))
        return self.nodes[-1]

    def _disturb_later(self) -> None:
        if self.storm.is_active:
            super()._disturb_later()

    def run(self, duration: float | None = None) -> None:
        self.form()
        self.clients += [_Client(self, number, None) for number in range(101, self.rng.choice((102, 102, 103)))]
        for client in self.clients:
            client.start()
        if self._episodes:
            self.heal()
        self._settle()
        self._watch_voters()
        end = self.timeline.now + (self._timeout * self.rng.uniform(4, 10) if duration is None else duration)
        if not self._episodes:
            self.workload.begin(self.rng.choice((3.0, 10.0)) / self._timeout)
            self.storm.begin()
            self._disturb_later()
            while self.timeline.now < end:
                self._draw_restart()
                self.run_for(self._timeout * self.rng.uniform(0.2, 1.5))
            self.storm.end()
            self.heal()
            self.workload.end()
            self._finish_deploy()
        self._is_calm = True
        for name in self._episodes:
            self.trace.note(self.timeline.now, 0, "episode", name)
            getattr(self, name)()
            self._finish_deploy()
        self.workload.check_end()

    # ------------------------------------------------------------------ the checks

    def _on_answer(self, operation: Operation, result: bytes | None) -> None:
        if result is not None:
            result, _, added = result.rpartition(b"|")
            checksum, _, taken = added.partition(b" ")
            if taken:
                self._check_taken(operation, *taken.decode().split())
            self._check(self.histories[int(checksum.rstrip(b"!"))], f"the answer to operation {operation.number}")
        self._acknowledged(operation, result)

    def _on_end(self, call: Operation | Barrier, state: str) -> None:
        if state == "unknown" and isinstance(call, Operation):
            own = [it.number for it in self.workload.open if isinstance(it, Operation) and it.node is call.node]
            sizes = [self.answer_bytes[it] for it in own if it >= call.number and it in self.answer_bytes]
            self._needed_bytes[call.number] = sum(4 + each for each in sizes)
        self._ended(call, state)

    def _check_taken(self, operation: Operation, meaning: str, number: str, meanings: str) -> None:
        """All answers must show the same meaning of a `_TAKE`. `meanings` were in force at that call."""
        is_in_force = meaning == meanings[-1] or (meaning in meanings[-2:] and self._is_switching)
        if not (is_in_force or self._has_only_new_code(meaning)):
            self.fail(f"the answer to operation {operation.number} shows an erased effect that was not in force")
        if self._taken.setdefault(number, meaning) != meaning:
            self.fail(f"the answer to operation {operation.number} shows another erased effect than an earlier one")

    def _has_only_new_code(self, meaning: str) -> bool:
        """Returns whether all voters have restarted together with this meaning, so that it counts before a switch."""
        return meaning == self.release.meaning and self.switch_at > 0

    def _on_read(self, barrier: Barrier, node: _Edited) -> None:
        if node.member is not None:
            self._check(node.history.letters, f"a read at node {node.number}")
        self._read(barrier, node)

    def _on_change(self, node: SimulatedNode, entry: Entry) -> Any:
        if isinstance(entry, NodeForget):
            self._forgotten.add(entry.node_id)
            node.now(self._before_forget, node, entry.node_id)
        return self._change(node, entry)

    def _before_forget(self, node: SimulatedNode, node_id: str) -> None:
        """Does the first step of `Node.forget`. It costs the state of a stuck voter if the removal needs that one."""
        if node.member is None:
            return
        node.member.doubt.before_forget(node_id, node.clock())
        if node_id in self._voter_ids and (stuck := self._stuck_voters()):
            others = [it for it in self.nodes if it.is_up and it.node_id in self._voter_ids - stuck]
            if 2 * len(others) <= len(self._voter_ids):
                self._given_up |= {(each, self.leader().member.raft.current_term) for each in stuck}

    def on_state_replaced(self, node: _Edited) -> None:
        if node.member is not None and (given_up := (node.node_id, node.member.raft.current_term)) in self._given_up:
            self._given_up.remove(given_up)
            self._excuse("a removal has cost the state of a voter that can't catch up")

    def _excuse(self, reason: str) -> None:
        """Allows the loss of the calls up to now, unless a voter still has them."""
        if not self._is_kept():
            self.trace.note(self.timeline.now, 0, "excused", reason)
            self._excused = len(self.in_force)

    def _stuck_voters(self) -> set[str]:
        """Returns the running voters for which `raftfast status` says that the edit waits, and that can't catch up."""
        if (leader := self.leader()) is None:
            return set()
        peers = leader.member.raft.leadership.peers
        lagging = {each for each, it in peers.items() if it.state is ProgressState.SNAPSHOT}
        return lagging.intersection(leader.member.doubt.awaited_voters, (it.node_id for it in self.nodes if it.is_up))

    def _check(self, letters: str, what: str) -> None:
        if self.told.startswith(letters):
            return
        self.look_at_voters()  # one may have been removed just now
        if not letters.startswith(self.told):
            self._on_loss(letters, f"{what} shows the history {letters}, but callers were told {self.told}")
        # After a switch, the former code counts too, until a voter with the new one has the right state.
        is_in_force = all(letters[at] in self.in_force[at][-2:] for at in range(len(self.told), len(letters)))
        if not (is_in_force or self._has_lost_code):
            self.fail(f"{what} shows the history {letters}, whose code was not in force")
        self.told = letters

    def _watch_voters(self) -> None:
        self.timeline.at(self.timeline.now + self._timeout / 20, self._watch_voters)
        self.look_at_voters()

    def look_at_voters(self) -> None:
        """Looks for a voter that an operator has forgotten, and that may have been the only one with a call."""
        if (leader := self.leader()) is not None:
            former, self._voter_ids = self._voter_ids, frozenset(leader.member.raft.voters)
            gone = former - self._voter_ids
            self._has_lost_code |= bool(gone)
            wrong = {it.node_id for it in self.nodes if it.history and not self._fits_told(it.history.letters)}
            if (gone & self._forgotten) - wrong:
                self._excuse("the last voter with a confirmed state is forgotten")

    def _fits_told(self, letters: str) -> bool:
        return letters.startswith(self.told) or self.told.startswith(letters)

    def _is_kept(self) -> bool:
        """Returns whether a voter has the code in force, and a confirmed state with all that callers were told."""
        return any(
            node.is_up
            and node.node_id in self._voter_ids
            and not (node.member.raft.doubt or node.member.doubt.edited_until() > node.member.raft.last_applied)
            and node.history.letters.startswith(self.told)
            for node in self.nodes
        )

    def on_code_lost(self) -> None:
        """Without faults, the old code outlasts the switch, unless that needs all voters."""
        self._has_lost_code |= not self._is_calm or len(self._voter_ids) <= 2

    def _on_loss(self, letters: str, reason: str) -> None:
        if letters.startswith(self.told[: self._excused]):
            self.fail(reason)
        self.trace.note(self.timeline.now, 0, "lost", reason)
        self.losses.append(reason)

    # ------------------------------------------------------------------ deploys

    def _make_release(self, *, is_change: bool, form: str = "1", may_edit_result: bool = True) -> Release:
        number = len(self.releases)
        meaning = _LETTERS[number] if is_change else self.release.meaning
        has_other_result = self.rng.random() < 0.3 and may_edit_result
        result = b"!" * number if has_other_result else self.release.result
        effect = self.release.effect if has_other_result and not is_change else number
        self.release = Release(number, meaning, result, form, effect=effect)
        self.releases.append(self.release)
        return self.release

    def _draw_restart(self) -> None:
        """Gives some process the newest release, or the one before. Now and then there is a new one."""
        rng = self.rng
        if len(self.releases) == 1 or rng.random() < 0.1:
            self._make_release(is_change=rng.random() < 0.7)
        node = rng.choice([*self.nodes, *self.nodes, *self.clients])
        node.release = self.releases[-2] if rng.random() < 0.2 else self.release
        node.note("deploy", node.release)
        if node.is_client or rng.random() < 0.25:
            node.crash()
            self.restart_later(node, self._timeout * rng.random())
        else:
            node.stop_gracefully(self._timeout * rng.random())

    def _finish_deploy(self) -> None:
        """Gives all processes the last release. A rollout that stalls gets the ways out that the manual names."""
        for turn in range(40):
            for node in [*self.nodes, *self.clients]:
                node.release = self.release if node.release.number != self.release.number else node.release
                if node.is_client and (not node.is_up or node.running.number != self.release.number):
                    node.crash()
                    node.start()
            outdated = [node for node in self.nodes if node.running.number != self.release.number]
            for node in outdated:
                node.stop_gracefully(0.01)
            if not outdated and self.run_until(self._is_settled, self._timeout):
                break
            self.run_for(self._timeout / 4)
            self.bring_in_lost()
            if turn % 4 == 3 and not self._is_calm:
                self._end_waits(may_forget=turn > 8)
        self._settle()

    def _end_waits(self, *, may_forget: bool) -> None:
        """Rolls back the members in doubt that get no snapshot. Then forgets a voter, as the runbook says."""
        killed = [node for node in self.nodes if node.member and node.member.doubt.need >= Need.SNAPSHOT]
        for node in killed:
            node.roll_back()
        if killed:
            self.run_until(lambda: all(node.member and is_ready(node.member) for node in killed), 6 * self._timeout)
        if may_forget and (leader := self.leader()) is not None:
            stuck = self._stuck_voters()
            gone = leader.member.raft.voters - {node.node_id for node in self.nodes}
            if gone := gone if stuck else gone.intersection(leader.member.doubt.awaited_voters):
                self._ask_to_forget(min(gone))
            elif stuck:
                self._forget(next(node for node in self.nodes if node.node_id in stuck))

    def _forget(self, node: _Node) -> None:
        node.note("is forgotten")
        if self._ask_to_forget(node.node_id):
            node.wipe()
            node.start()

    def _ask_to_forget(self, node_id: str) -> bool:
        """Returns whether the voter is removed in time. The rollout rests meanwhile, or it might stop the leader."""
        if (leader := self.leader()) is not None:  # for a voter with slots, `forget` begins with another entry
            leader.now(self._before_forget, leader, node_id)
        self.forget(node_id)
        return self.run_until(lambda: node_id not in self._voter_ids, 3 * self._timeout)

    def _is_settled(self) -> bool:
        """Each process keeps its own answers for its callers, so the session tables may differ."""
        leader = self.leader()
        if leader is None or self.workload.open or not leader.code.exists():
            return False
        return not (leader.code.has_differed() or leader.code.absent()) and all(
            node.is_up
            and not node.stopping
            and is_ready(node.member)
            and node.member.raft.last_applied == leader.member.raft.log.last_index
            and node.history.letters == leader.history.letters
            and not (node.code.other_commands() or node.member.sessions.unconfirmed[0])
            for node in [*self.nodes, *self.clients]
        )

    def _settle(self) -> None:
        for _ in range(30):
            if self.run_until(self._is_settled, self._timeout):
                break
            self.bring_in_lost()
        else:
            states = [
                (node.number, node.history.letters, node.member.sessions.unconfirmed, node.code.other_commands())
                for node in [*self.nodes, *self.clients]
                if node.is_up
            ]
            self.fail(f"the deploy does not end: {states}")
        letters = self.nodes[0].history.letters
        if not letters.startswith(self.told):
            self._on_loss(letters, f"the cluster has the history {letters}, but callers were told {self.told}")
        self.told = letters
        self._excused, self._has_lost_code = 0, False
        self._given_up.clear()

    # ------------------------------------------------------------------ episodes

    def _voters(self) -> list[_Node]:
        voters = [node for node in self.nodes if node.node_id in self.leader().member.raft.voters]
        return self.rng.sample(voters, len(voters))

    def _call_ready(self, timeouts: float, calls: list[Any] | None = None, until: Callable[[], bool] = bool) -> None:
        """Calls and reads the processes that are ready, as a load balancer does."""
        for _ in range(round(10 * timeouts)):
            ready = [it for it in [*self.nodes, *self.clients] if it.is_up and not it.stopping and is_ready(it.member)]
            if ready:
                node = self.rng.choice(ready)
                call = self.read(node) if self.rng.random() < 0.3 else self.propose(node, default_command(self.rng))
                if calls is not None:
                    calls.append((node, node.life, call))
            self.run_until(until, self._timeout / 10)

    def _restart_with(self, node: _Node, release: Release, calls: list[Any] | None = None, patience: int = 10) -> bool:
        """Restarts a member gracefully, under load. Returns whether it becomes ready in so many node timeouts."""
        node.release = release
        down = self.rng.choice((1, 3)) * self.rng.random()  # after a long time, it is listed as absent
        node.stop_gracefully(self._timeout * down)

        def is_back() -> bool:
            return node.running is release and node.is_up and is_ready(node.member)

        for _ in range(round(10 * (patience + down))):
            self._call_ready(0.1, calls, until=is_back)
            if is_back():
                self._check_switch(node)
                return True
        return False

    def rewrite(self) -> None:
        """No call fails and nobody is repaired, also in a hasty rollout with a rollback, and with old clients."""
        former, count = self.release, self.repair_count
        release = self._make_release(is_change=False)
        voters = self._voters()
        steps = [(node, release) for node in self.rng.sample(self.nodes, len(self.nodes))]
        if self.rng.random() < 0.3:
            steps[2:2] = [(steps[0][0], former), steps[0]]
        calls: list[Any] = []
        for node, each in steps:
            if not self._restart_with(node, each, calls):
                self.fail(f"node {node.number} does not become ready with a rewrite")
        self._check_harmless(calls, count, has_quorum=len(voters) > 2)

    def _check_harmless(self, calls: list[Any], repair_count: int, *, has_quorum: bool = True) -> None:
        self._call_ready(1, calls)
        self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        failed = [call for node, life, call in calls if call.state != "done" and node.life == life]
        failed = [call for call in failed if not self._exceeds_sessions(call)]
        if failed and has_quorum:
            self.fail(f"a rewrite has made calls fail: {failed}")
        if self.repair_count > repair_count:
            self.fail("a rewrite has caused a repair")

    def _exceeds_sessions(self, call: Operation | Barrier) -> bool:
        """Returns whether a snapshot lacked the answer because of a limit of the sessions, as in any restart."""
        if "its result is no longer kept" in str(call.error):
            is_over = self._needed_bytes[call.number] > self.config.session_result_bytes
        else:
            is_closed = "the session was closed meanwhile" in str(call.error)
            is_over = is_closed and len(self.nodes) + len(self.clients) > self.config.max_sessions
        return is_over and "snapshots_installed" in call.node.member.counters

    def rewrite_on_slow_links(self) -> None:
        """A round trip takes a seventh of the node timeout."""
        self.network.faults = replace(self.faults, delay=self._timeout / 10)
        self.rewrite()
        self.network.faults = self.faults

    def rewrite_catches_up(self) -> None:
        """The member that gives the new code a majority applies its backlog slowly. No call waits for it."""
        voters = self._voters()
        if len(voters) < 3:
            return
        count, release = self.repair_count, self._make_release(is_change=False)
        *updated, slow = voters[: len(voters) // 2 + 1]
        for node in updated:
            self._restart_with(node, release)
        slow.release = release
        slow.stop_gracefully(4 * self._timeout)
        while slow.running is not release:
            self._call_ready(0.1)
        slow.command_seconds = self._timeout * self.rng.uniform(0.15, 0.3)
        calls: list[Any] = []
        for turn in range(100):
            if turn == 60:
                slow.command_seconds = 0.0
            call = self.propose(self.rng.choice([it for it in voters if it is not slow]), default_command(self.rng))
            if not self.run_until(lambda: call.state == "done", 2 * self._timeout):  # noqa: B023
                self.fail(f"a member that catches up holds up {call}")
            self.run_for(self._timeout / 10)
        self._check_harmless(calls, count)

    def rewrite_with_a_dead_voter(self) -> None:
        """A voter that is down before the deploy holds nobody up, whether the others restart in turn or together."""
        dead, *voters = self._voters()
        if len(voters) < 2:
            return
        self._call_ready(1)
        dead.crash()
        self._call_ready(5)
        self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        count, release = self.repair_count, self._make_release(is_change=False)
        if self.rng.random() < 0.3:
            for node in voters:
                node.release = release
                node.stop_gracefully(self._timeout * self.rng.random())
        for node in voters:
            if node.release is not release and not self._restart_with(node, release):
                self.fail(f"node {node.number} waits for a voter that was down before the deploy")
        self._check_served(voters)
        self._check_harmless([], count)
        dead.release = release
        dead.start()

    def _check_served(self, voters: list[_Node]) -> None:
        self._call_ready(8)
        self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        calls = [self.propose(node, default_command(self.rng)) for node in voters if node.is_up]
        self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        if not all(call.state == "done" for call in calls) or not all(is_ready(it.member) for it in voters):
            self.fail(f"a sound quorum does not serve: {calls}")

    def rewrite_loses_a_voter(self) -> None:
        """If the last voter with the old code is lost, the others serve, or name it and serve once it is forgotten."""
        voters = self._voters()
        if len(voters) < 3:
            return
        release = self._make_release(is_change=False)
        *updated, second, last = voters
        for node in updated:
            self._restart_with(node, release)
        second.release = release
        second.stop_gracefully(self._timeout)
        self._call_ready(self.rng.uniform(0.2, 1.2))
        last.crash()
        self._call_ready(6)
        leader = self.leader()
        if leader is not None and leader.member.doubt.awaited_voters == [last.node_id]:
            self._forget(last)
        self._check_served(voters[:-1])
        if not last.is_up:
            last.release = release
            last.start()

    def change(self) -> None:
        """A real change loses nothing, whether a member becomes ready or not. The next one waits for that."""
        former = self.release
        release = self._make_release(is_change=True)
        if self.rng.random() < 0.5:
            self.clients[0].release = release
            self.clients[0].crash()
            self.clients[0].start()
        voters = self._voters()
        for node in voters:
            if len(voters) > 1:
                self._update_or_rest(node, release)
                self._call_ready(self.rng.random())
            if node is voters[0] and self.rng.random() < 0.2:
                self._update_or_rest(node, former)
                self._update_or_rest(node, release)

    def _update_or_rest(self, node: _Node, release: Release) -> None:
        if not (
            self._restart_with(node, release, patience=4)
            or self.run_until(lambda: node.is_up and is_ready(node.member), 20 * self._timeout)
        ):
            self.fail(f"node {node.number} does not become ready, although no call differs any more")
        self._check_switch(node)

    def _check_switch(self, node: _Node) -> None:
        """The rollout goes on when a member is ready, and may stop the last voter with the old code."""
        most = [each for each in self.nodes if each.node_id in self._voter_ids and each.running is node.running]
        if 2 * len(most) > len(self._voter_ids) > 2 and node in most and node.code.other_commands():
            self.fail(f"node {node.number} is ready before the code of most voters is in force")

    def change_is_erased(self) -> None:
        """A changed call has another effect and result, and the next call erases that effect before a comparison."""
        voters = self._voters()
        if len(voters) < 3:
            return
        release = self._make_release(is_change=True)
        self._update_or_rest(voters[0], release)
        for _ in range(12):
            self._take_and_free(voters[:2])
            self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        self.run_until(lambda: not self.workload.open, 20 * self._timeout)

    def _take_and_free(self, nodes: Sequence[_Edited]) -> None:
        for command in _TAKE, _FREE:
            if ready := [it for it in nodes if it.is_up and not it.stopping and is_ready(it.member)]:
                self.propose(self.rng.choice(ready), command + b"%d" % self.rng.getrandbits(48))
            self.run_for(self._timeout * self.rng.choice((0, 0.001, 0.02)))

    def change_is_erased_at_the_switch(self) -> None:
        """The same while the new code gets its majority, so that no voter is confirmed."""
        if len(voters := self._voters()) < 3:
            return
        self._is_switching = True
        self._switch(voters, self._make_release(is_change=True), lambda: self._take_and_free([*voters, *self.clients]))
        self.run_until(lambda: not self.workload.open, 20 * self._timeout)
        self._is_switching = False

    def rewrite_is_busy_at_the_switch(self) -> None:
        """No call fails meanwhile, although a voter with the old code stops as soon as the rollout may go on."""
        if len(voters := self._voters()) < 3:
            return
        count, release = self.repair_count, self._make_release(is_change=False, may_edit_result=False)
        calls: list[Any] = []

        def call() -> None:
            if ready := [it for it in [*voters, *self.clients] if it.is_up and is_ready(it.member)]:
                node = self.rng.choice(ready)
                # Beyond `max_pending`, a call raises Busy in any deploy. The process needs some of that itself.
                if sum(it is node and each.state == "open" for it, _, each in calls) < self.config.max_pending - 2:
                    calls.append((node, node.life, self.propose(node, default_command(self.rng))))
            self.run_for(self._timeout * self.rng.choice((0.001, 0.02)))

        self._switch(voters, release, call)
        self._restart_with(voters[len(voters) // 2 + 1], release, calls)
        self._check_harmless(calls, count)

    def _switch(self, voters: Sequence[_Node], release: Release, call: Callable[[], None]) -> None:
        """Updates a majority, and makes calls from the start of its last member until that is ready."""
        *updated, last = voters[: len(voters) // 2 + 1]
        for node in updated:
            self._update_or_rest(node, release)
        last.release = release
        last.stop_gracefully(self._timeout / 10)
        self.run_until(lambda: last.running is release and last.member.raft.leader_id, 5 * self._timeout)
        for _ in range(100):
            if is_ready(last.member):
                return
            call()
        self.run_until(lambda: is_ready(last.member), 20 * self._timeout)

    def change_is_erased_with_late_reports(self) -> None:
        """The same while no witness hears the questions."""
        self.is_deaf = True
        self.change_is_erased()
        self.is_deaf = False

    def change_and_restart(self) -> None:
        """Members that have applied calls with the wrong code restart, and then outnumber the right one."""
        voters = self._voters()
        if len(voters) < 3:
            return
        former = self.release
        wrong = self._make_release(is_change=True)
        self.release = former
        first = voters[0]
        self._update_or_rest(first, wrong)
        for _ in range(2):
            self.propose(voters[-1], _CHANGED + b"1")
            self.run_until(lambda: not self.workload.open, self._timeout)
            first.now(first.compact)
            first.release = former
            first.stop_gracefully(0.01)
            self.run_until(lambda: first.running is former, self._timeout)
            self._call_ready(0.5)
            self.propose(first, _CHANGED + b"2")
            self._call_ready(0.5)
            self._update_or_rest(first, wrong)

    def change_and_power_cut(self) -> None:
        """All voters are killed soon after the switch. The one with the old code must not win by that."""
        voters = self._voters()
        if len(voters) < 3:
            return
        release = self._make_release(is_change=True)
        for node in voters[: len(voters) // 2 + 1]:
            self._update_or_rest(node, release)
        self.propose(voters[0], _CHANGED + b"1")
        self.run_until(lambda: not self.workload.open, self._timeout)
        for node in voters:
            node.crash(power=True)
        for node in voters:
            node.start()
        self._call_ready(3)
        for node in voters[len(voters) // 2 + 1 :]:
            self._update_or_rest(node, release)

    def change_loses_the_last_old_voter(self) -> None:
        """It answers a call while another member is down for its update, and is away when that one returns."""
        voters = self._voters()
        if len(voters) < 3:
            return
        former, release = self.release, self._make_release(is_change=True)
        updated, second, old = voters[: len(voters) // 2], voters[len(voters) // 2], voters[len(voters) // 2 + 1 :]
        for node in updated:
            self._update_or_rest(node, release)
        second.release = release
        second.stop_gracefully(3 * self._timeout)
        self.run_for(self._timeout * self.rng.uniform(0.5, 2))
        self.propose(old[0], _CHANGED + b"1")
        self.propose(old[0], b"r1 1")
        self.run_until(lambda: not self.workload.open, self._timeout)
        is_killed = self.rng.random() < 0.5
        for node in old:
            node.release = former if is_killed else release
            if is_killed:
                node.crash()
                self.restart_later(node, 8 * self._timeout)
            else:
                node.stop_gracefully(8 * self._timeout)
        self._has_lost_code = True
        self._call_ready(12)
        self._is_calm = False  # with a small `max_log_bytes`, it may need an operator

    def change_with_learners(self) -> None:
        """All voters restart together. The learners and clients keep the old code, and are called meanwhile."""
        old = self._change_all_voters(self._timeout)
        for _ in range(60):
            self.propose(self.rng.choice(old), self.rng.choice((_CHANGED + b"1", b"r1 1")))
            self.run_for(self._timeout / 10)

    def change_with_a_client_of_a_learner(self) -> None:
        """The same for a client that hears of the voters' code only through a learner."""
        client = self.clients[0]
        for _ in range(20):
            if (member := client.member.upstreams.current) and member.info.node_id not in self._voter_ids:
                break
            client.crash()
            client.start()
            self.run_until(lambda: is_ready(client.member), 5 * self._timeout)
        self._change_all_voters(self._timeout / 10)
        for _ in range(40):
            self.propose(client, _CHANGED + b"1")
            self.run_for(self._timeout / 20)

    def change_is_erased_before_the_switch(self) -> None:
        """The same while later calls erase each difference, and the switch is late."""
        processes, self._is_switching = [*self.nodes, *self.clients], True
        self.switch_at = self.timeline.now + self._timeout * self.rng.uniform(0.5, 3)
        self._change_all_voters(self._timeout / 4)
        for _ in range(60):
            self._take_and_free(processes)
            self.run_for(self._timeout / 20)
        self.run_until(lambda: not self.workload.open, 20 * self._timeout)
        self._is_switching, self.switch_at = False, 0.0

    def _change_all_voters(self, longest_pause: float) -> list[_Edited]:
        """Begins to restart them with a real change, and returns the other processes."""
        release = self._make_release(is_change=True)
        self._has_lost_code = True
        for node in self._voters():
            node.release = release
            node.stop_gracefully(longest_pause * self.rng.random())
        return [node for node in [*self.nodes, *self.clients] if node.release is not release]

    def change_that_cannot_be_compared(self) -> None:
        """A member with such a release stops before it is ready, and the others go on."""
        voters = self._voters()
        if len(voters) < 3:
            return
        former, node = self.release, voters[0]
        if self._restart_with(node, self._make_release(is_change=True, form="2"), patience=6) or not node.is_refused:
            self.fail(f"node {node.number} runs other code, although its state can't be compared")
        self.release = node.release = former
        node.crash()
        node.start()
        self._check_served(voters)


EPISODES = (
    "rewrite",
    "rewrite_on_slow_links",
    "rewrite_catches_up",
    "rewrite_is_busy_at_the_switch",
    "rewrite_with_a_dead_voter",
    "rewrite_loses_a_voter",
    "change",
    "change_is_erased",
    "change_is_erased_at_the_switch",
    "change_is_erased_with_late_reports",
    "change_and_restart",
    "change_and_power_cut",
    "change_loses_the_last_old_voter",
    "change_with_learners",
    "change_with_a_client_of_a_learner",
    "change_is_erased_before_the_switch",
    "change_that_cannot_be_compared",
)
