"""This node's proposals of cluster entries, such as SLOT_CHANGE or ADD_VOTER (PROTOCOL 6.2).

Unlike a command, a cluster entry has no identity: only its bytes tell it from another one. So the entry of a caller is
sent again only if no earlier copy can take effect beside the new one.
"""

import math
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from raftfast.core.calls.capacity import free_capacity, take_capacity
from raftfast.core.calls.proposals import Proposals
from raftfast.core.context import Context
from raftfast.core.metadata.entries import NodeInfo, parse_entry
from raftfast.core.metadata.state import VerdictKind
from raftfast.errors import Conflict, Dropped, EntryError, Expired, Rejected, UnknownOutcome
from raftfast.messages import Module, Propose, Reject

from .links import LinkInfo, Links

GUARDED = int.from_bytes(b"raftonce")
"""The id of the MODULE message that carries a `Guarded` entry."""

_GUARDED_FORM = re.compile(rb"(\d{1,20}) (\d{1,20}) (.*)")

ChangeCallback = Callable[[Exception | None], object]
"""Gets the outcome of an entry: None after a success, or the error."""


class Basis(NamedTuple):
    """The term and the index that a caller had applied when it began to prepare its entry. The guard has them."""

    term: int
    since: int


class Guarded(NamedTuple):
    """An entry that only the leader of `term` may append, and only if its log has no equal one after `since`."""

    term: int
    since: int
    entry: bytes

    def encode(self) -> Module:
        """Returns the message. Valkey skips it."""
        return Module(GUARDED, 0, b"%d %d %b" % self)

    @classmethod
    def decode(cls, message: Module) -> Guarded | None:
        """Returns the content of a message, or None if it is not a cluster entry as a member would write it."""
        found = _GUARDED_FORM.fullmatch(message.data)
        try:
            if found is None or message.type != 0 or parse_entry(found[3]).encode() != found[3]:
                return None
        except EntryError:
            return None
        return cls(int(found[1]), int(found[2]), found[3])


@dataclass(slots=True, eq=False)
class _PendingChange:
    """One pending entry.

    - `callers` wait for it. If there are none, the node itself wants it.
    - `send_by` is the time after which no copy may leave.
    - `basis` is set if what happens in the log after it may make the entry wrong.
    - `copies_flag` marks a NODE_INFO that must not change the flag of its node.
    - `leader_term` is the term to which it is limited, or None.
    - `term` and `link` say where the last copy went. `link` is None for this node's own log.
    - `copies` counts the copies that a leader may have appended.
    """

    entry: bytes
    deadline: float
    callers: list[ChangeCallback] = field(default_factory=list)
    send_by: float = math.inf
    basis: Basis | None = None
    copies_flag: bool = False
    leader_term: int | None = None
    term: int = 0
    link: int | None = None
    copies: int = 0


class PendingChanges:
    """The cluster entries that this node has proposed, until their outcome is known.

    Invariants:
    1. equal entries are one proposal, and its callers get the same answer, once;
    2. each proposal counts as one command in the limits of `Proposals`.
    """

    def __init__(self, context: Context, links: Links, proposals: Proposals) -> None:
        self._context = context
        self._links = links
        self._proposals = proposals
        self._open: dict[bytes, _PendingChange] = {}
        self._unsent: list[_PendingChange] = []
        self._route: tuple[int, int | None, bool] | None = None
        """The term, the link, and whether an entry of that term was applied, when entries last left."""
        self._unchanged: dict[_PendingChange, int] = {}
        """Entries that held at an index of the leader's log. They succeed when that index is applied here."""

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, entry: bytes) -> bool:
        return entry in self._open

    @property
    def has_unsent(self) -> bool:
        """Whether an entry was added since entries last left."""
        return bool(self._unsent)

    # ------------------------------------------------------------------ new proposals

    def add(
        self, entry: bytes, done: ChangeCallback, now: float, send_by: float = math.inf, basis: Basis | None = None
    ) -> None:
        """Adds the entry of a caller. It takes effect at most once, and no copy leaves after `send_by`.

        With a `basis`, the leader checks the entry against all that it has appended since, and `done` gets a Conflict
        if another term begins first.
        """
        change = self._add(entry, now)
        change.callers.append(done)
        change.send_by = min(change.send_by, send_by)
        if basis is not None:
            change.basis = min(change.basis or basis, basis)

    def add_wanted(self, entry: bytes, now: float) -> None:
        """Adds an entry that the node itself wants. It may be appended twice."""
        self._add(entry, now)

    def add_for_term(self, entry: bytes, now: float) -> None:
        """Adds an entry that follows from the view of this term's leader.

        It is dropped when the next leadership begins, because the cluster may have recovered since.
        """
        if entry not in self._open:
            self._add(entry, now).leader_term = self._context.raft.current_term

    def _add(self, entry: bytes, now: float) -> _PendingChange:
        change = self._open.get(entry)
        if change is None:
            change = self._open[entry] = _PendingChange(entry, now + self._context.config.proposal_timeout)
            self._unsent.append(change)
            take_capacity(self._proposals.intake, 1, len(entry))
        return change

    @property
    def may_mark(self) -> bool:
        """Whether `add_marker` may be called: no NODE_INFO of this node is under way.

        Otherwise that one could be mistaken for the marker, or be undone by it.
        """
        context = self._context
        raft = context.raft
        prefix = b"NODE_INFO " + context.node_id.encode()
        unapplied = raft.log.cluster_lines(raft.last_applied + 1, raft.log.last_index + 1)
        lines = chain(self._open, (line for _, line in unapplied))
        return context.node_id in context.state.nodes and not any(prefix in line for line in lines)

    def add_marker(self, done: ChangeCallback, now: float) -> None:
        """Adds a NODE_INFO of this node that changes nothing, and that every leader accepts (PROTOCOL 6.2).

        Once it is applied here, so is everything that the leader had appended before this call.
        """
        context = self._context
        flag = context.state.nodes[context.node_id].nofailover
        self.add_address(NodeInfo(context.node_id, context.identity.info_text, flag), now, done)
        context.orders.busy = True

    def add_address(self, entry: NodeInfo, now: float, done: ChangeCallback = lambda error: None) -> None:
        """Adds a NODE_INFO that copies its flag from the applied state. It is dropped if that flag changes first."""
        if entry.encode() not in self._open:
            self.add(entry.encode(), done, now)
            self._open[entry.encode()].copies_flag = True

    # ------------------------------------------------------------------ sending

    def since(self, entry: bytes) -> int:
        """Returns the index after which a leader must look for entries that this one does not allow for."""
        change = self._open.get(entry)
        return self._context.raft.last_applied if change is None or change.basis is None else change.basis.since

    def take_own(self, now: float) -> list[bytes]:
        """Returns the entries that this node must append now, because it leads."""
        due = self._take_due(None, now)
        for change in due:
            self._sent(change, None)
        return [change.entry for change in due]

    def forward(self, info: LinkInfo, now: float) -> None:
        raft = self._context.raft
        for change in self._take_due(info, now):
            is_guarded = bool(change.callers) and not info.is_valkey
            if is_guarded:
                self._links.send(info, Guarded(raft.current_term, self.since(change.entry), change.entry).encode(), now)
            # A leader that knows guards skips the PROPOSE. Any other gets only one in a term. **(stricter)**
            if not change.callers or change.term != raft.current_term:
                self._links.send(info, Propose(change.entry), now)
            self._sent(change, info.link)

    def _sent(self, change: _PendingChange, link: int | None) -> None:
        change.term = self._context.raft.current_term
        change.link = link
        change.copies += 1

    def _take_due(self, info: LinkInfo | None, now: float) -> list[_PendingChange]:
        """Returns the entries of which a copy is due, in the order in which they were added."""
        raft = self._context.raft
        term = raft.current_term
        link = None if info is None else info.link
        # An entry of an older term that is not applied by then never will be.
        has_applied_term = not raft.log.last_index or raft.log.term_at(raft.last_applied) == term
        is_valkey = info is not None and info.is_valkey  # as the only voter, it begins a term without an entry
        route = (term, link, has_applied_term)
        candidates = self._unsent if route == self._route else list(self._open.values())
        self._route = route
        self._unsent = []
        due = []
        for change in candidates:
            if self._open.get(change.entry) is not change or (change.term, change.link) == (term, link):
                continue
            if not change.callers:
                if change.leader_term in (None, term):
                    due.append(change)
                else:
                    self.complete(change.entry, None)
            elif change.term == term:
                if self._may_send(change, now):
                    due.append(change)
            elif has_applied_term or (is_valkey and not change.copies):  # **(stricter)**
                if not self._may_send(change, now):
                    self.complete(change.entry, Dropped("no leader took the change in time"))
                elif change.basis is not None and change.basis.term != term and not is_valkey:
                    # This leader does not know what former ones have appended after the basis.
                    self.complete(change.entry, Conflict("another leader was elected meanwhile"))
                else:
                    due.append(change)
        return due

    def _may_send(self, change: _PendingChange, now: float) -> bool:
        entry = parse_entry(change.entry) if change.copies_flag else None
        if isinstance(entry, NodeInfo):
            node = self._context.state.nodes.get(entry.node_id)
            return node is not None and node.nofailover == entry.nofailover
        return now <= change.send_by

    # ------------------------------------------------------------------ outcomes

    def complete(self, entry: bytes, error: Exception | None) -> None:
        """Ends the proposal of an entry and answers its callers. Ignores entries that are not pending."""
        change = self._open.pop(entry, None)
        if change is None:
            return
        self._unchanged.pop(change, None)
        free_capacity(self._proposals.intake, 1, len(entry))
        for done in change.callers:
            done(error)

    def on_reject(self, message: Reject) -> None:
        """Handles a REJECT from the leader. It has no reason, so the text is taken from our own state if possible."""
        change = self._open.get(message.entry)
        if change is None or not change.copies:
            return
        if message.reason == "transfer":  # the next leader gets the entry
            change.copies -= 1
            return
        state = self._context.state
        entry = parse_entry(message.entry)
        error = Conflict if message.reason == "conflict" else Rejected
        reason = state.check(entry).reason or message.reason
        self.on_refused(message.entry, error(f"the leader refused the proposal: {reason}"))

    def on_refused(self, entry: bytes, error: Rejected) -> None:
        """Handles a refusal by a leader. If there are two copies, the other one may take effect (PROTOCOL 6.4)."""
        change = self._open.get(entry)
        if change is not None and change.copies > 1 and not self._is_outdated(entry):
            self.complete(entry, UnknownOutcome(f"{error}; another copy of the change may take effect"))
        else:
            self.complete(entry, error)

    def _is_outdated(self, raw: bytes) -> bool:
        """Returns whether the applied state has a newer epoch than the entry. Then no copy can take effect."""
        state = self._context.state
        entry = parse_entry(raw)
        return VerdictKind.CONFLICT in (state.check(entry).kind, state.check_epochs(entry).kind)

    def on_unchanged(self, entry: bytes, index: int) -> None:
        if entry in self._open:
            self._unchanged[self._open[entry]] = index

    def complete_unchanged(self) -> None:
        for change, index in list(self._unchanged.items()):
            if index <= self._context.raft.last_applied:
                self.complete(change.entry, None)

    def on_snapshot(self) -> None:
        """Handles an installed snapshot, which may hide an entry that was sent (PROTOCOL 7)."""
        for change in [change for change in self._open.values() if change.copies]:
            if change.callers:
                self.complete(change.entry, UnknownOutcome("a snapshot has replaced the entries that show the outcome"))
            elif self._context.state.check(parse_entry(change.entry)).kind is VerdictKind.HOLDS:
                self.complete(change.entry, None)
            else:
                change.term = 0
                self._route = None

    def expire(self, now: float) -> None:
        """Gives up entries that are too old. Their outcome is unknown, unless they were never sent."""
        for change in [change for change in self._open.values() if change.deadline <= now]:
            if change.copies:
                self.complete(change.entry, Expired("the proposal was not decided in time"))
            else:
                self.complete(change.entry, Dropped("no leader was found in time; the change was never sent"))
        self._unsent = [change for change in self._unsent if self._open.get(change.entry) is change]

    def fail_all(self, error: Callable[[bool], Exception]) -> None:
        """Fails everything, because the node is closed or reset. `error(sent)` creates the error for one entry."""
        for change in list(self._open.values()):
            self.complete(change.entry, error(change.copies > 0))
        self._unsent = []
