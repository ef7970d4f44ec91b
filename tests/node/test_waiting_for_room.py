"""The public calls of a node whose window is full (PROTOCOL 6.8)."""

from __future__ import annotations

import asyncio
import time
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from raftfast import Config, Node, ProposalTimeout, State, command
from raftfast.metrics import NodeCollector
from raftfast.node.internals import engine_of
from wiring import Commands

CALLS = {
    "propose": lambda node: node.propose(b"late", timeout=0.02),
    "propose with wait": lambda node: node.propose(b"late", timeout=0.02, wait=True),
    "propose_many": lambda node: node.propose_many([b"late"] * 5000, timeout=0.02),
    "a session": lambda node: node.session().propose(b"late", timeout=0.02),
    "a list in a session": lambda node: node.session().propose_many([b"late"] * 1100, timeout=0.02),
}


def without_room(node: Node[Any]) -> AbstractContextManager[object]:
    return mock.patch.object(engine_of(node).member.proposals.pace, "next_entry", return_value=0)


@pytest.mark.medium
@pytest.mark.parametrize("name", CALLS)
async def test_call_that_times_out_unsent_has_no_effect(tmp_path: Path, name: str) -> None:
    machine = Commands()
    async with Node(tmp_path, state_machine=machine) as node:
        with without_room(node), pytest.raises(ProposalTimeout) as raised:
            await CALLS[name](node)
        assert not raised.value.may_take_effect
        await node.propose(b"next")
        assert machine.applied == [b"next"]
        assert node.status().pending == 0


async def test_stop_sends_the_commands_that_nobody_awaits(tmp_path: Path) -> None:
    async with Node(tmp_path, state_machine=Commands(), config=Config(node_timeout=10)) as node:
        futures = [node.submit(b"x") for _ in range(1000)]
    assert [future.result() for future in futures] == [b"%d" % (each + 1) for each in range(1000)]


async def test_session_opens_at_its_first_call_and_again_after_it_was_closed(tmp_path: Path) -> None:
    async with Node(tmp_path, state_machine=Commands(), config=Config(node_timeout=0.1)) as node:
        session = node.session()
        assert await session.propose_many([b"x", b"y"]) == [b"1", b"2"]
        engine_of(node).member.proposals.close_session(session._opened.client_id, engine_of(node).clock())
        await asyncio.wait_for(node.wait_for(lambda: not len(engine_of(node).member.sessions)), 30)
        assert await session.propose_many([b"x", b"y"]) == [b"3", b"4"]


@pytest.mark.slow
async def test_locks_and_jobs_outlast_a_wait_that_is_longer_than_their_time_to_live(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        jobs = node.queue("jobs", int)
        await jobs.put(1)
        await jobs.put(2)

        async def take_next() -> tuple[int, int]:
            async with jobs.take(ttl=1.5) as job:
                await asyncio.sleep(0.01)
            return job.item, job.attempt

        async with node.lock("lock", ttl=1.5), jobs.take(ttl=1.5):
            with without_room(node):
                taking = asyncio.create_task(take_next())
                await asyncio.sleep(2)
                metrics = {each.name: each for each in NodeCollector(node).collect()}
                assert metrics["raftfast_room_wait_seconds"].samples[0].value > 0
            assert await taking == (2, 1)


async def test_keys_expire_while_calls_wait_for_room(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        cache = node.dict("cache", int)
        await cache.set("key", 1, ttl=0.05)
        with without_room(node):
            await asyncio.wait_for(node.wait_for(lambda: "key" not in cache), 10)


async def test_lock_that_has_waited_for_room_begins_with_a_fresh_lease(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        with mock.patch.object(engine_of(node), "lease_clock", return_value=0.0) as clock:
            with without_room(node):
                acquiring = asyncio.create_task(node.lock("lock", ttl=100).acquire())
                await asyncio.sleep(0.01)
                clock.return_value = 89.0
            lease = await acquiring
            clock.return_value = 91.0
            lease.check()


async def test_session_stays_open_until_its_lost_command_is_sent_again(tmp_path: Path) -> None:
    async with Node(tmp_path, state_machine=Commands()) as node, node.session() as session:
        member = engine_of(node).member
        member.flow_control.unused_sessions.tick(member.now + 10)
        with mock.patch.object(member.proposals, "take_next", return_value=None):
            proposing = asyncio.Task(session.propose(b"x"))  # never eager, so the node's turn comes after our step
            await asyncio.sleep(0)
            assert member.proposals.take_unsent(member.raft.current_term, member.now)  # lost on its way
        member.flow_control.tick(member.raft.commit_index, member.now + 20, is_far_behind=False)
        assert await proposing == b"1"


class Shop(State):
    @command
    def visit(self) -> None: ...

    @command
    def order(self) -> None:
        time.sleep(0.02)


async def test_slow_commands_share_no_entry_after_any_number_of_cheap_ones(tmp_path: Path) -> None:
    async with Node(tmp_path, state=Shop()) as node:
        await node.state.order()
        await node.call_many([Shop.visit.call()] * 20_000)
        before = node.status().last_applied
        await node.call_many([Shop.order.call()] * 10)
        assert node.status().last_applied >= before + 10


async def test_cheap_commands_share_entries_again_after_one_was_slow_by_chance(tmp_path: Path) -> None:
    async with Node(tmp_path, state=Shop()) as node:
        engine_of(node).member.proposals.pace.cost.on_slow(b"state visit ", 0.05)
        await node.call_many([Shop.visit.call()] * 2000)
        assert node.status().last_applied < 1000
