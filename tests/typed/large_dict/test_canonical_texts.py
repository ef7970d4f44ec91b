"""A restore keeps a row only if the writer would give it again, and it keeps what the writer gives for usual values."""

from __future__ import annotations

import math
import pickle
import struct
import zoneinfo
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from random import Random
from typing import Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

import raftfast
from codec_cases import with_usual_floats
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.values import codec, codec_py
from raftfast.typed.values.builtin_types import KEPT_ZONES
from raftfast.typed.values.encoding import MAX_STORED_DEPTH, Form, Unreadable, form_of

pytestmark = [pytest.mark.medium, pytest.mark.skipif(not raftfast.COMPILED, reason="the pure twin keeps no text")]
with_seeds = settings(max_examples=3, phases=[Phase.generate])

Status = Enum("Status", ["OPEN", "OPENED", "GRÜN"])


@dataclass(slots=True)
class Line:
    count: int | None
    flags: tuple[bool, ...] = ()


class Spot(NamedTuple):
    name: str


class Model(pydantic.BaseModel):
    total: Decimal
    note: str = ""


def some_text(chance: Random) -> str:
    return "".join(chance.choices('ab,:]}/"\\\n\t\x7fé😀\ud800', k=chance.randrange(20)))


def some_int(chance: Random) -> int:
    return chance.choice([1, -1]) * chance.getrandbits(chance.randrange(128))


def some_float(chance: Random) -> float:
    number = chance.choice([1, -1]) * 10 ** chance.choice([chance.uniform(-7, 18), chance.uniform(-307, 307)])
    return chance.choice(
        [number, round(number, 2), float(f"{number:.2g}"), int(number) % 10**30, 1.8e9 + chance.random()]
    )


def some_datetime(chance: Random) -> datetime:
    if chance.random() < 0.3:
        moment = datetime(1980, 1, 1) + timedelta(days=chance.uniform(0, 30_000))
        zone = ZoneInfo(chance.choice(["Europe/Berlin", "America/St_Johns", "UTC"]))
        return moment.replace(tzinfo=zone, fold=chance.randrange(2))
    zone = chance.choice([None, UTC, timezone(timedelta(minutes=chance.randrange(-1439, 1440)))])
    moment = datetime.min + chance.random() * (datetime.max - datetime.min)
    return moment.replace(tzinfo=zone, microsecond=chance.choice([0, 1, moment.microsecond]))


USUAL: dict[Any, Callable[[Random], object]] = {
    str: some_text,
    int: some_int,
    float: some_float,
    bool: lambda chance: chance.random() < 0.5,
    bytes: lambda chance: chance.randbytes(chance.randrange(60)),
    IPv4Address: lambda chance: IPv4Address(chance.getrandbits(chance.randrange(33))),
    Decimal: lambda chance: Decimal(f"{some_int(chance)}E-{chance.randrange(6)}"),
    date: lambda chance: some_datetime(chance).date(),
    datetime: some_datetime,
    UUID: lambda chance: UUID(int=chance.getrandbits(128)),
    Status: lambda chance: chance.choice(list(Status)),
    Literal[1, 10, "a", None]: lambda chance: chance.choice([1, 10, "a", None]),
    tuple[int, str]: lambda chance: (some_int(chance), some_text(chance)),
    list[Line]: lambda chance: [Line(None, (True, False)), Line(some_int(chance))][: chance.randrange(3)],
    set[int]: lambda chance: {some_int(chance) for _ in range(chance.randrange(5))},
    frozenset[str]: lambda chance: frozenset(some_text(chance)[:3] for _ in range(chance.randrange(5))),
    set[Status]: lambda chance: set(chance.sample(list(Status), chance.randrange(4))),
    set[UUID]: lambda chance: {UUID(int=chance.getrandbits(128)) for _ in range(chance.randrange(3))},
    set[date]: lambda chance: {some_datetime(chance).date() for _ in range(chance.randrange(3))},
    Spot: lambda chance: Spot(some_text(chance)),
    dict[str, int]: lambda chance: {some_text(chance): 1 for _ in range(chance.randrange(5))},
    dict[int, bool]: lambda chance: dict.fromkeys(chance.sample(range(200), chance.randrange(33)), True),
    Any: lambda chance: {"a": [None, True, some_float(chance), {}], some_text(chance): some_text(chance)},
    timedelta: lambda chance: timedelta(microseconds=some_int(chance) % 10**19 * chance.choice([1, -1])),
    Counter[str]: lambda chance: Counter(some_text(chance)),
    OrderedDict[int, str]: lambda chance: OrderedDict.fromkeys(chance.sample(range(99), chance.randrange(4)), "a"),
    deque[int]: lambda chance: deque(range(chance.randrange(12)), chance.choice([None, 0, 3, 10, 10**8])),
    Model: lambda chance: Model(total=some_int(chance)),
}

EDGES: dict[Any, list[str]] = {
    int: ["-10", "0"],
    float: [
        *("-0.0", "0.00011", "10.105", "9999999.99999999", "900719925474099.9", "1798761600.1234567"),
        *("1e-05", "1.5e+16", "9e+307", "1.2345678901234e-307"),
    ],
    bytes: ['""', '"AA=="', '"+/8="', '"azAZ09+/"'],
    IPv4Address: ['"0.10.255.199"', '"25.250.1.0"'],
    str: ['"a\\n\\"é"', '"\\u0001"', '"1234567\\\\"'],
    Decimal: ['"-10.000001"', '"0.000001"', '"0.00000"', '"10"'],
    date: ['"2000-02-29"', '"2024-02-29"', '"0001-10-31"', '"2023-01-31"'],
    datetime: [
        '"2023-02-28T20:50:50.000010+00:00"',
        '"2000-10-10T20:00:00-20:50"',
        '"2026-03-29T02:30:00+01:00[Europe/Berlin]"',  # the clocks skip this time
        '"2026-10-25T02:30:00+01:00[Europe/Berlin][fold=1]"',
        '"2026-01-01T00:00:00.000100+00:00[UTC]"',
    ],
    timedelta: ["0", "-9999999999999999999", "86399999999999999999"],
    deque[int]: ["[null,[1]]", "[2,[1,2]]", "[0,[]]", "[999999999,[]]"],
    Counter[str]: ['{"1":0,"2":-1}'],
    OrderedDict[int, int]: ["[2,1,1,2]"],
    set[int]: ["[-1,1,10,2]"],
    set[str]: ['["","a!","a","ab"]'],
    set[float]: ["[1,1.5]", "[1,1.0]"],
    UUID: [f'"{UUID(int=7**45)}"'],
    Literal[1, 10, "a", None]: ["10", '"a"', "null"],
    tuple[int, bool]: ["[1,true]"],
    list[Line]: ['[{"count":null,"flags":[true]},{"count":1,"flags":[]}]'],
    dict[str, int]: ['{"1":1,"12":2,"2":3}'],
    dict[int, int]: ["[1,1,12,2,2,3]"],
    dict[float, int]: ["[1,1,1.5,2]"],
    Any: ['{"1":[null,1.5],"2":{}}'],
}
CHANGES = [b"", b"00", *(bytes([byte]) for byte in b'0123456789-+.eAfgZ/:`"\\,[]{}? \0\xff')]


def is_kept(hint: Any, text: bytes, depth: int = MAX_STORED_DEPTH) -> bool:
    data = b"1,%b]" % text
    return form_of(dict[int, hint]).codec.canonical_rows(data, 0, len(data), depth)[1] == len(data) - 1


def written_again(form: Form, text: bytes) -> bytes | None:
    """Returns None if the form refuses the text."""
    try:
        return with_usual_floats(form.encode(form.decode_pieces([text])))
    except ValueError, Unreadable:
        return None


@pytest.mark.parametrize("hint", USUAL, ids=str)
@with_seeds
@given(seed=st.integers())
def test_check_and_writer_agree(hint: Any, seed: int) -> None:
    chance = Random(seed)
    pure = Form(hint, twin=codec_py)
    for _ in range(200):
        value = USUAL[hint](chance)
        text = pure.encode(value)
        assert form_of(hint).encode(value) == text
        assert is_kept(hint, text)
        assert pure.encode(form_of(hint).decode(text)) == text
        at = chance.randrange(len(text))
        changed = text[:at] + chance.choice(CHANGES) + text[at + chance.randrange(2) :]
        assert codec.without_offsets(changed) == codec_py.without_offsets(changed)
        if is_kept(hint, changed):
            assert written_again(pure, changed) == with_usual_floats(changed)


@pytest.mark.parametrize("hint", EDGES, ids=str)
def test_each_text_near_an_edge_is_restored_or_refused_as_in_a_dict(hint: Any) -> None:
    places = [(str, hint, b'{"a":%b}')]
    if hint in (int, float, UUID):
        places.append((hint, int, b"[%b,1]"))
    if hint is str:
        places.append((str, int, b'{"a":1,%b:2,"a\\n":3}'))
    for key, value, outline in places:
        plain = Form(dict[key, value], twin=codec_py)
        large = LargeForm(raftfast.LargeDict[key, value])
        for text in (outline % each.encode() for each in EDGES[hint]):
            for at in range(len(text)):
                for near in (text[:at] + change + text[end:] for change in CHANGES for end in (at, at + 1)):
                    assert written_again(large, near) == written_again(plain, near), near


@with_seeds
@given(st.integers())
def test_float_of_up_to_15_digits_is_kept_only_as_its_repr(seed: int) -> None:
    chance = Random(seed)
    for _ in range(5000):
        power = chance.choice([2.0 ** chance.randrange(-20, 60), 10.0 ** chance.randrange(-323, 309)])
        number = chance.choice([power + chance.randrange(9) * math.ulp(power), 10 ** chance.uniform(-7, 18)])
        for digits in (1, 2, 14, 15):
            for text in (f"{number:.{digits}g}", f"{number:.{digits - 1}e}"):
                if not text.isdigit() and is_kept(float, text.encode()):
                    assert repr(float(text)) == text


@pytest.mark.parametrize("size", [40, 41, 5000])
def test_restore_reads_only_the_pieces_with_other_texts(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    form = LargeForm(raftfast.LargeDict[int, Decimal])
    text = form_of(dict[int, Decimal]).encode({number: Decimal(number) for number in range(2000)})
    translated = []
    translate = codec_py.Codec.rows
    monkeypatch.setattr(codec_py.Codec, "rows", lambda *args, other: translated.append(1) or translate(*args, other))
    form.codec = codec_py.Codec(form.shape)
    restored = form.decode_pieces([text.replace(b'"700"', b'"+700"')], size)
    assert form.encode(restored) == text
    assert len(translated) == 1


def test_time_is_kept_only_with_the_offset_that_its_zone_has_here() -> None:
    text = form_of(datetime).encode(datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Berlin")))
    assert is_kept(datetime, text)
    assert not is_kept(datetime, text.replace(b"+02:00", b"+01:00"))
    assert not is_kept(datetime, text.replace(b"Berlin", b"Bonn"))


@pytest.mark.parametrize("wrong", [0, 63, 64, 150, 599])
def test_rows_are_kept_up_to_the_first_wrong_offset(wrong: int) -> None:
    """Most rows are checked without the GIL, and their zones afterwards. There are more zones than slots for them."""
    zones = [ZoneInfo(name) for name in sorted(zoneinfo.available_timezones())]
    form = form_of(dict[str, list[datetime]])
    times = [datetime(2026, 1, 1, tzinfo=zones[at % len(zones)]) for at in range(600)]
    rows = [form.encode({f"{at}": [times[0], time]})[1:-1] for at, time in enumerate(times)]
    KEPT_ZONES.clear()

    def kept_bytes() -> int:
        text = b",".join([*rows, b""])
        return form.codec.canonical_rows(text, 0, len(text), MAX_STORED_DEPTH)[1]

    assert kept_bytes() == len(b",".join(rows))
    at = rows[wrong].rindex(b"[") - 1
    rows[wrong] = rows[wrong][:at] + b"1" + rows[wrong][at + 1 :]
    assert kept_bytes() == len(b",".join(rows[:wrong]))


def test_zone_may_change_twice_within_a_minute(tmp_path: Path) -> None:
    noon = datetime(2026, 1, 1, 12)
    begins = int(noon.replace(tzinfo=UTC).timestamp())
    counts = struct.pack(">6l", 0, 0, 0, 2, 2, 4)
    changes = struct.pack(">2l2B", begins + 10, begins + 20, 1, 0)
    (tmp_path / "Blink").write_bytes(
        b"TZif" + bytes(16) + counts + changes + struct.pack(">lBBlBB4s", 0, 0, 0, 60, 0, 0, b"BLT")
    )
    zoneinfo.reset_tzpath([tmp_path])
    try:
        times = [(noon + timedelta(seconds=at)).replace(tzinfo=ZoneInfo("Blink")) for at in range(120)]
        texts = [form_of(datetime).encode(time) for time in times]
        assert sum(b"+00:01" in text for text in texts) == 10
        assert all(is_kept(datetime, text) for text in texts)
        assert [is_kept(datetime, text.replace(b"+00:01", b"+00:00")) for text in texts] == [
            b"+00:01" not in text for text in texts
        ]
    finally:
        zoneinfo.reset_tzpath()
        KEPT_ZONES.pop("Blink", None)


@with_seeds
@given(st.integers())
def test_twins_remove_the_same_offsets(seed: int) -> None:
    chance = Random(seed)
    parts = [
        b"+",
        b"-",
        b"01:00",
        b"1",
        b":",
        b".",
        b"[",
        b"]",
        b'"',
        b"a/B_",
        b"[fold=1]",
        b"-02:30",
        b'[a]"',
        b"\xe9",
    ]
    for _ in range(3000):
        text = b"".join(chance.choices(parts, k=chance.choice([3, 8, 300 * (chance.random() < 0.1)])))
        assert codec.without_offsets(text) == codec_py.without_offsets(text)


def test_too_deep_text_is_not_kept() -> None:
    assert [is_kept(Any, b'[{"a":[]}]', depth) for depth in (3, 4)] == [False, True]


def test_setter_inside_a_dict_can_refuse_a_row() -> None:
    @dataclass
    class Account:
        debt: int

    def refuse(account: Account, debt: int) -> None:
        raise ValueError("too much debt")

    Account.debt = property(lambda account: 0, refuse)
    form = LargeForm(raftfast.LargeDict[int, dict[str, Account]])
    with pytest.raises(ValueError, match="too much debt"):
        form.decode_pieces([b'[1,{"a":{"debt":1}}]'])


def test_uuid_has_all_that_its_constructor_gives() -> None:
    wanted = UUID(int=7**45)
    found = form_of(UUID).decode(f'"{wanted}"')
    assert object.__getstate__(found) == object.__getstate__(wanted)
    assert pickle.dumps(found) == pickle.dumps(wanted)
