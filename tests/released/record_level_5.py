"""Records data directories and a backup with each stored form of level 5. It takes the path of a new folder.

Each directory has the forms twice: in its snapshot under the key "snapshot", and in its log under "log".
Run it with `PYTHONPATH=tests/support`.
"""

import asyncio
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime, timedelta, timezone
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import time_machine
from level_5_shop import node_in

import raftfast
from raftfast import blocking
from raftfast.cli.node_process import unused_ports
from raftfast.valkey.server.kv.key_commands import as_transaction
from raftfast.valkey.store import KeyValueStore
from raftfast.valkey.store.listings import END, checksum
from store_commands import encode_command

RECORDED_AT = datetime(2025, 1, 1, tzinfo=UTC)
"""An hour after this date has passed on each machine that runs the tests, and a century has not."""

HOUR = timedelta(hours=1)
CENTURY = timedelta(days=36_500)
NOON_IN_CAIRO = datetime(2026, 1, 2, 12, tzinfo=timezone(timedelta(hours=2)))


def copy_as_killed(folder: Path, target: Path) -> None:
    shutil.copytree(folder, target, ignore=shutil.ignore_patterns("*.lock", "*.reserve"))


async def write_fenced(node: raftfast.Node, text: str, block: Callable[[float], AbstractAsyncContextManager]) -> None:
    """Loses the lease of one block, and writes in the next. A task of the first then writes, which must be refused."""
    is_replaced = asyncio.Event()

    async def write_late() -> None:
        await is_replaced.wait()
        with suppress(raftfast.LeaseLost):
            await node.state.note("late")

    with suppress(raftfast.LeaseLost):
        async with block(0.3):
            late = asyncio.create_task(write_late())
            time.sleep(0.4)
            await asyncio.sleep(1)
    async with block(10):
        await node.state.note(text)
    is_replaced.set()
    await late


async def write_shop(node: raftfast.Node, key: str) -> None:
    jobs = node.queue("jobs", str)
    await jobs.put(key)
    await write_fenced(node, f"{key} lock", lambda ttl: node.lock(key, ttl))
    await write_fenced(node, f"{key} job", lambda ttl: jobs.take(ttl=ttl, pause=0))
    await node.state.fill(key)
    await node.state.count()

    keys = node.dict(f"{key} keys", int)
    for name, ttl in (("overdue", HOUR), ("lasting", CENTURY)):
        await keys.set_many({name: 1, f"{name} set": 1, f"{name} transaction": 1, f"{name} replaced": 1}, ttl=ttl)
        await keys.set(f"{name} set", 2, keep_ttl=True)
        await keys.set(f"{name} replaced", 2, keep_ttl=True)
        await keys.set(f"{name} replaced", 3)
        async with keys.transaction() as t:
            t.set(f"{name} transaction", 2, keep_ttl=True)
        await node.queue(f"{key} delayed", str).put(name, delay=ttl)

    await node.set(f"{key} numbers", float).add(1.0)
    await node.set(f"{key} times", datetime).add(NOON_IN_CAIRO)
    await node.dict(f"{key} pairs", list[str] | str).set_many({"list": ["str", "red"], "text": "red"})
    await node.singleton(key, lambda _: node.state.note(f"{key} once"), once=NOON_IN_CAIRO)


async def record_shop(folder: Path, target: Path) -> None:
    async with node_in(folder) as node:
        await write_shop(node, "snapshot")
    async with node_in(folder) as node:
        await write_shop(node, "log")
        copy_as_killed(folder, target / "shop")
        await node.save_backup(target / "shop.backup")


def booking(key: str, seat: int, seen: list[int], size: int) -> bytes:
    """Returns the entry of a script that has listed the seats and counted all keys, and then books a seat."""
    total = checksum(f"{key} seat {each}".encode() for each in seen)
    reads = [[b"KEYSUM", f"{key} seat *".encode(), b"0", b"%d" % END, b"%d" % total], [b"DBSIZE", b"%d" % size]]
    return encode_command(*as_transaction([[b"SET", f"{key} seat {seat}".encode(), b"1"]], {}, reads))


def serve_store(folder: Path, options: dict[str, Any]) -> None:
    """Runs the store's only member, and stops it gracefully at SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with blocking.Node(folder, listen=options["peers"][0], state_machine=KeyValueStore(), **options) as node:
        node.wait_failed()


async def record_store(folder: Path, target: Path) -> None:
    """The session of a client loses a command in each crash of the member, so its numbers have gaps."""
    (port,) = unused_ports(1)
    secret = folder.with_name("secret")
    secret.write_text("s" * 40)
    secret.chmod(0o600)
    config = raftfast.Config(node_timeout=0.5, session_result_bytes=40)
    options = {"peers": [f"127.0.0.1:{port}"], "secret_file": secret, "config": config}

    def new_member() -> BaseProcess:
        member = multiprocessing.get_context("spawn").Process(target=serve_store, args=(folder, options), daemon=True)
        member.start()
        return member

    member = new_member()
    client = raftfast.Node(mode="client", state_machine=KeyValueStore(), **options)
    async with client, client.session() as session:
        for key, size in (("snapshot", 1), ("log", 4)):
            await session.propose(encode_command("SET", key, "a"))
            await session.propose(booking(key, 1, [], size))
            await session.propose(booking(key, 2, [], size + 1))  # has missed a seat
            await session.propose(booking(key, 3, [1], size))  # has missed a key
            await session.propose(booking(key, 4, [1], size + 1))

            os.kill(member.pid, signal.SIGSTOP)
            with suppress(raftfast.RaftError):
                await session.propose(encode_command("APPEND", key, "lost"), timeout=0.3)
            member.kill()
            await asyncio.sleep(5 * config.node_timeout)  # the client gives up the entry
            member = new_member()
            await session.propose(encode_command("APPEND", key, "b"))

            await asyncio.gather(*(session.propose(encode_command("APPEND", key, each)) for each in "cdefghij"))
            # These share an entry, and the table of sessions has no room for all their answers.
            await asyncio.gather(*(session.propose(encode_command("APPEND", key, "")) for _ in range(6)))
            if key == "snapshot":
                member.terminate()
                await asyncio.to_thread(member.join)
                member = new_member()
        copy_as_killed(folder, target / "store")
    member.kill()


async def record(target: Path) -> None:
    target.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as folder, time_machine.travel(RECORDED_AT):
        await record_shop(Path(folder) / "shop", target)
        await record_store(Path(folder) / "store", target)


if __name__ == "__main__":
    asyncio.run(record(Path(sys.argv[1])))
