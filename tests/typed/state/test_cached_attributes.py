"""A cache on a state outlives a restore, so the class is refused."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import pytest
from django.utils import functional
from werkzeug import utils

from raftfast import State


class Lazy(functools.cached_property):
    pass


def traced(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda self: function(self))


CACHES = {
    "cached_property": functools.cached_property,
    "subclass": Lazy,
    "Django": functional.cached_property,
    "Werkzeug": utils.cached_property,
    "cache": functools.cache,
    "property over lru_cache": lambda function: property(functools.lru_cache(function)),
    "decorator over cache": lambda function: traced(functools.cache(function)),
}

HARMLESS = {
    "property": property,
    "decorator": traced,
    "static cache": lambda function: staticmethod(functools.cache(function)),
    "cache of the class": lambda function: classmethod(functools.cache(function)),
}


def book_with(decorate: Callable[..., Any]) -> Any:
    class Prices:
        @decorate
        def prices(self: Any) -> list[int]:
            return sorted(self.asks)

    class Book(Prices, State):
        asks: dict[int, str]

    return Book


@pytest.mark.parametrize("kind", CACHES)
def test_cache_that_can_read_fields_is_refused(kind: str) -> None:
    with pytest.raises(TypeError, match=r"Book\.prices is cached"):
        book_with(CACHES[kind])()


@pytest.mark.parametrize("kind", HARMLESS)
def test_other_attributes_are_accepted(kind: str) -> None:
    assert book_with(HARMLESS[kind])().asks == {}
