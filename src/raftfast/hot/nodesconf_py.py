"""Reads and writes `nodes.conf` and its lines (NODESCONF 1; PROTOCOL 11). The pure twin of `nodesconf_c`.

Both twins have the same names, signatures and behaviour. They take and return values, open no files, and do not
interpret the data of entries.
"""

from collections.abc import Sequence

from raftfast.errors import ParseError
from raftfast.records import Address, NodeRecord, NodesConf

from .nodesconf_file import ConfReader, file_bytes
from .nodesconf_lines import (
    check_u64,
    format_address,
    format_node_line,
    parse_address,
    parse_node_line,
    vars_line,
)
from .nodesconf_parts import FileParts

__all__ = [
    "Address",
    "NodeRecord",
    "NodesConf",
    "ParseError",
    "appended_vars",
    "crc64",
    "dump",
    "format_address",
    "format_node_line",
    "log_line",
    "log_lines",
    "parse",
    "parse_address",
    "parse_node_line",
]

_POLYNOMIAL = 0x95AC9329AC4BC9B5  # 0xad93d23594c935a9, bits reversed


def _crc_table() -> tuple[int, ...]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (_POLYNOMIAL if value & 1 else 0)
        table.append(value)
    return tuple(table)


_CRC_TABLE = _crc_table()


def crc64(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Returns the CRC-64 "Jones" of `data`, continued from `crc`: `crc64(b, crc64(a)) == crc64(a + b)`.

    The algorithm is reflected, with initial value 0 and no final xor. The result for `b"123456789"` is
    0xe9c6d914c4b8d9ca.

    Raises: TypeError if `crc` is not an int (a bool is refused too) or `data` is not bytes-like; OverflowError if `crc`
    does not fit in 64 unsigned bits.
    Source: NODESCONF 1.6.
    """
    crc = check_u64(crc, "crc")
    table = _CRC_TABLE
    for byte in data if isinstance(data, bytes) else bytes(memoryview(data)):
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc


def log_lines(first_index: int, lines: Sequence[bytes]) -> bytes:
    """Returns the log lines of the file for consecutive entries. The first entry has the index `first_index`.

    Each item of `lines` is an entry's line from an AppendEntries message. The result has
    `log <checksum> <index> <line>` and a line end for each. The checksum covers everything after it. The content of
    `lines` is not checked, except for line ends, which would break the file.

    Raises: ParseError if a line contains a line end; TypeError or OverflowError if the index is not an unsigned 64-bit
    int; TypeError if a line is not bytes.
    Source: NODESCONF 1.7.
    """
    index = check_u64(first_index, "index")
    if not isinstance(lines, (list, tuple)):
        raise TypeError(f"lines must be a list or a tuple, not {type(lines).__name__}")
    parts = []
    for line in lines:
        if not isinstance(line, bytes):
            raise TypeError(f"an entry's line must be bytes, not {type(line).__name__}")
        if b"\n" in line:
            raise ParseError("an entry's line contains a line end")
        payload = b"%d %b" % (check_u64(index, "index"), line)
        parts.append(b"log %016x %b\n" % (crc64(payload), payload))
        index += 1
    return b"".join(parts)


def log_line(index: int, line: bytes) -> bytes:
    """Returns the log line of the file for one entry, with its line end. Like `log_lines`, with the same errors.

    Source: NODESCONF 1.7.
    """
    return log_lines(index, (line,))


def appended_vars(current_term: int, voted_for: str | None, crc: int) -> bytes:
    """Returns the two lines that record a new term and vote: `vars currentTerm N[ votedFor ID]` and `crc ...`.

    `crc` is the CRC-64 of all bytes before them in the file, without blank lines, which our files do not have. For the
    next call, continue it with `crc64(lines, crc)`. In a filled file, `crc` is the file's salt instead.

    Raises: ParseError if the id is malformed or the term is out of range; TypeError for a wrong type; OverflowError if
    `crc` does not fit in 64 unsigned bits.
    Source: PROTOCOL 11.
    """
    pairs: dict[str, int | str] = {"currentTerm": current_term}
    if voted_for is not None:
        pairs["votedFor"] = voted_for
    line = vars_line(pairs) + b"\n"
    return line + b"crc %016x\n" % crc64(line, crc)


def parse(data: bytes) -> NodesConf:
    """Returns the content of a whole `nodes.conf`. An empty file belongs to a new node and gives an empty `NodesConf`.

    The nodes are in the order of the file. A gossip file (one without `currentTerm`) may refer to nodes that have no
    line; these come last. Appended vars lines are merged into `vars`. If a crash cut the end of the file short, the
    incomplete part is not read but returned in `torn_tail`. `warnings` mentions it, and everything else that was
    accepted but looks wrong. This function is stricter than Valkey: it refuses the file if any other part has a wrong
    checksum, an index gap, a falling term or a misplaced byte.

    Raises: ParseError with the reason and the line's number (0 if no single line is at fault); TypeError if `data` is
    not bytes.
    Cost: linear in the file.
    Source: NODESCONF A and 1; PROTOCOL 11.
    """
    if not isinstance(data, bytes):
        raise TypeError(f"parse needs bytes, not {type(data).__name__}")
    conf = parse_parts(FileParts.of(data))
    return NodesConf(conf.nodes, conf.vars, tuple(conf.entries), conf.torn_tail, conf.warnings)


def parse_parts(file: FileParts) -> NodesConf:
    """Returns or raises what `parse` does for the bytes of `file`, but reads them in parts. Only raftfast uses it.

    The entries are `LogEntries` instead of a tuple. Besides them, it holds one part or one long line at a time. If the
    log ends before the file does, it also holds the rest of the file. Errors of `file.read` pass through.
    """
    if not file.size:
        return NodesConf()
    reader = ConfReader(file, crc64)
    offset = 0
    lineno = 0
    while offset < file.size and not reader.has_ended:
        part = file.lines_at(offset)
        start = 0
        while start < len(part) and not reader.has_ended:
            end = part.find(b"\n", start)
            if end < 0:
                end = len(part)
            lineno += 1
            reader.line(part[start:end], offset + start, lineno)
            start = end + 1
        offset += len(part)
    return reader.finish()


def dump(conf: NodesConf) -> bytes:
    """Returns the bytes of the file for `conf`.

    The node lines come first, by ascending id, then the vars line. In a Raft file the crc line and the log lines
    follow. Nodes that have not joined (flags `handshake` or `meet`) are left out, except for the node itself, which is
    written without these flags. `torn_tail` and `warnings` are left out too. A replica's line shows the epoch of its
    primary. The open slots of all lines are written on the node's own line. An empty `conf`, that of a new node, gives
    no bytes. Known vars come first, in a fixed order, and the others keep their order. So `parse(dump(conf))` is `conf`
    in canonical order, and dumping it again gives the same bytes.

    Raises: ParseError (`lineno` 0) if `parse` would refuse the file or read a different value; TypeError for a wrong
    type.
    Cost: linear in the file.
    Source: NODESCONF A, 1.1 and 1.9.
    """
    return file_bytes(conf, crc64, format_node_line, log_lines)
