"""The recovery of docs/runbook.md, after a setter or a `store_as` function has refused a stored value."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftfast import (
    CommandFailed,
    InvariantViolation,
    LargeDict,
    Node,
    NodeClosed,
    State,
    StorageError,
    command,
    store_as,
)
from raftfast.testing import Cluster

pytestmark = pytest.mark.medium


def check_debt(debt: int, limit: int) -> None:
    if debt > limit:
        raise ValueError("the debt is over the limit")


def bank(*, checks_in: str) -> State:
    """Returns a state that checks a debt in the "setter", in the "command", or "nowhere"."""

    @dataclass
    class Account:
        limit: int
        debt: int

    def set_debt(account: Account, debt: int) -> None:
        if checks_in == "setter":
            check_debt(debt, account.limit)
        vars(account)["debt"] = debt

    Account.debt = property(lambda account: vars(account)["debt"], set_debt)

    class Bank(State):
        accounts: LargeDict[str, Account]

        @command
        def set_limit(self, name: str, limit: int) -> None:
            self.accounts.setdefault(name, Account(limit, 0)).limit = limit

        @command
        def borrow(self, name: str, amount: int) -> None:
            account = self.accounts[name]
            if checks_in == "command":
                check_debt(account.debt + amount, account.limit)
            account.debt += amount

    return Bank()


@pytest.mark.usefixtures("quick_comparisons", "never_quiet")
@pytest.mark.parametrize(("corrected", "debt_of_bob"), [("command", 0), ("nowhere", 500)])
async def test_members_that_a_setter_has_stopped_start_without_its_check(
    corrected: str, debt_of_bob: int, caplog: pytest.LogCaptureFixture
) -> None:
    """If the check is only deleted, a refused command succeeds on the members that apply it again, and they outvote."""
    checks_in = "setter"
    async with Cluster(3, state=lambda: bank(checks_in=checks_in)) as cluster:
        state = (await cluster.leader()).state
        await state.set_limit("bob", 100)
        with pytest.raises(CommandFailed):
            await state.borrow("bob", 500)
        await cluster.nodes[0].barrier()
        await cluster.nodes[0].compact()
        await state.set_limit("ann", 100)
        await state.borrow("ann", 50)
        await state.set_limit("ann", 10)
        await asyncio.gather(*(node.barrier() for node in cluster.nodes))
        with pytest.raises(InvariantViolation, match="a value of a LargeDict"):
            state.accounts["ann"]
        with pytest.raises(NodeClosed):
            await state.borrow("ann", -45)
        # The last member may lack the majority that would tell it of the commit.
        await cluster.wait_until(lambda: len(cluster.live) <= 1)
        assert "the node stops: a value of a LargeDict" in caplog.text
        await asyncio.gather(*(cluster.kill(node) for node in cluster.live))

        checks_in = corrected
        nodes = await asyncio.gather(*(cluster.restart(node) for node in cluster.nodes))
        await cluster.wait_until(lambda: all(node.ready for node in nodes))
        await asyncio.gather(*(node.barrier() for node in nodes))
        assert [node.state.accounts["ann"].debt for node in nodes] == [5, 5, 5]
        await cluster.wait_until(lambda: all(node.state.accounts["bob"].debt == debt_of_bob for node in nodes))


async def test_member_starts_again_once_store_as_decodes_its_values(tmp_path: Path) -> None:
    currencies = {"EUR", "DEM"}

    @dataclass
    class Currency:
        code: str

    def decode(code: str) -> Currency:
        if code not in currencies:
            raise ValueError("unknown currency")
        return Currency(code)

    store_as(Currency, str, lambda currency: currency.code, decode)

    class Wallets(State):
        wallets: LargeDict[str, Currency]

        @command
        def open(self, name: str, currency: Currency) -> None:
            self.wallets[name] = currency

        @command
        def rename(self, old: str, new: str) -> None:
            self.wallets[new] = self.wallets.pop(old)

    def member() -> Node[Wallets]:
        return Node(tmp_path / "node", bus_port=0, state=Wallets())

    async def rename_after_the_currency_is_gone() -> None:
        async with member() as node:
            currencies.remove("DEM")
            await node.state.rename("ann", "anne")

    async with member() as node:
        await node.state.open("ann", Currency("DEM"))
    with pytest.raises(InvariantViolation, match="a value of a LargeDict"):
        await rename_after_the_currency_is_gone()
    with pytest.raises(StorageError, match=r"can't be restored: .* its hook can't decode"):
        await member().start()

    currencies.add("DEM")
    async with member() as node:
        await node.barrier()
        assert dict(node.state.wallets) == {"anne": Currency("DEM")}
