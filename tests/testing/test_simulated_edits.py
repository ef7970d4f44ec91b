"""The simulated deploys of edited commands pass, and fail if a rule is taken out."""

from __future__ import annotations

import sys

import pytest

from raftfast import Config
from raftfast.core.member.doubt import Doubt
from raftfast.core.metadata.entries import DelVoter
from raftfast.core.metadata.sessions import Sessions
from raftfast.messages import Module
from raftfast.runtime.divergence import comparison, recent_results, referee
from raftfast.runtime.divergence.digests import Mode
from raftfast.runtime.divergence.edits import Edits as Holds
from raftfast.runtime.divergence.key_order import KeyOrder
from raftfast.runtime.divergence.unconfirmed import Unconfirmed
from raftfast.runtime.divergence.witnesses import Witnesses
from raftfast.runtime.feeds.feeds import Feeds
from raftfast.runtime.ready import is_ready
from raftfast.testing import SimulationFailure
from scenarios.edits import EPISODES, Edits

pytestmark = pytest.mark.medium


def run(episode: str, seeds: int) -> None:
    for seed in range(1, 1 + seeds):
        Edits(seed, 3, episodes=[episode]).run()


@pytest.mark.parametrize("episode", EPISODES)
def test_episode_passes(episode: str) -> None:
    run(episode, 1)


def assert_fails(episode: str, reason: str = "callers were told") -> None:
    with pytest.raises(SimulationFailure) as failure:
        run(episode, 8)
    assert reason in failure.value.reason or "was not in force" in failure.value.reason


def test_run_fails_if_outcomes_are_not_compared(monkeypatch) -> None:
    monkeypatch.setattr(Witnesses, "_outcome", lambda self, results, as_agreed=False: b"same")
    assert_fails("change")


def test_run_fails_if_equal_states_excuse_each_result(monkeypatch) -> None:
    monkeypatch.setattr(Witnesses, "_lacks_only_state", lambda self, held: True)
    assert_fails("change_is_erased", "erased effect")


@pytest.mark.parametrize("episode", ["change_is_erased_at_the_switch", "change_is_erased_with_late_reports"])
def test_run_fails_if_a_comparison_replaces_a_report(monkeypatch, episode: str) -> None:
    monkeypatch.setattr(Unconfirmed, "has_history_at", lambda self, index: self.is_right_at(index))
    assert_fails(episode, "erased effect")


def test_run_fails_if_no_voter_reports_after_a_switch(monkeypatch) -> None:
    monkeypatch.setattr(Unconfirmed, "on_chosen", lambda self, index: None)
    with pytest.raises(SimulationFailure, match="has made calls fail"):
        run("rewrite_is_busy_at_the_switch", 8)


def test_results_of_the_code_in_force_need_a_witness_while_the_state_is_unconfirmed() -> None:
    Edits(30, 5, episodes=["change_is_erased_at_the_switch"]).run()


def test_learner_with_the_former_code_has_no_proof_for_what_the_voters_have_applied() -> None:
    Edits(30097, 3, episodes=["change_with_learners"]).run()


def test_forget_ends_the_wait_of_a_leader_whose_own_removal_is_pending() -> None:
    Edits(30468, 5).run()


def test_run_fails_if_reads_do_not_wait(monkeypatch) -> None:
    monkeypatch.setattr(Holds, "_may_serve", lambda self, deadline: True)
    assert_fails("change")


def test_run_fails_if_a_verdict_waits_for_no_voter(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: False)
    assert_fails("change_loses_the_last_old_voter")


def test_run_fails_if_a_verdict_waits_for_all_voters(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: True)
    assert_fails("rewrite_with_a_dead_voter", "sound quorum")


def test_run_fails_if_a_switch_counts_on_a_member_that_catches_up(monkeypatch) -> None:
    def of_most_nodes(self, verdict, now):
        nodes = self._code._node.simulation.nodes
        return str(sorted(node.running.number for node in nodes)[len(nodes) // 2])

    monkeypatch.setattr(referee.Referee, "wanted_source", of_most_nodes)
    monkeypatch.setattr(Doubt, "may_have_answered", lambda self, voter, index: True)
    assert_fails("rewrite_catches_up", "holds up")


def test_run_fails_if_learners_get_no_notice(monkeypatch) -> None:
    monkeypatch.setattr(Doubt, "_send_notice", lambda self, info, until: None)
    assert_fails("change_with_learners")


def test_run_fails_if_entries_reach_a_client_before_the_notice(monkeypatch) -> None:
    monkeypatch.setattr(Feeds, "on_edit_notice", lambda self: None)
    assert_fails("change_with_a_client_of_a_learner")


def test_run_fails_if_a_proof_counts_before_the_switch(monkeypatch) -> None:
    monkeypatch.setattr(Witnesses, "_lacks_switch", lambda self, held: False)
    assert_fails("change_is_erased_before_the_switch", "erased effect")


def test_run_fails_if_unconfirmed_states_outvote_others(monkeypatch) -> None:
    verdict_among = referee.verdict_among

    def among_equals(votes, *rest):
        return verdict_among({each: it._replace(basis=it.basis._replace(first=0)) for each, it in votes.items()}, *rest)

    monkeypatch.setattr(referee, "verdict_among", among_equals)
    assert_fails("change_and_power_cut")


def test_run_fails_if_snapshots_lack_the_unconfirmed_entries(monkeypatch) -> None:
    copy = Sessions.copy

    def without_note(self, **options):
        other = copy(self, **options)
        other.unconfirmed = 0, 0
        return other

    monkeypatch.setattr(Sessions, "copy", without_note)
    assert_fails("change_and_restart")


class Steps(Edits):
    """Episodes for single tests."""

    def stop_once_confirmed(self) -> None:
        """The second member with a rewrite causes the switch. The first that is confirmed after it stops for long."""
        release = self._make_release(is_change=False)
        first, second, old = self.nodes
        assert self._restart_with(first, release)
        second.release = release
        second.stop_gracefully(self._timeout / 10)

        def confirmed() -> list:
            updated = [node for node in (first, second) if node.is_up and node.running is release]
            return [
                node for node in updated if node.member.doubt.edited_until() < sys.maxsize and is_ready(node.member)
            ]

        assert self.run_until(confirmed, 10 * self._timeout)
        stopped = confirmed()[0]
        stopped.stop_gracefully(20 * self._timeout)
        self._check_served([node for node in (first, second, old) if node is not stopped])
        assert self.run_until(lambda: stopped.is_up, 20 * self._timeout)

    def lose_the_old_voter(self) -> str:
        """It has answered a call to which both others give another meaning. Returns its id."""
        release = self._make_release(is_change=True)
        first, second, old = self.nodes
        self._update_or_rest(first, release)
        second.release = release
        second.stop_gracefully(4 * self._timeout)
        self.run_for(2.5 * self._timeout)
        call = self.propose(old, b"r0 1")
        assert self.run_until(lambda: call.state == "done", self._timeout)
        old.crash()
        self._has_lost_code = True
        assert self.run_until(
            lambda: self.leader() and self.leader().member.doubt.awaited_voters == [old.node_id], 10 * self._timeout
        )
        return old.node_id

    def forget_the_old_voter(self) -> None:
        self.lose_the_old_voter()
        self._forget(self.nodes[2])

    def strand_the_old_voter(self) -> None:
        """It returns when the leader has trimmed what it lacks, and the third voter is gone."""
        self.lose_the_old_voter()
        first, second, old = self.nodes
        self._call_ready(2)
        second.crash()
        first.stop_gracefully(self._timeout)
        self.run_for(3 * self._timeout)
        old.start()
        assert self.run_until(self._stuck_voters, 20 * self._timeout)

    def forget_the_third_voter(self) -> None:
        self.strand_the_old_voter()
        second = self.nodes[1]
        for _ in range(5):
            self.forget(second)
            self.run_for(2 * self._timeout)
        second.wipe()
        second.start()

    def replace_the_stranded_state(self) -> None:
        self.strand_the_old_voter()
        self.leader().member.doubt.before_forget(self.nodes[1].node_id, self.leader().clock())
        self.run_for(2 * self._timeout)
        self._check(self.nodes[2].history.letters, "the replaced state")

    def demote_the_old_voter(self) -> None:
        node_id = self.lose_the_old_voter()
        self.leader().member.relies_on_voters = bool
        self.workload.change(self.leader(), DelVoter(node_id))
        self._call_ready(10)

    def lose_a_later_call(self) -> None:
        self.forget_the_old_voter()
        self._check_served(self.nodes[:2])
        for command in (b"r0 2", b"r1 2"):
            self.propose(self.nodes[0], command)
            assert self.run_until(lambda: not self.workload.open, 5 * self._timeout)
        self.nodes[0].history.letters = self.nodes[0].history.letters[:-1] + "z"
        self.read(self.nodes[0])
        self.run_for(self._timeout)

    def call(self, node) -> None:
        call = self.propose(node, b"r1 " + b"1" * 100)
        assert self.run_until(lambda: call.state == "done", self._timeout)

    def trim_the_mark_of_a_dead_voter(self) -> None:
        leader = self.leader()
        raft, doubt = leader.member.raft, leader.member.doubt
        dead, other = (node for node in self.nodes if node is not leader)
        alive_at = raft.last_applied
        dead.crash()
        assert self.run_until(lambda: other.member.state.nodes[dead.node_id].failed, 5 * self._timeout)
        marked_at = raft.last_applied
        while raft.log.boundary_index <= marked_at:
            self.call(leader)
        assert doubt.is_down_since(dead.node_id, marked_at)
        assert not doubt.is_down_since(dead.node_id, alive_at)

        other.stop_gracefully(0.01)  # its snapshot does not tell when the mark was set
        self.run_for(3 * self._timeout)
        assert other.member.doubt.is_down_since(dead.node_id, raft.last_applied)
        assert not other.member.doubt.is_down_since(dead.node_id, alive_at)
        dead.start()

    def pile_up_proposals_without_a_quorum(self) -> None:
        """The voter that returns has the leader's first unconfirmed entry, but lacks the second."""
        updated, returning, lost = self.nodes
        self.release = self._make_release(is_change=False)._replace(result=b"")  # so no answer needs a comparison
        assert self._restart_with(updated, self.release)
        self.run_for(2 * self._timeout)
        if (leader := self.leader()) is not updated:
            leader.now(leader.member.transfer, updated.node_id, leader.clock())
            self.run_for(2 * self._timeout)
        raft = updated.member.raft
        assert raft.is_leader
        self.call(lost)
        assert self.run_until(lambda: returning.disk.last_index == raft.log.last_index, self._timeout)
        returning.crash()
        self.call(lost)
        lost.crash()
        assert 0 < updated.member.sessions.unconfirmed[0] <= returning.disk.last_index < raft.last_applied
        for _ in range(20):
            self.propose(updated, b"r1 " + b"1" * 100)
            self.run_for(self._timeout / 100)
        assert raft.is_overfull(0)
        returning.start()
        self._check_served([updated, returning])
        lost.start()

    def answer_from_a_snapshot(self, *, has_witness: bool = True) -> None:
        """Its sender has a confirmed state, but has given the call another meaning."""
        updated, lagging, old = self.nodes
        self._update_or_rest(updated, self._make_release(is_change=True))
        self.run_for(2 * self._timeout)
        if (leader := self.leader()) is not updated:
            leader.now(leader.member.transfer, updated.node_id, leader.clock())
            self.run_for(2 * self._timeout)
        self.call(lagging)
        log = updated.member.raft.log
        last = log.last_index
        call = self.propose(lagging, b"rtake 1")
        assert self.run_until(lambda: log.last_index > last, self._timeout)
        self.partition([lagging], [updated, old, *self.clients])
        self.propose(old, b"rfree 1")
        while log.boundary_index <= last + 1:
            self.call(old)
            self.read(updated)
        self.run_for(self._timeout / 2)
        self.propose(old, b"other 1")  # the sender's results are right at the index of its snapshot
        self.run_for(self._timeout / 10)
        assert not updated.member.sessions.unconfirmed[0]
        self.heal()
        if not has_witness:
            self.partition([lagging], [old])
        assert self.run_until(lambda: call.state != "open", 5 * self._timeout)
        assert ("another answer" if has_witness else "no voter has confirmed") in str(call.error)

    def answer_from_a_snapshot_without_a_witness(self) -> None:
        self.answer_from_a_snapshot(has_witness=False)
        self.heal()

    def get_a_periodic_verdict_of_another_form(self) -> None:
        """The forms of a wished comparison may be equal all the same, as when a record becomes a `TypedDict`."""
        client = self.clients[0]
        client.release = self._make_release(is_change=False)
        client.crash()
        client.start()
        assert self.run_until(lambda: is_ready(client.member), 5 * self._timeout)
        self.run_for(3 * self._timeout)
        logged: list[str] = []
        client.log = lambda severity, text: logged.append(text)
        assert self.run_until(lambda: client.comparison._round.verdict and not client.comparison._round.is_wished, 5)
        client.comparison._last_verdict = (
            client.comparison._round.index,
            client.comparison._round.verdict._replace(form=client.comparison._round.own.form + "2"),
        )
        client.now(client.comparison._judge)
        self.run_for(self._timeout)
        assert not [text for text in logged if "can't be compared" in text]

    def answer_a_question_after_a_later_verdict(self) -> None:
        """A client that lags hears of two rounds at one index. It takes a digest only for the first."""
        client, leader = self.clients[0], self.leader()
        client.release = self._make_release(is_change=False)
        client.crash()
        client.start()
        assert self.run_until(lambda: is_ready(client.member), 5 * self._timeout)
        self.call(leader)
        self.run_for(3 * self._timeout)
        logged: list[str] = []
        client.log = lambda severity, text: logged.append(text)
        index = leader.member.raft.log.last_index + 1
        for kind, data in (
            (comparison._QUESTION, b"%d 0" % index),
            (comparison._WISHED_QUESTION, b"%d 0" % index),
            (comparison._VERDICT, b"%d +form state agreed - 0:1:-" % index),
        ):
            client.now(client.comparison.receive, 0, "", Module(comparison.COMPARISON, kind, data))
        self.call(leader)
        assert self.run_until(lambda: client.comparison._round.index == index and client.comparison._round.own, 1.0)
        self.run_for(self._timeout)
        assert not [text for text in logged if "can't be compared" in text]


def run_steps(episode: str) -> None:
    simulation = Steps(3, 3, episodes=[episode])
    simulation.config = Config(node_timeout=1.0, max_log_bytes=1000)
    simulation.run()


def test_voter_counts_as_down_although_the_log_has_dropped_its_mark() -> None:
    run_steps("trim_the_mark_of_a_dead_voter")


def test_uncommitted_entries_do_not_displace_those_that_a_voter_needs() -> None:
    run_steps("pile_up_proposals_without_a_quorum")


def test_answer_from_a_snapshot_needs_a_witness(monkeypatch) -> None:
    run_steps("answer_from_a_snapshot")
    monkeypatch.setattr(Doubt, "others_edited_until", lambda self: 0)
    with pytest.raises(SimulationFailure, match="erased effect"):
        run_steps("answer_from_a_snapshot")


def test_voter_that_has_dropped_a_result_does_not_judge_it_by_the_index_of_a_snapshot(monkeypatch) -> None:
    monkeypatch.setattr(recent_results, "_MAX_BYTES", 0)
    run_steps("answer_from_a_snapshot_without_a_witness")


def test_only_a_wished_comparison_finds_that_an_edit_cannot_be_compared() -> None:
    run_steps("get_a_periodic_verdict_of_another_form")


def test_digest_is_not_compared_with_the_verdict_of_another_round() -> None:
    run_steps("answer_a_question_after_a_later_verdict")


@pytest.mark.parametrize("episode", ["forget_the_old_voter", "forget_the_third_voter"])
def test_forget_excuses_a_loss(episode: str) -> None:
    simulation = Steps(3, 3, episodes=[episode])
    simulation.run()
    assert simulation.losses


@pytest.mark.parametrize("episode", ["demote_the_old_voter", "replace_the_stranded_state", "lose_a_later_call"])
def test_nothing_else_is_excused(episode: str) -> None:
    with pytest.raises(SimulationFailure, match="callers were told"):
        Steps(3, 3, episodes=[episode]).run()


@pytest.mark.parametrize("seed", [2, 5])  # each process has its own order of keys
def test_voter_may_stop_right_after_a_switch_although_the_order_of_keys_differs(monkeypatch, seed: int) -> None:
    monkeypatch.setattr(KeyOrder, "next_mode", lambda self, is_quiet: Mode.LOOSE if self.is_disputed else Mode.EXACT)
    Steps(seed, 3, episodes=["stop_once_confirmed"]).run()
