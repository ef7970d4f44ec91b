"""Converts between messages and the frames of the cluster bus. The pure twin of `wire_c`.

The codec checks only the form of messages (PROTOCOL 1 and 2). It does not know what an entry's data means, who sent a
message, or what follows from it. It uses no sockets and no clock. Its only state is the bytes of an incomplete frame.
`LinkBase` passes frames and messages between a transport and the owner of a link, and counts them.

A Valkey server's frames differ in a few fields. Pass its bytes through `valkey_dialect.Translator.read` first.

Change `wire_c` together with this module: both have the same surface, and refuse the same bytes with the same errors.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, NoReturn, final

from raftfast.config import BUS_PORT_OFFSET as _BUS_PORT_OFFSET
from raftfast.errors import ProtocolError
from raftfast.messages import ENTRY_TYPES as _ENTRY_TYPES
from raftfast.messages import MAX_ADDRESS_BYTES as _MAX_ADDRESS_BYTES
from raftfast.messages import MAX_ENTRY_BYTES as _MAX_ENTRY_BYTES
from raftfast.messages import RAW_TYPES as _RAW_TYPES
from raftfast.messages import (
    AddMe,
    AppendEntries,
    AppendEntriesAck,
    FailoverPaused,
    FailoverPrepare,
    Hello,
    Hi,
    InstallSnapshot,
    Meet,
    MeetRejected,
    Message,
    Module,
    PreVote,
    PreVoteRequest,
    Propose,
    Publish,
    ReadIndex,
    ReadIndexNo,
    ReadIndexOk,
    Reject,
    Removed,
    ReplOffsets,
    SnapshotAck,
    SnapshotPiece,
    TimeoutNow,
    TransferLeader,
    Unchanged,
    Unknown,
    Vote,
    VoteRequest,
    Welcome,
)

__all__ = [
    "MAX_FRAME",
    "AddMe",
    "AppendEntries",
    "AppendEntriesAck",
    "FailoverPaused",
    "FailoverPrepare",
    "FrameDecoder",
    "Hello",
    "Hi",
    "InstallSnapshot",
    "LinkBase",
    "Meet",
    "MeetRejected",
    "Message",
    "Module",
    "PreVote",
    "PreVoteRequest",
    "Propose",
    "ProtocolError",
    "Publish",
    "ReadIndex",
    "ReadIndexNo",
    "ReadIndexOk",
    "Reject",
    "Removed",
    "ReplOffsets",
    "SnapshotAck",
    "SnapshotPiece",
    "TimeoutNow",
    "TransferLeader",
    "Unchanged",
    "Unknown",
    "Vote",
    "VoteRequest",
    "Welcome",
    "decode",
    "encode",
]

MAX_FRAME: Final = 16 << 20

_MAGIC = b"RAFT"
_BROKEN_OFF = "an earlier call was interrupted"
_HEADER_BYTES = 8
_MAX_FRAME_LENGTH = (1 << 32) - 1
_MAX_U64 = (1 << 64) - 1
_MAX_PORT = 65535
_ADDRESS_START = re.compile(rb"[^,]{0,45}:([0-9]+)(?:@([0-9]+))?(?:,|\Z)")
_MAX_UNKNOWN_VERB_BYTES = 64
_MIN_ENTRY_BYTES = len(b"0 APP")
_NO_VERB = "the payload has no verb"
_STRAY = re.compile(rb"[\x00-\x1f\"']|\A | (?= |\Z)")
_IS_STRAY = "has data with extra blanks, quotes or control bytes"
_ID_SIZE = 40
_ID_BYTES = frozenset(b"0123456789abcdefghijklmnopqrstuvwxyz")


# Fields: how a token is read and written. `read` returns None if a token is not of the kind, and `write` returns None
# if a value is not. This is unambiguous, because no token stands for None.


class _Kind(NamedTuple):
    wrong: str
    read: Callable[[bytes], object]
    write: Callable[[Any], bytes | None]


def _read_number(token: bytes) -> int | None:
    # bytes.isdigit() accepts only ASCII digits, so int() never gets a sign, a blank or an underscore.
    if not token.isdigit() or len(token) > 20 or (token[0] == 0x30 and len(token) > 1):
        return None
    number = int(token)
    return number if number <= _MAX_U64 else None


def _int_writer(least: int, most: int, form: bytes = b"%d") -> Callable[[Any], bytes | None]:
    return lambda value: form % value if type(value) is int and least <= value <= most else None


def _read_signed(token: bytes) -> int | None:
    minus = token.startswith(b"-")
    number = _read_number(token[1:] if minus else token)
    if number is None or (minus and number == 0) or number > (1 << 63) - 1 + minus:
        return None
    return -number if minus else number


def _read_byte(token: bytes) -> int | None:
    number = _read_number(token)
    return number if number is not None and number <= 255 else None


def _write_boolean(value: object) -> bytes | None:
    return (b"1" if value else b"0") if type(value) is bool else None


def _read_transfer(token: bytes) -> bool:
    return token == b"transfer"  # any other word is an extra token, which is ignored


def _write_transfer(value: object) -> bytes | None:
    return b"transfer" if value is True else None


def _read_level(token: bytes) -> int:
    name, _, number = token.partition(b"=")
    return (_read_number(number) or 0) if name == b"level" else 0  # any other word is an extra token, which is ignored


def _text(token: bytes) -> str:
    return token.decode("utf-8", "surrogateescape")


def _text_bytes(value: object) -> bytes | None:
    """Returns the bytes that decode to `value`, or None if there are none."""
    if type(value) is not str:
        return None
    try:
        token = value.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        return None
    return token if token.isascii() or _text(token) == value else None


def _text_kind(wrong: str, good: Callable[[bytes], bool]) -> _Kind:
    def read(token: bytes) -> str | None:
        return _text(token) if good(token) else None

    def write(value: object) -> bytes | None:
        token = _text_bytes(value)
        return token if token is not None and good(token) else None

    return _Kind(wrong, read, write)


def _is_id(token: bytes) -> bool:
    return len(token) == _ID_SIZE and _ID_BYTES.issuperset(token)


def _is_address(token: bytes) -> bool:
    """Returns whether a token is `ip:port[@cport]`, possibly followed by a comma and more.

    Only the parser of addresses checks the part after the comma (PROTOCOL 2, NODESCONF 1.2).
    """
    if not 0 < len(token) <= _MAX_ADDRESS_BYTES or min(token) <= 0x20 or 0x7F in token:
        return False
    found = _ADDRESS_START.match(token)
    if found is None:
        return False
    port = _read_number(found[1])
    if found[2] is None:
        return port is not None and port <= _MAX_PORT - _BUS_PORT_OFFSET
    bus_port = _read_number(found[2])
    return port is not None and port <= _MAX_PORT and bus_port is not None and bus_port <= _MAX_PORT


_ID = _text_kind("is not 40 characters from 0-9 and a-z", _is_id)
_ADDRESS = _text_kind(
    "is not ip:port@cport[,...] with at most 2048 bytes and without blanks and control bytes", _is_address
)
_CLUSTER = _text_kind("is not an id, joining or -", lambda token: token in (b"joining", b"-") or _is_id(token))
_STATUS = _text_kind("is neither singleton nor cluster", (b"singleton", b"cluster").__contains__)
_REASONS = (b"conflict", b"transfer", b"full", b"rejected")
_REASON = _text_kind("is not conflict, transfer, full or rejected", _REASONS.__contains__)
_NUMBER = _Kind("is not a number from 0 to 2^64-1", _read_number, _int_writer(0, _MAX_U64))
_SIGNED = _Kind("is not a number from -2^63 to 2^63-1", _read_signed, _int_writer(-(1 << 63), (1 << 63) - 1))
_BYTE = _Kind("is not a number from 0 to 255", _read_byte, _int_writer(0, 255))
_BOOLEAN = _Kind("is neither 0 nor 1", {b"0": False, b"1": True}.get, _write_boolean)
_TRANSFER = _Kind("is not a bool", _read_transfer, _write_transfer)
_LEVEL = _Kind("is not a number from 1 to 2^64-1", _read_level, _int_writer(1, _MAX_U64, b"level=%d"))

_ALWAYS = object()


class _Field(NamedTuple):
    name: str
    kind: _Kind
    optional: bool = False
    left_out: object = _ALWAYS  # no token is sent for this value


class _Form(NamedTuple):
    """The form of a message: its verb, class and tokens, and the functions that read and write the rest."""

    verb: bytes
    message: type[Message]
    fields: tuple[_Field, ...]
    decode: Callable[[_Form, bytes, bytes | None], Message]
    encode: Callable[[_Form, Any], bytes]

    def error(self, reason: str) -> ProtocolError:
        return ProtocolError(f"{self.verb.decode()}: {reason}")

    def read_fields(self, line: bytes) -> list[Any]:
        """Returns the values of the first line's tokens. Extra tokens are ignored (PROTOCOL 1)."""
        if b"  " in line or line.endswith(b" "):
            raise self.error("there is an empty token")
        tokens = line.split(b" ", len(self.fields) + 1)
        values = []
        for position, field in enumerate(self.fields, 1):
            if position >= len(tokens):
                if field.optional:
                    break
                raise self.error(f"{field.name} is missing")
            value = field.kind.read(tokens[position])
            if value is None:
                if field.kind is _CLUSTER and len(tokens[position]) != _ID_SIZE:
                    break  # it is an extra token, and no damaged id
                raise self.error(f"{field.name} {field.kind.wrong}")
            values.append(value)
        return values

    def write_fields(self, message: Message, **sizes: int) -> bytes:
        """Returns the first line. `sizes` has the tokens that are no fields of the message."""
        tokens = [self.verb]
        for field in self.fields:
            value = sizes[field.name] if field.name in sizes else getattr(message, field.name)
            if value is field.left_out:
                break
            token = field.kind.write(value)
            if token is None:
                raise self.error(f"{field.name} {field.kind.wrong}")
            tokens.append(token)
        return b" ".join(tokens)

    def raw(self, message: object, name: str) -> bytes:
        value = getattr(message, name)
        if type(value) is not bytes:
            raise self.error(f"{name} is not bytes")
        return value

    def frame(self, *parts: bytes) -> bytes:
        length = _HEADER_BYTES + sum(map(len, parts))
        if length > _MAX_FRAME_LENGTH:
            raise self.error("the frame would be longer than 2^32-1 bytes")
        return b"".join((_MAGIC, length.to_bytes(4, "big"), *parts))


# Messages of one line.


def _decode_tokens(form: _Form, line: bytes, body: bytes | None) -> Message:
    if body is not None:
        raise form.error("there is an unexpected second line")
    return form.message(*form.read_fields(line))


def _encode_tokens(form: _Form, message: Message) -> bytes:
    return form.frame(form.write_fields(message))


def _decode_repl_offsets(form: _Form, line: bytes, body: bytes | None) -> Message:
    if body is not None:
        raise form.error("there is an unexpected second line")
    if b"  " in line or line.endswith(b" "):
        raise form.error("there is an empty token")
    tokens = line.split(b" ")[1:]
    if not tokens or len(tokens) % 2:
        raise form.error("the tokens must be pairs of id and offset")
    pairs = zip(tokens[::2], tokens[1::2], strict=True)
    return ReplOffsets(tuple(_checked_offset(form, _ID.read(first), _SIGNED.read(second)) for first, second in pairs))


def _checked_offset(form: _Form, node_id: object, offset: object) -> tuple[Any, Any]:
    if node_id is None:
        raise form.error(f"id {_ID.wrong}")
    if offset is None:
        raise form.error(f"offset {_SIGNED.wrong}")
    return node_id, offset


def _encode_repl_offsets(form: _Form, message: ReplOffsets) -> bytes:
    if type(message.offsets) is not tuple or not message.offsets:
        raise form.error("the tokens must be pairs of id and offset")
    tokens = [form.verb]
    for pair in message.offsets:
        if type(pair) is not tuple or len(pair) != 2:
            raise form.error("the tokens must be pairs of id and offset")
        tokens += _checked_offset(form, _ID.write(pair[0]), _SIGNED.write(pair[1]))
    return form.frame(b" ".join(tokens))


# Messages with one entry. The entry is the rest of the line, including its blanks.


def _canonical_entry(entry: bytes) -> bytes | None:
    """Returns `<TYPE>[ <data>]` with the type in upper case and no blank without data; None for an unknown type."""
    kind, _, data = entry.partition(b" ")
    kind = kind.upper()
    if kind not in _ENTRY_TYPES:
        return None
    return kind + b" " + data if data else kind


def _is_stray(kind: bytes, data: bytes) -> bool:
    """Returns whether `nodes.conf` can't hold an entry's data (NODESCONF 1.7). APP and BATCH may have any data."""
    return kind not in _RAW_TYPES and _STRAY.search(data) is not None


def _read_entry(form: _Form, entry: bytes | None, body: bytes | None) -> bytes:
    if entry is None:
        raise form.error("entry is missing")
    if body is not None:
        raise form.error("there is an unexpected second line")
    return _checked_entry(form, entry, is_sent=False)


def _checked_entry(form: _Form, entry: bytes, *, is_sent: bool) -> bytes:
    """Returns the entry in canonical form. One that `is_sent` must have that form already."""
    if len(entry) > _MAX_ENTRY_BYTES:
        raise form.error(f"entry is longer than {_MAX_ENTRY_BYTES} bytes")
    if is_sent and b"\n" in entry:
        raise form.error("entry contains a newline")
    kept = _canonical_entry(entry)
    if kept is None:
        raise form.error("entry has an unknown type")
    if is_sent and kept != entry:
        raise form.error("entry is not in canonical form")
    kind, _, data = kept.partition(b" ")
    if _is_stray(kind, data):
        raise form.error(f"entry {_IS_STRAY}")
    return kept


def _rest(line: bytes, tokens: int) -> bytes | None:
    """Returns what follows the first `tokens` tokens and a blank, or None if there is no such blank."""
    parts = line.split(b" ", tokens)
    return parts[tokens] if len(parts) > tokens else None


def _decode_propose(form: _Form, line: bytes, body: bytes | None) -> Message:
    return Propose(_read_entry(form, _rest(line, 1), body))


def _decode_answer(form: _Form, line: bytes, body: bytes | None) -> Message:
    """Reads REJECT and UNCHANGED: one token, then the entry. An unknown reason counts as `rejected`."""
    (field,) = form.fields
    tokens = line.split(b" ", 2)
    if len(tokens) < 2:
        raise form.error(f"{field.name} is missing")
    value = field.kind.read(tokens[1])
    if value is None:
        if field.kind is not _REASON:
            raise form.error(f"{field.name} {field.kind.wrong}")
        value = "rejected"
    return form.message(value, _read_entry(form, _rest(line, 2), body))  # type: ignore[call-arg]


def _encode_with_entry(form: _Form, message: Propose | Reject | Unchanged) -> bytes:
    entry = form.raw(message, "entry")
    return form.frame(form.write_fields(message), b" ", _checked_entry(form, entry, is_sent=True))


# AppendEntries.


def _decode_append_entries(form: _Form, line: bytes, body: bytes | None) -> Message:
    leader_id, term, prev_index, prev_term, commit, count, *round_ = form.read_fields(line)
    if prev_term > term:
        raise form.error("prev_log_term is above term")
    if count != (0 if body is None else body.count(b"\n") + 1):
        raise form.error("count does not match the number of entry lines")
    terms, lines = _read_lines(form, body, count, prev_term, term) if body is not None else ((), ())
    return AppendEntries(leader_id, term, prev_index, prev_term, commit, terms, lines, *round_)


def _read_lines(
    form: _Form, body: bytes, count: int, least: int, most: int
) -> tuple[tuple[int, ...], tuple[bytes, ...]]:
    # Limits how much memory a body that has only newlines can make us allocate.
    if count > (len(body) + 1) // (_MIN_ENTRY_BYTES + 1):
        raise form.error("an entry line has no term and type")
    lines = body.split(b"\n")
    terms = []
    token = None
    term = least
    for position, line in enumerate(lines):
        if len(line) > _MAX_ENTRY_BYTES:
            raise form.error(f"entry {position} is longer than {_MAX_ENTRY_BYTES} bytes")
        parts = line.split(b" ", 2)
        if len(parts) < 2:
            raise form.error(f"entry {position} does not begin with a term and a type")
        if parts[0] != token:
            token = parts[0]
            term = _checked_term(form, position, _read_number(token), term, most)
        if parts[1] not in _ENTRY_TYPES or (len(parts) == 3 and not parts[2]):
            kept = _canonical_entry(line[len(token) + 1 :])
            if kept is None:
                raise form.error(f"entry {position} has an unknown type")
            lines[position] = token + b" " + kept
        if len(parts) == 3 and parts[1] not in _RAW_TYPES and _is_stray(parts[1].upper(), parts[2]):
            raise form.error(f"entry {position} {_IS_STRAY}")
        terms.append(term)
    return tuple(terms), tuple(lines)


def _checked_term(form: _Form, position: int, term: object, least: int, most: int) -> int:
    if type(term) is not int or not 0 <= term <= _MAX_U64:
        raise form.error(f"the term of entry {position} {_NUMBER.wrong}")
    if term < least:
        raise form.error(f"the term of entry {position} is below the previous term")
    if term > most:
        raise form.error(f"the term of entry {position} is above the term of the leader")
    return term


def _encode_append_entries(form: _Form, message: AppendEntries) -> bytes:
    terms = message.terms
    lines = message.lines
    if type(terms) is not tuple or type(lines) is not tuple or len(terms) != len(lines):
        raise form.error("terms and lines must be two tuples of the same length")
    heading = form.write_fields(message, count=len(lines))
    if message.prev_log_term > message.term:
        raise form.error("prev_log_term is above term")
    return form.frame(b"\n".join((heading, *_sent_lines(form, terms, lines, message.prev_log_term, message.term))))


def _sent_lines(
    form: _Form, terms: Sequence[object], lines: Sequence[object], least: int, most: int
) -> Sequence[bytes]:
    """Returns the lines as they are sent: a blank follows a type without data, because Valkey needs it."""
    sent = []
    size = 0
    prefix = b"%d " % least
    for position, (term, line) in enumerate(zip(terms, lines, strict=True)):
        if type(line) is not bytes:
            raise form.error(f"entry {position} is not bytes")
        if len(line) > _MAX_ENTRY_BYTES:
            raise form.error(f"entry {position} is longer than {_MAX_ENTRY_BYTES} bytes")
        if type(term) is not int or term != least:
            least = _checked_term(form, position, term, least, most)
            prefix = b"%d " % least
        if not line.startswith(prefix):
            raise form.error(f"entry {position} does not begin with its term")
        if b"\n" in line:
            raise form.error(f"entry {position} contains a newline")
        parts = line.split(b" ", 2)
        if parts[1] not in _ENTRY_TYPES or (len(parts) == 3 and not parts[2]):
            if _canonical_entry(line[len(prefix) :]) is None:
                raise form.error(f"entry {position} has an unknown type")
            raise form.error(f"entry {position} is not in canonical form")
        if len(parts) == 3 and parts[1] not in _RAW_TYPES and _is_stray(parts[1], parts[2]):
            raise form.error(f"entry {position} {_IS_STRAY}")
        sent.append(line if len(parts) == 3 else line + b" ")
        size += len(sent[-1]) + 1
        if size > _MAX_FRAME_LENGTH:
            raise form.error("the frame would be longer than 2^32-1 bytes")
    return sent


# Messages with raw bytes after the first line. Lengths are compared with the available bytes one by one, and never
# added.


def _values_and_body(form: _Form, line: bytes, body: bytes | None) -> tuple[list[Any], bytes]:
    if body is None:
        raise form.error("there is no line end before the data")
    return form.read_fields(line), body


def _decode_install_snapshot(form: _Form, line: bytes, body: bytes | None) -> Message:
    (leader_id, term, index, last_term), data = _values_and_body(form, line, body)
    return InstallSnapshot(leader_id, term, index, last_term, data)


def _encode_install_snapshot(form: _Form, message: InstallSnapshot) -> bytes:
    data = form.raw(message, "data")
    return form.frame(form.write_fields(message), b"\n", data)


def _decode_snapshot_piece(form: _Form, line: bytes, body: bytes | None) -> Message:
    (leader_id, term, index, last_term, offset, size, total), data = _values_and_body(form, line, body)
    if size != len(data):
        raise form.error("size does not match the data")
    if offset > total or size > total - offset:
        raise form.error("the piece ends after the total size")
    return SnapshotPiece(leader_id, term, index, last_term, offset, total, data)


def _encode_snapshot_piece(form: _Form, message: SnapshotPiece) -> bytes:
    data = form.raw(message, "data")
    heading = form.write_fields(message, size=len(data))
    if message.offset > message.total or len(data) > message.total - message.offset:
        raise form.error("the piece ends after the total size")
    return form.frame(heading, b"\n", data)


def _decode_publish(form: _Form, line: bytes, body: bytes | None) -> Message:
    (sharded, channel_size, message_size), data = _values_and_body(form, line, body)
    if channel_size > len(data) or message_size != len(data) - channel_size:
        raise form.error("the lengths do not match the data")
    return Publish(sharded, data[:channel_size], data[channel_size:])


def _encode_publish(form: _Form, message: Publish) -> bytes:
    channel = form.raw(message, "channel")
    data = form.raw(message, "message")
    return form.frame(form.write_fields(message, chan_len=len(channel), msg_len=len(data)), b"\n", channel, data)


def _decode_module(form: _Form, line: bytes, body: bytes | None) -> Message:
    (module_id, kind, size), data = _values_and_body(form, line, body)
    if size != len(data):
        raise form.error("len does not match the data")
    return Module(module_id, kind, data)


def _encode_module(form: _Form, message: Module) -> bytes:
    data = form.raw(message, "data")
    return form.frame(form.write_fields(message, len=len(data)), b"\n", data)


def _number_fields(*names: str) -> tuple[_Field, ...]:
    return tuple(_Field(name, _NUMBER) for name in names)


def _tokens(verb: bytes, message: type[Message], *fields: _Field) -> _Form:
    return _Form(verb, message, fields, _decode_tokens, _encode_tokens)


_INTRODUCTION = (
    _Field("node_id", _ID),
    _Field("address", _ADDRESS),
    _Field("cluster", _CLUSTER, optional=True, left_out=None),
    _Field("level", _LEVEL, optional=True, left_out=0),
)
_ROUND = _Field("round", _NUMBER, optional=True, left_out=None)
_LEADER = _Field("leader_id", _ID)
_STAND = (_Field("candidate_id", _ID), *_number_fields("term", "last_log_index", "last_log_term"))
_GRANT = (*_number_fields("term"), _Field("granted", _BOOLEAN))
_SNAPSHOT = (_LEADER, *_number_fields("term", "last_included_index", "last_included_term"))

_FORMS = (
    _tokens(b"HELLO", Hello, *_INTRODUCTION),
    _tokens(b"HI", Hi, *_INTRODUCTION),
    _tokens(b"MEET", Meet, _Field("status", _STATUS)),
    _tokens(b"ADD_ME", AddMe),
    _tokens(b"WELCOME", Welcome),
    _tokens(b"MEET_REJECTED", MeetRejected),
    _tokens(b"REMOVED", Removed, *_number_fields("index"), _Field("term", _NUMBER, optional=True, left_out=None)),
    _Form(
        b"AE",
        AppendEntries,
        (_LEADER, *_number_fields("term", "prev_log_index", "prev_log_term", "leader_commit", "count"), _ROUND),
        _decode_append_entries,
        _encode_append_entries,
    ),
    _tokens(
        b"AE_ACK",
        AppendEntriesAck,
        *_number_fields("term"),
        _Field("success", _BOOLEAN),
        *_number_fields("index"),
        _Field("repl_offset", _SIGNED, optional=True),
        _ROUND,
    ),
    _tokens(b"PRE_VOTE_REQ", PreVoteRequest, *_STAND),
    _tokens(b"PRE_VOTE", PreVote, *_GRANT),
    _tokens(b"VOTE_REQ", VoteRequest, *_STAND, _Field("transfer", _TRANSFER, optional=True, left_out=False)),
    _tokens(b"VOTE", Vote, *_GRANT),
    _Form(b"INSTALL_SNAPSHOT", InstallSnapshot, _SNAPSHOT, _decode_install_snapshot, _encode_install_snapshot),
    _Form(
        b"SNAPSHOT_PIECE",
        SnapshotPiece,
        (*_SNAPSHOT, *_number_fields("offset", "size", "total")),
        _decode_snapshot_piece,
        _encode_snapshot_piece,
    ),
    _tokens(b"SNAPSHOT_ACK", SnapshotAck, *_number_fields("term", "last_included_index", "next_offset")),
    _Form(b"PROPOSE", Propose, (), _decode_propose, _encode_with_entry),
    _Form(b"REJECT", Reject, (_Field("reason", _REASON),), _decode_answer, _encode_with_entry),
    _Form(b"UNCHANGED", Unchanged, _number_fields("index"), _decode_answer, _encode_with_entry),
    _tokens(b"READ_INDEX", ReadIndex, *_number_fields("number")),
    _tokens(b"READ_INDEX_OK", ReadIndexOk, *_number_fields("number", "index")),
    _tokens(b"READ_INDEX_NO", ReadIndexNo, *_number_fields("number")),
    _tokens(b"TRANSFER_LEADER", TransferLeader, *_number_fields("term")),
    _tokens(b"TIMEOUT_NOW", TimeoutNow, *_number_fields("term")),
    _Form(b"REPL_OFFSETS", ReplOffsets, (), _decode_repl_offsets, _encode_repl_offsets),
    _tokens(b"FAILOVER_PREPARE", FailoverPrepare),
    _tokens(b"FAILOVER_PAUSED", FailoverPaused, _Field("offset", _SIGNED)),
    _Form(
        b"PUBLISH",
        Publish,
        (_Field("sharded", _BOOLEAN), *_number_fields("chan_len", "msg_len")),
        _decode_publish,
        _encode_publish,
    ),
    _Form(
        b"MODULE",
        Module,
        (*_number_fields("module_id"), _Field("type", _BYTE), *_number_fields("len")),
        _decode_module,
        _encode_module,
    ),
)
_BY_VERB = {form.verb: form for form in _FORMS}
_BY_CLASS = {form.message: form for form in _FORMS}


def _buffer_bytes(data: object, verb: str) -> bytes:
    if type(data) is bytes:
        return data
    try:
        view = memoryview(data)  # type: ignore[arg-type]
    except TypeError:
        raise TypeError(f"{verb} needs a bytes-like object, not {type(data).__name__}") from None
    if not view.c_contiguous:
        raise TypeError(f"{verb} needs a contiguous buffer")
    return view.tobytes()


def decode(payload: bytes | bytearray | memoryview) -> Message:
    """Returns the message in the payload of a frame, or `Unknown` if its verb is not known.

    The payload is what follows the frame's header of 8 bytes: `decode(encode(message)[8:]) == message`. A whole frame
    is refused: `FrameDecoder.feed` takes those.

    Entry lines are returned as they were received, with two exceptions. Entry types are converted to upper case, and a
    blank after a type without data is dropped. For invalid bytes, this function raises ProtocolError and no other
    error. It raises TypeError if the payload is not a buffer. Cost: linear. Source: PROTOCOL 1 and 2.
    """
    data = _buffer_bytes(payload, "decode")
    if data.startswith(_MAGIC):
        raise ProtocolError("this is a frame, not its payload: use `FrameDecoder.feed`, or skip the first 8 bytes")
    return _decode_payload(data)


def _decode_payload(payload: bytes) -> Message:
    line, newline, body = payload.partition(b"\n")
    verb = line.split(b" ", 1)[0]
    if not verb:
        raise ProtocolError(_NO_VERB)
    form = _BY_VERB.get(verb.upper())
    if form is None:
        return Unknown(_text(verb[:_MAX_UNKNOWN_VERB_BYTES]))
    return form.decode(form, line, body if newline else None)


def encode(message: Message) -> bytes:
    """Returns a complete frame for the message: a header of 8 bytes, and the payload.

    `FrameDecoder().feed(encode(message)) == [message]`. `decode` takes only the payload:
    `decode(encode(message)[8:]) == message`.

    Raises ProtocolError if a field has a wrong type or is out of range, if `decode` would refuse the frame or return a
    different message, and for `Unknown`, which can't be sent. Raises TypeError if the argument is not a message. A
    frame can have up to 2^32-1 bytes, but the peer accepts only its own `max_frame`. Cost: linear. Source: PROTOCOL 1
    and 2.
    """
    form = _BY_CLASS.get(type(message))
    if form is None:
        if isinstance(message, Message):
            raise ProtocolError(f"{type(message).__name__} can't be sent")
        raise TypeError(f"encode needs a message, not {type(message).__name__}")
    return form.encode(form, message)


def encode_piece_head(piece: SnapshotPiece) -> bytes:
    """Returns what `encode` puts in front of the data of a `SnapshotPiece`, so that a link need not copy that data.

    Raises as `encode` does, and TypeError for any other message.
    """
    if type(piece) is not SnapshotPiece:
        raise TypeError(f"encode_piece_head needs a SnapshotPiece, not {type(piece).__name__}")
    frame = encode(piece)
    return frame[: len(frame) - len(piece.data)]


@final
class FrameDecoder:
    """A decoder that turns the bytes of one connection into messages, however they are split.

    `max_frame` is the maximum length of a frame in bytes, including its header: 8 to 2^32-1. Raises TypeError if it is
    not an int, and ValueError if it is out of range. Source: PROTOCOL 1.
    """

    __slots__ = ("_failure", "_max_frame", "_pending")

    def __init__(self, max_frame: int = MAX_FRAME) -> None:
        if type(max_frame) is not int:
            raise TypeError(f"max_frame must be an int, not {type(max_frame).__name__}")
        if not _HEADER_BYTES <= max_frame <= _MAX_FRAME_LENGTH:
            raise ValueError(f"max_frame must be from {_HEADER_BYTES} to {_MAX_FRAME_LENGTH}")
        self._max_frame = max_frame
        self._pending = bytearray()  # the bytes of an incomplete frame
        self._failure: str | None = None

    def __reduce__(self) -> NoReturn:
        raise TypeError("a FrameDecoder can't be pickled or copied")

    @property
    def buffered(self) -> int:
        """The number of buffered bytes, which belong to an incomplete frame."""
        return len(self._pending)

    def feed(self, data: bytes | bytearray | memoryview) -> list[Message]:
        """Returns the messages that `data` completes, in order. Keeps the bytes of an incomplete frame for later.

        Raises ProtocolError as soon as the bytes that show an error have arrived. The error's `messages` has the
        complete messages before it. Every further call raises ProtocolError too. The same applies after a call that was
        interrupted by another error, such as a lack of memory. Raises TypeError if `data` is not a contiguous buffer;
        nothing is read then.

        Cost: linear in the bytes, however they are split. Memory is used only for received bytes, never for a length
        that a header announces.
        """
        if self._failure is not None:
            raise ProtocolError(f"refused after a protocol error: {self._failure}")
        source: bytes | bytearray = _buffer_bytes(data, "feed")
        messages: list[Message] = []
        position = 0
        try:
            if self._pending:
                self._pending += source
                source = self._pending
            while (length := self._frame_length(source, position)) and length <= len(source) - position:
                messages.append(_decode_payload(bytes(source[position + _HEADER_BYTES : position + length])))
                position += length
            if source is self._pending:
                del self._pending[:position]
            else:
                self._pending += source[position:]
        except ProtocolError as error:
            self._failure = str(error)
            self._pending = bytearray()
            error.messages = tuple(messages)
            raise
        except BaseException:
            # The caller can't know how many bytes were read, so the next bytes would be read at the wrong position.
            self._failure = _BROKEN_OFF
            self._pending = bytearray()
            raise
        return messages

    def _frame_length(self, source: bytes | bytearray, position: int) -> int:
        """Returns the length of the frame that begins at `position`, or 0 if its header is incomplete."""
        header = source[position : position + _HEADER_BYTES]
        if header[:4] != _MAGIC[: len(header)]:
            raise ProtocolError("a frame does not begin with RAFT")
        if len(header) < _HEADER_BYTES:
            # The lowest length that the frame can have, given the bytes so far.
            if int.from_bytes(header[4:].ljust(4, b"\0"), "big") > self._max_frame:
                raise self._too_long()
            return 0
        length = int.from_bytes(header[4:], "big")
        if length < _HEADER_BYTES:
            raise ProtocolError(f"a frame of {length} bytes is shorter than its header")
        if length > self._max_frame:
            raise self._too_long()
        return length

    def _too_long(self) -> ProtocolError:
        # The text is the same, whether the whole length has arrived or only the first bytes of it.
        return ProtocolError(f"a frame is longer than the limit of {self._max_frame} bytes")


class LinkBase:
    """The part of a link that runs for each message: it encodes, decodes and counts. Its transport has the socket.

    A subclass may set `_translate_in` and `_translate_out`, through which all bytes then pass.

    Invariant: never more than `max_buffer` bytes wait to be sent.
    """

    __slots__ = (
        "_decoder",
        "_owner",
        "_translate_in",
        "_translate_out",
        "_transport",
        "close_reason",
        "max_buffer",
        "max_frame",
        "stats",
    )

    def __init__(self, owner: Any, stats: Any, max_frame: int, max_buffer: int) -> None:
        """`owner` has the method `link_messages`, and `stats` the counters of `net.LinkStats`."""
        self.max_frame = max_frame
        self.max_buffer = max_buffer
        self.close_reason: str | None = None
        """Why the link ended, or None while it is open."""
        self.stats = stats
        self._owner = owner
        self._decoder = FrameDecoder(max_frame)
        self._transport: Any = None
        self._translate_in: Callable[[bytes], bytes] | None = None
        self._translate_out: Callable[[bytes], bytes] | None = None

    def send(self, message: Message) -> bool:
        """Sends one message. Returns whether it was passed to the socket.

        Returns False if the link is closed, or if the message does not fit into the send buffer, which closes the link.
        **Raises** ProtocolError, without sending anything, if the message can't be encoded or is longer than
        `max_frame`.
        """
        global _newest
        if self.close_reason is not None:
            return self.write(b"", (message,))
        newest = _newest  # read once, since nodes in other threads may replace it
        if newest[0] is not message:  # a message is often sent to many members in a row
            _newest = newest = message, encode(message)
        if len(newest[1]) > self.max_frame:
            self.refuse(len(newest[1]))
        return self.write(newest[1], (message,))

    def write(self, data: bytes, messages: Sequence[Message]) -> bool:
        """Sends the frames of messages, and counts these. Returns as `send` does."""
        transport = self._transport
        # if the connection was lost in this turn, asyncio would log a warning
        if transport is None or self.close_reason is not None or transport.is_closing():
            self.stats.unsent += len(messages)
            return False
        if self._translate_out is not None:
            data = self._translate_out(data)
        if len(data) > self.max_buffer - transport.get_write_buffer_size():
            self.stats.unsent += len(messages)
            self.on_overflow()
            return False
        transport.write(data)
        self.stats.bytes_out += len(data)
        counts = self.stats.messages_out
        for message in messages:
            counts[type(message)] = counts.get(type(message), 0) + 1
        return True

    def data_received(self, data: bytes) -> None:
        """Passes complete messages to the owner.

        If the data is invalid, closes the link after delivering the messages before it.
        """
        if self.close_reason is not None:
            return
        self.stats.bytes_in += len(data)
        fault = None
        try:
            messages = self._decoder.feed(data if self._translate_in is None else self._translate_in(data))
        except ProtocolError as error:
            fault = error
            messages = list(error.messages)
        if messages:
            counts = self.stats.messages_in
            for message in messages:
                kind = type(message)
                counts[kind] = counts.get(kind, 0) + 1
                if kind is Publish or kind is Module:
                    self.stats.count_payload(message)
            try:
                self._owner.link_messages(self, messages)
            except Exception as error:
                self.on_owner_error(error)
        if fault is not None:
            self.on_protocol_error(data, fault)

    def refuse(self, length: int) -> NoReturn:
        """Raises ProtocolError for a frame that is longer than `max_frame`."""
        raise ProtocolError(f"a frame of {length} bytes is longer than max_frame ({self.max_frame})")

    def on_overflow(self) -> None:
        """Cuts the link, because a message does not fit into the send buffer."""
        raise NotImplementedError

    def on_owner_error(self, error: Exception) -> None:
        """Cuts the link, because its owner has raised an error."""
        raise NotImplementedError

    def on_protocol_error(self, data: bytes, fault: ProtocolError) -> None:
        """Closes the link, because the peer has sent invalid data."""
        raise NotImplementedError


_newest: tuple[Message | None, bytes] = (None, b"")
