"""A process does not run on without its node: it ends with exit code 1, unless it closes the failed node in time."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE
from servers import Server

from raftfast.cli.node_process import HOST

BEGINNING = """
import asyncio, atexit, contextlib, os, signal, sys, threading, time
import raftfast
from raftfast import blocking
from raftfast.node.process import exiting, lifespan

exiting.CLOSE_SECONDS = lifespan._OWN_STOP_SECONDS = 0.2
atexit.register(print, "cleaned up")
FOLDER = sys.argv[1]

def fail(node):
    engine = getattr(node, "_inner", node)._engine
    engine.loop.call_soon_threadsafe(engine.driver.fail, ZeroDivisionError())

def serve(body):
    import uvicorn
    from starlette.applications import Starlette
    uvicorn.run(Starlette(lifespan=contextlib.asynccontextmanager(body)), port=0, log_level="critical")

async def raises():
    await asyncio.sleep(0.05)
    raise ConnectionError

async def skip(seconds):  # moves the loop's clock, so that a deadline can be too long for any stall of the machine
    loop = asyncio.get_running_loop()
    clock = loop.time
    loop.time = lambda: clock() + seconds
    await asyncio.sleep(0.05)
"""

ENDING = {
    "blocking": """
with blocking.Node(FOLDER) as node:
    fail(node)
    time.sleep(600)
""",
    "blocking client": """
node = blocking.Node(FOLDER, mode="auto")
node.start()
client = blocking.Node(mode="client", peers=[f"127.0.0.1:{node.bus_port}"])
client.start()
fail(client)
time.sleep(600)
""",
    "blocking with a handler": """
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
node = blocking.Node(FOLDER)
node.start()
fail(node)
time.sleep(600)
""",
    "blocking under uvicorn": """
async def body(app):
    with blocking.Node(FOLDER) as node:
        fail(node)
        yield
serve(body)
""",
    "start": """
async def main():
    node = raftfast.Node(FOLDER)
    await node.start()
    fail(node)
    await asyncio.sleep(600)
asyncio.run(main())
""",
    "task group in the lifespan": """
async def body(app):
    async with raftfast.Node(FOLDER).lifespan(), asyncio.TaskGroup() as tasks:
        tasks.create_task(raises())
        yield
serve(body)
""",
    "task group around a lifespan without app": """
async def body(app):
    async with asyncio.TaskGroup() as tasks, raftfast.Node(FOLDER).lifespan():
        tasks.create_task(raises())
        yield
serve(body)
""",
    "task group around the lifespan": """
async def body(app):
    async with asyncio.TaskGroup() as tasks, raftfast.Node(FOLDER).lifespan(app):
        tasks.create_task(raises())
        yield
serve(body)
""",
}


def outcome(script: str, folder: Path) -> tuple[int, list[str]]:
    command = [sys.executable, "-c", BEGINNING + script, str(folder / "n")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    print(done.stderr)
    return done.returncode, done.stdout.splitlines()


@pytest.mark.parametrize("name", ENDING)
def test_process_cleans_up_and_exits_with_1(tmp_path: Path, name: str) -> None:
    assert outcome(ENDING[name], tmp_path) == (1, ["cleaned up"])


def test_process_that_ignores_the_request_to_stop_is_ended(tmp_path: Path) -> None:
    script = """
exiting._STOP_SECONDS = 0.5
signal.signal(signal.SIGTERM, lambda *_: None)
node = blocking.Node(FOLDER)
node.start()
fail(node)
time.sleep(600)
"""
    assert outcome(script, tmp_path) == (1, [])


@pytest.mark.parametrize(
    "child",
    [
        "node.counter('n').add(); fail(node); time.sleep(600)",
        "asyncio.run(in_a_loop(node._inner))",
    ],
    ids=["threads", "tasks"],
)
def test_forked_child_whose_node_fails_ends_alone(tmp_path: Path, child: str) -> None:
    script = f"""
async def in_a_loop(node):
    await node.counter("n").add()
    fail(node)
    await asyncio.sleep(600)

with blocking.Node(FOLDER, mode="auto") as node:
    if os.fork() == 0:
        atexit.unregister(print)
        {child}
    print(os.waitstatus_to_exitcode(os.wait()[1]), node.counter("n").add())
"""
    assert outcome(script, tmp_path) == (0, ["1 2", "cleaned up"])


def test_program_that_closes_its_failed_node_goes_on(tmp_path: Path) -> None:
    script = """
async def main():
    node = raftfast.Node(FOLDER)
    await node.start()
    fail(node)
    with contextlib.suppress(ZeroDivisionError):
        await node.wait_failed()
    await asyncio.sleep(0)
    await node.close()
    await skip(60)
exiting.CLOSE_SECONDS = 60
asyncio.run(main())
"""
    assert outcome(script, tmp_path) == (0, ["cleaned up"])


def test_program_goes_on_if_the_close_of_its_failed_node_takes_long(tmp_path: Path) -> None:
    script = """
from raftfast.typed.shared import TypedMachine
TypedMachine.hand_back_jobs = lambda *_: skip(60)
async def main():
    node = raftfast.Node(FOLDER)
    await node.start()
    fail(node)
    with contextlib.suppress(ZeroDivisionError):
        await node.wait_failed()
    await node.close()
exiting.CLOSE_SECONDS = 60
asyncio.run(main())
"""
    assert outcome(script, tmp_path) == (0, ["cleaned up"])


def test_program_with_its_own_handler_survives_an_error_in_the_lifespan(tmp_path: Path) -> None:
    script = """
async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print, "asked to stop")
    with contextlib.suppress(ConnectionError):
        async with raftfast.Node(FOLDER).lifespan():
            await raises()
    await asyncio.sleep(0.4)
asyncio.run(main())
"""
    assert outcome(script, tmp_path) == (0, ["cleaned up"])


def test_lifespan_outside_a_server_only_raises(tmp_path: Path) -> None:
    script = """
async def main():
    node = raftfast.Node(FOLDER)
    for work in (raises, lambda: fail(node) or asyncio.sleep(600)):
        try:
            async with node.lifespan():
                await work()
        except Exception as error:
            print(type(error).__name__)
    await skip(60)
exiting.CLOSE_SECONDS = 60
asyncio.run(main())
"""
    assert outcome(script, tmp_path) == (0, ["ConnectionError", "ZeroDivisionError", "cleaned up"])


def test_server_whose_start_fails_keeps_its_own_exit_code(tmp_path: Path) -> None:
    """With exit code 1, gunicorn would start the worker again and again."""
    script = """
lifespan._OWN_STOP_SECONDS = 30
async def body(app):
    async with raftfast.Node(FOLDER).lifespan(app):
        await raises()
        yield
serve(body)
"""
    assert outcome(script, tmp_path) == (3, ["cleaned up"])


def hypercorn(folder: Path, first_start: str) -> Server:
    """Serves an application whose lifespan runs the statement `first_start` once."""
    pytest.importorskip("hypercorn")
    application = f"""
from starlette.applications import Starlette

@contextlib.asynccontextmanager
async def body(app):
    node = raftfast.Node("data")
    async with node.lifespan(), asyncio.TaskGroup() as tasks:
        if await node.counter("starts").add() == 1:
            {first_start}
        else:
            print("replaced", flush=True)
        yield

app = Starlette(lifespan=body)
"""
    (folder / "app.py").write_text(BEGINNING + application)
    return Server(folder, f"hypercorn app:app --bind {HOST}:{{port}}")


def test_hypercorn_replaces_a_worker_whose_node_has_failed(tmp_path: Path) -> None:
    with hypercorn(tmp_path, "fail(node)") as server:
        server.wait_for("replaced")
        assert server.stop() == 0


@pytest.mark.parametrize("error", ["await raises()", "tasks.create_task(raises())"], ids=["starting", "serving"])
def test_hypercorn_exits_with_1_after_another_error_in_the_lifespan(tmp_path: Path, error: str) -> None:
    with hypercorn(tmp_path, error) as server:
        assert server.process.wait(PATIENCE) == 1
