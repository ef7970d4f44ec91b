"""A cache on a state outlives a restore, so the log names it."""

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
    "client of a cache": lambda _: type("RedisCache", (), {})(),
}


def book_with(decorate: Callable[..., Any]) -> Any:
    class Prices:
        @decorate
        def prices(self: Any) -> list[int]:
            return sorted(self.asks)

    class Book(Prices, State):
        asks: dict[int, str]

    return Book


@pytest.mark.parametrize("kind", CACHES | HARMLESS)
def test_only_a_cache_that_can_read_fields_is_logged_once(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    book = book_with((CACHES | HARMLESS)[kind])
    book().restore(book().snapshot())
    assert caplog.text.count("Book.prices is cached") == (kind in CACHES)


def test_restore_keeps_the_cached_object_because_it_may_hold_listeners() -> None:
    book = book_with(functools.cached_property)()
    before = book.prices
    book.restore(list(book.snapshot()))
    assert book.prices is before
