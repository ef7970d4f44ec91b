"""The orders of a turn are carried out in the order of the fields of `Orders`."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

from raftfast.core.member import Orders
from wiring import Wiring

AFTER_THE_TURN = ["busy", "wake_at"]


class Watched:
    """Orders that record the order in which their fields are read."""

    def __init__(self, orders: Orders) -> None:
        self.orders = orders
        self.read: list[str] = []

    def __getattr__(self, name: str) -> Any:
        if name not in self.read:
            self.read.append(name)
        return getattr(self.orders, name)


def test_orders_are_carried_out_in_the_order_of_their_fields() -> None:
    """An incoming snapshot is given up before the next one is written, and installed before others are released."""
    host = Wiring("a")["a"]
    watched = Watched(Orders())
    host.driver._carry_out(watched)  # type: ignore[arg-type]
    assert watched.read == [field.name for field in fields(Orders) if field.name not in AFTER_THE_TURN]
