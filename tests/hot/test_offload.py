"""Tests of `Offload`, and of the writer's thread while it has the leader's link."""

from __future__ import annotations

import errno
import os
import random
import select
import socket
import threading
import time

import pytest

from raftfast.hot import nodesconf, wire
from raftfast.messages import AppendEntries, AppendEntriesAck, Message
from raftfast.testing.world.power_cut import FilledFile
from real_nodes import no_thread_left
from twins import IMPLEMENTATIONS, load_twin

LEADER = "a" * 40
TERM = 3

needs_thread = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="only the compiled thread can be offloaded")


def commands(*lines: bytes, index: int = 10, term: int = TERM, commit: int = 10, number: int = 7) -> AppendEntries:
    """Returns the leader's message with the entries after `index`."""
    return AppendEntries(LEADER, TERM, index, term, commit, (TERM,) * len(lines), lines, number)


@pytest.fixture
def offload(impl):
    return load_twin(impl, "disk").Offload(LEADER, TERM, 10, TERM, -5)


def test_commands_become_log_lines_and_are_acknowledged(offload):
    message = commands(b"3 APP one", b"3 BATCH two\0\r")
    assert offload.feed(wire.encode(message)) == nodesconf.log_lines(11, message.lines)
    assert offload.take_message() is None
    assert wire.decode(offload.stored()[8:]) == AppendEntriesAck(TERM, True, 12, -5, 7)
    assert offload.take_message() == message
    assert offload.taken_text == nodesconf.log_lines(11, message.lines)
    assert offload.take_message() is None
    assert offload.end() == (None, b"")


def test_heartbeat_is_acknowledged_without_storing_anything(offload):
    assert offload.feed(wire.encode(commands())) == b""
    assert wire.decode(offload.stored()[8:]) == AppendEntriesAck(TERM, True, 10, -5, 7)
    assert offload.take_message() == commands()


def test_take_joins_all_stored_messages_into_one(offload):
    offload.feed(wire.encode(commands(b"3 APP 1")) + wire.encode(commands(b"3 APP 2", index=11, commit=11, number=8)))
    offload.stored()
    offload.feed(wire.encode(commands(b"3 APP 3", index=12, commit=12, number=8)))
    offload.stored()
    assert offload.take_message() == commands(b"3 APP 1", b"3 APP 2", b"3 APP 3", commit=12, number=8)


def test_end_returns_entries_not_yet_stored_and_unread_bytes(offload):
    offload.feed(wire.encode(commands(b"3 APP 1")))
    offload.stored()
    second = commands(b"3 APP 2", index=11)
    third = wire.encode(commands(b"3 APP 3", index=12))
    offload.feed(wire.encode(second) + third[:20])
    assert offload.take_message() == commands(b"3 APP 1")
    assert offload.end() == (second, third[:20])


OTHERS: dict[str, Message] = {
    "another leader": AppendEntries("b" * 40, TERM, 10, TERM, 10, (), (), 7),
    "a later term": AppendEntries(LEADER, 4, 10, TERM, 10, (4,), (b"4 APP x",), 7),
    "a gap": commands(b"3 APP x", index=11),
    "a repetition": commands(b"3 APP x", index=9),
    "another previous term": commands(b"3 APP x", term=2),
    "an entry of another type": commands(b"3 APP x", b"3 NOOP"),
    "no round": AppendEntries(LEADER, TERM, 10, TERM, 10, (), (), None),
    "another message": AppendEntriesAck(TERM, True, 10),
}


@pytest.mark.parametrize("message", OTHERS.values(), ids=OTHERS)
def test_other_messages_end_the_offload_and_are_left_for_the_node(offload, message):
    frame = wire.encode(message)
    assert offload.feed(frame + b"more") is None
    assert offload.has_ended
    assert offload.take_message() is None
    assert offload.end() == (None, frame + b"more")


@pytest.mark.parametrize("data", [b"RAFU\0\0\0\x09x", b"RAFT\0\0\0\x07", b"RAFT\x7f\0\0\0", b"RAFT\0\0\0\x08"])
def test_broken_frames_are_left_for_the_node(offload, data):
    assert offload.feed(data) is None
    assert offload.has_ended
    assert offload.end() == (None, data)


@pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
@pytest.mark.parametrize("seed", range(200))
def test_twins_agree_on_random_streams(seed):
    rng = random.Random(seed)
    offloads = [load_twin(impl, "disk").Offload(LEADER, TERM, 10, 2, 0) for impl in ("c", "py")]
    index, term, stream = 10, 2, b""
    for _ in range(rng.randrange(1, 9)):
        data = [bytes(rng.choices(b"ab \0\r", k=rng.randrange(1, 9))) for _ in range(rng.choice((0, 1, 1, 2, 5)))]
        lines = [rng.choice((b"3 APP ", b"3 BATCH ")) + each for each in data]
        if rng.random() < 0.05:
            lines.append(b"3 NOOP")
        stream += wire.encode(commands(*lines, index=index, term=term, commit=rng.randrange(index + 1)))
        if lines:
            index, term = index + len(lines), TERM
    if rng.random() < 0.3:
        broken = bytearray(stream)
        broken[rng.randrange(len(broken))] = rng.randrange(256)
        stream = bytes(broken)
    while stream:
        size = rng.randrange(1, 300)
        texts = [offload.feed(stream[:size]) for offload in offloads]
        assert texts[0] == texts[1]
        stream = stream[size:]
        if rng.random() < 0.1:
            break  # the text is not durable yet
        if texts[0] is not None:
            assert offloads[0].stored() == offloads[1].stored()
        if rng.random() < 0.3:
            assert offloads[0].take_message() == offloads[1].take_message()
    ends = [(offload.take_message(), offload.end(), offload.has_ended, offload.counts()[:4]) for offload in offloads]
    assert ends[0] == ends[1]


# The thread.


class OffloadedLink:
    """A compiled writer whose thread reads one end of a socket pair and writes to a file."""

    def __init__(self, path, patience: float = 10.0, salt: int = 0) -> None:
        self.leader, self.link = socket.socketpair()
        self.link.setblocking(False)
        self.file = os.open(path, os.O_RDWR | os.O_CREAT)
        disk = load_twin("c", "disk")
        self.writer = disk.Writer()
        self.offload = disk.Offload(LEADER, TERM, 10, TERM, 0)
        assert self.writer.begin_offload(self.offload, self.link.fileno(), self.file, 0, salt, patience)
        self.decoder = wire.FrameDecoder()

    def acks(self, seconds: float = 5.0) -> list[int]:
        """Waits for an acknowledgement. Returns the acknowledged indexes, or an empty list after `seconds`."""
        if not select.select([self.leader], [], [], seconds)[0]:
            return []
        return [message.index for message in self.decoder.feed(self.leader.recv(1 << 16))]

    def close(self) -> None:
        self.writer.close()
        self.close_descriptors()

    def close_descriptors(self) -> None:
        self.leader.close()
        self.link.close()
        os.close(self.file)


@pytest.fixture
def offloaded(tmp_path):
    made = OffloadedLink(tmp_path / "log")
    yield made
    made.close()


@needs_thread
def test_thread_stores_commands_before_it_acknowledges_them(offloaded, tmp_path):
    message = commands(b"3 APP one")
    offloaded.leader.sendall(wire.encode(message))
    assert offloaded.acks() == [11]
    assert (tmp_path / "log").read_bytes() == nodesconf.log_lines(11, message.lines)
    assert select.select([offloaded.writer], [], [], 5)[0]
    assert offloaded.offload.take_message() == message
    assert not select.select([offloaded.writer], [], [], 0)[0]
    messages_in, bytes_in, messages_out, bytes_out, times = offloaded.offload.counts()
    assert (messages_in, messages_out, len(times)) == (1, 1, 1)
    assert bytes_in == len(wire.encode(message))
    assert bytes_out == len(wire.encode(AppendEntriesAck(TERM, True, 11, 0, 7)))


@pytest.mark.medium
@needs_thread
@pytest.mark.parametrize("seed", range(60))
def test_taking_the_link_back_loses_no_command_and_repeats_no_acknowledgement(tmp_path, seed):
    """`take_message` returns all acknowledged commands. `end` returns the rest, which the node acknowledges."""
    rng = random.Random(seed)
    offloaded = OffloadedLink(tmp_path / "log")
    sent = [commands(b"3 APP " + bytes(rng.choices(b"abc", k=5000)), index=10 + each) for each in range(20)]
    taken: list[bytes] = []
    for message in sent:
        offloaded.leader.sendall(wire.encode(message))
        if rng.random() < 0.3 and (news := offloaded.offload.take_message()):
            taken += news.lines
    time.sleep(rng.random() * 0.002)
    offloaded.writer.take_back()
    if news := offloaded.offload.take_message():
        taken += news.lines
    begun, unread = offloaded.offload.end()
    acknowledged = offloaded.acks(0) or [10]
    assert acknowledged[-1] == 10 + len(taken)
    stored = nodesconf.log_lines(11, taken)
    if begun is not None:
        text = nodesconf.log_lines(11 + len(taken), begun.lines)
        offloaded.writer.write(offloaded.file, len(stored), text)
        select.select([offloaded.writer], [], [], 5)
        assert offloaded.writer.take_result() == len(text)
        stored += text
        taken += begun.lines
    assert (tmp_path / "log").read_bytes() == stored
    rest = unread
    offloaded.link.setblocking(True)
    while len(rest) < sum(len(wire.encode(each)) for each in sent[len(taken) :]):
        rest += offloaded.link.recv(1 << 20)
    assert wire.FrameDecoder().feed(rest) == sent[len(taken) :]
    assert offloaded.acks(0) == []
    offloaded.close()


@needs_thread
def test_thread_seals_each_write_to_a_filled_file(tmp_path):
    offloaded = OffloadedLink(tmp_path / "log", salt=7)
    wanted = FilledFile(b"", 7)
    lines = [b"3 APP " + b"x" * size for size in (1, 10, 5000, 40_000, 1)]
    for index, line in enumerate(lines, 11):
        offloaded.leader.sendall(wire.encode(commands(line, index=index - 1)))
        assert offloaded.acks() == [index]
        wanted.append(nodesconf.log_line(index, line))
        assert (tmp_path / "log").read_bytes() == wanted.data
    assert offloaded.offload.take_message() == commands(*lines)
    assert offloaded.offload.taken_text == wanted.data.rstrip(b"\n") + b"\n"
    offloaded.close()


@needs_thread
def test_other_message_wakes_the_node(offloaded):
    offloaded.leader.sendall(wire.encode(OTHERS["a later term"]))
    assert select.select([offloaded.writer], [], [], 5)[0]
    assert offloaded.offload.has_ended
    offloaded.writer.take_back()
    assert offloaded.offload.end() == (None, wire.encode(OTHERS["a later term"]))


@needs_thread
def test_closed_link_wakes_the_node(offloaded):
    offloaded.leader.close()
    assert select.select([offloaded.writer], [], [], 5)[0]
    assert offloaded.offload.has_ended


@needs_thread
def test_failed_write_is_not_acknowledged_and_its_error_is_reported(tmp_path):
    offloaded = OffloadedLink("/dev/full")
    message = commands(b"3 APP one")
    offloaded.leader.sendall(wire.encode(message))
    assert select.select([offloaded.writer], [], [], 5)[0]
    assert offloaded.offload.has_ended
    offloaded.writer.take_back()
    assert offloaded.offload.take_message() is None
    assert offloaded.offload.end() == (message, b"")
    with open(tmp_path / "healthy", "wb") as healthy:
        offloaded.writer.write(healthy.fileno(), 0, nodesconf.log_lines(11, message.lines))
        assert select.select([offloaded.writer], [], [], 5)[0]
        assert offloaded.writer.take_result() == -errno.ENOSPC
    assert offloaded.acks(0) == []
    offloaded.close()


@needs_thread
def test_thread_stops_acknowledging_if_the_node_takes_nothing_in_time(tmp_path):
    offloaded = OffloadedLink(tmp_path / "log", patience=0.05)
    offloaded.leader.sendall(wire.encode(commands(b"3 APP 1")))
    assert offloaded.acks() == [11]
    time.sleep(0.2)
    for index in range(11, 14):
        offloaded.leader.sendall(wire.encode(commands(b"3 APP x", index=index)))
        time.sleep(0.05)
    assert offloaded.offload.has_ended
    assert offloaded.acks(0) in ([], [12])
    offloaded.close()


@needs_thread
def test_thread_stops_reading_if_too_much_waits_for_the_node(offloaded):
    for index in range(10, 110):
        offloaded.leader.sendall(wire.encode(commands(b"3 APP " + b"x" * 100_000, index=index)))
        while not offloaded.acks(0.01) and not offloaded.offload.has_ended:
            pass
        if offloaded.offload.has_ended:
            break
    assert offloaded.offload.has_ended
    assert sum(map(len, offloaded.offload.take_message().lines)) < 5 << 20


@needs_thread
def test_thread_with_a_link_ends_when_its_writer_is_deleted(tmp_path):
    with no_thread_left():
        offloaded = OffloadedLink(tmp_path / "log")
        thread = next(each for each in threading.enumerate() if each.name == "raftfast-writer")
        del offloaded.writer
        thread.join(10)
    offloaded.leader.sendall(wire.encode(commands()))
    assert offloaded.acks(0.1) == []
    offloaded.close_descriptors()


@needs_thread
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_child_can_exit_while_a_link_is_offloaded(offloaded):
    for _ in range(5):
        offloaded.leader.sendall(wire.encode(commands()))
        child = os.fork()
        if child == 0:
            offloaded.writer.close()
            del offloaded.offload, offloaded.writer
            os._exit(7)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert offloaded.acks()
