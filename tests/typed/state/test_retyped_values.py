"""A snapshot warns of the values that a restored member would have as another class."""

from __future__ import annotations

import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from enum import IntEnum, StrEnum
from typing import Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest

from raftfast import SnapshotError, State
from raftfast.typed.values.encoding import Form
from raftfast.typed.values.retyped import Retyped, watched
from twins import IMPLEMENTATIONS, load_twin


class Color(StrEnum):
    RED = "red"


class Size(IntEnum):
    LARGE = 3


class Point(NamedTuple):
    x: int
    y: int


class vector(NamedTuple):  # a union tries its alternatives in the order of their names
    x: int
    y: int


@dataclass
class Index:
    words: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))


class Seasons(tzinfo):
    def utcoffset(self, when: Any) -> timedelta:
        return timedelta(hours=2 if 3 < when.month < 11 else 1)


def own(base: type, *arguments: Any) -> Any:
    return type("Own", (base,), {"method": lambda self: 1})(*arguments)


RETYPED = [
    (dict[str, int], defaultdict(int), "defaultdict", "a plain dict"),
    (dict[str, int], Counter("abc"), "Counter", "a plain dict"),
    (dict[int, int] | None, OrderedDict.fromkeys(range(50), 1), "OrderedDict", "a plain dict"),
    (Index, Index(), "defaultdict", "a plain dict"),
    (OrderedDict[str, dict[str, int]], OrderedDict(a=Counter()), "Counter", "a plain dict"),
    (list[int], own(list, range(50)), "Own", "a plain list"),
    (set[int], own(set), "Own", "a plain set"),
    (frozenset[int], own(frozenset), "Own", "a plain frozenset"),
    (tuple[int, ...], Point(1, 2), "Point", "a plain tuple"),
    (tuple[int, int], Point(1, 2), "Point", "a plain tuple"),
    (set[str], {Color.RED}, "Color", "a plain str"),
    (dict[str, int], {Color.RED: 1}, "Color", "a plain str"),
    (deque[int], deque([Size.LARGE]), "Size", "a plain int"),
    (float, Size.LARGE, "Size", "a plain int"),
    (float, own(float, 1.5), "Own", "a plain float"),
    (bytes, own(bytes, b"a"), "Own", "a plain bytes"),
    (Color, "red", "str", "a member of Color"),
    (Literal["red"], Color.RED, "Color", "the equal value of its Literal"),
    (datetime, datetime(2026, 1, 1, tzinfo=Seasons()), "Seasons", "a fixed offset"),
    (list[Color] | list[Size], [3] * 50, "int", "a member of Size"),
]

KEPT = [
    (Counter[str], Counter("abc")),
    (OrderedDict[str, int], OrderedDict(a=1)),
    (deque[int], deque([1, 2], maxlen=2)),
    (Point, Point(1, 2)),
    (list[float], [1, True, 10**30, float("inf")]),
    (int, True),
    (list[datetime], [datetime(2026, 1, 1, tzinfo=zone) for zone in (None, UTC, ZoneInfo("Europe/Berlin"))]),
    (datetime, pydantic.TypeAdapter(datetime).validate_python("2026-01-01T00:00:00+01:00")),
    # The first alternative of each union takes the first item as another class, but is not chosen.
    (list[Color] | list[str], ["red"] * 12),
    (list[Color] | list[str], ["red", "blue"]),
    (tuple[Color, str] | tuple[str, str], ("red", "x" * 100)),
    (list[tuple[int, int]] | list[vector | None], [vector(1, 2)] * 50 + [None]),
]


@pytest.fixture(params=[(twin, size) for twin in IMPLEMENTATIONS for size in (64, 1 << 18)], ids=str)
def noted(request: pytest.FixtureRequest) -> Callable[[Any, Any], set[Retyped]]:
    twin, size = request.param

    def noted(hint: Any, value: Any) -> set[Retyped]:
        found: set[Retyped] = set()
        form = Form(list[hint], twin=load_twin(twin, "codec"))
        list(watched(form.parts([value] * 3, size=size), found.add))
        return found

    return noted


def test_each_value_that_changes_its_class_is_noted(noted: Any) -> None:
    for hint, value, written, read in RETYPED:
        assert noted(hint, value) == {(written, read)}, hint


def test_value_that_keeps_its_class_is_not_noted(noted: Any) -> None:
    for hint, value in KEPT:
        assert not noted(hint, value), hint


def test_deque_keeps_its_maxlen() -> None:
    assert Form(list[deque[int]]).copy([deque([1], maxlen=2)])[0].maxlen == 2


def test_what_the_thread_writes_between_two_steps_is_not_noted() -> None:
    found: list[Retyped] = []
    for _ in watched(Form(list[int]).parts(list(range(100)), size=64), found.append):
        Form(str).write(Color.RED)
    assert not found


def test_snapshot_warns_once_for_each_field_and_class_and_has_the_data(caplog: pytest.LogCaptureFixture) -> None:
    class Visits(State):
        days: dict[str, dict[str, int]]
        plain: dict[str, int]
        weeks: list[dict[str, int]]

    visits = Visits()
    visits.days[Color.RED] = defaultdict(int, home=1)
    visits.weeks.append(defaultdict(int))
    restored = Visits()
    for _ in range(2):
        restored.restore(visits.snapshot())
    assert (restored.days, restored.weeks) == ({"red": {"home": 1}}, [{}])
    assert [text.partition(",")[0] for text in caplog.messages] == [
        "Visits.days holds a value of the class Color",
        "Visits.days holds a value of the class defaultdict",
        "Visits.weeks holds a value of the class defaultdict",
    ]
    assert caplog.messages[0].endswith("store a plain str")
    assert "`setdefault`" in caplog.messages[1]


@pytest.mark.parametrize("hint", [defaultdict, defaultdict[str, int], list[typing.DefaultDict[str, int]]])  # noqa: UP006
def test_hint_defaultdict_is_refused_with_the_reason_and_both_cures(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"Visits\.pages: .*local read of a missing key.*setdefault.*Counter\[str\]"):
        type("Visits", (State,), {"__annotations__": {"pages": hint}})()


def test_error_about_a_wrong_value_says_each_word_once() -> None:
    class Room(State):
        names: list[str]

    room = Room()
    room.names.append(None)  # type: ignore[arg-type]
    with pytest.raises(SnapshotError, match=r"^a field can't be written: Room\.names\[0\] must be str"):
        room.snapshot()
