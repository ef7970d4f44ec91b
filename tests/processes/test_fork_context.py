"""A forked child that connects at its first call has the context of its parent's start, and not that of the caller."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

PROGRAM = """
import asyncio, contextvars, decimal, gc, logging, os, time, weakref
import raftfast
from raftfast import blocking

class Request:
    pass

SCOPE = contextvars.ContextVar("scope")
requests, logged = [], {}
options = {"host": "127.0.0.1", "bus_port": 0, "mode": "auto"}

class Bank(raftfast.State):
    seen: list[str]

    @raftfast.command
    def note(self) -> None:
        self.seen.append(f"{SCOPE.get(None)} {decimal.getcontext().prec}")

def begin_request():
    handler = logging.Handler()
    handler.emit = lambda record: logged.setdefault(record.getMessage(), SCOPE.get(None))
    logging.getLogger("raftfast").addHandler(handler)
    logging.getLogger("raftfast").setLevel("INFO")
    SCOPE.set(Request())
    requests.append(weakref.ref(SCOPE.get()))
    decimal.getcontext().prec = 2

def pauses():
    for _ in range(100):
        gc.collect()
        # A task that the child starts after it has loaded the state logs this line.
        if requests[0]() is None and any("this node runs the schema" in line for line in list(logged)):
            return
        yield 0.1

def report(node):
    print(node.state.seen, set(logged.values()), requests[0](), flush=True)
    os._exit(0)

def threads():
    def request():
        begin_request()
        node.state.note()

    with blocking.Node("data", state=Bank(), **options) as node:
        node.state.note()
        if child := os.fork():
            return os.waitpid(child, 0)
        contextvars.Context().run(request)
        node.barrier()
        for pause in pauses():
            time.sleep(pause)
        report(node)

async def tasks():
    async def request():
        begin_request()
        await node.counter("visits").add()
        await node.state.note()

    async def in_child():
        await asyncio.create_task(request())
        await node.barrier()
        for pause in pauses():
            await asyncio.sleep(pause)
        report(node)

    def fork():
        return os.waitpid(child, 0) if (child := os.fork()) else asyncio.run(in_child())

    async with raftfast.Node("data", state=Bank(), **options) as node:
        await node.state.note()
        decimal.getcontext().prec = 3  # the start has shared this object with the node
        await asyncio.to_thread(fork)

SCOPE.set("start")
decimal.getcontext().prec = 6
"""


@pytest.mark.parametrize("use", ["threads()", "asyncio.run(tasks())"], ids=["threads", "asyncio"])
def test_child_has_the_context_of_the_start_and_frees_its_first_request(tmp_path: Path, use: str) -> None:
    command = [sys.executable, "-c", PROGRAM + use]
    done = subprocess.run(command, cwd=tmp_path, check=True, timeout=PATIENCE, capture_output=True, text=True)
    assert done.stdout == "['start 6', 'start 6'] {'start'} None\n", done.stderr
