"""The dialler: one link for each target, back-off, peers that restart, failed dials, and a clean end."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from recorder import CONFIG, HELLO, PATIENCE, Recorder, entries

from loop_turns import cancelled_after, turns
from raftfast import portable
from raftfast.config import Config
from raftfast.errors import NodeClosed
from raftfast.runtime.net import Dialer, Listener, PeerAuth, listen
from raftfast.runtime.net import link as link_module
from raftfast.runtime.net.dialer import backoff_delay

HOST = "127.0.0.1"
SECRET = PeerAuth.by_secrets((b"k" * 32,))
AUTH: ContextVar[PeerAuth | None] = ContextVar("AUTH")


@pytest.fixture(autouse=True, params=[None, SECRET], ids=["plain", "secret"])
def auth(request: pytest.FixtureRequest) -> Iterator[None]:
    """The `PeerAuth` that both ends use, unless a test passes another."""
    token = AUTH.set(request.param)
    yield
    AUTH.reset(token)


class NotedRandom(random.Random):
    """Records the ranges of all calls."""

    def __init__(self) -> None:
        super().__init__(1)
        self.ranges: list[tuple[float, float]] = []

    def uniform(self, a: float, b: float) -> float:
        self.ranges.append((a, b))
        return super().uniform(a, b)


def new_dialer(owner: Recorder, **knobs: Any) -> Dialer:
    knobs = {"rng": random.Random(1), "backoff": (0.001, 0.004), "auth": AUTH.get()} | knobs
    return Dialer(owner, CONFIG, **knobs)


async def open_port(owner: Recorder, port: int = 0) -> Listener:
    return await listen(HOST, port, owner, CONFIG, auth=AUTH.get())


async def closed_port() -> int:
    """A port on which nobody listens."""
    listener = await open_port(Recorder())
    port = listener.port
    await listener.close()
    return port


async def test_dialer_keeps_links_to_exactly_the_wanted_targets() -> None:
    ours, theirs = Recorder(), Recorder()
    ports = [await open_port(theirs) for _ in range(3)]
    dialer = new_dialer(ours)
    addresses = {f"n{number}": (HOST, each.port) for number, each in enumerate(ports)}
    dialer.want({"n0": addresses["n0"], "n1": addresses["n1"]})
    await ours.until(lambda: len(ours.opened) == 2)
    links = {link.key: link for link in ours.opened}
    assert set(links) == {"n0", "n1"}
    assert all(link.outbound for link in ours.opened)
    dialer.want({"n1": addresses["n1"], "n2": addresses["n2"]})
    await ours.until(lambda: len(ours.opened) == 3 and ours.closed)
    assert ours.closed == [(links["n0"], "no longer wanted")]
    assert ours.opened[2].key == "n2"
    assert links["n1"].send(HELLO), "what is still wanted is left alone"
    dialer.want({"n1": addresses["n1"], "n2": addresses["n2"]})
    await theirs.until(lambda: theirs.messages)
    assert dialer.stats.dials == 3
    await dialer.close("good night")
    assert sorted(ours.reasons()) == ["good night", "good night", "no longer wanted"]
    for each in ports:
        await each.close()


async def test_target_with_a_changed_address_gets_a_new_link() -> None:
    ours, before, after = Recorder(), Recorder(), Recorder()
    first, second = await open_port(before), await open_port(after)
    dialer = new_dialer(ours)
    dialer.want({"n": (HOST, first.port)})
    await ours.until(lambda: ours.opened)
    dialer.want({"n": (HOST, second.port)})
    await after.until(lambda: after.opened)
    await ours.until(lambda: len(ours.opened) == 2)
    await before.until(lambda: before.closed)
    assert ours.told == ["opened", "closed", "opened"], "never two links of one key"
    assert ours.reasons() == ["its address changed"]
    await dialer.close()
    await first.close()
    await second.close()


async def test_target_with_an_open_link_is_not_dialled_again() -> None:
    ours, theirs = Recorder(), Recorder()
    listener = await open_port(theirs)
    dialer = new_dialer(ours)
    dialer.want({"up": (HOST, listener.port), "down": (HOST, await closed_port())})
    # the failed dials of the other target show that time has passed
    await ours.until(lambda: ours.opened and len(ours.failed) >= 10)
    assert len(ours.opened) == len(theirs.opened) == 1
    assert dialer.stats.dials == 1 + len(ours.failed)
    await dialer.close()
    await listener.close()


async def test_dialer_connects_again_after_the_peer_restarts() -> None:
    ours, theirs = Recorder(), Recorder()
    listener = await open_port(theirs)
    port = listener.port
    dialer = new_dialer(ours)
    dialer.want({"n": (HOST, port)})
    await theirs.until(lambda: theirs.opened)
    await listener.close()
    await ours.until(lambda: len(ours.failed) >= 3)
    assert set(ours.failed) == {("n", "Connection refused")}
    assert dialer.stats.dial_failures == len(ours.failed)
    listener = await open_port(theirs, port)
    await ours.until(lambda: len(ours.opened) == 2)
    assert ours.opened[1].key == "n"
    assert ours.opened[1].send(HELLO)
    await theirs.until(lambda: theirs.messages)
    assert len(ours.closed) == 1, "one link at a time"
    await dialer.close()
    await listener.close()


def test_peer_that_ends_while_it_is_dialled_causes_no_hint_about_secrets(
    run: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """The hint is for peers that close each link. A killed process closes only one, usually after failed dials."""

    async def main() -> None:
        ours, came = Recorder(), asyncio.Event()
        port = await closed_port()
        dialer = new_dialer(ours)
        dialer.want({"n": (HOST, port)})
        await ours.until(lambda: len(ours.failed) >= 2)

        def end(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            server.close()
            writer.close()
            came.set()

        server = await asyncio.start_server(end, HOST, port)
        await came.wait()
        before = len(ours.failed)
        await ours.until(lambda: len(ours.failed) >= before + 3)
        await dialer.close()

    run(main())
    assert not caplog.records


async def test_dialer_connects_again_after_the_owner_closes_a_link() -> None:
    ours, theirs = Recorder(), Recorder()
    ours.on_opened = lambda link: link.close("silent") if len(ours.opened) < 4 else None
    listener = await open_port(theirs)
    dialer = new_dialer(ours)
    dialer.want({"n": (HOST, listener.port)})
    await ours.until(lambda: len(ours.opened) == 4)
    assert ours.told == ["opened", "closed"] * 3 + ["opened"]
    await dialer.close()
    await listener.close()


async def test_delays_grow_until_the_owner_reports_success() -> None:
    rng, ours, theirs = NotedRandom(), Recorder(), Recorder()
    port = await closed_port()
    dialer = new_dialer(ours, rng=rng)
    dialer.want({"n": (HOST, port)})
    await ours.until(lambda: len(ours.failed) >= 5)
    assert rng.ranges[:4] == [(0.001, 0.002), (0.002, 0.004), (0.002, 0.004), (0.002, 0.004)]
    listener = await open_port(theirs, port)
    await ours.until(lambda: ours.opened)
    number = len(rng.ranges)
    ours.opened[0].close("no HI came")
    await ours.until(lambda: len(ours.opened) == 2)
    dialer.succeeded("n")
    dialer.succeeded("unknown")
    ours.opened[1].close("after HI")
    await ours.until(lambda: len(ours.opened) == 3)
    assert rng.ranges[number:] == [(0.002, 0.004), (0.001, 0.002)]
    await dialer.close()
    await listener.close()


@pytest.mark.medium
@given(
    failures=st.integers(0, 10_000),
    seed=st.integers(),
    first=st.floats(0.0001, 2),
    longest=st.floats(0.0001, 100),
)
def test_a_delay_is_never_below_the_first_nor_above_the_longest(
    failures: int, seed: int, first: float, longest: float
) -> None:
    delay = backoff_delay(failures, random.Random(seed), first, longest)
    assert min(first, longest) <= delay <= longest
    assert delay >= min(first * 2 ** min(failures, 64), longest / 2)


def test_default_delays_are_50_ms_to_1_s() -> None:
    rng = NotedRandom()
    dialer = Dialer(Recorder(), Config(), rng=rng)
    for failures in range(7):
        backoff_delay(failures, rng, *dialer.backoff)
    assert rng.ranges == [(0.05, 0.1), (0.1, 0.2), (0.2, 0.4), (0.4, 0.8)] + [(0.5, 1.0)] * 3


@pytest.mark.parametrize(
    ("host", "port", "reason"),
    [
        (HOST, None, "Connection refused"),
        (HOST, 70_000, ""),
        (HOST, -1, ""),
        ("a..b", 1, ""),
        ("nul\0", 1, ""),
    ],
)
async def test_owner_gets_the_reason_of_a_failed_dial(host: str, port: int | None, reason: str) -> None:
    ours = Recorder()
    dialer = new_dialer(ours)
    dialer.want({"meet": (host, await closed_port() if port is None else port)})
    await ours.until(lambda: ours.failed)
    assert ours.failed[0][0] == "meet"
    assert ours.failed[0][1].startswith(reason)
    assert "Errno" not in ours.failed[0][1]
    await dialer.close()


async def test_invalid_address_does_not_affect_other_targets() -> None:
    ours, theirs = Recorder(), Recorder()
    listener = await open_port(theirs)
    dialer = new_dialer(ours)
    dialer.want({"bad": ("a..b", 99_999), "good": (HOST, listener.port)})
    await ours.until(lambda: ours.opened and len(ours.failed) >= 2)
    assert ours.opened[0].key == "good"
    await dialer.close()
    await listener.close()


def silent_port() -> socket.socket:
    """Returns a port that accepts connections but never sends anything."""
    sock = socket.socket()
    sock.bind((HOST, 0))
    sock.listen(16)
    return sock


async def test_dial_without_an_answer_fails_after_the_timeout() -> None:
    ours = Recorder()
    with silent_port() as port:
        dialer = new_dialer(ours, auth=SECRET, connect_timeout=0.02)
        dialer.want({"meet": port.getsockname()})
        await ours.until(lambda: ours.failed)
        assert ours.failed[0] == ("meet", "no connection in time")
        assert set(ours.told) == {"failed"}
        await dialer.close()


def test_dial_gets_more_time_after_one_that_ran_out_of_it(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[float] = []
    outcomes = [TimeoutError] * 4 + [ConnectionRefusedError, TimeoutError]

    async def connect(dialer: Dialer, link: object, address: object, seconds: float) -> None:
        limits.append(seconds)
        if not outcomes:
            await asyncio.Future()
        raise outcomes.pop(0)

    async def main() -> None:
        dialer = new_dialer(Recorder(), connect_timeout=100.0)
        dialer.want({"slow": (HOST, await closed_port())})
        async with asyncio.timeout(PATIENCE):
            while len(limits) < 7:
                await asyncio.sleep(0.001)
        await dialer.close()

    monkeypatch.setattr(Dialer, "_connect", connect)
    run(main())
    assert limits == [100, 200, 400, 400, 400, 100, 200]


async def test_dialer_reaches_a_peer_that_needs_longer_than_the_first_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    async def slow_look_up(host: str) -> list[str]:
        await asyncio.sleep(0.3)
        return [host]

    monkeypatch.setattr("raftfast.runtime.net.dialer.look_up", slow_look_up)
    ours = Recorder()
    listener = await open_port(Recorder())
    dialer = new_dialer(ours, connect_timeout=0.2)
    dialer.want({"slow": (HOST, listener.port)})
    await ours.until(lambda: "opened" in ours.told)
    assert ours.failed[0] == ("slow", "no connection in time")
    await dialer.close()
    await listener.close()


def test_later_dials_wait_no_longer_for_tcp_alone(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The packets to a peer are dropped. The next dial sends a new SYN at once."""
    limits: list[float] = []
    timeout = asyncio.timeout

    async def never(*_: object) -> None:
        waits.append(min(limits[-2:]))
        await asyncio.Future()

    async def main() -> None:
        ours = Recorder()
        with mock.patch.object(type(asyncio.get_running_loop()), "create_connection", never):
            dialer = new_dialer(ours, connect_timeout=0.02)
            dialer.want({"cut": (HOST, 1)})
            await ours.until(lambda: len(waits) >= 3)
            await dialer.close()

    waits: list[float] = []
    monkeypatch.setattr(asyncio, "timeout", lambda seconds: limits.append(seconds) or timeout(seconds))
    run(main())
    assert waits[:3] == [0.02] * 3


@pytest.mark.slow
def test_link_outlasts_a_peer_that_reads_nothing_for_many_timeouts(run: Any) -> None:
    async def main() -> None:
        ours, theirs = Recorder(), Recorder()
        listener = await open_port(theirs)
        dialer = Dialer(ours, Config(node_timeout=1.0), rng=random.Random(1), auth=AUTH.get(), connect_timeout=PATIENCE)
        dialer.want({"paused": (HOST, listener.port)})
        await ours.until(lambda: ours.opened)
        await theirs.until(lambda: theirs.opened)
        theirs.opened[0]._transport.pause_reading()
        sent = 0
        while ours.opened[0].writable:
            sent += ours.opened[0].send(entries(100))
        await asyncio.sleep(4.0)  # TCP's probes of the closed window get further apart than the limit
        assert ours.reasons() == []
        theirs.opened[0]._transport.resume_reading()
        await theirs.until(lambda: len(theirs.messages) == sent)
        await dialer.close()
        await listener.close()

    with mock.patch.object(link_module, "_DEAD_TIMEOUTS", 1):
        run(main())


async def test_dial_that_is_given_up_is_not_reported_to_the_owner() -> None:
    ours = Recorder()
    with silent_port() as port:
        dialer = new_dialer(ours, auth=SECRET)
        dialer.want({"n": port.getsockname()})
        await turns()
        dialer.want({"meet": port.getsockname()})
        await turns()
        await dialer.close()
        assert not dialer._tasks
        assert ours.told == []


@pytest.mark.medium
@pytest.mark.parametrize("turns", range(8))
async def test_owner_gets_no_link_to_a_target_that_was_removed(turns: int) -> None:
    """The target is removed after each possible number of turns of the loop."""
    ours, theirs = Recorder(), Recorder()
    listener = await open_port(theirs)
    dialer = new_dialer(ours)
    dialer.want({"n": (HOST, listener.port)})
    for _ in range(turns):
        await asyncio.sleep(0)
    known = len(ours.opened)
    dialer.want({})
    dialer.want({"other": (HOST, listener.port)})
    await ours.until(lambda: [link for link in ours.opened if link.key == "other"])
    assert len([link for link in ours.opened if link.key == "n"]) == known
    await ours.until(lambda: len(ours.closed) == known)
    await dialer.close()
    await theirs.until(lambda: len(theirs.closed) == len(theirs.opened))
    await listener.close()


async def test_dialer_tries_again_if_its_owner_raises_an_error() -> None:
    reported: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
    ours, theirs = Recorder(), Recorder()

    def fail(key: str) -> None:
        raise ZeroDivisionError("owner's bug")

    ours.on_failed = fail
    port = await closed_port()
    dialer = new_dialer(ours)
    dialer.want({"n": (HOST, port)})
    await ours.until(lambda: ours.failed)
    listener = await open_port(theirs, port)
    await ours.until(lambda: ours.opened)
    assert {type(each["exception"]) for each in reported} == {ZeroDivisionError}
    await dialer.close()
    await listener.close()


async def test_close_also_waits_for_links_that_are_no_longer_wanted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_module, "LINGER", 0.05)
    ours = Recorder()
    with silent_port() as port:
        dialer = new_dialer(ours, auth=None)
        dialer.want({"n": port.getsockname()})
        await ours.until(lambda: ours.opened)
        await turns()  # a target that is removed while its link opens is cut off instead
        link = ours.opened[0]
        assert link.send(entries(8000, 1000))
        assert link.buffered, "the test needs bytes that wait"
        dialer.want({})
        await dialer.close()
        assert ours.reasons() == ["no longer wanted"]
        assert link._released.done(), "its socket is gone, though it was no target any more"


async def test_closed_dialer_has_no_links_and_takes_no_targets() -> None:
    ours, theirs = Recorder(), Recorder()
    listener = await open_port(theirs)
    dialer = new_dialer(ours)
    up = HOST, listener.port
    dialer.want({"up": up, "down": (HOST, await closed_port()), "meet": up})
    await ours.until(lambda: len(ours.opened) == 2 and ours.failed)
    await dialer.close("good night")
    assert ours.reasons() == ["good night"] * 2, "told before close returns"
    assert not dialer._tasks
    assert all(link._released.done() for link in ours.opened), "no socket is left"
    with pytest.raises(NodeClosed):
        dialer.want({})
    await dialer.close()
    await theirs.until(lambda: len(theirs.closed) == 2)
    await listener.close()


async def test_cancelled_close_still_ends_the_links(monkeypatch: Any) -> None:
    """Cancels `close` at each of its awaits. The last one is for a peer that reads nothing."""
    monkeypatch.setattr(link_module, "LINGER", 2 * PATIENCE)
    with socket.create_server((HOST, 0)) as silent:
        for count in range(6):
            owner = Recorder()
            dialer = new_dialer(owner, auth=None)
            dialer.want({"n": (HOST, silent.getsockname()[1])})
            await owner.until(lambda owner=owner: owner.opened)
            (link,) = owner.opened
            while not link.buffered:
                assert link.send(entries(500))
            assert (await cancelled_after(count, dialer.close("good night"))).cancelled()
            if not count:  # `close` never began
                link.abort("good night")
            await asyncio.wait_for(link.wait_released(), PATIENCE)
            await dialer.close()
            assert owner.reasons() == ["good night"]


async def test_only_the_first_redials_can_be_hurried_to_no_delay() -> None:
    ours = Recorder()
    dialer = new_dialer(ours, backoff=(3600, 3600))
    dialer.want({"n": (HOST, await closed_port())})
    for count in range(1, 5):
        await ours.until(lambda count=count: len(ours.failed) == count)
        await turns(20)
        assert dialer.stats.dials == count
        dialer.hurry("n")
    await turns(20)
    assert dialer.stats.dials == 4
    await dialer.close()


def test_probe_accepts_a_short_tcp_info() -> None:
    """An error would end the task that dials the peer again."""
    sock = mock.Mock(getsockopt=lambda level, option, size=0: bytes(4) if size else 1)
    assert portable.probe_peer(sock, 1.0) == 0
