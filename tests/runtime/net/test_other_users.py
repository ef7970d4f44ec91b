"""A bus without a secret accepts and dials only its own user and root."""

from __future__ import annotations

import asyncio
import errno
import os
import random
import socket
from pathlib import Path

import pytest
from recorder import CONFIG, PATIENCE, Recorder

from client_cluster import until
from platforms import linux_only
from raftfast import Node, portable
from raftfast.runtime.net import Dialer, Listener, listen

NOBODY = 65534
OF_IPV6 = [("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1")]


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def give_away(sock: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the socket that of another user. Only root can change its owner; otherwise the node's user changes."""
    if os.getuid() == 0:
        os.fchown(sock.fileno(), NOBODY, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)


async def is_accepted(listener: Listener, sock: socket.socket, host: str = "127.0.0.1") -> bool:
    def counts() -> tuple[int, int]:
        return len(listener._links), listener.stats.strangers_refused

    before = counts()
    sock.connect((host, listener.port))
    await until(lambda: counts() != before)
    return counts()[1] == before[1]


@linux_only
@pytest.mark.parametrize("settings", [{}, {"insecure": True}])
async def test_node_refuses_another_user_unless_it_is_insecure(tmp_path: Path, monkeypatch, caplog, settings) -> None:
    async with Node(tmp_path, host="127.0.0.1", **settings) as node:
        with socket.socket() as own, socket.socket() as other:
            assert node._engine.dialer.is_private == (not settings)
            assert await is_accepted(node._run._listener, own)
            give_away(other, monkeypatch)
            assert await is_accepted(node._run._listener, other) == bool(settings)
            if not settings:
                other.settimeout(PATIENCE)
                assert other.recv(1) == b""
    assert ("it runs as another user" in caplog.text) == (not settings)


@linux_only
@pytest.mark.parametrize(("listens", "dials"), [("127.0.0.1", "127.0.0.1"), *(OF_IPV6 if has_ipv6() else [])])
async def test_own_user_is_recognized_in_each_address_family(listens: str, dials: str) -> None:
    listener = await listen(listens, 0, Recorder(), CONFIG, is_private=True)
    with socket.socket(socket.AF_INET6 if ":" in dials else socket.AF_INET) as sock:
        assert listener.is_private
        assert await is_accepted(listener, sock, dials)
    await listener.close()


@linux_only
async def test_closed_connection_of_another_user_does_not_pass_for_roots(monkeypatch, caplog) -> None:
    """What it has sent is still there to be read."""
    owner = Recorder()
    listener = await listen("127.0.0.1", 0, owner, CONFIG, is_private=True)
    with socket.socket() as other, monkeypatch.context() as patch:
        give_away(other, patch)
        other.connect(("127.0.0.1", listener.port))
    with socket.socket() as own:
        assert await is_accepted(listener, own)
        await until(lambda: bool(owner.opened))
        await asyncio.sleep(0)
        assert len(owner.opened) == 1
    await listener.close()
    assert "refused" not in caplog.text


@linux_only
@pytest.mark.parametrize("ip", ["127.0.0.1", *(["::1"] if has_ipv6() else [])])
async def test_private_dialer_connects_only_to_its_own_user(ip: str, monkeypatch) -> None:
    owner = Recorder()
    dialer = Dialer(owner, CONFIG, random.Random(1), backoff=(0.001, 0.004), is_private=True)
    with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET) as port:
        port.bind((ip, 0))
        port.setblocking(False)
        dialer.want({"peer": port.getsockname()[:2]})
        await until(lambda: ("peer", "Connection refused") in owner.failed)
        with monkeypatch.context() as patch:
            give_away(port, patch)
            port.listen()
            await until(lambda: "it runs as another user" in owner.failed[-1][1])
            with pytest.raises(BlockingIOError):
                port.accept()
        os.fchown(port.fileno(), os.getuid(), -1)
        await until(lambda: bool(owner.opened))
        await dialer.close()


def no_netlink(*args: object) -> None:
    raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))


async def test_system_that_does_not_tell_the_user_stays_open_and_warns(monkeypatch, caplog) -> None:
    monkeypatch.setattr(portable, "_user_of", no_netlink)
    listener = await listen("127.0.0.1", 0, Recorder(), CONFIG, is_private=True)
    with socket.socket() as own:
        assert await is_accepted(listener, own)
    await listener.close()
    assert "all its users can reach the peer port" in caplog.text


@linux_only
async def test_later_failure_of_the_question_refuses_and_names_the_cause(monkeypatch, caplog) -> None:
    listener = await listen("127.0.0.1", 0, Recorder(), CONFIG, is_private=True)
    monkeypatch.setattr(portable, "_user_of", no_netlink)
    with socket.socket() as own:
        assert not await is_accepted(listener, own)
    await listener.close()
    assert "its user is not known: Address family not supported" in caplog.text
