"""The program that wrote `0.18/linked`. Don't change its commands: logs have them."""

from dataclasses import dataclass, field
from typing import Generic, Literal, TypeVar

import attrs
import msgspec
import pydantic

import raftfast

T = TypeVar("T")


@dataclass(unsafe_hash=True)
class User:
    rivals: "frozenset[User]" = field(default=frozenset(), compare=False)
    friends: "set[User]" = field(default_factory=set, compare=False)
    name: str = field(kw_only=True)


@dataclass(unsafe_hash=True)
class Guest:
    name: str = ""
    debts: "dict[Guest, int]" = field(default_factory=dict, compare=False)


@dataclass
class Product:
    name: str

    def __post_init__(self) -> None:
        self.title = self.name.title()


@dataclass
class Order:
    product: Product

    def __post_init__(self) -> None:
        self.label = f"an order of {self.product.name}"


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


class Bill(msgspec.Struct, dict=True):
    cents: int

    def __post_init__(self) -> None:
        self.due = self.cents


@attrs.define
class Account:
    name: str
    cents: int = attrs.field(default=0, validator=attrs.validators.ge(0))

    def __hash__(self) -> int:
        return hash(self.name)


class Club(raftfast.State):
    users: dict[str, User]
    chair: User | None
    guests: list[Guest]
    orders: list[Order]
    pages: list[Page]
    bills: list[Bill]
    accounts: dict[str, Account]
    archive: raftfast.LargeDict[str, Account]

    @raftfast.command
    def befriend(self, first: str, second: str) -> None:
        one, other = (self.users.setdefault(name, User(name=name)) for name in (first, second))
        for user, friend in ((one, other), (other, one)):
            user.friends.add(friend)
            user.rivals |= {friend}

    @raftfast.command
    def elect(self, name: str) -> None:
        self.chair = self.users[name]

    @raftfast.command
    def lend(self) -> None:
        ann, bob = Guest("ann"), Guest("bob")
        ann.debts[bob], bob.debts[ann] = 1, 2
        self.guests += [ann, bob]

    @raftfast.command
    def order_twice(self) -> None:
        tea = Product("tea")
        self.orders += [Order(tea), Order(tea)]

    @raftfast.command
    def write_pages(self) -> None:
        self.pages += [Page[int](items=[7]), Page[Literal["v1.0"]](items=["v1.0"])]

    @raftfast.command
    def pay_a_part(self) -> None:
        self.bills.append(Bill(100))
        self.bills[-1].due = 60

    @raftfast.command
    def open_account(self, name: str) -> None:
        self.accounts[name] = self.archive[name] = Account(name)

    @raftfast.command
    def deposit(self, name: str) -> None:
        self.accounts[name].cents += 100
