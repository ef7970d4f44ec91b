"""Values for each kind of type hint in docs/values.md. The last release must support them all: see test_replays.py."""

import ipaddress
import re
from collections import Counter, OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from fractions import Fraction
from pathlib import PureWindowsPath
from typing import Annotated, Any, Generic, NewType, Self, TypeVar

import attrs
import msgspec
import pydantic
import sqlmodel
from typing_extensions import TypeAliasType

import raftfast
from codec_cases import CASES

T = TypeVar("T")


class Model(pydantic.BaseModel):
    title: str = ""
    count: int = pydantic.Field(0, alias="n")
    parts: list["Model"] = []


class OpenModel(Model, extra="allow"):
    pass


class PrivateModel(Model):
    _length: int = 0

    def model_post_init(self, context: object) -> None:
        self._length = len(self.title)


class Row(sqlmodel.SQLModel):
    id: int | None = None


@pydantic.dataclasses.dataclass
class Validated:
    count: pydantic.PositiveInt = 1


@attrs.define
class Converted:
    count: int = attrs.field(converter=lambda count: count + 1)


class Struct(msgspec.Struct):
    count: int | msgspec.UnsetType = msgspec.UNSET


@dataclass
class Chain(Generic[T]):
    item: T
    rest: Self | None = None


class Share(Fraction):
    pass


raftfast.store_as(Share, str, encode=str, decode=Share)

_FROM_TEXT = {
    ipaddress.IPv4Address: "127.0.0.1",
    ipaddress.IPv6Network: "2001:db8::/32",
    ipaddress.IPv4Interface: "127.0.0.1/8",
    pydantic.SecretStr: "a",
    pydantic.SecretBytes: "a",
    pydantic.HttpUrl: "https://example.com/a?b",
    pydantic.IPvAnyAddress: "::1",
    pydantic.ByteSize: "1kB",
}

HINTS: list[tuple[Any, Any]] = [
    *CASES,
    *((hint, pydantic.TypeAdapter(hint).validate_python(text)) for hint, text in _FROM_TEXT.items()),
    (tuple[pydantic.EmailStr, pydantic.NameEmail], ("a@example.com", pydantic.NameEmail("A", "a@example.com"))),
    (tuple[PureWindowsPath, re.Pattern[str]], (PureWindowsPath("c:/a"), re.compile("a+", re.IGNORECASE))),
    (list[Model], [Model(), Model(title=""), Model(title="a", n=1, parts=[Model(n=0)])]),
    (list[OpenModel | PrivateModel], [OpenModel(more=[1]), PrivateModel(title="abc")]),
    (pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    (tuple[Row, Validated, Converted], (Row(id=1), Validated(2), Converted(3))),
    (list[Struct], [Struct(), Struct(1)]),
    (Chain[bytes], Chain(b"a", Chain(b"b"))),
    (tuple[OrderedDict[str, int], Counter[str]], (OrderedDict(b=1, a=2), Counter("baa"))),
    (tuple[Sequence[int], Set[int], Mapping[int, object]], ((1,), frozenset({2}), {3: [None]})),
    (tuple[Iterable[int], Collection[int]], ([1], {2})),
    (tuple[Annotated[int, "a"], NewType("Name", str)], (1, "a")),
    (TypeAliasType("Many", list[T], type_params=(T,))[bytes], [b"a"]),
    (Share, Share(1, 3)),
]
