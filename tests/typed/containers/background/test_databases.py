"""Background work recovers after Django has lost its database connection. Each case has its own process and Django."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from node_cluster import PATIENCE
from raftfast.typed.containers.background import databases

BEGIN = """
import asyncio, sys, threading
import raftfast
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from raftfast.typed.containers.background import databases

def query(number):
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    if number == 0:
        connection.connection.close()  # as a server that restarts does

def use_session(number):
    connection.cursor().execute("select * from mine" if number else "create temporary table mine (a)")

def configure(*, is_idle=False, **more):
    databases._CHECK_INTERVAL = 0 if is_idle else 1e9
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1] + "/db"}
    settings.configure(DATABASES={"default": database | more})
"""

IN_A_THREAD = """
from raftfast import blocking
{setup}
with blocking.Node(sys.argv[1] + "/node") as node:
    jobs = node.queue("jobs", int)
    done = node.counter("done")

    @jobs.worker(max_attempts=1)
    def work(job):
        {query}
        done.add()

    for number in range(4):
        jobs.put(number)
    node.wait_for(lambda: done.value + len(jobs.failed()) == 4)
    print(done.value)
"""

IN_A_TASK = """
configure(is_idle={is_idle})
async def main():
    async with raftfast.Node(sys.argv[1] + "/node") as node:
        jobs = node.queue("jobs", int)
        done = node.counter("done")

        @jobs.worker(max_attempts=1 if {is_idle} else 2, pause=0)
        async def work(job):
            {query}
            await done.add()

        for number in range(4):
            await jobs.put(number)
        await node.wait_for(lambda: done.value + len(jobs.failed()) == 4)
        print(done.value)
        finished.set()
finished = threading.Event()
blocked = []
asyncio.run(main())
"""

PERIODIC = """
configure()
async def main():
    results = asyncio.Queue()
    async with raftfast.Node(sys.argv[1] + "/node") as node:

        @node.every(0.1)
        async def report():
            results.put_nowait(await asyncio.gather(sync_to_async(query)(0), return_exceptions=True))

        print([await results.get() for _ in range(4)].count([None]))
asyncio.run(main())
"""

PROGRAMS = {
    "periodic": PERIODIC,
    "thread": IN_A_THREAD.format(setup="configure()", query="query(job.item)"),
    "only imported": IN_A_THREAD.format(setup="", query=""),
    "idle thread": IN_A_THREAD.format(setup="configure(is_idle=True, CONN_MAX_AGE=None)", query="query(job.item)"),
    "task": IN_A_TASK.format(is_idle=False, query="await sync_to_async(query)(job.item)"),
    "idle task": IN_A_TASK.format(is_idle=True, query="await sync_to_async(query)(job.item)"),
    "working connection stays": IN_A_TASK.format(is_idle=True, query="await sync_to_async(use_session)(job.item)"),
    "Django's thread is busy": IN_A_TASK.format(
        is_idle=True, query="blocked.append(asyncio.create_task(sync_to_async(finished.wait)()))"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROGRAMS)
def test_later_jobs_are_done(tmp_path: Path, kind: str) -> None:
    command = [sys.executable, "-c", BEGIN + PROGRAMS[kind], tmp_path]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert ended.stdout == "4\n", ended.stderr
    assert "can't close" not in ended.stderr


def test_repeated_error_is_summed_up(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def fail() -> None:
        raise ConnectionError

    clock = SimpleNamespace(monotonic=lambda: clock.now)
    monkeypatch.setattr(databases, "time", clock)
    monkeypatch.setattr(databases, "_django_db", lambda: SimpleNamespace(close_old_connections=fail))
    for clock.now in (0, 1, 2, 59, 60, 61):
        databases.drop_old_connections()
    assert [each.partition("connections")[2] for each in caplog.messages] == ["", " (3 times more since the last line)"]
    caplog.clear()
