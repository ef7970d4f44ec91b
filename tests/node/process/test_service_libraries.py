"""A node beside anyio, gevent, Django and Sentry."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from raftfast import Config, Job, Lease, Node, blocking
from raftfast.node.stage import Stage

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("has_block", [True, False], ids=["async with", "close"])
async def test_cancel_scope_of_anyio_lets_a_running_job_end(tmp_path: Path, has_block: bool) -> None:
    seen: list[str] = []

    async def serve(node: Node, scope: anyio.CancelScope) -> None:
        jobs = node.queue("mail", str)

        @jobs.worker()
        async def send(job: Job[str]) -> None:
            scope.cancel()
            await asyncio.sleep(0.1)
            seen.append("job done")

        await jobs.put("ann")
        await anyio.sleep_forever()

    node = Node(tmp_path)
    with anyio.CancelScope() as scope:
        if has_block:
            async with node:
                await serve(node, scope)
        else:
            await node.start()
            try:
                await serve(node, scope)
            finally:
                await node.close()
    assert scope.cancelled_caught
    assert seen == ["job done"]
    assert node._run.stage is Stage.ENDED


@pytest.mark.parametrize(
    ("is_slow", "is_nested"),
    [(False, False), (True, False), (True, True)],
    ids=["at once", "for longer than 3 T", "inside another singleton"],
)
async def test_cancel_scope_of_anyio_lets_a_singleton_clean_up(tmp_path: Path, is_slow: bool, is_nested: bool) -> None:
    config = Config(node_timeout=0.2) if is_slow else Config()

    async def work(lease: Lease) -> None:
        try:
            scope.cancel()
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                if is_slow:
                    await anyio.sleep(4 * config.node_timeout)
                await node.dict("progress", int).set("done", 1)
                lease.check()
                seen.append("cleaned up")
            if is_slow:
                await anyio.sleep_forever()  # outside the shield, the clean-up is cancelled again

    async def outer_work(lease: Lease) -> None:
        await node.singleton("inner", work, ttl=3600)

    seen: list[str] = []
    async with Node(tmp_path, config=config) as node:
        with anyio.CancelScope() as scope:
            await node.singleton("report", outer_work if is_nested else work, ttl=3600)
        assert scope.cancelled_caught
        assert seen == ["cleaned up"]
        async with node.lock("report"):
            assert await node.dict("progress", int).get("done") == 1


async def test_singleton_may_leave_a_scope_of_anyio_open(tmp_path: Path) -> None:
    async def work(lease: Lease) -> None:
        anyio.CancelScope().__enter__()

    async with Node(tmp_path) as node:
        await node.singleton("report", work)


async def test_cancel_scope_of_anyio_ends_a_singleton_whose_clean_up_waits_forever(tmp_path: Path) -> None:
    async def work(lease: Lease) -> None:
        try:
            scope.cancel()
            await anyio.sleep_forever()
        finally:
            try:
                await anyio.sleep_forever()
            finally:
                await anyio.sleep_forever()

    async with Node(tmp_path, config=Config(node_timeout=0.2)) as node:
        with anyio.CancelScope() as scope:
            await node.singleton("report", work, ttl=3600)
        assert scope.cancelled_caught
        async with node.lock("report"):
            pass


async def test_scope_that_is_cancelled_during_close_ends_the_wait(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        with anyio.CancelScope() as scope:
            asyncio.get_running_loop().call_soon(scope.cancel)
            await node.close()
        assert scope.cancelled_caught


def test_blocking_node_closes_in_a_program_that_runs_anyio_on_trio(tmp_path: Path, monkeypatch) -> None:
    def ask_trio() -> float:
        raise RuntimeError("must be called from async context")

    monkeypatch.setattr(anyio, "current_effective_deadline", ask_trio)
    with blocking.Node(tmp_path):
        pass


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import asyncio, time
import raftfast
from raftfast import blocking
from raftfast.runtime.engine import Engine

def chain_as_newer_pythons(source, destination):
    source.add_done_callback(lambda _: asyncio.futures._copy_future_state(source, destination))

def close_without_timers(engine, close=Engine._close_folder):
    for timer in list(engine.loop._scheduled):  # one of them would wake the loop by chance
        timer.cancel()
    engine.loop.call_soon_threadsafe(int)
    time.sleep(0.1)
    close(engine)

asyncio.futures._chain_future = chain_as_newer_pythons
Engine._close_folder = close_without_timers

async def main():
    async with raftfast.Node("data"):
        pass
"""


@pytest.mark.parametrize("use", ["with blocking.Node('data'): pass", "asyncio.run(main())"], ids=["threads", "asyncio"])
def test_idle_node_stops_under_gevent(tmp_path: Path, use: str) -> None:
    subprocess.run([sys.executable, "-c", UNDER_GEVENT + use], cwd=tmp_path, check=True, timeout=60)


DJANGO = """
import os, sys
if "gevent" in sys.argv:
    from gevent import monkey
    monkey.patch_all()
os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1" if "allowed" in sys.argv else ""
import django
from raftfast import blocking

if "database" in sys.argv:
    from django.conf import settings
    from django.core.exceptions import SynchronousOnlyOperation
    from django.db import connection
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})

with blocking.Node("data", host="127.0.0.1", bus_port=0) as node:
    node.counter("visits").add()
    if "database" in sys.argv:
        try:
            connection.cursor().execute("select 1")
        except SynchronousOnlyOperation:
            print("refused")
"""


@pytest.mark.parametrize(
    ("words", "is_refused"),
    [("gevent database", True), ("gevent database allowed", False), ("gevent", False), ("database", False)],
)
def test_node_warns_once_if_django_refuses_queries(tmp_path: Path, words: str, is_refused: bool) -> None:
    command = [sys.executable, "-c", DJANGO, *words.split()]
    done = subprocess.run(command, cwd=tmp_path, check=True, timeout=60, capture_output=True, text=True)
    assert ("refused" in done.stdout) == is_refused
    assert done.stderr.count("under gevent, Django") == is_refused


LATE_PATCH = """
import asyncio, socket, threading
import raftfast
from raftfast import blocking
from raftfast.runtime.net import names
from gevent import monkey, sleep, spawn
monkey.patch_all()

def serve():
    with blocking.Node("data", host="127.0.0.1", bus_port=0) as node:
        with node.lock("report"):
            assert node.counter("visits").add() == 1
        node.compact()

def look_up():
    # An answer from a cache comes before `Thread.start` has returned.
    socket.getaddrinfo = lambda *_, **__: [(0, 0, 0, "", ("127.0.0.1", 0))]
    socket.getnameinfo = lambda address, _: address
    assert asyncio.run(names.look_up("localhost")) == ["127.0.0.1"]

def call_during_a_command():
    began = threading.Event()

    class Slow(blocking.State):
        @raftfast.command
        def run(self) -> None:
            began.set()
            sleep(0.01)  # like a log handler that writes to a socket

    with blocking.Node("data", host="127.0.0.1", bus_port=0, state=Slow()) as node:
        first = spawn(node.state.run)
        began.wait()
        node.state.run()
        first.get()

async def nest():
    class Nested(raftfast.State):
        @raftfast.command
        def run(self) -> str:
            try:
                self.run()
            except TypeError as error:
                return str(error)
            return "a process without gevent has another result"

    async with raftfast.Node("data", host="127.0.0.1", bus_port=0, state=Nested()) as node:
        assert "can't await another command" in await node.state.run()
"""


@pytest.mark.parametrize("use", ["serve()", "look_up()", "call_during_a_command()", "asyncio.run(nest())"])
def test_node_works_if_gevent_patches_after_the_import(tmp_path: Path, use: str) -> None:
    subprocess.run([sys.executable, "-c", LATE_PATCH + use], cwd=tmp_path, check=True, timeout=60)


async def test_text_of_a_transaction_for_sentry_reads_no_record(tmp_path: Path) -> None:
    async with Node(tmp_path) as node:
        notes = node.dict("notes", str)
        await notes.set("ann", "private")
        async with notes.transaction() as t:
            t["bob"] = "new"
            assert "private" not in type(t).__sentry_repr__(t)
            await notes.set("ann", "changed")  # a conflict, if the transaction has read it
