"""Types of flags that accept values as people type them: times and sizes with units, and lists."""

import logging
from collections.abc import Callable
from typing import Any

import click

from raftfast.spelling import parse_duration, parse_list, parse_size

_log = logging.getLogger("raftfast.cli")


class _Quantity(click.ParamType):  # type: ignore[type-arg, unused-ignore]  # older versions are not generic
    """A number from `minimum` to `maximum`. A bare number and the result are in `unit`."""

    parse: Callable[[str, str], float]
    example: str

    def __init__(self, unit: str, minimum: float, maximum: float) -> None:
        self._unit = unit
        self._minimum = minimum
        self._maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number = self.parse(str(value), self._unit.lower())
        except ValueError:
            self.fail(f"{value!r} is not a {self.name} such as {self.example}", param, ctx)
        if not self._minimum <= number <= self._maximum:
            self.fail(f"{value} is not from {self._minimum} to {self._maximum} {self._unit}", param, ctx)
        return number


class Duration(_Quantity):
    """A time, with or without a unit."""

    name = "time"
    example = "1.5s or 1500ms"
    parse = staticmethod(parse_duration)


class Size(_Quantity):
    """A size, with or without a unit."""

    name = "size"
    example = "64MiB"
    parse = staticmethod(parse_size)


def join_lists(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the entries of a flag with `multiple=True` whose values are lists. Use it as the flag's `callback`."""
    if "" in values:  # probably a shell variable that is not set
        _log.warning("%s is empty, so it has no effect", param.opts[0])
    entries: list[str] = []
    for text in filter(None, values):
        try:
            entries += [entry for entry in parse_list(text) if entry not in entries]
        except ValueError:
            raise click.BadParameter(f"{text!r} has no entry") from None
    return tuple(entries)
