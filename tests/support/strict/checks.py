"""Checks of the internals of a node: its tables, its indexes, its messages, its metadata and `ready`."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field

from metadata_checks import verify_sessions, verify_state
from raftfast.core.consensus import Progress, Standing
from raftfast.core.consensus.voters import founds_at, voter_change
from raftfast.core.member import Member, StoreJob
from raftfast.core.metadata.entries import Entry, carries_commands
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.core.metadata.state import Verdict, VerdictKind
from raftfast.errors import Expired
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
    Hello,
    Hi,
    InstallSnapshot,
    Message,
    SnapshotPiece,
    Vote,
    VoteRequest,
)
from raftfast.testing import BrokenInvariant, SimulatedNode
from raftfast.testing.checks.invariants import Checks, ClusterTruth, _LastSeen
from raftfast.testing.world.network import End

from .node import StrictNode
from .oracles import SessionOracle, ShardOracle
from .readiness import ReadinessCheck


class StrictTruth(ClusterTruth):
    """Also knows the open sessions, the shards, and the cluster state after each entry."""

    def __init__(self, max_sessions: int) -> None:
        super().__init__()
        self.state_indexes: list[int] = [0]
        self.state_lines: list[bytes] = [b""]
        self.sessions = SessionOracle(max_sessions)
        self.shards = ShardOracle()

    def learn_committed(self, index: int, line: bytes, term: int) -> None:
        is_new = index == len(self.committed)
        super().learn_committed(index, line, term)
        if is_new and carries_commands(line.split(b" ", 1)[1]):
            self.sessions.learn(line, index)

    def _learn_entry(self, index: int, entry: Entry, raw: bytes) -> Verdict:
        verdict = super()._learn_entry(index, entry, raw)
        if verdict.kind is VerdictKind.VALID:
            self.shards.learn(index, entry, self.state)
            self.state_indexes.append(index)
            self.state_lines.append(node_lines(self.state))
        return verdict

    def state_at(self, index: int) -> bytes:
        """Returns the node lines after the entry at `index`."""
        return self.state_lines[bisect_right(self.state_indexes, index) - 1]


@dataclass(slots=True)
class _Internals:
    """What was last checked of one node."""

    verified: int
    state_index: int = 0
    turns: int = 0
    matches: dict[Progress, int] = field(default_factory=dict)


class StrictChecks(Checks):
    def __init__(self, nodes: list[SimulatedNode], *, one_cluster: bool = False) -> None:
        super().__init__(nodes, one_cluster=one_cluster)
        self.readiness = ReadinessCheck()
        self._internals: dict[int, _Internals] = {}

    def _new_truth(self) -> StrictTruth:
        return StrictTruth(self._nodes[0].simulation.config.max_sessions)

    def _baseline(self, node: SimulatedNode) -> _LastSeen:
        assert isinstance(node, StrictNode), "another node would not report its messages"
        seen = super()._baseline(node)
        self._internals[node.number] = _Internals(verified=seen.applied)
        return seen

    def turn_ended(self, node: SimulatedNode, member: Member) -> None:
        super().turn_ended(node, member)
        raft = member.raft
        commit = raft.commit_index
        applied = raft.last_applied
        seen = self._internals[node.number]
        seen.turns += 1
        log = raft.log
        last = raft.log.last_index
        if not log.boundary_index <= applied <= commit <= last or raft.durable_index > last:
            raise BrokenInvariant(
                f"node {node.number} has indexes out of order: boundary {log.boundary_index}, applied {applied}, "
                f"commit {commit}, last {log.last_index}, durable {raft.durable_index}"
            )
        self._check_phase(node, member)
        self.step_ended(node, member)
        if seen.turns % 32 == 0:
            self._check_whole(node, member)
            if applied != seen.verified:
                seen.verified = applied
                self._check_applied(node, member)

    def timers_ran_in_pause(self, node: SimulatedNode, errors: list[Exception | None]) -> None:
        """Checks the errors of a member's timers while its pause held a committed entry back: no call expires then."""
        if any(isinstance(error, Expired) for error in errors):
            raise BrokenInvariant(f"a call of node {node.number} expired while the node paused applying")

    def step_ended(self, node: SimulatedNode, member: Member) -> None:
        """Checks what `ready` says at the end of a step. Nobody can ask a process that does not run."""
        truth = self.cluster_truth_of(node)
        if truth is not None and node.paused_until <= max(node.simulation.timeline.now, node.applying_until):
            self.readiness.check(node, member, truth.committed_in)

    def _check_phase(self, node: SimulatedNode, member: Member) -> None:
        """Checks that only members are named in their applied state, and that a founding node has no commits."""
        phase = member.phase
        is_named = member.node_id in member.state.nodes
        if (is_named and phase.is_outside) or (phase.is_inside and not is_named):
            raise BrokenInvariant(f"node {node.number} is {phase.value}, which its applied state contradicts")
        if phase.may_found and member.raft.commit_index:
            raise BrokenInvariant(f"node {node.number} may found a cluster, but has committed entries")

    def _check_whole(self, node: SimulatedNode, member: Member) -> None:
        """Runs the more expensive checks. Called every 32 turns."""
        member.raft.check()
        self._check_voters(node, member)
        proposals = member.proposals
        if not {proposal for proposal in proposals.unsent if proposal.is_open} <= set(proposals.pending):
            raise BrokenInvariant(f"node {node.number} has unsent proposals that are not pending")
        links = member.links
        for table in (links.inbound, links.outbound):
            for node_id, info in table.items():
                if info.node_id != node_id or links.infos.get(info.link) is not info:
                    raise BrokenInvariant(
                        f"node {node.number}: its link tables disagree about link {info.link} to {node_id[:8]}"
                    )

    def _check_applied(self, node: SimulatedNode, member: Member) -> None:
        """Runs the more expensive checks that depend only on applied entries."""
        verify_state(member.state)
        verify_sessions(member.sessions)
        truth = self.cluster_truth_of(node)
        if truth is None or not member.ahead.index <= member.raft.last_applied == len(truth.committed) - 1:
            return
        if [client_id.encode() for client_id in member.sessions] != list(truth.sessions.open):
            raise BrokenInvariant(f"the open sessions of node {node.number} are not those of the log")

    def _check_voters(self, node: SimulatedNode, member: Member) -> None:
        """Checks that the voters in force follow from the log, and that at most one voter change is under way."""
        raft = member.raft
        log = member.raft.log
        truth = self.cluster_truth_of(node)
        if raft.standing is not Standing.MEMBER or truth is None:
            return
        voters = member.state.voters()
        open_changes = 0
        for index, line in log.cluster_lines(raft.last_applied + 1, log.last_index + 1):
            founds = founds_at(index, voters)
            change = voter_change(line, founds)
            if change is not None and (change[1] in voters) is not change[0]:
                voters = voters | {change[1]} if change[0] else voters - {change[1]}
                open_changes += not founds and index > max(raft.commit_index, len(truth.committed) - 1)
        if voters != raft.voters:
            raise BrokenInvariant(
                f"node {node.number} uses the voters {sorted(raft.voters)}, but its log says {sorted(voters)}"
            )
        if open_changes > 1:
            raise BrokenInvariant(f"node {node.number} has {open_changes} voter changes under way at once")

    def _check_leader(self, node: SimulatedNode, member: Member, truth: StrictTruth) -> None:
        leadership = member.raft.leadership
        if leadership is None:
            return
        seen = self._internals[node.number]
        if member.raft.current_term not in truth.leaders:
            seen.matches.clear()
        super()._check_leader(node, member, truth)
        matches = seen.matches
        for peer, progress in leadership.peers.items():
            match = progress.match_index
            if match != (before := matches.get(progress)):
                if before is not None and match < before:
                    raise BrokenInvariant(
                        f"node {node.number} lowered the match index of {peer[:8]} from {before} to {match}"
                    )
                matches[progress] = match

    def _check_state(self, node: SimulatedNode, member: Member, truth: StrictTruth) -> None:
        applied = member.raft.last_applied
        seen = self._internals[node.number]
        newest = truth.state_indexes[bisect_right(truth.state_indexes, applied) - 1]
        if newest > seen.state_index or seen.state_index > applied:
            seen.state_index = newest
            if node_lines(member.state) != truth.state_at(applied):
                raise BrokenInvariant(
                    f"node {node.number} has the wrong cluster state after entry {applied}:\n"
                    f"{node_lines(member.state).decode()}It should be:\n{truth.state_at(applied).decode()}"
                )
        super()._check_state(node, member, truth)

    def job_ordered(self, node: SimulatedNode, job: StoreJob) -> None:
        changes_voters = any(b" ADD_VOTER " in line or b" DEL_VOTER " in line for line in job.lines)
        if node.member is not None and (job.truncate_from is not None or changes_voters):
            self._check_voters(node, node.member)
        super().job_ordered(node, job)

    def message_sent(self, node: SimulatedNode, end: End, message: Message) -> None:
        """Checks that the sender has stored whatever this message promises."""
        disk = node.disk
        if isinstance(message, AppendEntriesAck):
            self._check_ack(node, message)
        elif isinstance(message, (AppendEntries, InstallSnapshot, SnapshotPiece)):
            by_another = disk.hard.current_term == message.term and disk.hard.voted_for not in (None, node.node_id)
            if disk.hard.current_term < message.term or by_another:
                raise BrokenInvariant(
                    f"node {node.number} sent a message as leader of term {message.term} before storing that term"
                )
        elif isinstance(message, Vote):
            asker = end.other.site
            voted = disk.hard.voted_for in (asker.node_id, *asker.former_ids) and disk.hard.current_term == message.term
            if disk.hard.current_term < message.term or (message.granted and not voted):
                raise BrokenInvariant(f"node {node.number} sent a vote of term {message.term} before storing it")
        elif isinstance(message, (Hello, Hi)):
            if not disk.stored:
                raise BrokenInvariant(f"node {node.number} sent a greeting before storing its id")
        elif isinstance(message, VoteRequest) and (disk.hard.current_term, disk.hard.voted_for) != (
            message.term,
            node.node_id,
        ):
            raise BrokenInvariant(f"node {node.number} asked for votes in term {message.term} before storing its own")

    def _check_ack(self, node: SimulatedNode, ack: AppendEntriesAck) -> None:
        disk = node.disk
        if disk.hard.current_term < ack.term:
            raise BrokenInvariant(f"node {node.number} answered in term {ack.term} before storing that term")
        if not ack.success:
            return
        if ack.index > disk.last_index:
            raise BrokenInvariant(
                f"node {node.number} acknowledged entry {ack.index}, but has stored only {disk.last_index}"
            )
        truth = self.cluster_truth_of(node)
        leader = self._node_of(truth.leaders.get(ack.term, "")) if truth is not None else None
        if leader is None or leader.member is None or leader.member.raft.current_term != ack.term:
            return
        log = leader.member.raft.log
        if leader.member.raft.leadership is None or not log.boundary_index < ack.index:
            return
        term = disk.term_at(ack.index)
        if term is None:
            return
        if ack.index > log.last_index or log.term_at(ack.index) != term:
            raise BrokenInvariant(
                f"node {node.number} acknowledged entry {ack.index}, but the leader has another entry there"
            )
