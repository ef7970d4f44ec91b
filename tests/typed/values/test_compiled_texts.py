"""The compiled twin converts the usual values by itself. Its texts are those of the standard library."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from raftfast.typed.values.encoding import Dialect, Form
from raftfast.typed.values.shapes import SizeBudget, parsed
from twins import IMPLEMENTATIONS, load_twin

FORMS = {
    level: [
        Form(list[tuple[UUID, datetime]], None, Dialect(level=level), load_twin(impl, "codec"))
        for impl in IMPLEMENTATIONS
    ]
    for level in (1, 3)
}
ZONES = [None, UTC, timezone(timedelta(0), "GMT"), timezone(timedelta(hours=-1)), ZoneInfo("UTC")]
ZONES += [timezone(timedelta(minutes=1439)), timezone(timedelta(microseconds=-1)), ZoneInfo("America/St_Johns")]


class Index:
    """Stands for an integer of numpy, which `UUID` keeps as it is."""

    def __index__(self) -> int:
        return 7

    def to_bytes(self, length: int) -> bytes:
        """Newer versions of `UUID` call this to make their text."""
        return (7).to_bytes(length)


@pytest.mark.medium
@settings(max_examples=100)
@given(st.uuids(), st.datetimes(timezones=st.sampled_from(ZONES)))
@example(UUID(int=0), datetime.min)
@example(UUID(int=(1 << 128) - 1), datetime.max.replace(tzinfo=UTC))
@example(UUID(int=1), datetime(999, 1, 2, 3, 4, 5, 6, UTC, fold=1))
def test_twins_write_the_same_texts(key: UUID, time: datetime) -> None:
    value = [(key, time)] * 3
    for forms in FORMS.values():
        wanted = forms[0].shape.write(value, 3, SizeBudget())
        for form in forms:
            assert form.write(value) == wanted
            assert b"".join(form.pieces(value, size=150)) == wanted.encode()
            assert repr(form.decode(wanted)) == repr(forms[0].shape.read(parsed(wanted), 3))


def test_uuid_with_another_kind_of_integer_is_written_in_a_snapshot() -> None:
    key = UUID(int=0)
    object.__setattr__(key, "int", Index())
    value: Any = [(key, datetime.min)] * 3
    for form in FORMS[3]:
        assert form.decode_pieces(form.pieces(value, size=150))[0][0] == UUID(int=7)


@pytest.mark.parametrize("impl", IMPLEMENTATIONS)
def test_numbers_of_each_length_have_the_usual_text(impl: str) -> None:
    form = Form(list[float], twin=load_twin(impl, "codec"))
    whole = [sign * (10**power + step) for power in range(21) for step in (-1, 0, 1) for sign in (1, -1)]
    numbers = [*whole, 2**63 - 1, -(2**63), *(each / divisor for each in whole for divisor in (1, 10, 100, 1000))]
    text = json.dumps(numbers, separators=(",", ":"))
    assert form.write(numbers) == text
    assert form.decode(text) == numbers


@pytest.mark.parametrize("impl", IMPLEMENTATIONS)
@pytest.mark.parametrize("odd", ["", "é", '"', "\\", "\n", "\x7f"])
def test_string_is_read_wherever_its_end_or_an_odd_character_is(impl: str, odd: str) -> None:
    form = Form(list[str], twin=load_twin(impl, "codec"))
    for before in range(18):
        for after in range(10):
            for following in ([], ["é"], ["plain text"]):
                value = ["a" * before + odd + "b" * after, *following]
                assert form.decode(json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()) == value
