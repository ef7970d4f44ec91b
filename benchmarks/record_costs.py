"""Measures the CPU time of each kind of record, as a multiple of a plain dataclass. Prints a Markdown table.

    python benchmarks/record_costs.py [--rounds 15]

"CPU time by type" in docs/reference/sizes.md has the table, and explains its columns. No node runs.

Each time is divided by that of the plain dataclass just before it, so the machine's speed may change during a run.
A figure is the median of the rounds. The garbage collector is off, because its cost depends on the size of the state.
"""

# No postponed annotations: the `State` in this file is made for each kind of record.

import argparse
import dataclasses
import gc
import operator
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import partial
from ipaddress import IPv4Address
from statistics import median
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

import raftfast
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.values.encoding import form_of
from services import markdown
from workers.large_state_process import batches
from workers.service_process import user

FIELDS = {name: type(value) for name, value in vars(user(0)[1]).items()}
TAGS = ("card", "cash", "transfer")
PIECE_BYTES = 1 << 15

Define = Callable[[str, dict[str, Any]], type]
"""Takes a name and the hints of the fields, and returns a class of records."""
Job = Callable[[], object]


class Kind(NamedTuple):
    hint: Any
    make: Callable[[int], object]
    earlier: Kind | None = None
    """The kind as an earlier release had it. That release has written what this one reads."""


def as_dataclass(name: str, fields: dict[str, Any], **methods: object) -> type:
    return dataclasses.make_dataclass(name, fields.items(), namespace=methods)


def as_model(name: str, fields: dict[str, Any], base: type = pydantic.BaseModel) -> type:
    return pydantic.create_model(name, __base__=base, **{key: (hint, ...) for key, hint in fields.items()})


def as_attrs(name: str, fields: dict[str, Any]) -> type:
    return attrs.make_class(name, {key: attrs.field(type=hint) for key, hint in fields.items()})


class OpenModel(pydantic.BaseModel, extra="allow"):
    pass


class PrivateModel(pydantic.BaseModel):
    _views: int = 0


def one_class(define: Define) -> Kind:
    record = define("Record", FIELDS)
    return Kind(record, lambda n: record(**vars(user(n)[1])))


def union(define: Define) -> Kind:
    card, cash, transfer = classes = [define(tag.title(), {"type": Literal[tag]} | FIELDS) for tag in TAGS]
    hint = Annotated[card | cash | transfer, pydantic.Discriminator("type")]
    return Kind(hint, lambda n: classes[n % 3](type=TAGS[n % 3], **vars(user(n)[1])))


def reordered_union() -> Kind:
    reordered = union(lambda name, fields: as_dataclass(name, dict(reversed(fields.items()))))
    return reordered._replace(earlier=union(as_dataclass))


def with_field(hint: Any, make: Callable[[int], object]) -> Kind:
    record = as_dataclass("Record", FIELDS | {"more": hint})
    return Kind(record, lambda n: record(**vars(user(n)[1]), more=make(n)))


class Share(Fraction):
    """A type of its own, because `store_as` holds for the whole process."""


raftfast.store_as(Share, str, encode=str, decode=Share)

KINDS = {
    "attrs class": one_class(as_attrs),
    "`NamedTuple`": one_class(lambda name, fields: NamedTuple(name, fields.items())),
    "`TypedDict`": one_class(TypedDict),
    "`msgspec.Struct`": one_class(lambda name, fields: msgspec.defstruct(name, fields.items())),
    "pydantic model": one_class(as_model),
    'pydantic model with `extra="allow"`': one_class(partial(as_model, base=OpenModel)),
    "pydantic model with a private attribute": one_class(partial(as_model, base=PrivateModel)),
    "dataclass with `__post_init__`": one_class(partial(as_dataclass, __post_init__=lambda self: None)),
    "union of dataclasses": union(as_dataclass),
    "union of `TypedDict`s": union(TypedDict),
    "union of pydantic models": union(as_model),
    "union of dataclasses, stored with another order of fields": reordered_union(),
    "+ union of `int` and `str`": with_field(int | str, lambda n: n if n % 2 else f"id{n}"),
    "+ `list[str]`": with_field(list[str], lambda n: ["new", "paid"]),
    "+ `Sequence[str]`": with_field(Sequence[str], lambda n: ["new", "paid"]),
    "+ `dict[str, Any]`": with_field(dict[str, Any], lambda n: {"a": n, "b": "x"}),
    "+ `set[str]`": with_field(set[str], lambda n: {"new", "paid"}),
    "+ `Counter[str]`": with_field(Counter[str], lambda n: Counter(a=n, b=2)),
    "+ `OrderedDict[str, int]`": with_field(OrderedDict[str, int], lambda n: OrderedDict(a=n, b=2)),
    "+ `deque[int]`": with_field(deque[int], lambda n: deque([n, 2])),
    "+ `UUID`": with_field(UUID, lambda n: UUID(int=n << 100)),
    "+ `Decimal`": with_field(Decimal, lambda n: Decimal(n) / 100),
    "+ `datetime` in UTC": with_field(datetime, lambda n: datetime.fromtimestamp(1.7e9 + n, UTC)),
    "+ `datetime` with a `ZoneInfo`": with_field(
        datetime, lambda n: datetime.fromtimestamp(1.7e9 + n, ZoneInfo("Europe/Berlin"))
    ),
    "+ `timedelta`": with_field(timedelta, lambda n: timedelta(seconds=n)),
    "+ URL": with_field(pydantic.AnyUrl, lambda n: pydantic.AnyUrl(f"https://example.com/{n}")),
    "+ IP address": with_field(IPv4Address, IPv4Address),
    "+ a fraction, with `store_as`": with_field(Share, lambda n: Share(n, 7)),
}


CONVERTED = {"+ URL": True, "+ IP address": False, "+ a fraction, with `store_as`": True}
"""The rows whose field is stored as its `str`, each with whether raftfast reads that again to check it."""


def conversions_for(kind: Kind, count: int, *, is_checked: bool) -> list[Job]:
    """Returns for each column the calls of the field's own type that it needs, without raftfast."""
    values = [vars(kind.make(n))["more"] for n in range(count)]
    parse, texts = type(values[0]), list(map(str, values))

    def read() -> list[object]:
        return list(map(parse, texts))

    def write() -> list[object]:
        return list(
            map(operator.eq, map(parse, map(str, values)), values, strict=False) if is_checked else map(str, values)
        )

    return [write, read, write, read, read, lambda: (read(), write())]


def store_for(kind: Kind) -> type[raftfast.State]:
    class Store(raftfast.State):
        @raftfast.command
        def put(self, records: list[kind.hint]) -> None:
            pass

    return Store


def jobs_for(kind: Kind, count: int) -> dict[str, Job]:
    """Returns a job for each column, which handles `count` records. Raises RuntimeError if a restore changes them."""
    writer = kind.earlier or kind
    written = {user(n)[0]: writer.make(n) for n in range(count)}
    commands = list(map(store_for(writer).put.encode, batches(list(written.values()), 100)))
    pieces = list(form_of(dict[str, writer.hint]).pieces(written, size=PIECE_BYTES))

    records = {user(n)[0]: kind.make(n) for n in range(count)}
    lists = list(batches(list(records.values()), 100))
    store = store_for(kind)()
    field = form_of(dict[str, kind.hint])
    large_field = LargeForm(raftfast.LargeDict[str, kind.hint])
    large_dict = large_field.decode_pieces(pieces, PIECE_BYTES)
    if not records == field.decode_pieces(pieces, PIECE_BYTES) == dict(large_dict):
        raise RuntimeError(f"a restore has changed the records of {kind.hint}")
    return {
        "encode": lambda: list(map(type(store).put.encode, lists)),
        "decode": lambda: [store.apply(1, command) for command in commands],
        "`dict`: pause": lambda: list(field.parts(records, size=PIECE_BYTES)),
        "`dict`: restore": lambda: field.decode_pieces(pieces, PIECE_BYTES),
        "`LargeDict`: lookup": lambda: [large_dict[key] for key in records],
        "`LargeDict`: restore": lambda: large_field.decode_pieces(pieces, PIECE_BYTES),
    }


def cpu_seconds(job: Job) -> float:
    """Returns the better of two runs, because the first one may find the caches cold."""
    times = []
    for _ in range(2):
        began = time.thread_time()
        result = job()
        times.append(time.thread_time() - began)
        del result  # freeing the records is not timed
    return min(times)


def table(rounds: int, count: int = 1000) -> Iterator[list[str]]:
    plain = jobs_for(one_class(as_dataclass), count)
    plain_times: dict[str, list[float]] = {column: [] for column in plain}

    def multiple(column: str, job: Job) -> str:
        pairs = [(cpu_seconds(plain[column]), cpu_seconds(job)) for _ in range(rounds)]
        plain_times[column] += [base for base, _ in pairs]
        gc.collect(0)
        ratio = median(own / base for base, own in pairs)
        return f"{ratio:.{0 if ratio >= 9.95 else 1}f}"

    rows = []
    for title, kind in KINDS.items():
        rows.append([title, *(multiple(*item) for item in jobs_for(kind, count).items())])
        if title in CONVERTED:
            jobs = conversions_for(kind, count, is_checked=CONVERTED[title])
            rows.append(["of that, its own conversion", *map(multiple, plain, jobs, strict=False)])
    yield ["record", *plain]
    yield ["**plain dataclass**", *(f"{1e6 * median(times) / count:.2f} µs" for times in plain_times.values())]
    yield from rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15, help="how often each figure is measured (15)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    gc.disable()
    print(markdown(table(options.rounds)), end="")


if __name__ == "__main__":
    main()
