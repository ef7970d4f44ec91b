"""Typed state on real nodes: commands from every member, their answers and errors, local reads, restarts."""

from __future__ import annotations

import asyncio
import re
from datetime import datetime
from pathlib import Path

import pytest

import raftfast
from node_cluster import CONFIG, error_of
from raftfast import CommandFailed, Config, ConfigError, Node, NodeClosed, Rejected, State, blocking
from raftfast.testing import Cluster

pytestmark = pytest.mark.medium


class Bank(State):
    accounts: dict[str, int]

    @raftfast.command
    def pay(self, name: str, amount: int) -> int:
        balance = self.accounts.get(name, 0) + amount
        if balance < 0:
            raise ValueError(f"{name} has only {balance - amount}")
        self.accounts[name] = balance
        return balance


def bank(cluster: Cluster, number: int) -> Bank:
    state = cluster.nodes[number].state
    assert isinstance(state, Bank)
    return state


async def test_commands_from_all_members_change_one_state(tmp_path: Path) -> None:
    async with Cluster(3, state=Bank, directory=tmp_path, config=CONFIG) as cluster:
        paid = await asyncio.gather(*(bank(cluster, n % 3).pay("ann", 1) for n in range(300)))
        assert sorted(paid) == list(range(1, 301))
        for number in range(3):
            error = await error_of(bank(cluster, number).pay("ann", -301))
            assert isinstance(error, CommandFailed)
            assert str(error) == "ValueError: ann has only 300"
            assert isinstance(error.__cause__, ValueError)
            await cluster.nodes[number].barrier()
            assert bank(cluster, number).accounts == {"ann": 300}
        await cluster.wait_until(cluster.converged)


@pytest.mark.parametrize("state", [Bank, None])
async def test_node_with_typed_state_refuses_commands_in_bytes(tmp_path: Path, state: type[Bank] | None) -> None:
    """A command that no member can read would end all of them, and again at each start."""
    async with Node(tmp_path / "n", bus_port=0, state=state and state()) as node:
        for command in (b"state pay " + b"[" * 100_000, b"tables add [", b"state nothing []", b"nonsense"):
            for way in (
                node.submit,
                node.propose,
                lambda command: node.propose(command, wait=True),
                lambda command: node.propose_many([command]),
                lambda command: node.session().propose(command),
            ):
                with pytest.raises(ConfigError, match="this node has typed state: call its commands"):
                    await way(command)
        assert await node.counter("visits").add() == 1


async def test_typed_commands_wait_while_max_pending_is_reached(tmp_path: Path) -> None:
    state = Bank()
    async with Node(tmp_path / "n", bus_port=0, state=state, config=Config(node_timeout=1.0, max_pending=2)) as node:
        assert max(await asyncio.gather(*(node.state.pay("ann", 1) for _ in range(50)))) == 50
    assert isinstance(await error_of(state.pay("ann", 1)), NodeClosed)


async def test_state_is_still_there_after_a_restart(tmp_path: Path) -> None:
    for times in range(1, 4):
        async with Node(tmp_path / "n", bus_port=0, state=Bank()) as node:
            assert await node.state.pay("ann", 5) == 5 * times


def test_blocking_node_can_have_typed_state(tmp_path: Path) -> None:
    with blocking.Node(tmp_path / "n", bus_port=0, state=Bank()) as node:
        assert node.state.pay("ann", 5) == 5
        with pytest.raises(CommandFailed, match="ann has only 5"):
            node.state.pay("ann", -6)
        assert node.state.accounts["ann"] == 5


class OldShop(State):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> int:
        self.sold += n
        return self.sold


class NewShop(OldShop):
    @raftfast.command
    def take_back(self, n: int) -> int:
        self.sold -= n
        return self.sold


def said(cluster: Cluster) -> list[bool]:
    """Returns for each member whether it has published that it has the new command, as the first member knows."""
    table = cluster.nodes[0]._machine.access().tables.table("versions")
    return ['"take_back"' in table[node.node_id].text for node in cluster.nodes if node.node_id in table]


async def test_new_command_is_rejected_until_all_members_have_it(tmp_path: Path) -> None:
    kinds = [NewShop, NewShop, OldShop]
    async with Cluster(3, state=lambda: kinds.pop(0)(), directory=tmp_path, config=CONFIG) as cluster:
        shop = cluster.nodes[0].state
        assert await shop.sell(5) == 5
        await cluster.wait_until(lambda: said(cluster) == [True, True, False])
        error = await error_of(shop.take_back(1))
        assert isinstance(error, Rejected)
        assert re.fullmatch(r"\S+ runs a schema that lacks take_back: update it first", str(error))
        tables = cluster.nodes[0]._machine.access().tables
        await tables.write("versions", {}, {"a member that was lost": ""}, 0.0)
        for kind in (NewShop, OldShop, NewShop):  # a rollback works as long as nobody has called the command
            kinds.append(kind)
            await cluster.restart(cluster.nodes[2])
            await cluster.wait_until(lambda kind=kind: said(cluster) == [True, True, kind is NewShop])
            if kind is OldShop:
                assert isinstance(await error_of(shop.take_back(1)), Rejected)
        assert tables.table("versions").keys() == cluster.nodes[0].cluster.nodes.keys()
        assert await shop.take_back(1) == 4
        assert await shop.sell(1) == 5


class Untidy(State):
    names: list[str]

    @raftfast.command
    def keep(self, name: str) -> int:
        self.names.append(name or ...)  # type: ignore[arg-type]
        return len(self.names)

    @raftfast.command
    def tidy(self) -> int:
        self.names = [name for name in self.names if name is not ...]
        return len(self.names)


async def test_node_goes_on_if_no_snapshot_can_hold_its_state(tmp_path: Path, caplog) -> None:
    """The log keeps all commands until one of them corrects the value."""
    config = Config(node_timeout=1.0, rewrite_min_bytes=0, rewrite_factor=0.1)
    async with Node(tmp_path / "n", bus_port=0, state=Untidy(), config=config) as node:
        for name in ("a", "", "b"):
            await node.state.keep(name)
        compaction = node._engine.driver.compaction
        # A thread finds the wrong value, so an attempt fails some time after its start.
        while not compaction.backoff.is_waiting:
            compaction.start()
            await asyncio.sleep(0.01)
        assert not compaction.start()
    async with Node(tmp_path / "n", bus_port=0, state=Untidy(), config=config) as node:
        await node.barrier()
        assert node.state.names == ["a", ..., "b"]
        assert await node.state.tidy() == 2
    assert "can't be written: Untidy.names holds a value of the class ellipsis, which is not supported" in caplog.text
    async with Node(tmp_path / "n", bus_port=0, state=Untidy(), config=config) as node:
        await node.barrier()
        assert node.state.names == ["a", "b"]


class Calendar(State):
    days: list[str]

    @raftfast.command
    def add(self, when: float) -> int:
        if when > 1e12:
            raise MemoryError
        self.days.append(str(datetime.fromtimestamp(when)))
        return len(self.days)


async def test_command_that_stops_every_member_can_be_skipped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path / "n", bus_port=0, state=Calendar())
    await node.start()
    assert await node.state.add(0) == 1
    assert isinstance(await error_of(node.state.add(1e17)), NodeClosed)
    await node.close()
    found = re.search(r"start all of them with RAFTFAST_SKIP=(\d+)", caplog.text)
    assert found is not None
    monkeypatch.setenv("RAFTFAST_SKIP", found[1])
    async with Node(tmp_path / "n", bus_port=0, state=Calendar()) as node:
        assert await node.state.add(0) == 2
    monkeypatch.setenv("RAFTFAST_SKIP", "the last one")
    with pytest.raises(ConfigError, match="RAFTFAST_SKIP must be a list of command numbers"):
        Node(tmp_path / "n", state=Calendar())
