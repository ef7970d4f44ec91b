"""Encrypted links are replaced before their keys have been used too much, and no caller notices."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from client_cluster import site, until
from raftfast.runtime.net import cipher

LIMIT = 100_000


@pytest.mark.medium
async def test_no_key_of_a_member_or_client_encrypts_much_more_than_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    encrypted = Counter[cipher.Cipher]()
    encrypt = cipher.Cipher.encrypt

    def counted(self: cipher.Cipher, data: bytes) -> bytes:
        encrypted[self] += len(data)
        return encrypt(self, data)

    monkeypatch.setattr(cipher, "_MAX_BYTES", LIMIT)
    monkeypatch.setattr(cipher.Cipher, "encrypt", counted)
    # A link ends only after a whole write. A follower that was slow to reconnect must not get all it lacks in one.
    settings = {"max_append_bytes": 3000, "max_inflight": 8}
    async with site(tmp_path, secret="the secret of this test", settings=settings) as s:
        client = await s.client()
        texts = client.dict("texts", str)
        for number in range(1, 151):
            await texts.set("same", f"{number:2000}")
            assert await client.counter("n").add() == number
        await until(lambda: all(node.counter("n").value == 150 for node in s.members))
    assert LIMIT / 3 < max(encrypted.values()) < LIMIT + 30_000
