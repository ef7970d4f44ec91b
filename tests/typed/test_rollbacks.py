"""A member whose records store less than the agreed ones does not start, because its snapshots would lose values."""

from collections.abc import Callable
from typing import Any

import pytest

from client_cluster import site, until
from raftfast import InvariantViolation, RaftError, Rejected
from updated_members import Members
from written_releases import Releases

SHOP = """
import dataclasses, typing, pydantic, raftfast

{order}

@dataclasses.dataclass
class Refund:
    cents: int

class Shop(raftfast.State, version={version}):
    orders: dict[str, {hint}]

    @raftfast.command
    def put(self, key: str, fields: dict[str, int]) -> None:
        self.orders[key] = Order(**fields)
"""

ORDERS = {
    "plain": "@dataclasses.dataclass\nclass Order:\n    paid: int = 0",
    "wider": "@dataclasses.dataclass\nclass Order:\n    paid: int = 0\n    paid_at: int = 0",
    "model": "class Order(pydantic.BaseModel):\n    paid: int = 0",
    "optional": "class Order(typing.TypedDict):\n    paid: typing.NotRequired[int]",
}

LACKED = {"wider": "orders.paid_at", "model": "orders.model_fields_set", "optional": "orders.paid"}


@pytest.fixture
def shop(tmp_path, monkeypatch) -> Callable[..., Any]:
    releases = Releases(tmp_path, monkeypatch)

    def load(name: str, hint: str = "Order", version: int = 1) -> Any:
        return releases.load(SHOP.format(order=ORDERS[name], hint=hint, version=version)).Shop

    return load


@pytest.mark.parametrize("hint", ["Order", "Order | Refund"])
@pytest.mark.parametrize("name", LACKED)
def test_only_a_higher_version_may_store_less(shop: Any, name: str, hint: str) -> None:
    members = Members(shop(name, hint))
    members.call(members[0], "put", "a", {"paid": 0})
    members[1].compact()
    for member in members[:2]:  # one replays the agreement, and one restores it
        with pytest.raises(InvariantViolation, match=f"the cluster uses the field {LACKED[name]},"):
            member.restart(shop("plain"))
        member.restart(shop("plain", hint, version=2))
        assert member.state.orders["a"].paid == 0


def test_member_rolls_back_while_a_new_type_of_a_union_is_unused(shop: Any) -> None:
    members = Members(shop("plain", "Order | Refund"))
    members.call(members[0], "put", "a", {"paid": 1})
    members[0].restart(shop("plain"))
    assert members[0].state.orders["a"].paid == 1


def test_log_of_level_6_may_delete_a_field_without_a_new_version(shop: Any, monkeypatch) -> None:
    monkeypatch.setattr("updated_members.LEVEL", 6)
    members, plain = Members(shop("wider")), shop("plain")
    members.call(members[0], "put", "a", {"paid": 1})
    for member in members:
        member.restart(plain)
    members.agree()
    members[0].restart(plain)
    assert vars(members[0].state.orders["a"]) == {"paid": 1}


@pytest.mark.medium
@pytest.mark.parametrize("level", [6, 7])
async def test_rolled_back_member_does_not_start_but_a_client_does(shop: Any, tmp_path, level: int) -> None:
    wider, plain = shop("wider"), shop("plain")
    async with site(tmp_path, each=lambda: {"state": wider()}, settings={"max_level": level}) as made:
        await made.members[0].state.put("a", {"paid": 1})
        await made.members[2].close()
        with pytest.raises(RaftError, match=r"the cluster uses the field orders\.paid_at"):
            await made.server(2, state=plain())
        client = await made.client(state=plain())
        assert client.state.orders["a"].paid == 1
        with pytest.raises(Rejected):
            await client.backup()
        await made.members[0].state.put("b", {"paid_at": 5})
        node = made.members[2] = await made.server(2, state=wider())
        await until(lambda: "b" in node.state.orders)
        assert node.state.orders["b"].paid_at == 5
