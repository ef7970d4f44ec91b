"""Compares small parts of the core with simple models: quorum, voters, durability, progress, trimming and reads."""

from __future__ import annotations

from itertools import combinations, product
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftfast.config import Config
from raftfast.core.consensus import Progress, ProgressState
from raftfast.core.consensus.durability import Durability
from raftfast.core.consensus.leading import majority_value
from raftfast.core.consensus.log_trimming import Trimming
from raftfast.core.consensus.reads import ReadRounds
from raftfast.core.consensus.update import Send
from raftfast.core.consensus.voters import VoterHistory, is_majority, voter_change
from raftfast.errors import InvariantViolation
from raftfast.hot.log_py import RaftLog
from raftfast.messages import Vote
from raftfast.records import HardState

IDS = "abcdefg"

# ---------------------------------------------------------------------- quorum


def subsets(ids: str) -> list[frozenset[str]]:
    return [frozenset(chosen) for count in range(len(ids) + 1) for chosen in combinations(ids, count)]


def test_is_majority_needs_more_than_half_of_the_voters() -> None:
    for voters, yes in product(subsets("abcd"), subsets("abcdx")):
        count = sum(1 for voter in voters if voter in yes)
        assert is_majority(voters, yes) == (bool(voters) and count >= len(voters) // 2 + 1)


def test_majorities_before_and_after_one_voter_change_share_a_voter() -> None:
    """Why one voter change at a time is safe (dissertation 4.1)."""
    for voters in subsets("abcde")[1:]:
        for changed in [voters, *(voters ^ {one} for one in "abcde")]:
            if not changed:
                continue
            rights = [right for right in subsets("abcde") if is_majority(changed, right)]
            for left in subsets("abcde"):
                if is_majority(voters, left):
                    assert all(left & right for right in rights), (voters, changed, left)


def test_majority_value_is_the_highest_that_a_majority_has_reached() -> None:
    for count in range(6):
        for reached in product(range(3), repeat=count):
            able = [value for value in range(10) if 2 * sum(has >= value for has in reached) > count]
            assert majority_value(list(reached), 0) == max(able, default=0)


# ---------------------------------------------------------------------- voters


@pytest.mark.parametrize(
    ("line", "change"),
    [
        (b"1 ADD_VOTER a", (True, "a")),
        (b"1 DEL_VOTER a", (False, "a")),
        (b"1 NODE_JOIN a 10.0.0.1:1@2 voter", (True, "a")),
        (b"1 NODE_JOIN a 10.0.0.1:1@2 learner", None),
        (b"1 NODE_JOIN a 10.0.0.1:1@2,voter learner", None),
        (b"1 NODE_FORGET a 0", (False, "a")),
        (b"1 NODE_FAIL a", None),
        (b"1 APP - ADD_VOTER a", None),
        (b"1 ADD_VOTER", None),
        (b"1 ADD_VOTER a b", None),
        (b"1 ADD_VOTER a ", None),
        (b"1 ADD_VOTER a b c", None),
        (b"1 DEL_VOTER a b", None),
        (b"1 NODE_JOIN a voter", None),
        (b"1 NODE_JOIN a b c voter", None),
        (b"1 NOOP", None),
        (b"1 ADD_VOTER \xff\xfe", (True, "\udcff\udcfe")),
    ],
)
def test_which_lines_change_the_voters(line: bytes, change: tuple[bool, str] | None) -> None:
    assert voter_change(line, True) == change


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.sampled_from(IDS)),
        st.tuples(st.just("del"), st.sampled_from(IDS)),
        st.tuples(st.just("other"), st.just("")),
        st.tuples(st.just("cut"), st.integers(0, 9)),
        st.tuples(st.just("forget"), st.integers(0, 9)),
    ),
    max_size=40,
)


@pytest.mark.medium
@settings(max_examples=300)
@given(base=st.frozensets(st.sampled_from(IDS)), steps=STEPS)
def test_voter_history_agrees_with_a_replay_of_the_log(base: frozenset[str], steps: list[tuple[str, Any]]) -> None:
    history = VoterHistory(base)
    log: list[tuple[str, str]] = []  # entry i stands at index i + 1
    forgotten = 0

    def replay(upto: int) -> frozenset[str]:
        voters = base
        for kind, node in log[:upto]:
            voters = voters | {node} if kind == "add" else voters - {node} if kind == "del" else voters
        return voters

    for kind, what in steps:
        if kind in ("add", "del", "other"):
            log.append((kind, what))
            names = {"add": b"ADD_VOTER ", "del": b"DEL_VOTER ", "other": b"NOOP"}
            history.on_appended(len(log), b"1 " + names[kind] + what.encode())
        elif kind == "cut":
            index = max(forgotten + 1, len(log) + 1 - what)
            del log[index - 1 :]
            history.on_truncated(index)
        else:
            forgotten = max(forgotten, len(log) - what)
            history.forget_to(forgotten)
        changes = [i for i in range(forgotten + 1, len(log) + 1) if replay(i) != replay(i - 1)]
        assert history.current == replay(len(log))
        assert history.newest_change() == max(changes, default=0)
        for node in IDS:
            assert (node in history) == (node in history.current)
            for commit in range(forgotten, len(log) + 1):
                out = node not in replay(len(log)) and any(node in replay(i - 1) for i in changes if i > commit)
                assert history.removed_since(commit, node) == out


# ---------------------------------------------------------------------- durability


class DumbDisk:
    """A log of numbered entries, a file, and the jobs that write it. Entries that are in both are durable."""

    def __init__(self) -> None:
        self.log: list[int] = []
        self.file: list[int] = []
        self.jobs: list[tuple[int, list[int]]] = []

    def durable(self) -> int:
        """Returns up to which index file and log are equal."""
        agree = 0
        for ours, there in zip(self.log, self.file, strict=False):
            if ours != there:
                break
            agree += 1
        return agree


@pytest.mark.medium
@settings(max_examples=300)
@given(steps=st.lists(st.tuples(st.sampled_from(["append", "cut", "issue", "stored"]), st.integers(1, 5)), max_size=60))
def test_durable_index_never_exceeds_what_the_disk_has(steps: list[tuple[str, int]]) -> None:
    durability = Durability(0, HardState(0, None))
    disk, names, handed = DumbDisk(), iter(range(1 << 20)), 0
    for kind, number in steps:
        if kind == "append":
            disk.log += [next(names) for _ in range(number)]
        elif kind == "cut" and len(disk.log) >= number:
            index = len(disk.log) - number + 1
            del disk.log[index - 1 :]
            durability.truncate_to(index - 1)
            handed = min(handed, index - 1)
        elif kind == "issue":
            ticket = durability.issue(len(disk.log), None)
            disk.jobs.append((ticket, list(disk.log)))  # what the file holds once it is done
            handed = len(disk.log)
        elif kind == "stored" and disk.jobs:
            done = disk.jobs[: min(number, len(disk.jobs))]
            del disk.jobs[: len(done)]
            disk.file = done[-1][1]
            durability.on_stored(done[-1][0], 1)
        assert durability.index <= disk.durable()
        assert durability.is_slow(1.0, 0.5) == bool(disk.jobs)
        if not disk.jobs:
            assert durability.index == handed  # with no job in flight, it is exactly that


def test_hard_state_is_that_of_the_newest_finished_job() -> None:
    durability = Durability(0, HardState(1, None))
    first = durability.issue(0, HardState(2, "a"))
    second = durability.issue(3, None)
    third = durability.issue(3, HardState(3, None))
    durability.on_stored(first, 3)
    assert (durability.hard_state, durability.index) == (HardState(2, "a"), 0)
    durability.on_stored(second, 3)
    assert (durability.hard_state, durability.index) == (HardState(2, "a"), 3)
    durability.on_stored(third, 3)
    assert (durability.hard_state, durability.index) == (HardState(3, None), 3)
    durability.on_stored(first, 3)  # a repeated report changes nothing
    with pytest.raises(InvariantViolation):
        durability.on_stored(third + 1, 3)


# ---------------------------------------------------------------------- messages that wait for the disk


def test_votes_are_sent_only_after_their_hard_state_is_durable() -> None:
    durability = Durability(0, HardState(1, None))
    durability.hold(1, Send("b", Vote(1, False), 7))
    assert durability.end_turn(1) == ([Send("b", Vote(1, False), 7)], {})
    durability.hold(2, Send("b", Vote(2, True), 7))
    earlier, ticket = durability.issue(0, None), durability.issue(0, HardState(2, "b"))
    assert durability.end_turn(2) == ([], {})
    durability.hold(2, Send("c", Vote(2, False), 8))  # made while that one is in flight
    assert durability.end_turn(2) == ([], {})
    assert durability.on_stored(earlier, 2) == ([], {})
    assert [(send.to, send.link) for send in durability.on_stored(ticket, 2)[0]] == [("b", 7), ("c", 8)]
    assert durability.on_stored(ticket, 2) == ([], {})


def test_votes_of_an_earlier_term_are_dropped() -> None:
    durability = Durability(0, HardState(1, None))
    durability.hold(1, Send("b", Vote(1, True), 7))
    ticket = durability.issue(0, HardState(1, "b"))
    assert durability.end_turn(1) == ([], {})
    assert durability.on_stored(ticket, 2) == ([], {})


def test_each_link_gets_one_acknowledgement_after_the_write_of_the_turn() -> None:
    durability = Durability(0, HardState(1, None))
    earlier = durability.issue(1, None)
    for has_new in (False, True, False):
        durability.schedule_ack("a", 7, has_new)
    durability.schedule_ack("a", 8, False)
    durability.issue(3, None)
    assert durability.end_turn(1) == ([], {8: "a"})  # nothing new came on link 8, so there is nothing to wait for
    assert durability.on_stored(earlier, 1) == ([], {})
    durability.schedule_ack("a", 7, True)
    last = durability.issue(4, None)
    durability.end_turn(1)
    assert durability.on_stored(last, 1) == ([], {7: "a"})


# ---------------------------------------------------------------------- progress

PROGRESS_STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("send"), st.integers(0, 4)),
        st.tuples(st.just("ack"), st.integers(0, 30)),
        st.tuples(st.sampled_from(["up", "down", "snapshot", "answer"]), st.just(0)),
        st.tuples(st.just("probe"), st.integers(1, 30)),
    ),
    max_size=60,
)


@pytest.mark.medium
@settings(max_examples=300)
@given(steps=PROGRESS_STEPS)
def test_progress_keeps_its_invariants(steps: list[tuple[str, int]]) -> None:
    """`match` is below `next` and never falls. The bytes in flight are exactly those sent after `match`."""
    progress = Progress(5, 0.0)
    last_match = 0
    flying: list[tuple[int, int]] = []
    for kind, number in steps:
        if kind == "send" and progress.may_send(3, 100):
            progress.sent(progress.next_index - 1, number, 10 * number, 0)
            if progress.state is ProgressState.REPLICATE and number:
                flying.append((progress.next_index - 1, 10 * number))
        elif kind == "ack" and progress.linked:
            progress.unanswered = False
            progress.acknowledged(min(number, progress.sent_index))
            if progress.state is ProgressState.PROBE:
                progress.state = ProgressState.REPLICATE
            flying = [(last, size) for last, size in flying if last > progress.match_index]
        elif kind == "answer":
            progress.answered_link = True
        elif kind == "probe":
            progress.probe_from(max(number, progress.match_index + 1))
            flying = []
        elif kind in ("up", "down", "snapshot"):
            {"up": progress.on_link_up, "down": progress.on_link_down, "snapshot": progress.need_snapshot}[kind]()
            flying = []
        assert last_match <= progress.match_index < progress.next_index
        assert progress.inflight_bytes == sum(size for _, size in flying)
        assert len(flying) <= 3
        assert not progress.linked or progress.match_index <= max(last_match, progress.sent_index)
        last_match = progress.match_index


def test_acknowledged_entries_are_no_longer_in_flight() -> None:
    progress = Progress(1, 0.0)
    progress.on_link_up()
    progress.state = ProgressState.REPLICATE
    for count, size in ((2, 20), (1, 7), (3, 9)):
        progress.sent(progress.next_index - 1, count, size, 0)
    assert (progress.next_index, progress.inflight_bytes) == (7, 36)
    in_flight = {1: 36, 2: 16, 3: 9, 5: 9, 6: 0}
    for index, nbytes in in_flight.items():
        progress.acknowledged(index)
        assert (progress.match_index, progress.next_index, progress.inflight_bytes) == (index, 7, nbytes)
    progress.sent(6, 1, 5, 0)
    progress.on_link_down()  # its answer is lost
    assert (progress.next_index, progress.inflight_bytes) == (7, 0)


def test_new_link_resets_what_was_sent_on_the_old_one() -> None:
    progress = Progress(5, 0.0)
    progress.on_link_up()
    progress.sent(4, 6, 60, 9)
    progress.acknowledged(7)
    progress.on_snapshot_sent(20)
    assert (progress.sent_index, progress.sent_commit) == (20, 9)
    progress.on_link_down()
    progress.on_link_up()
    assert (progress.sent_index, progress.sent_commit, progress.match_index, progress.next_index) == (0, 0, 7, 8)
    assert (progress.unanswered, progress.answered_link) == (False, False)


@pytest.mark.parametrize("state", ProgressState)
@pytest.mark.parametrize("linked", [False, True])
@pytest.mark.parametrize("unanswered", [False, True])
@pytest.mark.parametrize("answered", [False, True])
@pytest.mark.parametrize("lost", [False, True])
def test_may_send_and_may_heartbeat_for_every_state_of_a_member(
    state: ProgressState, linked: bool, unanswered: bool, answered: bool, lost: bool
) -> None:
    progress = Progress(5, 0.0)
    progress.state, progress.linked, progress.unanswered = state, linked, unanswered
    progress.answered_link, progress.lost_log = answered, lost
    served = linked and not lost
    one_at_a_time = state is ProgressState.PROBE or not answered
    assert progress.may_send(8, 100) == (
        served and state is not ProgressState.SNAPSHOT and not (one_at_a_time and unanswered)
    )
    assert progress.may_heartbeat() == (served and (answered or not unanswered))


# ---------------------------------------------------------------------- trimming


@pytest.mark.parametrize(
    ("entries", "applied", "needed", "target"),
    [
        (128, 128, 1000, 0),  # 2 x 64 stay
        (129, 129, 1000, 65),  # one more: 64 are left
        (300, 129, 1000, 65),  # what is not applied is not looked at
        (300, 128, 1000, 0),
        (300, 300, 20, 20),  # somebody needs what follows 20
        (300, 300, 236, 236),
        (300, 300, 237, 236),
        (300, 300, 0, 0),
    ],
)
def test_log_is_trimmed_only_up_to_applied_entries_that_nobody_needs(
    entries: int, applied: int, needed: int, target: int
) -> None:
    trimming, log = Trimming(Config()), RaftLog()
    log.extend([1] * entries, [b"1 APP - x"] * entries)
    assert trimming.target(log, applied, lambda _: needed, 0.0) == 0
    assert trimming.target(log, applied, lambda _: needed, 0.999) == 0  # all of it was applied within the last second
    assert trimming.target(log, applied, lambda _: needed, 1.0) == target


def test_applied_entries_stay_for_exactly_the_keep_time() -> None:
    trimming, log = Trimming(Config(trim_keep=1, trim_keep_time=2.0)), RaftLog()
    log.extend([1] * 30, [b"1 NOOP"] * 30)
    for index, now in ((10, 0.0), (20, 1.0), (30, 5.0)):
        trimming.target(log, index, lambda _: 99, now)
    targets = {5.0: 20, 6.5: 20, 7.0: 29}
    assert {now: trimming.target(log, 30, lambda _: 99, now) for now in targets} == targets


@pytest.mark.medium
@given(st.lists(st.one_of(st.just(0), st.integers(0, 9)), max_size=80))
def test_applied_entries_are_kept_for_the_keep_time_and_at_most_an_eighth_longer(applied: list[int]) -> None:
    """`applied` has the number of entries that are applied in each second."""
    trimming, log, times = Trimming(Config(trim_keep=0, trim_keep_time=16.0)), RaftLog(), list[int]()
    for now, count in enumerate(applied):
        log.extend([1] * count, [b"1 NOOP"] * count)
        times += [now] * count
        target = trimming.target(log, len(times), lambda _: 1 << 40, float(now))
        assert sum(time <= now - 18 for time in times) <= target <= sum(time <= now - 16 for time in times)


@pytest.mark.medium
@given(
    sizes=st.lists(st.integers(0, 50), min_size=1, max_size=40), applied=st.integers(0, 40), limit=st.integers(1, 600)
)
def test_oversized_log_is_trimmed_even_if_a_member_needs_it(sizes: list[int], applied: int, limit: int) -> None:
    trimming, log = Trimming(Config(max_log_bytes=limit)), RaftLog()
    log.extend([1] * len(sizes), [b"1 APP - " + b"x" * size for size in sizes])
    applied = min(applied, len(sizes))
    target = trimming.target(log, applied, lambda _: 0, 0.0)
    assert 0 <= target <= applied
    log.trim_to(target)
    assert log.nbytes <= limit or target == applied  # everything that may be dropped was dropped
    if target:  # and no entry more than necessary
        assert log.nbytes + len(b"1 APP - ") + sizes[target - 1] > limit


def test_fewer_entries_are_kept_if_they_are_large() -> None:
    trimming = Trimming(Config(trim_keep_time=0.0))
    log = RaftLog()
    log.extend([1] * 10, [b"1 APP - ".ljust(4 << 20, b"x")] * 10)
    assert trimming.target(log, 10, lambda _: 10, 0.0) == 6
    assert trimming.target(log, 10, lambda _: 2, 0.0) == 2  # a member needs the others


def test_log_is_trimmed_to_the_current_size_limit() -> None:
    trimming = Trimming(Config(trim_keep=1000, max_log_bytes=100))
    log = RaftLog()
    log.extend([1] * 20, [b"1 APP - 23"] * 20)  # ten bytes each
    assert trimming.target(log, 20, lambda _: 0, 0.0) == 10
    trimming.max_bytes = 200
    assert trimming.target(log, 20, lambda _: 0, 0.0) == 0
    log.append(1, b"1 APP - 23")
    assert trimming.target(log, 21, lambda _: 0, 0.0) == 1


# ---------------------------------------------------------------------- reads


def test_reads_share_the_round_that_begins_after_them() -> None:
    reads = ReadRounds()
    assert not reads.wants_round
    reads.add("a")
    reads.add("b")
    assert (reads.wants_round, reads.is_in_flight) == (True, False)
    reads.begin(4, 10)
    reads.add("c")
    assert (reads.wants_round, reads.is_in_flight) == (False, True)
    assert reads.confirm() == [("a", 10), ("b", 10)]
    assert reads.wants_round
    reads.begin(5, 12)
    reads.add("d")
    assert reads.fail_all() == ["c", "d"]
    assert (reads.wants_round, reads.is_in_flight, reads.confirm()) == (False, False, [])
