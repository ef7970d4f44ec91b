"""What differs on free-threaded Python. These tests pass on each Python, but most can fail only without the GIL.

`tools/free_threaded.sh` runs them there.
"""

from __future__ import annotations

import itertools
import os
import queue
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path

import pytest

from node_cluster import CONFIG, PATIENCE
from raftfast import blocking
from raftfast.metrics import NodeCollector

pytestmark = pytest.mark.medium

START_WITHOUT_GIL = """
import sys, types

if getattr(sys.flags, "gil", None) != 0:  # a Python with the GIL refuses -X gil=0
    flags = {name: getattr(sys.flags, name) for name in dir(sys.flags) if not name.startswith("_")}
    sys.flags = types.SimpleNamespace(**flags | {"gil": 0})

from raftfast import COMPILED, blocking, nodesconf, wire

with blocking.Node(sys.argv[1], bus_port=0) as node:
    node.dict("stock", int).set("apples", 1)
print(COMPILED, [name for name in sys.modules if name.startswith("raftfast.") and name.endswith("_c")])
"""


@pytest.mark.parametrize("is_accepted", [False, True])
def test_node_runs_the_pure_package_if_the_gil_is_forbidden_and_says_why(tmp_path: Path, is_accepted: bool) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "RAFTFAST_NO_EXTENSIONS"}
    if is_accepted:
        environment["RAFTFAST_NO_EXTENSIONS"] = "1"
    options = ["-X", "gil=0"] if "t" in sys.abiflags else []
    command = [sys.executable, *options, "-c", START_WITHOUT_GIL, tmp_path]
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert ran.stdout == "False []\n", ran.stderr
    assert ran.stderr.count("needs the GIL: remove PYTHON_GIL=0") == int(sys.platform == "linux" and not is_accepted)
    assert "C compiler" not in ran.stderr


def test_worker_inherits_no_context_but_keeps_what_a_library_sets_in_its_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An inherited context has the deadline of `blocking.timeout`. Sentry passes its scope on by wrapping `run`."""
    of_start = ContextVar("of_start", default=False)
    of_library = ContextVar("of_library", default=False)
    seen = queue.SimpleQueue[tuple[bool, bool]]()
    run = threading.Thread.run

    def run_with_scope(thread: threading.Thread) -> None:
        of_library.set(True)
        run(thread)

    monkeypatch.setattr(threading.Thread, "run", run_with_scope)
    node = blocking.Node(tmp_path, bus_port=0, config=CONFIG)
    jobs = node.queue("jobs", int)
    jobs.worker()(lambda job: seen.put((of_start.get(), of_library.get())))
    of_start.set(True)
    with node:
        jobs.put(1)
        assert seen.get(timeout=PATIENCE) == (False, True)


@contextmanager
def repeating(change: Callable[[], object]) -> Iterator[None]:
    """Makes a change again and again in another thread, while the body runs."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            change()

    with ThreadPoolExecutor(1) as pool:
        changing = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        changing.result()


def test_thread_lists_a_queue_and_a_dict_while_they_change(tmp_path: Path) -> None:
    size = 1000
    with blocking.Node(tmp_path, bus_port=0, config=CONFIG) as node:
        jobs = node.queue("jobs", int)
        stock = node.dict("stock", int)
        with node.transaction() as t:
            for number in range(size):
                t.queue("jobs", int).put(number)
                t.dict("stock", int)[str(number)] = number

        with repeating(lambda: jobs.put(jobs.get())):
            counts = {len(list(jobs)) for _ in range(1000)}
        with repeating(lambda: (stock.delete("0"), stock.set("0", 0))):
            counts |= {len(read()) for read in [stock.keys, stock.items] * 100}
        assert counts <= {size - 1, size}


def test_metrics_are_collected_while_a_thread_opens_queues(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftfast.typed.containers.base.MAX_KINDS", 0)  # the node remembers only recent queues then
    names = itertools.cycle(map(str, range(2000)))
    with blocking.Node(tmp_path, bus_port=0, config=CONFIG) as node:
        for name in itertools.islice(names, 2000):
            node.queue(name, int)
        with repeating(lambda: node.queue(next(names), int)):
            for _ in range(50):
                assert list(NodeCollector(node).collect())
