"""examples/event_stream.py: a reader gets each event once and in order, or is told that events are gone."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import AsyncMock

import pytest
from fastapi import WebSocket, WebSocketDisconnect

from client_cluster import site, until
from node_cluster import ELECTIONS, PatientConfig
from raftfast import Node
from raftfast.cli import run

pytestmark = pytest.mark.medium

EXAMPLE = Path(__file__).parents[3] / "examples" / "event_stream.py"
MAX_EVENTS = 100

uses_test_client = pytest.mark.filterwarnings("ignore:Using .httpx. with")  # Starlette prefers httpx2, and says so


@pytest.fixture
def example(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    return example_in(tmp_path / "lone", monkeypatch)


def example_in(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv("RAFTFAST_DIR", str(folder))
    module = ModuleType(__name__)
    text = EXAMPLE.read_text(encoding="utf-8").replace("100_000", str(MAX_EVENTS))
    exec(compile(text, EXAMPLE, "exec", dont_inherit=True), vars(module))
    return module


@asynccontextmanager
async def reading(example: Any, node: Node[Any], after: int = 0) -> AsyncIterator[list[Any]]:
    """Gives a list to which a reader on this node adds its events."""
    stream = example.Stream(node)
    seen = []

    async def read() -> None:
        async for event in stream.read(after):
            seen.append(event)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(stream.wake_readers()), group.create_task(read())]
        yield seen
        for task in tasks:
            task.cancel()


def events_url(loaded: dict[str, object]) -> str:
    return f"/events?after={loaded['last_event']}&cluster={loaded['cluster']}"


async def write(node: Node[Any], count: int, item: str = "apple") -> list[Any]:
    return [await node.state.adjust(item, change) for change in range(count)]


async def test_readers_miss_nothing_if_the_leader_is_killed(example: Any, tmp_path: Path) -> None:
    settings = {"node_timeout": ELECTIONS}
    async with site(tmp_path, settings=settings, each=lambda: {"state": example.Warehouse()}) as made:
        leader, one, other = sorted(made.members, key=lambda node: not node.is_leader)
        async with reading(example, one) as stayed:
            async with reading(example, leader) as before:
                writing = asyncio.create_task(write(one, 60))
                await until(lambda: len(before) >= 10, pause=0)
            assert not writing.done()
            await leader.abort()
            async with reading(example, other, before[-1].number) as moved:
                written = await writing
                await until(lambda: written[-1] in stayed and written[-1] in moved)
    assert stayed == before + moved == written


async def test_reader_goes_on_with_a_member_that_has_installed_a_snapshot(example: Any, tmp_path: Path) -> None:
    async with site(tmp_path, settings={"max_log_bytes": 50_000}, each=lambda: {"state": example.Warehouse()}) as made:
        leader, _, behind = sorted(made.members, key=lambda node: not node.is_leader)
        written = await write(behind, 3)
        await behind.abort()
        written += await write(leader, 20, "x" * 20_000)  # more than the log holds
        behind = await made.server(made.members.index(behind), state=example.Warehouse())
        async with reading(example, behind, after=2) as seen:
            written += await write(leader, 3)
            await until(lambda: written[-1] in seen)
        assert behind.status().counters["snapshots_installed"]
    assert seen == written[2:]


async def test_waiting_readers_get_the_events_that_a_snapshot_covers(example: Any, tmp_path: Path) -> None:
    settings = {"node_timeout": 20.0, "trim_keep": 1, "trim_keep_time": 0.0}
    async with site(tmp_path, 1, settings=settings, each=lambda: {"state": example.Warehouse()}) as made:
        (member,) = made.members
        client = await made.client(state=example.Warehouse())
        installed = client.status().counters["snapshots_installed"]
        (link,) = client._known().links.values()
        async with reading(example, client) as seen, reading(example, client, after=70) as ahead:
            link._transport.pause_reading()
            written = await write(member, 80, "x" * 100_000)  # more than the member buffers for a client
            link._transport.resume_reading()
            await until(lambda: written[-1] in seen and written[-1] in ahead)
        assert client.status().counters["snapshots_installed"] > installed
    assert seen == written
    assert ahead == written[70:]


async def test_slow_reader_gets_an_error_instead_of_a_gap(example: Any) -> None:
    async with example.node as node:
        written = await node.call_many([example.Warehouse.adjust.call("apple", 1)] * MAX_EVENTS)
        reader = example.Stream(node).read(0)
        assert await anext(reader) == written[0]
        await write(node, 2)
        assert len(node.state.events) == MAX_EVENTS
        with pytest.raises(example.EventsGone, match="event 2 "):
            await anext(reader)


@uses_test_client
def test_websocket_that_is_too_far_behind_goes_on_from_the_stock(example: Any) -> None:
    from fastapi.testclient import TestClient

    with TestClient(example.app) as client:
        client.portal.call(example.node.call_many, [example.Warehouse.adjust.call("apple", 1)] * (MAX_EVENTS + 1))
        with client.websocket_connect("/events?after=0") as socket, pytest.raises(WebSocketDisconnect) as closed:
            socket.receive_json()
        assert closed.value.code == 4000

        loaded = client.get("/stock").json()
        missed = client.post("/stock/apple?change=-3").json()
        assert missed["left"] == loaded["stock"]["apple"] - 3
        with client.websocket_connect(events_url(loaded)) as socket:
            assert socket.receive_json() == missed
            assert client.post("/stock/pear?change=2").json() == socket.receive_json()


@uses_test_client
def test_websocket_from_before_a_restore_must_load_the_stock_again(
    example: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from fastapi.testclient import TestClient

    backup, folder = tmp_path / "backup", tmp_path / "restored"
    with TestClient(example.app) as client:
        client.post("/stock/apple?change=1")
        client.portal.call(example.node.save_backup, backup)
        client.post("/stock/apple?change=1")
        loaded = client.get("/stock").json()
    assert run(["restore", str(backup), "--dir", str(folder)]) == 0

    with TestClient(example_in(folder, monkeypatch).app) as client:
        assert client.post("/stock/pear?change=1").json()["number"] == loaded["last_event"]
        client.post("/stock/plum?change=1")
        with client.websocket_connect(events_url(loaded)) as socket, pytest.raises(WebSocketDisconnect) as closed:
            socket.receive_json()
        assert closed.value.code == 4000


@pytest.mark.parametrize("readers", [1, 10, 100])
async def test_readers_share_a_turn_of_the_event_loop(example: Any, readers: int) -> None:
    async with example.node as node:
        stream = example.Stream(node)
        seen: list[int] = []

        async def read() -> None:
            async for event in stream.read(0):
                seen.append(event.number)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(stream.wake_readers()), *(group.create_task(read()) for _ in range(readers))]
            group.create_task(node.call_many([example.Warehouse.adjust.call("apple", 1)] * MAX_EVENTS))
            totals = [0]
            await until(lambda: totals.append(len(seen)) or len(seen) == readers * MAX_EVENTS, pause=0)
            for task in tasks:
                task.cancel()
    assert max(after - before for before, after in pairwise(totals)) <= 64 + readers


async def test_websocket_stays_through_silence_and_is_closed_when_its_member_is_cut_off(
    example: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    example.QUIET_SECONDS = 0.01
    async with site(tmp_path, each=lambda: {"state": example.Warehouse()}) as made:
        leader, own, other = sorted(made.members, key=lambda node: not node.is_leader)
        barrier = AsyncMock(wraps=own.barrier)
        monkeypatch.setattr(own, "barrier", barrier)
        example.app.state.stream = example.Stream(own)
        socket = AsyncMock(WebSocket)
        async with asyncio.TaskGroup() as group:
            waking = group.create_task(example.app.state.stream.wake_readers())
            sending = group.create_task(example.send_events(socket, 0, None))
            await until(lambda: barrier.await_count >= 3)
            await write(leader, 1)
            await until(lambda: socket.send_json.await_count == 1)
            socket.close.assert_not_called()

            monkeypatch.setattr(PatientConfig, "proposal_timeout", 0.1)
            patient = barrier.await_count
            await until(lambda: barrier.await_count > patient)
            await asyncio.gather(leader.abort(), other.abort())
            await until(sending.done)
            waking.cancel()
    socket.close.assert_awaited_once_with(1013, "this member is cut off from the cluster")
