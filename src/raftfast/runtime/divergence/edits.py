"""Keeps a process with other code than that in force from telling its callers anything wrong (PROTOCOL 14.4).

It holds their answers for `witnesses`, and their awaited reads for a comparison. A process whose state is confirmed,
and whose code is in force, has none of these hooks.
"""

import math
import sys
from collections.abc import Callable
from functools import partial

from raftfast.core.member import FeedClient, Need
from raftfast.errors import InvariantViolation
from raftfast.messages import Module
from raftfast.runtime.driver import Driver
from raftfast.runtime.ready import is_ready, leads

from .changed_code import CodeWatch
from .digests import NO_FORM, Basis, Digest, Digests
from .interfaces import Code
from .referee import UNKNOWN
from .unconfirmed import Unconfirmed
from .witnesses import Witnesses

Later = Callable[[float, Callable[[], None]], object]
"""Makes a call after so many seconds."""

BUDGET = 10
"""Comparisons for awaited reads take at most 1 / BUDGET of the time, as do periodic digests of an unagreed program."""

WAY_OUT = (
    "If this lasts, the edit has changed what a command does: pause its calls, or start the previous release and "
    "raise the version; see docs/updating.md"
)


class Edits:
    """One process's part. `wish` asks the leader for a comparison, and gets True if that must not wait."""

    def __init__(
        self,
        driver: Driver,
        send: Callable[[int, Module], None],
        code: Code,
        digests: Digests,
        later: Later,
        watch: CodeWatch | None,
        wish: Callable[[bool], None],
    ) -> None:
        member = self._member = driver.member
        self._driver = driver
        self._config = member.config
        self._clock = driver.world.clock
        self._code = code.in_force
        self._digests = digests
        self._later = later
        self._watch = watch
        self._wish = wish
        self._own = Unconfirmed(member, self._code)
        self.witnesses = Witnesses(driver, send, code, self._own)
        self.witnesses.on_held = self._poll_later
        if watch is not None:
            self.witnesses.is_kept = watch.is_kept
        self._is_polling = False
        self._is_announcing = False
        self._wished_at = -math.inf
        self._has_reads = False
        """Whether a read has had to wait since the last verdict."""
        self._reads_urgent_at = math.inf
        """When half of the time of the oldest such read is over."""
        self._stopped_until = -math.inf
        """While nothing is applied until a verdict comes: when to go on without it."""
        self._brief_stops = 0
        self._needs_witness = False
        """Whether the last matching verdict was an unconfirmed state. Callers have waited for that round already."""
        self._is_starting = True
        self._start_ends_at = math.inf
        digests.basis = self.basis
        if self._code.source:
            self._code.on_change = self._on_change
            member.doubt.has_seen_difference = self._code.has_differed
            member.doubt.absent_voters = self._code.absent
            member.doubt.edited_until = lambda: self._own.checked_until if self._own.will_vouch else sys.maxsize
            member.doubt.on_notice = self._on_notice
            member.raft.first_kept = lambda: self._own.first  # a snapshot would replace the state of a voter that lags
            self._on_change(False)

    def basis(self) -> Basis:
        """Returns what the leader must know to weigh this process's digest."""
        return Basis(self._own.first, self._own.is_in_force, self._code.source) if self._code.exists() else Basis()

    @property
    def may_vote(self) -> bool:
        return not self._own.is_recording and self.witnesses.is_kept(self._member.raft.last_applied)

    @property
    def wants_verdict(self) -> bool:
        """Whether this process has a use for a comparison that another one has asked for."""
        return self._has_reads or self._clock() < self._wished_at + self._config.node_timeout

    def _on_notice(self) -> None:
        self._on_change(False)
        if not isinstance(self._member, FeedClient):
            self._driver.feeds.on_edit_notice()

    def _on_change(self, is_switch: bool) -> None:
        self._own.on_change(is_switch=is_switch)
        self.witnesses.on_change(is_switch=is_switch)
        if self._code.exists():
            self._set_hooks(is_on=True)  # after a restore, the session table is still the old one
            self._update_start()
            self._later(0.0, self._poll)
            if not self._is_announcing:
                self._is_announcing = True
                self._later(0.0, self._announce)

    def _announce(self) -> None:
        """Repeats itself while this process may have to ask for an outcome."""
        self._is_announcing = not (self._member.closed or self._own.will_vouch)
        if self._is_announcing:
            self.witnesses.announce()
            self._later(self._config.node_timeout, self._announce)

    def _set_hooks(self, *, is_on: bool) -> None:
        member = self._member
        member.applier.on_commands = self._own.on_commands if is_on else None
        member.proposals.pending.holds = self.witnesses.hold if is_on else None
        member.barriers.may_serve = self._may_serve if is_on else None

    # ------------------------------------------------------------------ time

    def tick(self) -> None:
        """Members call it about once a second."""
        member = self._member
        if self._code.source and leads(member) and self._own.is_in_force:
            self._code.complete()
        self.witnesses.recent.tick(self._clock())
        self._update_start()
        if member.applier.on_commands is None and not self._own.will_vouch:  # it has become a learner
            self._on_change(False)
        if member.applier.on_commands is not None:
            if member.node_id in member.raft.voters and (self._code.absent() or not self._own.will_vouch):
                self._ask(is_urgent=False)
            self._poll()

    def _poll_later(self) -> None:
        if not self._is_polling:
            self._is_polling = True
            self._later(self._config.heartbeat_interval / 4, self._on_timer)

    def _on_timer(self) -> None:
        self._is_polling = False
        self._poll()

    def _poll(self) -> None:
        """Repeats itself while anything waits."""
        member = self._member
        own = self._own
        now = self._clock()
        if member.closed or member.applier.on_commands is None:
            return
        if own.is_recording and (self._watch is None or self._watch.record_confirmation()):
            own.is_recording = False
            self.witnesses.on_confirmed()
            self._go_on()
        if self._is_only_voter and not member.raft.doubt:
            own.on_chosen(member.raft.last_applied)
            own.confirm(member.raft.last_applied)
            self._put_in_force(now)
            if self._code.absent():
                self._code.note_absent({})
        if -math.inf < self._stopped_until < now:
            self._go_on()
        self.witnesses.poll(now)
        self._update_start()
        if member.doubt.send_notice():
            self._driver.schedule()
        held = member.proposals.pending.held_answers
        is_pending = own.is_in_force and own.first > 0  # one verdict ends that
        is_voter = member.node_id in member.raft.voters
        has_calls = self.witnesses.needs_comparison
        # A client may keep its code for days, so its calls keep to the budget if they can.
        may_not_wait = (has_calls or is_pending) if is_voter else (has_calls and not self._is_cheap)
        self._has_reads &= bool(member.barriers.confirmed_reads)
        may_not_wait |= self._needs_witness and (has_calls or self._has_reads)
        is_urgent = may_not_wait or member.doubt.start_waits_for or (self._has_reads and now > self._reads_urgent_at)
        needs_verdict = is_urgent or is_pending or has_calls or self._has_reads or own.awaits_proof
        if needs_verdict and now > self._wished_at + self._config.heartbeat_interval / 2:
            self._ask(is_urgent=bool(is_urgent) and not own.is_wrong)
        may_need_verdict = member.installing or (own.first and not self._code.other_commands())  # a client has no tick
        if needs_verdict or may_need_verdict or held or own.is_recording or self._stopped_until > -math.inf:
            self._poll_later()
        elif own.will_vouch and not self._code.absent():
            own.has_differed = False
            self._set_hooks(is_on=False)

    def _ask(self, *, is_urgent: bool) -> None:
        member = self._member
        if not (member.installing or member.raft.doubt or self._own.is_recording or self._is_only_voter):
            self._wished_at = self._clock()
            self._wish(is_urgent)

    @property
    def _is_only_voter(self) -> bool:
        """Its state is the only one that can count."""
        return leads(self._member) and self._member.raft.voters == {self._member.node_id}

    @property
    def _is_cheap(self) -> bool:
        """Whether a call can wait for a comparison that keeps to the budget."""
        return BUDGET * self._digests.seconds < self._config.proposal_timeout / 2

    @property
    def _has_seen_difference(self) -> bool:
        return self._own.has_differed or self._own.is_wrong or self._code.has_differed()

    # ------------------------------------------------------------------ the start

    def _update_start(self) -> None:
        """A rollout must not stop the last voter that can confirm the others, so it waits for this one.

        A client waits only to learn that its state can be compared.
        """
        member = self._member
        own = self._own
        now = self._clock()
        if self._is_starting and (is_ready(member, now) or now > self._start_ends_at):
            self._is_starting = False
        reason = ""
        waits = self._code.other_commands() if isinstance(member, FeedClient) else not own.will_vouch
        if self._is_starting and waits and self._code.exists():
            names = ", ".join(self._code.other_commands()) or "a command"
            reason = f"waiting until a comparison confirms this node's state, because of an edit of {names}"
            reason += f". {WAY_OUT}" if self._has_seen_difference else ""
        if reason != member.doubt.start_waits_for:
            member.doubt.start_waits_for = reason
            self._later(0.0, self._driver.schedule)

    def _put_in_force(self, now: float) -> None:
        if self._code.other_commands():
            self._code.put()
            self._limit_start(now)  # a full disk refuses that write

    def _limit_start(self, now: float) -> None:
        self._start_ends_at = min(self._start_ends_at, now + 2 * self._config.node_timeout + 4 * self._digests.seconds)

    # ------------------------------------------------------------------ awaited reads

    def _may_serve(self, deadline: float) -> bool:
        member = self._member
        if not (self._own.is_right_at(member.raft.last_applied) or self._is_only_voter):
            if not self._has_reads:
                self._has_reads = True
                self._reads_urgent_at = deadline - self._config.proposal_timeout / 2
                self._driver.world.soon(self._ask_for_reads)
            return False
        if not self._own.is_in_force:
            self._stop_briefly()
        return True

    def _ask_for_reads(self) -> None:
        if not (self._member.closed or self._own.is_wrong):
            self._ask(is_urgent=False)
        self._poll_later()

    def _stop_briefly(self) -> None:
        """Applies nothing until the callers that are being answered have run."""

        def end() -> None:
            self._brief_stops -= 1
            self._update_stop()

        soon = self._driver.world.soon
        self._brief_stops += 1
        self._update_stop()
        soon(partial(soon, end))

    def _update_stop(self) -> None:
        member = self._member
        member.applier.is_stopped = self._brief_stops > 0 or self._stopped_until > -math.inf
        if member.applier.is_stopped or member.raft.last_applied < member.raft.commit_index:
            self._driver.schedule()

    def _go_on(self) -> None:
        """Serves the reads that may be served now, and applies entries again."""
        member = self._member
        self._has_reads = False
        if not (member.installing or member.raft.doubt or member.closed) and member.failed_restore is None:
            member.barriers.serve(member.raft.last_applied)
            self._driver.world.answer(member.answers)
        self._stopped_until = -math.inf
        self._update_stop()

    # ------------------------------------------------------------------ comparisons

    def on_digest_begun(self) -> None:
        """Applies nothing until the verdict if reads wait, or they would see later calls."""
        member = self._member
        self.witnesses.expect_questions()
        if member.barriers.confirmed_reads and not self._own.is_right_at(member.raft.last_applied):
            self._stopped_until = self._clock() + self._config.node_timeout / 2 + 3 * self._digests.seconds
            self._update_stop()
            self._poll_later()

    def on_no_verdict(self) -> None:
        if self._stopped_until > -math.inf and not self._own.is_recording:
            self._stopped_until = -math.inf
            self._update_stop()

    def on_verdict(self, index: int, verdict: Digest, digest: Digest) -> None:
        """Takes the verdict for a `digest` of the present state, which was taken after the entry at `index`."""
        member = self._member
        own = self._own
        now = self._clock()
        if member.applier.on_commands is None:
            return
        is_voter = member.node_id in member.raft.voters
        has_witness = not verdict.basis.first
        if has_witness and not (is_voter or verdict.basis.is_in_force):
            self.witnesses.on_verdict_of_other_code(index)
        if verdict.code == member.node_id:
            own.on_chosen(index)
        if not has_witness and is_voter and self._watch is not None:
            self._watch.needed_until = now + self._config.node_timeout / 2
        if verdict.form != digest.form or digest.form == NO_FORM:
            is_own_state = is_voter and not has_witness and verdict.basis[:2] == digest.basis[:2]
            if self._code.other_commands() or (digest.basis.first and not is_own_state):
                self._on_unseen(has_witness=has_witness)
                return
        elif verdict.state != digest.state:
            if digest.basis.first:
                own.on_overruled()
                self.witnesses.on_overruled()
                self._start_ends_at = math.inf
            self._is_starting &= not isinstance(member, FeedClient)
            self._update_start()
            self._go_on()
            return
        # A crash undoes any other confirmation, and another unconfirmed state might count afterwards.
        if has_witness or (is_voter and own.is_in_force):
            self._confirm(index)
        if is_voter and verdict.basis.source == self._code.source and self._code.other_commands():
            self._put_in_force(now)
        elif is_voter and (verdict.basis.source == UNKNOWN or own.is_in_force or member.node_id in self._code.absent()):
            self._limit_start(now)  # the leader may not have counted this voter's code yet
        elif has_witness:
            self._is_starting = False
        if not has_witness:
            self.witnesses.on_no_witness(index)
        if not own.is_recording:
            self.witnesses.on_confirmed()
            self._go_on()
        self._needs_witness = not has_witness
        self._update_start()
        self._poll_later()

    def _confirm(self, index: int) -> None:
        own = self._own
        was_confirmed = not own.first
        own.confirm(index)
        if own.will_vouch and not was_confirmed and self._watch is not None:
            self._member.doubt.confirmed_at = self._member.raft.last_applied
            own.is_recording = not self._watch.record_confirmation()

    def _on_unseen(self, *, has_witness: bool) -> None:
        """Takes a verdict that can't be compared with this process's state, and so confirms nothing."""
        member = self._member
        names = ", ".join(self._code.other_commands())
        trouble = f"this release has other code for {names} than the cluster, and their states can't be compared"
        if names and self._is_starting:
            self._start_ends_at = math.inf
            way_out = (
                "raise the version, or edit the command in a separate release. A class with its own `snapshot` can "
                "get a `compared_state` first; see docs/updating.md"
            )
            self._later(0.0, partial(self._driver.fail, InvariantViolation(f"{trouble}: {way_out}")))
        elif names:
            member.report(f"{trouble}. Awaited reads fail until this process is updated", once="edit")
        elif has_witness and not (member.installing or member.raft.doubt):
            reason = "an edit of a command may have given it another state, which can't be compared"
            if isinstance(member, FeedClient):
                member.reload(reason)
            else:
                member.doubt.begin_for_code(reason, Need.SNAPSHOT, lambda term: True)
        self._go_on()
