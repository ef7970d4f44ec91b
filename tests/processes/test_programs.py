"""Unmodified programs for Redis, with a cluster whose leader is killed. They take its members for Sentinels."""

from __future__ import annotations

import contextlib
import importlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import celery
import pytest
import redis
import rq
from real_cluster import PATIENCE, Cluster
from redis.sentinel import Sentinel

from raftfast.cli.node_process import HOST, poll

TASKS = """
import celery

servers = {servers!r}
app = celery.Celery("tasks", broker=servers, backend=servers)
options = {{"master_name": "mymaster", "sentinel_kwargs": {asking!r}}}
app.conf.broker_transport_options = app.conf.result_backend_transport_options = options
app.conf.task_acks_late = True
app.conf.broker_connection_retry_on_startup = True


@app.task
def double(number):
    return 2 * number


@app.task
def total(numbers):
    return sum(numbers)
"""
ASKING = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "retry": None}
SETTINGS = "SENTINEL = {{'INSTANCES': {members!r}, 'MASTER_NAME': 'mymaster', 'SENTINEL_KWARGS': {asking!r}}}"
WORKERS = (["celery", "-A", "tasks", "worker", "--pool", "solo"], ["rq.cli", "worker", "-c", "settings"])


@pytest.fixture
def members(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[str, int]]]:
    """The members of a cluster with workers of Celery and rq."""
    cluster.form(3)
    members = [(HOST, node.port) for node in cluster.nodes]
    servers = ";".join(f"sentinel://{host}:{port}" for host, port in members)
    (tmp_path / "tasks.py").write_text(TASKS.format(servers=servers, asking=ASKING))
    (tmp_path / "settings.py").write_text(SETTINGS.format(members=members, asking=ASKING))
    monkeypatch.syspath_prepend(tmp_path)
    workers = []
    for command in WORKERS:
        with (tmp_path / f"{command[0]}.log").open("wb") as log:
            workers.append(subprocess.Popen([sys.executable, "-m", *command], cwd=tmp_path, stdout=log, stderr=log))
    yield members
    for worker in workers:
        worker.kill()
        worker.wait()


def test_celery_and_rq_go_on_when_the_leader_is_killed(cluster: Cluster, members: list[tuple[str, int]]) -> None:
    tasks = importlib.import_module("tasks")
    client: redis.Redis = Sentinel(members).master_for("mymaster", socket_timeout=PATIENCE)
    queue, jobs = rq.Queue(connection=client), []

    def enqueued() -> bool:
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            jobs.append(queue.enqueue(tasks.double, len(jobs)))
            return True
        return False

    sent = [tasks.double.delay(number) for number in range(5)]
    enqueued()
    assert [each.get(timeout=PATIENCE) for each in sent] == [0, 2, 4, 6, 8]
    cluster.leader().kill()
    sent = [tasks.double.delay(number) for number in range(5)]
    poll(enqueued, within=PATIENCE, what="rq takes a job")
    assert [each.get(timeout=PATIENCE) for each in sent] == [0, 2, 4, 6, 8]
    poll(lambda: [job.return_value() for job in jobs] == [0, 2], within=PATIENCE, what="rq has done both jobs")
    # the following calls use scripts that the programs bring along
    assert celery.chord(map(tasks.double.s, range(5)))(tasks.total.s()).get(timeout=PATIENCE) == 20
    other = rq.Queue("without a worker", connection=client)
    other.enqueue(tasks.double, 1, job_id="one", unique=True)
    with pytest.raises(rq.exceptions.DuplicateJobError):
        other.enqueue(tasks.double, 1, job_id="one", unique=True)
    assert other.empty() == 1
