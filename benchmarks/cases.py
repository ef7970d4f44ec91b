"""Benchmark tasks for the modules: functions without arguments, created for either twin of a module.

A task leaves everything as it was, so it can be repeated.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from raftfast import messages
from real_inputs import MESSAGES, gossip_file
from report import CALLS, NODES_CONF, RING_BUFFER, WIRE_CODEC

__all__ = ["DECODE", "ENCODE", "PARSE_PLAIN", "TASKS", "append_entries", "plain_nodes"]

Call = Callable[[], Any]

ID = "a1" * 20
CLIENT = b"c3" * 20
LINE = b"7 APP %b:12345 " % CLIENT + b"x" * 64
HELD = 10_000  # entries in a log
BATCH = 64  # entries that arrive together

_VECTORS = Path(__file__).resolve().parents[1] / "tests" / "vectors" / "nodesconf"
MIXED_NODES = gossip_file(1000)  # mixes all forms that real clusters write
_HEAD = (_VECTORS / "05_raft_full.conf").read_bytes().partition(b"crc ")[0]


# --- wire ---------------------------------------------------------------------------------------------------------


def append_entries(count: int) -> messages.AppendEntries:
    """Returns a message with commands of 64 bytes in one term, as a leader under load sends it."""
    return messages.AppendEntries(ID, 7, 100_000, 7, 99_990, (7,) * count, (LINE,) * count, 77)


MIXED: list[messages.Message] = [
    append_entries(0),
    append_entries(1),
    append_entries(4),
    messages.AppendEntriesAck(7, True, 100_000, 0, 77),
    messages.AppendEntriesAck(7, True, 100_004, 0, 78),
    messages.AppendEntriesAck(7, False, 99_000, 0, 79),
    messages.Propose(b"APP " + CLIENT + b":123 " + b"x" * 64),
    messages.ReadIndex(123_456),
    messages.ReadIndexOk(123_456, 100_004),
    messages.VoteRequest(ID, 8, 100_004, 7),
]


def _decode(wire: ModuleType) -> Call:
    return partial(wire.decode, wire.encode(append_entries(100))[8:])


def _encode(wire: ModuleType) -> Call:
    return partial(wire.encode, append_entries(100))


def _feed(wire: ModuleType) -> Call:
    stream = b"".join(map(wire.encode, MIXED)) * 100
    chunk = 64 << 10
    pieces = [stream[at : at + chunk] for at in range(0, len(stream), chunk)]

    def feed() -> None:
        decoder = wire.FrameDecoder()
        for piece in pieces:
            decoder.feed(piece)

    return feed


def _snapshot(wire: ModuleType) -> Call:
    """Encodes and decodes a small snapshot in one message, and a larger one in four pieces with their answers."""
    sent = [MESSAGES["snapshot"], *[MESSAGES["piece of a snapshot"], MESSAGES["piece acknowledged"]] * 4]
    feed = wire.FrameDecoder().feed
    return lambda: [feed(wire.encode(message)) for message in sent]


# --- log ----------------------------------------------------------------------------------------------------------


def _filled(log: ModuleType) -> Any:
    """Returns a RaftLog in which each line is a separate object."""
    made = log.RaftLog()
    made.extend([7] * HELD, [bytes(bytearray(LINE)) for _ in range(HELD)])
    return made


def _append(log: ModuleType) -> Call:
    lines = (LINE,)

    def append() -> None:
        made = log.RaftLog()
        for _ in range(1000):
            made.extend((7,), lines)

    return append


def _merge_new(log: ModuleType) -> Call:
    made = _filled(log)
    terms = (7,) * BATCH
    lines = (LINE,) * BATCH

    def merge() -> None:
        made.merge(HELD, terms, lines, 0)
        made.truncate_from(HELD + 1)

    return merge


def _merge_held(log: ModuleType) -> Call:
    return partial(_filled(log).merge, HELD // 2, (7,) * BATCH, (LINE,) * BATCH, 0)


def _lines(log: ModuleType) -> Call:
    return partial(_filled(log).lines, HELD // 2, HELD // 2 + BATCH, 1 << 20)


def _trim(count: int) -> Callable[[ModuleType], Call]:
    def make(log: ModuleType) -> Call:
        made = log.RaftLog()
        # Separate lines would be freed only in the first rounds, which only the faster twin gets past.
        made.extend([7] * count, [LINE] * count)
        terms = (7,) * BATCH
        lines = (LINE,) * BATCH

        def trim() -> None:
            made.extend(terms, lines)
            made.trim_to(made.boundary_index + BATCH)

        return trim

    return make


# --- nodesconf ----------------------------------------------------------------------------------------------------


def plain_nodes() -> bytes:
    """Returns a thousand nodes as CLUSTER NODES shows them: without aux fields and without the vars line."""
    data = (_VECTORS / "09_thousand_nodes.conf").read_bytes()
    lines = [line.split(b" ") for line in data.splitlines() if not line.startswith(b"vars")]
    for columns in lines:
        address, hostname = columns[1].split(b",")[:2]
        columns[1] = address + b"," + hostname if hostname else address
    return b"".join(b" ".join(columns) + b"\n" for columns in lines)


def _parse_log(nodesconf: ModuleType) -> Call:
    text = _HEAD + b"crc %016x\n" % nodesconf.crc64(_HEAD) + nodesconf.log_lines(43, [LINE] * HELD)
    return partial(nodesconf.parse, text)


# --- batch --------------------------------------------------------------------------------------------------------


def _answer(batch: ModuleType) -> Call:
    loop = asyncio.new_event_loop()
    intake = batch.Intake(lambda count, nbytes: None, 1 << 30, 1 << 40, 1 << 30)
    intake.serve(batch.future_factory(loop), lambda: None)

    def answer() -> None:
        for _ in range(1000):
            intake.submit(LINE).add_done_callback(id)
        for made in intake.take_batches():
            made.set_result(None)
        loop.call_soon(loop.stop)
        loop.run_forever()

    weakref.finalize(answer, loop.close)
    return answer


DECODE = "decode 100 entries"
ENCODE = "encode 100 entries"
PARSE_PLAIN = "parse 1,000 nodes without aux fields"

TASKS: list[tuple[str, str, str, Callable[[ModuleType], Call]]] = [
    (RING_BUFFER, "append 1,000 entries, one at a time", "log", _append),
    (RING_BUFFER, "merge and truncate 64 entries", "log", _merge_new),
    (RING_BUFFER, "merge 64 entries that the log already has", "log", _merge_held),
    (RING_BUFFER, "read 64 entries", "log", _lines),
    (RING_BUFFER, "add 64 entries, trim the front of 200", "log", _trim(200)),
    (RING_BUFFER, "add 64 entries, trim the front of 1,000,000", "log", _trim(1_000_000)),
    (WIRE_CODEC, DECODE, "wire", _decode),
    (WIRE_CODEC, ENCODE, "wire", _encode),
    (WIRE_CODEC, "decode a stream of 1,000 mixed messages", "wire", _feed),
    (WIRE_CODEC, "encode and decode InstallSnapshot, 4 × 64 KiB", "wire", _snapshot),
    (NODES_CONF, "parse 1,000 nodes", "nodesconf", lambda module: partial(module.parse, MIXED_NODES)),
    (NODES_CONF, PARSE_PLAIN, "nodesconf", lambda module: partial(module.parse, plain_nodes())),
    (NODES_CONF, "write 1,000 nodes", "nodesconf", lambda module: partial(module.dump, module.parse(MIXED_NODES))),
    (NODES_CONF, "parse 10,000 log lines", "nodesconf", _parse_log),
    (NODES_CONF, "write 64 log lines", "nodesconf", lambda module: partial(module.log_lines, 43, [LINE] * BATCH)),
    (NODES_CONF, "checksum 64 KiB", "nodesconf", lambda module: partial(module.crc64, bytes(64 << 10))),
    (CALLS, "submit and answer 1,000 commands", "batch", _answer),
]
"""The heading and name of each task in the report, its module, and a function that creates it for one of the twins."""
