"""A shared dict that is large enough for the compiled build to pack it behaves as a small one does."""

from __future__ import annotations

import enum
import threading
import tracemalloc
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from random import Random

import pytest

from raftfast import COMPILED, Conflict, Node, blocking
from raftfast.typed.containers.tables import tables

KEYS = 3000
WORDS = ["", "ann", '"\\', "Zoë", "安\n", "😀\0", "x" * 500]


@dataclass
class User:
    name: str
    age: int


class Name(enum.StrEnum):
    FIRST = "0"


def users_of(numbers: range) -> dict[str, User]:
    return {f"{WORDS[n % 7]}{n}": User(WORDS[n % 5] + WORDS[n % 7], n) for n in numbers}


@pytest.fixture
def users(node: blocking.Node[None], request: pytest.FixtureRequest) -> blocking.SharedDict[User]:
    users = node.dict(request.node.name, User)
    users.set_many(users_of(range(KEYS)))
    return users


@pytest.mark.medium
def test_dict_keeps_its_values_order_and_revisions_through_changes_and_restarts(tmp_path: Path) -> None:
    rng = Random(1)
    model: dict[str, User] = {}
    revs: list[int] = []
    for deleted_share in (0.0, 0.3, 0.95, 0.0):
        with blocking.Node(tmp_path) as node:
            users = node.dict("users", User)
            assert [users.rev(key) for key in model] == revs
            first = rng.randrange(KEYS)
            added = users_of(range(first, first + KEYS))
            users.set_many(added)
            users.set_many(dict(list(added.items())[::9]), ttl=600)
            model |= added
            deleted = [key for key in model if rng.random() < deleted_share]
            users.delete_many(deleted)
            for key in deleted:
                del model[key]
            assert users.items() == list(model.items())
            assert (users.keys(), users.values(), len(users)) == (list(model), list(model.values()), len(model))
            assert not any(key in users for key in deleted)
            revs = [users.rev(key) for key in model]


def test_any_str_and_none_can_be_looked_up(users: blocking.SharedDict[User]) -> None:
    assert users[Name.FIRST] == users.get(Name.FIRST) == User("", 0)
    assert users.get(None) is None  # type: ignore[call-overload]
    with pytest.raises(KeyError, match="missing"):
        users["missing"]


def test_transaction_iterates_the_dict_as_it_was_with_its_own_changes(users: blocking.SharedDict[User]) -> None:
    keys = users.keys()
    with users.transaction() as t:
        t["new"] = t[keys[5]] = User("new", 0)
        del t[keys[1]]
        assert "missing" not in t
        found = iter(t)
        del t[keys[2]]
        assert list(found) == [keys[0], *keys[2:], "new"]
    assert users.keys() == [keys[0], *keys[3:], "new"]


def test_transaction_over_the_whole_dict_notices_any_other_write(users: blocking.SharedDict[User]) -> None:
    def read_all() -> None:
        with users.transaction() as t:
            assert len(list(t)) == KEYS
            users.set("0", User("other", 1))
            assert t["0"] == User("", 0)

    with pytest.raises(Conflict, match="has changed"):
        read_all()


@pytest.mark.medium
@pytest.mark.skipif(not COMPILED, reason="the pure twin has ordinary objects")
@pytest.mark.parametrize("begin", [iter, blocking.SharedDict.watch])
def test_loop_or_watch_begins_without_a_copy_of_the_keys(node: blocking.Node[None], begin) -> None:
    numbers = node.dict("many numbers", int)
    numbers.set_many({str(number): number for number in range(30_000)})
    tracemalloc.start()
    try:
        begun = begin(numbers)
        next(begun)
        assert tracemalloc.get_traced_memory()[0] < 8 * len(numbers)
    finally:
        tracemalloc.stop()


def test_loop_sees_the_keys_of_its_beginning(users: blocking.SharedDict[User]) -> None:
    before = users.keys()
    keys = iter(users)
    users.delete_many(before[10:])
    users.set("new", User("new", 1))
    assert list(keys) == before


async def test_reset_frees_a_dict_beside_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    threads: SimpleQueue[int] = SimpleQueue()
    monkeypatch.setattr(tables, "clear_in_steps", lambda _: threads.put(threading.get_ident()))
    async with Node(tmp_path) as node:
        users = node.dict("users", User)
        await users.set_many(users_of(range(KEYS)))
        await node.reset()
        assert not users.keys()
        assert threads.get(timeout=30) != threading.get_ident()
