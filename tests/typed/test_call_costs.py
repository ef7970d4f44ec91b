"""The ways to call that the manual advises run little more Python code than a plain call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

import raftfast
from python_calls import called_functions

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(not raftfast.COMPILED, reason="the counts are those of the compiled package"),
]

CONFIG = raftfast.Config(node_timeout=60)  # so that timers cause few turns
COUNT = 500


@dataclass
class User:
    age: int


class Users(raftfast.State):
    @raftfast.command
    def put(self, user: User) -> None:
        pass


class Nothing(raftfast.StateMachine):
    def apply(self, index: int, command: bytes) -> None:
        pass

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, pieces: object) -> None:
        pass


async def functions_of(call: Callable[[], Awaitable[object]]) -> list[str]:
    """Returns the functions of the shortest of some runs, because timers add some to the others."""
    runs = []
    for _ in range(8):
        with called_functions() as names:
            await call()
        runs.append(names)
    return min(runs, key=len)


async def test_list_runs_at_most_one_function_for_each_record(tmp_path: Path) -> None:
    async with raftfast.Node(tmp_path, state=Users(), config=CONFIG) as node:
        users = node.dict("users", User)
        records = {str(age): User(age) for age in range(COUNT)}
        calls = [Users.put.call(user) for user in records.values()]
        assert len(await functions_of(lambda: node.call_many(calls))) < 2 * COUNT
        assert len(await functions_of(lambda: users.set_many(records))) < 2 * COUNT


async def test_transaction_adds_few_functions_to_its_two_round_trips(tmp_path: Path) -> None:
    async with raftfast.Node(tmp_path, config=CONFIG) as node:
        users = node.dict("users", User)

        async def transaction() -> None:
            async with users.transaction() as t:
                t["ann"] = User(7)

        async def round_trips() -> None:
            await node.barrier()
            await users.set("ann", User(7))

        async def count(call: Callable[[], Awaitable[None]]) -> float:
            return len(await functions_of(lambda: asyncio.gather(*[call() for _ in range(COUNT)]))) / COUNT

        assert await count(transaction) - await count(round_trips) < 20


async def test_command_of_a_session_needs_no_whole_turn(tmp_path: Path) -> None:
    async with raftfast.Node(tmp_path, state_machine=Nothing(), config=CONFIG) as node, node.session() as session:
        names = await functions_of(lambda: session.propose(b"a"))
    assert "LeaderPath.on_commands" in names
    assert "Member.take_orders" not in names
