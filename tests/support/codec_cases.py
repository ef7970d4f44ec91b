"""Types with a value each, and odd texts, for the fuzzer and the search for leaks. pydantic is optional."""

from __future__ import annotations

import re
from collections import Counter, OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntFlag
from importlib.util import find_spec
from ipaddress import IPv4Address, IPv6Network
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from raftfast.typed.values.encoding import Form, store_as


class Colour(Enum):
    RED = 1
    GRÜN = 2


class Right(IntFlag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True, slots=True)
class Point:
    x: int = 0
    y: float = 0.5


@dataclass(frozen=True)
class Spot:
    name: str
    height: float | None = 0.5


@dataclass
class Branch:
    name: str
    branches: list[Branch] = field(default_factory=list)
    point: Point | None = None


@dataclass
class Checked:
    counts: list[int]

    def __post_init__(self) -> None:
        self.total = sum(self.counts)
        self.counts.sort()


@dataclass
class Spoiled:
    """Its code changes each kind of part, and then may fail."""

    branches: dict[str, Branch]
    more: Any
    recent: deque[int] | None = None

    def __post_init__(self) -> None:
        if self.more == ["spoil"]:
            for branch in self.branches.values():
                branch.name = ""
                branch.branches.clear()
            self.branches.clear()
            self.more.pop()
            self.recent.append(0)


class Route(list[Point]):
    """A mutable type with a hook, which refuses an empty one."""


store_as(Route, list[Point], list, lambda points: Route([points[0], *points[1:]]))


def spoiled(recent: deque[int] | None) -> Spoiled:
    record = Spoiled({"a": Branch("a", [Branch("b")])}, [], recent)
    record.more.append("spoil")
    return record


class Pair(NamedTuple):
    left: bool
    right: None = None


class Movie(TypedDict):
    title: str
    year: NotRequired[int]


class Both(TypedDict):
    op: Literal["and", "or"]
    terms: Sequence[Both | Negated | str]


class Negated(TypedDict):
    op: Literal["not"]
    terms: Both | Negated | str


Wide = TypedDict("Wide", {f"k{number}": int for number in range(64)}, total=False)
"""Has the most keys that the compiled codec handles."""

CASES: list[tuple[Any, Any]] = [
    (Any, {"a": [1, -2.5, None, True, 'é"\\\n\t\ud800'], "": {}}),
    (list[str], ["", "a", '"\\\n', "\0😀"]),
    (list[int], [0, -1, 10**17, -(2**63), 2**64, True]),
    (list[float], [0.0, -0.0, 0.001, 123456.789, 1 / 3, 1e16, 5e-324, float("inf"), 3]),
    (dict[str, Point], {"a": Point(), "b": Point(1, 2.0)}),
    (dict[Point, set[Colour]], {Point(): set(Colour), Point(1): set()}),
    (Branch, Branch("a", [Branch("b", [], Point()), Branch("c")])),
    (tuple[Checked, Pair, Movie], (Checked([1, 2]), Pair(True), {"year": 1, "title": "a"})),
    (tuple[bytes, date, Decimal, UUID, Path], (b"\xff", date.max, Decimal("1.0E+9"), UUID(int=5), Path("a/b"))),
    (
        tuple[datetime, time, timedelta],
        (datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), time(1), timedelta(1)),
    ),
    (list[int | str | Point | list[int] | list[str] | None], [1, "a", Point(), [1], ["a"], None]),
    (deque[Right], deque([Right.READ, Right(0), Right(7)], 5)),
    (tuple[frozenset[Literal["a", 1]], ...], (frozenset({"a", 1}), frozenset())),
    (list[Spot], [Spot("a name of more than eight bytes"), Spot("", None), Spot('12345678"', 3)]),
    (
        tuple[date, Decimal, UUID, float, Colour],
        (date(2024, 2, 29), Decimal("0.010"), UUID(int=7**45), 2 / 3, Colour.RED),
    ),
    (dict[int, datetime], {1: datetime.fromisoformat("2024-02-29T20:50:50.000010-03:30"), 12: datetime.max}),
    (dict[str, float], {"a": 1798761600.1234567, "ab": 0.00012345678901234567}),
    (Both | Negated, {"op": "or", "terms": ("a", {"terms": "b", "op": "not"}, {"terms": [], "op": "and"})}),
    (list[Literal["a"] | str | float | Spot | Movie], ["a", "b", 0.5, 1, Spot("c"), {"title": "d"}]),
    (list[Wide], [{"k63": 1, "k0": 2, "k32": 3}, {}]),
    (list[Spoiled], [spoiled(deque([1])), spoiled(None)]),
    (tuple[Counter[str], OrderedDict[int, Point]], (Counter(a=-1, b=0), OrderedDict({2: Point(), 1: Point(1)}))),
    (list[deque[timedelta]], [deque(), deque(maxlen=0), deque([timedelta.min, timedelta(1, 0, -1)], 3)]),
    (dict[str, datetime], {"a": datetime(2026, 1, 2, 3, 4, 5, 6, ZoneInfo("America/St_Johns"))}),
    (tuple[IPv4Address, IPv6Network, Route | None], (IPv4Address(7), IPv6Network("::/8"), Route([Point()]))),
    (tuple[list[bytes], IPv4Address], ([b"", b"a", b"ab", bytes(range(200, 251))], IPv4Address("255.10.0.199"))),
    (list[float], [1e-05, -2.5e-100, 1e-05 / 3, 1.5e16, 9e307]),
    (
        list[datetime],
        [
            datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo(name))
            for name, fold in [("Europe/Berlin", 0), ("Europe/Berlin", 1), ("UTC", 0), ("Etc/GMT+5", 0)]
        ],
    ),
]

MODEL_CASES: list[tuple[Any, Any]] = []
"""Values that have a short form too."""

if find_spec("pydantic"):
    from pydantic import AnyUrl, PrivateAttr, create_model

    Label = create_model("Label", text=(str, ...), sizes=(list[int], []))
    MODEL_CASES.append((list[Label], [Label(text="a", sizes=[1]), Label(text="")]))
    Open = create_model("Open", __cls_kwargs__={"extra": "allow"}, size=(int | str, 0))
    MODEL_CASES.append((list[Label | Open], [Open(size="a"), Open(more=[1]), Label(text="a")]))
    Page = create_model("Page", url=(AnyUrl, ...), label=(Label, ...), _views=(int, PrivateAttr(0)))
    MODEL_CASES.append((Page, Page(url="https://example.com/a", label=Label(text="a", sizes=[1]))))
    CASES += MODEL_CASES
    Wide = create_model("Wide", **{f"f{at}": (int, 0) for at in range(54)})  # one field more than the number has bits
    MODEL_CASES.append((Wide, Wide(f53=1)))

ODD_TEXTS = [
    b"",
    b'"',
    b'["a\\',
    b'["\\u00e9\\ud83d\\ude00\\/"]',
    b'["\xff"]',
    b"[-]",
    b"[01]",
    b"[1.]",
    b"[1e5,NaN]",
    b"[0.1234567890123456789012345678901234567890]",
    b"[1,]",
    b"[ 1 ]",
    b"[nul]",
    b'{"x":1,"x":2}',
    b'{"y?":0.5,"z?":[1]}',
    b'["Both",{"op":"or","op":"or"}]',
    b'["Negated",{"op":"not","terms":["str","a",1]}]',
    b"[" * 200 + b"]" * 200,
]


def with_usual_floats(text: bytes) -> bytes:
    """Respells each float of 16 or 17 digits, whose last ones a row keeps unchecked: see codec_canonical.pxi."""

    def respelled(number: re.Match[bytes]) -> bytes:
        digits = number[1].replace(b".", b"").lstrip(b"0")
        return repr(float(number[0])).encode() if len(digits) in (16, 17) else number[0]

    return re.sub(rb"(?<!\d)(\d++\.\d++)(?:e[+-]\d+)?", respelled, text)


def updated_forms(key: type, hint: Any, value: Any, twin: ModuleType) -> tuple[Form, Form]:
    """Returns the forms of a dict of records for an updated program, and for its cluster, which lacks one field.

    The record has `value` in a known field and in the new one, and needs no arguments.
    """

    def record(*names: str) -> type:
        fields = [(name, hint, field(default_factory=lambda: value)) for name in names]
        return make_dataclass("Record", [("first", int, 1), *fields, ("last", str, "z")])

    known = Form(dict[key, record("known")]).tree
    updated = dict[key, record("known", "new")]
    return Form(updated, twin=twin), Form(updated, known, twin=twin)
