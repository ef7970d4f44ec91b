"""Rolling updates that give a service its first `State`, or take the last command from it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest

from node_cluster import CONFIG
from raftfast import Config, Dropped, Node, Rejected, State, command
from raftfast.runtime.storage.disk import Disk
from raftfast.testing import Cluster
from raftfast.typed.machine.router import OWN, Router
from raftfast.typed.updates.versions import Versions

pytestmark = pytest.mark.medium


class Fields(State):
    sold: int = 0


class Shop(Fields):
    @command
    def sell(self) -> int:
        self.sold += 1
        return self.sold


class LargeShop(Shop):
    text: str = "x" * 200_000


class SelfStoringShop(Shop):
    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.sold]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.sold = int(b"".join(pieces) or 0)


def no_state() -> Any:
    return ...  # the default of `state_machine`


class Service(Cluster):
    """Three members, each of which can run another release."""

    def __init__(self, folder: Path, release: Any, config: Config = CONFIG) -> None:
        self.release = release
        super().__init__(3, state=lambda: self.release(), directory=folder, config=config)

    async def update(self, release: Any, *numbers: int) -> Node:
        self.release = release
        for number in numbers:
            await self.restart(self.nodes[number])
            await self.wait_until(lambda: all(each.ready for each in self.live))
        return self.nodes[numbers[-1]]

    async def until_agreed(self) -> None:
        await self.wait_until(
            lambda: all(each.status().agreed_program == each.status().program is not None for each in self.live)
        )


async def assert_rejected(node: Node) -> None:
    with pytest.raises(Rejected, match="runs a schema that lacks sell: update it first"):
        await node.state.sell()


def silence(node: Node) -> None:
    node._run.engine.member.links.asked = lambda link, question: None


@pytest.mark.parametrize(("old", "new"), [(no_state, Shop), (no_state, SelfStoringShop), (Fields, Shop)])
async def test_first_command_is_rejected_until_all_members_have_it(tmp_path: Path, old: Any, new: Any) -> None:
    async with Service(tmp_path, old) as service:
        await assert_rejected(await service.update(new, 2))
        await service.nodes[2].dict("carts", int).set("ann", 1)
        await service.update(old, 2)
        node = await service.update(new, 1, 0)
        await assert_rejected(node)  # although all three have published the new program
        assert node.status().agreement_waits_for == "all members to run the same schema"
        with pytest.raises(Rejected, match="not all members run the same schema"):
            await node._machine.confirm_program()
        await service.update(new, 2)
        await service.until_agreed()
        assert [await each.state.sell() for each in service.nodes] == [1, 2, 3]
        node = await service.update(new, 2)
        assert (node.state.sold, await node.dict("carts", int).get("ann")) == (3, 1)


async def test_old_member_that_goes_down_holds_the_agreement_back_until_it_is_removed(tmp_path: Path) -> None:
    async with Service(tmp_path, no_state) as service:
        for number in (2, 1):
            await assert_rejected(await service.update(Shop, number))
        old, *updated = service.nodes
        await updated[1].barrier()
        await assert_rejected(updated[1])
        old_id = old.status().node_id
        await old.close()
        for node in updated:
            await node._machine.publish()
            await assert_rejected(node)
        await updated[0].forget(old_id)
        await service.until_agreed()
        assert await updated[0].state.sell() == 1


async def test_first_command_is_not_sent_if_most_members_do_not_tell(tmp_path: Path) -> None:
    async with Service(tmp_path, no_state, replace(CONFIG, patience=2.0)) as service:
        silence(service.nodes[0])
        silence(service.nodes[1])
        node = await service.update(Shop, 2)
        with pytest.raises(Dropped, match="too few members have said that they have the State"):
            await node.state.sell()


@pytest.mark.parametrize("fault", ["down", "silent", "full"])
async def test_faulty_member_with_the_state_holds_no_command_back(tmp_path: Path, monkeypatch, fault: str) -> None:
    monkeypatch.setattr(Versions, "publish", lambda self: asyncio.sleep(0))  # so the fault comes first
    async with Service(tmp_path, Shop) as service:
        node, faulty = await service.followers()
        await node.dict("carts", int).set("ann", 1)
        if fault == "down":
            await service.kill(faulty)
        elif fault == "silent":
            silence(faulty)
        else:
            folder = f"node-{service.nodes.index(faulty)}"
            monkeypatch.setattr(Disk, "free_bytes", lambda disk, path: 0 if folder in path else 1 << 40)
            await service.restart(faulty)
        assert node.status().agreed_program is None
        assert await asyncio.gather(*(node.state.sell() for _ in range(5))) == [1, 2, 3, 4, 5]


async def test_last_updated_member_holds_nothing_back_if_its_disk_is_full(tmp_path: Path, monkeypatch) -> None:
    async with Service(tmp_path, no_state) as service:
        node = await service.update(Shop, 0, 1)
        await assert_rejected(node)
        await service.nodes[2].close()
        monkeypatch.setattr(Disk, "free_bytes", lambda disk, path: 0 if "node-2" in path else 1 << 40)
        await service.restart(service.nodes[2])
        await service.wait_until(lambda: node.status().agreed_program is not None)
        assert await node.state.sell() == 1


@pytest.mark.parametrize("kind", [Shop, LargeShop, SelfStoringShop])
def test_snapshot_leaves_a_state_out_only_while_it_is_unused(kind: type[Shop]) -> None:
    old = b"".join(Router(None).snapshot())
    router = Router(kind())
    router.restore([old])
    assert b"".join(router.snapshot()) == old
    router.apply(1, OWN + Shop.sell.encode())  # raftfast 0.1 needs no agreement for that
    for _ in range(2):
        snapshot = router.snapshot()
        router = Router(kind())
        router.restore(snapshot)
        assert router.own.sold == 1


# ---------------------------------------------------------------------- the last command


class OtherShop(Fields):
    @command
    def sell(self, count: int) -> int:
        self.sold += count
        return self.sold


async def test_state_without_its_last_command_still_agrees(tmp_path: Path) -> None:
    async with Service(tmp_path, Shop) as service:
        await service.nodes[0].state.sell()
        await service.wait_until(service.converged)
        await service.update(Fields, 2)
        await service.nodes[0].barrier()
        await assert_rejected(service.nodes[0])
        await service.update(Fields, 1, 0)
        await service.until_agreed()
        assert all(each._machine.machine.compared_state() for each in service.nodes)
        node = await service.update(OtherShop, 2, 1, 0)
        await service.until_agreed()
        assert await node.state.sell(5) == 6


async def test_state_that_never_had_a_command_publishes_nothing(tmp_path: Path) -> None:
    async with Service(tmp_path, Fields) as service:
        node = await service.update(Fields, 2)
        await node._machine.publish()
        assert (node.status().program, node._machine.access().tables.names()) == (None, [])


@dataclass
class Order:
    count: int = 0


@dataclass
class NumberedOrder(Order):
    id: UUID = field(default_factory=uuid4)


async def test_state_without_commands_runs_even_if_it_can_not_be_agreed_on(tmp_path: Path, caplog) -> None:
    class Old(Shop):
        orders: list[Order]

    class New(Fields):
        orders: list[NumberedOrder]

    async with Service(tmp_path, Old) as service:
        await service.until_agreed()
        node = await service.update(New, 2)
        await node.dict("carts", int).set("ann", 1)
        assert "default_factory gives varying values" in caplog.text


def test_state_without_commands_has_the_snapshot_of_earlier_releases() -> None:
    assert b"".join(Router(State()).snapshot()) == b"0\n{}"
