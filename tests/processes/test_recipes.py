"""Runs the recipes of docs/workers.md with the real programs, and that for shrinking a cluster."""

from __future__ import annotations

import asyncio
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from real_cluster import PATIENCE
from servers import Server

from load_warnings import without_load_warnings
from raftfast import Node, blocking
from raftfast.cli import run
from raftfast.cli.node_process import HOST, NodeProcess, poll, unused_ports
from raftfast.cli.secret import make_secret

EXAMPLES = Path(__file__).parents[2] / "examples"

Start = Callable[[list[str], list[str]], list[blocking.Node[Any]]]


@pytest.fixture
def peers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Three addresses. The current folder has the examples, and the environment has the variables of the cluster."""
    names = [f"{HOST}:{port}" for port in unused_ports(3)]
    shutil.copytree(EXAMPLES, tmp_path, dirs_exist_ok=True)
    make_secret(tmp_path / "cluster.secret")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFTFAST_PEERS", ",".join(names))
    monkeypatch.setenv("RAFTFAST_SECRET_FILE", str(tmp_path / "cluster.secret"))
    monkeypatch.setenv("RAFTFAST_NODE_TIMEOUT", "5")
    return names


@pytest.fixture
def start(peers: list[str]) -> Iterator[Start]:
    """Gives a function that starts members in this process: some of a list of peers."""
    with ExitStack() as running:

        def start_members(names: list[str], listed: list[str]) -> list[blocking.Node[Any]]:
            nodes = [blocking.Node.from_env(name, listen=name, peers=listed, ready_timeout=PATIENCE) for name in names]
            for node in nodes:
                running.callback(node.close)
            with ThreadPoolExecutor(len(nodes)) as threads:
                list(threads.map(blocking.Node.start, nodes))
            return nodes

        yield start_members


def as_member(name: str) -> dict[str, str]:
    return {"RAFTFAST_MODE": "auto", "RAFTFAST_DIR": "data", "RAFTFAST_LISTEN": name}


def output_of(*arguments: str, cwd: Path | None = None) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, without_load_warnings(done.stderr.splitlines())) == (0, [])
    return done.stdout


def test_fastapi_under_uvicorn_with_four_workers(peers: list[str], start: Start, tmp_path: Path) -> None:
    command = "uvicorn web_service:app --workers 4 --no-access-log --port {port}"
    with Server(tmp_path, command, **as_member(peers[0])) as server:
        node, _ = start(peers[1:], peers)
        server.wait_for("Application startup complete", 4)

        def write_and_read(age: int) -> Any:
            server.ask("PUT", f"/users/{age}", {"age": age})
            assert "raftfast_ready 1.0" in server.ask("GET", "/metrics")
            return server.ask("GET", f"/users/{age}")["age"]

        with ThreadPoolExecutor(8) as threads:
            assert list(threads.map(write_and_read, range(40))) == list(range(40))
        assert run(["set", "users", "7", '{"age": 70}']) == 0
        assert server.ask("GET", "/users/7") == {"age": 70}
        assert sorted(node.members) == sorted(peers)
        assert server.stop() in (0, -signal.SIGTERM)
        assert "Traceback" not in server.log()


def test_django_under_gunicorn_with_preload_and_manage_py(
    peers: list[str], start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = tmp_path / "django_site"
    assert "No migrations to apply" in output_of("manage.py", "migrate", cwd=site)  # no member runs yet
    command = f"gunicorn --workers 4 --preload --bind {HOST}:{{port}} shop.wsgi"
    with Server(site, command, **as_member(peers[0])) as server, ThreadPoolExecutor(8) as threads:
        node, _ = start(peers[1:], peers)
        server.wait_for("Booting worker", 4)

        def visit(count: int) -> list[int]:
            return sorted(threads.map(lambda _: server.ask("POST", "/visits")["visits"], range(count)))

        assert visit(40) == list(range(1, 41))
        server.process.send_signal(signal.SIGHUP)
        server.wait_for("Booting worker", 8)
        assert visit(40) == list(range(41, 81))
        for name, value in as_member(peers[0]).items():  # as in the server's container
            monkeypatch.setenv(name, value)
        assert output_of("manage.py", "visits", cwd=site) == "80\n"
        assert sorted(node.members) == sorted(peers)
        assert server.stop() == 0
        assert "Traceback" not in server.log()


def test_celery_worker_with_forked_children(
    peers: list[str], start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, *_ = start(peers, peers)
    with NodeProcess(tmp_path / "broker") as broker:
        with monkeypatch.context() as without_peers:
            without_peers.delenv("RAFTFAST_PEERS")
            broker.start()
        broker.wait_ready(within=PATIENCE)
        monkeypatch.setenv("CELERY_BROKER_URL", f"redis://{HOST}:{broker.port}")
        command = "celery -A celery_tasks worker --concurrency 4 --max-tasks-per-child 3 --without-mingle -l info"
        with Server(tmp_path, command) as worker:
            output_of("-c", "from celery_tasks import charge\nfor _ in range(20): charge.delay('ann', 5)")
            worker.wait_for("succeeded in", 20)
            assert node.dict("balances", int).get("ann") == -100
            assert sorted(node.members) == sorted(peers)
            assert worker.stop() == 0
            assert "Traceback" not in worker.log()


def test_cron_script_on_several_machines_reports_once(peers: list[str], start: Start) -> None:
    node, *_ = start(peers, peers)
    node.counter("visits").add(3)
    script = Path("cron_script.py")
    script.write_text(script.read_text().replace("datetime.now(UTC)", "datetime(2026, 1, 2)"))
    with ThreadPoolExecutor() as threads:
        outputs = list(threads.map(output_of, [script.name] * 3))
    assert sorted(outputs) == ["", "", "2026-01-02: 3 visits\n"]
    assert sorted(node.members) == sorted(peers)


def test_cluster_shrinks_from_six_members_to_three(peers: list[str], start: Start) -> None:
    """If the three were stopped without being forgotten, the others would have no majority."""
    leaving = [f"{HOST}:{port}" for port in unused_ports(3)]
    nodes = start(peers + leaving, peers + leaving)
    poll(lambda: len(nodes[0].status().voters) == 6, within=PATIENCE, what="all members vote")
    assert run(["transfer", "--to", leaving[0]]) == 0
    for name, node in zip(leaving, nodes[3:], strict=True):
        node.close()
        assert run(["forget", name]) == 0
        shutil.rmtree(name)
        nodes[0].counter("steps").add(1)
    for at, name in enumerate(peers):  # a rolling restart with the shorter list, which two of three must survive
        nodes[at].close()
        nodes[at - 1 if at else 1].counter("steps").add(1)
        nodes[at : at + 1] = start([name], peers)
    assert sorted(nodes[0].members) == sorted(peers)
    assert nodes[0].counter("steps").get() == 6


async def test_only_the_member_of_a_server_exports_metrics(tmp_path: Path) -> None:
    page = (EXAMPLES.parent / "docs" / "workers.md").read_text(encoding="utf-8")
    recipe = page.split("### Metrics of several workers")[1]
    (block,) = re.findall(r"^```python\n(.*?)^```", recipe, re.MULTILINE | re.DOTALL)
    (port,) = unused_ports(1)

    def export(node: Node[Any]) -> asyncio.Task[None]:
        names: dict[str, Any] = {"node": node}
        exec(block.replace("(port, ", f"(port, {HOST!r}, "), names)
        return asyncio.create_task(names["export_as_member"](port))

    def scrape() -> str:
        with urlopen(f"http://{HOST}:{port}/metrics", timeout=PATIENCE) as answer:
            return str(answer.read().decode())

    async with Node(tmp_path, mode="auto") as first, Node(tmp_path, mode="auto") as second:
        exporting = export(second)
        await second.counter("runs").add(1)
        assert not exporting.done()
        await first.close()
        await exporting
        await second.counter("runs").add(1)
        assert "raftfast_leader 1.0" in await asyncio.to_thread(scrape)


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_pool_works_with_each_start_method(
    peers: list[str], start: Start, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = start(peers[:1], peers[:1])
    monkeypatch.setenv("RAFTFAST_PEERS", peers[0])
    script = Path("process_pool.py")
    main = 'if __name__ == "__main__":\n'
    script.write_text(
        script.read_text().replace(main, f"import multiprocessing as m\n{main}    m.set_start_method({method!r})\n")
    )
    assert output_of("-W", "ignore::DeprecationWarning", script.name) == "81\n"
    assert len(member.dict("squares", int).get_many(map(str, range(10)))) == 10
