"""A `cached_property` that takes no lock."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, TypeVar

_T = TypeVar("_T")


class cached_property(functools.cached_property[_T]):
    """Works as its base class does from Python 3.12 on: two threads may both compute the value.

    Python 3.11 has one lock for all instances. A signal handler that interrupts its holder can't wait for the node.
    """

    if not TYPE_CHECKING:  # type checkers keep the overloads of the base class

        def __get__(self, instance: object, owner: type | None = None) -> object:
            return self if instance is None else instance.__dict__.setdefault(self.attrname, self.func(instance))
