"""This node's commands: each proposal gets an identity, is sent, is sent again if necessary, and is answered.

Commands enter through `intake`, which joins them into batches. Here a batch is one proposal, and so is a command of a
user's session. Work per command is done in `hot/batch`, never in this file. Cluster entries are in `cluster_changes`.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from functools import cache
from typing import Any

from raftfast.config import Config
from raftfast.core.metadata.session_table import CLOSING, Duplicate, EntryStatus
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.orders import Answer
from raftfast.errors import Busy, Dropped, Expired, RaftError, Rejected, StorageError, UnknownOutcome
from raftfast.hot import batch as hot_batch
from raftfast.messages import Reject

from .pending import ClientSession, PendingProposals, Proposal

__all__ = ["NO_SPACE", "ClientSession", "Proposal", "Proposals", "SessionOver"]

_MAX_ENTRY_BYTES = (1 << 20) - 128
"""The maximum size of one entry's commands, unless it has only one: an entry cannot be split."""

NO_SPACE = "the leader refused the proposal: its disk is nearly full, or those of too many voters are"
"""The text of the error after a REJECT with the reason `full`."""


class SessionOver(UnknownOutcome):
    """The session of a command is closed for good. No copy that this proposal has sent was or will be applied."""


class Proposals:
    """All outstanding commands of this node.

    Invariants:
    1. open proposals in `unsent` are outstanding, in the order in which they are sent;
    2. `intake` counts the commands and bytes of everything outstanding, including its own batches and `changes`;
    3. entries are sent in the order of the calls.
    """

    def __init__(
        self,
        config: Config,
        new_id: Callable[[], str],
        answer: Callable[[Answer], object],
        refuse: Callable[[], None],
    ) -> None:
        """`answer` is called once for each token. `refuse` raises an error while commands are not accepted."""
        self._config = config
        self._new_id = new_id
        self._answer = answer
        self._refuse = refuse
        self.low_disk_reason = ""
        """Why this node's own disk is short of space; empty if there is enough."""
        self.is_disk_full = False
        """Whether most of its reserve is used up too."""
        self.refusal = ""
        """Why this node, as the leader, refuses commands for lack of disk space; empty if it does not."""
        self.count_refusal: Callable[[], None] = lambda: None
        self._apart_until = 0.0
        """Until when calls get entries of their own, because a leader had no space for one. 0 once that is over."""
        self.now = 0.0
        """The time at which entries were last applied."""
        self.waiting: OrderedDict[Any, tuple[int, int, Callable[[float], object]]] = OrderedDict()
        """Callers that wait for room."""
        self._sent_in = (0, "")
        self._batches: deque[hot_batch.Batch] = deque()
        self.unsent: list[Proposal] = []
        self.intake = hot_batch.Intake(
            self._check_submit,
            config.max_pending,
            config.max_pending_bytes,
            min(_MAX_ENTRY_BYTES, config.max_append_bytes - 128),
        )
        self.intake.is_held = True
        self.pending = PendingProposals(self.intake, answer, config.session_window, lambda: config.proposal_timeout)

    @property
    def has_unsent(self) -> bool:
        return bool(self.unsent or self._batches) or len(self.intake) > 0

    @property
    def has_backlog(self) -> bool:
        """Whether something older than the newest commands is waiting to be sent."""
        return bool(self.unsent or self._batches or self.waiting)

    # ------------------------------------------------------------------ the path of a batch of commands

    def take_unsent(self, term: int, now: float) -> list[bytes]:
        """Returns the entries to send now, in `term`. Their size is limited, so that a turn stays short."""
        self._pack(now, _MAX_ENTRY_BYTES)
        leaving = self.unsent
        self.unsent = []
        entries = []
        nbytes = 0
        for at, proposal in enumerate(leaving):
            if nbytes > _MAX_ENTRY_BYTES:
                self.unsent = leaving[at:]
                break
            if proposal.is_open:
                proposal.sent_term = term
                proposal.sent_count += 1
                entries.append(proposal.entry)
                nbytes += len(proposal.entry)
        return entries

    def _pack(self, now: float, max_bytes: float = float("inf")) -> None:
        """Turns the batches into proposals, which freezes their bytes.

        It stops after `max_bytes`, because each batch is copied and a turn should stay short.
        """
        self._batches += self.intake.take_batches()
        while self._batches and max_bytes > 0:
            batch = self._batches.popleft()
            max_bytes -= batch.nbytes
            self._append(self._client(now).propose(batch, now, now + self._config.proposal_timeout))

    def _client(self, now: float) -> ClientSession:
        """Returns a client of this process with room for one more entry, and opens a new one if necessary."""
        for client in self.pending.clients:
            if client.has_window(self._config.session_window):
                return client
        client = ClientSession(self._new_id())
        self.pending.clients.append(client)
        opening = self._opening(client, None, now)
        opening.client = client
        self._count_and_append(opening)
        return client

    def _opening(self, client: ClientSession, token: Any, now: float) -> Proposal:
        return self._single_proposal(client.key(0), b"APP " + client.key(0), token, now)

    def _single_proposal(self, key: bytes, entry: bytes, token: Any, now: float) -> Proposal:
        """Returns a proposal that is not a batch and counts as one command."""
        return Proposal(key, entry, token, now + self._config.proposal_timeout)

    def _append(self, proposal: Proposal) -> None:
        self.pending.add(proposal)
        self.unsent.append(proposal)

    def complete(self, key: bytes, result: Any, error: Exception | None) -> None:
        """Finishes the oldest proposal under `key`. Ignores keys of other nodes."""
        if error is None:
            self.pending.succeed(key, result, self.now)
        else:
            for proposal in self.pending.with_key(key)[:1]:
                self._fail(proposal, error)

    def _fail(self, proposal: Proposal, error: Exception) -> None:
        self.pending.end(proposal)
        self.pending.disruptions += 1
        clients = self.pending.clients
        if proposal.client in clients and (isinstance(error, UnknownOutcome) or not proposal.sequence):
            clients.remove(proposal.client)  # the session may not be open, or was closed
        if proposal.token is not None:
            self._answer((proposal.token, None, error))

    # ------------------------------------------------------------------ room

    def refuse_for_space(self, why: str) -> None:
        """Sets `refusal`."""
        self.refusal = why
        self.intake.is_held = True

    @property
    def keeps_calls_apart(self) -> bool:
        """Whether each call gets an entry of its own.

        A leader that lacks space refuses an entry as a whole. So a renewal of a lock must not share one with a write.
        """
        return bool(self.refusal or self._apart_until)

    def _check_submit(self, count: int, nbytes: int) -> None:
        """Does `_check_admission` for `intake.submit`, whose caller learns at once that this leader has no space."""
        self._check_admission(count, nbytes)
        if self.refusal:
            self.count_refusal()
            raise StorageError(self.refusal)

    def _check_admission(self, count: int, nbytes: int) -> None:
        """Accepts the given number of commands and bytes, or raises the error that refuses them."""
        self._refuse()
        if self.waiting:
            raise Busy(f"{len(self.waiting)} callers are already waiting for room")
        self.check_capacity(count, nbytes)
        self.intake.is_held = self.keeps_calls_apart
        self._begin_call()

    def _begin_call(self) -> None:
        if self.keeps_calls_apart:
            self._batches += self.intake.take_batches()

    def check_capacity(self, count: int, nbytes: int) -> None:
        """Raises Busy if this many more commands and bytes would exceed the limits."""
        intake = self.intake
        if intake.count and count > intake.max_count - intake.count:
            raise Busy(f"{intake.count} proposals are pending")
        if intake.count and nbytes > intake.max_bytes - intake.nbytes:
            raise Busy(f"{intake.nbytes} bytes of proposals are pending")

    def admit(
        self, token: Any, count: int, nbytes: int, add: Callable[[float], object], now: float, *, wait: bool
    ) -> None:
        """Calls `add(now)` if there is room for the commands, or later if `wait` is true.

        Waiting callers are served in the order of these calls. A `token` that is done by then is skipped. If commands
        are refused for another reason meanwhile, `token` is answered with that error. Raises the error that refuses
        commands, and Busy if `wait` is false.
        """
        try:
            self._check_admission(count, nbytes)
        except Busy:
            if not wait:
                raise
            self.waiting[token] = (count, nbytes, add)
            self.pending.disruptions += 1
            self.intake.is_held = True  # later callers queue behind those that wait
        else:
            add(now)

    def give_up_waiting(self, token: Any) -> bool:
        """Stops waiting for room. Returns whether `token` was still waiting: then nothing of it was or will be sent."""
        return self.waiting.pop(token, None) is not None

    def admit_waiting(self, now: float) -> bool:
        """Accepts as many waiting callers as there is room for. Returns whether there were any."""
        before = len(self.waiting)
        while self.waiting:
            token, (count, nbytes, add) = next(iter(self.waiting.items()))
            if not token.done():
                try:
                    self._refuse()
                    self.check_capacity(count, nbytes)
                except Busy:
                    break
                except RaftError as error:
                    self._answer((token, None, error))
                else:
                    self._begin_call()
                    add(now)
            del self.waiting[token]
        return len(self.waiting) < before

    def enqueue_despite_low_disk(self, token: Any, command: bytes) -> None:
        """Accepts a command that may use the reserve, after `intake.submit` has refused it with StorageError."""
        self.intake.enqueue(token, (command,), hot_batch.measure(command))

    def enqueue(self, token: Any, commands: list[bytes], size: int, now: float, *, as_list: bool) -> None:
        """Accepts one part of the commands from `intake.cut` when there is room. Raises the error that refuses them,
        except Busy."""
        intake = self.intake
        self.admit(token, len(commands), size, lambda _: intake.enqueue(token, commands, size, as_list), now, wait=True)

    # ------------------------------------------------------------------ new proposals

    def add_session(self, client: ClientSession, sequence: int, command: bytes, token: Any, now: float) -> None:
        """Adds a command of a user's session, or its opening (sequence 0, no bytes), as an entry of its own.

        The same sequence stands for the same command. The caller must make sure that there is room; see `admit`. Raises
        EntryError.
        """
        if sequence:
            batch = hot_batch.Batch()
            batch.add(token, (command,), hot_batch.measure(command))
            key = client.key(sequence)
            self._add(self._single_proposal(key, batch.entry(key), batch, now), now)
        else:
            self._add(self._opening(client, token, now), now)

    def add_forwarded(self, key: bytes, entry: bytes, token: Any, now: float) -> None:
        """Adds a client's entry, which counts as one command. The caller must make sure that there is room."""
        self._add(self._single_proposal(key, entry, token, now), now)

    def close_session(self, client_id: str, now: float) -> None:
        """Adds the entry that closes a session. Needs level 3."""
        key = ClientSession(client_id).key(CLOSING)
        self._add(self._single_proposal(key, b"APP %b -" % key, None, now), now)

    def _add(self, proposal: Proposal, now: float) -> None:
        """Adds a proposal after everything that was accepted earlier."""
        self._pack(now)
        self._count_and_append(proposal)

    def _count_and_append(self, proposal: Proposal) -> None:
        self.intake.count += proposal.count
        self.intake.nbytes += proposal.nbytes
        self._append(proposal)

    # ------------------------------------------------------------------ sending again

    def on_leader(self, term: int, leader_id: str) -> None:
        """Notes the current leader. Proposals that were last sent in an older term are sent again (PROTOCOL 6.2)."""
        if (term, leader_id) == self._sent_in:
            return
        newer = term > self._sent_in[0]
        self._sent_in = (term, leader_id)
        if newer:
            self.unsent = [proposal for proposal in self.pending if proposal.sent_term < term]

    def send_all_again(self) -> None:
        """Sends everything outstanding again, in order, because the link on which it left is gone."""
        self.unsent = list(self.pending)

    def on_session_over(self, key: bytes) -> None:
        """Handles an entry that had no effect, because its session is closed for good (PROTOCOL 6.3).

        This node has seen each earlier entry, so no open proposal of that session was applied. Those of its own
        sessions are proposed again in a new one, in their order.
        """
        for proposal in self.pending.with_key(key)[:1]:
            closed = proposal.client
            if closed is None:
                self._fail(proposal, SessionOver("the session was closed meanwhile"))
                return
            if closed in self.pending.clients:
                self.pending.clients.remove(closed)
            for old in [each for each in self.pending if each.client is closed]:
                self.pending.end(old)
                if old.sequence:
                    self._count_and_append(_in_other_session(old, self._client(self.now)))

    def take_over(self, former: Proposals, now: float) -> None:
        """Continues the proposals of the client that this process was, in their sessions."""
        for token, (_, _, add) in former.waiting.items():
            if not token.done():
                add(now)
        former.waiting.clear()
        former._pack(now)
        self.pending.clients = former.pending.clients
        self.pending.disruptions += former.pending.disruptions + 1
        for proposal in former.pending:
            self._count_and_append(proposal)

    # ------------------------------------------------------------------ outcomes

    def on_reject(self, message: Reject) -> None:
        """Handles a REJECT of commands. After `transfer` the proposal stays, because the next leader gets it."""
        if message.reason == "full":
            for proposal in self.pending.with_key(_key_of(message.entry)):
                self._apart_until = max(self._apart_until, proposal.deadline)
                self.intake.is_held = True
            error = (
                StorageError(f"{self.low_disk_reason}, and {NO_SPACE}") if self.low_disk_reason else Rejected(NO_SPACE)
            )
            self.on_refused(message.entry, error)
        elif message.reason != "transfer":
            self.on_refused(message.entry, Rejected(f"the leader refused the proposal: {message.reason}"))

    def outstanding(self) -> list[Proposal]:
        """Returns all outstanding proposals that have an identity, in order."""
        return list(self.pending)

    def on_refused(self, entry: bytes, error: RaftError) -> None:
        """Handles a refusal by a leader. An entry that was sent twice may still be in the log (PROTOCOL 6.4)."""
        key = _key_of(entry)
        if any(proposal.sent_count > 1 for proposal in self.pending.with_key(key)):
            self.complete(
                key, None, UnknownOutcome("the proposal was refused, but an earlier copy may have been applied")
            )
        else:
            self.complete(key, None, error)

    def complete_duplicate(self, key: bytes, known: Duplicate) -> None:
        """Finishes the proposal of `key`, which was already applied, with what is left of its result."""
        for proposal in self.pending.with_key(key)[:1]:
            result = None
            if known.result is not None and isinstance(proposal.token, hot_batch.Batch):  # clients find their own
                result = hot_batch.unpack_results(known.result, proposal.count)
            lost = UnknownOutcome("the command was applied, but its result is no longer kept")
            self.complete(key, result, None if known.kept else lost)

    def settle(self, sessions: Sessions, index: int) -> None:
        """Finishes the proposals that the snapshot at `index` covers (PROTOCOL 7).

        The others are still on their way, and are not sent again (PROTOCOL 6.2).
        """
        for proposal in self.outstanding():
            client_id, _, sequence = proposal.key.partition(b":")
            look = sessions.status_of(client_id.decode(), int(sequence))
            if isinstance(look, Duplicate):
                self.complete_duplicate(proposal.key, look)
            elif proposal.sent_count and sessions.is_closed_for_good(client_id.decode(), index + 1):
                self._fail(proposal, UnknownOutcome("the session was closed meanwhile"))
            elif proposal.sent_count and look is EntryStatus.TOO_OLD:
                self._fail(proposal, UnknownOutcome("the session no longer knows whether the command was applied"))

    def expire(self, now: float) -> None:
        """Gives up proposals that are too old. Their outcome is unknown, unless they were never sent.

        The opening of a session stays while other entries of that session are outstanding, because they have no effect
        without it. This includes the sessions of clients whose entries this node forwards.
        """
        self._pack(now, _MAX_ENTRY_BYTES)
        if now >= self._apart_until:
            self._apart_until = 0.0
        needed_openings = cache(self._needed_openings)  # only computed if there is an opening
        late = []
        for proposal in self.pending:
            if proposal.key.endswith(b":0") and proposal.key in needed_openings():
                continue
            if proposal.deadline > now:
                break
            late.append(proposal)
        for proposal in late:
            if proposal.sent_count:
                self._fail(proposal, Expired("the proposal was not decided in time"))
            else:
                self._fail(proposal, Dropped("no leader was found in time; the command was never sent"))

    def _needed_openings(self) -> set[bytes]:
        """Returns the keys of the openings of all sessions that have other outstanding entries."""
        keys = (proposal.key.partition(b":") for proposal in self.pending)
        return {client_id + b":0" for client_id, _, sequence in keys if sequence != b"0"}

    def fail_all(self, error: Callable[[bool], Exception]) -> None:
        """Fails everything, because the node is closed or reset. `error(sent)` creates the error for one proposal."""
        self.intake.is_held = True
        self._batches += self.intake.take_batches()
        for batch in self._batches:
            self.intake.count -= batch.count
            self.intake.nbytes -= batch.nbytes
            self._answer((batch, None, error(False)))
        self._batches.clear()
        waiting = self.waiting
        self.waiting = OrderedDict()
        for token in waiting:
            self._answer((token, None, error(False)))
        self.unsent = []
        for proposal in list(self.pending):
            self._fail(proposal, error(proposal.sent_count > 0))
        self.pending.clients = []


def _key_of(entry: bytes) -> bytes:
    return entry.partition(b" ")[2].partition(b" ")[0]


def _in_other_session(old: Proposal, client: ClientSession) -> Proposal:
    """Returns a proposal with the same commands and callers in another session."""
    *_, commands = hot_batch.unpack(b"0 " + old.entry) or ([],)
    batch = hot_batch.Batch()
    batch.add((old.token, old.count), commands, old.nbytes)
    return client.propose(batch, old.taken_at, old.deadline)
