"""Values are written as text by their type hints, and read again. Unsupported types are refused at once."""

from __future__ import annotations

import json
import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Any, Literal, NewType, Optional
from uuid import UUID

import pytest

from drawn_values import value_of
from raftfast.typed.values.encoding import form_of, packed, parsed


class Colour(Enum):
    RED = 1
    BLUE = "b"


@dataclass
class User:
    name: str
    colours: list[Colour] = field(default_factory=list)


@dataclass
class Tree:
    branches: list[Tree]


@dataclass
class Counted:
    count: int = field(default=0, init=False)


UserId = NewType("UserId", int)

HINTS: list[Any] = [None, bool, int, float, str, bytes, datetime, date, Decimal, UUID, UserId, Colour, User]
HINTS += [Literal["a", 5], int | None, list[int], set[str], frozenset[int], dict[int, list[bytes]], tuple[int, str]]
HINTS += [tuple[str, ...], dict[str, User | None], dict[tuple[int, str], set[Colour]]]
HINTS += [Any, list, dict[str, Any], int | str, Tree, Counted, time, timedelta, Path, deque[int]]


@pytest.mark.parametrize("hint", HINTS, ids=str)
def test_value_is_the_same_after_it_was_written_and_read(hint: Any) -> None:
    form, rng = form_of(hint), Random(1)
    for _ in range(50):
        value = value_of(hint, rng)
        text = form.write(value)
        again = form.read(parsed(packed(text)))
        assert again == value
        assert type(again) is type(value)
        assert form.write(again) == text


def test_unusual_values_are_written_and_read_correctly() -> None:
    for hint, value in (
        (float, math.inf),
        (float, -0.0),
        (str, "\ud800"),
        (int, -(10**50)),
        (bytes, bytes(range(256))),
    ):
        form = form_of(hint)
        assert repr(form.read(parsed(packed(form.write(value))))) == repr(value)
    assert math.isnan(parsed(packed(form_of(float).write(math.nan))))


def test_bool_for_int_and_int_for_float_are_not_converted() -> None:
    """A member that restored a snapshot must go on with the same values as one that did not."""
    assert form_of(int).write(True) == "true"
    assert form_of(float).write(1) == "1"
    assert form_of(int).write(HTTPStatus.OK) == "200"


def test_sets_are_written_in_sorted_order_and_dicts_keep_their_order() -> None:
    names = [f"name {number}" for number in range(100)]
    assert form_of(set[str]).write(set(names)) == json.dumps(sorted(names), separators=(",", ":"))
    order = dict.fromkeys(reversed(names), 0)
    form = form_of(dict[str, int])
    assert list(form.read(parsed(packed(form.write(order))))) == list(order)


def test_value_that_was_read_shares_nothing_with_its_source() -> None:
    form, raw = form_of(dict[str, list[int]]), {"a": [1]}
    form.read(raw)["a"].append(2)
    assert raw == {"a": [1]}


@pytest.mark.parametrize(
    ("hint", "value", "reason"),
    [
        (int, "5", "must be int, not str"),
        (int, 5.0, "must be int, not float"),
        (str, b"x", "must be str, not bytes"),
        (list[int], (1,), "must be list, not tuple"),
        (list[int], [1, "x"], "must be int, not str"),
        (tuple[int, int], (1, 2, 3), "must be a tuple of 2, not tuple"),
        (date, datetime(2001, 2, 3, tzinfo=UTC), "must be date, not datetime"),
        (User, "x", "must be User, not str"),
        (Colour, "RED", "must be one of Colour, not 'RED'"),
        (Literal["a"], "b", "must be one of .*, not 'b'"),
        (None, 0, "must be None, not int"),
    ],
)
def test_a_value_of_another_type_is_refused(hint: Any, value: Any, reason: str) -> None:
    with pytest.raises((TypeError, ValueError), match=reason):
        form_of(hint).write(value)


@pytest.mark.parametrize("hint", [complex, int | complex, Sequence[complex]], ids=str)
def test_unsupported_type_is_refused_before_any_value_is_written(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"not (a )?supported"):
        form_of(hint)


def test_missing_field_gets_its_default_and_unknown_field_is_refused() -> None:
    assert form_of(User).read({"name": "x"}) == User("x")
    for values, reason in (
        ({}, "lacks User.name"),
        ({"name": "x", "age": 5}, "has User.age, which this version of the program lacks"),
        (["x"], "must be User"),
    ):
        with pytest.raises(TypeError, match=reason):
            form_of(User).read(values)


def test_types_have_different_trees_if_one_might_not_read_the_others_values() -> None:
    def tree(**fields: Any) -> Any:
        return form_of(make_dataclass("Any", fields.items())).tree

    same = [(int | None, Optional[int]), (NewType("Age", int), int)]  # noqa: UP045
    other = [(int, str), (list[int], list[str]), (Literal["a"], Literal["b"]), (Enum("E", "A"), Enum("E", "A B"))]
    for one, another in same:
        assert tree(age=one) == tree(age=another)
    for one, another in other:
        assert tree(age=one) != tree(age=another)
    assert tree(age=int) != tree(age=int, name=str)


def test_invalid_json_raises_value_error() -> None:
    for data in (b"", b"[5", b"[5] ", b"[5][6]"):
        with pytest.raises(ValueError):
            parsed(data)
