"""Forked children in the modes "client" and "auto", a reload of gunicorn, and SIGTERM for process 1."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from platforms import linux_only
from raftfast.cli.node_process import HOST, unused_ports


def output_of(script: str, *arguments: object) -> list[str]:
    command = [sys.executable, "-c", script, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr, done.stderr
    return done.stdout.splitlines()


BLOCKING = """
import os, sys, raftfast
from raftfast import blocking

class Visits(blocking.State):
    count: int = 0

    @raftfast.command
    def add(self) -> int:
        self.count += 1
        return self.count

def attempt(call):
    try:
        return call()
    except raftfast.RaftError as error:
        return type(error).__name__ + " --preload" * ("--preload" in str(error))

node = blocking.Node(sys.argv[1], mode=sys.argv[2], state=Visits(), secret="0123456789abcdef")
node.start()
names, jobs = node.dict("names", str), node.queue("jobs", str)
names.set("k", "old")
jobs.put("one")
wait, go = os.pipe()
with node.lock("report") as lease, jobs.take() as job:
    child = os.fork()
    if child == 0:
        os.read(wait, 1)
        calls = lambda: names["k"], lambda: node.state.count, node.state.add, lease.check, job.check
        print(*map(attempt, calls), sep=", ", flush=True)
        sys.exit()  # leaves both blocks
    names.set("k", "new")
    node.state.add()
    os.write(go, b"x")
    os.waitpid(child, 0)
    print(node.lock("report").try_acquire(), node.state.add(), len(jobs))
"""


def test_forked_child_connects_again_and_inherits_no_lease_or_job(tmp_path: Path) -> None:
    assert output_of(BLOCKING, tmp_path / "n", "auto") == ["new, 1, 2, LeaseLost, LeaseLost", "None 3 0"]


def test_forked_child_of_a_member_serves_no_local_reads(tmp_path: Path) -> None:
    script = BLOCKING.replace("sys.exit()", "os._exit(0)")
    refused = "NodeClosed --preload"
    assert output_of(script, tmp_path / "n", "member") == [f"{refused}, " * 3 + "LeaseLost, LeaseLost", "None 2 0"]


ASYNCIO = """
import asyncio, multiprocessing, sys, raftfast

class Visits(raftfast.State):
    count: int = 0

    @raftfast.command
    def add(self) -> int:
        self.count += 1
        return self.count

async def by_a_call(node):
    try:
        node.state.count
    except raftfast.NodeClosed as error:
        print("node.start()" in str(error))
    print(await node.state.add(), node.state.count, flush=True)

async def by_a_start(node):
    async with node:
        print(node.state.count, node.is_member, flush=True)

async def main():
    async with raftfast.Node(sys.argv[1], mode="auto", state=Visits()) as node:
        await node.state.add()
        for work in (by_a_call, by_a_start):
            child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(work(node)))
            child.start()
            await asyncio.to_thread(child.join)
        print(await node.state.add())

asyncio.run(main())
"""


def test_forked_child_connects_in_its_own_event_loop(tmp_path: Path) -> None:
    assert output_of(ASYNCIO, tmp_path / "n") == ["True", "2 2", "2 False", "3"]


CHILD_FOR_EACH_JOB = """
import asyncio, multiprocessing, sys, raftfast

class Visits(raftfast.State):
    count: int = 0

    @raftfast.command
    def add(self) -> None:
        self.count += 1

async def job(node):
    await node.counter("jobs").add()
    print(node.state.count, node.counter("jobs").value, flush=True)

async def main():
    config = raftfast.Config(node_timeout=20.0, trim_keep=1000)
    async with raftfast.Node(sys.argv[1], mode="auto", state=Visits(), config=config) as node:
        for _ in range(4):
            await node.state.add()
            child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(job(node)))
            child.start()
            await asyncio.to_thread(child.join)
        print(node.status().counters.get("snapshots_for_clients", 0) <= 1)

asyncio.run(main())
"""


def test_forked_children_share_a_snapshot_and_apply_the_entries_after_it(tmp_path: Path) -> None:
    assert output_of(CHILD_FOR_EACH_JOB, tmp_path / "n") == ["1 1", "2 2", "3 3", "4 4", "True"]


ORPHAN = """
import os, sys, time
from raftfast import blocking

node = blocking.Node(sys.argv[1], mode="auto")
node.start()
wait, go = os.pipe()
if os.fork():
    os.read(wait, 1)
    os._exit(0)
print(node.counter("n").add(1), node.is_member)
os.write(go, b"x")
while not node.is_member:
    time.sleep(0.01)
print(node.counter("n").add(1))
"""


def test_forked_child_takes_over_when_its_parent_dies(tmp_path: Path) -> None:
    assert output_of(ORPHAN, tmp_path / "n") == ["1 False", "2"]


OUTAGE = """
import multiprocessing, sys, raftfast
from raftfast import blocking

options = {"peers": [sys.argv[2]], "config": raftfast.Config(node_timeout=10.0)}

def attempt(how, node_timeout=10.0):
    node.config.change_node_timeout(node_timeout)  # short only while the child waits for a member
    try:
        with blocking.timeout(0.05 if how == "in a hurry" else 600):
            return {"read": lambda: tasks.value, "ready": lambda: node.ready}.get(how, tasks.add)()
    except raftfast.RaftError as error:
        return f"{type(error).__name__} {error.may_take_effect} {str(error).partition(':')[0]}"

node = blocking.Node(mode="client", **options)
tasks = node.counter("tasks")
with blocking.Node(sys.argv[1], **options):
    node.start()
    tasks.add()
    pool = multiprocessing.get_context("fork").Pool(1)
with pool:
    print(*pool.starmap(attempt, [["in a hurry"], ["read", 0.5], ["ready", 0.5]]), sep="\\n")
    with blocking.Node(sys.argv[1], **options):
        while pool.apply(attempt, ["ready", 0.5]) is not True:
            pass
        print(*pool.map(attempt, ["read", "add"]))
"""


def test_first_calls_of_a_forked_child_fail_during_an_outage_and_work_afterwards(tmp_path: Path) -> None:
    assert output_of(OUTAGE, tmp_path / "n", f"{HOST}:{unused_ports(1)[0]}") == [
        "TimedOut False not done in time",
        "TimedOut False this forked process has not loaded the state yet",
        "False",
        "1 2",
    ]


LOST_FOLDER = """
import os, shutil, sys, raftfast
from concurrent.futures import ThreadPoolExecutor
from raftfast import blocking

peers = sys.argv[2:]
config = raftfast.Config(node_timeout=0.3)
node, other = (
    blocking.Node(f"{sys.argv[1]}-{at}", mode="auto", peers=peers, listen=peer, config=config)
    for at, peer in enumerate(peers)
)
with ThreadPoolExecutor() as threads:
    list(threads.map(blocking.Node.start, (node, other)))
node._inner.set_node_timeout(10.0)  # a call fails after three of them
node.counter("n").add()
node._inner.set_node_timeout(0.3)
wait, go = os.pipe()
if os.fork() == 0:
    os.read(wait, 1)
    try:
        print(node.counter("n").value, flush=True)
    except raftfast.TimedOut:
        print("TimedOut", flush=True)
    os._exit(0)
other.close()
node.close()
shutil.rmtree(f"{sys.argv[1]}-0")
os.write(go, b"x")
os.wait()
"""


def test_forked_child_that_takes_over_a_lost_folder_reads_no_empty_copy(tmp_path: Path) -> None:
    assert output_of(LOST_FOLDER, tmp_path / "n", *(f"{HOST}:{port}" for port in unused_ports(2))) == ["TimedOut"]


WITHOUT_HOOKS = """
import ctypes, os, sys, types, raftfast
from raftfast import blocking

class Visits(blocking.State):
    count: int = 0

sys.setswitchinterval(600)  # before any thread waits for the GIL, so that none has asked for it at the fork
if sys.argv[2] == "field":
    sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0)
node = blocking.Node(sys.argv[1], mode="auto", state=Visits())
node.start()
names = node.dict("names", str)
names.set("k", "old")
uses = {"field": lambda: node.state.count, "read": lambda: names["k"], "call": lambda: names.get("k")}
if ctypes.PyDLL(None).fork() == 0:
    for use in (uses[sys.argv[2]], *uses.values()):
        try:
            print(use(), flush=True)
        except raftfast.NodeClosed as error:
            print("--lazy-apps" in str(error), flush=True)
    node.close()
    os._exit(0)
os.wait()
print(*(use() for use in uses.values()))
"""


@pytest.mark.parametrize("first", ["read", "call", "field"])
def test_child_that_was_forked_without_hooks_is_refused(tmp_path: Path, first: str) -> None:
    assert output_of(WITHOUT_HOOKS, tmp_path / "n", first) == [*["True"] * 4, "0 old old"]


APP = """
import os, time
from raftfast import blocking

node = blocking.Node.from_env()
node.start()

def app(environ, start_response):
    while environ["PATH_INFO"] == "/long" and not os.path.exists("go"):
        open("began", "w").close()
        time.sleep(0.01)
    start_response("200 OK", [])
    return [b"%d" % node.counter("visits").add(1)]
"""


def wait_for_text(path: Path, text: str = "") -> None:
    deadline = time.monotonic() + PATIENCE
    while not (path.exists() and text in path.read_text()):
        assert time.monotonic() < deadline, f"{path.name} lacks {text!r}"
        time.sleep(0.01)


@pytest.mark.parametrize("mode", ["member", "auto"])
def test_hup_during_a_long_request_does_not_end_gunicorn(tmp_path: Path, mode: str) -> None:
    (tmp_path / "app.py").write_text(APP)
    address = f"{HOST}:{unused_ports(1)[0]}"
    log = tmp_path / "log"

    def get(path: str) -> int:
        with urllib.request.urlopen(f"http://{address}{path}", timeout=PATIENCE) as answer:
            return int(answer.read())

    command = [sys.executable, "-m", "gunicorn", "-w1", "--threads=4", "-b", address, "app:app"]
    environment = {**os.environ, "RAFTFAST_DIR": "data", "RAFTFAST_MODE": mode, "HOME": str(tmp_path)}
    with (
        log.open("w") as file,
        subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=file) as server,
        ThreadPoolExecutor() as threads,
    ):
        try:
            wait_for_text(log, "Listening at")
            long = threads.submit(get, "/long")
            wait_for_text(tmp_path / "began")
            time.sleep(0.6)  # workers that start within half a second count as started together
            server.send_signal(signal.SIGHUP)
            if mode == "member":
                wait_for_text(log, "waiting for the worker")
            else:
                wait_for_text(log, "Hang up")
                while log.read_text().count("Booting worker") < 2:
                    time.sleep(0.01)
                assert get("/") == 1
            (tmp_path / "go").touch()
            assert long.result() + 1 == get("/")
            assert server.poll() is None
        finally:
            (tmp_path / "go").touch()
            server.terminate()


HOOK = """
import asyncio, os, signal, sys, raftfast

async def main():
    node = raftfast.Node(sys.argv[1])
    await asyncio.create_task(node.__aenter__())
    assert os.getpid() == 1
    os.kill(1, signal.SIGTERM)
    await asyncio.sleep(60)

asyncio.run(main())
"""


@linux_only
def test_sigterm_ends_process_1_if_a_start_up_hook_entered_the_node(tmp_path: Path) -> None:
    as_process_1 = ["unshare", "--user", "--pid", "--fork"]
    if subprocess.run([*as_process_1, "true"], capture_output=True, check=False).returncode:
        script = HOOK.replace("os.getpid() == 1", "signal.raise_signal").replace("os.kill(1,", "os.kill(os.getpid(),")
        # Without a namespace, imitate the kernel: it drops the signals of process 1 that have no handler.
        command = [sys.executable, "-c", f"import signal\nsignal.raise_signal = id\n{script}"]
    else:
        command = [*as_process_1, sys.executable, "-c", HOOK]
    assert subprocess.run([*command, str(tmp_path / "n")], timeout=PATIENCE, check=False).returncode == 143


PRELOADED = """
import os, sys, raftfast
from raftfast import blocking

node = blocking.Node(sys.argv[1])
jobs = node.queue("jobs", str)
if os.fork() == 0:
    node.start()
    jobs.put("a")
    jobs.put("b")
    print(jobs.get(), flush=True)
    os._exit(0)  # its receipt stays
os.wait()

async def lose_answer(fetch, count, received):
    Fetch.run = run
    raise raftfast.UnknownOutcome("the link broke")

from raftfast.typed.containers.queues.fetches import Fetch
run = Fetch.run
Fetch.run = lose_answer
with node:
    try:
        jobs.get()
    except raftfast.UnknownOutcome:
        print(jobs.get())
"""


def test_worker_that_was_forked_before_the_start_gives_back_no_item_of_another_one(tmp_path: Path) -> None:
    assert output_of(PRELOADED, tmp_path / "n") == ["a", "b"]
