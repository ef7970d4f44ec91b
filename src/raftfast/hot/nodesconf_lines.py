"""Reads and writes single lines of `nodes.conf`: addresses, nodes, vars and entries (NODESCONF 1.2, 1.5, 1.7).

Both twins share this module. The compiled twin handles usual lines by itself, and leaves unusual and invalid lines to
this module. `nodesconf_file` handles the file as a whole. An error has the line number 0 unless the caller knows the
number.
"""

import re
import socket
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from raftfast.config import BUS_PORT_OFFSET
from raftfast.errors import ParseError
from raftfast.messages import ENTRY_TYPES, RAW_TYPES
from raftfast.records import SLOTS, Address, NodeRecord
from raftfast.valkey_dialect import is_short_id
from raftfast.version import LEVELS

U64_MAX = (1 << 64) - 1
_MAX_LINE_BYTES = 2 << 20
_MAX_IP_BYTES = 45

_DECIMAL = re.compile(rb"0|[1-9][0-9]{0,19}")
_ID = re.compile(rb"[a-z0-9]{40}")
_STRAY = re.compile(rb"[\x00-\x08\x0a-\x0c\x0e-\x1f\"']")
_TOKEN = re.compile(rb"[^\x00-\x20\"']+")
_STRAY_IN_DATA = re.compile(rb"[\x00-\x1f\"']|\A | (?= |\Z)")
_AUX_TEXT = re.compile(rb"[\-./0-9:A-Z_`a-z\x80-\xff]*")
_OPEN_SLOT = re.compile(rb"\[([0-9]+)-([<>])-([a-z0-9]{40})\]")
_APP_FILE = re.compile(rb"app-(?:0|[1-9][0-9]{0,19})-[0-9a-f]{16}")
_CHECKSUM = re.compile(rb"[0-9A-Fa-f]{16}")

_NEEDS = "needs-raftfast-"
_FLAGS = (
    "myself",
    "master",
    "slave",
    "fail?",
    "fail",
    "handshake",
    "noaddr",
    "nofailover",
    "learner",
    *(_NEEDS + release for release in LEVELS.values()),
)
_FLAG_WORDS = {flag.encode(): flag for flag in _FLAGS} | {b"primary": "master", b"replica": "slave"}

# The known aux fields, in the order in which Valkey writes them, with the kind of their value. Unknown names follow,
# sorted by their bytes, and have text.
AUX_FIELDS = {
    "availability-zone": "text",
    "client-tls-port": "port",
    "client-tcp-port": "port",
    "client-ipv6": "ipv6",
    "client-ipv4": "ipv4",
    "tls-port": "port",
    "tcp-port": "port",
    "nodename": "text",
    "shard-id": "id",
}
AUX_ORDER = {name: place for place, name in enumerate(AUX_FIELDS)}
_FAMILIES = {"ipv6": socket.AF_INET6, "ipv4": socket.AF_INET}

# Known names of a vars line, in the order in which they are written, with the kind of their value.
_VARS = {
    "currentTerm": "number",
    "lastApplied": "number",
    "snapshotTerm": "number",
    "votedFor": "id",
    "raftLeader": "id",
    "clusterId": "id",
    "joining": "boolean",
    "level": "number",
    "appSnapshot": "file",
    "appLength": "number",
    "appCrc": "checksum",
    "fillSalt": "checksum",
    "currentEpoch": "number",
    "lastVoteEpoch": "number",
}
_VARS_BY_LOWER = {name.lower().encode(): name for name in _VARS}
VARS_ORDER = tuple(_VARS)


# --- text and numbers ---------------------------------------------------------------------------------------------


def _shown(token: bytes) -> str:
    text = token[:48].decode("utf-8", "backslashreplace")
    printable = "".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text)
    return f"'{printable}{'…' if len(token) > 48 else ''}'"


def _text(token: bytes) -> str:
    return token.decode("utf-8", "surrogateescape")


def _bytes(text: object, what: str) -> bytes:
    if not isinstance(text, str):
        raise TypeError(f"{what} must be str, not {type(text).__name__}")
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise ParseError(f"{what} can't be encoded as UTF-8") from None


def decimal(token: bytes, most: int, what: str) -> int:
    """Returns a strictly decimal number: no sign, blank, underscore or leading zero, and at most `most`."""
    if _DECIMAL.fullmatch(token) is None or (value := int(token)) > most:
        raise ParseError(f"{what} {_shown(token)} is not a decimal number from 0 to {most}")
    return value


def _digits(value: object, most: int, what: str) -> bytes:
    if type(value) is not int:
        raise TypeError(f"{what} must be int, not {type(value).__name__}")
    if not 0 <= value <= most:
        # Python refuses to print an int with thousands of digits.
        shown = value if value.bit_length() <= 128 else "of many digits"
        raise ParseError(f"{what} {shown} is not from 0 to {most}")
    return b"%d" % value


def check_u64(value: object, what: str) -> int:
    """Returns `value` if it is an int (not a bool) that fits in 64 unsigned bits. Raises TypeError or OverflowError."""
    if type(value) is not int:
        raise TypeError(f"{what} must be int, not {type(value).__name__}")
    if not 0 <= value <= U64_MAX:
        raise OverflowError(f"{what} does not fit in 64 unsigned bits")
    return value


def _pairs(value: object, what: str) -> tuple[tuple[Any, Any], ...]:
    """Returns `value` as a tuple of pairs. Raises TypeError if it is not a list or tuple of pairs."""
    if isinstance(value, (list, tuple)) and all(isinstance(pair, (list, tuple)) and len(pair) == 2 for pair in value):
        return tuple((first, second) for first, second in value)
    raise TypeError(f"{what} must be a tuple of pairs")


def _check_id(token: bytes, what: str) -> bytes:
    if _ID.fullmatch(token) is None:
        raise ParseError(f"{what} {_shown(token)} is not 40 characters from 0-9 and a-z")
    return token


def _words(line: bytes, what: str) -> list[bytes]:
    """Returns the tokens of a node or vars line, split at blanks and CR. Refuses quotes and other control bytes."""
    if len(line) > _MAX_LINE_BYTES:
        raise ParseError(f"a {what} line has {len(line)} bytes; the limit is {_MAX_LINE_BYTES}")
    if (stray := _STRAY.search(line)) is not None:
        raise ParseError(f"byte 0x{stray[0][0]:02x} is not allowed in a {what} line")
    words = line.split()
    if not words:
        raise ParseError("the line has only blanks")
    return words


# --- addresses ----------------------------------------------------------------------------------------------------


def address_of(token: bytes) -> Address:
    """Returns the address in a token. The token must not have blanks, quotes or control bytes."""
    head, _, rest = token.partition(b",")
    ip, colon, ports = head.rpartition(b":")
    if not colon:
        raise ParseError(f"address {_shown(token)} has no port")
    if len(ip) > _MAX_IP_BYTES:
        raise ParseError(f"ip {_shown(ip)} is longer than {_MAX_IP_BYTES} bytes")
    port_text, at, cport_text = ports.partition(b"@")
    port = decimal(port_text, 65535, "port")
    cport = decimal(cport_text, 65535, "bus port") if at else port + BUS_PORT_OFFSET
    if cport > 65535:
        raise ParseError(f"port {port} needs an explicit bus port, because the default would be {cport}")
    hostname, *items = rest.split(b",")
    aux: dict[str, str] = {}
    for item in items:
        name, equals, value = item.partition(b"=")
        if not equals:
            raise ParseError(f"aux field {_shown(item)} is not of the form name=value")
        _check_aux(name, value)
        aux[_text(name)] = _text(value)
    return Address(_text(ip), port, cport, _text(hostname), aux)


def _check_aux(name: bytes, value: bytes) -> None:
    if not name or _AUX_TEXT.fullmatch(name) is None:
        raise ParseError(f"aux field name {_shown(name)} is empty or has characters that are not allowed")
    if _AUX_TEXT.fullmatch(value) is None:
        raise ParseError(f"aux field {_shown(name)} has a value with characters that are not allowed: {_shown(value)}")
    known = _text(name)
    kind = AUX_FIELDS.get(known)
    if kind == "port":
        decimal(value, 65535, known)
    elif kind == "id":
        _check_id(value, known)
    elif kind in _FAMILIES and value:
        try:
            socket.inet_pton(_FAMILIES[kind], _text(value))
        except OSError, ValueError:
            raise ParseError(f"{known} {_shown(value)} is not a valid address of this kind") from None


def parse_address(text: str | bytes) -> Address:
    """Parses an address of the form `ip:port@cport[,hostname][,name=value]*`.

    Without `@cport`, the bus port is port + 10000. The first item after the ports is the hostname, which may be empty.
    Aux fields follow. Unknown aux fields are kept if their name and value are valid. If a field is repeated, the last
    one counts.

    Raises: ParseError (`lineno` 0); TypeError if the text is neither str nor bytes.
    Source: NODESCONF 1.2, column 2.
    """
    token = text if isinstance(text, bytes) else _bytes(text, "an address")
    if token and _TOKEN.fullmatch(token) is None:
        raise ParseError(f"address {_shown(token)} has blanks, quotes or control bytes")
    return address_of(token)


def format_address(address: Address, *, always_comma: bool = True) -> str:
    """Returns the text of `address`.

    Known aux fields come first, in Valkey's order. Unknown ones follow, sorted by their bytes. With `always_comma`, as
    in the file, the comma before the hostname is written even if neither a hostname nor an aux field follows.

    Raises: ParseError if `parse_address` would refuse the text or read a different value; TypeError for a wrong type.
    Source: NODESCONF 1.2, column 2.
    """
    if not isinstance(address, Address):
        raise TypeError(f"an address must be Address, not {type(address).__name__}")
    return _text(_address_token(address, always_comma))


def _address_token(address: Address | NodeRecord, always_comma: bool) -> bytes:
    ip = _bytes(address.ip, "ip")
    hostname = _bytes(address.hostname, "hostname")
    if len(ip) > _MAX_IP_BYTES:
        raise ParseError(f"ip {_shown(ip)} is longer than {_MAX_IP_BYTES} bytes")
    for what, token in (("ip", ip), ("hostname", hostname)):
        if token and (_TOKEN.fullmatch(token) is None or b"," in token):
            raise ParseError(f"{what} {_shown(token)} has commas, blanks, quotes or control bytes")
    port = _digits(address.port, 65535, "port")
    cport = _digits(address.cport, 65535, "bus port")
    if not isinstance(address.aux, dict):
        raise TypeError(f"aux must be dict, not {type(address.aux).__name__}")
    fields = [(_bytes(name, "an aux field"), _bytes(value, "an aux field")) for name, value in address.aux.items()]
    fields.sort(key=lambda field: (AUX_ORDER.get(_text(field[0]), len(AUX_ORDER)), field[0]))
    for name, value in fields:
        _check_aux(name, value)
    items = [hostname, *(name + b"=" + value for name, value in fields)]
    tail = b"," + b",".join(items) if always_comma or hostname or fields else b""
    return b"%b:%b@%b%b" % (ip, port, cport, tail)


# --- node lines ---------------------------------------------------------------------------------------------------


@lru_cache(maxsize=256)
def _known_flags(token: bytes) -> tuple[str, ...]:
    names = set()
    for word in token.lower().split(b","):
        if word in _FLAG_WORDS:
            names.add(_FLAG_WORDS[word])
        elif word.startswith(_NEEDS.encode()):
            raise ParseError(f"this data directory needs raftfast {_text(word[len(_NEEDS) :])} or newer")
        elif word != b"noflags":
            raise ParseError(f"unknown flag {_shown(word)}")
    if "noaddr" in names:
        names.add("fail")
    return tuple(flag for flag in _FLAGS if flag in names)


def flags_of(token: bytes) -> tuple[str, ...]:
    """Returns the canonical flags of a flags column. Only columns of the usual length are cached."""
    return _known_flags(token) if len(token) <= 80 else _known_flags.__wrapped__(token)


def _merged(ranges: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Returns `ranges` in ascending order, merged into the longest ranges."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return tuple(merged)


_OpenSlots = tuple[tuple[int, str], ...]


def _open_slots(migrating: Iterable[tuple[int, str]], importing: Iterable[tuple[int, str]]) -> list[_OpenSlots]:
    """Returns both in ascending order. The last item of a slot counts, and a migrating slot is not importing."""
    leaving = dict(migrating)
    coming = dict(importing)
    kept = {slot: node_id for slot, node_id in coming.items() if slot not in leaving}
    return [tuple(sorted(leaving.items())), tuple(sorted(kept.items()))]


def _slots_of(words: list[bytes]) -> tuple[tuple[tuple[int, int], ...], _OpenSlots, _OpenSlots]:
    ranges: list[tuple[int, int]] = []
    open_slots: dict[bytes, list[tuple[int, str]]] = {b">": [], b"<": []}
    for word in words:
        if word.startswith(b"["):
            if (found := _OPEN_SLOT.fullmatch(word)) is None:
                raise ParseError(f"open slot {_shown(word)} is not of the form [slot->-id] or [slot-<-id]")
            open_slots[found[2]].append((decimal(found[1], SLOTS - 1, "slot"), _text(found[3])))
            continue
        first_text, dash, last_text = word.partition(b"-")
        first = decimal(first_text, SLOTS - 1, "slot")
        last = decimal(last_text, SLOTS - 1, "slot") if dash else first
        if first > last:
            raise ParseError(f"slots {_shown(word)} are in reverse order")
        ranges.append((first, last))
    migrating, importing = _open_slots(open_slots[b">"], open_slots[b"<"])
    return _merged(ranges), migrating, importing


def node_of(line: bytes) -> NodeRecord:
    """Returns the record of a node line, which must not have a line end."""
    words = _words(line, "node")
    if len(words) < 8:
        raise ParseError(f"a node line has at least 8 columns, but this one has {len(words)}")
    node_id = _check_id(words[0], "node id")
    address = address_of(words[1])
    flags = flags_of(words[2])
    primary = None if words[3] == b"-" else _text(_check_id(words[3], "primary"))
    ping = decimal(words[4], U64_MAX, "ping-sent")
    pong = decimal(words[5], U64_MAX, "pong-recv")
    epoch = decimal(words[6], U64_MAX, "epoch")
    if primary is not None and "slave" in flags:
        epoch = 0  # the column shows the epoch of the primary
    slots, migrating, importing = _slots_of(words[8:])
    return NodeRecord(
        _text(node_id),
        address.ip,
        address.port,
        address.cport,
        address.hostname,
        dict(address.aux),
        flags,
        primary,
        ping,
        pong,
        epoch,
        words[7] == b"connected",
        slots,
        migrating,
        importing,
    )


def parse_node_line(line: bytes) -> NodeRecord:
    """Returns the record of a node line. The line may have a line end.

    Flags are returned in Valkey's order, slots ascending and merged into the longest ranges, and at most one open slot
    entry for each slot. The epoch of a replica that has a primary is 0, whatever the column shows. This function is
    stricter than Valkey: numbers must be decimal and in range, the primary must be an id or `-`, open slots must have
    exactly their form, and quotes are refused.

    Raises: ParseError (`lineno` 1) with the reason; TypeError if the line is not bytes.
    Cost: linear in the line.
    Source: NODESCONF A, 1.2 and 1.4.
    """
    if not isinstance(line, bytes):
        raise TypeError(f"a node line must be bytes, not {type(line).__name__}")
    try:
        return node_of(line[:-1] if line.endswith(b"\n") else line)
    except ParseError as error:
        raise ParseError(error.reason, 1) from None


def _slot_words(node: NodeRecord) -> list[bytes]:
    slots = _pairs(node.slots, "slots")
    for first, last in slots:
        _digits(first, SLOTS - 1, "slot")
        _digits(last, SLOTS - 1, "slot")
        if first > last:
            raise ParseError(f"slots {first}-{last} are in reverse order")
    words = [b"%d" % first if first == last else b"%d-%d" % (first, last) for first, last in _merged(slots)]
    migrating, importing = _open_slots(_pairs(node.migrating, "migrating"), _pairs(node.importing, "importing"))
    items = [(slot, b">", node_id) for slot, node_id in migrating]
    items += [(slot, b"<", node_id) for slot, node_id in importing]
    for slot, arrow, node_id in sorted(items):
        checked = _check_id(_bytes(node_id, "node id"), "node id")
        words.append(b"[%b-%b-%b]" % (_digits(slot, SLOTS - 1, "slot"), arrow, checked))
    return words


def flags_column(flags: tuple[str, ...]) -> str:
    """Returns the flags column for canonical flags, which may be in any order."""
    for flag in flags:
        if flag not in _FLAGS:
            raise ParseError(f"unknown flag {_shown(_bytes(flag, 'a flag'))}")
    return ",".join(flag for flag in _FLAGS if flag in flags) or "noflags"


def format_node_line(node: NodeRecord) -> bytes:
    """Returns the node line of `node` without a line end. Epoch and open slots are written as they are in the record.

    Flags are written in Valkey's order, and aux fields as by `format_address`. Slots are ascending and merged into the
    longest ranges, and open slots follow in ascending order.

    Raises: ParseError (`lineno` 0) if `parse_node_line` would refuse the line or read a different value; TypeError for
    a wrong type.
    Source: NODESCONF 1.2.
    """
    if not isinstance(node, NodeRecord):
        raise TypeError(f"a node must be NodeRecord, not {type(node).__name__}")
    primary = b"-" if node.primary_id is None else _check_id(_bytes(node.primary_id, "primary"), "primary")
    columns = [
        _check_id(_bytes(node.id, "node id"), "node id"),
        _address_token(node, True),
        flags_column(node.flags).encode(),
        primary,
        _digits(node.ping_sent, U64_MAX, "ping-sent"),
        _digits(node.pong_recv, U64_MAX, "pong-recv"),
        _digits(node.epoch, U64_MAX, "epoch"),
        b"connected" if node.connected else b"disconnected",
        *_slot_words(node),
    ]
    line = b" ".join(columns)
    if len(line) > _MAX_LINE_BYTES:
        raise ParseError(f"a node line has {len(line)} bytes; the limit is {_MAX_LINE_BYTES}")
    return line


# --- vars lines ---------------------------------------------------------------------------------------------------


def _var_of(name: str, value: bytes) -> int | str:
    kind = _VARS.get(name)
    if kind == "number":
        return decimal(value, U64_MAX, name)
    if kind == "boolean":
        return decimal(value, 1, name)
    if kind == "id" and not (name == "clusterId" and is_short_id(_text(value))):
        return _text(_check_id(value, name))
    if kind == "file" and _APP_FILE.fullmatch(value) is None:
        raise ParseError(f"{name} {_shown(value)} is not of the form app-<index>-<16 hex digits>")
    if kind == "checksum":
        if _CHECKSUM.fullmatch(value) is None:
            raise ParseError(f"{name} {_shown(value)} is not 16 hex digits")
        return _text(value.lower())
    return _text(value)


def vars_of(line: bytes) -> dict[str, int | str]:
    """Returns the pairs of a vars line, which must not have a line end.

    Known names are returned in their canonical spelling. If a name is repeated, the last one counts.
    """
    words = _words(line, "vars")
    if len(words) % 2 == 0:
        raise ParseError(f"{_shown(words[-1])} in a vars line has no value")
    pairs: dict[str, int | str] = {}
    for word, value in zip(words[1::2], words[2::2], strict=True):
        name = _VARS_BY_LOWER.get(word.lower()) or _text(word)
        pairs[name] = _var_of(name, value)
    return pairs


def vars_line(pairs: dict[str, int | str]) -> bytes:
    """Returns the vars line of `pairs` without a line end. Known names come first, in their fixed order.

    Raises ParseError if `vars_of` would refuse the line or read a different value, and TypeError for a wrong type.
    """
    line = b"vars"
    for name in [*(n for n in VARS_ORDER if n in pairs), *(n for n in pairs if n not in _VARS)]:
        word = _bytes(name, "a name in vars")
        value = pairs[name]
        if _VARS_BY_LOWER.get(word.lower(), name) != name:
            raise ParseError(f"{_shown(word)} in vars must be spelled {_VARS_BY_LOWER[word.lower()]}")
        is_number = _VARS.get(name) in ("number", "boolean")
        token = _digits(value, U64_MAX, name) if is_number else _bytes(value, f"{name} in vars")
        for part in (word, token):
            if _TOKEN.fullmatch(part) is None:
                raise ParseError(f"{_shown(part)} in vars is empty or has blanks, quotes or control bytes")
        if _var_of(name, token) != value:
            raise ParseError(f"{name} {_shown(token)} is not in canonical form")
        line += b" %b %b" % (word, token)
    if len(line) > _MAX_LINE_BYTES:
        raise ParseError(f"a vars line has {len(line)} bytes; the limit is {_MAX_LINE_BYTES}")
    return line


# --- entries ------------------------------------------------------------------------------------------------------


def entry_line(term_text: bytes, type_text: bytes, data: bytes | None, index: int) -> tuple[int, bytes]:
    """Returns the term and the line of the entry at `index`. The type must be known and is converted to upper case.

    The data of APP and BATCH entries belongs to the service and may be any bytes without a line end. The data of other
    entries must consist of tokens with single blanks between them.
    """
    kind = type_text.upper()
    if kind not in ENTRY_TYPES:
        raise ParseError(f"log line at index {index}: unknown type {_shown(type_text)}")
    term = decimal(term_text, U64_MAX, "term")
    if data is None:
        return term, b"%b %b" % (term_text, kind)
    if not data:
        raise ParseError(f"log line at index {index}: there is a blank, but no data after it")
    if kind in RAW_TYPES:
        if b"\n" in data:
            raise ParseError(f"log line at index {index}: a line end inside its data")
    elif _STRAY_IN_DATA.search(data) is not None:
        raise ParseError(f"log line at index {index}: its data has extra blanks, quotes or control bytes")
    return term, b"%b %b %b" % (term_text, kind, data)
