"""`timeout=` and `wait=True` of raw commands, which share their batches and their timer with other calls."""

from __future__ import annotations

import asyncio
import math
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from node_cluster import CONFIG, PATIENCE, Journal
from raftfast import Node, ProposalTimeout
from raftfast.node.internals import engine_of
from raftfast.node.timeouts import Timeouts


@pytest.mark.parametrize("wait", [False, True])
@pytest.mark.both_loops
async def test_only_the_calls_whose_time_is_over_end_and_they_have_no_effect(tmp_path: Path, wait: bool) -> None:
    journal = Journal()
    async with Node(tmp_path, bus_port=0, state_machine=journal) as node:
        await node.propose(b"first")
        engine = engine_of(node)
        pace = vars(engine.member.proposals.pace)
        pace["next_entry"] = lambda: 0
        timeouts = [1000, 0.02, None, 0, math.inf, 0.01, -1]
        calls = [
            asyncio.create_task(node.propose(b"%d" % number, timeout=timeout, wait=wait))
            for number, timeout in enumerate(timeouts)
        ]
        calls.append(asyncio.create_task(node.propose_many([b"a", b"b"], timeout=0.01)))
        for number in (1, 3, 5, 6, 7):
            with pytest.raises(ProposalTimeout, match="not sent within") as told:
                await asyncio.wait_for(calls[number], PATIENCE)
            assert not told.value.may_take_effect
        del pace["next_entry"]
        engine.schedule()
        assert await asyncio.gather(calls[0], calls[2], calls[4]) == [b"2", b"3", b"4"]
        assert journal.commands == [b"first", b"0", b"2", b"4"]
        assert node.status().pending == 0


@pytest.mark.parametrize("count", [1, 600], ids=["at once", "through the queue"])
async def test_call_that_was_sent_may_take_effect(tmp_path: Path, count: int) -> None:
    journal = Journal()
    async with Node(tmp_path, bus_port=0, state_machine=journal) as node:
        await node.propose(b"first")
        engine = engine_of(node)
        applier = vars(engine.member.applier)
        applier["run"] = lambda now, is_time_up: False
        calls = [node.propose(b"%d" % number, timeout=0.02) for number in range(count)]
        errors: list[Any] = await asyncio.gather(*calls, return_exceptions=True)
        del applier["run"]
        await node.propose(b"last")
        sent = [b"%d" % number for number, error in enumerate(errors) if error.may_take_effect]
        assert sent
        assert journal.commands == [b"first", *sent, b"last"]


def test_timeout_works_after_a_start_on_another_loop(run, tmp_path: Path) -> None:
    config = replace(CONFIG, node_timeout=0.5, shutdown_timeout=0)  # the stop waits for the call that can't leave
    node = Node(tmp_path, bus_port=0, state_machine=Journal(), config=config)

    async def main() -> None:
        async with node.lifespan():
            await node.propose(b"in time", timeout=1000)
            vars(engine_of(node).member.proposals.pace)["next_entry"] = lambda: 0
            with pytest.raises(ProposalTimeout):
                await node.propose(b"late", timeout=0.01)

    run(main())
    run(main())


async def test_calls_share_a_timer_and_leave_nothing_behind() -> None:
    loop = asyncio.get_running_loop()
    timers: list[Any] = []

    def call_at(when: float, *args: Any, **kwargs: Any) -> asyncio.TimerHandle:
        timers.append(asyncio.TimerHandle(when, args[0], args[1:], other))
        return timers[-1]

    other: Any = SimpleNamespace(call_at=call_at, get_debug=bool, _timer_handle_cancelled=id)
    timeouts = Timeouts(other)
    futures = [loop.create_future() for _ in range(3)]
    waits = [asyncio.create_task(timeouts.wait(futures[n], 5 + n, TimeoutError)) for n in range(3)]
    await asyncio.sleep(0)
    assert [timer.when() for timer in timers] == [5]
    futures[0].set_result("in time")
    assert await waits[0] == "in time"
    timers.pop()._run()
    assert [timer.when() for timer in timers] == [6, 7]
    futures[2].set_result("just in time")
    for timer in timers:
        timer._run()
    assert await waits[2] == "just in time"
    with pytest.raises(TimeoutError):
        await waits[1]
    assert all(timer.cancelled() for timer in timers)
