"""A member whose state may be wrong, and its leader's side of that (PROTOCOL 14.2).

A member in doubt stores entries and votes, so it costs no quorum. But it applies and serves nothing. The doubt ends
with a snapshot from the leader, or in one of the cases in which the member may go on with its own state.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from raftfast.core.consensus import ProgressState
from raftfast.core.consensus.leading import Leadership
from raftfast.core.context import Context
from raftfast.core.metadata.entries import NodeFail, NodeRecover
from raftfast.core.replication.links import LinkInfo, Links
from raftfast.core.snapshots.outgoing import OutgoingSnapshots
from raftfast.messages import Module

DOUBT = int.from_bytes(b"raftmend")
"""The id of the MODULE messages. Their type is a `Need`, and their data the sender's last applied index."""

_PATIENCE = 4
"""Node timeouts for which a request holds, and for which an outvoted member may hold up its cluster."""

_MAX_DIGITS = 20


class Cause(Enum):
    """Why a member is in doubt."""

    VERDICT = auto()
    """A comparison has overruled its state."""
    CODE = auto()
    """It has started with other commands than its last run."""


class Need(IntEnum):
    """The need of a member in doubt. It sends this to its leader at each heartbeat, and once after the doubt ends."""

    NOTHING = 0
    TIME = 1
    """It is outvoted, and still saves its state."""
    REPAIR = 2
    """It is outvoted, and has saved its state."""
    SNAPSHOT = 3
    """Its commands have changed, and it may have answered their calls after its state."""
    PERMISSION = 4
    """Its commands have changed, but it has answered none of their calls after its state."""


_GO_ON = Module(DOUBT, 5, b"0")
"""The leader's permission."""

_NOTICE = 6
"""The type of the message in which a member tells the others its `Doubt.edited_until`."""

_FORGETS = Module(DOUBT, 7, b"0")
"""Tells the leader that an operator is about to forget a voter."""


class _Request(NamedTuple):
    need: Need
    applied: int
    least_index: int
    """The oldest snapshot that would do. After an older one, the member would apply answered calls."""
    heard_at: float


class Doubt:
    """Leads this member out of its doubt, and helps the others while it leads. `Raft.doubt` has the reason."""

    def __init__(self, context: Context, links: Links, snapshots: OutgoingSnapshots) -> None:
        self._context = context
        self._raft = context.raft
        self._links = links
        self._snapshots = snapshots
        self.need = Need.NOTHING
        self.code_since = 0
        """Up to this index, the state has come from other commands than the present ones."""
        self.confirmed_at = 0
        """Up to this index, a replay gives a state that a comparison has confirmed (PROTOCOL 14.4)."""
        self.edited_until: Callable[[], int] = int
        """Returns a member's `FeedOffer.edited_until`."""
        self._sent_notice = 0
        self._notices: dict[LinkInfo, int] = {}
        """The `edited_until` of other members, by their link."""
        self._ended_notice = 0
        """The same for the links that have ended, or a client's present member."""
        self.on_notice: Callable[[], None] = lambda: None
        """Is called when `backers_edited_until` may have changed."""
        self.absent_voters: Callable[[], Mapping[str, int]] = dict
        """Is `CodeInForce.absent`."""
        self.awaited_voters: list[str] = []
        """The voters for lack of whose state this leader's last comparison has no verdict."""
        self._given_up: set[tuple[str, int, int]] = set()
        """The awaited voters whose state a snapshot may replace, each with the term and the first unconfirmed entry."""
        self.has_seen_difference: Callable[[], bool] = bool
        """Returns whether the log says that an edit has changed what a command does."""
        self.start_waits_for = ""
        """Why a process that has started with other code than that in force is not ready yet. Otherwise empty."""
        self.differs_since = math.inf
        """When a verdict first showed that this member differs. Infinite if the last one did not."""
        self.backup = ""
        """The file with the state that the last repair has replaced."""
        self.on_code_accepted: Callable[[], None] = lambda: None
        """Called when a doubt about changed commands has ended, before they apply an entry."""
        self._cause = Cause.VERDICT
        self._has_changed_calls: Callable[[int], bool] = lambda term: False
        """See `begin_for_code`."""
        self._searched_in = 0
        self._progress = (0, 0.0)
        """The leader's commit index, and since when the quorum may have waited for this member to raise it."""
        self._requests: dict[str, _Request] = {}
        self._requests_term = 0
        context.may_know_better = self.may_know_better
        context.relies_on_voters = lambda: self.edited_until() > self._raft.last_applied

    # ------------------------------------------------------------------ beginning and end

    def begin_for_code(self, reason: str, need: Need, has_changed_calls: Callable[[int], bool]) -> None:
        """`has_changed_calls` tells whether the terms below its argument have unapplied calls of changed commands."""
        self._begin(Cause.CODE, reason, need)
        self._has_changed_calls = has_changed_calls

    def begin_for_verdict(self, reason: str) -> None:
        """Stops serving. The member gets no snapshot before `on_saved`."""
        self._begin(Cause.VERDICT, reason, Need.TIME)
        self.differs_since = self._context.now
        self._snapshots.reset()

    def _begin(self, cause: Cause, reason: str, need: Need) -> None:
        self._cause = cause
        self._raft.doubt = reason
        self._progress = (0, self._context.now)
        self._tell(need)

    def on_saved(self, path: str) -> None:
        """Lets a snapshot replace the outvoted state, which is in this file now."""
        self.backup = path
        self._tell(Need.REPAIR)

    def on_reloaded(self, path: str) -> None:
        """Ends the doubt, because the only voter has replaced its outvoted state, which is in this file now."""
        self.backup = path
        self.differs_since = math.inf
        self._context.count("states_repaired")
        self.end()

    def on_installed(self) -> None:
        """Ends the doubt, if there is one, because a snapshot has replaced the state."""
        self.differs_since = math.inf
        self.confirmed_at = 0
        if self._raft.doubt:
            self.end()
            if self._cause is Cause.VERDICT:
                self._context.count("states_repaired")
                self._context.log("this member is repaired: it has installed the state of its leader")

    def end(self) -> None:
        """Goes on with the present state."""
        self._raft.doubt = ""
        if self._cause is Cause.CODE:
            self.code_since = self._raft.last_applied
            self.on_code_accepted()
        self._tell(Need.NOTHING)

    def _tell(self, need: Need) -> None:
        self.need = need
        # Only the leader's own link has heartbeats, which would show that it has broken in silence.
        if (info := self._links.inbound.get(self._raft.leader_id or "")) is not None:
            self._links.send(info, Module(DOUBT, int(need), b"%d" % self._raft.last_applied), self._context.now)

    # ------------------------------------------------------------------ in doubt

    def tick(self, now: float) -> None:
        """Call it at each heartbeat while the member is in doubt."""
        raft = self._raft
        if raft.leadership is not None:
            self._lead(raft.leadership, now)
            return
        self._tell(self.need)
        if raft.leader_commit != self._progress[0] or not raft.left_out or self._context.installing:
            self._progress = (raft.leader_commit, now)
        elif self._cause is Cause.VERDICT and self._is_over(self._progress[1], now):
            self._give_in("its log is full, and the quorum needs it")

    def _lead(self, leadership: Leadership, now: float) -> None:
        raft = self._raft
        if self._cause is Cause.VERDICT:
            is_reloading = self.need is Need.TIME and len(raft.voters) == 1
            if not is_reloading and self._is_over(max(leadership.elected_at, self.differs_since), now):
                self._give_in("no other voter can lead")
        elif self._searched_in != raft.current_term:  # a leader has all committed entries
            self._searched_in = raft.current_term
            if not self._has_changed_calls(raft.current_term):
                self.end()
        if (
            raft.doubt
            and raft.accepts_proposals
            and now > leadership.elected_at + self._context.config.node_timeout / 2
        ):
            self._find_successor(leadership, now)

    def _find_successor(self, leadership: Leadership, now: float) -> None:
        """Hands over to a voter with a better state. Goes on if no voter can have answered a call after this state."""
        raft = self._raft
        requests = self._open_requests(now)
        own = raft.last_applied if self.need is Need.PERMISSION else -1
        answered: dict[str, float] = {}  # the index up to which each voter may have answered calls
        better = []
        for voter in sorted(raft.voters - {self._context.node_id}):
            request = requests.get(voter)
            is_live = raft.may_lead_next(voter)
            if is_live and leadership.peers[voter].state is ProgressState.SNAPSHOT:
                continue  # its log ends before this member's state
            if self.is_down_since(voter, raft.last_applied):
                continue
            answered[voter] = math.inf if request is None or request.need is Need.SNAPSHOT else request.applied
            if is_live and (request is None or (request.need is Need.PERMISSION and request.applied > own)):
                better.append(voter)
        if own >= max(answered.values(), default=0):
            self.end()
        elif better:
            raft.transfer_to(max(better, key=answered.__getitem__), now)

    def _is_over(self, since: float, now: float) -> bool:
        return now > since + _PATIENCE * self._context.config.node_timeout

    def _give_in(self, why: str) -> None:
        self._context.report(f"this member goes on with a state that was outvoted, because {why}")
        self.end()

    # ------------------------------------------------------------------ edits (PROTOCOL 14.4)

    def backers_edited_until(self) -> int:
        """Returns the `edited_until` of a client's member, or the highest of a learner's voters. 0 on a voter."""
        voters = self._raft.voters
        if self._context.node_id in voters:
            return 0
        return max([self._ended_notice, *(until for info, until in self._notices.items() if info.node_id in voters)])

    def others_edited_until(self) -> int:
        """Returns the highest `edited_until` of the members that may have sent this process a snapshot."""
        return max([self._ended_notice, *self._notices.values()])

    def on_edited_until(self, index: int) -> None:
        """Takes the `edited_until` of a client's member."""
        if index != self._ended_notice:
            self._ended_notice = index
            self.on_notice()

    def send_notice(self) -> bool:
        """Tells the other members if `edited_until` has changed. Returns whether it has."""
        former, self._sent_notice = self._sent_notice, self.edited_until()
        for info in self._links.outbound.values() if former != self._sent_notice else ():
            self._send_notice(info, self._sent_notice)
        return former != self._sent_notice

    def on_link_up(self, info: LinkInfo) -> None:
        """Call it before this member sends entries on its own link."""
        if until := self.edited_until():
            self._send_notice(info, until)
            self._sent_notice = until if until == self._sent_notice else -1  # the other links have another one

    def _send_notice(self, info: LinkInfo, until: int) -> None:
        if not info.is_valkey:
            self._links.send(info, Module(DOUBT, _NOTICE, b"%d" % until), self._context.now)

    def on_link_lost(self, info: LinkInfo) -> None:
        if until := self._notices.pop(info, 0):
            self._ended_notice = max(self._ended_notice, min(until, self._raft.commit_index))

    def may_have_answered(self, voter: str, index: int) -> bool:
        """Returns whether a voter may have answered calls from this entry on, without asking another one."""
        return voter in self._raft.voters and not 0 < self.absent_voters().get(voter, 0) < index

    def is_down_since(self, voter: str, index: int) -> bool:
        """Returns whether a voter is silent, and the log has marked it as failed from this applied entry on."""
        raft = self._raft
        node = self._context.state.nodes.get(voter)
        if node is None or not node.failed or raft.may_lead_next(voter):
            return False
        marks = NodeFail(voter).encode(), NodeRecover(voter).encode()
        unapplied = raft.log.cluster_lines(raft.last_applied + 1, raft.log.last_index + 1)
        has_later_mark = any(line.partition(b" ")[2].startswith(marks) for _, line in unapplied)
        return self._context.failed_since.get(voter, math.inf) <= index and not has_later_mark

    def may_know_better(self, voter: str) -> bool:
        """Returns whether a voter may have answered a call that an edit has given another effect on this member."""
        first = self._context.sessions.unconfirmed[0]
        return first > 0 and self.may_have_answered(voter, first)

    def may_replace(self, peers: Sequence[str]) -> Sequence[str]:
        """Returns those of these lagging members that may get a snapshot, which replaces their state."""
        leadership = self._raft.leadership
        first = self._context.sessions.unconfirmed[0]
        if leadership is None or not 0 < first <= self._raft.log.boundary_index:
            return peers
        return [
            it
            for it in peers
            if leadership.peers[it].next_index <= first
            or not self.may_know_better(it)
            or (it, self._raft.current_term, first) in self._given_up
        ]

    def before_forget(self, node_id: str, now: float) -> None:
        """Call it when an operator asks to forget a member, before anything that needs a commit."""
        raft = self._raft
        if node_id not in raft.voters or node_id == self._context.node_id:
            return
        if raft.leadership is not None:
            self._give_up_states(raft.leadership, now)
        elif (info := self._links.inbound.get(raft.leader_id or "")) is not None and not info.is_valkey:
            self._links.send(info, _FORGETS, now)

    def _give_up_states(self, leadership: Leadership, now: float) -> None:
        """Lets the awaited voters that lack trimmed entries have a snapshot, if no removal can commit without them."""
        raft = self._raft
        live = {voter for voter in raft.voters & leadership.peers.keys() if raft.may_lead_next(voter)}
        awaited = live.intersection(self.awaited_voters)
        stuck = {voter for voter in awaited if leadership.peers[voter].state is ProgressState.SNAPSHOT}
        live |= raft.voters & {self._context.node_id}  # a leader whose own removal is pending has no vote
        if 2 * len(live - stuck) <= len(raft.voters) < 2 * len(live):
            first = self._context.sessions.unconfirmed[0]
            self._given_up = {(voter, raft.current_term, first) for voter in stuck}

    # ------------------------------------------------------------------ the leader's side

    def on_message(self, info: LinkInfo, message: Module) -> None:
        raft = self._raft
        peer = info.node_id or ""
        if message == _GO_ON:
            if peer == raft.leader_id and raft.doubt and self.need is Need.PERMISSION:
                self.end()
        elif message == _FORGETS:
            if raft.leadership is not None and peer in raft.leadership.peers:
                self._give_up_states(raft.leadership, self._context.now)
        elif message.type not in (*Need, _NOTICE) or not (message.data.isdigit() and len(message.data) < _MAX_DIGITS):
            self._context.count("messages_ignored_module")
        elif message.type == _NOTICE:
            self._notices[info] = int(message.data)
            self.on_notice()
        elif raft.leadership is not None and peer in raft.leadership.peers:
            self._on_request(raft.leadership, peer, Need(message.type), int(message.data))

    def _on_request(self, leadership: Leadership, peer: str, need: Need, applied: int) -> None:
        raft = self._raft
        now = self._context.now
        earlier = self._open_requests(now).pop(peer, None)
        is_no_better = applied >= self.code_since or self._context.sessions.unconfirmed[0]
        if need is Need.PERMISSION and not raft.doubt and is_no_better:
            self._links.send_to(peer, _GO_ON, now)  # it has only missed a part of the deploy, and will be compared
        elif need is not Need.NOTHING:
            least = max(applied + 1, raft.commit_index, leadership.first_index)
            if earlier is not None and earlier.applied == applied:
                least = earlier.least_index
            self._requests[peer] = _Request(need, applied, least, now)
            if least == raft.log.last_index + 1 and raft.accepts_proposals and not raft.doubt:
                raft.propose([b"NOOP"], now)  # an install must move forward

    def _open_requests(self, now: float) -> dict[str, _Request]:
        leadership = self._raft.leadership
        peers = leadership.peers if leadership is not None and self._requests_term == self._raft.current_term else ()
        self._requests_term = self._raft.current_term
        requests = self._requests.items()
        self._requests = {peer: it for peer, it in requests if peer in peers and not self._is_over(it.heard_at, now)}
        return self._requests

    def has_requests(self, now: float) -> bool:
        """Returns whether this leader knows of another member in doubt."""
        return bool(self._open_requests(now))

    def wanted_snapshots(self, now: float) -> dict[str, int]:
        """Returns the least index of the snapshot for each member in doubt that can get one now."""
        if not self._requests:
            return {}
        applied = self._raft.last_applied
        requests = sorted(self._open_requests(now).items())
        if first := self._context.sessions.unconfirmed[0]:
            # The folder of a restarted voter may be the only one with the calls that this state has got wrong.
            requests = [
                (peer, it)
                for peer, it in requests
                if it.need < Need.SNAPSHOT or it.least_index < first or not self.may_know_better(peer)
            ]
        return {peer: it.least_index for peer, it in requests if it.need is not Need.TIME and it.least_index <= applied}

    def withholds_snapshots(self, now: float) -> bool:
        """Returns whether this leader must not spread its state. If it can't hand over, the cluster needs that."""
        leadership = self._raft.leadership
        if leadership is None or self._raft.doubt:
            return bool(self._raft.doubt)
        if self.differs_since == math.inf:
            return False
        return not self._is_over(max(leadership.elected_at, self.differs_since), now)
