"""The unmodified `redis-cli`, with its options that scan all keys."""

from __future__ import annotations

import shutil
import subprocess

import pytest
from server_site import PATIENCE, ServerSite

from store_commands import encode_command

if shutil.which("redis-cli") is None:
    pytest.skip("there is no redis-cli (Debian has it in redis-tools)", allow_module_level=True)

LINES = """
SET a 1 | SET bb 22 | RPUSH list 1 2 3 | HSET hash a b | XADD stream 1 a b | ZADD zset 1 a | SADD set a
"""


def test_redis_cli_scans_all_keys_and_finds_the_biggest(threaded_site):
    site: ServerSite = threaded_site()
    for line in LINES.split("|"):
        site.node.store.apply(1, encode_command(*line.split()))

    def shown(*arguments: str) -> str:
        line = ["redis-cli", "-p", str(site.port.port), *arguments]
        return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout

    assert sorted(shown("--scan").split()) == ["a", "bb", "hash", "list", "set", "stream", "zset"]
    found = shown("--bigkeys")
    assert "Sampled 7 keys in the keyspace!" in found
    assert "Biggest   list found '\"list\"' has 3 items" in found
    assert "Biggest string found '\"bb\"' has 2 bytes" in found
    assert "2 strings with " in shown("--memkeys")
    assert "Biggest stream found" in shown("--memkeys")
