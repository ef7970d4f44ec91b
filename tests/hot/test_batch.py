"""Tests of the `batch` module with both twins: entries, limits, and the answers to callers."""

from __future__ import annotations

import asyncio
import itertools
import random
import traceback
import tracemalloc
from types import ModuleType
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftfast.errors import Busy, CommandFailed, Dropped, EntryError, InvariantViolation
from raftfast.messages import MAX_ENTRY_BYTES
from twins import IMPLEMENTATIONS, load_twin

ID = "a1" * 20
KEY = ID.encode() + b":5"
TOP = (1 << 64) - 1
LENGTH = 8
"""Maximum number of bytes for a command's length in an entry, including the comma."""
TWINS = [load_twin(impl, "batch") for impl in IMPLEMENTATIONS]


class Waiter:
    """A future that records its answer."""

    def __init__(self) -> None:
        self.answer: Any = "none"
        self.is_done = False

    def done(self) -> bool:
        return self.is_done

    def set_result(self, result: Any) -> None:
        assert self.answer == "none", "answered twice"
        self.answer = result

    set_exception = set_result


def refuse(count: int, nbytes: int) -> None:
    raise Busy(f"{count} of {nbytes}")


def intake_of(batch: ModuleType, max_count: int = 100, max_bytes: int = 1000, max_entry_bytes: int = 500) -> Any:
    intake = batch.Intake(refuse, max_count, max_bytes, max_entry_bytes)
    intake.serve(Waiter, lambda: None)
    return intake


def entry_of(batch: ModuleType, commands: list[bytes], key: bytes = KEY) -> bytes:
    made = batch.Batch()
    for command in commands:
        made.add(None, [command], batch.measure(command))
    return bytes(made.entry(key))


# ---------------------------------------------------------------------- entries


FORMS: list[tuple[bytes, tuple[bytes, str | None, int, list[bytes]] | None]] = [
    (b"APP - ", (b"-", None, 0, [b""])),
    (b"APP -", (b"-", None, 0, [b""])),
    (b"APP - \x00\xff \t\r\\\\\\n", (b"-", None, 0, [b"\x00\xff \t\r\\\n"])),
    (b"APP %b:0" % KEY[:40], (KEY[:40] + b":0", ID, 0, [])),
    (b"APP %b:0 " % KEY[:40], (KEY[:40] + b":0", ID, 0, [])),
    (b"APP %b " % KEY, (KEY, ID, 5, [b""])),
    (b"APP %b" % KEY, (KEY, ID, 5, [b""])),
    (b"APP %b:%d x  y " % (KEY[:40], TOP), (b"%b:%d" % (KEY[:40], TOP), ID, TOP, [b"x  y "])),
    (b"BATCH %b 1,1 xy" % KEY, (KEY, ID, 5, [b"x", b"y"])),
    (b"BATCH %b 0,0 " % KEY, (KEY, ID, 5, [b"", b""])),
    (b"BATCH %b 3,0,2 a b\\n\\\\" % KEY, (KEY, ID, 5, [b"a b", b"", b"\n\\"])),
    (b"NOOP", None),
    (b"NODE_JOIN APP BATCH", None),
]


@pytest.mark.parametrize(("entry", "expected"), FORMS, ids=[entry[:9].decode("latin-1") for entry, _ in FORMS])
def test_unpack_returns_the_client_and_the_commands_of_an_entry(batch: ModuleType, entry: bytes, expected: Any) -> None:
    assert batch.unpack(b"12 " + entry) == expected


NO_ID, NO_LENGTHS = "must have a client id and a sequence number", "lengths of 2 to 4096 commands"


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (b"APP", NO_ID),
        (b"APP  x", NO_ID),
        (b"APP -x", NO_ID),
        (b"APP %b" % KEY[:40], NO_ID),
        (b"APP %b: x" % KEY[:40], NO_ID),
        (b"APP %b:05 x" % KEY[:40], NO_ID),
        (b"APP %b:+5 x" % KEY[:40], NO_ID),
        (b"APP %b:5_0 x" % KEY[:40], NO_ID),
        (b"APP %b:%d x" % (KEY[:40], TOP + 1), NO_ID),
        (b"APP %b:%b x" % (KEY[:40], b"9" * 5000), NO_ID),
        (b"APP %bz:5 x" % KEY[:39], NO_ID),
        (b"APP %bA:5 x" % KEY[:39], NO_ID),
        (b"APP %b:0 x" % KEY[:40], "opens a session"),
        (b"APP - \\", "backslash"),
        (b"APP - a\\tb", "backslash"),
        (b"APP - \\\\\\", "backslash"),
        (b"APP - \\x\\\\", "backslash"),
        (b"APP - a\nb", "newline"),
        (b"BATCH", "must have lengths and data"),
        (b"BATCH %b" % KEY, "must have lengths and data"),
        (b"BATCH %b 1,1" % KEY, "must have lengths and data"),
        (b"BATCH %b:0 1,1 xy" % KEY[:40], "must have a client id and a sequence number"),
        (b"BATCH - 1,1 xy", "must have a client id and a sequence number"),
        (b"BATCH %b: 1,1 xy" % KEY[:40], NO_ID),
        (b"BATCH %b 2 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b  xy" % KEY, NO_LENGTHS),
        (b"BATCH %b 1,1, xy" % KEY, NO_LENGTHS),
        (b"BATCH %b ,2 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b 01,1 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b -1,3 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b 1;1 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b 10000000,1 xy" % KEY, NO_LENGTHS),
        (b"BATCH %b %b " % (KEY, b",".join([b"0"] * 4097)), NO_LENGTHS),
        (b"BATCH %b 1,1 xyz" % KEY, "a BATCH entry of 3 bytes"),
        (b"BATCH %b 1,2 xy" % KEY, "a BATCH entry of 2 bytes"),
        (b"BATCH %b 9999999,9999999 xy" % KEY, "a BATCH entry of 2 bytes"),
        (b"BATCH %b 1,2 x\\n" % KEY, "a BATCH entry of 2 bytes"),
        (b"BATCH %b 1,1 x\\" % KEY, "backslash"),
        (b"BATCH %b 1,1 x\n" % KEY, "newline"),
    ],
)
def test_unpack_refuses_a_malformed_entry(batch: ModuleType, entry: bytes, reason: str) -> None:
    """The whole entry is checked before any of its commands is returned."""
    with pytest.raises(EntryError, match=reason):
        batch.unpack(b"12 " + entry)


COMMANDS = st.binary(max_size=40) | st.text(alphabet="\\n\nx ,1", max_size=20).map(str.encode)


@pytest.mark.medium
@given(st.lists(COMMANDS, min_size=1, max_size=12), st.integers(1, TOP))
def test_unpack_returns_the_commands_that_were_packed(commands: list[bytes], sequence: int) -> None:
    key = b"%b:%d" % (KEY[:40], sequence)
    entries = {entry_of(batch, commands, key) for batch in TWINS}
    (entry,) = entries
    assert b"\n" not in entry
    assert entry.startswith(b"APP " if len(commands) == 1 else b"BATCH ")
    for batch in TWINS:
        assert batch.unpack(b"7 " + entry) == (key, ID, sequence, commands)


def test_entry_can_hold_4096_commands(batch: ModuleType) -> None:
    commands = [b"%d" % number for number in range(4096)]
    assert batch.unpack(b"7 " + entry_of(batch, commands))[3] == commands


@pytest.mark.medium
def test_longest_command_fits_in_a_line_with_any_term_and_sequence(batch: ModuleType) -> None:
    """Escapes count towards the limit. Otherwise building the entry would fail later, which stops the node."""
    head = b"%d " % TOP
    for command in (b"x" * batch.MAX_COMMAND_BYTES, b"\n" * (batch.MAX_COMMAND_BYTES // 2)):
        line = head + entry_of(batch, [command], b"%b:%d" % (KEY[:40], TOP))
        assert MAX_ENTRY_BYTES - 1 <= len(line) <= MAX_ENTRY_BYTES
        with pytest.raises(EntryError, match="the limit is"):
            batch.measure(command + b"\\")


def _slow(escaped: bytes) -> bytes | None:
    """Undoes the escapes one byte at a time. Returns None if the data is invalid."""
    out, at = bytearray(), 0
    while at < len(escaped):
        byte = escaped[at : at + 1]
        if byte == b"\n":
            return None
        if byte == b"\\":
            at += 1
            byte = {b"\\": b"\\", b"n": b"\n"}.get(escaped[at : at + 1], b"")
            if not byte:
                return None
        out += byte
        at += 1
    return bytes(out)


def _check_escapes(batch: ModuleType, escaped: bytes) -> None:
    expected = _slow(escaped)
    if expected is None:
        with pytest.raises(EntryError, match="newline" if b"\n" in escaped else "backslash"):
            batch.unpack(b"1 APP - " + escaped)
    else:
        assert batch.unpack(b"1 APP - " + escaped)[3] == [expected]
        assert entry_of(batch, [expected], b"-") == b"APP - " + escaped
        assert batch.measure(expected) == len(escaped) + LENGTH


@pytest.mark.medium
def test_unpack_agrees_with_a_simple_decoder_of_escapes(batch: ModuleType) -> None:
    """Each command also has exactly one escaped form."""
    for length in range(7):
        for letters in itertools.product(b"\\n\nx", repeat=length):
            _check_escapes(batch, bytes(letters))


@pytest.mark.medium
@pytest.mark.parametrize("piece", [b"\\n", b"\\\\", b"\\\\n", b"\\\\\\n\\\\", b"\\", b"\\\\\\", b"\\\xdc", b"\n"])
def test_escapes_are_right_at_each_place_of_a_block(batch: ModuleType, piece: bytes) -> None:
    """The compiled twin takes 16 bytes at a time, and the last two blocks in another way."""
    plain = bytes(range(128, 256))
    for before, after in itertools.product(range(34), range(35)):
        _check_escapes(batch, plain[:before] + piece + plain[64 : 64 + after])


@pytest.mark.medium
@pytest.mark.parametrize("plain_share", [0, 0.5, 0.9, 0.99])
def test_escapes_are_right_at_any_density(batch: ModuleType, plain_share: float) -> None:
    source = random.Random(20_261_230)
    plain = [bytes([byte]) for byte in range(256) if byte not in b"\\\n"]
    for size in [*range(100), 239, 240, 241, 256, 3000]:  # the compiled twin counts 240 bytes at a time
        kinds = (plain if source.random() < plain_share else [b"\\n", b"\\\\"] for _ in range(size))
        escaped = b"".join(map(source.choice, kinds))
        _check_escapes(batch, escaped)
        _check_escapes(batch, changed(source, escaped))


@pytest.mark.medium
@pytest.mark.parametrize("command", [b"\\", b"\n", b"\\\n", b"x\\"])
@pytest.mark.parametrize("count", [1, 2])
def test_unpack_of_many_backslashes_takes_little_more_memory_than_the_entry(
    batch: ModuleType, command: bytes, count: int
) -> None:
    """Every member decodes the command on its event loop, so the cost must not depend on the number of backslashes."""
    commands = [command * 500_000] * count
    entry = entry_of(batch, commands)
    tracemalloc.start()
    try:
        assert batch.unpack(b"1 " + entry)[3] == commands
        assert tracemalloc.get_traced_memory()[1] < 8 * len(entry)
    finally:
        tracemalloc.stop()


def test_unpack_refuses_a_million_lengths_without_allocating_for_them(batch: ModuleType) -> None:
    """Any member may send such an entry."""
    line = b"1 BATCH %b %b x" % (KEY, b"," * (1 << 20))
    tracemalloc.start()
    try:
        with pytest.raises(EntryError, match=NO_LENGTHS):
            batch.unpack(line)
        assert tracemalloc.get_traced_memory()[1] < 8 * len(line)
    finally:
        tracemalloc.stop()


# ---------------------------------------------------------------------- both twins


def outcome(call: Any, *arguments: Any) -> Any:
    try:
        return call(*arguments)
    except (EntryError, ValueError, TypeError) as error:
        return type(error), str(error)


def changed(source: random.Random, data: bytes) -> bytes:
    """Returns the data with one to three bytes changed, removed or doubled."""
    made = bytearray(data)
    for _ in range(source.randint(1, 3)):
        at = source.randrange(len(made) + 1)
        kind = source.randrange(4)
        if kind == 0:
            del made[at : at + source.randint(1, 4)]
        elif kind == 1:
            made[at:at] = made[max(0, at - 8) : at]
        else:
            made[at : at + 1] = bytes([source.choice(b" \n\\n\x00-,:0123aAz\xff")])
    return bytes(made)


@pytest.mark.medium
def test_twins_agree_on_mutated_entries_and_answers() -> None:
    seed = 20_261_217
    print(f"seed {seed}")
    source, read, refused = random.Random(seed), 0, 0
    for _ in range(20_000):
        line = changed(source, b"7 " + source.choice(FORMS)[0])
        one, *others = (outcome(batch.unpack, line) for batch in TWINS)
        assert all(other == one for other in others), line
        refused += one is not None and len(one) == 2
        read += one is not None and len(one) == 4
        kept = changed(source, b"\xff\xff\xff\xff\xfe\xff\xff\xff\x02\0\0\0ab")
        count = source.randrange(5)
        one, *others = (repr(outcome(batch.unpack_results, kept, count)) for batch in TWINS)
        assert all(other == one for other in others), (kept, count)
    assert read > 1000
    assert refused > 1000


@given(st.binary(max_size=80))
def test_unpack_of_any_bytes_returns_a_result_or_raises_entry_error(data: bytes) -> None:
    for head in (b"1 APP ", b"1 BATCH %b " % KEY, b""):
        said = [outcome(batch.unpack, head + data) for batch in TWINS]
        assert all(each == said[0] for each in said)
        assert said[0] is None or len(said[0]) == 4 or said[0][0] is EntryError


@pytest.mark.medium
def test_twins_agree_over_long_random_sequences_of_calls() -> None:
    """Limits, parts and batches: both twins give the same counts, entries and errors."""
    for seed in range(60):
        print(f"seed {seed}")
        source = random.Random(seed)
        limits = source.choice((1, 3, 50)), source.choice((1, 60, 4000)), source.choice((-127, 30, 200))
        twins = [intake_of(batch, *limits) for batch in TWINS]
        held: list[list[Any]] = [[] for _ in twins]
        for _ in range(120):
            commands = [source.choice((b"", b"x", b"\n\\", b"." * 33)) for _ in range(source.randrange(9))]
            kind = source.randrange(8)
            said = []
            for intake, batches in zip(twins, held, strict=True):
                if kind < 4:
                    said.append([_submitted(intake, command) for command in commands])
                elif kind < 6:
                    said.append(intake.cut(commands))
                elif kind == 6:
                    taken = intake.take_batches()
                    batches += taken
                    said.append([(each.count, each.nbytes, each.entry(KEY)) for each in taken])
                elif batches:
                    done = batches.pop(0)
                    intake.count -= done.count
                    intake.nbytes -= done.nbytes
                said.append((intake.count, intake.nbytes, len(intake)))
            assert said[: len(said) // len(twins)] * len(twins) == said


def _submitted(intake: Any, command: bytes) -> str:
    try:
        intake.submit(command)
    except Busy as error:
        return str(error)
    return "taken"


# ---------------------------------------------------------------------- room


def test_submitted_commands_form_one_batch_until_it_is_taken(batch: ModuleType) -> None:
    woken: list[None] = []
    intake = intake_of(batch)
    intake.serve(Waiter, lambda: woken.append(None))
    first, second = intake.submit(b"a"), intake.submit(b"b\n")
    assert (intake.count, intake.nbytes, len(intake), len(woken)) == (2, 1 + 3 + 16, 1, 1)
    (made,) = intake.take_batches()
    assert (made.count, made.nbytes, len(intake)) == (2, 20, 0)
    assert made.entry(KEY) == b"BATCH %b 1,2 ab\\n" % KEY
    assert (intake.count, intake.nbytes) == (2, 20)  # outstanding until the owner subtracts it
    intake.submit(b"c")
    assert len(woken) == 2
    made.set_result([b"1", None])
    assert (first.answer, second.answer) == (b"1", None)


@pytest.mark.parametrize(
    ("change", "said"),
    [({"count": 3}, "1 of 12"), ({"nbytes": 89}, "1 of 12"), ({"is_held": True}, "1 of 12"), ({"nbytes": 88}, "")],
)
def test_full_intake_lets_its_owner_refuse_or_accept_a_command(
    batch: ModuleType, change: dict[str, Any], said: str
) -> None:
    """Escapes and lengths count towards the limit: three bytes with one line feed take twelve."""
    intake = intake_of(batch, 3, 100)
    for name, value in change.items():
        setattr(intake, name, value)
    before = intake.count
    if said:
        with pytest.raises(Busy, match=said):
            intake.submit(b"x\ny")
        assert (intake.count, len(intake)) == (before, 0)
    else:
        intake.submit(b"x\ny")
    allowed = batch.Intake(lambda count, nbytes: None, 0, 0, 500)  # does not raise an error, so the command is accepted
    assert allowed.submit(b"x", waiter := Waiter()) is waiter
    assert (allowed.count, len(allowed)) == (1, 1)


@pytest.mark.parametrize("command", ["text", None, 5, bytearray(b"x"), memoryview(b"x"), ["x"]])
def test_command_that_is_not_bytes_raises_type_error(batch: ModuleType, command: Any) -> None:
    intake = intake_of(batch)
    for call in (batch.measure, intake.submit, lambda given: intake.cut([b"x", given])):
        with pytest.raises(TypeError, match=f"a command must be bytes, not {type(command).__name__}"):
            call(command)
    assert (intake.count, len(intake)) == (0, 0)


def test_batch_exceeds_the_size_limit_only_for_a_single_command(batch: ModuleType) -> None:
    intake = intake_of(batch, 5000, 1 << 20, 40)
    for command in (b"x" * 12, b"\n" * 6, b"y", b"z" * 100, b""):
        intake.submit(command)
    taken = intake.take_batches()
    assert [(made.count, made.nbytes) for made in taken] == [(2, 40), (1, 9), (1, 108), (1, 8)]


def test_batch_has_a_limit_for_callers(batch: ModuleType) -> None:
    intake = intake_of(batch, 5000, 1 << 20, 1 << 20)
    for _ in range(1025):
        intake.submit(b"", Waiter())
    assert [made.count for made in intake.take_batches()] == [512, 512, 1]


def test_cut_returns_parts_that_fit_into_an_entry_and_the_intake(batch: ModuleType) -> None:
    intake = intake_of(batch, 3, 1000, 50)
    commands = [b"x"] * 7 + [b"\n" * 40] + [b"y" * 10] * 3
    parts = intake.cut(commands)
    assert [len(part) for part, _ in parts] == [3, 3, 1, 1, 2, 1]
    assert [command for part, _ in parts for command in part] == commands
    assert [size for _, size in parts] == [27, 27, 9, 88, 36, 18]
    assert intake_of(batch, 100, 35, 500).cut([b"x" * 10] * 3) == [([b"x" * 10], 18)] * 3
    assert intake.cut([]) == []


def test_callback_for_new_commands_can_take_them_immediately(batch: ModuleType) -> None:
    """The next command must not go into a batch that was taken out already."""
    intake = intake_of(batch)
    intake.serve(Waiter, intake.take_batches)
    intake.submit(b"x")
    assert [made.count for made in intake.take_batches()] == [1]


# ---------------------------------------------------------------------- answers


def batch_of(batch: ModuleType, *counts: int) -> tuple[Any, list[Waiter]]:
    """Returns a batch with a waiter for each count. With count 0, the waiter gets a single answer without a list."""
    intake, waiters = intake_of(batch), [Waiter() for _ in counts]
    made = batch.Batch()
    for waiter, count in zip(waiters, counts, strict=True):
        ((part, size),) = intake.cut([b"x"] * (count or 1))
        made.add((waiter, count) if count else waiter, part, size)
    return made, waiters


def test_each_waiter_gets_the_answers_to_its_own_commands(batch: ModuleType) -> None:
    made, (one, gone, many) = batch_of(batch, 0, 0, 2)
    gone.is_done = True
    assert not made.done()
    failed = CommandFailed("of d")
    made.set_result([b"A", b"B", None, failed])
    assert (one.answer, gone.answer, many.answer) == (b"A", "none", [None, failed])


def test_every_answer_is_none_if_the_batch_gets_no_answers(batch: ModuleType) -> None:
    made, (one, many, alone) = batch_of(batch, 0, 2, 1)
    made.set_result(None)
    assert (one.answer, many.answer, alone.answer) == (None, [None, None], [None])


def test_too_few_answers_raise_index_error(batch: ModuleType) -> None:
    for counts in ((0, 0, 0), (2, 0)):
        made, _ = batch_of(batch, *counts)
        with pytest.raises(IndexError):
            made.set_result([b"x", b"y"])
        made.add(Waiter(), ["text"], 1)
        with pytest.raises(TypeError):
            made.entry(KEY)


def test_each_waiter_gets_its_own_error_object(batch: ModuleType) -> None:
    """A shared error object that is raised in several tasks would collect the tracebacks of all of them."""
    made, waiters = batch_of(batch, 0, 2, 0, 0)
    waiters[3].is_done = True
    made.set_exception(Dropped("never sent").once_sent(True))
    told = [waiter.answer for waiter in waiters[:3]]
    assert [(type(error), str(error), error.may_take_effect) for error in told] == [(Dropped, "never sent", True)] * 3
    assert len(set(map(id, told))) == 3
    assert waiters[3].answer == "none"


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


class Odd(BaseException):
    pass


@pytest.mark.parametrize("error", [ValueError("of its own"), StopIteration(3), KeyError("x"), Unprintable(), Busy("b")])
async def test_exception_of_a_command_becomes_its_answer(batch: ModuleType, error: Exception) -> None:
    """The answer is an error that a future accepts, unlike a StopIteration. The commands after it are still applied."""
    seen: list[tuple[int, bytes]] = []

    def apply(number: int, command: bytes) -> bytes | None:
        seen.append((number, command))
        if command == b"bad":
            raise error
        return command or None

    results = batch.run(apply, 7, [b"a", b"bad", b"", b"bad", b"c"])
    assert seen == [(7, b"a"), (8, b"bad"), (9, b""), (10, b"bad"), (11, b"c")]
    assert [results[0], results[2], results[4]] == [b"a", None, b"c"]
    assert results[1] is not results[3]
    for failed in (results[1], results[3]):
        assert type(failed) is CommandFailed
        assert failed.may_take_effect
        assert failed.__cause__ is error
        assert str(failed).startswith(type(error).__name__)
    future = asyncio.get_running_loop().create_future()
    made = batch.Batch()
    made.add(future, [b"bad"], 11)
    made.set_result([results[1]])
    with pytest.raises(CommandFailed):
        await future


def test_failure_that_nobody_awaits_is_stored_alike_and_keeps_no_exception(batch: ModuleType) -> None:
    awaited, unawaited = (batch.run(lambda _, each: b"%d" % int(each), 7, [b"1", b"x"], flag) for flag in (True, False))
    assert batch.pack_results(awaited) == batch.pack_results(unawaited)
    assert unawaited[1].__cause__ is None
    assert traceback.extract_tb(awaited[1].__cause__.__traceback__)[-1].name == "<lambda>"


@pytest.mark.parametrize("answer", ["text", bytearray(b"x"), 5, True, memoryview(b"x")])
def test_answer_that_is_not_bytes_becomes_command_failed(batch: ModuleType, answer: Any) -> None:
    """A snapshot could not store such an answer."""
    (failed,) = batch.run(lambda number, command: answer, 1, [b"x"])
    assert type(failed) is CommandFailed
    assert f"bytes or None, not {type(answer).__name__}" in str(failed)


@pytest.mark.parametrize(
    "error",
    [
        *(MemoryError, RecursionError, OSError, ImportError, ModuleNotFoundError, InvariantViolation),
        *(Odd, SystemExit, KeyboardInterrupt, asyncio.CancelledError),
    ],
)
def test_error_that_may_affect_one_member_only_is_raised(batch: ModuleType, error: type[BaseException]) -> None:
    """Such an error may affect a single member. The node must stop, or its state would differ from the others."""
    applied = []

    def apply(number: int, command: bytes) -> None:
        applied.append(command)
        raise error("it struck")

    with pytest.raises(error, match="it struck"):
        batch.run(apply, 1, [b"x", b"y"])
    assert applied == [b"x"]


def test_long_answers_beyond_the_limit_of_an_entry_become_command_failed(batch: ModuleType) -> None:
    """All members compute the answers. A thousand commands that each return a large value could stop every member."""
    long = b"x" * (16 << 20)
    answers = batch.run(lambda number, command: command and long, 1, [b"long"] * 10 + [b"", b"long"])
    assert answers[:8] == [long] * 8
    assert answers[10] == b""
    for failed in (answers[8], answers[9], answers[11]):
        assert type(failed) is CommandFailed
        assert "the command was applied" in str(failed)


ANSWERS = st.lists(st.none() | st.binary(max_size=9) | st.just("failed"), min_size=1, max_size=9)


@pytest.mark.medium
@given(ANSWERS)
def test_stored_answers_distinguish_none_bytes_and_failures(kinds: list[Any]) -> None:
    """PROTOCOL 6.3: a client that gets its answer from a snapshot must not be told that a failed command succeeded."""
    packed = set()
    for batch in TWINS:
        results = [CommandFailed("x") if kind == "failed" else kind for kind in kinds]
        kept = batch.pack_results(results)
        packed.add(kept)
        assert (kept is None) == (results == [None] * len(results))
        if kept is not None:
            again = batch.unpack_results(kept, len(results))
            assert ["failed" if type(each) is CommandFailed else each for each in again] == kinds
            for count in {len(results) - 1, len(results) + 1}:
                with pytest.raises(ValueError, match=f"the stored answers do not match {count} commands"):
                    batch.unpack_results(kept, count)
    assert len(packed) == 1


def test_stored_answers_omit_the_text_of_a_failure(batch: ModuleType) -> None:
    """The text may have memory addresses or depend on the Python version. The table must be equal on all members."""
    kept = {batch.pack_results([b"x", CommandFailed.of(ValueError(text))]) for text in ("at 0x7f01", "at 0x7f02")}
    assert kept == {b"\x01\0\0\0\xfe\xff\xff\xffx"}
