"""Proofs of a secret: the test vectors of the protocol, and proofs that are refused."""

from __future__ import annotations

import ssl
from types import SimpleNamespace
from typing import Any

import pytest

from raftfast.errors import ConfigError
from raftfast.runtime.net import PeerAuth, key_of
from raftfast.runtime.net.peer_auth import Side, binding_of, proof, proof_frame

BINDING = bytes(range(48))
OLD, NEW = b"an example of a secret", b"new secret 0123456789"

VECTORS = {
    OLD: (
        "6b5be61c60a2ee1b29c076d84abed7aa87603a898d8415c7dac477fbeeb512aa",
        "d6dd9656f204401bd62f9a6a85ddbab52753ac26bb08eaad35644984cfe23cea",
        "6fc9769468ef967709a14d78ee5935d5169a3aeb964f5613132aa4b098974d07",
    ),
    NEW: (
        "7b3b588844d662f9167ed922bd129311986c99624453234f2d30db750cc4b7f4",
        "1c3386318d5f9805e90264ac2bfdb2bf9c3d08638923a2e79a0f1df8884b00e4",
        "9160b9ce1b26176ffc7475ae12d45f4e41fab6a2ce085a4cabab608e2fe44fb2",
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("secret", VECTORS)
def test_key_and_proofs_match_the_vectors_of_the_protocol(secret: bytes) -> None:
    key, dialer, listener = VECTORS[secret]
    assert key_of(secret).hex() == key
    assert proof(key_of(secret), "dialer", BINDING) == dialer.encode()
    assert proof(key_of(secret), "listener", BINDING) == listener.encode()


def test_proof_frames_match_the_protocol() -> None:
    one, two = b"1" * 64, b"2" * 64
    assert proof_frame([one]) == b"RAFT\x00\x00\x00\x4ePROOF " + one
    assert proof_frame([one, two]) == b"RAFT\x00\x00\x00\x8fPROOF " + one + b" " + two


@pytest.mark.parametrize(
    ("chosen", "used"),
    [(None, b"tls-unique"), ("tls-exporter", b"tls-exporter"), ("tls-server-end-point", b"tls-unique")],
)
def test_a_peer_cannot_choose_another_channel_binding(chosen: str | None, used: bytes) -> None:
    """`tls-server-end-point` would be the same on all connections, because all nodes have the same certificate."""
    tls: Any = SimpleNamespace(selected_alpn_protocol=lambda: chosen, get_channel_binding=str.encode)
    assert binding_of(tls) == used


def test_invalid_alpn_protocol_gives_no_channel_binding() -> None:
    tls: Any = SimpleNamespace(selected_alpn_protocol=b"\xff".decode, get_channel_binding=str.encode)
    assert binding_of(tls) == b""


def trusting(*secrets: bytes) -> PeerAuth:
    return PeerAuth.by_secrets(tuple(map(key_of, secrets)))


@pytest.mark.parametrize(
    ("theirs", "ours", "common"),
    [
        ([OLD], [OLD], OLD),
        ([NEW, OLD], [OLD], OLD),
        ([OLD], [NEW, OLD], OLD),
        ([OLD, NEW], [NEW, OLD], NEW),
        ([OLD], [NEW], None),
    ],
)
def test_listener_uses_its_first_secret_that_the_dialer_also_has(
    theirs: list[bytes], ours: list[bytes], common: bytes | None
) -> None:
    said = proof_frame(trusting(*theirs).proofs("dialer", BINDING))
    assert trusting(*ours).verify_proof("dialer", BINDING, said) == (key_of(common) if common else None)


@pytest.mark.parametrize(
    "change",
    [
        lambda frame: frame[:-1],
        lambda frame: frame + b"\n",
        lambda frame: frame.replace(b"PROOF", b"HELLO"),
        lambda frame: frame.replace(b"\x4e", b"\x8f", 1),
        lambda frame: frame[:14] + frame[14:].upper(),
        lambda frame: b"",
    ],
)
def test_invalid_proof_frame_is_refused(change) -> None:
    auth = trusting(OLD)
    frame = proof_frame(auth.proofs("dialer", BINDING))
    assert auth.verify_proof("dialer", BINDING, frame)
    assert auth.verify_proof("dialer", BINDING, change(frame)) is None


@pytest.mark.parametrize(("side", "binding"), [("listener", BINDING), ("dialer", BINDING[::-1])])
def test_proof_of_the_other_side_or_of_another_channel_is_refused(side: Side, binding: bytes) -> None:
    auth = trusting(OLD)
    said = proof_frame(auth.proofs("dialer", BINDING))
    assert auth.verify_proof(side, binding, said) is None


def test_listener_that_sends_two_proofs_is_refused() -> None:
    auth = trusting(NEW, OLD)
    assert auth.verify_proof("listener", BINDING, proof_frame(auth.proofs("listener", BINDING))) is None


@pytest.mark.parametrize("ours", ["dialer", "listener"])
def test_peer_cannot_choose_a_costly_key_exchange(ours: Side) -> None:
    """One of 8192 bits would block the loop for 140 ms, so eight a second would stop a node."""
    contexts = trusting(OLD).contexts
    contexts["listener" if ours == "dialer" else "dialer"].set_ecdh_curve("ffdhe2048")
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialer = contexts["dialer"].wrap_bio(back, there)
    listener = contexts["listener"].wrap_bio(there, back, server_side=True)
    with pytest.raises(ssl.SSLWantReadError):
        dialer.do_handshake()
    with pytest.raises(ssl.SSLError, match="NO_SUITABLE"):
        listener.do_handshake()


def test_authentication_needs_at_least_one_secret() -> None:
    with pytest.raises(ConfigError):
        PeerAuth.by_secrets(())
