"""Values of a `LargeDict` that share an object are reported early, and their commands don't search the state."""

import enum
import logging
from collections import Counter  # noqa: F401  # the lines of the commands use it
from dataclasses import dataclass, field
from typing import Any

import pytest

from raftfast import LargeDict, State, command
from raftfast.typed.state.kept_causes import MANY_ROWS
from raftfast.version import since

READS = [0]


class Unit(enum.StrEnum):
    KG = "kg"


@dataclass
class Product:
    unit: str = ""
    tags: list[str] = field(default_factory=list)

    def __getattribute__(self, name: str) -> Any:
        READS[0] += 1
        return object.__getattribute__(self, name)


@dataclass(frozen=True)
class Price:
    cents: int = 0


@dataclass
class Order:
    product: Product | None = None
    unit: str = ""
    tags: dict[str, list[str]] = field(default_factory=dict)
    price: Price | None = None


@dataclass
class RushOrder(Order):
    pass


OLD = Product()
vars(OLD)["age"] = 3


def shop_after(*lines: str, level: int = since.LATEST_VALUES) -> Any:
    class Shop(State):  # a class warns once
        products: dict[int, Product]
        large_products: LargeDict[int, Product]
        prices: list[Price]
        open: list[Order]
        orders: LargeDict[int, Order]

        @command
        def run(self, line: str) -> None:
            names = globals() | {"s": self, "d": self.orders}
            try:
                exec(line, names)
            finally:
                names.clear()

    shop = Shop()
    shop.belong(print)
    shop._inner.schema.level, shop._inner.level = level, lambda: level
    return run(shop, "s.products[0] = Product(); s.prices.append(Price())", *lines)


def run(shop: Any, *lines: str) -> Any:
    for line in lines:
        shop.apply(1, type(shop).run.encode(line))
    return shop


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (
            "d[{0}] = Order(s.products[0])",
            "an object that is in another place too at orders[...].product; store a deep",
        ),
        ("d[{0}] = Order(tags=dict(secret=s.products[0].tags))", "in another place too at orders[...].tags[...]; "),
        ("d[{0}] = Order(); s.open.append(d[{0}])", "in another place too at orders[...]; "),
        ("d[{0}] = Order(); d[{0}].note = 1", "no field at orders[...].note; make it a field"),
        ("d[{0}] = Order(tags=Counter())", "a subclass of a container, or a mutable key, at orders[...].tags; "),
        ("d[{0}] = RushOrder()", "a subclass of a record at orders[...]; name each class"),
        ("d[{0}] = Order(unit=None)", "a wrong type at orders[...].unit; "),
    ],
)
def test_one_warning_names_the_attribute_and_the_cure(line: str, cause: str, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        shop = shop_after(*map(line.format, range(MANY_ROWS - 1)))
        assert caplog.messages == []
        run(shop, line.format(-1))
        (text,) = caplog.messages
        run(shop, f"for n in range(200, 400): {line.format('n')}")
    assert caplog.messages == [text]
    assert text.startswith("100 values of Shop.orders stay objects")
    assert cause in text


@pytest.mark.parametrize(
    "line",
    [
        "import copy; d[{0}] = Order(copy.deepcopy(s.products[0]))",
        "d[{0}] = Order(price=s.prices[0])",
        "d[{0}] = Order(); s.open[:] = [d[{0}]]",
    ],
)
def test_no_warning_follows_a_cure_or_a_passing_reference(line: str, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        shop_after(*map(line.format, range(2 * MANY_ROWS)))
    assert caplog.messages == []


@pytest.mark.parametrize(
    "line",
    [
        "d[{0}] = Order(s.products[{0}], Unit.KG)",
        "d[{0}] = Order(s.products[{0}]); s.products[{0}].unit = Unit.KG",
        "d[{0}] = Order(s.products[{0}]); d[{0}]._cache = 1",
        "d[{0}] = Order(tags=dict(a=s.products[7].tags)); d[{0}]._cache = 1",
        "d[{0}] = Order(s.large_products[{0}]); d[{0}]._cache = 1",
        "s.products[-{0}] = Product(Unit.KG); d[{0}] = Order(s.products[-{0}])",
        "d[{0}] = Order(); s.open.append(d[{0}]); d[{0}]._cache = 1",
    ],
)
def test_commands_do_not_search_the_state(line: str) -> None:
    fill = "for n in range(1, 1000): s.products[n], s.large_products[n] = Product(), Product()"
    shop = shop_after(fill, "s.open += (Order(Product()) for _ in range(1000))", line.format(1))
    READS[0] = 0
    run(shop, *map(line.format, range(2, 12)))
    assert READS[0] < 1000
    assert len(shop.orders._pages.kept_values()) == 11


def test_place_that_has_lost_its_object_does_not_count() -> None:
    first = "s.products[1] = Product(Unit.KG); s.products[2] = Product(); d[0] = Order(s.products[1]); del d[0]"
    shop = shop_after(first, "d[0] = Order(s.products[1])", "del d[0]")
    held = shop.products[1]
    run(shop, "d[1] = Order(s.products[1]); s.products[1] = Product()", "assert type(d[1].product.unit) is str")
    assert held.unit is Unit.KG


@pytest.mark.parametrize(("level", "kind"), [(since.CONVERTED_ROWS - 1, Unit), (since.CONVERTED_ROWS, str)])
def test_only_the_own_fields_of_a_shared_row_are_converted(level: int, kind: type) -> None:
    shop = shop_after("s.products[0].unit = Unit.KG; d[1] = Order(s.products[0], Unit.KG)", level=level)
    run(shop, "assert d[1].product is s.products[0]")
    assert (type(shop.orders[1].unit), type(shop.products[0].unit)) == (kind, Unit)


def test_copy_of_a_constant_in_a_row_has_its_attributes() -> None:
    shop_after("d[1] = Order(OLD)", "assert d[1].product.age == 3 and d[1].product is not OLD")


@pytest.mark.medium
def test_rows_that_are_shared_for_a_moment_do_not_pile_up_behind_lasting_ones() -> None:
    shop = shop_after(*(f"d[{n}] = Order(s.products[0])" for n in range(200)))
    for n in range(200, 1200):
        run(shop, f"d[{n}] = Order(); s.open[:] = [d[{n}]]")
        assert n % 20 or len(shop.orders._pages.kept_values()) < 2.2 * 200


@pytest.mark.medium
@pytest.mark.parametrize("key", ["n", "f'{n}\\\",:]'"])
@pytest.mark.parametrize("others", ["Order()", "RushOrder()", "Order(unit=None)", "Order(s.products[0], 'x' * 40_000)"])
def test_snapshot_of_objects_among_texts_is_that_of_a_dict(key: str, others: str) -> None:
    def filled(container: Any) -> Any:
        hint = container[int if key == "n" else str, Order]

        class Shop(State):
            orders: hint
            products: dict[int, Product]

            @command
            def run(self, line: str) -> None:
                exec(line, globals() | {"s": self})

        rows = f"Order(s.products[0] if n % 3 else None, '{{,') if n % 40 else {others}"
        return run(Shop(), "s.products[0] = Product()", f"for n in range(800): s.orders[{key}] = {rows}")

    large, plain = filled(LargeDict), filled(dict)
    text = b"".join(plain.snapshot())
    assert b"".join(large.snapshot()) == text
    large.restore([text])
    assert b"".join(large.snapshot()) == text


def test_snapshot_has_the_objects_of_its_first_stage() -> None:
    shop = shop_after("for n in range(3): d[n] = Order(s.products[0])")
    forms, text = shop._inner.schema, b"".join(shop.snapshot())
    parts = list(forms.parts(vars(shop)))
    run(shop, "del d[0]; d[1] = Order(); d[2].unit = s.products[0].unit = 'x'; d[3] = d[2]")
    assert b"".join(forms.finish(parts)) == text
