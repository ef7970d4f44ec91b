"""Members detect that their states differ."""

from __future__ import annotations

import asyncio
import itertools
import logging
import re
import time
from collections.abc import Awaitable, Callable, Iterator

import pytest

import raftfast
from raftfast.testing import Cluster
from raftfast.valkey.store import KeyValueStore
from store_commands import encode_command

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_comparisons")]

numbers = itertools.count()


class Account(raftfast.State):
    balance: int = 0

    @raftfast.command
    def pay(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    @raftfast.command(deterministic=True)
    def mistake(self) -> None:
        self.balance += 2 ** (next(numbers) % 50)  # no two members get the same sum


class Bytes(raftfast.StateMachine):
    """Its snapshots differ between members, which is allowed."""

    def __init__(self) -> None:
        self.number = next(numbers)

    def apply(self, index: int, command: bytes) -> None:
        pass

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.number]

    def restore(self, pieces) -> None:
        list(pieces)


class Compared(Bytes):
    def compared_state(self) -> tuple[str, list[bytes]]:
        return "1", self.snapshot()


class Changing(Compared):
    """Each member has another version of the program."""

    def compared_state(self) -> tuple[str, list[bytes]]:
        return str(self.number), self.snapshot()


def counted(cluster: Cluster, name: str) -> int:
    return sum(node.status().counters.get(name, 0) for node in cluster.nodes)


async def compare(cluster: Cluster, command: Callable[[], Awaitable[object]], times: int = 4) -> None:
    """Calls `command` until the leader has compared its state with that of another member this often."""
    while counted(cluster, "states_compared") < times:
        await command()


class YieldingAccount(Account):
    def snapshot(self) -> Iterator[bytes]:
        time.sleep(0.02)  # commands are committed meanwhile
        yield b"%d" % self.balance

    def restore(self, pieces) -> None:
        self.balance = int(b"".join(pieces) or 0)

    def compared_state(self) -> tuple[str, Iterator[bytes]]:
        return "1", self.snapshot()


async def test_snapshots_with_yield_are_compared_at_the_same_entry() -> None:
    async with Cluster(2, state=YieldingAccount) as cluster:
        await compare(cluster, lambda: cluster.nodes[0].state.pay(1))
        assert counted(cluster, "states_different") == 0


async def test_different_states_are_logged_with_both_members(caplog) -> None:
    async with Cluster(3, state=Account) as cluster:
        state = cluster.nodes[0].state
        await compare(cluster, lambda: state.pay(1))
        assert counted(cluster, "states_different") == 0
        assert min(counted(cluster, "module_bytes_out"), counted(cluster, "module_bytes_in")) > 0
        await state.mistake()
        await cluster.wait_until(lambda: "have different states" in caplog.text)
        places = [member.place for member in cluster.nodes[0]._member().state.nodes.values()]
        lines = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
        lines = [line for line in lines if "installs a snapshot" not in line]
        assert lines
        for line in lines:
            assert re.search(r"have different states after log entry \d+; see", line)
            assert sum(place in line for place in places) == 2


async def test_busy_cluster_with_equal_states_reports_no_difference() -> None:
    async with Cluster(3, state=Account) as cluster:
        dicts = [node.dict("notes", int) for node in cluster.nodes]

        async def many() -> None:
            pays = [node.state.pay(1) for node in cluster.nodes for _ in range(50)]
            await asyncio.gather(*pays, *(notes.set(str(n), n) for n, notes in enumerate(dicts)))

        await compare(cluster, many, 12)
        assert counted(cluster, "states_different") == 0


async def test_the_store_is_compared() -> None:
    async with Cluster(3, state_machine=KeyValueStore) as cluster:
        await compare(cluster, lambda: cluster.nodes[0].propose(encode_command("INCR", "a"), wait=True))
        assert counted(cluster, "states_different") == 0


@pytest.mark.parametrize(("kind", "differs"), [(Bytes, False), (Compared, True), (Changing, False)])
async def test_state_machine_is_compared_only_if_it_has_compared_state(kind, differs) -> None:
    async with Cluster(3, state_machine=kind) as cluster:
        if differs:
            await compare(cluster, lambda: cluster.nodes[0].propose(b"", wait=True), 1)
        else:
            for _ in range(10):
                await cluster.nodes[0].propose(b"", wait=True)
                await asyncio.sleep(0.05)
        assert (counted(cluster, "states_different") > 0) is differs
        assert (counted(cluster, "states_compared") > 0) is differs


async def test_warning_about_a_value_that_cannot_be_stored_names_the_field(caplog) -> None:
    class Halved(raftfast.State):
        balances: dict[str, int]

        @raftfast.command
        def halve(self) -> None:
            self.balances["ann"] = object()  # type: ignore[assignment]

    async with Cluster(2, state=Halved) as cluster:
        await cluster.nodes[0].state.halve()
        while "can't be compared" not in caplog.text:
            await asyncio.sleep(0.02)
        assert "balances" in next(line for line in caplog.messages if "can't be compared" in line)
