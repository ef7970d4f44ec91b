"""Periodic tasks and workers in real processes. BACKGROUND_ROUNDS=10 makes a longer run of the first test."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from itertools import count, pairwise
from pathlib import Path

import pytest
from real_cluster import PATIENCE
from servers import Server

from raftfast import RaftError, blocking
from raftfast.cli.node_process import HOST, poll, unused_ports

ROUNDS = int(os.environ.get("BACKGROUND_ROUNDS", "1"))

SHARED = """
import asyncio, os, time
import raftfast.blocking
from raftfast.node.internals import tables_of
from raftfast.typed.containers.background.records import record_of

def note(*words):
    with open("notes", "a") as notes:
        notes.write(" ".join(map(str, (*words, os.getpid()))) + "\\n")

def noted(task, lease, node):
    note(task, lease.token, record_of(tables_of(node), "tick").period)

def fail_sometimes(number):
    if number % 3 == 0:
        raise ConnectionError("on purpose")
"""

ASGI = f"""{SHARED}
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

node = raftfast.Node.from_env()

@node.every(1, ttl=3)
async def tick(lease):
    noted("begin", lease, node)
    await asyncio.sleep(0.2)
    noted("end", lease, node)
    fail_sometimes(int(time.time()))

@node.queue("jobs", int).worker(concurrency=2, ttl=3, pause=0)
async def work(job):
    await asyncio.sleep(0.1)
    fail_sometimes(job.item + job.attempt)
    note("job", job.item)

@asynccontextmanager
async def lifespan(app):
    async with node.lifespan(app):
        os.write(1, b"new worker %d\\n" % os.getpid())
        yield

async def read(request):
    return JSONResponse(await node.counter("visits").get())

app = Starlette(lifespan=lifespan, routes=[Route("/", read)])
"""

WSGI = f"""{SHARED}
node = raftfast.blocking.Node.from_env()

@node.every(1, ttl=3)
def tick(lease):
    noted("begin", lease, node._inner)
    time.sleep(0.2)
    lease.check()
    noted("end", lease, node._inner)
    fail_sometimes(int(time.time()))

@node.queue("jobs", int).worker(concurrency=2, ttl=3, pause=0)
def work(job):
    time.sleep(0.1)
    fail_sometimes(job.item + job.attempt)
    note("job", job.item)

node.start()
os.write(1, b"new worker %d\\n" % os.getpid())

def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [b"%d" % node.counter("visits").get()]
"""

GUNICORN = f"gunicorn --workers 2 --bind {HOST}:{{port}} wsgi_app:app"
UVICORN = "uvicorn asgi_app:app --workers 2 --no-access-log --port {port}"


@pytest.mark.timeout(240 * ROUNDS)
def test_tasks_and_jobs_go_on_while_leaders_are_killed_and_workers_are_reloaded(tmp_path: Path) -> None:
    (tmp_path / "asgi_app.py").write_text(ASGI)
    (tmp_path / "wsgi_app.py").write_text(WSGI)
    (tmp_path / "notes").touch()
    peers = [f"{HOST}:{port}" for port in unused_ports(3)]
    shared = {"RAFTFAST_MODE": "auto", "RAFTFAST_PEERS": ",".join(peers)}
    numbers = count()
    put = set()
    killed = set()

    def notes(*kinds: str) -> list[list[str]]:
        lines = (tmp_path / "notes").read_text().rpartition("\n")[0].splitlines()
        return [words for words in map(str.split, lines) if words[0] in kinds]

    with ExitStack() as running:
        servers = {
            peer: running.enter_context(Server(tmp_path, command, **shared, RAFTFAST_DIR=peer, RAFTFAST_LISTEN=peer))
            for command, peer in zip((GUNICORN, UVICORN, GUNICORN), peers, strict=True)
        }
        for server in servers.values():
            server.wait_for("new worker", 2)
        client = running.enter_context(blocking.Node(mode="client", peers=peers))

        def work_goes_on() -> None:
            """Adds jobs until the periodic task has ended twice more, and has then begun again."""
            enough = len(notes("end")) + 2

            def add_job() -> bool:
                number = next(numbers)
                try:
                    client.queue("jobs", int).put(number)
                except RaftError:
                    return False
                put.add(number)
                return len(notes("end")) >= enough and notes("begin", "end")[-1][0] == "begin"

            poll(add_job, within=PATIENCE, what="the periodic task runs")

        def disturb(server: Server, pid: int, number: int, new_workers: int) -> None:
            before = server.log().count("new worker")
            os.kill(pid, number)
            work_goes_on()
            server.wait_for("new worker", before + new_workers)

        def kill(pid: int) -> None:
            killed.add(pid)
            (server,) = (each for each in servers.values() if f"new worker {pid}\n" in each.log())
            disturb(server, pid, signal.SIGKILL, 1)

        work_goes_on()
        for _ in range(ROUNDS):
            kill(int(notes("begin")[-1][-1]))  # usually in the middle of its run
            leader = client.wait_for(lambda: client._inner.leader)
            kill(int((tmp_path / leader / "raftfast.lock").read_text().partition("\n")[0]))
            for server in list(servers.values())[:2]:
                disturb(server, server.process.pid, signal.SIGHUP, 2)
        poll(lambda: put <= {int(words[1]) for words in notes("job")}, within=PATIENCE, what="each job is done")
        for server in servers.values():
            poll(lambda server=server: server.ask("GET", "/") == 0, within=PATIENCE, what="the server answers")
        poll(  # it fails in each third second, and the kills may have taken all of those so far
            lambda: any("the periodic task 'tick' has failed" in server.log() for server in servers.values()),
            within=PATIENCE,
            what="a failure of the periodic task is logged",
        )
        logs = "".join(server.log() for server in servers.values())
        runs = notes("begin", "end")

    assert "of the queue 'jobs' has failed" in logs
    assert not re.search("the node stops|the server stops|can't run the", logs)
    # Only on an overloaded machine does a living process lose its lock.
    unexplained = -logs.count("has lost its lock") - logs.count("'tick' is cut short")
    for (kind, token, *_), (next_kind, next_token, *_) in pairwise(runs):
        assert int(token) <= int(next_token), "two runs overlap"
        assert (kind, next_kind) != ("end", "end")
    runners = defaultdict(list)
    for kind, _, last_recorded, pid in runs:
        if kind == "begin":
            runners[last_recorded].append(int(pid))
    unexplained += sum(pid not in killed for pids in runners.values() for pid in pids[:-1])
    assert unexplained <= 0, "a run was not recorded, although its process lived"


FORKING = """
import os, threading
from raftfast import Config, blocking

node = blocking.Node("data", mode="auto", config=Config(shutdown_timeout=0))
jobs = node.queue("jobs", str)
pids = node.dict("pids", int)

@jobs.worker(ttl=1000)
def work(job):
    pids.set(job.item, os.getpid())
    threading.Event().wait()  # so each process takes one job at most

def in_child(work):
    if os.fork() == 0:
        work()
        node.close()
        os._exit(0)
    os.wait()

def only_calls():
    jobs.put("child")
    for _ in range(5):
        pids.set("step", 0)
    print(pids.get("child"), flush=True)

def starts():
    node.start()
    print(node.wait_for(lambda: "child" in pids and pids["child"]) == os.getpid(), flush=True)

with node:
    jobs.put("parent")
    node.wait_for(lambda: "parent" in pids)
    in_child(only_calls)
    in_child(starts)
"""


def test_forked_child_does_background_work_only_if_it_starts_the_node(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FORKING]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (ended.stdout, ended.returncode) == ("None\nTrue\n", 0), ended.stderr
