"""Tests of the writer's thread while it has an encrypted link."""

from __future__ import annotations

import atexit
import contextlib
import os
import random
import select
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from collections.abc import Iterator

import pytest
from test_offload import LEADER, OTHERS, TERM, commands, needs_thread

from raftfast.hot import wire
from raftfast.messages import AppendEntriesAck, Message
from raftfast.runtime.net import PeerAuth, key_of
from raftfast.runtime.net.cipher import Cipher
from twins import load_twin

pytestmark = needs_thread


def connected_ciphers(kind: type[Cipher]) -> tuple[Cipher, Cipher]:
    """Returns the ciphers of a leader and a follower after their handshake. The follower's is of the class `kind`."""
    contexts = PeerAuth.by_secrets((key_of(b"the secret of this test"),)).contexts
    ends = []
    for side in ("dialer", "listener"):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends.append((contexts[side].wrap_bio(incoming, outgoing, side == "listener"), incoming, outgoing))
    for (tls, _, outgoing), (_, of_peer, _) in (ends, ends[::-1]) * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        of_peer.write(outgoing.read())
    return Cipher(*ends[0]), kind(*ends[1])


class OffloadedLink:
    """A compiled writer whose thread has one end of an encrypted socket pair. The test is the leader."""

    def __init__(self, kind: type[Cipher] = Cipher) -> None:
        self.leader, self.link = socket.socketpair()
        self.link.setblocking(False)
        self.leader_cipher, self.cipher = connected_ciphers(kind)
        self.file, path = tempfile.mkstemp()
        os.unlink(path)
        disk = load_twin("c", "disk")
        self.writer = disk.Writer()
        self.offload = disk.Offload(LEADER, TERM, 10, TERM, 0)
        self._decoder = wire.FrameDecoder()

    def begin_offload(self) -> bool:
        return self.writer.begin_offload(self.offload, self.link.fileno(), self.file, 0, 0, 60.0, self.cipher)

    def send(self, *messages: Message) -> None:
        self.leader.sendall(self.leader_cipher.encrypt(b"".join(map(wire.encode, messages))))

    def acks(self, seconds: float = 5.0) -> list[int] | None:
        """Waits for bytes. Returns the indexes that they acknowledge, or None if the connection has ended."""
        if not select.select([self.leader], [], [], seconds)[0]:
            return []
        data = self.leader.recv(1 << 20)
        plain = self.leader_cipher.decrypt(data)
        assert self.leader_cipher.end_reason is None
        return [message.index for message in self._decoder.feed(plain)] if data else None

    def wait_for_its_end(self) -> None:
        while not self.offload.has_ended:
            assert select.select([self.writer], [], [], 5)[0]
            self.offload.take_message()

    def close(self) -> None:
        self.writer.close()
        self.leader.close()
        self.link.close()
        os.close(self.file)


@contextlib.contextmanager
def offloading(kind: type[Cipher] = Cipher) -> Iterator[OffloadedLink]:
    with contextlib.closing(OffloadedLink(kind)) as offloaded:
        assert offloaded.begin_offload()
        yield offloaded


def run_alone(function: str) -> str:
    """Runs a function of this module in a process, and returns its output. A deadlock there can't stop the tests."""
    program = f"import sys; sys.path[:0] = {sys.path!r}; import {__name__} as m; m.{function}()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_thread_decrypts_commands_in_any_pieces_and_encrypts_its_answers():
    with offloading() as offloaded:
        message = commands(b"3 APP " + b"x" * 40_000)
        data = offloaded.leader_cipher.encrypt(wire.encode(message))
        for start in range(0, len(data), 7001):
            offloaded.leader.sendall(data[start : start + 7001])
            time.sleep(0.001)
        assert offloaded.acks() == [11]
        assert os.pread(offloaded.file, 50_000, 0).endswith(message.lines[0] + b"\n")
        assert offloaded.offload.take_message() == message


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(40))
def test_both_directions_go_on_without_a_gap_after_the_link_is_taken_back(seed):
    """If the thread encrypted an acknowledgement that it may not send, the leader could not decrypt the next one."""
    rng = random.Random(seed)
    with offloading() as offloaded:
        sent = [commands(b"3 APP " + b"x" * rng.choice((1, 9000)), index=10 + each) for each in range(12)]
        for message in sent:
            offloaded.send(message)
            time.sleep(rng.choice((0, 0, 0.0001)))
        offloaded.writer.take_back()
        taken = offloaded.offload.take_message()
        begun, unread = offloaded.offload.end()
        offloaded.link.sendall(offloaded.cipher.encrypt(wire.encode(AppendEntriesAck(TERM, True, 99))))
        stored = len(taken.lines) if taken else 0
        assert [10, *offloaded.acks()][-2:] == [10 + stored, 99]
        with contextlib.suppress(BlockingIOError):
            unread += offloaded.cipher.decrypt(offloaded.link.recv(1 << 20))
        assert wire.FrameDecoder().feed(unread) == sent[stored + (len(begun.lines) if begun else 0) :]


def test_nothing_is_encrypted_for_a_write_that_ends_after_the_link_was_taken_back():
    class Watched(Cipher):
        decrypted = threading.Event()
        encrypted = 0

        def decrypt(self, data: bytes) -> bytes:
            Watched.decrypted.set()
            time.sleep(0.02)  # so that `take_back` waits for the lock, and gets it when the write begins
            return super().decrypt(data)

        def encrypt(self, data: bytes) -> bytes:
            Watched.encrypted += 1
            return super().encrypt(data)

    begun = None
    while begun is None:
        Watched.decrypted.clear()
        Watched.encrypted = 0
        with offloading(Watched) as offloaded:
            offloaded.send(commands(b"3 APP " + b"x" * 100_000))
            assert Watched.decrypted.wait(5)
            offloaded.writer.take_back()
            offloaded.offload.take_message()
            begun, _ = offloaded.offload.end()
    assert Watched.encrypted == 0


def test_other_message_comes_back_decrypted():
    with offloading() as offloaded:
        offloaded.send(commands(b"3 APP one"), OTHERS["a later term"])
        assert offloaded.acks() == [11]
        offloaded.wait_for_its_end()
        offloaded.writer.take_back()
        assert offloaded.offload.end() == (None, wire.encode(OTHERS["a later term"]))


def test_changed_record_ends_the_offload_with_a_reason_and_stores_nothing():
    with offloading() as offloaded:
        record = bytearray(offloaded.leader_cipher.encrypt(wire.encode(commands(b"3 APP one"))))
        record[20] ^= 1
        offloaded.leader.sendall(record)
        offloaded.wait_for_its_end()
        assert offloaded.cipher.end_reason.startswith("TLS: ")
        assert (offloaded.acks(0), os.pread(offloaded.file, 100, 0)) == ([], b"")


@pytest.mark.parametrize("method", ["encrypt", "decrypt"])
def test_connection_ends_if_the_cipher_raises(method):
    def fail(cipher: Cipher, data: bytes) -> bytes:
        raise ssl.SSLError

    with offloading(type("Failing", (Cipher,), {method: fail})) as offloaded:
        offloaded.send(commands(b"3 APP one"))
        assert offloaded.acks() is None
        offloaded.wait_for_its_end()


def test_connection_ends_if_an_acknowledgement_finds_no_room():
    """A later record would be refused by the leader, so the link must not look healthy."""
    with offloading() as offloaded:
        with contextlib.suppress(BlockingIOError):
            while True:
                offloaded.link.send(bytes(4096))
        offloaded.send(commands())
        offloaded.wait_for_its_end()
        assert offloaded.link.recv(1) == b""


class Slow(Cipher):
    """Needs the GIL again after the test has heard that it has begun."""

    has_begun = threading.Event()

    def decrypt(self, data: bytes) -> bytes:
        Slow.has_begun.set()
        time.sleep(0.05)
        return super().decrypt(data)


def wait_for_the_lock_in_each_way() -> None:
    with offloading(Slow) as offloaded:
        for call in (offloaded.offload.take_message, offloaded.offload.counts, offloaded.writer.take_back):
            Slow.has_begun.clear()
            offloaded.send(commands())
            assert Slow.has_begun.wait(5)
            call()
            print(offloaded.acks())


@pytest.mark.medium
def test_waiting_for_the_offload_lets_its_thread_have_the_gil():
    assert run_alone("wait_for_the_lock_in_each_way") == "[10]\n" * 3


class Late:
    """Uses an offload while the interpreter deletes its modules, when no other thread can get the GIL any more."""

    def __init__(self, offloaded: OffloadedLink) -> None:
        self.record = offloaded.leader_cipher.encrypt(wire.encode(commands()))
        self.calls = offloaded.leader.send, time.sleep, offloaded.writer.take_back, os.write

    def __del__(self) -> None:
        send, sleep, take_back, write = self.calls
        send(self.record)
        sleep(0.05)
        take_back()
        write(1, b"taken back\n")


def end_while_the_link_is_offloaded() -> None:
    offloaded = OffloadedLink(Slow)
    assert offloaded.begin_offload()
    offloaded.send(commands())
    assert Slow.has_begun.wait(5)
    sys.modules["__main__"].late = Late(offloaded)


@pytest.mark.medium
def test_interpreter_can_end_while_the_thread_uses_the_cipher():
    assert run_alone("end_while_the_link_is_offloaded") == "taken back\n"


def offload_after_the_exit_handlers() -> None:
    offloaded = OffloadedLink()
    atexit._run_exitfuncs()
    print(offloaded.begin_offload())
    offloaded.close()


@pytest.mark.medium
def test_no_encrypted_link_is_offloaded_once_the_interpreter_ends():
    assert run_alone("offload_after_the_exit_handlers") == "False\n"


@pytest.mark.medium
def test_forked_child_can_end_while_the_thread_uses_the_cipher():
    assert run_alone("fork_while_the_offload_is_locked") == "0 [10]\n"


def fork_while_the_offload_is_locked() -> None:
    warnings.simplefilter("ignore", DeprecationWarning)  # for a fork beside threads
    with offloading(Slow) as offloaded:
        offloaded.send(commands())
        assert Slow.has_begun.wait(5)
        child = os.fork()
        if child == 0:
            sys.exit()
        print(os.waitpid(child, 0)[1], offloaded.acks())
