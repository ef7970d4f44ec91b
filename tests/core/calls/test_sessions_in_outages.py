"""A user's `Session` outlasts an outage, and applies its command once (PROTOCOL 6.2, 6.3). In virtual time."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from client_cluster import on_a_loop
from client_wiring import cluster_with_client
from raftfast import Session, UnknownOutcome
from raftfast.messages import Propose
from wiring import Host, Wiring

pytestmark = pytest.mark.medium

LONG_LOG = {"trim_keep": 1000}
SHORT_LOG = {"trim_keep": 1, "trim_keep_time": 0.0, "max_log_bytes": 400}


def session_of(host: Host) -> Session:
    loop = SimpleNamespace(create_future=asyncio.get_running_loop().create_future, time=host.clock)
    engine: Any = SimpleNamespace(member=host.member, loop=loop, schedule=host.driver.schedule)
    return Session(lambda: engine, 8, host.member.new_session_id())


async def run(world: Wiring, seconds: float) -> None:
    for _ in range(round(seconds * 10)):
        await asyncio.sleep(0)
        world.run(0.1)


async def result_of(world: Wiring, call: Coroutine[Any, Any, Any] | asyncio.Task[Any]) -> Any:
    task = asyncio.ensure_future(call)
    for _ in range(100):
        if not task.done():
            await run(world, 0.1)
    return task.result()


async def outage(world: Wiring, host: Host, call: Coroutine[Any, Any, Any], *, arrives: bool = False) -> Any:
    """Cuts the host off once its call has left, and returns the result. A younger session is closed meanwhile."""
    world.held = lambda sender, to, message: (to if arrives else sender) is host
    task = asyncio.create_task(call)
    await run(world, 0.3)
    assert any(each.sent_count for each in host.member.proposals.pending)
    world.isolate(host.name)
    world.kept.clear()
    world.held = lambda sender, to, message: False
    for _ in range(3):
        await result_of(world, session_of(world["a"]).propose(b"other"))
        await run(world, 5)
    assert world["a"].member.sessions.floor > host.member.raft.commit_index
    assert not task.done()
    world.heal()
    return await result_of(world, task)


@pytest.mark.parametrize("arrives", [False, True])
@pytest.mark.parametrize(("name", "log"), [("c", LONG_LOG), ("c", SHORT_LOG), ("x", LONG_LOG)])
@on_a_loop
async def test_idle_session_outlasts_an_outage(name: str, log: dict[str, Any], arrives: bool) -> None:
    world, _ = cluster_with_client("b", **log)
    host = world[name]
    session = await result_of(world, session_of(host).__aenter__())
    await run(world, 5)
    host.member.counters.clear()
    assert await outage(world, host, session.propose(b"once"), arrives=arrives)
    assert host.machine.applied.count(b"once") == 1
    assert bool(host.member.counters.get("snapshots_installed")) == (log is SHORT_LOG)


@pytest.mark.parametrize("arrives", [False, True])
@pytest.mark.parametrize("name", "cx")
@on_a_loop
async def test_first_command_outlasts_an_outage(name: str, arrives: bool) -> None:
    world, _ = cluster_with_client("b", **LONG_LOG)
    host = world[name]
    assert await outage(world, host, session_of(host).propose(b"once"), arrives=arrives)
    assert host.machine.applied.count(b"once") == 1


@pytest.mark.parametrize("log", [LONG_LOG, SHORT_LOG])
@pytest.mark.parametrize("name", "cx")
@on_a_loop
async def test_session_that_begins_in_an_outage_is_open_after_it(name: str, log: dict[str, Any]) -> None:
    world, _ = cluster_with_client("b", **log)
    host = world[name]
    session = await outage(world, host, session_of(host).__aenter__())
    assert session._opened.client_id in host.member.sessions


@on_a_loop
async def test_command_is_not_repeated_if_a_snapshot_hides_its_outcome() -> None:
    world, client = cluster_with_client("b", **SHORT_LOG)
    with pytest.raises(UnknownOutcome):
        await outage(world, client, session_of(client).propose(b"once"), arrives=True)
    assert client.machine.applied.count(b"once") == 1


@pytest.mark.parametrize("room", [0, 1])
@on_a_loop
async def test_lost_opening_is_sent_again_before_its_command(room: int) -> None:
    world, _ = cluster_with_client("b")
    host = world["c"]
    world.held = lambda sender, to, message: isinstance(message, Propose)
    with mock.patch.object(host.member.proposals.pace, "next_entry", return_value=room):
        task = asyncio.create_task(session_of(host).propose(b"once"))
        await run(world, 4)
    world.kept.clear()
    world.held = lambda sender, to, message: False
    assert await result_of(world, task)


@on_a_loop
async def test_command_is_not_sent_again_after_its_caller_has_left() -> None:
    world, _ = cluster_with_client("b")
    host = world["c"]
    world.held = lambda sender, to, message: isinstance(message, Propose)
    task = asyncio.create_task(session_of(host).propose(b"once"))
    await run(world, 1)
    task.cancel()
    await run(world, 4)
    assert not host.member.proposals.outstanding()


@on_a_loop
async def test_session_is_closed_once_the_program_has_dropped_it() -> None:
    world, _ = cluster_with_client("b")
    sessions = world["c"].member.sessions
    before = set(sessions)
    await result_of(world, session_of(world["c"]).propose(b"once"))
    assert set(sessions) > before
    gc.collect()
    await run(world, 5)
    assert set(sessions) == before


@on_a_loop
async def test_held_sessions_do_not_narrow_the_window() -> None:
    world, _ = cluster_with_client("b")
    held = [await result_of(world, session_of(world["c"]).__aenter__()) for _ in range(8)]
    await run(world, 1)
    assert len(world["a"].member.sessions) >= len(held)
    assert world["a"].member.proposals.pace.proposers <= 4
