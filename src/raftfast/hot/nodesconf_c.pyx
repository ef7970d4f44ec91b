# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False, annotation_typing=False
"""Reads and writes `nodes.conf` and its lines (NODESCONF 1; PROTOCOL 11). The compiled twin of `nodesconf_py`.

Both twins have the same names, signatures and behaviour. The C code here reads only lines that have the usual form. An
unusual or invalid line goes to `nodesconf_lines` and `nodesconf_file`, which both twins share, so each special rule and
each error text exists only once. No files are opened here.
"""

from __future__ import annotations

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_New, PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport UINT64_MAX, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memset

from collections.abc import Sequence

from raftfast.config import BUS_PORT_OFFSET as _BUS_PORT_OFFSET
from raftfast.errors import ParseError
from raftfast.messages import ENTRY_TYPES as _ENTRY_TYPES, RAW_TYPES as _RAW_TYPES
from raftfast.records import Address, NodeRecord, NodesConf
from .nodesconf_file import ConfReader, file_bytes
from .nodesconf_lines import AUX_FIELDS as _AUX_FIELDS, AUX_ORDER as _AUX_ORDER
from .nodesconf_lines import check_u64, format_address, parse_address, vars_line
from .nodesconf_lines import flags_column as _flags_column
from .nodesconf_lines import flags_of as _flags_of
from .nodesconf_lines import format_node_line as _format_any_node_line
from .nodesconf_lines import parse_node_line as _parse_any_node_line
from .nodesconf_parts import FileParts
from .nodesconf_py import __all__

cdef extern from "Python.h":
    void Py_XDECREF(PyObject *value) noexcept
    void PyObject_GC_UnTrack(void *value) noexcept
    PyObject *PyUnicode_New(Py_ssize_t size, Py_UCS4 greatest) except NULL
    PyObject *PyUnicode_FromStringAndSize(const char *text, Py_ssize_t size) except NULL
    void *PyUnicode_DATA(PyObject *text) noexcept
    PyObject *PyLong_FromUnsignedLongLong(unsigned long long number) except NULL
    long long PyLong_AsLongLongAndOverflow(object number, int *overflow) except? -1
    unsigned long long PyLong_AsUnsignedLongLong(object number) except? 0xFFFFFFFFFFFFFFFF


include "include/fields.pxi"
include "include/log_line.pxi"
include "include/nodesconf_bytes.pxi"


# --- CRC-64 -------------------------------------------------------------------------------------------------------


cdef inline uint64_t u64(object value, str what) except? 0xFFFFFFFFFFFFFFFF:
    """Returns `value` as a C number. `check_u64` raises the error if it does not fit."""
    if type(value) is int:
        try:
            return PyLong_AsUnsignedLongLong(value)
        except OverflowError:
            pass
    return PyLong_AsUnsignedLongLong(check_u64(value, what))


def crc64(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Returns the CRC-64 "Jones" of `data`, continued from `crc`: `crc64(b, crc64(a)) == crc64(a + b)`.

    The algorithm is reflected, with initial value 0 and no final xor. The result for `b"123456789"` is
    0xe9c6d914c4b8d9ca.

    Raises: TypeError if `crc` is not an int (a bool is refused too) or `data` is not bytes-like; OverflowError if `crc`
    does not fit in 64 unsigned bits.
    Source: NODESCONF 1.6.
    """
    cdef uint64_t start = u64(crc, "crc")
    if not isinstance(data, bytes):
        data = bytes(memoryview(data))
    return crc_of(<const unsigned char *>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), start)


include "include/nodesconf_aux.pxi"
include "include/nodesconf_nodes.pxi"
include "include/nodesconf_write.pxi"
include "include/nodesconf_ids.pxi"


cdef inline object primary_of(NodeLine *node):
    return None if node.primary.at == node.primary.end else text_of(node.primary)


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
    cdef Cursor c
    cdef NodeLine node
    if isinstance(line, bytes):
        c.at = <const unsigned char *>PyBytes_AS_STRING(line)
        c.end = c.at + PyBytes_GET_SIZE(line)
        node.ports.at = node.ports.end = c.at
        if c.end > c.at and (c.end - 1)[0] == c"\n":
            c.end -= 1
        if read_node(c, &node):
            return record_of(&node, text_of(node.id), primary_of(&node))
    return _parse_any_node_line(line)


def format_node_line(node: NodeRecord) -> bytes:
    """Returns the node line of `node` without a line end. Epoch and open slots are written as they are in the record.

    Flags are written in Valkey's order, and aux fields as by `format_address`. Slots are ascending and merged into the
    longest ranges, and open slots follow in ascending order.

    Raises: ParseError (`lineno` 0) if `parse_node_line` would refuse the line or read a different value; TypeError for
    a wrong type.
    Source: NODESCONF 1.2.
    """
    line = node_text(node) if isinstance(node, NodeRecord) else None
    return _format_any_node_line(node) if line is None else line


# --- log lines ----------------------------------------------------------------------------------------------------

cdef tuple TYPES = tuple(sorted(_ENTRY_TYPES))  # owns the bytes that TYPE_AT points to
cdef const char *TYPE_AT[MAX_TYPES]
cdef Py_ssize_t TYPE_SIZE[MAX_TYPES]
cdef bint TYPES_ARE_RAW[MAX_TYPES]
cdef int TYPE_COUNT = len(TYPES)


cdef int fill_types() except -1:
    cdef int place
    if TYPE_COUNT > MAX_TYPES:
        raise ImportError("there are more entry types than MAX_TYPES")
    for place in range(TYPE_COUNT):
        TYPE_AT[place] = PyBytes_AS_STRING(TYPES[place])
        TYPE_SIZE[place] = PyBytes_GET_SIZE(TYPES[place])
        TYPES_ARE_RAW[place] = TYPES[place] in _RAW_TYPES
    return 0


fill_types()

# An entry from a log line. `line` points into a part of the file.
cdef struct Entry:
    uint64_t index
    uint64_t term
    Cursor line


cdef bint take_type(Cursor *c, bint *is_raw) noexcept nogil:
    cdef Cursor run
    cdef int place
    take_run(c, WORD, &run)
    for place in range(TYPE_COUNT):
        if is_text(run, TYPE_AT[place], TYPE_SIZE[place]):
            is_raw[0] = TYPES_ARE_RAW[place]
            return True
    return False


cdef bint take_data(Cursor *c) noexcept nogil:
    """Takes the rest of the line if it consists of tokens with single blanks between them."""
    cdef Cursor run
    while True:
        if take_run(c, DATA, &run) == 0:
            return False
        if c.at == c.end:
            return True
        if not take_byte(c, c" "):
            return False


cdef inline bint take_entry_line(Cursor c, Entry *entry) noexcept nogil:
    """Takes `<term> <TYPE>[ <data>]` if it is valid and in canonical form. The cursor must not have a line end."""
    cdef bint is_raw = False
    entry.line = c
    if not take_number(&c, UINT64_MAX, &entry.term) or not take_byte(&c, c" ") or not take_type(&c, &is_raw):
        return False
    return c.at == c.end or (take_byte(&c, c" ") and c.at != c.end and (is_raw or take_data(&c)))


cdef bint take_entry(Cursor c, Entry *entry) noexcept nogil:
    """Takes the entry of a log line that is valid by itself and has the usual form. Returns False for any other line.
    """
    cdef uint64_t checksum
    cdef const unsigned char *payload
    if c.end - c.at < 4 or memcmp(c.at, b"log ", 4) != 0:
        return False
    c.at += 4
    if not take_hex16(&c, &checksum) or checksum == 0 or not take_byte(&c, c" "):
        return False
    payload = c.at
    if not take_number(&c, UINT64_MAX, &entry.index) or not take_byte(&c, c" "):
        return False
    return take_entry_line(c, entry) and crc_of(payload, c.end - payload, 0) == checksum


cdef bint is_seal(Cursor c, uint64_t salt) noexcept nogil:
    """Returns whether a line is a seal of the file with this salt."""
    cdef char wanted[SEAL_BYTES]
    cdef Cursor field = Cursor(c.at + 4, c.end)
    cdef uint64_t start
    if c.end - c.at != SEAL_BYTES - 1 or not take_hex16(&field, &start):
        return False
    put_seal(wanted, start, field.at[1] == c"1", salt)
    return memcmp(c.at, wanted, SEAL_BYTES - 1) == 0


def log_lines(first_index: int, lines: Sequence[bytes]) -> bytes:
    """Returns the log lines of the file for consecutive entries. The first entry has the index `first_index`.

    Each item of `lines` is an entry's line from an AppendEntries message. The result has
    `log <checksum> <index> <line>` and a line end for each. The checksum covers everything after it. The content of
    `lines` is not checked, except for line ends, which would break the file.

    Raises: ParseError if a line contains a line end; TypeError or OverflowError if the index is not an unsigned 64-bit
    int; TypeError if a line is not bytes.
    Source: NODESCONF 1.7.
    """
    cdef uint64_t first = u64(first_index, "index"), index = first
    if not isinstance(lines, (list, tuple)):
        raise TypeError(f"lines must be a list or a tuple, not {type(lines).__name__}")
    cdef tuple held = tuple(lines)  # keeps the lines alive, and their number fixed
    cdef Py_ssize_t total = 0, count = len(held), place
    cdef object line
    for place in range(count):
        line = held[place]
        if not isinstance(line, bytes):
            raise TypeError(f"an entry's line must be bytes, not {type(line).__name__}")
        if memchr(PyBytes_AS_STRING(line), c"\n", PyBytes_GET_SIZE(line)) != NULL:
            raise ParseError("an entry's line contains a line end")
        if place and index == 0:
            check_u64(first_index + place, "index")
        # The sum can't overflow, because all lines are in memory.
        total += LOG_LINE_BYTES + put_decimal(NULL, index) + PyBytes_GET_SIZE(line)
        index += 1
    cdef bytes text = PyBytes_FromStringAndSize(NULL, total)
    cdef char *to = PyBytes_AS_STRING(text)
    index = first
    for place in range(count):
        line = held[place]
        to += put_log_line(to, index, PyBytes_AS_STRING(line), PyBytes_GET_SIZE(line))
        index += 1
    return text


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
    pairs = {"currentTerm": current_term}
    if voted_for is not None:
        pairs["votedFor"] = voted_for
    line = vars_line(pairs) + b"\n"
    return line + b"crc %016x\n" % crc64(line, crc)


# --- the file -----------------------------------------------------------------------------------------------------


@cython.final
@cython.internal
cdef class _ParseState:
    """The progress of reading a file, in C. `ConfReader` holds the same values. `save_to_reader` and `load_from_reader`
    keep both in step.

    While every node line is usual, the ids of the nodes are in `ids`. `hand_over` moves them to the reader.
    """

    cdef object reader
    cdef list entry_terms
    cdef list entry_lines
    cdef object term  # `last_term` as an int, which the entries of that term share
    cdef list nodes
    cdef list open_slots  # those of all lines in `ids`
    cdef bytearray owned
    cdef Ids ids
    cdef bint has_ids  # the node lines so far are not in the reader yet
    cdef bint has_myself
    cdef bint plain  # no appended vars line is waiting for its crc line
    cdef bint in_log  # currentTerm is known, and there can be a next index
    cdef bint moved  # the last entries are not in the reader yet
    cdef uint64_t next_index
    cdef uint64_t last_term
    cdef uint64_t current_term
    cdef uint64_t salt
    cdef Py_ssize_t lineno  # of the last line that was read

    def __cinit__(self, reader, size_t file_bytes):
        self.reader = reader
        self.entry_terms = reader.entry_terms
        self.entry_lines = reader.entry_lines
        self.nodes = reader.nodes
        # The list can become long, and the collector does not see the records in it. Untracking the list saves the
        # collector from visiting it.
        PyObject_GC_UnTrack(<void *>self.nodes)
        self.open_slots = []
        self.owned = reader.owned
        self.has_ids = ids_begin(&self.ids, file_bytes)
        self.load_from_reader()

    def __dealloc__(self):
        ids_free(&self.ids)

    cdef int load_from_reader(self) except -1:
        current_term = self.reader.current_term
        self.plain = self.reader.pending is None
        self.salt = self.reader.salt
        self.in_log = self.plain and current_term is not None and self.reader.next_index <= UINT64_MAX
        if self.in_log:
            self.next_index = self.reader.next_index
            self.term = self.reader.last_term
            self.last_term = self.term
            self.current_term = current_term
        self.moved = False
        return 0

    cdef int save_to_reader(self) except -1:
        if self.moved:
            self.reader.next_index = <object>(self.next_index - 1) + 1  # the sum may not fit into 64 bits
            self.reader.last_term = self.last_term
            self.reader.appending = True
            self.moved = False
        return 0

    cdef bint add(self, Entry *entry) except -1:
        """Adds an entry if it follows the last one. Returns False if it does not."""
        if entry.index != self.next_index or not self.last_term <= entry.term <= self.current_term:
            return False
        if entry.term != self.last_term:
            self.term = entry.term
        self.entry_terms.append(self.term)
        self.entry_lines.append(PyBytes_FromStringAndSize(<const char *>entry.line.at, entry.line.end - entry.line.at))
        self.in_log = entry.index != UINT64_MAX
        self.next_index = entry.index + 1
        self.last_term = entry.term
        self.moved = True
        return True

    cdef bint add_node(self, NodeLine *node, Py_ssize_t lineno) except -1:
        """Adds a node. Returns False if its line is invalid by the rules of `ConfReader.add_node`."""
        cdef Id *own = NULL
        cdef Id *referred = NULL
        cdef bint by_reader = not self.has_ids or not ids_reserve(&self.ids)
        primary = None
        if not by_reader and node.primary.at != node.primary.end:
            referred = id_search(&self.ids, node.primary.at)
            if referred == NULL:
                by_reader = True
            else:
                id_put(&self.ids, referred, node.primary.at)
                primary = <object>referred.text
        if not by_reader:
            own = id_search(&self.ids, node.id.at)
        if own == NULL:
            self.hand_over()
            self.reader.add_node(record_of(node, text_of(node.id), primary_of(node)), lineno)
            return True
        id_put(&self.ids, own, node.id.at)
        if own.lineno or (node.flags.myself and self.has_myself) or not self.take_ownership(node):
            return False
        own.lineno = lineno
        self.ids.absent -= 1
        self.has_myself = self.has_myself or node.flags.myself
        record = record_of(node, <object>own.text, primary)
        self.nodes.append(record)
        if node.open_slots.at != node.open_slots.end:
            self.open_slots.extend(record.migrating + record.importing)
        return True

    cdef bint take_ownership(self, NodeLine *node) noexcept:
        """Marks the node's slots as owned. Returns False, and marks none, if one of them has an owner."""
        cdef char *owned = PyByteArray_AS_STRING(self.owned)  # has SLOTS bytes and is never resized
        cdef int place
        for place in range(node.range_count):
            if memchr(owned + node.firsts[place], 1, node.lasts[place] - node.firsts[place] + 1) != NULL:
                return False
        for place in range(node.range_count):
            memset(owned + node.firsts[place], 1, node.lasts[place] - node.firsts[place] + 1)
        return True

    cdef int hand_over(self) except -1:
        """Moves the node lines so far to the reader, which handles all further ones."""
        cdef size_t i
        if not self.has_ids:
            return 0
        self.has_ids = False
        for i in range(self.ids.size):
            if self.ids.places[i].lineno:
                self.reader.node_lines[<object>self.ids.places[i].text] = self.ids.places[i].lineno
        self.reader.has_myself = self.has_myself
        ids_free(&self.ids)
        return 0

    cdef bint is_settled(self) except -1:
        """Returns whether each primary, and each node of an open slot, is known to have a line."""
        cdef Id *found
        if not self.has_ids or self.ids.absent:
            return False
        for _, node_id in self.open_slots:
            found = id_search(&self.ids, <const unsigned char *>PyUnicode_DATA(<PyObject *>node_id))
            if found == NULL or found.text == NULL:
                return False
        return True

    cdef object finish(self):
        cdef bint settled = self.is_settled()
        self.save_to_reader()
        if settled:
            self.reader.has_myself = self.has_myself
        else:
            self.hand_over()
        return self.reader.finish(settled)


cdef inline bint is_no_node(Cursor c) noexcept nogil:
    """Returns True if this is certainly not a node line, and False if it is one or may be one."""
    return c.at == c.end or (c.end - c.at >= 5 and (
        memcmp(c.at, b"vars ", 5) == 0 or memcmp(c.at, b"log ", 4) == 0 or memcmp(c.at, b"crc ", 4) == 0
    ))


cdef Py_ssize_t read_part(_ParseState progress, object part, object offset) except -1:
    """Reads the lines of the part that begins at `offset`, until the log has ended. Returns the size of the part."""
    if not isinstance(part, bytes):
        raise TypeError(f"a part must be bytes, not {type(part).__name__}")
    cdef const unsigned char *base = <const unsigned char *>PyBytes_AS_STRING(part)
    cdef const unsigned char *found
    cdef Py_ssize_t size = PyBytes_GET_SIZE(part), start = 0, end, lineno = progress.lineno
    cdef object reader = progress.reader
    cdef Cursor c
    cdef Entry entry
    cdef NodeLine node
    node.ports.at = node.ports.end = base  # never those of an earlier part, which is freed
    while start < size:
        found = <const unsigned char *>memchr(base + start, c"\n", size - start)
        end = size if found == NULL else found - base
        lineno += 1
        c.at = base + start
        c.end = base + end
        start = end + 1
        if lineno % 4096 == 0:
            with nogil:  # lets other threads run: a long file takes a second
                pass
        if found != NULL and progress.in_log and take_entry(c, &entry) and progress.add(&entry):
            continue
        if progress.salt:
            if progress.plain and is_seal(c, progress.salt):
                continue
        elif found != NULL and progress.plain and read_node(c, &node) and progress.add_node(&node, lineno):
            continue
        if not is_no_node(c):
            progress.hand_over()
        progress.save_to_reader()
        reader.line(PyBytes_FromStringAndSize(<const char *>c.at, c.end - c.at), offset + (c.at - base), lineno)
        if reader.has_ended:
            break
        progress.load_from_reader()
    progress.lineno = lineno
    return size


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
    cdef _ParseState progress = _ParseState(reader, file.size)
    offset = 0
    while offset < file.size and not reader.has_ended:
        offset += read_part(progress, file.lines_at(offset), offset)
    return progress.finish()


def _add_usual_entries(reader, entries):
    """Adds the first entries to the reader, as long as they are valid and usual. Returns how many it has added."""
    cdef Entry entry
    cdef Cursor c
    cdef uint64_t term
    if type(entries) is not tuple or not entries:
        return 0
    cdef _ParseState progress = _ParseState(reader, 0)
    for item in <tuple>entries:
        if not progress.in_log or type(item) is not tuple or len(<tuple>item) != 3:
            break
        given_index, given_term, line = <tuple>item
        if not read_number(given_index, UINT64_MAX, &entry.index) or not read_number(given_term, UINT64_MAX, &term):
            break
        if type(line) is not bytes or memchr(PyBytes_AS_STRING(line), c"\n", PyBytes_GET_SIZE(line)) != NULL:
            break
        c.at = <const unsigned char *>PyBytes_AS_STRING(line)
        c.end = c.at + PyBytes_GET_SIZE(line)
        if not take_entry_line(c, &entry) or entry.term != term or not progress.add(&entry):
            break
    progress.save_to_reader()
    return len(progress.entry_lines)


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
    checked = nodes_text(conf.nodes) if isinstance(conf, NodesConf) else None
    return file_bytes(conf, crc64, format_node_line, log_lines, checked, _add_usual_entries)
