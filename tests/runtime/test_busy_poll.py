"""The event loop stays awake for a read only briefly, and only while that pays."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from pathlib import Path

import pytest

from client_cluster import on_a_loop, site
from node_cluster import cluster_of
from raftfast import Node
from raftfast.runtime.busy_poll import MAX_POLL_SECONDS, MAX_SKIPS, BusyPoll

PASS_SECONDS = MAX_POLL_SECONDS / 10.5


class Loop:
    """An event loop with a clock of its own, which only runs the poll."""

    def __init__(self) -> None:
        self.now = 0.0
        self.answer_at = math.inf
        self.ready: list[Callable[[], None]] = []
        self.poll = BusyPoll(self.ready.append, lambda: self.now >= self.answer_at, lambda: self.now)

    def passes(self, delay: float, on_pass: Callable[[], None] = lambda: None) -> int:
        """Makes a request whose answer takes `delay` seconds. Returns for how many passes the loop stays awake."""
        self.answer_at = self.now + delay
        self.poll.on_request()
        for count in range(1000):
            if not self.ready:
                return count
            on_pass()
            self.now += PASS_SECONDS
            self.ready.pop()()
        raise AssertionError("the poll does not end")


def test_each_poll_ends_with_its_answer() -> None:
    loop = Loop()
    assert [loop.passes(2.5 * PASS_SECONDS) for _ in range(5)] == [3] * 5


def test_further_requests_neither_add_a_poll_nor_make_it_longer() -> None:
    loop = Loop()
    assert loop.passes(math.inf, loop.poll.on_request) == 11


def test_slow_answers_are_polled_for_ever_more_seldom_until_one_is_quick() -> None:
    loop = Loop()
    polled = [number for number in range(4096) if loop.passes(math.inf)]
    assert polled == [0, 2, 6, 14, 30, 62, 126, 254, 510, 1022, 2046, 3070, 4094]
    quick = [loop.passes(0.0) for _ in range(MAX_SKIPS + 2)]
    assert quick[-4:] == [0, 1, 1, 1]
    assert [loop.passes(math.inf) for _ in range(3)] == [11, 0, 11]


def test_answer_that_is_noticed_late_counts_as_slow() -> None:
    def lose_the_core() -> None:
        loop.now += MAX_POLL_SECONDS

    loop = Loop()
    assert [loop.passes(0.0, lose_the_core) for _ in range(3)] == [1, 0, 1]


async def polls(node: Node) -> bool:
    """Makes a read. Returns whether it has begun a poll, which must end with the answer."""
    engine = node._running()
    poll = engine._busy_poll
    poll._clock = lambda: 0.0
    poll._skips = 0
    answer = engine.member.barriers.intake.submit(b"")
    is_polling = poll._is_polling
    assert not poll._is_answered()
    await answer
    await asyncio.sleep(0)
    assert not poll._is_polling
    return is_polling


@pytest.mark.parametrize(("members", "is_remote", "expected"), [(3, False, True), (3, True, False), (1, False, False)])
def test_node_polls_only_for_members_on_its_machine(
    run, tmp_path: Path, members: int, *, is_remote: bool, expected: bool
) -> None:
    async def main() -> None:
        async with cluster_of(tmp_path, members) as cluster:
            for node in cluster.live:
                await node.barrier()
                if is_remote:
                    link = next(link for link in node._running().links.values() if link.key)
                    link.local_ip = "192.0.2.1"
                    node._running().greeted(link.key)
                assert await polls(node) is expected

    run(main())


@on_a_loop
async def test_client_never_polls(tmp_path: Path) -> None:
    async with site(tmp_path, 1) as s:
        client = await s.client()
        await client.barrier()
        assert not await polls(client)
