"""The order of the enums in the indexes of a command, which the check for changed commands compares.

A member of an enum is stored by its name, but an `Index` sorts it by its value. So a release can reorder stored rows
without a change to the command or the index.
"""

from collections.abc import Iterable, Mapping
from enum import Enum

from raftfast.typed.large_dict.ordered.parts import open_part
from raftfast.typed.large_dict.ordered.queries import Index

from .state import State


def enum_orders(state: State, names: Iterable[str]) -> dict[str, list[str]]:
    """Takes the names that a command reaches. Returns the members' names in order, for each field of its indexes."""
    orders: dict[str, list[str]] = {}
    attributes = {name: each for base in reversed(type(state).__mro__) for name, each in vars(base).items()}
    for name in filter(attributes.__contains__, names):
        index = attributes[name]
        if isinstance(index, Index) and (layout := state._inner.plan.large[index._field].index_layout):
            for column, _ in layout.orders[index._by].columns:
                members = sorted((open_part(each), each.name) for each in column.choices() if isinstance(each, Enum))
                if members:
                    orders[f"the order of {column.name} in {name}"] = [member for _, member in members]
    return orders


def reordered(old: Mapping[str, list[str]], new: Mapping[str, list[str]]) -> list[str]:
    """Returns the orders that differ in the members which both have. So a release may add a member anywhere."""
    return [name for name in old.keys() & new.keys() if _shared(old[name], new[name]) != _shared(new[name], old[name])]


def _shared(members: list[str], others: list[str]) -> list[str]:
    return list(filter(set(others).__contains__, members))
