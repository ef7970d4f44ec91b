"""Deploys that make a class atomic, or that add, change or remove an `Outbox`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from client_cluster import site, until
from raftfast import CommandFailed, Config, Node, NodeClosed, RaftError
from updated_members import Members
from written_releases import Releases

SHOP = """
import dataclasses, raftfast

@dataclasses.dataclass
class Order:
    paid: bool = False

@dataclasses.dataclass
class Gift(Order):
    wish: str = ""

@dataclasses.dataclass
class Mail:
    to: int
    {mail}

class Shop(raftfast.State{keywords}):
    orders: {orders}[int, Order]
    waiting: list[Order]
    tries: int = 0
    {outbox}

    @raftfast.command
    def fail(self) -> None:
        self.tries += 1
        raise ValueError("too late")

    @raftfast.command
    def place(self, number: int, kind: str) -> None:
        self.orders[number] = order = Gift(wish="joy") if kind == "gift" else Order()
        if kind == "shared":
            self.waiting.append(order)

    @raftfast.command
    def pay(self, number: int) -> None:
        self.orders[number].paid = True

    @raftfast.command
    def unwrap(self, number: int) -> None:
        self.orders[number] = Order(self.orders[number].wish == "joy")

    @raftfast.command
    def forget_waiting(self) -> None:
        self.waiting = []

    @raftfast.command
    def greet(self, to: int) -> None:
        {greet}
{more}
"""

OUTBOX = 'mails = raftfast.Outbox("mails", Mail)'
PUT = "self.mails.put(Mail(to))"
BEFORE = "\n    @greet.before(2)\n    def _greet_1(self, to: int) -> None:\n        pass"
ATOMIC = ", atomic=True"


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    releases = Releases(tmp_path, monkeypatch)

    def load(
        keywords: str = "",
        outbox: str = "",
        greet: str = "pass",
        more: str = "",
        mail: str = "",
        orders: str = "raftfast.LargeDict",
    ) -> Any:
        source = SHOP.format(keywords=keywords, outbox=outbox, greet=greet, more=more, mail=mail, orders=orders)
        return releases.load(source).Shop

    return load


async def is_atomic(node: Node[Any]) -> bool:
    await node.barrier()
    tries = node.state.tries
    with suppress(CommandFailed):
        await node.state.fail()
    return bool(node.state.tries == tries)


def outcomes(members: Members, verb: str, *args: object) -> list[str]:
    """Commits a command that may fail, and returns its error on each member."""
    members._log.append(b"state " + getattr(type(members[0].state), verb).encode(*args))
    errors = []
    for member in members:
        try:
            member.router.apply(len(members._log), members._log[-1])
            errors.append("")
        except (TypeError, ValueError) as error:
            errors.append(str(error))
    return errors


def test_agreed_program_decides_and_not_the_class_of_a_member(shop: Any) -> None:
    plain, atomic = shop(), shop(ATOMIC)
    members = Members(plain)
    members[0].restart(atomic)
    outcomes(members, "fail")
    members.agree()
    outcomes(members, "fail")
    assert [member.state.tries for member in members] == [1, 1, 1]
    members.agree(members[1].program)
    outcomes(members, "fail")
    assert [member.state.tries for member in members] == [2, 2, 2]


def test_stored_objects_are_neither_split_nor_cut_down(shop: Any) -> None:
    members, atomic = Members(shop()), shop(ATOMIC)
    for number, kind in enumerate(["shared", "gift", "gift", ""]):
        members.call(members[0], "place", number, kind)
    members[1].compact()
    for member in members[:2]:
        member.restart(atomic)
    members.agree()
    (error,) = set(outcomes(members, "pay", 0))
    assert error.startswith("Shop.orders[...] and Shop.waiting[...] are the same object")
    (error,) = set(outcomes(members, "pay", 1))
    assert "not Gift" in error
    for call in [("unwrap", 2), ("pay", 3), ("forget_waiting",), ("pay", 0)]:
        assert outcomes(members, *call) == [""] * 3
    for member in members:
        assert list(map(vars, member.state.orders.values())) == [
            {"paid": True},
            {"paid": False, "wish": "joy"},
            {"paid": True},
            {"paid": True},
        ]


def test_job_is_stored_as_the_agreed_program_has_it(shop: Any) -> None:
    members = Members(shop(ATOMIC, OUTBOX, PUT))
    members[0].restart(shop(ATOMIC, OUTBOX, PUT, mail="urgent: bool = False"))
    members.call(members[1], "greet", 5)
    members.assert_equal()


def test_outbox_takes_no_job_that_the_agreement_would_discard(shop: Any) -> None:
    members = Members(shop(ATOMIC))
    members[0].restart(shop(ATOMIC, OUTBOX, PUT))
    with pytest.raises(RuntimeError, match="can't take a job until the cluster has agreed"):
        members.call(members[0], "greet", 5)


@pytest.mark.medium
async def test_start_is_refused_while_objects_are_shared(shop: Any, tmp_path: Path, caplog: Any) -> None:
    plain, atomic, folder = shop(), shop(ATOMIC), tmp_path / "data"
    async with Node(folder, state=plain()) as node:
        await node.call_many([plain.place.call(1, "shared"), plain.place.call(2, "gift")])
    with pytest.raises(RaftError, match=r"orders\[...\] and Shop.waiting\[...\] are the same object.*not Gift"):
        await Node(folder, state=atomic()).start()
    node = Node(folder, state=plain())
    await node.start()
    await node.state.forget_waiting()
    assert not await is_atomic(node)
    await node.abort()
    async with Node(folder, state=atomic()) as node:  # the keyword is no edit, which would refuse this replay
        assert await is_atomic(node)
        assert node.state.tries == 1
    assert "fails if it keeps one of these stored values: Shop.orders[...] must be Order, not Gift" in caplog.text


@pytest.mark.medium
async def test_pinned_cluster_says_that_it_is_not_atomic(shop: Any, tmp_path: Path, caplog: Any) -> None:
    atomic, folder = shop(ATOMIC), tmp_path / "data"
    async with Node(folder, state=atomic(), config=Config(max_level=6)) as node:
        assert not await is_atomic(node)
        assert "level 7" in node.status().agreement_waits_for
        assert "not atomic" in node.status().agreement_waits_for
        await until(lambda: "Shop is not atomic yet" in caplog.text)
        assert "Its earlier changes stay, because the class is not atomic yet" in caplog.text
    async with Node(folder, state=atomic(), config=Config(node_timeout=0.1)) as node:
        await until(lambda: node.status().agreed_program == node.status().program)
        assert await is_atomic(node)


@pytest.mark.medium
@pytest.mark.parametrize("outbox", [(), (OUTBOX, PUT)])
async def test_call_during_the_start_of_a_single_node_follows_the_agreement(
    shop: Any, tmp_path: Path, outbox: tuple[str, ...]
) -> None:
    async def at_once(verb: str, *args: int) -> None:
        while True:
            with suppress(NodeClosed):
                return await getattr(node.state, verb)(*args)
            await asyncio.sleep(0)

    async with Node(tmp_path / "data", state=shop(ATOMIC if outbox else "")()) as node:
        await node.state.greet(0)
    node = Node(tmp_path / "data", state=shop(ATOMIC, *outbox)())
    calls = asyncio.gather(at_once("fail"), at_once("greet", 1), return_exceptions=True)
    async with node:
        assert list(map(type, await calls)) == [CommandFailed, type(None)]
        assert node.state.tries == 0


@pytest.mark.medium
async def test_large_dict_becomes_a_dict_only_after_commands_have_ceased_to_be_atomic(
    shop: Any, tmp_path: Path
) -> None:
    async with Node(tmp_path / "n", state=shop(ATOMIC)()) as node:
        await node.state.place(1, "")
    delayed = Config(agreement_delay=60)
    with pytest.raises(RaftError, match="first deploy a release that only removes atomic=True"):
        async with Node(tmp_path / "n", state=shop(orders="dict")(), config=delayed):
            pass
    for kind, config in ((shop(), Config()), (shop(orders="dict"), delayed)):
        async with Node(tmp_path / "n", state=kind(), config=config) as node:
            assert not await is_atomic(node)
            assert list(node.state.orders) == [1]


@pytest.mark.medium
async def test_single_member_with_clients_needs_a_version_for_a_new_outbox(shop: Any, tmp_path: Path) -> None:
    first = shop()
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        client = await made.client(state=first())
        await client.state.greet(0)
        await until(lambda: made.members[0]._machine.access().tables.table("clients"))
        await made.members[0].close()
        with pytest.raises(RaftError, match="greet uses the new Outbox mails"):
            await made.server(0, state=shop("", OUTBOX, PUT)())
        member = await made.server(0, state=shop(", version=2", OUTBOX, PUT, BEFORE)())
        await member.state.greet(1)
        await client.state.greet(2)


@pytest.mark.slow
async def test_rolling_deploys_add_and_remove_an_outbox(shop: Any, tmp_path: Path) -> None:
    first = shop()
    second = shop(f"{ATOMIC}, version=2", OUTBOX, PUT, BEFORE)

    async def deploy(kind: Any, numbers: range = range(3)) -> None:
        for number in numbers:
            await made.members[number].close()
            made.members[number] = await made.server(number, state=kind())
            await until(lambda: all(node.ready for node in made.members))

    async def refused(kind: Any, reason: str, last: Any) -> None:
        with pytest.raises(RaftError, match=reason):
            await deploy(kind, range(1))
        await deploy(last, range(1))

    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await made.members[1].state.greet(0)
        await refused(shop(ATOMIC, OUTBOX, PUT), r"greet uses the new Outbox mails.*@greet.before\(2\)", first)
        await deploy(second, range(2))
        assert not await is_atomic(made.members[0])
        for node in made.members:
            await until(lambda node=node: "not atomic" in node.status().agreement_waits_for)
        await deploy(second, range(2, 3))
        await until(lambda: all(node.status().agreed_program == node.status().program for node in made.members))
        assert await is_atomic(made.members[0])
        await made.members[1].state.greet(1)
        await until(lambda: made.members[0]._machine.access().tables.table("queue:mails"))
        too_early = shop(f"{ATOMIC}, version=3", more=BEFORE.replace("2", "3").replace("pass", PUT))
        await refused(too_early, "lacks the Outbox mails, to which greet still adds jobs", second)
        await deploy(shop(f"{ATOMIC}, version=2", OUTBOX, more=BEFORE))
        await made.members[1].state.greet(2)
        await deploy(shop(f"{ATOMIC}, version=3"))
        await until(lambda: all(node.status().agreed_program == node.status().program for node in made.members))
        assert len(made.members[0]._machine.access().tables.table("queue:mails")) == 1


@pytest.mark.slow
async def test_leader_with_an_edit_moves_only_the_jobs_of_the_code_in_force(shop: Any, tmp_path: Path) -> None:
    old, new = shop(ATOMIC, OUTBOX, PUT), shop(ATOMIC, OUTBOX, "self.mails.put(Mail(-to))")
    async with site(tmp_path, each=lambda: {"state": old()}) as made:
        caller = made.members[1]
        await caller.state.greet(1)
        await made.members[0].close()
        edited = made.members[0] = await made.server(0, state=new())
        await until(lambda: all(node.ready for node in made.members))
        await edited.transfer_leadership(edited.node_id)
        await until(lambda: edited.is_leader and caller.ready)
        await caller.call_many(map(old.greet.call, range(2, 6)))
        queue = caller.queue("mails", sys.modules[old.__module__].Mail)
        await until(lambda: not caller.state.mails.pending())
        assert [mail.to for mail in queue] == [1, 2, 3, 4, 5]
