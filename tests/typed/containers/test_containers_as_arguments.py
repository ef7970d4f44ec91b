"""The calls that take a mapping or many keys accept our own containers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftfast import LargeDict, Node, State, blocking, command

pytestmark = pytest.mark.medium

COUNTRIES = {"de": "Germany", "fr": "France"}  # a key of two characters can be unpacked like a pair

DICTS = ["dict", "blocking dict", "transaction", "large dict"]
COLLECTIONS = ["set", "blocking set", "queue", "blocking queue"]


class Atlas(State):
    countries: LargeDict[str, str]


class Rows(list[tuple[str, str]]):
    """Like the result of a query, it yields pairs, and its keys are the names of its columns."""

    def keys(self) -> list[str]:
        return ["code", "name"]


@pytest.fixture
def source(node: blocking.Node[None], kind: str, request: pytest.FixtureRequest) -> Iterator[Any]:
    """Yields a container with the countries. A set or a queue has only their keys."""
    name = f"source of {request.node.name}"
    made = {"dict": node.dict(name, str), "set": node.set(name, str), "queue": node.queue(name, str)}
    for key, value in COUNTRIES.items():
        made["dict"].set(key, value)
        made["set"].add(key)
        made["queue"].put(key)
    with made["dict"].transaction() as t:
        yield {
            **{f"blocking {name}": each for name, each in made.items()},
            **{name: each._inner for name, each in made.items()},
            "transaction": t,
            "large dict": Atlas(countries=COUNTRIES).countries,
            "rows": Rows(COUNTRIES.items()),
        }[kind]


@pytest.mark.parametrize("kind", [*DICTS, *COLLECTIONS])
def test_calls_for_many_keys_take_each_container(node: blocking.Node[None], kind: str, source: Any) -> None:
    target = node.dict(f"keys of {kind}", str)
    target.set_many({**COUNTRIES, "it": "Italy"})
    assert target.get_many(source) == COUNTRIES
    target.delete_many(source)
    assert target.keys() == ["it"]


@pytest.mark.parametrize("kind", [*DICTS, "rows"])
@pytest.mark.parametrize("is_blocking", [False, True])
def test_set_many_copies_each_dict(node: blocking.Node[None], kind: str, source: Any, is_blocking: bool) -> None:
    target = node.dict(f"copy of {kind}, {is_blocking}", str)
    if is_blocking:
        target.set_many(source)
    else:
        node._thread.run(target._inner.set_many(source))
    assert dict(target) == COUNTRIES


@pytest.mark.parametrize("kind", DICTS)
def test_update_copies_each_dict(node: blocking.Node[None], kind: str, source: Any) -> None:
    class Copy(Atlas):
        @command
        def fill(self) -> None:
            self.countries.update(source)

    state = Copy()
    Copy.fill(state)
    target = node.dict(f"update from {kind}", str)
    with target.transaction() as t:
        t.update(source)
    assert dict(target) == dict(state.countries) == COUNTRIES


async def test_set_many_copies_a_shared_dict_as_it_was_at_the_call(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        numbers = {str(number): number for number in range(2000)}
        source = node.dict("source", int)
        target = node.dict("target", int)
        await source.set_many(numbers)
        copying = asyncio.create_task(target.set_many(source))
        await asyncio.sleep(0)
        source._tables._rows.drop("dict:source", "1999")  # as if a command were applied between two steps
        await copying
        assert dict(target) == numbers
