"""Links that use certificates instead of a secret: a node with a certificate of the cluster's CA is a member."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from recorder import CONFIG, HELLO, Recorder

from raftfast.runtime.net import Dialer, PeerAuth, listen

pytestmark = pytest.mark.medium

HOST = "127.0.0.1"


def certified(folder: Path, ca: trustme.CA, trusted: trustme.CA) -> PeerAuth:
    """Returns the `PeerAuth` of a node that has a certificate of `ca` and accepts those of `trusted`."""
    folder.mkdir()
    issued = ca.issue_cert("some.node")
    issued.cert_chain_pems[0].write_to_path(folder / "cert")
    issued.private_key_pem.write_to_path(folder / "key")
    trusted.cert_pem.write_to_path(folder / "ca")
    return PeerAuth.by_certificates(*(folder / name for name in ("cert", "key", "ca")))


async def test_nodes_with_certificates_of_one_ca_connect_without_a_secret(tmp_path: Path) -> None:
    ca = trustme.CA()
    here, there = certified(tmp_path / "a", ca, ca), certified(tmp_path / "b", ca, ca)
    ours, theirs = Recorder(), Recorder()
    listener = await listen(HOST, 0, theirs, CONFIG, auth=there)
    dialer = Dialer(ours, CONFIG, rng=random.Random(1), auth=here)
    ours.on_opened = lambda link: link.send(HELLO)
    dialer.want({"n": (HOST, listener.port)})
    await theirs.until(lambda: theirs.messages)
    assert theirs.opened[0].send(HELLO)
    await ours.until(lambda: ours.messages)
    assert (here.links_by_old_secret, ours.got(), theirs.got()) == (0, [HELLO], [HELLO])
    here.update_from(here)
    assert not ours.closed, "new files hold for new links"
    await dialer.close()
    await listener.close()


@pytest.mark.parametrize("who", ["dialler", "listener", "secret", "plain"])
async def test_node_without_a_certificate_of_the_ca_gets_no_link(tmp_path: Path, who: str) -> None:
    """`who` says which end is the stranger, or what it uses instead of a certificate."""
    ca, other = trustme.CA(), trustme.CA()
    member = certified(tmp_path / "a", ca, ca)
    stranger = {
        "secret": PeerAuth.by_secrets((b"k" * 32,)),
        "plain": None,
    }.get(who, certified(tmp_path / "b", other, ca))
    ours, theirs = Recorder(), Recorder()
    here, there = (member, stranger) if who == "listener" else (stranger, member)
    listener = await listen(HOST, 0, theirs, CONFIG, auth=there)
    dialer = Dialer(ours, CONFIG, rng=random.Random(1), auth=here, backoff=(0.001, 0.004))
    ours.on_opened = lambda link: link.send(HELLO)
    dialer.want({"n": (HOST, listener.port)})
    await ours.until(lambda: len(ours.failed) + len(ours.closed) > 2)
    assert not theirs.messages
    assert not ours.messages
    if who != "listener":
        assert not theirs.opened
        assert listener.stats.strangers_refused
    await dialer.close()
    await listener.close()


def test_key_with_a_pass_phrase_is_refused_without_a_prompt(tmp_path: Path) -> None:
    """A running node would wait at its terminal for the pass phrase, and could not end before."""
    certified(tmp_path / "a", trustme.CA(), trustme.CA())
    cert, key, ca = (str(tmp_path / "a" / name) for name in ("cert", "key", "ca"))
    plain = serialization.load_pem_private_key(Path(key).read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"secret")
    Path(key).write_bytes(plain.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked))
    paths = [cert, key, ca]
    call = f"from pathlib import *; from raftfast.runtime.net import *; PeerAuth.by_certificates(*map(Path, {paths}))"
    # without a terminal, the pass phrase would be read from standard input
    asked = subprocess.run(
        [sys.executable, "-c", call], input=b"secret\n", stderr=subprocess.PIPE, start_new_session=True, check=False
    )
    assert b"ConfigError: %s and %s are not a certificate and its key" % (cert.encode(), key.encode()) in asked.stderr
    assert b"pass phrase" not in asked.stderr
