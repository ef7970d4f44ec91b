"""Dialling a host name while look-ups fail, and a name with several addresses."""

from __future__ import annotations

import asyncio
import errno
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from recorder import CONFIG, Recorder

from platforms import linux_only
from raftfast.messages import ADDRESS_TAKEN_OVER
from raftfast.runtime.net import Dialer, PeerAuth, listen, names

pytestmark = linux_only  # the loopback of macOS has only one IPv4 address

FIRST = "127.0.0.1"
SECOND = "127.0.0.2"
SECRET = PeerAuth.by_secrets((b"k" * 32,))


@asynccontextmanager
async def dialer_and_port(ours: Recorder, first_auth: PeerAuth = SECRET) -> AsyncIterator[tuple[Dialer, int]]:
    """Yields a dialer, and a port that is open on both addresses."""
    dialer = Dialer(ours, CONFIG, rng=random.Random(1), auth=SECRET, connect_timeout=1.0, backoff=(0.001, 0.004))
    first = await listen(FIRST, 0, Recorder(), CONFIG, auth=first_auth)
    second = await listen(SECOND, first.port, Recorder(), CONFIG, auth=SECRET)
    try:
        yield dialer, first.port
    finally:
        for each in (dialer, first, second):
            await each.close()


async def redialled_ip(ours: Recorder) -> str:
    await ours.until(lambda: ours.opened)
    last = ours.opened[-1]
    last.abort("cut")
    await ours.until(lambda: ours.opened[-1] is not last)
    return ours.opened[-1].peer_ip


@pytest.mark.parametrize("hangs", [False, True])
def test_last_address_is_dialled_until_a_look_up_finds_a_new_one(run, fake_names, hangs, caplog, monkeypatch) -> None:
    async def main() -> None:
        ours = Recorder()
        fake_names.addresses["a"] = [FIRST]
        async with dialer_and_port(ours) as (dialer, port):
            dialer.want({"a": ("a", port)})
            await ours.until(lambda: ours.opened)
            fake_names.addresses.clear()
            if hangs:
                monkeypatch.setattr(names, "_SLOW_SECONDS", 0.0)
                fake_names.is_answering.clear()
            while "the look-up of 'a' fails" not in caplog.text:
                assert await redialled_ip(ours) == FIRST
            assert await redialled_ip(ours) == FIRST
            fake_names.addresses["a"] = [SECOND]
            fake_names.is_answering.set()
            while await redialled_ip(ours) != SECOND:
                pass

    run(main())
    assert caplog.text.count("the look-up of") == 1


async def test_last_address_is_not_dialled_if_another_peer_has_it_now(fake_names) -> None:
    ours = Recorder()
    fake_names.addresses = {"gone": [FIRST]}
    await names.look_up("gone")
    fake_names.addresses = {"heir": [FIRST]}
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"heir": ("heir", port)})
        await ours.until(lambda: ours.opened)
        dialer.want({"heir": ("heir", port), "gone": ("gone", port)})
        await ours.until(lambda: len(ours.failed) > 2 or len(ours.opened) > 1)
        assert [link.key for link in ours.opened] == ["heir"]


@pytest.mark.medium
@pytest.mark.parametrize("dials_in_meanwhile", [False, True])
@pytest.mark.parametrize(
    ("look_up_errors", "dial_error", "other_host", "is_kept"),
    [
        ({"a": socket.EAI_NONAME}, ConnectionRefusedError, "b", False),
        ({"a": socket.EAI_NONAME}, TimeoutError, "b", True),
        ({"a": socket.EAI_AGAIN}, ConnectionRefusedError, "b", True),
        ({"a": socket.EAI_NONAME, "b": socket.EAI_NONAME}, ConnectionRefusedError, "b", True),
        ({"a": socket.EAI_NONAME}, ConnectionRefusedError, SECOND, True),
    ],
)
async def test_last_address_is_forgotten_only_if_name_and_process_are_gone_and_another_name_is_found(
    fake_names, monkeypatch, look_up_errors, dial_error, other_host, is_kept, dials_in_meanwhile
) -> None:
    async def fail(loop, new_protocol, ip, port) -> None:
        if dials_in_meanwhile:
            dialer.hurry("a")
        raise dial_error

    ours = Recorder()
    fake_names.addresses = {"a": [FIRST], "b": [SECOND]}
    await names.look_up("a")
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"b": (other_host, port)})
        await ours.until(lambda: ours.opened)
        fake_names.errors = look_up_errors
        with pytest.raises(socket.gaierror):
            await names.look_up("a")
        monkeypatch.setattr(type(asyncio.get_running_loop()), "create_connection", fail)
        dialer.want({"a": ("a", port), "b": (other_host, port)})
        await ours.until(lambda: ours.failed)
        assert names.last_addresses("a") == ([FIRST] if is_kept or dials_in_meanwhile else [])
        dialer.hurry("a")  # the peer is back, and has dialled this node
        assert names.last_addresses("a") == [FIRST]


async def test_last_address_is_forgotten_if_another_cluster_has_it(fake_names) -> None:
    ours = Recorder()
    fake_names.addresses["a"] = [FIRST]
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"a": ("a", port)})
        await ours.until(lambda: ours.opened)
        fake_names.errors["a"] = socket.EAI_AGAIN
        ours.opened[0].close(ADDRESS_TAKEN_OVER)
        await ours.until(lambda: ours.failed or len(ours.opened) > 1)
        assert len(ours.opened) == 1


async def test_dial_waits_for_a_slow_look_up_if_another_link_has_the_last_address(fake_names) -> None:
    """After two peers have swapped their addresses, that other link is the outdated one."""
    ours = Recorder()
    fake_names.addresses = {"a": [FIRST], "b": [FIRST]}
    await names.look_up("b")
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"a": ("a", port)})
        await ours.until(lambda: ours.opened)
        fake_names.is_answering.clear()
        asyncio.get_running_loop().call_later(0.2, fake_names.is_answering.set)
        assert await dialer.addresses_of("b", port) == [FIRST]


def test_only_the_newest_names_are_remembered(run, fake_names, monkeypatch) -> None:
    monkeypatch.setattr(names, "_MAX_REMEMBERED", 2)
    fake_names.addresses = {host: [FIRST] for host in "abc"}
    for host in "abac":
        run(names.look_up(host))
    assert [names.last_addresses(host) for host in "abc"] == [[FIRST], [], [FIRST]]


async def test_next_address_is_dialled_if_the_first_accepts_but_fails_to_authenticate(fake_names) -> None:
    ours = Recorder()
    fake_names.addresses["a"] = [FIRST, SECOND]
    async with dialer_and_port(ours, PeerAuth.by_secrets((b"x" * 32,))) as (dialer, port):
        dialer.want({"a": ("a", port)})
        await ours.until(lambda: ours.opened or len(ours.failed) > 9)
        assert [link.peer_ip for link in ours.opened] == [SECOND]


def test_ipv4_is_dialled_first(run, fake_names, monkeypatch) -> None:
    dialled = []

    async def refuse(loop, new_protocol, ip, port) -> None:
        dialled.append(ip)
        raise ConnectionRefusedError

    async def main() -> None:
        ours = Recorder()
        fake_names.addresses["a"] = ["::1", FIRST]
        monkeypatch.setattr(type(asyncio.get_running_loop()), "create_connection", refuse)
        async with dialer_and_port(ours) as (dialer, port):
            dialer.want({"a": ("a", port)})
            await ours.until(lambda: len(dialled) >= 4)

    run(main())
    assert dialled[:4] == [FIRST, "::1"] * 2


@pytest.mark.parametrize("unusable", [errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL, errno.ENETUNREACH])
@pytest.mark.parametrize("usable", [FIRST, "::1"])
async def test_error_of_a_dial_is_that_of_an_address_that_the_machine_can_use(
    fake_names, monkeypatch, usable, unusable
) -> None:
    async def fail(loop, new_protocol, ip, port) -> None:
        raise OSError(errno.ECONNREFUSED if ip == usable else unusable, "")

    ours = Recorder()
    fake_names.addresses["a"] = ["::1", FIRST]
    monkeypatch.setattr(type(asyncio.get_running_loop()), "create_connection", fail)
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"a": ("a", port)})
        await ours.until(lambda: ours.failed)
        assert ours.failed[0] == ("a", "Connection refused")


@pytest.mark.medium
async def test_distant_host_with_many_addresses_is_reached(fake_names, monkeypatch) -> None:
    ours = Recorder()
    fake_names.addresses["a"] = [f"127.0.0.{number}" for number in range(1, 9)]
    connect = asyncio.get_running_loop().create_connection

    async def connect_slowly(loop, new_protocol, ip, port) -> None:
        await asyncio.sleep(0.2)
        await connect(new_protocol, FIRST, port)

    monkeypatch.setattr(type(asyncio.get_running_loop()), "create_connection", connect_slowly)
    async with dialer_and_port(ours) as (dialer, port):
        dialer.want({"a": ("a", port)})
        await ours.until(lambda: ours.opened)
