"""Type parameters get their defaults, and the arguments of a generic base class of a `State`."""

from dataclasses import dataclass
from datetime import date
from typing import Any, Final, Generic, TypedDict, TypeVar

import pydantic
import pytest

from raftfast import Index, LargeDict, State, command
from raftfast.typed.values.encoding import form_of
from updated_members import Members

DAY = date(2027, 1, 9)


@dataclass
class Box[T = date]:
    item: T


@dataclass
class Crate(Box):
    pass


@dataclass
class Pair[K = date, V = list[K]]:
    first: K
    rest: V


class Leaf[T = date](pydantic.BaseModel):
    item: T


class Reply[T = str](TypedDict):
    data: T


class DateReply(Reply[date]):
    pass


type Table[K, V = date] = dict[K, V]


@pytest.mark.parametrize(
    ("hint", "value", "wrong"),
    [
        (Box, Box(DAY), Box(5)),
        (Box[int], Box(5), Box(DAY)),
        (Crate, Crate(DAY), Crate(5)),
        (Pair, Pair(DAY, [DAY]), Pair(DAY, [5])),
        (Leaf, Leaf(item=DAY), Leaf.model_construct(item=5)),
        (Table[str], {"a": DAY}, {"a": 5}),
        (Reply, {"data": "a"}, {"data": 5}),
        (DateReply, {"data": DAY}, {"data": b""}),
    ],
)
def test_parameter_without_an_argument_has_its_default(hint: Any, value: Any, wrong: Any) -> None:
    form = form_of(hint)
    assert form.decode(form.write(value)) == value
    with pytest.raises(TypeError, match="must be"):
        form.write(wrong)


@dataclass
class Order:
    day: date


@dataclass
class LongerOrder:
    day: date
    box: Box | None = None


class Repository[K, V](State):
    rows: LargeDict[K, V]
    pages: list[Leaf[K]]
    last: K | None
    by_day = Index("rows", "day")

    @command
    def put(self, key: K, *values: V) -> list[V]:
        self.rows[key], self.last = values[0], key
        return list(values)


class ByDay[V](Repository[date, V]):
    pass


class Orders(ByDay[Order]):
    pass


class LongerOrders(ByDay[LongerOrder]):
    pass


class PlainOrders(State):
    rows: LargeDict[date, Order]
    pages: list[Leaf[date]]
    last: date | None

    @command
    def put(self, key: date, *values: Order) -> list[Order]:
        return []


def test_generic_state_is_the_program_that_names_its_types() -> None:
    members = Members(Orders)
    assert members[0].program == Members(PlainOrders)[0].program
    members.call(members[0], "put", DAY, (Order(DAY),))
    members[0].compact()
    members[0].restart(Orders)
    assert (dict(members[0].state.rows), members[0].state.last) == ({DAY: Order(DAY)}, DAY)
    with pytest.raises(TypeError, match="must be date"):
        members[0].state.put("a", Order(DAY))


def test_update_keeps_the_parameters() -> None:
    members = Members(Orders)
    members.call(members[0], "put", DAY, (Order(DAY),))
    for member in members:
        member.restart(LongerOrders)
    members.agree()
    members.call(members[0], "put", date.min, (LongerOrder(DAY, Box(DAY)),))
    assert list(members[0].state.rows.values()) == [LongerOrder(DAY), LongerOrder(DAY, Box(DAY))]
    members.assert_equal()


def test_variable_that_several_bases_use_has_the_argument_of_each() -> None:
    T = TypeVar("T")

    class Base(State, Generic[T]):
        whole: T

    class Middle(Base[list[T]], Generic[T]):
        part: T

    class Counts(Middle[int]):
        pass

    assert vars(Counts()) == {"whole": [], "part": 0}
    with pytest.raises(TypeError, match="must be int"):
        Counts(whole=["a"])


def test_final_without_a_type_is_a_constant_of_a_state_and_a_field_of_a_record() -> None:
    @dataclass
    class Rule:
        limit: Final = 3

    class Limited(State):
        LIMIT: Final = 3
        rules: list[Rule]

    class Unstored(State):
        items: Final = []

    state = Limited(rules=[Rule(4)])
    assert (state.LIMIT, vars(state)) == (3, {"rules": [Rule(4)]})
    with pytest.raises(TypeError, match=r"Unstored\.items needs a type hint"):
        Unstored()
