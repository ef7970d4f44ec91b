"""`Node(...)` derives the keys of its secrets while it reads its typed data."""

from __future__ import annotations

import hashlib
import os
import secrets
import threading

import pytest

import raftfast


@pytest.fixture
def deriving_threads(monkeypatch) -> list[threading.Thread]:
    threads, derive = [], hashlib.pbkdf2_hmac
    monkeypatch.setattr(hashlib, "pbkdf2_hmac", lambda *it: threads.append(threading.current_thread()) or derive(*it))
    return threads


@pytest.mark.medium
@pytest.mark.parametrize("setting", ["secret", "secret_file"])
async def test_key_is_derived_once_in_a_thread_that_ends_before_a_fork_can(tmp_path, deriving_threads, setting) -> None:
    file = tmp_path / "secret"
    file.write_text(secrets.token_hex(16))
    given = {setting: file.read_text() if setting == "secret" else file}
    node = raftfast.Node(tmp_path / "data", host="127.0.0.1", bus_port=0, **given)
    assert [each.is_alive() for each in deriving_threads] == [False]
    async with node:
        assert len(deriving_threads) == 1


@pytest.mark.parametrize("content", [None, "short"])
async def test_bad_secret_file_is_reported_only_by_the_start(tmp_path, content: str | None) -> None:
    file = tmp_path / "secret"
    if content is not None:
        file.write_text(content)
    node = raftfast.Node(tmp_path / "data", host="127.0.0.1", bus_port=0, secret_file=file)
    with pytest.raises(raftfast.ConfigError, match="raftfast secret FILE"):
        await node.start()


def test_secret_in_a_pipe_is_left_for_the_start(tmp_path) -> None:
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe:
        os.write(writer, b"a secret in a pipe")
        os.close(writer)
        raftfast.Node(tmp_path, host="127.0.0.1", bus_port=0, secret_file=f"/dev/fd/{reader}")
        assert pipe.read() == b"a secret in a pipe"
