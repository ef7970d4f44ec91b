"""Tests of the codec with both twins: the vectors, and each rule of PROTOCOL 1 and 2."""

from __future__ import annotations

import random
import tracemalloc
from array import array
from types import ModuleType
from typing import Any

import pytest
from hypothesis import given
from wire_cases import ID, INVALID, MAX_UINT64, OTHER_ID, VALID, append_entries, framed, message_of

from raftfast import errors, messages, nodesconf
from raftfast.messages import MAX_ENTRY_BYTES
from raftfast.records import NodeRecord, NodesConf
from twins import IMPLEMENTATIONS, load_twin

_by_name = {"ids": lambda vector: vector["name"]}
STREAM = b"".join(bytes.fromhex(vector["frame"]) for vector in VALID)
ADDRESS = b"10.0.0.1:7000@17000,"


def _fed(wire: ModuleType, pieces: Any, max_frame: int = 16 << 20) -> tuple[list[messages.Message], str | None]:
    """Feeds a stream in pieces. Returns all messages, and the text of the error that ended it."""
    decoder = wire.FrameDecoder(max_frame)
    got = []
    for piece in pieces:
        try:
            got += decoder.feed(piece)
        except errors.ProtocolError as error:
            return got + list(error.messages), str(error)
    return got, None


def _bytewise(data: bytes) -> list[bytes]:
    return [data[at : at + 1] for at in range(len(data))]


def _refused(wire: ModuleType, payload: bytes) -> str:
    with pytest.raises(errors.ProtocolError) as caught:
        wire.decode(payload)
    return str(caught.value)


# The vectors.


@pytest.mark.parametrize("vector", VALID, **_by_name)
def test_valid_vector_is_decoded_and_encoded(wire: ModuleType, vector: dict[str, Any]) -> None:
    frame, message = bytes.fromhex(vector["frame"]), message_of(vector)
    assert wire.decode(frame[8:]) == message
    assert _fed(wire, [frame]) == ([message], None)
    assert _fed(wire, _bytewise(frame)) == ([message], None)
    if vector["message"] != "Unknown":
        verb = bytes(frame[8:]).split(b" ")[0]
        expected = vector.get("encodes_as") or (frame[:8] + verb.upper() + frame[8 + len(verb) :]).hex()
        assert wire.encode(message).hex() == expected


@pytest.mark.parametrize("vector", INVALID, **_by_name)
def test_invalid_vector_is_refused_in_one_piece_and_bytewise(wire: ModuleType, vector: dict[str, Any]) -> None:
    frame = bytes.fromhex(vector["frame"])
    good = wire.encode(messages.Welcome())
    for before in (b"", good):
        whole = _fed(wire, [before + frame])
        assert whole[1] is not None, vector["why"]
        assert len(whole[0]) == bool(before)
        assert _fed(wire, _bytewise(before + frame)) == whole
        assert _fed(wire, [before + frame + good]) == whole
    if frame.startswith(b"RAFT") and len(frame) == int.from_bytes(frame[4:8], "big"):
        _refused(wire, frame[8:])


@pytest.mark.parametrize("wrap", [bytes, bytearray, memoryview])
def test_decode_refuses_a_frame_with_its_header(wire: ModuleType, wrap: type) -> None:
    frame = wire.encode(messages.ReadIndex(5))
    for data in (frame, frame + frame, frame[:4]):
        with pytest.raises(errors.ProtocolError, match="this is a frame"):
            wire.decode(wrap(data))
    assert wire.decode(wrap(frame[:3])) == messages.Unknown("RAF")


def test_verb_that_begins_like_a_frame_does_not_end_a_link(wire: ModuleType) -> None:
    assert wire.FrameDecoder().feed(b"RAFT\0\0\0\x0dRAFTX") == [messages.Unknown("RAFTX")]


def test_decoded_fields_have_the_types_of_the_message_class(wire: ModuleType) -> None:
    got = wire.decode(b"AE " + ID.encode() + b" 7 9 6 9 2 5\n7 NOOP\n7 APP - x")
    assert type(got.terms) is tuple
    assert type(got.lines) is tuple
    assert [type(value) for value in (*got.terms, got.term, got.round)] == [int] * 4
    assert [type(value) for value in got.lines] == [bytes] * 2
    assert hash(got) == hash(message_of({"message": "AppendEntries", "fields": _fields_of(got)}))
    ack = wire.decode(b"AE_ACK 7 1 12")
    assert ack.success is True
    assert type(ack.repl_offset) is int


def _fields_of(message: Any) -> dict[str, Any]:
    values = {name: getattr(message, name) for name in message.__slots__}
    values["lines"] = [line.decode() for line in message.lines]
    return values


# Frames.


def test_stream_gives_the_same_messages_wherever_it_is_cut(wire: ModuleType, rng: random.Random) -> None:
    expected = [message_of(vector) for vector in VALID]
    assert _fed(wire, [STREAM]) == (expected, None)
    assert _fed(wire, _bytewise(STREAM)) == (expected, None)
    for most in (3, 9, 40, 200, 2000):
        pieces, at = [], 0
        while at < len(STREAM):
            size = rng.randint(0, most)
            pieces.append(STREAM[at : at + size])
            at += size
        assert _fed(wire, pieces) == (expected, None)


@pytest.mark.parametrize("wrap", [bytes, bytearray, memoryview, lambda data: memoryview(bytearray(data))])
def test_any_contiguous_buffer_is_accepted(wire: ModuleType, wrap: Any) -> None:
    frame = wire.encode(messages.ReadIndex(5))
    assert wire.FrameDecoder().feed(wrap(frame)) == [messages.ReadIndex(5)]
    assert wire.decode(wrap(frame[8:])) == messages.ReadIndex(5)


def test_buffer_with_items_of_two_bytes_is_accepted(wire: ModuleType) -> None:
    frame = wire.encode(messages.ReadIndex(1234))
    assert len(frame) % 2 == 1  # one byte longer, this is a whole number of items
    decoder = wire.FrameDecoder()
    assert decoder.feed(array("H", frame + b"R")) == [messages.ReadIndex(1234)]
    assert decoder.buffered == 1


def test_caller_can_reuse_its_buffer_after_feed(wire: ModuleType) -> None:
    frame = wire.encode(messages.Propose(b"APP - hello"))
    buffer = bytearray(frame + frame[:20])
    decoder = wire.FrameDecoder()
    first = decoder.feed(buffer)
    buffer[:] = bytes(len(buffer))
    assert first == [messages.Propose(b"APP - hello")]
    assert decoder.feed(frame[20:]) == first


def test_buffered_counts_the_bytes_of_an_incomplete_frame(wire: ModuleType) -> None:
    frame = wire.encode(messages.ReadIndex(5))
    decoder = wire.FrameDecoder()
    for size in range(len(frame)):
        assert decoder.buffered == size
        assert decoder.feed(frame[size : size + 1]) == ([messages.ReadIndex(5)] if size == len(frame) - 1 else [])
    assert decoder.buffered == 0
    assert decoder.feed(b"") == []
    assert len(decoder.feed(frame + frame + frame[:11])) == 2
    assert decoder.buffered == 11


@pytest.mark.parametrize("start", [b"X", b"RAFTX"[:1] + b"X", b"RAX", b"RAFX", b"\x00"])
def test_wrong_magic_is_refused_at_its_first_byte(wire: ModuleType, start: bytes) -> None:
    decoder = wire.FrameDecoder()
    for byte in start[:-1]:
        assert decoder.feed(bytes([byte])) == []
    with pytest.raises(wire.ProtocolError):
        decoder.feed(start[-1:])


def test_the_length_is_checked_from_the_header_alone(wire: ModuleType) -> None:
    for length in (0, 7, 101, 255):
        decoder = wire.FrameDecoder(100)
        header = b"RAFT" + length.to_bytes(4, "big")
        assert decoder.feed(header[:7]) == []
        with pytest.raises(wire.ProtocolError):
            decoder.feed(header[7:])
    decoder = wire.FrameDecoder(100)
    assert decoder.feed(b"RAFT" + (100).to_bytes(4, "big")) == []
    assert decoder.feed(b"FROB" + bytes(88)) == [messages.Unknown("FROB" + "\x00" * 60)]


@pytest.mark.parametrize("limit", [100, 9 << 20, 16 << 20, (16 << 20) + 255, (1 << 32) - 2])
def test_excessive_length_is_refused_by_the_first_byte_that_shows_it(wire: ModuleType, limit: int) -> None:
    """PROTOCOL 1: the error comes as soon as the bytes that show it have arrived, always with the same text."""
    for length in (limit, limit + 1, limit + 256, limit * 2, 0xFF000000, (1 << 32) - 1):
        if length >= 1 << 32:
            continue
        header = b"RAFT" + length.to_bytes(4, "big")
        shows = next((n for n in range(5, 9) if int.from_bytes(header[4:n].ljust(4, b"\0"), "big") > limit), None)
        for size in range(1, 9):
            late = shows is not None and size >= shows
            told = f"a frame is longer than the limit of {limit} bytes" if late else None
            for pieces in ([header[:size]], _bytewise(header[:size])):
                assert _fed(wire, pieces, limit) == ([], told)


def test_an_empty_payload_is_refused_from_the_header_alone(wire: ModuleType) -> None:
    with pytest.raises(wire.ProtocolError):
        wire.FrameDecoder().feed(b"RAFT\x00\x00\x00\x08")


def test_decoder_refuses_everything_after_an_error(wire: ModuleType) -> None:
    good = wire.encode(messages.Welcome())
    decoder = wire.FrameDecoder()
    with pytest.raises(wire.ProtocolError) as caught:
        decoder.feed(good + good + framed(b"VOTE 1 2") + good)
    assert caught.value.messages == (messages.Welcome(), messages.Welcome())
    assert decoder.buffered == 0
    for data in (good, b"", b"RAFT"):
        with pytest.raises(wire.ProtocolError, match="granted is neither 0 nor 1") as caught:
            decoder.feed(data)
        assert caught.value.messages == ()
    assert wire.FrameDecoder().feed(good) == [messages.Welcome()]


def test_a_wrong_argument_changes_nothing(wire: ModuleType) -> None:
    frame = wire.encode(messages.Welcome())
    decoder = wire.FrameDecoder()
    decoder.feed(frame[:5])
    for wrong in (None, 5, "RAFT", [1], memoryview(bytes(20))[::2]):
        with pytest.raises(TypeError):
            decoder.feed(wrong)
        with pytest.raises(TypeError):
            wire.decode(wrong)
    assert decoder.buffered == 5
    assert decoder.feed(frame[5:]) == [messages.Welcome()]


@pytest.mark.parametrize("wrong", [True, False, 100.0, "100", None, b"100"])
def test_max_frame_of_a_wrong_type_is_refused(wire: ModuleType, wrong: Any) -> None:
    with pytest.raises(TypeError):
        wire.FrameDecoder(wrong)


@pytest.mark.parametrize("wrong", [7, 0, -1, 1 << 32, 1 << 64, -(1 << 70)])
def test_max_frame_out_of_range_is_refused(wire: ModuleType, wrong: int) -> None:
    with pytest.raises(ValueError):
        wire.FrameDecoder(max_frame=wrong)
    wire.FrameDecoder(max_frame=8)
    wire.FrameDecoder((1 << 32) - 1)


def _peak(call: Any) -> int:
    tracemalloc.start()
    try:
        call()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_announced_length_does_not_allocate_memory(wire: ModuleType) -> None:
    announced = b"%d" % (1 << 40)
    for payload in (
        b"AE " + ID.encode() + b" 3 120 3 118 " + announced,
        b"AE " + ID.encode() + b" 3 120 3 118 " + announced + b"\n3 NOOP",
        b"PUBLISH 0 " + announced + b" " + announced + b"\nx",
        b"MODULE 1 1 " + announced + b"\nx",
        b"SNAPSHOT_PIECE " + ID.encode() + b" 1 1 1 0 " + announced + b" " + announced + b"\nx",
    ):
        assert _peak(lambda payload=payload: _refused(wire, payload)) < 1 << 20
    decoder = wire.FrameDecoder()
    header = b"RAFT" + (16 << 20).to_bytes(4, "big") + b"MODULE"
    assert _peak(lambda: decoder.feed(header)) < 1 << 20


def test_a_body_of_newlines_is_refused_before_it_is_split(wire: ModuleType) -> None:
    payload = b"AE " + ID.encode() + b" 3 120 3 118 1000000" + b"\n" * 1_000_000
    assert _peak(lambda: _refused(wire, payload)) < 4 << 20  # two tuples with a million items would take 16 MB


def test_long_frame_in_pieces_takes_less_than_five_times_its_size(wire: ModuleType) -> None:
    """A frame of 8 MiB arrives in pieces. It never takes more than a few times its size, and no memory afterwards."""
    size = 8 << 20
    frame = wire.encode(messages.Module(1, 2, bytes(size)))
    decoder = wire.FrameDecoder()
    got: list[messages.Message] = []

    def feed() -> None:
        for at in range(0, len(frame), 65536):
            got.extend(decoder.feed(frame[at : at + 65536]))

    assert _peak(feed) < 5 * size
    assert len(got) == 1
    assert decoder.buffered == 0


def test_lengths_whose_sum_overflows_are_refused(wire: ModuleType) -> None:
    """The sum of two lengths wraps around in 64 bits and then matches the available bytes (PROTOCOL 1)."""
    for first, second in ((MAX_UINT64, 3), (3, MAX_UINT64), (MAX_UINT64 - 1, 4), (1 << 63, (1 << 63) + 2)):
        assert (first + second) % (1 << 64) == 2
        assert "lengths" in _refused(wire, b"PUBLISH 0 %d %d\nxy" % (first, second))
    for offset in (MAX_UINT64, MAX_UINT64 - 1):
        piece = b"SNAPSHOT_PIECE " + ID.encode() + b" 1 1 1 %d 2 %d\nxy"
        assert "after the total" in _refused(wire, piece % (offset, (offset + 2) % (1 << 64)))


# Tokens.


@pytest.mark.parametrize(
    "token",
    [b"", b"00", b"01", b"-0", b"-1", b"+1", b" 1", b"1 ", b"1_0", b"0x1", b"1e3", b"1.0", b"\xd9\xa3", b"\xb2"],
)
def test_number_that_is_not_in_canonical_form_is_refused(wire: ModuleType, token: bytes) -> None:
    _refused(wire, b"READ_INDEX " + token)


def test_number_must_fit_in_64_bits(wire: ModuleType) -> None:
    for number in (0, 9, 10, MAX_UINT64 - 6, MAX_UINT64 - 5, MAX_UINT64):
        assert wire.decode(b"READ_INDEX %d" % number).number == number
        assert wire.encode(messages.ReadIndex(number)) == framed(b"READ_INDEX %d" % number)
    for number in (MAX_UINT64 + 1, MAX_UINT64 + 5, 10 * MAX_UINT64, 10**20, 10**19 * 2, 10**25):
        _refused(wire, b"READ_INDEX %d" % number)
        with pytest.raises(wire.ProtocolError):
            wire.encode(messages.ReadIndex(number))


def test_signed_number_must_fit_in_64_bits(wire: ModuleType) -> None:
    for number in (-(1 << 63), -1, 0, 1, (1 << 63) - 1):
        assert wire.decode(b"AE_ACK 1 1 1 %d" % number).repl_offset == number
        assert wire.encode(messages.AppendEntriesAck(1, True, 1, number)) == framed(b"AE_ACK 1 1 1 %d" % number)
    for token in (b"-0", b"-", b"--1", b"-01", b"+1", b"%d" % (1 << 63), b"%d" % -((1 << 63) + 1), b"-%d" % MAX_UINT64):
        assert "repl_offset" in _refused(wire, b"AE_ACK 1 1 1 " + token)


@pytest.mark.parametrize("token", [ID[:39], ID + "a", "A1" * 20, "a_" * 20, "g-" * 20, "a1" * 19 + "\x00a", "{}" * 20])
def test_invalid_node_id_is_refused(wire: ModuleType, token: str) -> None:
    assert wire.decode(b"HELLO " + b"gz" * 20 + b" " + ADDRESS).node_id == "gz" * 20
    assert "node_id" in _refused(wire, b"HELLO " + token.encode() + b" " + ADDRESS)
    with pytest.raises(wire.ProtocolError, match="node_id"):
        wire.encode(messages.Hello(token, ADDRESS.decode()))


@pytest.mark.parametrize("byte", [0, 1, 9, 0x0B, 0x0D, 0x1F, 0x7F])
def test_control_byte_in_an_address_is_refused(wire: ModuleType, byte: int) -> None:
    assert "address" in _refused(wire, b"HELLO " + ID.encode() + b" :1@2,a" + bytes([byte]) + b"b")
    with pytest.raises(wire.ProtocolError, match="address"):
        wire.encode(messages.Hello(ID, f":1@2,a{chr(byte)}b"))


def test_address_longer_than_the_limit_is_refused(wire: ModuleType) -> None:
    longest = ":1@2," + "x" * 2043
    assert wire.decode(wire.encode(messages.Hello(ID, longest))[8:]).address == longest
    assert "address" in _refused(wire, b"HELLO " + ID.encode() + b" " + longest.encode() + b"x")
    for wrong in ("", longest + "x", ":1@2,a b", ":1@2,a\nb"):
        with pytest.raises(wire.ProtocolError, match="address"):
            wire.encode(messages.Hello(ID, wrong))


ADDRESSES = [
    *(":0@0", ":7000@17000", "10.0.0.1:7000@17000", "10.0.0.1:55535", "h:65535@65535", "h:1@2,", "h:1@2,name:x@y,a=b"),
    *("2001:db8::1:7000@17000", "a:1@2:3@4", "x" * 45 + ":1@2", ":1@2,,", "[::1]:1@2", "\udcff:1@2"),
]
NO_ADDRESSES = [
    *("foo", "-", "7000", "@", ":", ":@", "h:", "h:@1", "h:1@", "h@1", ",h:1@2", "h,:1@2", "h:x@1", "h:1@x", "h:1@2@3"),
    *("h:01@2", "h:1@02", "h:+1@2", "h:-1@2", "h:1_0@2", "h:65536@1", "h:1@65536", "h:55536", "x" * 46 + ":1@2"),
    *("h:18446744073709551617@1", "h:1@18446744073709551617", "h:18446744073709541616", "h:1@2 ,", "h:\u0663@2"),
]


@pytest.mark.parametrize("address", ADDRESSES)
def test_valid_address_is_accepted(wire: ModuleType, address: str) -> None:
    """PROTOCOL 2. The node's own parser accepts the same ports, and is stricter about the rest."""
    assert wire.decode(wire.encode(messages.Hi(ID, address))[8:]).address == address
    ports = nodesconf.parse_address(address.partition(",")[0].encode("utf-8", "surrogateescape"))
    assert 0 <= ports.port <= ports.cport <= 65535


@pytest.mark.parametrize("address", NO_ADDRESSES)
def test_invalid_address_is_refused(wire: ModuleType, address: str) -> None:
    with pytest.raises(wire.ProtocolError, match="address is not"):
        wire.encode(messages.Hello(ID, address))
    if " " not in address:
        assert "address is not" in _refused(wire, b"HELLO " + ID.encode() + b" " + address.encode())
        with pytest.raises(errors.ParseError):
            nodesconf.parse_address(address.partition(",")[0].encode())


def test_address_with_any_bytes_is_decoded_and_encoded_unchanged(wire: ModuleType) -> None:
    raw = "höst:1@2,é".encode() + b"\xff\xc3\x80"
    got = wire.decode(b"HELLO " + ID.encode() + b" " + raw)
    assert got.address.encode("utf-8", "surrogateescape") == raw
    assert wire.encode(got) == framed(b"HELLO " + ID.encode() + b" " + raw)
    for wrong in (":1@2,\ud800", ":1@2,\udcc3\udca9"):  # no bytes decode to these texts
        with pytest.raises(wire.ProtocolError, match="address"):
            wire.encode(messages.Hello(ID, wrong))


def test_cluster_of_a_greeting_is_an_id_or_a_known_word(wire: ModuleType) -> None:
    start = b"HI " + ID.encode() + b" " + ADDRESS
    assert wire.decode(start).cluster is None
    for token in ("joining", "-", OTHER_ID):
        assert wire.decode(start + b" " + token.encode()).cluster == token
    for token in (OTHER_ID.upper().encode(), b"-" * 40, OTHER_ID.encode()[:39] + b"\xff"):
        assert "cluster" in _refused(wire, start + b" " + token)
    for token in ("Joining", "x", OTHER_ID[:39], OTHER_ID.upper()):
        with pytest.raises(wire.ProtocolError, match="cluster"):
            wire.encode(messages.Hi(ID, ADDRESS.decode(), token))


@pytest.mark.parametrize("verb", [b"HELLO", b"HI"])
def test_other_word_in_place_of_the_cluster_is_ignored(wire: ModuleType, verb: bytes) -> None:
    """Extra tokens in HELLO are ignored. A token as long as an id is a damaged id instead (above)."""
    start = verb + b" " + ID.encode() + b" " + ADDRESS
    for token in (b"Joining", b"--", b"x", b"extra", OTHER_ID.encode()[:39], OTHER_ID.encode() + b"0", b"\xff"):
        assert wire.decode(start + b" " + token) == wire.decode(start)
        assert wire.decode(start + b" " + token + b" " + OTHER_ID.encode()).cluster is None
        assert wire.decode(start + b" " + token + b" level=2") == wire.decode(start)
    assert wire.decode(start + b" joining extra").cluster == "joining"


@pytest.mark.parametrize("verb", [b"HELLO", b"HI"])
def test_level_is_read_only_after_the_cluster(wire: ModuleType, verb: bytes) -> None:
    """PROTOCOL 13: without the token, or with another one in its place, there is none."""
    start = verb + b" " + ID.encode() + b" " + ADDRESS
    assert wire.decode(start).level == 0
    for token in (
        b"level=",
        b"level=0",
        b"level=02",
        b"level=x",
        b"Level=2",
        b"level",
        b"2",
        b"level=18446744073709551616",
    ):
        assert wire.decode(start + b" - " + token).level == 0
    greeting = wire.decode(start + b" - level=18446744073709551615 more")
    assert greeting.level == (1 << 64) - 1
    assert wire.encode(greeting) == framed(start + b" - level=18446744073709551615")
    kind = type(greeting)
    assert wire.encode(kind(ID, ADDRESS.decode(), "-", 0)) == framed(start + b" -")
    assert wire.encode(kind(ID, ADDRESS.decode(), None, 2)) == framed(start)
    for wrong in (-1, 1 << 64, "2", None, 2.0, True):
        with pytest.raises(wire.ProtocolError, match="level is not a number from 1"):
            wire.encode(kind(ID, ADDRESS.decode(), "-", wrong))


FIXED = [
    b"HELLO " + ID.encode() + b" " + ADDRESS + b" -",
    b"HI " + ID.encode() + b" " + ADDRESS + b" joining",
    b"MEET cluster",
    b"ADD_ME",
    b"WELCOME",
    b"MEET_REJECTED",
    b"REMOVED 5 2",
    b"AE " + ID.encode() + b" 3 2 1 0 0 9",
    b"AE_ACK 3 1 2 0 9",
    b"PRE_VOTE_REQ " + ID.encode() + b" 3 2 1",
    b"PRE_VOTE 3 1",
    b"VOTE_REQ " + ID.encode() + b" 3 2 1 transfer",
    b"VOTE_REQ " + ID.encode() + b" 3 2 1",
    b"VOTE 3 0",
    b"INSTALL_SNAPSHOT " + ID.encode() + b" 3 2 1",
    b"SNAPSHOT_PIECE " + ID.encode() + b" 3 2 1 0 2 2",
    b"SNAPSHOT_ACK 3 2 1",
    b"READ_INDEX 3",
    b"READ_INDEX_OK 3 2",
    b"READ_INDEX_NO 3",
    b"TRANSFER_LEADER 3",
    b"TIMEOUT_NOW 3",
    b"FAILOVER_PREPARE",
    b"PUBLISH 0 1 1",
    b"MODULE 3 2 2",
]
RAW = (b"INSTALL_SNAPSHOT", b"SNAPSHOT_PIECE", b"PUBLISH", b"MODULE")
_verb_ids = {"ids": lambda line: line.split()[0].decode()}


@pytest.mark.parametrize("line", FIXED, **_verb_ids)
def test_first_line_may_have_extra_but_no_empty_or_missing_tokens(wire: ModuleType, line: bytes) -> None:
    """Extra tokens are ignored. Empty and missing ones are refused. The verb may be in lower case (PROTOCOL 1)."""
    body = b"\nxy" if line.startswith(RAW) else b""
    message = wire.decode(line + body)
    assert wire.decode(line + b" 7 further tokens\x00" + body) == message
    assert wire.decode(line.split(b" ")[0].lower() + line[len(line.split(b" ")[0]) :] + body) == message
    tokens = line.split(b" ")
    for at in range(1, len(tokens) + 1):
        doubled = b" ".join([*tokens[:at], b"", *tokens[at:]])
        assert "an empty token" in _refused(wire, doubled + body)
    assert "an empty token" in _refused(wire, line + b" more  tokens" + body)
    assert "an empty token" in _refused(wire, line + b" more " + body)
    assert "has no verb" in _refused(wire, b" " + line + body)
    required = len(tokens) - (tokens[0] in (b"HELLO", b"HI", b"AE", b"REMOVED") or tokens[-1] == b"transfer")
    required -= 2 * (tokens[0] == b"AE_ACK")
    for count in range(1, required):
        assert "is missing" in _refused(wire, b" ".join(tokens[:count]) + body)


@pytest.mark.parametrize("line", FIXED, **_verb_ids)
def test_line_end_is_required_before_a_body_and_refused_otherwise(wire: ModuleType, line: bytes) -> None:
    if line.startswith(RAW):
        assert "no line end" in _refused(wire, line)
    else:
        assert _refused(wire, line + b"\n")
        assert _refused(wire, line + b"\nxy")


def test_other_word_in_place_of_transfer_is_ignored(wire: ModuleType) -> None:
    start = b"VOTE_REQ " + ID.encode() + b" 3 2 1"
    assert wire.decode(start + b" transfer").transfer is True
    for token in (b"TRANSFER", b"transfers", b"1"):
        assert wire.decode(start + b" " + token) == messages.VoteRequest(ID, 3, 2, 1, False)


def test_round_that_is_not_a_number_is_refused(wire: ModuleType) -> None:
    for start in (b"AE " + ID.encode() + b" 3 2 1 0 0 ", b"AE_ACK 3 1 2 0 "):
        assert "round" in _refused(wire, start + b"x")
        assert wire.decode(start + b"0").round == 0


def test_unknown_verb_gives_an_unknown_message(wire: ModuleType) -> None:
    assert wire.decode(b"Frob\xff  x\n\n") == messages.Unknown("Frob\udcff")
    assert wire.decode(b"WELCOME\r") == messages.Unknown("WELCOME\r")
    assert wire.decode(b"HELL") == messages.Unknown("HELL")
    assert wire.decode(b"x" * 100_000) == messages.Unknown("x" * 64)
    for payload in (b"", b" ", b"\n", b"\nWELCOME", b" WELCOME"):
        assert "has no verb" in _refused(wire, payload)


# Entries.


def _ae(lines: list[bytes], term: int = 9, prev_term: int = 0, count: int | None = None) -> bytes:
    heading = b"AE %b %d 5 %d 5 %d" % (ID.encode(), term, prev_term, len(lines) if count is None else count)
    return b"\n".join([heading, *lines])


def test_entry_lines_are_converted_to_canonical_form(wire: ModuleType) -> None:
    given = [
        b"1 app x",
        b"1 NoOp ",
        b"1 APP x",
        b"1 APP ",
        b"1 APP",
        b"1 Node_Fail y",
        b"2 NOOP",
        b"2 NOOP",
        b"2 APP \x00\xff \r",
    ]
    kept = (
        b"1 APP x",
        b"1 NOOP",
        b"1 APP x",
        b"1 APP",
        b"1 APP",
        b"1 NODE_FAIL y",
        b"2 NOOP",
        b"2 NOOP",
        b"2 APP \x00\xff \r",
    )
    got = wire.decode(_ae(given))
    assert got.lines == kept
    assert got.terms == (1, 1, 1, 1, 1, 1, 2, 2, 2)


@pytest.mark.parametrize("kind", sorted(messages.ENTRY_TYPES))
def test_every_entry_type_is_accepted_in_any_case(wire: ModuleType, kind: bytes) -> None:
    for name in (kind, kind.lower()):
        assert wire.decode(_ae([b"3 " + name + b" x", b"3 " + name])).lines == (b"3 " + kind + b" x", b"3 " + kind)
        assert wire.decode(b"PROPOSE " + name + b" x").entry == kind + b" x"
    for near in (kind[:-1], kind + b"X", kind + b"\t"):
        assert "unknown type" in _refused(wire, _ae([b"3 " + near + b" x"]))


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ([b"1 APP xxxxxx", b""], "entry 1 does not begin with a term and a type"),
        ([b"1 APP xxxxxx", b"1"], "entry 1 does not begin with a term and a type"),
        ([b"1 APP xxxxxx", b"1 "], "entry 1 has an unknown type"),
        ([b"1 APP xxxxxx", b"1  APP"], "entry 1 has an unknown type"),
        ([b"1 APP x", b"01 APP x"], "the term of entry 1 is not a number"),
        ([b"1 APP x", b" APP x"], "the term of entry 1 is not a number"),
        ([b"1 APP x", b"-1 APP x"], "the term of entry 1 is not a number"),
        ([b"1 APP x", b"18446744073709551616 APP x"], "the term of entry 1 is not a number"),
        ([b"1 APP x", b"10 APP x"], "the term of entry 1 is above"),
        ([b"2 APP x", b"1 APP x"], "the term of entry 1 is below the previous term"),
        ([b"0 APP x"], None),
        ([b"5 APP x", b"6 noop", b"5 APP x"], "the term of entry 2 is below the previous term"),
        ([b"5 APP x", b"6 noop", b"6 APP x", b"5 APP x"], "the term of entry 3 is below the previous term"),
        ([b"5 APP x", b"6 APP", b"5 APP x"], "the term of entry 2 is below the previous term"),
        ([b"1 APP x", b"1 APPx x"], "entry 1 has an unknown type"),
        ([b"1 APP x", b"1 APP x", b"1 APP xyzzy", b"1 APX x"], "entry 3 has an unknown type"),
    ],
)
def test_one_invalid_entry_makes_the_whole_message_invalid(
    wire: ModuleType, lines: list[bytes], reason: str | None
) -> None:
    if reason is None:
        assert wire.decode(_ae(lines)).lines == tuple(lines)
    else:
        assert reason in _refused(wire, _ae(lines))


STRAYS = [b" x", b"x ", b"x  y", b"  ", b"\x00", b"x\ty", b"x\r", b"x\x0b", b"\x1f", b'"x"', b"x'"]


@pytest.mark.parametrize("kind", sorted(messages.RAW_TYPES))
def test_command_entries_can_contain_any_bytes(wire: ModuleType, nodesconf: ModuleType, kind: bytes) -> None:
    """This holds on the bus and in the file. The type may be in lower case."""
    nodes = (NodeRecord(ID, flags=("myself", "master")),)
    for data in STRAYS:
        line = b"9 " + kind + b" " + data
        sent = messages.AppendEntries(ID, 9, 5, 0, 5, (9,), (line,))
        assert wire.decode(wire.encode(sent)[8:]).lines == (line,)
        assert wire.decode(_ae([b"9 " + kind.lower() + b" " + data])).lines == (line,)
        assert wire.decode(b"PROPOSE " + line[2:]) == messages.Propose(line[2:])
        conf = nodesconf.parse(nodesconf.dump(NodesConf(nodes, {"currentTerm": 9}, ((1, 9, line),))))
        assert conf.entries == ((1, 9, line),)


@pytest.mark.parametrize("data", STRAYS)
@pytest.mark.parametrize("kind", sorted(messages.ENTRY_TYPES - messages.RAW_TYPES))
def test_data_that_nodes_conf_cannot_store_is_refused(wire: ModuleType, kind: bytes, data: bytes) -> None:
    """A member that accepted such data could no longer read its own file (NODESCONF 1.7)."""
    entry = kind + b" " + data
    for lines in ([b"1 APP x", b"1 " + entry], [b"1 " + kind + b" x", b"1 " + kind.lower() + b" " + data]):
        assert "entry 1 has data with extra" in _refused(wire, _ae(lines))
    assert "has data with extra" in _refused(wire, b"PROPOSE " + entry)
    assert "has data with extra" in _refused(wire, b"REJECT conflict " + entry)
    for message in (
        messages.AppendEntries(ID, 9, 5, 0, 5, (9, 9), (b"9 " + kind + b" x", b"9 " + entry)),
        messages.Propose(entry),
        messages.Reject("conflict", entry),
    ):
        with pytest.raises(wire.ProtocolError, match="has data with extra"):
            wire.encode(message)
    app = b"9 APP " + data
    assert wire.decode(_ae([app])).lines == (app,)
    assert wire.decode(_ae([b"9 " + kind + b" x\xff y\x7f"])).lines == (b"9 " + kind + b" x\xff y\x7f",)


@pytest.mark.medium
@given(message=append_entries())
def test_nodes_conf_accepts_every_entry_that_the_codec_accepts(message: messages.AppendEntries) -> None:
    myself = b"%b :7000@17000,,tls-port=0,shard-id=%b myself,master - 0 0 0 connected\n" % (ID.encode(), ID.encode())
    head = myself + b"vars currentTerm %d lastApplied 0 snapshotTerm 0\n" % message.term
    for file in (load_twin(impl, "nodesconf") for impl in IMPLEMENTATIONS):
        conf = file.parse(head + file.log_lines(1, message.lines))
        assert tuple(line for _, _, line in conf.entries) == message.lines
        assert not conf.torn_tail


@pytest.mark.parametrize("line", [b" APP xyz", b"   APP x", b"\x00 APP x", b"APP xyz", b"1\tAPP x", b"-0 APP x"])
def test_first_entry_without_a_term_is_refused(wire: ModuleType, line: bytes) -> None:
    assert "the term of entry 0 is not a number" in _refused(wire, _ae([line]))


def test_terms_must_rise_from_prev_log_term_to_the_leaders_term(wire: ModuleType) -> None:
    assert wire.decode(_ae([b"3 NOOP", b"9 NOOP"], prev_term=3)).terms == (3, 9)
    assert "below the previous term" in _refused(wire, _ae([b"2 NOOP"], prev_term=3))
    assert "prev_log_term" in _refused(wire, _ae([], prev_term=10))
    assert wire.decode(_ae([], prev_term=9)).prev_log_term == 9


def test_count_must_be_the_number_of_lines(wire: ModuleType) -> None:
    for count in (0, 1, 3, 1 << 33, MAX_UINT64):
        assert "count" in _refused(wire, _ae([b"1 NOOP", b"1 NOOP"], count=count))
    assert "count" in _refused(wire, _ae([b"1 NOOP", b""], count=1))
    assert _refused(wire, _ae([b"1 NOOP", b""], count=2))


@pytest.mark.medium
def test_entry_longer_than_the_limit_is_refused(wire: ModuleType) -> None:
    longest = b"9 APP " + bytes(MAX_ENTRY_BYTES - 6)
    frame = wire.encode(messages.AppendEntries(ID, 9, 5, 0, 5, (9,), (longest,)))
    assert wire.FrameDecoder().feed(frame)[0].lines == (longest,)
    assert "longer than" in _refused(wire, _ae([b"9 NOOP", longest + b"x"]))
    assert "longer than" in _refused(wire, b"PROPOSE APP " + bytes(MAX_ENTRY_BYTES))
    for message in (
        messages.AppendEntries(ID, 9, 5, 0, 5, (9,), (longest + b"x",)),
        messages.Propose(b"APP " + bytes(MAX_ENTRY_BYTES)),
        messages.Reject("conflict", b"APP " + bytes(MAX_ENTRY_BYTES)),
    ):
        with pytest.raises(wire.ProtocolError, match="longer than 8388608 bytes"):
            wire.encode(message)


def test_propose_and_reject_must_have_a_valid_entry(wire: ModuleType) -> None:
    assert wire.decode(b"PROPOSE app  a  b ") == messages.Propose(b"APP  a  b ")
    assert wire.decode(b"PROPOSE NOOP ") == messages.Propose(b"NOOP")
    assert wire.decode(b"reject rejected noop") == messages.Reject("rejected", b"NOOP")
    for payload in (b"PROPOSE", b"PROPOSE ", b"PROPOSE  NOOP", b"PROPOSE FROB x", b"PROPOSE NOOP\n", b"PROPOSE\nNOOP"):
        _refused(wire, payload)
    for word in (b"", b"later", b"Conflict"):  # upstream may add reasons
        assert wire.decode(b"REJECT %b NOOP" % word) == messages.Reject("rejected", b"NOOP")
    for payload in (b"REJECT", b"REJECT ", b"REJECT conflict"):
        _refused(wire, payload)
    for payload in (b"REJECT conflict FROB", b"REJECT conflict  NOOP", b"REJECT conflict NOOP\n"):
        _refused(wire, payload)


def test_repl_offsets_must_be_pairs_of_id_and_number(wire: ModuleType) -> None:
    pair = ID.encode() + b" -5"
    assert wire.decode(b"REPL_OFFSETS " + pair).offsets == ((ID, -5),)
    assert wire.decode(b"REPL_OFFSETS " + pair + b" " + pair).offsets == ((ID, -5),) * 2
    for rest in (b"", b" ", b" " + pair + b" ", b"  " + pair, b" " + pair + b" x", b" " + ID.encode(), b" x 5"):
        _refused(wire, b"REPL_OFFSETS" + rest)
    for rest in (b" " + ID.encode() + b" x", b" " + pair + b"\n", b" " + pair + b" " + pair[:-3]):
        _refused(wire, b"REPL_OFFSETS" + rest)


def _outcome(decoder: Any, data: bytes) -> list[messages.Message] | str:
    try:
        return list(decoder.feed(data))
    except errors.ProtocolError as error:
        return str(error)


def test_decoder_refuses_everything_after_memory_ran_out_in_feed(wire):
    """The caller can't know how many bytes were read. Any further bytes would be read at the wrong position."""
    faults = pytest.importorskip("_testcapi")
    frame = framed(b"READ_INDEX 5")
    broken_off = whole = 0
    for nth in range(60):
        decoder = wire.FrameDecoder()
        decoder.feed(frame[:11])
        rest = frame[11:] + frame * 3 + frame[:9]
        got = None
        faults.set_nomemory(nth, nth + 1)
        try:
            got = decoder.feed(rest)
        except MemoryError:
            pass
        finally:
            faults.remove_mem_hooks()
        if got is not None:
            whole += 1
            assert got == [messages.ReadIndex(5)] * 4
            assert decoder.feed(frame[9:]) == [messages.ReadIndex(5)]
            continue
        again = _outcome(decoder, rest)
        # The call failed before it read anything, or the decoder accepts no further calls.
        if again != [messages.ReadIndex(5)] * 4:
            broken_off += 1
            assert again == "refused after a protocol error: an earlier call was interrupted"
            assert decoder.buffered == 0
    assert broken_off
    assert whole
