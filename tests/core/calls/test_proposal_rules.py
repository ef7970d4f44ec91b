"""The proposals of a node: identity, limits, room and order of commands that share an entry (PROTOCOL 6)."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from lone_member import FOUNDER, alone
from raftfast.config import Config
from raftfast.core.calls.pending import ClientSession
from raftfast.core.calls.proposals import Proposals
from raftfast.core.metadata.entries import NodeFail
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.orders import Answer
from raftfast.errors import (
    Busy,
    CommandFailed,
    Dropped,
    NodeClosed,
    RaftError,
    Rejected,
    StorageError,
    UnknownOutcome,
)
from raftfast.hot import batch
from wiring import Token


class Table:
    """The proposals of a node, without the node. If `reason` is set, commands are refused with it."""

    def __init__(self, **knobs: Any) -> None:
        ids = itertools.count(1)
        self.reason: RaftError | None = None
        self.config = Config(node_timeout=1.0, **knobs)
        self.proposals = Proposals(self.config, lambda: f"{next(ids):040x}", self.answer, self.refuse)
        self.proposals.intake.serve(Token, lambda: None)
        self.now = 0.0

    def ignore_pace(self) -> None:
        self.proposals.pace.next_entry = lambda: 1024  # type: ignore[method-assign]

    def refuse(self) -> None:
        if self.reason is not None:
            raise self.reason

    def answer(self, answer: Answer) -> None:
        token, result, error = answer
        token.set_result(result) if error is None else token.set_exception(error)

    def submit(self, *commands: bytes) -> list[Token]:
        return [self.proposals.intake.submit(command) for command in commands]

    def wait(self, *commands: bytes) -> list[Token]:
        """Adds commands that wait for room. Returns a token for each part that stays together."""
        parts = [(Token(), *part) for part in self.proposals.intake.cut(commands)]
        for token, part, size in parts:
            self.proposals.calls.enqueue(token, part, size, self.now, as_list=True)
        return [token for token, *_ in parts]

    def leaving(self, term: int = 1) -> list[bytes]:
        return self.proposals.take_unsent(term, self.now)

    def decide(self, *entries: bytes) -> None:
        """Applies the entries. The answer to each command is the command itself."""
        for entry in entries:
            found = batch.unpack(b"1 " + entry)
            assert found is not None
            self.proposals.complete(found[0], found[3] or None, None)


def bodies(entries: Iterable[bytes]) -> list[Any]:
    """Returns the commands of each entry. A cluster entry is returned itself."""
    found = [(entry, batch.unpack(b"1 " + entry)) for entry in entries]
    return [entry if commands is None else commands[3] for entry, commands in found]


# ---------------------------------------------------------------------- identity


def test_entry_that_is_sent_again_has_the_same_bytes() -> None:
    """If it were packed again without cancelled commands, logs could have two entries with one identity."""
    table = Table()
    tokens = table.submit(b"a", b"b\n", b"c")
    first = table.leaving()
    assert bodies(first) == [[], [b"a", b"b\n", b"c"]]
    tokens[1].given_up = True
    table.submit(b"d")
    table.proposals.on_leader(2, "x")
    again = table.leaving(2)
    assert again[:2] == first
    assert bodies(again[2:]) == [[b"d"]]
    table.proposals.send_all_again()
    assert table.leaving(2) == again
    table.decide(*again)
    assert [token.result for token in tokens] == [b"a", None, b"c"]


def test_entry_that_is_applied_before_it_is_sent_again_is_not_sent_again() -> None:
    table = Table()
    (token,) = table.submit(b"x")
    sent = table.leaving()
    table.proposals.on_leader(2, "x")
    table.decide(*sent)
    assert token.result == b"x"
    assert table.leaving(2) == []


# ---------------------------------------------------------------------- limits


@pytest.mark.parametrize("most", [1, 129, 1000, 1 << 20])
def test_entry_exceeds_max_append_bytes_only_for_a_single_command(most: int) -> None:
    """Nodes with slow links set it. A longer frame would take longer than the timeout, and cause endless elections."""
    table = Table(max_append_bytes=most)
    table.ignore_pace()
    commands = [b"\n" * (number % 40) for number in range(200)]
    table.submit(*commands)
    table.wait(*commands[:2])
    _, *entries = table.leaving()
    assert [command for body in bodies(entries) for command in body] == commands + commands[:2]
    for entry in entries:
        assert len(b"%d " % (1 << 63) + entry) <= most or entry.startswith(b"APP ")


def test_limit_of_pending_bytes_counts_escapes_and_lengths() -> None:
    """32 MiB of newlines are 64 MiB on a link, which is more than may wait there. Each repetition would close it."""
    table = Table(max_pending_bytes=1000)
    table.submit(b"\n" * 400)
    with pytest.raises(Busy, match="bytes of proposals are pending"):
        table.submit(b"\n" * 100)
    table.submit(b"." * 100)
    assert table.proposals.intake.nbytes == 808 + 108
    ((commands, _), *others) = table.proposals.intake.cut([b""] * 126)
    assert (len(commands), len(others)) == (125, 1)


def test_one_command_always_fits_if_nothing_is_pending() -> None:
    table = Table(max_pending=1, max_pending_bytes=1)
    (token,) = table.submit(b"long")
    with pytest.raises(Busy):
        table.submit(b"")
    table.decide(*table.leaving())
    assert token.result == b"long"
    table.submit(b"long again")


# ---------------------------------------------------------------------- room


def test_new_commands_do_not_overtake_callers_that_wait_for_room() -> None:
    """Otherwise many small commands could starve a large one."""
    table = Table(max_pending=4)
    table.submit(b"1", b"2", b"3")
    (late,) = table.wait(b"4", b"5")
    (later,) = table.wait(b"6")
    with pytest.raises(Busy, match="2 callers are already waiting for capacity"):
        table.submit(b"7")
    assert not table.proposals.calls.admit_waiting(
        table.now
    )  # the first one does not fit, so the next one is not tried
    opening, *entries = table.leaving()
    table.decide(opening, *entries)
    assert table.proposals.calls.admit_waiting(table.now)
    table.submit(b"8")
    (entry,) = table.leaving()
    assert bodies([entry]) == [[b"4", b"5", b"6", b"8"]]
    table.decide(entry)
    assert (late.result, later.result) == ([b"4", b"5"], [b"6"])


def test_caller_that_gave_up_waiting_does_not_block_the_next_one() -> None:
    table = Table(max_pending=2)
    table.submit(b"1", b"2")
    first, second = table.wait(b"3") + table.wait(b"4")
    first.given_up = True
    table.decide(*table.leaving())
    assert table.proposals.calls.admit_waiting(table.now)
    assert bodies(table.leaving()) == [[b"4"]]
    assert not first.answered
    assert second not in table.proposals.calls.waiting


def test_waiting_callers_get_the_reason_if_commands_are_refused() -> None:
    """Otherwise they could wait forever, for example if the disk is full."""
    table = Table(max_pending=1)
    table.submit(b"1")
    waiting = table.wait(b"2", b"3")
    table.decide(*table.leaving())
    table.reason = StorageError("full")
    assert table.proposals.calls.admit_waiting(table.now)
    assert [str(token.error) for token in waiting] == ["full"] * 2
    with pytest.raises(StorageError):
        table.submit(b"4")
    table.reason = None
    table.submit(b"4")  # without a turn in between


def test_reason_is_checked_for_each_command_while_commands_are_held_back() -> None:
    table = Table()
    table.submit(b"1")
    table.reason = Rejected("forgotten")
    table.submit(b"2")  # without `is_held`, the reason is not checked
    table.proposals.intake.is_held = True
    for _ in range(2):
        with pytest.raises(Rejected):
            table.submit(b"3")
    table.reason = None
    table.submit(b"4")
    assert not table.proposals.intake.is_held


def test_proposals_of_all_kinds_are_sent_in_the_order_of_the_calls() -> None:
    """So the calls of one caller keep their order."""
    table, client = Table(), ClientSession("c" * 40)
    table.submit(b"1", b"2")
    table.submit(b"3")
    table.proposals.add_session(client, 0, b"", Token(), table.now)
    table.submit(b"4")
    table.proposals.add_session(client, 1, b"own", Token(), table.now)
    assert bodies(table.leaving()) == [[], [], [b"1", b"2", b"3", b"4"], [b"own"]]


def test_commands_that_were_never_sent_fail_as_without_effect() -> None:
    table = Table(max_pending=4)
    (sent,) = table.submit(b"1")
    entries = table.leaving()
    taken = table.submit(b"2", b"3")
    (waits,) = table.wait(b"4")
    table.proposals.fail_all(lambda was_sent: NodeClosed("closed").once_sent(was_sent))
    told = [token.error for token in (sent, *taken, waits)]
    assert [error.may_take_effect for error in told] == [True, False, False, False]  # type: ignore[union-attr]
    assert len(set(map(id, told))) == 4
    assert (table.proposals.intake.count, table.proposals.intake.nbytes, table.leaving()) == (0, 0, [])
    table.decide(*entries)  # the entries are applied after all, but nobody is answered twice


def test_answers_from_a_snapshot_distinguish_success_and_failure() -> None:
    """Otherwise the caller of a failed command would be told that it succeeded."""

    def apply(number: int, command: bytes) -> bytes | None:
        if command == b"fail":
            raise ValueError("at 0x7f00")
        return command or None

    for commands in ([b"", b"fail", b"x"], [b"", b""], [b"fail"]):
        for most, kept in ((100, True), (0, commands == [b"", b""])):
            table, sessions = Table(), Sessions(8, most, 8)
            tokens = table.submit(*commands)
            for index, entry in enumerate(table.leaving(), 1):
                key, client_id, sequence, found = batch.unpack(b"1 " + entry)  # type: ignore[misc]
                if not sequence:
                    sessions.open(str(client_id), index)
                    continue
                sessions.record(str(client_id), sequence, index, batch.pack_results(batch.run(apply, 1, found)))
                status = sessions.status_of(str(client_id), sequence)
                table.proposals.complete_duplicate(key, status)  # type: ignore[arg-type]
            for token, command in zip(tokens, commands, strict=True):
                expected = UnknownOutcome if not kept else CommandFailed if command == b"fail" else type(None)
                assert type(token.error) is expected
                assert token.result == (command or None if kept and command != b"fail" else None)


class Life:
    """Random events for a table: calls, changes of the leader, and entries that are applied."""

    def __init__(self, seed: int) -> None:
        self.source = random.Random(seed)
        choose = self.source.choice
        self.table = Table(
            max_pending=choose((1, 4, 50)),
            max_pending_bytes=choose((1, 300, 1 << 20)),
            session_window=choose((1, 3, 99)),
        )
        self.term = 1
        self.client = ClientSession("c" * 40)
        self.tokens: list[Token] = []
        self.first_sent: dict[bytes, int] = {}
        self.on_way: list[bytes] = []

    def step(self) -> None:
        table, proposals = self.table, self.table.proposals
        kind = self.source.randrange(12)
        if kind < 4:
            self.call(lambda: self.tokens.extend(table.submit(b"%d" % len(self.tokens))))
        elif kind == 4:
            self.tokens += table.wait(*[b"\n"] * self.source.randint(1, 5))
        elif kind in (5, 6):
            sequence = self.client.take_sequence()
            add = lambda now: proposals.add_session(self.client, sequence, b"own", self.token(), now)  # noqa: E731
            self.call(lambda: proposals.calls.admit(Token(), 1, 11, add, table.now, wait=False))
        elif kind == 7:
            self.leave()
        elif kind == 8:
            self.term += 1
            proposals.on_leader(self.term, "x")
        elif kind == 9 and self.on_way:
            table.decide(self.on_way.pop(self.source.randrange(len(self.on_way))))
        elif kind == 10:
            table.now += self.source.choice((0.0, 0.5, 2.0))
            proposals.expire(table.now)
        elif self.tokens:
            self.source.choice(self.tokens).given_up = True
        proposals.calls.admit_waiting(table.now)

    def token(self) -> Token:
        self.tokens.append(Token())
        return self.tokens[-1]

    def call(self, call: Callable[[], object]) -> None:
        before, tokens = self.table.proposals.intake.count, len(self.tokens)
        try:
            call()
        except Busy:
            assert before, "one always fits"
            del self.tokens[tokens:]

    def leave(self) -> None:
        leaving = self.table.leaving(self.term)
        for entry in leaving:
            if batch.unpack(b"1 " + entry) is not None:
                self.first_sent.setdefault(entry, len(self.first_sent))
        order = [self.first_sent[entry] for entry in leaving if entry in self.first_sent]
        assert order == sorted(order), "they left in another order than before"
        self.on_way += leaving


@pytest.mark.medium
def test_each_caller_is_answered_once_and_the_counts_return_to_zero() -> None:
    for seed in range(150):
        print(f"seed {seed}")
        life = Life(seed)
        for _ in range(120):
            life.step()
        proposals = life.table.proposals
        open_ones = list(proposals.pending)
        assert {proposal for proposal in proposals.unsent if proposal.is_open} <= set(open_ones)
        life.table.ignore_pace()
        life.leave()  # this packs all accepted commands into entries
        open_ones = list(proposals.pending)
        assert proposals.intake.count == sum(proposal.count for proposal in open_ones)
        assert proposals.intake.nbytes == sum(proposal.nbytes for proposal in open_ones)
        proposals.fail_all(lambda sent: Dropped("the end"))
        assert (proposals.intake.count, proposals.intake.nbytes) == (0, 0)
        assert all(token.answered or token.given_up for token in life.tokens)


def test_entries_that_the_node_itself_proposes_are_not_refused_as_busy() -> None:
    """The error would end the node's own heartbeat."""
    member = alone()
    for number in range(2):
        member.propose_entry(NodeFail(f"{number:040x}"), object(), 0.0)
    with pytest.raises(Busy):
        member.propose_entry(NodeFail(FOUNDER), object(), 0.0)
    member.changes.add_wanted(NodeFail(FOUNDER).encode(), 0.0)
    assert member.proposals.intake.count == 3


def test_copy_of_a_sessions_command_waits_for_a_full_log_and_its_refusal_proves_nothing() -> None:
    table = Table()
    token = Token()
    table.proposals.add_session(ClientSession("c" * 40), 1, b"own", token, table.now)
    (entry,) = table.leaving()
    table.reason = Busy("too much of the log is uncommitted")
    table.proposals.expire(4)
    assert not table.leaving()
    table.reason = None
    table.proposals.expire(5)
    assert not table.leaving()
    table.proposals.expire(8)
    assert table.leaving() == [entry]
    table.proposals.on_refused(entry, Rejected("full"))
    assert isinstance(token.error, UnknownOutcome)


def test_cancelled_call_is_sent_although_a_heartbeat_comes_before_its_turn() -> None:
    table = Table()
    (token,) = table.submit(b"a")
    token.done = lambda: True
    table.proposals.expire(table.now)
    table.now += 0.001
    assert bodies(table.leaving())[-1:] == [[b"a"]]
