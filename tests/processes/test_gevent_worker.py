"""A web service with a blocking node, in the gevent worker of gunicorn."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from real_cluster import PATIENCE

from raftfast import blocking
from raftfast.cli.node_process import HOST

APP = """
from gevent import monkey
from raftfast import blocking

assert monkey.is_module_patched("threading")
node = blocking.Node.from_env()
node.start()

def app(environ, start_response):
    start_response("200 OK", [])
    if environ["PATH_INFO"] == "/wait":
        node.counter("visits").add(1)
        return [b"%d" % node.queue("numbers", int).get()]
    while node.counter("visits").get() < 4:
        pass
    for number in range(4):
        node.queue("numbers", int).put(number)
    return [b"4"]
"""


def test_waiting_requests_block_no_others_and_the_data_survives_a_stop(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    environment = {**os.environ, "RAFTFAST_DIR": "data", "HOME": str(tmp_path)}
    with socket.create_server((HOST, 0)) as listener:
        url = f"http://{HOST}:{listener.getsockname()[1]}"

        def get(path: str) -> int:
            with urllib.request.urlopen(url + path, timeout=PATIENCE) as answer:
                return int(answer.read())

        command = [
            sys.executable,
            "-m",
            "gunicorn",
            "-w1",
            "-k",
            "gevent",
            "-b",
            f"fd://{listener.fileno()}",
            "app:app",
        ]
        with subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()]) as server:
            try:
                with ThreadPoolExecutor(5) as threads:
                    answers = list(threads.map(get, ["/wait"] * 4 + ["/put"]))
            finally:
                server.terminate()
    assert sorted(answers) == [0, 1, 2, 3, 4]
    assert server.returncode == 0
    with blocking.Node(tmp_path / "data") as node:
        assert node.counter("visits").get() == 4
