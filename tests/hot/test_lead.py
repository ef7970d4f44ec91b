"""Tests of the `lead` module: the rule of the commit index, and both twins side by side."""

from __future__ import annotations

import itertools
import random
from typing import Any

import pytest

from raftfast.errors import InvariantViolation
from raftfast.messages import AppendEntries, AppendEntriesAck, TimeoutNow
from twins import IMPLEMENTATIONS, load_twin

ME = "e" * 40
PEERS = ["a" * 40, "b" * 40, "c" * 40, "d" * 40]
COUNTED = (
    "match_index",
    "next_index",
    "state",
    "is_streamed",
    "linked",
    "unanswered",
    "answered_link",
    "applies_voters",
    "takes_pieces",
    "lost_log",
    "echoes_rounds",
    "sent_index",
    "sent_commit",
    "refusals",
    "sent_round",
    "newest_end",
    "acked_round",
    "told_commit",
    "knew_commit",
    "repl_offset",
    "fresh_at",
    "heard_at",
    "silent_since",
    "inflight_bytes",
)


def leading(impl: str, held: int = 3, max_count: int = 4, max_bytes: int = 1000) -> Any:
    """Returns a leader of term 7, whose log has `held` entries of an earlier term."""
    log = load_twin(impl, "log").RaftLog()
    log.extend([5] * held, [b"5 APP - x"] * held)
    made = load_twin(impl, "lead").LeadershipBase(ME, 7, log, max_count, max_bytes, 0.5, 1.0)
    for peer in PEERS:
        made.peers[peer] = load_twin(impl, "lead").ProgressBase(held + 1, 1.0)
    return made


@pytest.mark.parametrize("size", range(6))
def test_leader_commits_an_index_of_its_term_that_a_majority_has(impl: str, size: int) -> None:
    """The leader's own disk counts like that of any voter. A voter that the leader does not know has no entries."""
    made = leading(impl, held=1)
    voters = frozenset([ME, *PEERS, "f" * 40][:size])
    for *reached, durable in itertools.product(range(4), repeat=max(size - 1, 1)):
        for peer, index in itertools.zip_longest(PEERS, reached[:4], fillvalue=0):
            made.peers[peer].match_index = index
        has = [durable if voter == ME else made.peers[voter].match_index if voter in PEERS else 0 for voter in voters]
        most = max((index for index in range(4) if 2 * sum(each >= index for each in has) > len(voters)), default=0)
        for before in range(4):
            expected = max(before, most) if most >= made.first_index else before
            assert made.maybe_commit(voters, durable, before, 2.0) == expected


def test_member_that_lost_its_log_does_not_count_towards_the_majority(impl: str) -> None:
    made = leading(impl, held=0)
    for peer in PEERS[:2]:
        made.peers[peer].match_index = 5
    voters = frozenset([ME, *PEERS[:2]])
    assert made.maybe_commit(voters, 0, 0, 2.0) == 5
    made.peers[PEERS[0]].lost_log = True
    assert made.maybe_commit(voters, 0, 0, 2.0) == 0


def test_entries_reach_the_log_and_all_streamed_members(impl: str) -> None:
    made = leading(impl)
    made.peers[PEERS[0]].is_streamed = True
    message = made.replicate([b"APP - x", b"APP - yy"], 2)
    assert message == AppendEntries(ME, 7, 3, 5, 2, (7, 7), (b"7 APP - x", b"7 APP - yy"), 0)
    assert [made.peers[peer].sent_index for peer in PEERS[:2]] == [5, 0]


def test_nothing_is_counted_if_the_log_refuses_the_entries(impl: str) -> None:
    made = leading(impl)
    made.peers[PEERS[0]].is_streamed = True
    with pytest.raises(TypeError):
        made.replicate([None], 0)
    assert made.peers[PEERS[0]].sent_index == 0


@pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
@pytest.mark.parametrize("seed", range(40))
def test_twins_agree_after_the_same_random_calls(seed: int) -> None:
    """The same random calls lead to the same counters, messages and errors."""
    rng = random.Random(seed)
    limits = rng.choice((1, 3, 40)), rng.choice((30, 1 << 20))
    twins = [leading(impl, 3, *limits) for impl in ("c", "py")]
    now = 1.0
    for _ in range(400):
        now += rng.random()
        peer = rng.choice(PEERS)
        last = twins[0]._log.last_index
        kind = rng.choice(("lead", "lead", "ack", "ack", "ack", "round", "link", "drop", "sent", "state", "commit"))
        index = rng.choice((0, last // 2, last, last + 5, (1 << 64) - 1))
        number = rng.randrange(12)
        flag = rng.random() < 0.8
        made = []
        for twin, impl in zip(twins, ("c", "py"), strict=True):
            of_peer = twin.peers[peer]
            result: Any = None
            if kind == "lead":
                result = twin.replicate([b"APP - " + b"x" * number] * (number % 3), last // 2)
            elif kind == "ack":
                round_ = None if number == 0 else twin.round + number - 9 if twin.round + number >= 9 else 0
                result = twin.record_ack(of_peer, AppendEntriesAck(7, flag, index, number - 5, round_), now)
            elif kind == "round":
                result = twin.enter_round(twin.round + 1, now, last // 2, now - 4)
            elif kind == "link":
                of_peer.is_streamed = flag
            elif kind == "drop":
                result = of_peer.drop_inflight()
            elif kind == "sent":
                result = of_peer.sent(last, 0, 0, last), of_peer.acknowledged(last // 2)
            elif kind == "state":
                of_peer.state = list(load_twin(impl, "lead").ProgressState)[number % 3]
                twin.newest_change = last
                of_peer.newest_end, of_peer.sent_round, of_peer.takes_pieces = last, twin.round, flag
            else:
                result = twin.maybe_commit(frozenset([ME, *PEERS[:number]]), last, last // 3, now)
            counted = [[getattr(each, name) for name in COUNTED] for each in twin.peers.values()]
            known = [getattr(twin, name) for name in ("round", "first_index", "notice_at", "committed_at")]
            windows = twin.has_window(), [each.has_window(number, 50) for each in twin.peers.values()]
            made.append((kind, result, counted, known, windows, twin._log.lines(1, twin._log.last_index + 1)))
        assert made[0] == made[1]


class Raft:
    """The part of a Raft that a steady leader uses."""

    def __init__(self) -> None:
        self.now = 1.0
        self.current_term = 7
        self.commit_index = 3

    def commit_to(self, index: int) -> None:
        self.commit_index = index


def steady(impl: str, next_entry: Any = None) -> Any:
    """Returns a leader of term 7 that follows the linked members `PEERS[:2]` on links 0 and 1."""
    twin = load_twin(impl, "lead")
    made = leading(impl, 3, 40, 1 << 20)
    for peer in PEERS[:2]:
        made.peers[peer].is_streamed = True
        made.peers[peer].state = twin.ProgressState.REPLICATE

    class Steady(twin.SteadyLeader):  # type: ignore[misc, name-defined]
        def on_batches(self, *args: object) -> object:
            return args

        def on_request(self, *args: object) -> object:
            return args

        def notices(self) -> object:
            return "notices"

    waits: list[dict[str, float]] = [{}, {"snapshot": 0.5}]
    raft, writes = Raft(), twin.Writes(3)
    answering = {link: (waits[link], made.peers[PEERS[link]]) for link in range(2)}
    path = Steady(raft, made, writes, frozenset([ME, *PEERS[:2]]), answering, next_entry, lambda *job: job)
    return path, raft, writes, made, waits


def test_steady_leader_commits_entries_that_a_majority_has(impl: str) -> None:
    path, raft, writes, made, waits = steady(impl)
    message = AppendEntries(ME, 7, 3, 5, 3, (7, 7), (b"7 APP - x", b"7 APP - y"), 0)
    assert path.append([b"APP - x", b"APP - y"], 2.0) == ((1, 4, message.lines), [(0, message), (1, message)])
    assert waits == [{"log": 2.0}, {"snapshot": 0.5, "log": 2.0}]
    assert path.on_message(1, AppendEntriesAck(7, True, 4, 0, 0), 3.0) is load_twin(impl, "lead").NO_ORDERS
    assert waits == [{"log": 2.0}, {}]
    assert path.on_stored(1, 4.0) == (None, [])
    assert (raft.now, raft.commit_index, writes.index, len(writes)) == (4.0, 4, 5, 0)
    made.newest_awaited = 5
    assert path.on_message(0, AppendEntriesAck(7, True, 5, 0, 0), 5.0) == "notices"


def test_a_steady_leader_sends_its_own_commands_while_all_members_have_room(impl: str) -> None:
    given = iter([b"APP - x", None])
    path, _, _, made, _ = steady(impl, lambda term, now: (term, now) == (7, 2.0) and next(given))
    assert path.on_commands(2.0)[0] == (1, 4, (b"7 APP - x",))
    assert path.on_commands(2.0) == (2.0,)
    made.peers[PEERS[0]].inflight_bytes = 1 << 20
    assert path.on_commands(2.0) is None


def test_steady_leader_ignores_refusals_other_terms_and_unknown_links(impl: str) -> None:
    """Such an answer changes nothing and returns None, so that the general code handles it."""
    path, raft, _, made, _ = steady(impl)
    path.append([b"APP - x"], 2.0)
    for link, ack in (
        (0, AppendEntriesAck(7, False, 4, 0, 0)),
        (0, AppendEntriesAck(8, True, 4, 0, 0)),
        (2, AppendEntriesAck(7, True, 4, 0, 0)),
    ):
        assert path.on_message(link, ack, 3.0) is None
    assert raft.now == 2.0
    assert made.peers[PEERS[0]].heard_at is None
    assert path.on_message(5, TimeoutNow(7), 3.0) == (5, TimeoutNow(7), 3.0)


def test_finished_write_does_not_count_entries_that_were_dropped(impl: str) -> None:
    writes = load_twin(impl, "lead").Writes(3)
    assert [writes.begin(index, float(index)) for index in (5, 9, 10)] == [1, 2, 3]
    writes.truncate_to(7)
    assert (writes.index, writes.issued_index, writes.last_ticket) == (3, 10, 3)
    writes.end(2, 20.0)
    assert (writes.index, len(writes), writes.progressed_at) == (7, 1, 20.0)
    assert [writes.is_slow(15.0, limit) for limit in (4.0, 5.0)] == [True, False]
    assert [writes.is_stalled(25.0, limit) for limit in (4.0, 5.0)] == [True, False]
    with pytest.raises(InvariantViolation):
        writes.end(4, 21.0)
    writes.end(3, 22.0)
    assert not writes.is_slow(99.0, 1.0)
    assert not writes.is_stalled(99.0, 1.0)
