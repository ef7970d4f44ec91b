"""Objects by name, each for as long as something else refers to it."""

from __future__ import annotations

from raftfast.typed.containers.tables.weak_values import WeakValues


class Value:
    pass


def test_held_value_stays_and_a_dropped_one_leaves_nothing() -> None:
    known = WeakValues[Value]()
    held = known.add("held", Value())
    known.add("dropped", Value())
    assert known.get("held") is held
    assert known.get("dropped") is None
    assert known.values() == [held]
    assert len(known._by_name) == len(known._all) == 1
