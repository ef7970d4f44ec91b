"""Python's exit closes each blocking node, and waits for no thread of a node whose event loop has stopped.

A node that the program has dropped first serves its last calls. That relies on the order of Python's exit, so
`tools/free_threaded.sh` runs this file on a free-threaded Python too.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast import blocking
from raftfast.cli.node_process import HOST, unused_ports

pytestmark = pytest.mark.usefixtures("cached_bytecode")

IMPORTS = f"""
import asyncio, atexit, contextlib, faulthandler, gc, logging.handlers, os, signal, sys, threading, time
import raftfast
from raftfast import blocking

PATIENCE = {int(PATIENCE)}
faulthandler.register(signal.SIGALRM, chain=True)
signal.alarm(PATIENCE)
logging.basicConfig(level=logging.INFO)
"""


def log_of(program: str, folder: Path, address: str = "") -> str:
    """Runs a program, which gets a free address and must end with the code 0."""
    (folder / "program.py").write_text(IMPORTS + program)
    command = [sys.executable, "program.py", address or f"{HOST}:{unused_ports(1)[0]}"]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


DROPPED = """
def consume(mail):
    with contextlib.suppress(raftfast.NodeClosed):
        mail.get()

def wait_for_open_calls(container, count):
    while len(container._thread._inbox._open) < count:
        time.sleep(0.01)

def start(mode="member", kind=blocking.Node, **options):
    node = kind("data", mode=mode, listen=sys.argv[1], **options)
    node.start()
    node.counter("starts").add()
    return node.queue("mail", str)
"""

STORED = "the node is stopping"
REFUSED = "a call was refused"


def mail_in(folder: Path, address: str) -> list[str]:
    with blocking.Node(folder / "data", listen=address) as node:
        return sorted(node.queue("mail", str))


@pytest.fixture
def address() -> str:
    return f"{HOST}:{unused_ports(1)[0]}"


LAST_CALLS = """
from concurrent.futures import ThreadPoolExecutor

class ToMail(logging.Handler):
    def emit(self, record):
        mail.put(record.getMessage())

def put_after_main(text):
    consume(nothing)
    mail.put(text)

def arrange_last_calls():
    ThreadPoolExecutor().submit(put_after_main, "pool")
    threading.Thread(target=put_after_main, args=["thread"]).start()
    atexit.register(mail.put, "handler")
    audit = logging.getLogger("audit")
    audit.propagate = False
    audit.addHandler(logging.handlers.MemoryHandler(100, target=ToMail()))
    audit.warning("log")

def start_queues(**options):
    node = blocking.Node(config=raftfast.Config(shutdown_timeout=PATIENCE), **options)
    node.start()
    return node.queue("mail", str), node.queue("nothing", str)
"""

ALL_WRITERS = ["handler", "log", "pool", "thread"]


def test_dropped_member_serves_last_calls_and_then_closes(tmp_path: Path, address: str) -> None:
    """The pool also shows that the exit ends `get` before it joins the pools."""
    program = """
class Last:
    def __del__(self, threads=threading.enumerate, write=os.write):
        write(2, b"left: %r" % [each.name for each in threads() if each.name.startswith("raftfast")])

last = Last()
mail, nothing = start_queues(directory="data", listen=sys.argv[1])
mail.put("main")
arrange_last_calls()
wait_for_open_calls(nothing, 2)  # a `get` that begins after the main thread's end would warn
"""
    log = log_of(DROPPED + LAST_CALLS + program, tmp_path, address)
    assert log.count(STORED) == 1
    assert REFUSED not in log
    assert "left: []" in log
    assert mail_in(tmp_path, address) == sorted([*ALL_WRITERS, "main"])


def test_node_that_an_idle_thread_has_created_counts_as_dropped(tmp_path: Path, address: str) -> None:
    """Free-threaded Python leaves the freeing of an object to the thread that has created it."""
    program = """
started = []
is_started = threading.Event()

def serve_one_request():
    started.append(start())
    is_started.set()
    time.sleep(PATIENCE)

threading.Thread(target=serve_one_request, daemon=True).start()
is_started.wait()
atexit.register(started[0].put, "handler")
"""
    assert REFUSED not in log_of(DROPPED + program, tmp_path, address)
    assert mail_in(tmp_path, address) == ["handler"]


def test_dropped_client_serves_last_calls_after_sigterm(tmp_path: Path, address: str) -> None:
    program = """
mail, nothing = start_queues(mode="client", peers=[sys.argv[1]])
arrange_last_calls()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
signal.raise_signal(signal.SIGTERM)
"""
    with blocking.Node(tmp_path / "data", peers=[address], listen=address) as member:
        log_of(DROPPED + LAST_CALLS + program, tmp_path, address)
        member.barrier()
        assert sorted(member.queue("mail", str)) == ALL_WRITERS


def test_forked_child_serves_last_calls_of_a_node_that_its_parent_has_dropped(tmp_path: Path, address: str) -> None:
    program = """
mail, nothing = start_queues(directory="data", mode="auto", listen=sys.argv[1])
if os.fork() == 0:
    signal.alarm(PATIENCE)
    mail.put("child")
    arrange_last_calls()
else:
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    log_of(DROPPED + LAST_CALLS + program, tmp_path, address)
    assert mail_in(tmp_path, address) == ["child", *ALL_WRITERS]


@pytest.mark.parametrize("method", ["spawn", "forkserver", "fork"])
def test_child_of_multiprocessing_stores_its_state_and_serves_its_exit_handler(
    tmp_path: Path, address: str, method: str
) -> None:
    program = f"""
import multiprocessing

def child():
    mail = start()
    mail.put("main")
    atexit.register(mail.put, "handler")

if __name__ == "__main__":
    process = multiprocessing.get_context({method!r}).Process(target=child)
    process.start()
    process.join()
    sys.exit(process.exitcode)
"""
    assert STORED in log_of(DROPPED + program, tmp_path, address)
    assert mail_in(tmp_path, address) == ["handler", "main"]


def test_exit_with_lazy_imports_ends_the_wait_of_a_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")
    program = """
from concurrent.futures import ThreadPoolExecutor

mail = start()
pool = ThreadPoolExecutor(1)
pool.submit(consume, mail)
wait_for_open_calls(mail, 1)
"""
    assert STORED in log_of(DROPPED + program, tmp_path)


def test_state_is_stored_before_an_exit_handler_ends_the_process(tmp_path: Path) -> None:
    assert STORED in log_of(DROPPED + "start()\natexit.register(os._exit, 0)", tmp_path)


def test_no_snapshot_follows_the_exit_handler_that_has_spoiled_the_state(tmp_path: Path, address: str) -> None:
    """The writes would make a compaction due."""
    program = """
class Sum(blocking.State):
    total: int = 0

    @raftfast.command
    def add(self, padding: str) -> None:
        self.total += is_open

def start_state():
    node = blocking.Node("data", state=Sum(), peers=[sys.argv[1]], listen=sys.argv[1], config=CONFIG)
    node.start()
    return node.state

def close_and_write():
    global is_open
    is_open = False
    for _ in range(20):
        state.add("x" * 1000)

CONFIG = raftfast.Config(rewrite_min_bytes=1000, shutdown_timeout=PATIENCE)
is_open = True
state = start_state()
if state.total:
    print("total:", state.total, file=sys.stderr)
else:
    state.add("")
    atexit.register(close_and_write)
"""
    log_of(program, tmp_path, address)
    assert "total: 21" in log_of(program, tmp_path, address)


def test_exit_ends_idle_waits_without_an_error_or_a_warning(tmp_path: Path) -> None:
    program = """
def take(jobs):
    with contextlib.suppress(raftfast.NodeClosed), jobs.take():
        pass

def start_waits():
    node = blocking.Node("data", listen=sys.argv[1], config=raftfast.Config(shutdown_timeout=PATIENCE))
    node.start()
    mail = node.queue("mail", str)
    streams = [node.dict("names", str).watch(), node.subscribe("news"), node.events()]
    for wait, argument in [(consume, mail), (take, mail), *((list, each) for each in streams)]:
        threading.Thread(target=wait, args=[argument]).start()
    wait_for_open_calls(mail, 5)
    return node.counter("last")

atexit.register(start_waits().add)  # it would be refused if a wait had used up the time
"""
    log = log_of(DROPPED + program, tmp_path)
    assert "Traceback" not in log
    assert REFUSED not in log


def test_get_that_begins_after_the_end_of_the_main_thread_warns(tmp_path: Path) -> None:
    """Its caller may have wanted to drain the queue."""
    assert log_of(DROPPED + "atexit.register(consume, start())", tmp_path).count(REFUSED) == 1


def test_thread_that_polls_is_ended_although_shutdown_timeout_is_long(tmp_path: Path) -> None:
    program = """
from raftfast.node.threads import last_calls

def poll(mail):
    with contextlib.suppress(raftfast.NodeClosed):
        while True:
            mail.put("again")

last_calls._MAX_SECONDS /= 40
threading.Thread(target=poll, args=[start(config=raftfast.Config(shutdown_timeout=10 * PATIENCE))]).start()
"""
    log = log_of(DROPPED + program, tmp_path)
    assert STORED in log
    assert log.count(REFUSED) == 1


def test_exit_ends_although_a_handler_has_blocked_the_loop(tmp_path: Path) -> None:
    program = """
class Notes(blocking.State):
    @raftfast.command
    def add(self) -> None:
        with lock:
            pass

def start_state():
    config = raftfast.Config(node_timeout=0.2, shutdown_timeout=0.2)
    node = blocking.Node("data", state=Notes(), listen=sys.argv[1], config=config)
    node.start()
    return node.state

lock = threading.Lock()
state = start_state()
atexit.register(state.add)
atexit.register(lock.acquire)
"""
    assert "NodeClosed" in log_of(program, tmp_path)


def test_kept_node_closes_at_once_and_warns_of_the_first_refused_call(tmp_path: Path, address: str) -> None:
    program = """
node = blocking.Node("data", listen=sys.argv[1])
node.start()
mail, nothing = node.queue("mail", str), node.queue("nothing", str)
arrange_last_calls()
"""
    log = log_of(DROPPED + LAST_CALLS + program, tmp_path, address)
    assert log.count(REFUSED) == 1
    assert "closed when the main thread ended" in log
    assert mail_in(tmp_path, address) == []


@pytest.mark.parametrize("last_call", ['logging.warning, "goodbye"', 'put, "goodbye"'])
def test_warning_of_a_refused_call_runs_no_log_handler(tmp_path: Path, last_call: str) -> None:
    """The refused caller holds a lock that the handler needs."""
    program = f"""
class ToMail(logging.Handler):
    def emit(self, record):
        put(record.getMessage())

def put(text):
    with lock, contextlib.suppress(raftfast.NodeClosed):
        mail.put(text)

lock = threading.Lock()
node = blocking.Node("data", listen=sys.argv[1])
node.start()
mail = node.queue("mail", str)
atexit.register({last_call})
atexit.register(logging.getLogger().addHandler, ToMail())
"""
    assert log_of(program, tmp_path).count(REFUSED) == 1


def test_node_can_be_created_while_a_test_has_replaced_its_class(tmp_path: Path, address: str) -> None:
    program = """
import functools

blocking.Node = functools.partial(blocking.Node, config=raftfast.Config(shutdown_timeout=PATIENCE))
atexit.register(start(kind=blocking.Node).put, "handler")
"""
    log_of(DROPPED + program, tmp_path, address)
    assert mail_in(tmp_path, address) == ["handler"]


@pytest.mark.parametrize("method", ["close", "__del__"])
def test_exit_lets_a_dropped_subclass_close_itself(tmp_path: Path, address: str, method: str) -> None:
    program = f"""
class Own(blocking.Node):
    def {method}(self):
        self.queue("mail", str).put("goodbye")
        blocking.Node.close(self)

start(kind=Own)
"""
    assert STORED in log_of(DROPPED + program, tmp_path, address)
    assert mail_in(tmp_path, address) == ["goodbye"]


def test_forked_child_leaves_the_watch_that_its_parent_has_dropped(tmp_path: Path) -> None:
    program = """
from raftfast.node.threads import loop_thread

loop_thread._FINALIZE_SECONDS = PATIENCE
with blocking.Node("data", mode="auto", listen=sys.argv[1]) as node:
    names = node.dict("names", int)
    names.set("ann", 1)
    next(names.watch())
    if os.fork() == 0:
        signal.alarm(PATIENCE)
        names.get("ann")
        gc.collect()
        os._exit(0)
    assert os.wait()[1] == 0
"""
    assert "Traceback" not in log_of(program, tmp_path)


def test_exit_waits_for_the_snapshot_of_an_asyncio_node_that_was_not_closed(tmp_path: Path) -> None:
    """Otherwise Python would end the worker in the user's code, which aborts the process if that is in C++."""
    program = """
class Slow(raftfast.StateMachine):
    is_slow = False

    def apply(self, index, command):
        self.is_slow = True

    def snapshot(self):
        if self.is_slow:
            has_begun.set()
            time.sleep(0.5)
            print("the piece is done", file=sys.stderr)
        yield b"piece"

    def restore(self, pieces):
        list(pieces)

async def main():
    node = raftfast.Node("data", bus_port=0, state_machine=Slow())
    await node.start()
    await node.propose(b"slow")
    compacting = asyncio.create_task(node.compact())
    await asyncio.to_thread(has_begun.wait)

has_begun = threading.Event()
asyncio.run(main())
"""
    assert "the piece is done" in log_of(program, tmp_path)


def test_exit_waits_for_no_backup_after_the_loop_has_stopped(tmp_path: Path) -> None:
    program = """
import time
from raftfast.runtime.storage import BackupWriter

def begin_until_the_exit(*arguments):
    begin(*arguments)
    loop.call_soon_threadsafe(loop.stop)
    while loop.is_running():
        time.sleep(0.01)
    time.sleep(0.2)

async def main():
    node = raftfast.Node("data", bus_port=0)
    await node.start()
    await node.save_backup("backup")

begin = BackupWriter.__init__
BackupWriter.__init__ = begin_until_the_exit
loop = asyncio.new_event_loop()
saving = loop.create_task(main())
loop.run_forever()
"""
    log_of(program, tmp_path)
    assert not list(tmp_path.glob("backup.part*"))
