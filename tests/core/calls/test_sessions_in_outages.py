"""A user's `Session` outlasts an outage, and applies its command once (PROTOCOL 6.2, 6.3). In virtual time."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Coroutine
from typing import Any
from unittest import mock

import pytest

from client_wiring import cluster_with_client
from raftfast import NodeClosed, UnknownOutcome
from raftfast.messages import AppendEntries, Propose
from session_calls import LONG_LOG, SHORT_LOG, Prices, result_of, run, session_of
from wiring import Host, Token, Wiring

pytestmark = pytest.mark.medium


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
async def test_first_command_outlasts_an_outage(name: str, arrives: bool) -> None:
    world, _ = cluster_with_client("b", **LONG_LOG)
    host = world[name]
    assert await outage(world, host, session_of(host).propose(b"once"), arrives=arrives)
    assert host.machine.applied.count(b"once") == 1


@pytest.mark.parametrize("log", [LONG_LOG, SHORT_LOG])
@pytest.mark.parametrize("name", "cx")
async def test_session_that_begins_in_an_outage_is_open_after_it(name: str, log: dict[str, Any]) -> None:
    world, _ = cluster_with_client("b", **log)
    host = world[name]
    session = await outage(world, host, session_of(host).__aenter__())
    assert session._opened.client_id in host.member.sessions


async def test_command_is_not_repeated_if_a_snapshot_hides_its_outcome() -> None:
    world, client = cluster_with_client("b", **SHORT_LOG)
    with pytest.raises(UnknownOutcome):
        await outage(world, client, session_of(client).propose(b"once"), arrives=True)
    assert client.machine.applied.count(b"once") == 1


@pytest.mark.parametrize("room", [0, 1])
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


async def test_command_is_not_sent_again_after_its_caller_has_left() -> None:
    world, _ = cluster_with_client("b")
    host = world["c"]
    world.held = lambda sender, to, message: isinstance(message, Propose)
    task = asyncio.create_task(session_of(host).propose(b"once"))
    await run(world, 1)
    task.cancel()
    await run(world, 4)
    assert not list(host.member.proposals.pending)


async def test_session_is_closed_once_the_program_has_dropped_it() -> None:
    world, _ = cluster_with_client("b")
    sessions = world["c"].member.sessions
    before = set(sessions)
    await result_of(world, session_of(world["c"]).propose(b"once"))
    assert set(sessions) > before
    gc.collect()
    await run(world, 5)
    assert set(sessions) == before


async def test_held_sessions_do_not_narrow_the_window() -> None:
    world, _ = cluster_with_client("b")
    held = [await result_of(world, session_of(world["c"]).__aenter__()) for _ in range(8)]
    await run(world, 1)
    assert len(world["a"].member.sessions) >= len(held)
    assert world["a"].member.proposals.pace.proposers <= 4


def lose_majority(world: Wiring) -> None:
    world.part("a", "b")
    world.isolate("c")


@pytest.mark.parametrize("max_pending", [5, 1000])
@pytest.mark.parametrize("name", "abx")
async def test_commands_keep_their_order_in_an_outage(name: str, max_pending: int) -> None:
    world, _ = cluster_with_client("b", max_pending=max_pending, **LONG_LOG)
    prices = Prices(world[name])
    await prices.propose_for(0.3)
    lose_majority(world)
    await prices.propose_for(7)
    world.heal()
    await prices.propose_for(2)
    await prices.assert_order()


@pytest.mark.parametrize("later_seconds", [0, 0.3])
async def test_commands_keep_their_order_if_the_session_was_closed_meanwhile(later_seconds: float) -> None:
    world, client = cluster_with_client("b", **LONG_LOG)
    prices = Prices(client)
    for _ in range(2):
        await prices.propose_for(0.3)
        closed_id = prices.session._opened.client_id
        world.isolate("x")
        await prices.propose_for(2)
        world.until(lambda: closed_id not in world["a"].member.sessions)  # noqa: B023
        world.held = lambda sender, to, message: isinstance(message, Propose)
        world.heal()
        await run(world, 0.5)
        assert world.kept
        await prices.propose_for(later_seconds)
        world.release()
        await prices.assert_order()


async def test_command_that_was_applied_before_the_closing_does_not_move_to_the_new_session() -> None:
    world, _ = cluster_with_client("b", **LONG_LOG)
    prices = Prices(world["c"])
    await prices.propose_for(0.2)
    world.held = lambda sender, to, message: to is prices.host and isinstance(message, AppendEntries)
    await prices.propose_for(0.2)
    world["a"].member.proposals.close_session(prices.session._opened.client_id, world.now)
    world.settle()
    await prices.propose_for(0.2)
    world.release()
    world.flow()
    await prices.propose_for(0.2)
    await prices.assert_order()


async def test_command_that_has_waited_for_long_is_not_repeated_at_once() -> None:
    world, _ = cluster_with_client("b")
    prices = Prices(world["c"])
    await prices.propose_for(0.1)
    world.isolate("c")
    await prices.propose_for(0.1)
    await run(world, 7)
    world.held = lambda sender, to, message: isinstance(message, Propose)
    world.heal()
    await run(world, 1)
    assert [each.sent_count for each in world["c"].member.proposals.pending] == [1]
    world.release()
    await prices.assert_order()


@pytest.mark.parametrize("max_pending", [1, 1000])
async def test_calls_that_are_given_up_behind_a_waiting_command_are_freed(max_pending: int) -> None:
    world, _ = cluster_with_client("b", max_pending=max_pending)
    proposals = world["c"].member.proposals
    prices = Prices(world["c"])
    world.isolate("c")
    await prices.propose_for(0.2)
    tokens = weakref.WeakSet[Token]()
    for _ in range(20):
        token = Token()
        tokens.add(token)
        proposals.calls.enqueue(token, [b"late"], 10, world.now, as_list=False)
        task = asyncio.create_task(prices.session.propose(b"late", wait=True))
        await run(world, 0.1)
        token.given_up = True
        task.cancel()
        del token
        await run(world, 0.2)
        assert not tokens
        assert proposals.calls.queue.count + len(proposals.calls.waiting) == 2
    proposals.fail_all(lambda was_sent: NodeClosed("closed"))
    for call in prices.calls:
        with pytest.raises(NodeClosed):
            await result_of(world, call)
