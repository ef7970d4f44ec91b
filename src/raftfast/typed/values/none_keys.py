"""Dicts whose keys an update widens from `str` to `str | None`.

Until the agreement, such a dict is stored as a JSON object, whose keys must be strings. So the key None is refused.
Releases up to 0.14 wrote it as in `{null:1}` and then cut the log, so snapshots may have that text. It is no JSON, and
only the reader of snapshots accepts it: a command with this text must fail on all members alike.
"""

import json
import re
from typing import Any
from uuid import uuid4

from .shapes import DictShape, OptionalShape, Refused, Shape, SizeBudget

_STRING_OR_NONE_KEY = re.compile(r'("[^"\\]*+(?:\\.[^"\\]*+)*+")|null(?=:)', re.DOTALL)


class DictWithNoneKey(dict[str | None, object]):
    """A parsed object with the key None. Shapes check the exact class, so only `WidenedDictShape` reads it."""


class NoneKeyRefused(Refused):
    """Raised for the key None. A union must not pass over a type for it, because 0.14 does not in the same replay."""


class TrialBudget(SizeBudget):
    """The budget of a text that only shows whether a value fits a type. Such a text may have the key None."""


class _KeyShape(OptionalShape):
    def write(self, value: Any, depth: int, budget: SizeBudget) -> str:
        if value is not None:
            return self.inner.write(value, depth, budget)
        if isinstance(budget, TrialBudget):
            return "null"
        raise NoneKeyRefused("has None as a key, which the cluster has not agreed on yet")


class WidenedDictShape(DictShape):
    """A dict whose keys may be None in this program, but are only `str` in the agreed one."""

    def __init__(self, key: OptionalShape, item: Shape) -> None:
        # Without `is_known`, the compiled twin leaves None to `write`.
        super().__init__(_KeyShape(key.inner, is_known=False), item, is_object=True)

    def read(self, stored: Any, depth: int) -> Any:
        return super().read(dict(stored) if type(stored) is DictWithNoneKey else stored, depth)


def read_with_none_keys(shape: Shape, data: bytes, depth: int, error: ValueError) -> Any:
    """Returns the value of a part of a snapshot, for which a codec has raised `error`.

    Raises `error` unless the text has the key `null`, and Unreadable if the shape does not allow None there.
    """
    text = data.decode("utf-8", "surrogatepass")
    stand_in = uuid4().hex  # no stored key has this text, whereas one may be "null"
    repaired = _STRING_OR_NONE_KEY.sub(lambda match: match[1] or f'"{stand_in}"', text)
    if repaired == text:
        raise error

    def restore_key(items: dict[str, object]) -> object:
        if stand_in not in items:
            return items
        return DictWithNoneKey((None if key == stand_in else key, item) for key, item in items.items())

    try:
        return shape.read(json.loads(repaired, object_hook=restore_key), depth)
    except KeyError, RecursionError:  # `Any` has no shape for that class, or the text is too deep for the parser
        raise error from None
