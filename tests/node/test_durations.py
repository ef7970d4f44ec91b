"""Each duration of a public call is a number of seconds or a `timedelta`."""

from __future__ import annotations

import inspect
import math
import re
from annotationlib import Format
from dataclasses import fields
from datetime import date, timedelta
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

import raftfast
from node_cluster import Journal
from raftfast import Config, ConfigError, Node, blocking, testing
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


def test_no_public_call_takes_a_duration_as_a_float_only() -> None:
    classes = [getattr(module, name) for module in (raftfast, blocking) for name in module.__all__]
    classes += [testing.Cluster, testing.BlockingCluster]
    functions = [each for each in classes if inspect.isfunction(each)]
    for kind in filter(inspect.isclass, classes):
        functions += (each for name, each in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_"))
    hints = {
        f"{function.__qualname__}: {name}": str(parameter.annotation)
        for function in (*functions, Node.__init__)
        for name, parameter in inspect.signature(function, annotation_format=Format.STRING).parameters.items()
    }
    assert hints["SharedQueue.put: delay"] == "Duration"
    called_by_the_node = ["DataPlane.pause_writes: seconds"]
    assert [name for name, hint in hints.items() if re.match(r"float\b", hint)] == called_by_the_node


HOUR = timedelta(hours=1)


def ttls(node: Node[Any]) -> dict[str, float]:
    tables = node._machine.access().tables
    return {name: item.ttl for name in tables.names() for item in tables.table(name).values() if item.ttl}


def test_calls_on_asyncio_take_a_timedelta(run: Any, tmp_path: Path) -> None:
    async def work(lease: raftfast.Lease) -> None:
        seen.update(ttls(node))

    async def main() -> None:
        async with node:
            await node.dict("set", int).set("a", 1, ttl=HOUR)
            await node.dict("many", int).set_many({"a": 1}, ttl=HOUR)
            async with node.transaction() as t:
                t.dict("together", int).set("a", 1, ttl=HOUR)
            jobs = node.queue("jobs", int)
            await jobs.put(1, delay=HOUR)
            await jobs.put(2, delay=timedelta(0))
            async with node.lock("lock", HOUR), jobs.take(HOUR, pause=HOUR, max_pause=HOUR):
                await node.singleton("once", work, HOUR, once=date(2026, 12, 24))
            node.set_node_timeout(timedelta(seconds=2))
        async with Node(tmp_path / "bytes", state_machine=Journal()) as other, other.session() as session:
            for caller in (other, session):
                await caller.propose(b"a", timeout=HOUR)
                await caller.propose_many([b"a"], timeout=HOUR)

    seen: dict[str, float] = {}
    node = Node(tmp_path / "typed", ready_timeout=HOUR)
    run(main())
    assert list(seen.values()) == [3600] * 7, seen
    assert node.config.node_timeout == 2


def test_blocking_calls_take_a_timedelta(tmp_path: Path) -> None:
    seen: dict[str, float] = {}
    with blocking.timeout(HOUR), blocking.Node(tmp_path / "typed", ready_timeout=HOUR) as node:
        node.dict("set", int).set("a", 1, ttl=HOUR)
        node.dict("many", int).set_many({"a": 1}, ttl=HOUR)
        with node.transaction() as t:
            t.dict("together", int).set("a", 1, ttl=HOUR)
        jobs = node.queue("jobs", int)
        jobs.put(1, delay=HOUR)
        jobs.put(2, delay=timedelta(0))
        with node.lock("lock", HOUR), jobs.take(HOUR, pause=HOUR, max_pause=HOUR):
            inner = blocking.async_node_of(node)
            node.singleton("once", lambda _: seen.update(node.call(lambda: ttls(inner))), HOUR, once=date(2026, 12, 24))
        assert node.dict("set", int).values() == [1]
    with blocking.Node(tmp_path / "bytes", state_machine=Journal()) as other, other.session() as session:
        for caller in (other, session):
            caller.propose(b"a", timeout=HOUR)
            caller.propose_many([b"a"], timeout=HOUR)
    assert list(seen.values()) == [3600] * 7, seen
