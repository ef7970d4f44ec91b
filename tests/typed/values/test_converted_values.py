"""The compiled twin handles hooks, containers of `collections`, zones and the code of records as the shapes do."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Network
from types import ModuleType
from typing import Any, TypedDict
from zoneinfo import ZoneInfo

import pydantic
import pytest

import raftfast
from codec_cases import Branch, Point, Route, Spoiled, spoiled
from raftfast.typed.values import encoding, records, shapes
from raftfast.typed.values.builtin_types import HOOKS
from raftfast.typed.values.encoding import Form, Unreadable
from twins import IMPLEMENTATIONS, load_twin

BERLIN = datetime(2026, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))


class Private(pydantic.BaseModel):
    tags: list[str]
    _views: int = 0


@dataclass
class Priced:
    branch: Branch
    prices: dict[str, float]

    def __post_init__(self) -> None:
        self.total = sum(self.prices.values())


@pytest.fixture(params=IMPLEMENTATIONS)
def twin(request: pytest.FixtureRequest) -> ModuleType:
    return load_twin(request.param, "codec")


@pytest.fixture
def hooks() -> Iterator[None]:
    before = dict(HOOKS)
    yield
    HOOKS.clear()
    HOOKS.update(before)
    encoding._cached.cache_clear()


@pytest.mark.skipif(not raftfast.COMPILED, reason="the pure twin has only the shapes")
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Counter[str], Counter(a=1)),
        (OrderedDict[str, Point], OrderedDict(a=Point())),
        (deque[Point], deque([Point()], 2)),
        (timedelta, timedelta(-1, 2, 3)),
        (datetime, BERLIN),
        (IPv4Address, IPv4Address(1)),
        (IPv6Network, IPv6Network("::/8")),
        (pydantic.AnyUrl, pydantic.AnyUrl("https://example.com/")),
        (Route, Route([Point()])),
        (Private, Private(tags=["a"])),
        (Priced, Priced(Branch("a", [Branch("b")]), {"a": 1.5})),
    ],
    ids=str,
)
def test_usual_values_need_no_shape(hint: Any, value: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    form = Form(list[hint])
    text = form.encode([value] * 20)  # the first use of a zone looks it up
    for kind in (shapes.ConvertedShape, records.RecordShape, shapes.CollectionShape, shapes.DictShape):
        for name in ("write", "read", "keep"):
            monkeypatch.setattr(kind, name, None)
    assert form.encode([value] * 20) == text
    assert b"".join(form.pieces([value] * 20, size=len(text) // 4)) == text
    assert form.decode(text) == form.copy([value] * 20) == [value] * 20


@pytest.mark.usefixtures("hooks")
@pytest.mark.parametrize(
    ("encode", "decode", "reason"),
    [
        (lambda _: 1 // 0, complex, "raised ZeroDivisionError"),
        (lambda _: None, lambda _: 1j, "encodes it as None"),
        (str, lambda _: 2j, "decodes another value"),
        (str, str, "decodes another value"),
        (lambda value: value.imag, lambda imag: imag * 1j, "must be str, not float"),
    ],
)
def test_bad_hook_is_refused_with_its_path(twin: ModuleType, encode: Any, decode: Any, reason: str) -> None:
    raftfast.store_as(complex, str, encode, decode)
    form = Form(list[complex], twin=twin)
    for write in (form.write, form.copy, lambda value: list(form.pieces(value * 50, size=40))):
        with pytest.raises((TypeError, ValueError), match=rf"value\[0\] .*{reason}"):
            write([1j])


@pytest.mark.usefixtures("hooks")
def test_hook_may_store_a_value_that_differs_from_itself(twin: ModuleType) -> None:
    raftfast.store_as(complex, str, str, complex)
    assert Form(complex, twin=twin).write(complex("nan")) == '"(nan+0j)"'


@pytest.mark.usefixtures("hooks")
def test_hook_that_fails_gets_no_second_try_with_what_it_has_changed(twin: ModuleType) -> None:
    raftfast.store_as(complex, list[int], lambda _: [], lambda parts: complex(1 / parts.pop()))
    with pytest.raises(Unreadable, match="ZeroDivisionError"):
        Form(complex, twin=twin).decode("[1,0]")


@pytest.mark.usefixtures("hooks")
def test_snapshot_converts_each_of_many_records_once(twin: ModuleType) -> None:
    class Code(str):
        pass

    encoded = []
    raftfast.store_as(Code, str, lambda value: encoded.append(value) or str.__str__(value), Code)
    record = make_dataclass("Voucher", [("code", Code)])
    form = Form(list[record], twin=twin)
    vouchers = [record(Code(n)) for n in range(200)]
    encoded.clear()
    pieces = list(form.pieces(vouchers, size=1000))
    assert encoded == [each.code for each in vouchers]
    assert b"".join(pieces) == form.encode(vouchers)


def test_key_whose_hash_has_changed_is_written(twin: ModuleType) -> None:
    key = make_dataclass("Key", [("n", int)], namespace={"__hash__": lambda self: self.n})(0)
    counts = {key: 7}
    key.n = 1
    assert Form(dict[type(key), int], twin=twin).write(counts) == '[{"n":1},7]'


def test_code_of_a_record_changes_no_part_of_it(twin: ModuleType, caplog: pytest.LogCaptureFixture) -> None:
    records.warn_of_error.cache_clear()
    form = Form(list[Spoiled], twin=twin)
    values = [spoiled(deque([1], 1)), spoiled(None)]
    with caplog.at_level(logging.WARNING):
        assert form.decode(form.write(values)) == form.copy(values) == values
    assert ["Spoiled" in line and "AttributeError" in line for line in caplog.messages] == [True]


def test_derived_attribute_refers_to_the_object_in_the_field(twin: ModuleType) -> None:
    def take(self: Any) -> None:
        self.first = self.lines[0]
        self.lines.pop().append(2)

    kind = make_dataclass("Order", [("lines", list[list[int]])], namespace={"__post_init__": take})
    order = Form(kind, twin=twin).decode('{"lines":[[1]]}')
    assert order.lines == [[1]]
    assert order.first is order.lines[0]


def test_time_gets_the_zone_that_the_program_would_get(twin: ModuleType) -> None:
    form = Form(datetime, twin=twin)
    text = form.write(datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Kathmandu")))
    ZoneInfo.clear_cache(only_keys=["Asia/Kathmandu"])
    assert form.decode(text).tzinfo is ZoneInfo("Asia/Kathmandu")


def test_wrong_key_is_reported_before_a_long_text(twin: ModuleType) -> None:
    form = Form(TypedDict("Note", {"title": str, "text": str}), twin=twin)
    with pytest.raises(TypeError, match="has the key 'txet'"):
        form.write({"title": "a" * 200, "txet": ""}, limit=100)


@pytest.mark.medium
@pytest.mark.usefixtures("hooks")
@pytest.mark.parametrize(
    ("hint", "make", "part"),
    [
        (Counter[str], Counter, lambda each: each),
        (deque[list[int]], lambda: deque([[]]), lambda each: each[0]),
        (OrderedDict[int, list[int]], lambda: OrderedDict({0: []}), lambda each: each[0]),
        (bytearray, bytearray, lambda each: each),
    ],
    ids=["Counter", "deque", "OrderedDict", "bytearray"],
)
def test_large_field_keeps_a_shared_object(hint: Any, make: Any, part: Any) -> None:
    """The snapshot of a large field searches only the groups of items that a draft has doubted."""
    raftfast.store_as(bytearray, str, bytearray.hex, bytearray.fromhex)
    row = make_dataclass("Row", [("value", hint), ("padding", str, field(default="x" * 1000))])
    store = type("Store", (raftfast.State,), {"__annotations__": {"rows": list[row]}})
    state, restored = store(), store()
    state.rows.extend(row(make()) for _ in range(1000))
    first = state.rows[300].value
    state.rows[900].value = first if part(first) is first else first.copy()
    del first
    restored.restore(state.snapshot())
    assert part(restored.rows[300].value) is part(restored.rows[900].value)
