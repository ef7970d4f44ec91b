"""The shape of a key that a `TypedDict` inherits from a generic one, as in `class DateReply(Reply[date])`.

Raftfast 0.3 takes such a key for `Any`. So its tree is that of `Any`, and JSON values keep their form. Any other value
is written by its real type, inside an object that marks it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from .fitting import read_fitted
from .shapes import ConvertedShape, JsonShape, Refused, Shape, SizeBudget, parsed

_MARK = "$inherited"


def _is_marked(stored: Any) -> bool:
    return type(stored) is dict and stored.keys() == {_MARK}


class InheritedShape(ConvertedShape):
    """A JSON value, or a value of the type that `build` describes."""

    def __init__(self, json: JsonShape, build: Callable[[], Shape], depth: int) -> None:
        """Calls `build` only for a value that is no JSON, because the real type need not be supported."""
        super().__init__(json.name, "inherited", object, json, self.converted, self._read_marked)
        self._real = cache(build)
        self._depth = depth

    def converted(self, value: Any) -> Any:
        if not _is_marked(value) and self._is_json(value):
            return value
        try:
            real = self._real()
        except TypeError as error:
            raise Refused(f"can't be stored: {error}") from None
        return {_MARK: parsed(real.write(value, self._depth, SizeBudget()))}

    def _is_json(self, value: Any) -> bool:
        try:
            self.inner.write(value, self._depth, SizeBudget())
        except Refused:
            return False
        return True

    def _read_marked(self, stored: Any) -> Any:
        return read_fitted(self._real(), stored[_MARK], self._depth) if _is_marked(stored) else stored
