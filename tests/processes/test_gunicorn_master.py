"""Background work runs in the workers of gunicorn, although its master has started the node."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from servers import PATIENCE, Server

from raftfast import Config, blocking
from raftfast.cli.node_process import HOST, unused_ports

APPLICATION = """
import os, subprocess, time
from raftfast import blocking

node = blocking.Node.from_env()
jobs = node.queue("jobs", int)
MASTER = os.getpid()

def say(text):
    os.write(2, f"{text} in {'the master' if os.getpid() == MASTER else 'a worker'}\\n".encode())

@jobs.worker()
def run_program(job):
    say(f"exit code {subprocess.call(['false'])}")

@node.every(0.2)
def tick():
    say("tick")

node.start()

def application(request, respond):
    if request["PATH_INFO"] == "/start":
        node.start()
    if request["PATH_INFO"] == "/fork":
        if os.fork() == 0:
            os._exit(0)
        os.wait()
    jobs.put(1)
    respond("200 OK", [])
    return [b"ok"]

if __name__ == "__main__":
    from gunicorn.app.wsgiapp import WSGIApplication

    class Embedded(WSGIApplication):
        def load(self):
            return application

    Embedded().run()
else:
    jobs.put(0)
    time.sleep(0.3)  # time in which the master could take that job
"""


def serve(folder: Path, command: str, mode: str = "auto", application: str = APPLICATION, name: str = "app") -> Server:
    (folder / "app.py").write_text(application)
    variables = {"RAFTFAST_MODE": mode, "RAFTFAST_DIR": "data", "RAFTFAST_LISTEN": f"{HOST}:{unused_ports(1)[0]}"}
    return Server(folder, f"{command} --bind {HOST}:{{port}} {name}", RAFTFAST_NODE_TIMEOUT="5", **variables)


@pytest.mark.parametrize("kind", ["sync", "gthread", "gevent"])
def test_workers_do_the_work_before_any_request_and_after_a_reload(tmp_path: Path, kind: str) -> None:
    with serve(tmp_path, f"gunicorn --preload --worker-class {kind}") as server:
        server.wait_for("exit code 1 in a worker")
        server.wait_for("tick in a worker")
        server.process.send_signal(signal.SIGHUP)
        server.wait_for("Worker exiting")
        for count, path in enumerate(("/start", "/fork", "/"), 2):
            assert server.ask("GET", path) == "ok"
            server.wait_for("exit code 1 in a worker", count)
        assert server.stop() == 0
        assert "in the master" not in server.log()
        assert "--max-requests" not in server.log()
        assert "Traceback" not in server.log()


FACTORY = """
import gc, logging, os
from flask import Flask
from raftfast import blocking

def create_app():
    logging.basicConfig(level=logging.INFO)
    app = Flask(__name__)
    node = blocking.Node.from_env()
    jobs = node.queue("jobs", int)

    @jobs.worker()
    def work(job):
        os.write(2, f"job {job.item} is done\\n".encode())

    @app.post("/<int:number>")
    def add(number):
        gc.collect()
        jobs.put(number)
        return "ok"

    node.start()
    return app
"""


@pytest.mark.parametrize("options", ["--preload", ""])
def test_node_of_an_application_factory_does_its_jobs_and_stops_gracefully(tmp_path: Path, options: str) -> None:
    """Nothing of the program refers to the node once the factory has returned."""
    with serve(tmp_path, f"gunicorn {options}", application=FACTORY, name="app:create_app()") as server:
        server.wait_for("Booting worker")
        for number in range(3):
            assert server.ask("POST", f"/{number}") == "ok"
            server.wait_for(f"job {number} is done")
        assert server.stop() == 0
        assert "the node is stopping" in server.log()
        assert "Traceback" not in server.log()


@pytest.mark.parametrize("call", ["start()", "barrier()"])
def test_hook_of_the_program_may_use_the_node_first(tmp_path: Path, call: str) -> None:
    (tmp_path / "gunicorn.conf.py").write_text(f"def post_fork(server, worker):\n    import app\n    app.node.{call}\n")
    with serve(tmp_path, "gunicorn --preload") as server:
        server.wait_for("exit code 1 in a worker")
        assert "Traceback" not in server.log()


def test_program_that_runs_gunicorn_itself_hands_its_work_over(tmp_path: Path) -> None:
    with serve(tmp_path, "app") as server:
        server.wait_for("tick in a worker")
        for count in range(1, 9):
            server.ask("GET", "/")
            server.wait_for("exit code 1 in a worker", count)
        assert "in the master" not in server.log().partition("exit code")[2]


def test_member_keeps_its_work_and_warns_because_its_workers_have_no_node(tmp_path: Path) -> None:
    with serve(tmp_path, "gunicorn --preload --workers 2", mode="member") as server:
        server.wait_for("tick in the master")
        server.wait_for("Booting worker", 2)
        server.wait_for("background work runs in gunicorn's master")
        assert server.stop() == 0
        assert server.log().count("background work runs in gunicorn's master") == 1


def test_master_warns_once_that_recycled_workers_cut_work_short(tmp_path: Path) -> None:
    with serve(tmp_path, "gunicorn --preload --workers 2 --max-requests 1000") as server:
        server.wait_for("Booting worker", 2)
        server.wait_for("tick in a worker")
        assert server.log().count("--max-requests replaces workers") == 1


PATCHED = "from gevent import monkey\nmonkey.patch_all()\n" + APPLICATION


@pytest.mark.parametrize("mode", ["auto", "member"])
def test_node_in_a_greenlet_is_refused_before_the_first_fork(tmp_path: Path, mode: str) -> None:
    with serve(tmp_path, "gunicorn --preload --worker-class gevent", mode, PATCHED) as server:
        assert server.process.wait(PATIENCE) != 0
        assert "drop --preload" in server.log()
        assert "Booting worker" not in server.log()


def test_patched_master_may_use_a_node_that_it_closes_before_the_fork(tmp_path: Path) -> None:
    only_at_import = "first = blocking.Node.from_env(); first.start(); first.close()"
    application = PATCHED.replace("\nnode.start()", f"\n{only_at_import}").replace("jobs.put(0)", "")
    hooks = "def pre_fork(server, worker):\n    server.log.info('own hook')\n"
    hooks += "def post_worker_init(worker):\n    import app\n    app.node.start()\n"
    (tmp_path / "gunicorn.conf.py").write_text(hooks)
    with serve(tmp_path, "gunicorn --preload --worker-class gevent", application=application) as server:
        server.wait_for("own hook")
        assert server.ask("GET", "/") == "ok"
        server.wait_for("exit code 1 in a worker")
        assert "Traceback" not in server.log()


def test_client_in_a_greenlet_only_warns_because_its_workers_serve(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(PATCHED)
    peer = f"{HOST}:{unused_ports(1)[0]}"
    command = f"gunicorn --preload --worker-class gevent --bind {HOST}:{{port}} app"
    with (
        blocking.Node(tmp_path / "member", peers=[peer], listen=peer, config=Config(node_timeout=5)),
        Server(tmp_path, command, RAFTFAST_MODE="client", RAFTFAST_PEERS=peer, RAFTFAST_NODE_TIMEOUT="5") as server,
    ):
        server.wait_for("Booting worker")
        assert "drop --preload" in server.log()
        assert server.ask("GET", "/") == "ok"
