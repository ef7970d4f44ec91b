"""Authenticated links on real sockets: messages, changes of the secret, and how strangers and relays are refused."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
import ssl
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from recorder import CONFIG, HELLO, PATIENCE, Recorder, entries

from raftfast.hot import wire
from raftfast.messages import Message
from raftfast.runtime.net import Dialer, Listener, PeerAuth, key_of, listen
from raftfast.runtime.net.peer_auth import proof, proof_frame

HOST = "127.0.0.1"
OLD, NEW = key_of(b"the secret of before"), key_of(b"the secret of today")
Pipe = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def trusting(*keys: bytes) -> PeerAuth:
    return PeerAuth.by_secrets(keys or (OLD,))


def of_release_0_1(*keys: bytes) -> PeerAuth:
    """Returns the `PeerAuth` of raftfast 0.1. It uses no ALPN, and only the channel binding `tls-unique`."""
    auth = trusting(*keys)
    for context in auth.contexts.values():
        context.set_alpn_protocols([])
    return auth


def new_dialer(owner: Recorder, auth: PeerAuth | None, port: int) -> Dialer:
    dialer = Dialer(owner, CONFIG, rng=random.Random(1), auth=auth, backoff=(0.001, 0.004))
    dialer.want({"n": (HOST, port)})
    return dialer


async def linked(ours: Recorder, theirs: Recorder, here: PeerAuth, there: PeerAuth) -> tuple[Dialer, Listener]:
    listener = await listen(HOST, 0, theirs, CONFIG, auth=there)
    dialer = new_dialer(ours, here, listener.port)
    await ours.until(lambda: ours.opened)
    await theirs.until(lambda: theirs.opened)
    return dialer, listener


async def close_all(*ends: Dialer | Listener) -> None:
    for end in ends:
        await end.close()


async def to_the_end(reader: asyncio.StreamReader) -> bytes:
    """Returns all that a peer sends until it closes the connection."""
    async with asyncio.timeout(PATIENCE):
        try:
            return await reader.read()
        except ConnectionError:
            return b""


async def by_tls(port: int) -> tuple[Pipe, bytes]:
    """Opens a TLS connection, as any stranger can. Returns it with its channel binding."""
    reader, writer = await asyncio.open_connection(HOST, port, ssl=of_release_0_1().contexts["dialer"])
    return (reader, writer), writer.get_extra_info("ssl_object").get_channel_binding("tls-unique")


async def member_by_hand(port: int) -> tuple[asyncio.StreamWriter, Callable[[bytes], bytes]]:
    """Opens an authenticated connection. Returns its writer, and a function that makes a TLS record.

    So a test can choose which records travel together.
    """
    reader, writer = await asyncio.open_connection(HOST, port)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = of_release_0_1().contexts["dialer"].wrap_bio(incoming, outgoing)
    while True:
        try:
            tls.do_handshake()
            break
        except ssl.SSLWantReadError:
            writer.write(outgoing.read())
            incoming.write(await reader.read(1 << 16))

    def record(data: bytes) -> bytes:
        tls.write(data)
        return outgoing.read()

    writer.write(record(proof_frame([proof(OLD, "dialer", tls.get_channel_binding("tls-unique"))])))
    return writer, record


async def hang_up(writer: asyncio.StreamWriter) -> None:
    writer.transport.abort()
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        await writer.wait_closed()


@pytest.mark.medium
async def test_messages_of_all_sizes_go_both_ways() -> None:
    ours, theirs = Recorder(), Recorder()
    dialer, listener = await linked(ours, theirs, trusting(), trusting())
    link, far = ours.opened[0], theirs.opened[0]
    assert (link.peer_ip, link.local_ip, far.peer_ip) == (HOST,) * 3
    assert link.descriptor > 0
    sent: list[Message] = [HELLO, entries(1, 16300), entries(2000, 4000), entries(3, 5), HELLO]
    for message in sent:
        assert link.send(message)
    assert far.send_many(sent)
    await theirs.until(lambda: len(theirs.messages) == len(sent))
    await ours.until(lambda: len(ours.messages) == len(sent))
    assert theirs.got() == ours.got() == sent
    assert link.stats.bytes_out == sum(len(wire.encode(message)) for message in sent)
    link.close("enough")
    await theirs.until(lambda: theirs.closed)
    assert (ours.reasons(), theirs.reasons()) == (["enough"], ["closed by the peer"])
    await close_all(dialer, listener)


def python_with(monkeypatch: pytest.MonkeyPatch, *kinds: str) -> set[str]:
    """Simulates a Python that provides these channel bindings. Returns the set of those that are used."""
    used = set()

    def get_channel_binding(tls: ssl.SSLObject, kind: str) -> bytes:
        if kind not in kinds:
            raise ValueError(kind)
        used.add(kind)
        unique = tls._sslobj.get_channel_binding("tls-unique")
        return unique if kind == "tls-unique" else unique[::-1]

    monkeypatch.setattr(ssl.SSLObject, "get_channel_binding", get_channel_binding)
    monkeypatch.setattr(ssl, "CHANNEL_BINDING_TYPES", list(kinds))
    return used


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kinds", "with_new", "with_old"),
    [
        (["tls-unique"], "tls-unique", "tls-unique"),
        (["tls-unique", "tls-exporter"], "tls-exporter", "tls-unique"),
        (["tls-exporter"], "tls-exporter", None),
        ([], None, None),
    ],
)
async def test_members_use_the_best_channel_binding_that_both_have(
    kinds: list[str], with_new: str | None, with_old: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    used = python_with(monkeypatch, *kinds)
    new, old = trusting(), of_release_0_1()
    for here, there, expected in ((new, new, with_new), (new, old, with_old), (old, new, with_old)):
        used.clear()
        ours, theirs = Recorder(), Recorder()
        if expected is not None:
            await close_all(*await linked(ours, theirs, here, there))
            assert used == {expected}
            continue
        listener = await listen(HOST, 0, theirs, CONFIG, auth=there)
        dialer = new_dialer(ours, here, listener.port)
        await ours.until(lambda ours=ours: ours.failed)
        assert "upgrade Python" in ours.failed[0][1]
        assert not ours.opened + theirs.opened
        await close_all(dialer, listener)


async def test_a_large_frame_is_encrypted_in_pieces() -> None:
    """TLS never gives back the memory that it took once, so each link of a leader would hold 20 MB."""
    ours, theirs = Recorder(), Recorder()
    dialer, listener = await linked(ours, theirs, trusting(), trusting())
    cipher: Any = ours.opened[0].cipher
    outgoing, pieces = cipher._outgoing, []
    cipher._outgoing = SimpleNamespace(read=lambda: pieces.append(outgoing.pending) or outgoing.read(), pending=0)
    assert ours.opened[0].send(entries(1000, 4000))
    await theirs.until(lambda: theirs.messages)
    assert theirs.got() == [entries(1000, 4000)]
    assert max(pieces) < 300_000
    await close_all(dialer, listener)


async def test_event_loop_leaves_the_cipher_of_an_offloaded_link_alone() -> None:
    ours, theirs = Recorder(), Recorder()
    dialer, listener = await linked(ours, theirs, trusting(), trusting())
    link = theirs.opened[0]
    assert link.cipher is not None
    with socket.socket(fileno=os.dup(link.begin_offload())) as offloaded:
        assert ours.opened[0].send(HELLO)
        unread = link.cipher.decrypt(await asyncio.get_running_loop().sock_recv(offloaded, 1 << 16))
    assert not theirs.messages
    link.take_back(unread)
    assert link.send(HELLO)
    assert ours.opened[0].send(entries(1, 10))
    await theirs.until(lambda: len(theirs.got()) == 2)
    await ours.until(lambda: ours.messages)
    assert (theirs.got(), ours.got()) == ([HELLO, entries(1, 10)], [HELLO])
    assert link.begin_offload() >= 0
    link.send(HELLO)
    await ours.until(lambda: ours.closed)
    assert (theirs.reasons(), ours.got()) == (["it was used while it was offloaded"], [HELLO])
    await close_all(dialer, listener)


async def test_link_is_closed_if_tls_has_failed_while_it_was_offloaded() -> None:
    ours, theirs = Recorder(), Recorder()
    dialer, listener = await linked(ours, theirs, trusting(), trusting())
    link = theirs.opened[0]
    assert link.cipher is not None
    assert link.begin_offload() >= 0
    link.take_back(link.cipher.decrypt(b"\x17\x03\x03\x00\x20" + bytes(32)))
    await theirs.until(lambda: theirs.closed)
    assert theirs.reasons()[0].startswith("TLS: ")
    await close_all(dialer, listener)


async def test_node_knows_which_secret_each_link_uses() -> None:
    ours, theirs, here, there = Recorder(), Recorder(), trusting(NEW, OLD), trusting(OLD)
    dialer, listener = await linked(ours, theirs, here, there)
    assert (here.links_by_old_secret, there.links_by_old_secret) == (1, 0)
    there.update_from(trusting(NEW, OLD))
    assert there.links_by_old_secret == 1
    for channel in there.update_from(trusting(NEW, OLD)):
        channel.link.close("made anew")
    await ours.until(lambda: len(ours.opened) == 2)
    await theirs.until(lambda: len(theirs.opened) == 2)
    assert (here.links_by_old_secret, there.links_by_old_secret) == (0, 0)
    assert here.update_from(trusting(NEW)) == []
    assert there.update_from(trusting(OLD)) == [], "the link is closed: its secret is gone"
    await theirs.until(lambda: len(theirs.closed) == 2)
    assert theirs.reasons()[1] == "its secret is no longer accepted"
    await close_all(dialer, listener)
    assert not here.channels | there.channels


@pytest.mark.parametrize("plain", [False, True], ids=["another-secret", "no-secret"])
def test_nodes_without_a_common_secret_get_no_link(run: Any, plain: bool, caplog: pytest.LogCaptureFixture) -> None:
    """This is the same whichever end dials. Only a dialler without a secret sees its connection open."""

    async def main() -> None:
        one, other = Recorder(), Recorder()
        one.on_opened = lambda link: link.send(HELLO)
        trusts = (trusting(OLD), None if plain else trusting(NEW))
        ends: list[Dialer | Listener] = []
        for here, there in (trusts, trusts[::-1]):
            listener = await listen(HOST, 0, other, CONFIG, auth=there)
            ends += [new_dialer(one, here, listener.port), listener]
        if plain:
            await one.until(lambda: len(one.failed) > 2 and len(one.closed) > 2)
            assert set(one.reasons()) == {
                "closed by the peer before HI: it has a secret, and this node has none, or no node is behind that port"
                ", or it runs as another user",
            }
        else:
            await one.until(lambda: len(one.failed) > 4)
            assert not one.opened + other.opened
        assert set(one.failed) == {("n", "it has no common secret with this node")}
        assert not other.messages
        await close_all(*ends)

    run(main())
    said = {record.getMessage().split(" ", 1)[1] for record in caplog.records}
    assert (
        "closed the link during authentication: it has another secret or none, or no node is behind that port" in said
    )
    if plain:
        hint = "it has a secret, and this node has none, or no node is behind that port, or it runs as another user"
        assert f"closed the link before HI: {hint}" in said
        assert f"{HOST}: it uses no secret" in said
        assert f"{HOST}: it uses a secret, and this node has none" in said
    else:
        assert f"{HOST}: it has another secret" in said
    assert len(caplog.records) <= 4, "each is said once"


async def refused(auth: PeerAuth, say: Callable[[int], Any]) -> tuple[bytes, Recorder, Listener]:
    """Lets `say` connect to a listener as a stranger. Returns the answer, the owner and the listener."""
    owner = Recorder()
    listener = await listen(HOST, 0, owner, CONFIG, auth=auth)
    answer = await say(listener.port)
    assert listener.stats.strangers_refused == 1
    assert not owner.told
    await listener.close()
    return answer, owner, listener


@pytest.mark.parametrize("first", [wire.encode(HELLO), b"GET / HTTP/1.1\r\n\r\n", b"\0", b"\x16" + b"x" * 40])
async def test_client_without_tls_gets_no_bus_message(first: bytes) -> None:
    async def say(port: int) -> bytes:
        reader, writer = await asyncio.open_connection(HOST, port)
        writer.write(first)
        answer = await to_the_end(reader)
        await hang_up(writer)
        return answer

    answer, _, _ = await refused(trusting(), say)
    assert len(answer) <= (7 if first[0] == 0x16 else 0), "an alert of TLS at most"


@pytest.mark.medium
@pytest.mark.parametrize(
    "frame",
    [
        lambda binding: wire.encode(HELLO),
        lambda binding: proof_frame([proof(NEW, "dialer", binding)]),
        lambda binding: proof_frame([proof(OLD, "listener", binding)]),
        lambda binding: proof_frame([proof(OLD, "dialer", binding[::-1])]),
        lambda binding: proof_frame([proof(OLD, "dialer", binding)]) + wire.encode(HELLO),
        lambda binding: b"RAFT\x00\x00\x01\x01PROOF ",
    ],
    ids=["hello", "another-secret", "other-side", "other-channel", "not-waiting", "too-long"],
)
async def test_client_without_a_valid_proof_gets_no_answer(frame: Callable[[bytes], bytes]) -> None:
    async def say(port: int) -> bytes:
        (reader, writer), binding = await by_tls(port)
        writer.write(frame(binding))
        answer = await to_the_end(reader)
        await hang_up(writer)
        return answer

    answer, _, _ = await refused(trusting(), say)
    assert answer == b""


def test_tls_1_2_is_refused(run: Any) -> None:
    """Its `tls-unique` does not identify a connection reliably."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2

    async def say(port: int) -> bytes:
        with pytest.raises(ssl.SSLError, match="protocol version"):
            await asyncio.open_connection(HOST, port, ssl=context)
        return b""

    run(refused(trusting(), say))


async def test_dialer_refuses_its_own_proof_if_a_peer_sends_it_back() -> None:
    async def reflect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(256))
        said.append(await to_the_end(reader))
        await hang_up(writer)

    said: list[bytes] = []
    ours = Recorder()
    mirror = await asyncio.start_server(reflect, HOST, 0, ssl=trusting().contexts["listener"])
    dialer = new_dialer(ours, trusting(), mirror.sockets[0].getsockname()[1])
    await ours.until(lambda: len(ours.failed) > 1)
    assert not ours.opened
    await dialer.close()
    mirror.close()
    while len(said) < len(ours.failed) or len(asyncio.all_tasks()) > 1:
        await asyncio.sleep(0)
    assert set(said) == {b""}, "no HELLO to who has proved nothing"


async def test_stranger_that_was_dialled_cannot_send_too_much() -> None:
    """A member's address can pass to a stranger. Session tickets without end from it would block the loop."""

    async def flood(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await to_the_end(reader)
        await hang_up(writer)

    ours, context = Recorder(), trusting().contexts["listener"]
    context.num_tickets = 100
    server = await asyncio.start_server(flood, HOST, 0, ssl=context)
    dialer = new_dialer(ours, trusting(), server.sockets[0].getsockname()[1])
    await ours.until(lambda: ours.failed)
    assert ours.failed[0] == ("n", "it sent more than 16384 bytes without authenticating itself")
    await dialer.close()
    server.close()
    await _no_task_left()


async def test_link_is_made_again_if_the_secrets_change_during_its_handshake() -> None:
    """Otherwise it would use the old secret for ever, although both ends have the new one."""
    here = trusting(OLD)

    async def member(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        binding = writer.get_extra_info("ssl_object").get_channel_binding("tls-unique")
        offered.append(await reader.read(256))
        if len(offered) == 1:
            here.update_from(trusting(NEW, OLD))
        writer.write(proof_frame([proof(OLD, "listener", binding)]))
        await to_the_end(reader)
        await hang_up(writer)

    offered: list[bytes] = []
    ours = Recorder()
    server = await asyncio.start_server(member, HOST, 0, ssl=of_release_0_1().contexts["listener"])
    dialer = new_dialer(ours, here, server.sockets[0].getsockname()[1])
    await ours.until(lambda: ours.opened)
    assert ours.failed == [("n", "the secrets changed during the handshake")]
    assert [len(each) for each in offered] == [78, 143]
    await dialer.close()
    server.close()
    await _no_task_left()


async def relay(port: int, flip_after: int | None, make: Callable[..., PeerAuth] = trusting) -> asyncio.Server:
    """Starts a relay between a dialler and the listener at `port`.

    If `flip_after` is None, the relay ends TLS itself, on both sides. Otherwise it passes bytes on, and changes one bit
    after that many bytes from the dialler.
    """
    contexts = make().contexts if flip_after is None else {"dialer": None, "listener": None}

    async def pass_on(source: asyncio.StreamReader, target: asyncio.StreamWriter, flip: int | None) -> None:
        passed = 0
        try:
            while data := bytearray(await source.read(1 << 16)):
                if flip is not None and passed <= flip < passed + len(data):
                    data[flip - passed] ^= 1
                passed += len(data)
                target.write(data)
        except ConnectionError, ssl.SSLError:
            pass
        target.close()

    async def between(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, back = await asyncio.open_connection(HOST, port, ssl=contexts["dialer"])
        await asyncio.gather(pass_on(reader, back, flip_after), pass_on(there, writer, None))
        await hang_up(writer)
        await hang_up(back)

    return await asyncio.start_server(between, HOST, 0, ssl=contexts["listener"])


@pytest.mark.parametrize("make", [trusting, of_release_0_1])
async def test_relay_that_ends_tls_itself_gets_no_link(make: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """This also holds if it makes members that have `tls-exporter` use `tls-unique`."""
    used = python_with(monkeypatch, "tls-unique", "tls-exporter")
    ours, theirs = Recorder(), Recorder()
    listener = await listen(HOST, 0, theirs, CONFIG, auth=trusting())
    between = await relay(listener.port, None, make)
    dialer = new_dialer(ours, trusting(), between.sockets[0].getsockname()[1])
    await ours.until(lambda: len(ours.failed) > 1)
    assert not ours.opened + theirs.opened
    assert used == {"tls-exporter" if make is trusting else "tls-unique"}
    between.close()
    await close_all(dialer, listener)
    await _no_task_left()


async def test_link_is_closed_if_a_relay_changes_one_bit() -> None:
    ours, theirs = Recorder(), Recorder()
    listener = await listen(HOST, 0, theirs, CONFIG, auth=trusting())
    between = await relay(listener.port, 5000)
    dialer = new_dialer(ours, trusting(), between.sockets[0].getsockname()[1])
    await ours.until(lambda: ours.opened)
    assert ours.opened[0].send(HELLO)
    await theirs.until(lambda: theirs.messages)
    assert ours.opened[0].send(entries(10, 1000))
    await theirs.until(lambda: theirs.closed)
    assert theirs.got() == [HELLO]
    assert theirs.reasons()[0].startswith("TLS: ")
    await ours.until(lambda: ours.closed)
    between.close()
    await close_all(dialer, listener)
    await _no_task_left()


async def test_answer_to_a_message_before_a_damaged_record_is_dropped() -> None:
    """TLS can't send the answer any more. An error in the owner would end the node."""
    theirs = Recorder()
    theirs.on_messages = lambda link, messages: link.send(HELLO)
    listener = await listen(HOST, 0, theirs, CONFIG, auth=trusting())
    writer, record = await member_by_hand(listener.port)
    good, changed = record(wire.encode(HELLO)), bytearray(record(wire.encode(HELLO)))
    changed[-1] ^= 1
    writer.write(good + changed)
    await theirs.until(lambda: theirs.closed)
    assert theirs.got() == [HELLO]
    assert theirs.reasons()[0].startswith("TLS: ")
    await hang_up(writer)
    await listener.close()


async def _no_task_left() -> None:
    """Waits until the tasks of the relay have seen their connections end."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    if others:
        await asyncio.wait(others, timeout=PATIENCE)
