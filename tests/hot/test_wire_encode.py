"""Tests of `encode` with both twins: `decode` returns an equal message, and nothing is sent that it would refuse."""

from __future__ import annotations

import dataclasses
from types import ModuleType
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from wire_cases import ID, MAX_UINT64, OTHER_ID, mutated_payloads, sendable

from raftfast import errors, messages
from raftfast.hot import wire_py
from raftfast.messages import MAX_ENTRY_BYTES, AppendEntries

# The fixture returns a module, so no example can affect the next one.
shared_fixture = settings(
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow], deadline=None, print_blob=True
)


@pytest.mark.medium
@shared_fixture
@given(message=sendable)
def test_decode_returns_the_encoded_message(wire: ModuleType, message: messages.Message) -> None:
    frame = wire.encode(message)
    assert type(frame) is bytes
    assert frame[:4] == b"RAFT"
    assert int.from_bytes(frame[4:8], "big") == len(frame)
    assert wire.decode(frame[8:]) == message
    assert wire.FrameDecoder().feed(frame + frame) == [message, message]


@pytest.mark.medium
@shared_fixture
@given(stream=st.lists(sendable, max_size=8), cuts=st.lists(st.integers(0, 400), max_size=12))
def test_stream_in_pieces_gives_all_messages(wire: ModuleType, stream: list[messages.Message], cuts: list[int]) -> None:
    data = b"".join(map(wire.encode, stream))
    decoder = wire.FrameDecoder()
    got, at = [], 0
    for size in cuts:
        got += decoder.feed(data[at : at + size])
        at += size
    assert got + decoder.feed(data[at:]) == stream
    assert decoder.buffered == 0


@pytest.mark.medium
@shared_fixture
@given(data=st.data())
def test_every_decoded_message_can_be_encoded_again(wire: ModuleType, data: st.DataObject) -> None:
    """Any bytes give a message or a ProtocolError, and each decoded message can be encoded."""
    payload = data.draw(mutated_payloads(wire_py.encode))
    try:
        message = wire.decode(payload)
    except errors.ProtocolError:
        return
    if isinstance(message, messages.Unknown):
        with pytest.raises(errors.ProtocolError):
            wire.encode(message)
    else:
        assert wire.decode(wire.encode(message)[8:]) == message


@pytest.mark.parametrize("wrong", [None, 5, b"WELCOME", "WELCOME", messages.Welcome, object(), [messages.Welcome()]])
def test_encode_refuses_values_that_are_not_messages(wire: ModuleType, wrong: Any) -> None:
    with pytest.raises(TypeError):
        wire.encode(wrong)


class _OwnHello(messages.Hello):
    pass


@pytest.mark.parametrize("message", [messages.Unknown("FROB"), messages.Message(), _OwnHello(ID, "x")])
def test_encode_refuses_unknown_messages_and_foreign_subclasses(wire: ModuleType, message: messages.Message) -> None:
    with pytest.raises(errors.ProtocolError, match="can't be sent"):
        wire.encode(message)


GOOD = [
    messages.Hello(ID, "10.0.0.1:7000@17000,", "joining"),
    messages.Hi(ID, "10.0.0.1:7000@17000,", "-"),
    messages.Meet("cluster"),
    messages.Removed(5, 2),
    AppendEntries(ID, 9, 5, 3, 5, (3, 9), (b"3 APP - x", b"9 NOOP"), 1),
    messages.AppendEntriesAck(3, True, 5, -1, 7),
    messages.PreVoteRequest(ID, 3, 2, 1),
    messages.PreVote(3, True),
    messages.VoteRequest(ID, 3, 2, 1, True),
    messages.Vote(3, False),
    messages.InstallSnapshot(ID, 3, 2, 1, b"x\n"),
    messages.SnapshotPiece(ID, 3, 2, 1, 5, 10, b"12345"),
    messages.SnapshotAck(3, 2, 1),
    messages.Propose(b"APP - x"),
    messages.Reject("conflict", b"NOOP"),
    messages.ReadIndex(1),
    messages.ReadIndexOk(1, 2),
    messages.ReadIndexNo(1),
    messages.TransferLeader(1),
    messages.TimeoutNow(1),
    messages.ReplOffsets(((ID, 5), (OTHER_ID, -5))),
    messages.Publish(True, b"c", b"m"),
    messages.Module(1, 255, b"x"),
]
_of_class = {"ids": lambda message: type(message).__name__}


def _with(message: messages.Message, name: str, value: Any) -> messages.Message:
    """Returns a copy with one field set without any check. dataclasses.replace would convert sequences to tuples."""
    copy = dataclasses.replace(message)
    object.__setattr__(copy, name, value)
    return copy


@pytest.mark.parametrize("message", GOOD, **_of_class)
def test_every_field_of_a_wrong_type_is_refused(wire: ModuleType, message: messages.Message) -> None:
    assert wire.decode(wire.encode(message)[8:]) == message
    for field in dataclasses.fields(message):
        right = getattr(message, field.name)
        for wrong in (None, True, 1, 1.0, "1", b"1", bytearray(b"NOOP"), [], (), Ellipsis, -1.5, object()):
            if type(wrong) is type(right) or (wrong is None and field.default is None):
                continue
            with pytest.raises(errors.ProtocolError):
                wire.encode(_with(message, field.name, wrong))


@pytest.mark.parametrize("message", GOOD, **_of_class)
def test_every_number_out_of_range_is_refused(wire: ModuleType, message: messages.Message) -> None:
    for field in dataclasses.fields(message):
        if type(getattr(message, field.name)) is int:
            for wrong in (-1 << 64, -(1 << 63) - 1, MAX_UINT64 + 1, 1 << 200):
                with pytest.raises(errors.ProtocolError, match=field.name):
                    wire.encode(_with(message, field.name, wrong))


class _Bytes(bytes):
    pass


class _Int(int):
    pass


@pytest.mark.parametrize(
    ("terms", "lines", "reason"),
    [
        ((3,), (), "two tuples of the same length"),
        ((3, 3), (b"3 NOOP",), "two tuples of the same length"),
        ((3, 3), (b"3 NOOP", "3 NOOP"), "entry 1 is not bytes"),
        ((3, 3), (b"3 NOOP", bytearray(b"3 NOOP")), "entry 1 is not bytes"),
        ((3, 3), (b"3 NOOP", _Bytes(b"3 NOOP")), "entry 1 is not bytes"),
        ((3, 3), (b"3 NOOP", None), "entry 1 is not bytes"),
        ((3, 3.0), (b"3 NOOP", b"3 NOOP"), "the term of entry 1 is not a number"),
        ((3, "3"), (b"3 NOOP", b"3 NOOP"), "the term of entry 1 is not a number"),
        ((3, _Int(3)), (b"3 NOOP", b"3 NOOP"), "the term of entry 1 is not a number"),
        ((1, True), (b"1 NOOP", b"1 NOOP"), "the term of entry 1 is not a number"),
        ((3, -3), (b"3 NOOP", b"-3 NOOP"), "the term of entry 1 is not a number"),
        ((3, MAX_UINT64 + 1), (b"3 NOOP", b"%d NOOP" % (MAX_UINT64 + 1)), "the term of entry 1 is not a number"),
        ((3, 2), (b"3 NOOP", b"2 NOOP"), "the term of entry 1 is below the previous term"),
        ((0,), (b"0 NOOP",), "the term of entry 0 is below the previous term"),
        ((3, 10), (b"3 NOOP", b"10 NOOP"), "the term of entry 1 is above the term of the leader"),
        ((3, 3), (b"3 NOOP", b"4 NOOP"), "entry 1 does not begin with its term"),
        ((3, 4), (b"3 APP x", b"3 APP x"), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 APP x", b"4 APP x"), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 NOOP", b"03 NOOP"), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 NOOP", b""), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 NOOP", b"3"), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 NOOP", b"3NOOP"), "entry 1 does not begin with its term"),
        ((3, 3), (b"3 APP x", b"3 APP x\n3 NOOP"), "entry 1 contains a newline"),
        ((3, 3), (b"3 NOOP", b"3 APP x\n"), "entry 1 contains a newline"),
        ((3, 3), (b"3 NOOP", b"3 \nAPP x"), "entry 1 contains a newline"),
        ((3, 3), (b"3 NOOP", b"3 "), "entry 1 has an unknown type"),
        ((3, 3), (b"3 NOOP", b"3 FROB"), "entry 1 has an unknown type"),
        ((3, 3), (b"3 APP x", b"3 APPX x"), "entry 1 has an unknown type"),
        ((3, 3), (b"3 NOOP", b"3  APP"), "entry 1 has an unknown type"),
        ((3, 3), (b"3 NOOP", b"3 " + b"APP" * 40), "entry 1 has an unknown type"),
        ((3, 3), (b"3 NOOP", b"3 noop"), "entry 1 is not in canonical form"),
        ((3, 3), (b"3 APP x", b"3 APP "), "entry 1 is not in canonical form"),
        ((3, 3), (b"3 APP x", b"3 app x"), "entry 1 is not in canonical form"),
    ],
)
def test_encode_refuses_invalid_entry_lines(wire: ModuleType, terms: Any, lines: Any, reason: str) -> None:
    leader_term = 9
    with pytest.raises(errors.ProtocolError) as caught:
        wire.encode(AppendEntries(ID, leader_term, 5, 1, 5, terms, lines))
    assert reason in str(caught.value)


def test_equal_terms_can_be_different_objects(wire: ModuleType) -> None:
    terms = tuple(int("1000" + digit) for digit in "0011122")
    assert terms[0] is not terms[1]
    lines = tuple(b"%d APP - %d" % (term, term) for term in terms)
    message = AppendEntries(ID, MAX_UINT64, 0, 0, 0, terms, lines)
    assert wire.decode(wire.encode(message)[8:]) == message


def test_prev_log_term_above_the_term_is_refused(wire: ModuleType) -> None:
    with pytest.raises(errors.ProtocolError, match="prev_log_term is above term"):
        wire.encode(AppendEntries(ID, 5, 1, 6, 0))


@pytest.mark.parametrize("entry", [b"", b" ", b"FROB x", b"noop", b"NOOP ", b"APP x\n", b" NOOP", b"3 NOOP", b"APP\n"])
def test_invalid_entry_in_a_proposal_or_a_reject_is_refused(wire: ModuleType, entry: bytes) -> None:
    for message in (messages.Propose(entry), messages.Reject("rejected", entry)):
        with pytest.raises(errors.ProtocolError, match="entry"):
            wire.encode(message)


@pytest.mark.parametrize("kind", [b"NOOP", b"APP", b"BATCH"])
@pytest.mark.parametrize("position", range(3))
def test_blank_follows_a_type_without_data_in_any_line(wire: ModuleType, kind: bytes, position: int) -> None:
    lines = [b"1 %b x" % kind] * 3
    lines[position] = b"1 " + kind
    frame = wire.encode(AppendEntries(ID, 1, 0, 0, 0, (1, 1, 1), tuple(lines)))
    lines[position] += b" "
    assert frame.endswith(b"\n" + b"\n".join(lines))


def test_snapshot_piece_past_its_total_is_refused(wire: ModuleType) -> None:
    for offset, total in (
        (6, 10),
        (11, 10),
        (MAX_UINT64, 10),
        (0, 4),
        (MAX_UINT64, MAX_UINT64),
        (MAX_UINT64 - 4, MAX_UINT64),
    ):
        with pytest.raises(errors.ProtocolError, match="after the total"):
            wire.encode(messages.SnapshotPiece(ID, 3, 2, 1, offset, total, b"12345"))
    edge = messages.SnapshotPiece(ID, 3, 2, 1, MAX_UINT64 - 5, MAX_UINT64, b"12345")
    assert wire.decode(wire.encode(edge)[8:]) == edge


@pytest.mark.slow
def test_frame_too_long_for_its_length_field_is_refused(wire: ModuleType) -> None:
    """512 references to one line of 8 MiB exceed 2^32-1 bytes. The message is refused before any byte is copied."""
    line = b"1 APP " + bytes(MAX_ENTRY_BYTES - 6)
    for count in (512, 600):
        with pytest.raises(errors.ProtocolError, match=r"the frame would be longer than 2.32-1 bytes"):
            wire.encode(AppendEntries(ID, 1, 0, 0, 0, (1,) * count, (line,) * count))


def test_repl_offsets_without_pairs_are_refused(wire: ModuleType) -> None:
    with pytest.raises(errors.ProtocolError, match="must be pairs"):
        wire.encode(messages.ReplOffsets(()))
