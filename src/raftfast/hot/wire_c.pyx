# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False, cdivision=True, binding=True
# cython: auto_pickle=False
"""Converts between messages and the frames of the cluster bus. The compiled twin of `wire_py`.

The codec checks only the form of messages (PROTOCOL 1 and 2). It does not know what an entry's data means, who sent a
message, or what follows from it. It uses no sockets and no clock. Its only state is the bytes of an incomplete frame.
`LinkBase` passes frames and messages between a transport and the owner of a link, and counts them.

A Valkey server's frames differ in a few fields. Pass its bytes through `valkey_dialect.Translator.read` first.

Change `wire_py` together with this module: both have the same surface, and refuse the same bytes with the same errors.

Memory safety. A `Span` never owns the memory that it points to. When decoding, that memory is the caller's buffer (held
by a `bytes` argument or an exported view), or a `bytearray` that only the running call refers to. When encoding, it is
a field of the message, which is immutable and held by the caller. Lengths from the network are compared with the
available bytes. They are never added to anything, and never used as the size of an allocation. Only lengths of objects
in memory are added, and each sum is checked against 2^32 before the next length is added.
"""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsUnsignedLongLong, PyLong_CheckExact
from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_New, PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport INT64_MAX, UINT8_MAX, UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memset

from raftfast.config import BUS_PORT_OFFSET as _BUS_PORT_OFFSET
from raftfast.errors import ProtocolError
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
from raftfast.messages import ENTRY_TYPES as _ENTRY_TYPES, MAX_ENTRY_BYTES as _MAX_ENTRY_BYTES, RAW_TYPES as _RAW_TYPES
from .wire_py import MAX_FRAME, __all__

cdef extern from "Python.h":
    object PyUnicode_New(Py_ssize_t size, Py_UCS4 greatest)
    void *PyUnicode_DATA(object text)
    # These return or take over new references, so no reference count changes between the function that creates an
    # object and its owner.
    PyObject *new_bytes "PyBytes_FromStringAndSize"(const char *data, Py_ssize_t size) except NULL
    void tuple_give "PyTuple_SET_ITEM"(tuple target, Py_ssize_t at, PyObject *value) noexcept
    bint is_bytes "PyBytes_CheckExact"(PyObject *value) noexcept
    char *bytes_data "PyBytes_AS_STRING"(PyObject *value) noexcept
    Py_ssize_t bytes_size "PyBytes_GET_SIZE"(PyObject *value) noexcept
    bint PyUnicode_IS_ASCII(object text)
    Py_ssize_t PyUnicode_GET_LENGTH(object text)
    bint PyUnicode_CheckExact(object value)
    bint PyTuple_CheckExact(object value)
    object PyLong_FromUnsignedLongLong(unsigned long long value)

cdef enum:
    MAGIC_BYTES = 4  # b"RAFT"
    HEADER_BYTES = 8  # the magic, and the length of the frame in big-endian order
    HEADING_BYTES = 4096  # longer than any first line: a verb, an address, ids, numbers
    MAX_FIELDS = 8
    MAX_VERB_BYTES = 16
    MAX_UNKNOWN_VERB_BYTES = 64
    MAX_ADDRESS_BYTES = 2048
    MAX_IP_BYTES = 45
    MAX_PORT = 65535
    MAX_NUMBER_DIGITS = 20
    MIN_ENTRY_BYTES = 5  # b"0 APP"
    MAX_TYPE_BYTES = 14
    ID_BYTES = 40
    LEVEL_PREFIX_BYTES = 6  # b"level="
    MAX_ASCII = 0x7F
    DELETE = 0x7F  # the only control character above the blank
    HEAD_BYTES = 16
    COUNTED_AT_ONCE = 240  # below 256, so that their count fits in a byte

cdef uint64_t MAX_FRAME_LENGTH = 0xFFFFFFFF
cdef Py_ssize_t MAX_ENTRY_BYTES = _MAX_ENTRY_BYTES
cdef uint64_t MAX_CLIENT_PORT = MAX_PORT - _BUS_PORT_OFFSET
cdef bytes MAGIC = b"RAFT"
cdef str BROKEN_OFF = "an earlier call was interrupted"


include "include/fields.pxi"
include "include/wire_forms.pxi"
include "include/wire_decode.pxi"
include "include/wire_encode.pxi"


# The public functions and classes.

cdef object not_a_buffer(object data, str verb, bint contiguous):
    if contiguous:
        return TypeError(f"{verb} needs a bytes-like object, not {type(data).__name__}")
    return TypeError(f"{verb} needs a contiguous buffer")


cdef int export(object data, Py_buffer *view, str verb) except -1:
    try:
        PyObject_GetBuffer(data, view, PyBUF_SIMPLE)
    except TypeError:
        raise not_a_buffer(data, verb, True) from None
    except BufferError:
        raise not_a_buffer(data, verb, False) from None
    return 0


cdef inline object decode_unframed(Span payload):
    if size_of(payload) >= MAGIC_BYTES and memcmp(payload.at, b"RAFT", MAGIC_BYTES) == 0:
        raise ProtocolError("this is a frame, not its payload: use `FrameDecoder.feed`, or skip the first 8 bytes")
    return decode_span(payload)


def decode(payload):
    """Returns the message in the payload of a frame, or `Unknown` if its verb is not known.

    The payload is what follows the frame's header of 8 bytes: `decode(encode(message)[8:]) == message`. A whole frame
    is refused: `FrameDecoder.feed` takes those.

    Entry lines are returned as they were received, with two exceptions. Entry types are converted to upper case, and a
    blank after a type without data is dropped. For invalid bytes, this function raises ProtocolError and no other
    error. It raises TypeError if the payload is not a buffer. Cost: linear. Source: PROTOCOL 1 and 2.
    """
    cdef Py_buffer view
    cdef Span span
    if PyBytes_CheckExact(payload):
        return decode_unframed(span_of(<bytes>payload))
    export(payload, &view, "decode")
    try:
        span.at = <const uint8_t *>view.buf
        span.end = span.at + view.len
        return decode_unframed(span)
    finally:
        PyBuffer_Release(&view)


def encode(message):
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
    return encode_form(<_Form>form, message)


def encode_piece_head(piece):
    """Returns what `encode` puts in front of the data of a `SnapshotPiece`, so that a link need not copy that data.

    Raises as `encode` does, and TypeError for any other message.
    """
    if type(piece) is not SnapshotPiece:
        raise TypeError(f"encode_piece_head needs a SnapshotPiece, not {type(piece).__name__}")
    return piece_head(<_Form>_BY_CLASS[SnapshotPiece], piece)


@cython.final
cdef class FrameDecoder:
    """FrameDecoder(max_frame=16777216)
--

A decoder that turns the bytes of one connection into messages, however they are split.

    `max_frame` is the maximum length of a frame in bytes, including its header: 8 to 2^32-1. Raises TypeError if it is
    not an int, and ValueError if it is out of range. Source: PROTOCOL 1.
    """

    cdef Py_ssize_t _max_frame
    cdef bytearray _pending  # the bytes of an incomplete frame
    cdef str _failure

    def __cinit__(self):
        # Also set here and not only in __init__, because __new__ can be called alone, and the methods below rely on
        # `_pending` being a bytearray.
        self._max_frame = MAX_FRAME
        self._pending = bytearray()

    def __init__(self, max_frame=MAX_FRAME):
        if not PyLong_CheckExact(max_frame):
            raise TypeError(f"max_frame must be an int, not {type(max_frame).__name__}")
        if not HEADER_BYTES <= max_frame <= MAX_FRAME_LENGTH:
            raise ValueError(f"max_frame must be from {HEADER_BYTES} to {MAX_FRAME_LENGTH}")
        self._max_frame = max_frame
        self._pending = bytearray()
        self._failure = None

    def __reduce__(self):
        raise TypeError("a FrameDecoder can't be pickled or copied")

    @property
    def buffered(self):
        """The number of buffered bytes, which belong to an incomplete frame."""
        return PyByteArray_GET_SIZE(self._pending)

    def feed(self, data):
        """Returns the messages that `data` completes, in order. Keeps the bytes of an incomplete frame for later.

        Raises ProtocolError as soon as the bytes that show an error have arrived. The error's `messages` has the
        complete messages before it. Every further call raises ProtocolError too. The same applies after a call that was
        interrupted by another error, such as a lack of memory. Raises TypeError if `data` is not a contiguous buffer;
        nothing is read then.

        Cost: linear in the bytes, however they are split. Memory is used only for received bytes, never for a length
        that a header announces.
        """
        cdef Py_buffer view
        cdef Span span
        cdef list messages = []
        if self._failure is not None:
            raise ProtocolError(f"refused after a protocol error: {self._failure}")
        export(data, &view, "feed")
        try:
            span.at = <const uint8_t *>view.buf
            span.end = span.at + view.len
            self._read_frames(span, messages)
        except ProtocolError as error:
            self._failure = str(error)
            self._pending = bytearray()
            error.messages = tuple(messages)
            raise
        except BaseException:
            # The caller can't know how many bytes were read, so the next bytes would be read at the wrong position.
            self._failure = BROKEN_OFF
            self._pending = bytearray()
            raise
        finally:
            PyBuffer_Release(&view)
        return messages

    cdef int _read_frames(self, Span data, list messages) except -1:
        cdef Span payload
        cdef Py_ssize_t length
        self._complete(&data, messages)
        while data.at != data.end:
            length = self._frame_length(data)
            if length == 0 or length > size_of(data):
                return self._keep(&data, size_of(data))
            payload.at = data.at + HEADER_BYTES  # in bounds: length is at least HEADER_BYTES
            payload.end = data.at + length
            data.at = payload.end
            messages.append(decode_span(payload))
        return 0

    cdef int _complete(self, Span *data, list messages) except -1:
        """Completes the kept frame with bytes from `data`. Takes no more than it needs: the rest is read in place."""
        cdef Span kept
        cdef Py_ssize_t have = PyByteArray_GET_SIZE(self._pending), length = 0
        cdef bytearray whole
        if have == 0:
            return 0
        if have < HEADER_BYTES:
            self._keep(data, HEADER_BYTES - have)
        kept = self._kept()
        length = self._frame_length(kept)
        if length == 0:
            return 0
        self._keep(data, length - size_of(kept))  # never negative: a complete frame is never kept
        kept = self._kept()
        if size_of(kept) < length:
            return 0
        # Now only this call refers to `whole`, so nothing that runs while it is read can resize it.
        whole = self._pending
        self._pending = bytearray()
        kept.at += HEADER_BYTES
        messages.append(decode_span(kept))
        return 0

    cdef Span _kept(self) noexcept:
        cdef Span kept
        kept.at = <const uint8_t *>PyByteArray_AS_STRING(self._pending)
        kept.end = kept.at + PyByteArray_GET_SIZE(self._pending)
        return kept

    cdef int _keep(self, Span *data, Py_ssize_t size) except -1:
        """Moves up to `size` bytes from `data` to the kept ones. The cost is linear: a bytearray grows by a factor."""
        cdef Py_ssize_t have = PyByteArray_GET_SIZE(self._pending)
        if size > size_of(data[0]):
            size = size_of(data[0])
        if size == 0:
            return 0
        PyByteArray_Resize(self._pending, have + size)  # can't overflow: both are sizes in memory
        memcpy(PyByteArray_AS_STRING(self._pending) + have, data.at, size)
        data.at += size
        return 0

    cdef Py_ssize_t _frame_length(self, Span data) except -1:
        """Returns the length of the frame that `data` begins with, or 0 if its header is incomplete."""
        cdef Py_ssize_t size = size_of(data), length = 0, at
        cdef const uint8_t *big_endian
        if memcmp(data.at, PyBytes_AS_STRING(MAGIC), MAGIC_BYTES if size > MAGIC_BYTES else size) != 0:
            raise ProtocolError("a frame does not begin with RAFT")
        if size < HEADER_BYTES:
            # The lowest length that the frame can have, given the bytes so far.
            for at in range(MAGIC_BYTES, size):
                length |= <Py_ssize_t>data.at[at] << 8 * (HEADER_BYTES - 1 - at)
            if length > self._max_frame:
                raise self._too_long()
            return 0
        big_endian = data.at + MAGIC_BYTES
        # Can't overflow: four bytes fit in a 64-bit Py_ssize_t.
        length = (
            (<Py_ssize_t>big_endian[0] << 24)
            | (<Py_ssize_t>big_endian[1] << 16)
            | (<Py_ssize_t>big_endian[2] << 8)
            | <Py_ssize_t>big_endian[3]
        )
        if length < HEADER_BYTES:
            raise ProtocolError(f"a frame of {length} bytes is shorter than its header")
        if length > self._max_frame:
            raise self._too_long()
        return length

    cdef object _too_long(self):
        # The text is the same, whether the whole length has arrived or only the first bytes of it.
        return ProtocolError(f"a frame is longer than the limit of {self._max_frame} bytes")


cdef tuple _newest = (None, b"")


cdef class LinkBase:
    """The part of a link that runs for each message: it encodes, decodes and counts. Its transport has the socket.

    A subclass may set `_translate_in` and `_translate_out`, through which all bytes then pass.

    Invariant: never more than `max_buffer` bytes wait to be sent.
    """

    cdef public object close_reason
    cdef public object stats
    cdef public Py_ssize_t max_frame
    cdef public Py_ssize_t max_buffer
    cdef public object _owner
    cdef public object _transport
    cdef public object _translate_in
    cdef public object _translate_out
    cdef readonly FrameDecoder _decoder

    def __init__(self, owner, stats, max_frame, max_buffer):
        """`owner` has the method `link_messages`, and `stats` the counters of `net.LinkStats`."""
        self.max_frame = max_frame
        self.max_buffer = max_buffer
        self.stats = stats
        self._owner = owner
        self._decoder = FrameDecoder(max_frame)

    def send(self, message):
        """Sends one message. Returns whether it was passed to the socket.

        Returns False if the link is closed, or if the message does not fit into the send buffer, which closes the link.
        **Raises** ProtocolError, without sending anything, if the message can't be encoded or is longer than
        `max_frame`.
        """
        global _newest
        cdef tuple newest
        if self.close_reason is not None:
            return self.write(b"", (message,))
        newest = _newest  # read once, since nodes in other threads may replace it
        if newest[0] is not message:  # a message is often sent to many members in a row
            newest = (message, encode(message))
            _newest = newest
        if PyBytes_GET_SIZE(newest[1]) > self.max_frame:
            self.refuse(len(newest[1]))
        return self.write(newest[1], (message,))

    def write(self, bytes data not None, messages):
        """Sends the frames of messages, and counts these. Returns as `send` does."""
        transport = self._transport
        stats = self.stats
        # if the connection was lost in this turn, asyncio would log a warning
        if transport is None or self.close_reason is not None or transport.is_closing():
            stats.unsent += len(messages)
            return False
        if self._translate_out is not None:
            data = self._translate_out(data)
        if PyBytes_GET_SIZE(data) > self.max_buffer - <Py_ssize_t>transport.get_write_buffer_size():
            stats.unsent += len(messages)
            self.on_overflow()
            return False
        transport.write(data)
        stats.bytes_out += PyBytes_GET_SIZE(data)
        count(stats.messages_out, messages)
        return True

    def data_received(self, data):
        """Passes complete messages to the owner.

        If the data is invalid, closes the link after delivering the messages before it.
        """
        cdef list messages
        if self.close_reason is not None:
            return
        stats = self.stats
        stats.bytes_in += len(data)
        fault = None
        try:
            messages = self._decoder.feed(data if self._translate_in is None else self._translate_in(data))
        except ProtocolError as error:
            fault = error
            messages = list(error.messages)
        if messages:
            count(stats.messages_in, messages)
            for message in messages:
                if type(message) is Publish or type(message) is Module:
                    stats.count_payload(message)
            try:
                self._owner.link_messages(self, messages)
            except Exception as error:
                self.on_owner_error(error)
        if fault is not None:
            self.on_protocol_error(data, fault)

    def refuse(self, length):
        """Raises ProtocolError for a frame that is longer than `max_frame`."""
        raise ProtocolError(f"a frame of {length} bytes is longer than max_frame ({self.max_frame})")

    def on_overflow(self):
        """Cuts the link, because a message does not fit into the send buffer."""
        raise NotImplementedError

    def on_owner_error(self, error):
        """Cuts the link, because its owner has raised an error."""
        raise NotImplementedError

    def on_protocol_error(self, data, fault):
        """Closes the link, because the peer has sent invalid data."""
        raise NotImplementedError


cdef int count(dict counts, object messages) except -1:
    """Counts messages by their classes."""
    for message in messages:
        counts[type(message)] = counts.get(type(message), 0) + 1
    return 0
