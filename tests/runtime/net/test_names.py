"""Name look-ups: a slow one delays no other, and none uses the thread pool of the event loop."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
from typing import Any

import pytest
from recorder import PATIENCE

from raftfast.runtime.net import names

GONE = "gone.example"


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A name service that answers for GONE only when the event is set."""
    event = threading.Event()
    look_up = socket.getaddrinfo

    def found(host: str | None, *more: Any, **options: Any) -> Any:
        if host == GONE:
            event.wait(PATIENCE)
        return look_up("127.0.0.1", *more, **options)

    monkeypatch.setattr(socket, "getaddrinfo", found)
    yield event
    event.set()


async def test_slow_look_up_delays_no_other_look_up_and_no_thread_job(answers: threading.Event) -> None:
    waiting = [asyncio.ensure_future(names.look_up(GONE)) for _ in range(50)]
    await asyncio.sleep(0)
    assert sum(thread.name == "raftfast-name" for thread in threading.enumerate()) == 1, "all share one look-up"
    async with asyncio.timeout(PATIENCE / 2):
        assert await names.look_up("here.example") == ["127.0.0.1"]
        assert await asyncio.to_thread(int) == 0
    waiting.pop().cancel()
    await asyncio.sleep(0)
    answers.set()
    assert await asyncio.gather(*waiting) == [["127.0.0.1"]] * 49, "the one that gave up did not end it"


async def test_number_of_names_looked_up_at_once_is_limited(answers: threading.Event, monkeypatch: Any) -> None:
    monkeypatch.setattr(names, "_MAX_LOOKUPS", 1)
    waiting = asyncio.ensure_future(names.look_up(GONE))
    await asyncio.sleep(0)
    with pytest.raises(OSError, match="1 names are being looked up already"):
        await names.look_up("here.example")
    answers.set()
    assert await waiting == await names.look_up("here.example") == ["127.0.0.1"]


async def test_an_address_is_not_looked_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "in_own_thread", None)
    assert [await names.look_up(each) for each in ("127.0.0.1", "::1")] == [["127.0.0.1"], ["::1"]]


async def test_full_thread_pool_does_not_delay_a_look_up() -> None:
    over = threading.Event()
    jobs = [
        asyncio.ensure_future(asyncio.to_thread(over.wait, PATIENCE)) for _ in range(2 * (os.cpu_count() or 1) + 40)
    ]
    try:
        async with asyncio.timeout(PATIENCE / 2):
            assert "127.0.0.1" in await names.look_up("localhost")
    finally:
        over.set()
        await asyncio.gather(*jobs)


@pytest.mark.medium
def test_process_can_end_while_an_abandoned_look_up_still_runs() -> None:
    program = """
import asyncio, socket, time
from raftfast.runtime.net import names
socket.getaddrinfo = lambda *some, **more: time.sleep(1000)
async def main():
    try:
        async with asyncio.timeout(0.1):
            await names.look_up("gone.example")
    except TimeoutError:
        print("given up")
asyncio.run(main())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert (done.stdout, done.stderr) == ("given up\n", "")


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_process_does_not_wait_for_look_ups_of_its_parent(answers: threading.Event) -> None:
    async def main() -> None:
        waiting = asyncio.ensure_future(names.look_up(GONE))
        await asyncio.sleep(0)
        child = os.fork()
        if not child:
            os._exit(len(names._lookups))
        assert os.waitpid(child, 0)[1] == 0
        answers.set()
        await waiting

    asyncio.run(main())


@pytest.mark.parametrize(
    ("ips", "shared"),
    [
        (["10.0.0.9"], False),
        (["127.0.0.1", "127.0.0.2"], False),  # a machine may have several addresses
        (["10.0.0.8", "10.0.0.9"], False),  # another machine
        (["127.0.0.1", "10.0.0.9"], True),
        (["10.0.0.9", "::1"], False),  # the IPv4 address may be translated
    ],
)
def test_name_is_shared_if_it_stands_for_this_machine_and_others(monkeypatch, ips: list[str], shared: bool) -> None:
    monkeypatch.setattr(names, "is_ours", lambda ip: ip.startswith("127.") or ip == "::1")
    assert names.is_shared(ips) is shared
