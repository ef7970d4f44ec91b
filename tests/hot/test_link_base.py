"""Tests of `LinkBase` in `wire`, with both twins. tests/runtime/net has those of whole links."""

from __future__ import annotations

from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from raftfast.errors import ProtocolError
from raftfast.messages import AppendEntriesAck, Message, Publish, ReadIndex
from raftfast.runtime.net import LinkStats
from twins import load_twin


class Transport:
    """A transport that records what is written to it."""

    def __init__(self) -> None:
        self.written: list[bytes] = []
        self.waiting = 0
        self.closing = False

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def get_write_buffer_size(self) -> int:
        return self.waiting

    def is_closing(self) -> bool:
        return self.closing


def port_of(wire: ModuleType) -> tuple[Any, Transport, list[Any]]:
    """Returns a port, its transport, and a list of all calls of its owner and its hooks."""
    told: list[Any] = []

    class Port(wire.LinkBase):  # type: ignore[misc, name-defined]
        def on_overflow(self) -> None:
            told.append("overflow")

        def on_owner_error(self, error: Exception) -> None:
            told.append(error)

        def on_protocol_error(self, data: bytes, fault: ProtocolError) -> None:
            told.append((data, str(fault)))

    owner = SimpleNamespace(link_messages=lambda port, messages: told.append(messages))
    port = Port(owner, LinkStats(), 1000, 100)
    port._transport = Transport()
    return port, port._transport, told


def test_messages_are_sent_while_there_is_room(wire: ModuleType) -> None:
    port, transport, told = port_of(wire)
    frame = wire.encode(ReadIndex(1))
    assert port.send(ReadIndex(1))
    transport.waiting = 100 - len(frame)
    assert port.send(ReadIndex(1))
    transport.waiting += 1
    assert not port.send(ReadIndex(1))
    assert told == ["overflow"]
    with pytest.raises(ProtocolError, match="longer than max_frame"):
        port.send(Publish(False, b"a", b"x" * 1000))
    transport.closing = True
    assert not port.send(ReadIndex(1))
    transport.closing = False
    port.close_reason = "enough"
    assert not port.send(ReadIndex(1))
    assert transport.written == [frame, frame]
    assert (port.stats.unsent, port.stats.bytes_out, port.stats.messages_out) == (3, 2 * len(frame), {ReadIndex: 2})


def test_received_messages_are_counted_and_delivered_before_a_fault(wire: ModuleType) -> None:
    port, _, told = port_of(wire)
    messages: list[Message] = [AppendEntriesAck(1, True, 2, 0, 3), Publish(False, b"ab", b"cde")]
    data = b"".join(map(wire.encode, messages))
    port.data_received(data[:50])
    port.data_received(data[50:] + b"?")
    assert [each for part in told[:-1] for each in part] == messages
    assert told[-1] == (data[50:] + b"?", "a frame does not begin with RAFT")
    assert port.stats.messages_in == {AppendEntriesAck: 1, Publish: 1}
    assert (port.stats.bytes_in, port.stats.publish_bytes_in) == (len(data) + 1, 5)
    port.close_reason = "over"
    port.data_received(data)
    assert port.stats.bytes_in == len(data) + 1


def test_error_of_the_owner_is_reported(wire: ModuleType) -> None:
    port, _, told = port_of(wire)
    port._owner = None
    port.data_received(wire.encode(ReadIndex(1)))
    assert [type(error) for error in told] == [AttributeError]


def test_message_keeps_its_own_frame_if_another_thread_encodes_at_the_same_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The last frame is kept for the next link. It must be read once, because another thread can come between."""
    wire = load_twin("py", "wire")
    message, others = ReadIndex(1), (ReadIndex(2), wire.encode(ReadIndex(2)))

    class Overtaken(tuple[Message, bytes]):
        def __getitem__(self, at: Any) -> Any:
            wire._newest = others  # type: ignore[attr-defined]
            return super().__getitem__(at)

    monkeypatch.setattr(wire, "_newest", Overtaken((message, wire.encode(message))))
    port, transport, _ = port_of(wire)
    assert port.send(message)
    assert transport.written == [wire.encode(message)]
