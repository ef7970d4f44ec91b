"""Each duration of a public call is a number of seconds or a `timedelta`."""

from __future__ import annotations

import math
from dataclasses import fields
from datetime import timedelta
from fractions import Fraction
from typing import Any

import pytest

from raftfast import Config, ConfigError
from raftfast.durations import checked_seconds


class Seconds(float):
    """A subclass of float, as numpy's is."""


@pytest.mark.parametrize("given", [90, 90.0, Seconds(90), Fraction(180, 2), timedelta(minutes=1.5)], ids=repr)
def test_a_duration_becomes_a_plain_float(given: Any) -> None:
    seconds = checked_seconds("ttl", given)
    assert (type(seconds), seconds) == (float, 90.0)


@pytest.mark.parametrize("given", ["5", None, math.nan, 10**400, 1j], ids=lambda given: type(given).__name__)
@pytest.mark.parametrize("options", [{}, {"allow_zero": True}, {"is_timeout": True}], ids=str)
def test_anything_else_is_refused_by_the_name_of_the_argument(given: Any, options: dict[str, bool]) -> None:
    with pytest.raises(ValueError, match=r"^pause must be .* number of seconds or timedelta, not "):
        checked_seconds("pause", given, **options)


@pytest.mark.parametrize(("given", "seconds"), [(-1, -1), (timedelta(seconds=-1), -1), (math.inf, math.inf)])
def test_only_a_timeout_may_be_negative_or_infinite(given: Any, seconds: float) -> None:
    assert checked_seconds("timeout", given, is_timeout=True) == seconds
    with pytest.raises(ValueError, match="must be 0 or a positive"):
        checked_seconds("delay", given, allow_zero=True)


def test_zero_must_be_allowed() -> None:
    assert checked_seconds("delay", timedelta(0), allow_zero=True) == 0
    with pytest.raises(ValueError, match="must be a positive"):
        checked_seconds("ttl", timedelta(0))


@pytest.mark.parametrize("field", fields(Config), ids=lambda field: field.name)
def test_a_setting_takes_a_timedelta_if_it_is_a_time(field: Any) -> None:
    given: Any = {field.name: timedelta(minutes=1)}
    if "float" in field.type and field.name != "rewrite_factor":
        assert getattr(Config(**given), field.name) == 60.0
    else:
        with pytest.raises(ConfigError, match=field.name):
            Config(**given)
