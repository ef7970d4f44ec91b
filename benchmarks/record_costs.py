"""Measures the CPU time of each kind of record, as a multiple of a plain dataclass. Prints a Markdown table.

    python benchmarks/record_costs.py [--rounds 15] [--only 'datetime|invoice']

"CPU time by type" in docs/reference/sizes.md has the table, and explains its columns. No node runs.

Each time is divided by that of the plain dataclass just before it, so the machine's speed may change during a run.
A figure is the median of the rounds. The garbage collector is off, because its cost depends on the size of the state.
"""

# No postponed annotations: the `State` in this file is made for each kind of record.

import argparse
import dataclasses
import gc
import hashlib
import operator
import re
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from ipaddress import IPv4Address
from statistics import median
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

import attrs
import msgspec
import pydantic

import raftfast
from bookings import Booking, booking
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.values.encoding import form_of
from services import markdown
from workers.large_state_process import batches
from workers.service_process import user

FIELDS = {name: type(value) for name, value in vars(user(0)[1]).items()}
TAGS = ("card", "cash", "transfer")
PIECE_BYTES = 1 << 15
ZONES = [ZoneInfo(name) for name in sorted(available_timezones())[::4][:150]]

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


class Currency(Enum):
    EUR = "EUR"
    USD = "USD"


class Money(pydantic.BaseModel, frozen=True):
    amount: Decimal
    currency: Currency = Currency.EUR


class InvoiceLine(pydantic.BaseModel):
    article: str
    count: int = 1
    price: Money


class Invoice(pydantic.BaseModel):
    customer: UUID
    due: date
    lines: list[InvoiceLine]
    total: Money
    note: str | None = None


def invoice(n: int) -> Invoice:
    prices = [Money(amount=Decimal(n + each) / 100) for each in range(3)]
    return Invoice(
        customer=UUID(int=n << 100),
        due=date(2026, 1, 1) + timedelta(n % 365),
        lines=[InvoiceLine(article=f"A-{n + at}", count=1, price=price) for at, price in enumerate(prices)],
        total=Money(amount=sum(price.amount for price in prices), currency=Currency.EUR),
    )


def scattered_time(n: int) -> datetime:
    """Returns times of 60 years in many zones."""
    return datetime.fromtimestamp(2e8 + n * 2_654_435_761 % 1_900_000_000, ZONES[n % len(ZONES)])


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
    "a booking": Kind(Booking, lambda n: booking(n, Booking)[1]),
    "an invoice": Kind(Invoice, invoice),
    "+ `str` of 44 letters": with_field(str, lambda n: f"{n:a>44}"),
    "+ 32 `bytes`": with_field(bytes, lambda n: hashlib.sha256(b"%d" % n).digest()),
    "+ `float` below 0.0001": with_field(float, lambda n: 1e-5 / (n + 3)),
    "+ enum": with_field(Currency, lambda n: Currency.USD if n % 2 else Currency.EUR),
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
    "+ `datetime` in 150 zones and 60 years": with_field(datetime, scattered_time),
    "+ `timedelta`": with_field(timedelta, lambda n: timedelta(seconds=n)),
    "+ URL": with_field(pydantic.AnyUrl, lambda n: pydantic.AnyUrl(f"https://example.com/{n}")),
    "+ `IPv4Address`": with_field(IPv4Address, IPv4Address),
    "+ a fraction, with `store_as`": with_field(Share, lambda n: Share(n, 7)),
}


CONVERTED = {"+ URL": True, "+ `IPv4Address`": False, "+ a fraction, with `store_as`": True}
"""The rows whose field is stored as its `str`, each with whether raftfast reads that again to check it."""


def conversions_for(kind: Kind, count: int, *, is_checked: bool) -> list[Job]:
    """Returns for the first columns the calls of the field's own type that they need, without raftfast."""
    values = [vars(kind.make(n))["more"] for n in range(count)]
    parse, texts = type(values[0]), list(map(str, values))

    def read() -> list[object]:
        return list(map(parse, texts))

    def write() -> list[object]:
        return list(
            map(operator.eq, map(parse, map(str, values)), values, strict=False) if is_checked else map(str, values)
        )

    return [write, read, write, read, read, *[lambda: (read(), write())] * is_checked]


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
    pieces = list(form_of(dict[str, writer.hint]).short().pieces(written, size=PIECE_BYTES))

    records = {user(n)[0]: kind.make(n) for n in range(count)}
    lists = list(batches(list(records.values()), 100))
    store = store_for(kind)()
    field = form_of(dict[str, kind.hint]).short()
    large_field = LargeForm(raftfast.LargeDict[str, kind.hint]).short()
    large_dict = large_field.decode_pieces(pieces, PIECE_BYTES)
    if not records == field.decode_pieces(pieces, PIECE_BYTES) == dict(large_dict):
        raise RuntimeError(f"a restore has changed the records of {kind.hint}")

    def digest() -> list[bytes]:
        large_dict._pages.sums.clear()  # as if each page had changed
        return list(large_field.summed(large_dict, iter(()), set(), is_loose=False))

    return {
        "encode": lambda: list(map(type(store).put.encode, lists)),
        "decode": lambda: [store.apply(1, command) for command in commands],
        "`dict`: pause": lambda: list(field.parts(records, size=PIECE_BYTES)),
        "`dict`: restore": lambda: field.decode_pieces(pieces, PIECE_BYTES),
        "`LargeDict`: lookup": lambda: [large_dict[key] for key in records],
        "`LargeDict`: restore": lambda: large_field.decode_pieces(pieces, PIECE_BYTES),
        "`LargeDict`: digest": digest,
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


def table(rounds: int, count: int = 1000, only: str = "") -> Iterator[list[str]]:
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
        if not re.search(only, title):
            continue
        rows.append([title, *(multiple(*item) for item in jobs_for(kind, count).items())])
        if title in CONVERTED:
            jobs = conversions_for(kind, count, is_checked=CONVERTED[title])
            cells = list(map(multiple, plain, jobs, strict=False))
            rows.append(["of that, its own conversion", *cells, *[""] * (len(plain) - len(cells))])
    yield ["record", *plain]
    yield ["**plain dataclass**", *(f"{1e6 * median(times) / count:.2f} µs" for times in plain_times.values())]
    yield from rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15, help="how often each figure is measured (15)")
    parser.add_argument("--only", default="", help="a regular expression for the titles of the rows")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    gc.disable()
    print(markdown(table(options.rounds, only=options.only)), end="")


if __name__ == "__main__":
    main()
