"""Many typed commands in one call, and what a transaction that reads a large dict sends."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import raftfast
from node_cluster import CONFIG
from raftfast import CommandFailed, Conflict, Node, blocking
from raftfast.testing import Cluster


class Log(blocking.State):
    numbers: list[int]

    @raftfast.command
    def add(self, number: int) -> int:
        if number < 0:
            raise ValueError("negative")
        self.numbers.append(number)
        return len(self.numbers)

    @raftfast.command
    def last(self) -> str:
        return str(self.numbers[-1])


class Other(raftfast.State):
    @raftfast.command
    def add(self, number: int) -> None:
        pass


@pytest.mark.medium
async def test_many_commands_are_applied_in_order_and_give_their_results(tmp_path: Path) -> None:
    async with Cluster(3, state=Log, directory=tmp_path, config=CONFIG) as cluster:
        node = next(node for node in cluster.nodes if not node.is_leader)
        count = 10_000  # more than one entry holds
        assert await node.call_many(map(Log.add.call, range(count))) == list(range(1, count + 1))
        assert node.state.numbers == list(range(count))
        assert await node.call_many([Log.add.call(number=7), Log.last.call()]) == [count + 1, "7"]
        assert await node.call_many([]) == []


async def test_wrong_call_among_many_proposes_none_and_a_failed_one_stops_none(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0, state=Log()) as node:
        for wrong, text in [(Log.add.call("2"), "must be int"), (Other.add.call(2), "not by Other"), (2, "by int")]:
            with pytest.raises(TypeError, match=text):
                await node.call_many([Log.add.call(1), wrong])
        with pytest.raises(CommandFailed, match="negative"):
            await node.call_many(map(Log.add.call, [3, -1, *[4] * 5000]))
        assert node.state.numbers == [3, *[4] * 5000]


async def test_many_keys_are_set_read_and_deleted_while_other_tasks_run(tmp_path: Path) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        texts = node.dict("texts", str)
        with pytest.raises(TypeError, match="must be str"):
            await texts.set_many([*((str(number), "") for number in range(2000)), ("last", 5)])
        assert not len(texts)
        others = asyncio.create_task(asyncio.sleep(0))
        await texts.set_many((str(number), str(others.done())) for number in range(2000))
        assert (texts["0"], texts["1999"]) == ("False", "True")
        large = {f"large {number}": "x" * 40_000 for number in range(3)}
        await texts.set_many(large)
        assert len({texts.rev(key) for key in large}) == 3  # a command for each
        await texts.set_many([("0", "first"), ("0", "second")], ttl=600)
        assert node._machine.access().tables.table("dict:texts")["0"].ttl == 600
        assert await texts.get_many(["missing", "0", *large]) == {"0": "second", **large}
        with pytest.raises(TypeError, match="single str"):
            await texts.delete_many("10")
        await texts.delete_many(["missing", *map(str, range(1, 2000))])
        assert texts.keys() == ["0", *large]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("read", "other", "is_conflict"),
    [
        (len, None, False),
        (len, {"5": 6}, False),
        (len, {"new": 1}, True),
        (list, None, False),
        (list, {"5": 6}, True),
        (list, {"5": None, "new": 1}, True),
    ],
)
async def test_transaction_that_reads_a_whole_dict_sends_none_of_its_keys(
    tmp_path: Path, read: Any, other: dict[str, int | None] | None, is_conflict: bool
) -> None:
    async with Node(tmp_path, bus_port=0) as node:
        numbers = node.dict("numbers", int)
        await numbers.set_many((str(number), number) for number in range(1000))
        inner = node._machine.access().tables._inner
        submit = inner.submit_command
        sent = []
        inner.submit_command = lambda command: sent.append(command) or submit(command)
        try:
            async with numbers.transaction() as t:
                read(t)
                t["0"] = -1
                t["added"] = 1
                t["too"] = 2
                del t["1"]
                assert len(t) == 1001
                for key, value in (other or {}).items():
                    await (numbers.delete(key) if value is None else numbers.set(key, value))
        except Conflict:
            assert is_conflict
        assert ("added" in numbers) != is_conflict
        assert len(sent[-1]) < 400


def test_threads_make_many_calls_and_each_gets_its_own_results(tmp_path: Path) -> None:
    name = contextvars.ContextVar[int]("name")

    def work(number: int) -> None:
        name.set(number)
        keys = [f"{number} {each}" for each in range(20)]
        numbers.set_many(dict.fromkeys(keys, number))
        assert [numbers.get(key) for key in keys] == [number] * 20
        assert numbers.get_many(keys) == dict.fromkeys(keys, number)
        assert node.call(name.get) == number
        numbers.delete_many(keys)
        thread = threading.get_ident()
        calls = (Log.add.call(int(threading.get_ident() == thread)) for _ in range(5))
        assert len(node.call_many(calls)) == 5

    with blocking.Node(tmp_path, bus_port=0, state=Log()) as node, ThreadPoolExecutor(8) as threads:
        numbers = node.dict("numbers", int)
        list(threads.map(work, range(8)))
        assert node.state.numbers == [1] * 40
        assert not len(numbers)
