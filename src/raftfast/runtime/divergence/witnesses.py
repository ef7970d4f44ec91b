"""Holds the answers of an unconfirmed process until a confirmed member reports the same outcome (PROTOCOL 14.4).

That member is the *witness*. It finds the outcome among its stored results, so it reads no state. If no voter is
confirmed, the one whose state a verdict has chosen reports, and the answer also needs a comparison.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from raftfast.core.calls.pending import HeldAnswer, Proposal
from raftfast.core.member import FeedClient
from raftfast.core.metadata.session_table import Duplicate
from raftfast.errors import UnknownOutcome
from raftfast.hot import batch
from raftfast.messages import Module
from raftfast.runtime.driver import Driver
from raftfast.statemachine import LeveledMachine
from raftfast.version import since

from .digests import hash_of
from .interfaces import Code
from .recent_results import RecentResults, Results
from .unconfirmed import Unconfirmed

OUTCOMES = int.from_bytes(b"raftsame")
"""The id of the MODULE messages. Their data has a line for each entry."""

_QUESTION = 16  # a client takes the lower types for those of its feed
_REPORT = 17

_UNKNOWN = b"?"
"""Stands for an outcome that is not kept, or that counts only with a comparison."""

_AGREED = b"agreed"
"""Ends a report if no result has a field that the agreed program lacks."""

_OF_0_19 = b"other"
"""A member of 0.19 may end a report with this word, where this release sends a hash."""

_OTHER_CODE = "this process runs other code for a command than most voters"
_OTHER_STATE = "has got another state"


class _Question(NamedTuple):
    key: bytes
    at: int
    """The index of the entry, or 0 if the asker does not know it."""
    size: int
    """The number of its commands."""


def _question_about(held: HeldAnswer) -> _Question:
    """A witness may have right results at the index of a snapshot, and yet a wrong one for an earlier entry."""
    return _Question(held.key, 0 if held.is_hearsay else held.index, held.token.count)


class Witnesses:
    """Asks for the outcomes of this process's entries, and reports those of others."""

    def __init__(self, driver: Driver, send: Callable[[int, Module], None], code: Code, own: Unconfirmed) -> None:
        self._driver = driver
        self._member = driver.member
        self._clock = driver.world.clock
        self._send = send
        self._code = code
        self._own = own
        self._held = driver.member.proposals.pending.held_answers
        self.recent = RecentResults(driver.member)
        self.on_held: Callable[[], None] = lambda: None
        self.is_kept: Callable[[int], bool] = lambda index: True
        """`CodeWatch.is_kept`."""
        self._switched_at = 0
        self._unasked: list[_Question] = []
        self._witness = ""
        """The member that has reported last. It alone is asked, until a report is late."""
        self._asked_all_at = -math.inf
        self._waiting: dict[tuple[int, _Question], float] = {}
        """The questions that this member can't answer yet, each after its link, and since when."""
        self._relayed: dict[bytes, tuple[int, float]] = {}
        """The link of each client whose question this member has passed on, and when, by the entry's key."""

    @property
    def needs_comparison(self) -> bool:
        """Whether an answer waits that no witness will confirm."""
        return any(held.needs_state and not self._is_still_right(held) for held in self._held)

    # ------------------------------------------------------------------ the asker

    def hold(self, proposal: Proposal, results: Any) -> bool:
        """Is `PendingProposals.holds`."""
        member = self._member
        index = max(member.applier.entry_index, member.raft.last_applied)
        is_own = type(proposal.token) is batch.Batch and proposal.sequence > 0
        # The sender of a snapshot may have a confirmed state, and yet wrong results.
        is_hearsay = index <= self._own.copied_until and member.doubt.others_edited_until() > member.applier.entry_index
        is_right = self._own.is_right_at(index) and not is_hearsay
        if not is_own or is_right or not self._code.in_force.may_have_calls(proposal.entry):
            return False
        now, is_proven = self._clock(), self._own.is_proven and not is_hearsay
        held = HeldAnswer(proposal.key, proposal.token, results, index, member.sessions, now, is_proven, is_hearsay)
        self._held.append(held)
        self._ask_soon(_question_about(held))
        if member.raft.is_leader and isinstance(member.state_machine, LeveledMachine):
            member.state_machine.announce()  # the witness must learn of the commit
        self.on_held()
        return True

    def _ask_soon(self, question: _Question) -> None:
        self._unasked.append(question)
        if len(self._unasked) == 1:
            self._driver.world.soon(self._ask)

    def _ask(self) -> None:
        questions, self._unasked = self._unasked, []
        self._send_question(b"\n".join(b"%b %d %d" % each for each in questions), self._witness)

    def announce(self) -> None:
        """Tells the witnesses that questions may come, so that they keep their results."""
        self.expect_questions()
        self._send_question(b"", "")

    def _send_question(self, data: bytes, witness: str) -> None:
        member = self._member
        message = Module(OUTCOMES, _QUESTION, data)
        if isinstance(member, FeedClient):
            links = [] if member.upstreams.current is None else [member.upstreams.current.info.link]
        else:
            linked = member.links.outbound
            asked = [witness] if witness in linked else sorted(member.raft.voters & linked.keys())
            links = [linked[each].link for each in asked]
        for link in links:
            self._send(link, message)

    def poll(self, now: float) -> None:
        """Asks again, and gives up. Call it often while answers are held."""
        config = self._member.config
        self.on_confirmed()
        self._end(lambda held: now > held.since + config.proposal_timeout, "no voter has confirmed its answer in time")
        if self._own.has_differed:  # a repair has replaced the state that a comparison could have confirmed
            self._end(lambda held: held.needs_state and held.sessions is not self._member.sessions, _OTHER_STATE)
        late = [held for held in self._held if now > held.since + config.heartbeat_interval]
        if late and now > self._asked_all_at + config.heartbeat_interval:
            self._asked_all_at = now
            self._witness = ""
            for held in late:
                held.needs_state |= now > held.since + config.node_timeout / 3
                self._ask_soon(_question_about(held))

    def _is_still_right(self, held: HeldAnswer) -> bool:
        return held.sessions is self._member.sessions and self._own.is_right_at(held.index)

    def _lacks_only_state(self, held: HeldAnswer) -> bool:
        return held.has_equal_report or held.is_proven

    def _lacks_switch(self, held: HeldAnswer) -> bool:
        return held.awaits_switch and self._switched_at < held.index and not held.has_equal_report

    def on_change(self, *, is_switch: bool) -> None:
        """Ends all proofs if the code in force has other effects: the voters may have applied the entries with it."""
        if is_switch:
            self._switched_at = self._member.applier.entry_index
        if not self._code.in_force.has_same_effects():
            self._end_proofs()

    def on_verdict_of_other_code(self, index: int) -> None:
        """Makes the proofs up to this entry wait for a switch, because the verdict's voter has other code."""
        for held in self._held:
            held.awaits_switch |= held.index <= index

    def _end_proofs(self) -> None:
        for held in self._held:
            held.is_proven = False

    def on_confirmed(self) -> None:
        """Lets the answers go that have lacked only a confirmed state.

        Equal states alone are no proof, because a later call may have erased a difference.
        """
        own = self._own
        may_lack_witness = self._member.state.level < since.WITNESSED_ANSWERS

        def is_confirmed(held: HeldAnswer) -> bool:
            lacks_only_state = self._lacks_only_state(held) and not self._lacks_switch(held)
            if held.sessions is not self._member.sessions:  # a process that lags has installed a snapshot meanwhile
                is_right = held.index <= self._member.raft.last_applied and own.is_right_at(held.index)
                return is_right and lacks_only_state and not own.has_differed
            return own.is_right_at(held.index) and (
                lacks_only_state
                or (held.needs_state and may_lack_witness)
                or own.has_right_results_at(held.index)
                or own.has_history_at(held.index)
            )

        self._end(is_confirmed, None)

    def on_no_witness(self, index: int) -> None:
        """Takes note that no voter has applied the entries up to `index` to a confirmed state."""
        self._witness = ""
        for held in self._held:
            if held.index <= index:
                held.needs_state = True
                self._ask_soon(_question_about(held))

    def on_overruled(self) -> None:
        self._end(lambda held: held.needs_state, _OTHER_STATE)
        self._end_proofs()

    def _end(self, is_chosen: Callable[[HeldAnswer], bool], trouble: str | None) -> None:
        member = self._member
        rest = []
        for held in self._held:
            if not is_chosen(held):
                rest.append(held)
            elif trouble is None:
                member.answer(held.token, held.results, None)
            else:
                member.answer(held.token, None, UnknownOutcome(f"{_OTHER_CODE}, and {trouble}; see docs/updating.md"))
        if len(rest) < len(self._held):
            self._held[:] = rest
            self._driver.world.answer(member.answers)

    def _on_reports(self, node_id: str, lines: Iterable[list[bytes]]) -> None:
        reports = {key: (outcome, as_agreed) for key, outcome, as_agreed in lines}
        self._witness = node_id
        for key in [each for each in reports if each in self._relayed]:
            self._send(self._relayed.pop(key)[0], Module(OUTCOMES, _REPORT, b" ".join((key, *reports[key]))))
        same, other = set(), set()
        for held in self._held:
            if held.key in reports:
                outcome, as_agreed = reports[held.key]
                results = held.results or [None] * held.token.count
                own = self._outcome(results)
                if _UNKNOWN != own == outcome:
                    same.add(held)
                elif own == _UNKNOWN or (outcome == _UNKNOWN and as_agreed in (_AGREED, _OF_0_19)):
                    held.needs_state = True
                elif self._outcome(results, as_agreed=True) in (outcome, as_agreed):
                    held.needs_state = held.has_equal_report = True
                elif self._lacks_only_state(held):
                    held.needs_state = True
                else:
                    other.add(held)
        self._end(same.__contains__, None)
        self._end(other.__contains__, "has got another answer")
        if any(held.needs_state for held in self._held):
            self.on_confirmed()

    def _outcome(self, results: Sequence[Any], *, as_agreed: bool = False) -> bytes:
        """The session table keeps no text of an error, so all failures are equal."""
        if any(isinstance(each, UnknownOutcome) for each in results):
            return _UNKNOWN
        outcome_of = self._code.in_force.outcome_of
        parts = [outcome_of(each, as_agreed=as_agreed) if isinstance(each, bytes) else each is None for each in results]
        return hash_of([repr(parts).encode()]).encode()

    # ------------------------------------------------------------------ the witness

    def expect_questions(self) -> None:
        if not isinstance(self._member, FeedClient):
            self.recent.keep(self._clock())

    def receive(self, link: int, node_id: str, message: Module) -> None:
        """Takes a message of a member, or of a client, whose `node_id` is empty. Ignores a malformed one."""
        if message.type == _QUESTION and not isinstance(self._member, FeedClient):
            self.expect_questions()
            if not (message.data or node_id):  # a client's announcement; its member may have to pass questions on
                self.announce()
        lines = [line.split(b" ") for line in message.data.split(b"\n")]
        if any(len(fields) != 3 for fields in lines):
            return
        if message.type == _REPORT and (node_id or isinstance(self._member, FeedClient)):
            self._on_reports(node_id, lines)
        elif message.type == _QUESTION and not isinstance(self._member, FeedClient):
            for key, *numbers in lines:
                if key.isascii() and all(each.isdigit() and len(each) < 20 for each in (key[41:], *numbers)):
                    self._on_question(link, _Question(key, *map(int, numbers)), is_of_client=not node_id)
            self.report()

    def _on_question(self, link: int, question: _Question, *, is_of_client: bool) -> None:
        now = self._clock()
        self._waiting.setdefault((link, question), now)
        if is_of_client and not (self._own.will_vouch and self._own.has_right_results_at(self._index_of(question))):
            long_ago = now - self._member.config.proposal_timeout
            while self._relayed and next(iter(self._relayed.values()))[1] < long_ago:
                del self._relayed[next(iter(self._relayed))]
            if self._relayed.pop(question.key, None):  # the client has asked again
                self._witness = ""
            self._relayed[question.key] = link, now
            self._ask_soon(question)

    def report(self) -> None:
        """Answers the questions for which this member has the results that count."""
        member = self._member
        own = self._own
        long_ago = self._clock() - member.config.node_timeout
        lines: dict[int, list[bytes]] = {}
        for (link, question), asked_at in list(self._waiting.items()):
            is_applied = question.at <= member.raft.last_applied and not member.installing
            index = self._index_of(question)
            is_right = is_applied and own.has_right_results_at(index)
            if is_applied and (is_right or own.has_history_at(index)) and self.is_kept(index):
                outcomes = self._stored_outcomes(question, needs_state=not is_right)
                lines.setdefault(link, []).append(b" ".join((question.key, *outcomes)))
            elif asked_at > long_ago and not is_applied:
                continue
            del self._waiting[link, question]  # without a report, the asker repeats it
        member.applier.on_step = self.report if self._waiting else None
        for link, reports in lines.items():
            self._send(link, Module(OUTCOMES, _REPORT, b"\n".join(reports)))

    def _recent(self, question: _Question) -> Results | None:
        found = self.recent.get(question.key)
        return found if found is not None and found.at > self._own.copied_until else None

    def _index_of(self, question: _Question) -> int:
        """Returns 0, for which no result counts, if neither the asker nor this member knows the entry's index."""
        return question.at if (found := self._recent(question)) is None else found.at

    def _stored_outcomes(self, question: _Question, *, needs_state: bool) -> tuple[bytes, bytes]:
        if (results := self._stored_results(question)) is None:
            return _UNKNOWN, _AGREED
        outcome = self._outcome(results)
        as_agreed = outcome if self._code.is_agreed() else self._outcome(results, as_agreed=True)
        if needs_state:
            return _UNKNOWN, _AGREED if as_agreed == _UNKNOWN else as_agreed
        return outcome, _AGREED if as_agreed == outcome else as_agreed

    def _stored_results(self, question: _Question) -> Sequence[Any] | None:
        known = self._member.sessions.status_of(question.key[:40].decode(), int(question.key[41:]))
        if (found := self._recent(question)) is not None:
            known = Duplicate(found.packed, kept=True)
        if not (isinstance(known, Duplicate) and known.kept) or question.size > batch.MAX_ENTRY_COMMANDS:
            return None
        if known.result is None:
            return [None] * question.size
        try:
            return batch.unpack_results(known.result, question.size)
        except ValueError:  # the question has another number of commands than the entry
            return None
