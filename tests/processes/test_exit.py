"""Python's exit closes each blocking node, and waits for no thread of a node whose event loop has stopped."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from real_cluster import PATIENCE

from raftfast.cli.node_process import HOST, unused_ports

IMPORTS = f"""
import asyncio, atexit, contextlib, faulthandler, gc, logging, os, signal, sys, threading
import raftfast
from raftfast import blocking

PATIENCE = {int(PATIENCE)}
faulthandler.register(signal.SIGALRM, chain=True)
signal.alarm(PATIENCE)
logging.basicConfig(level=logging.INFO)
"""


def log_of(program: str, folder: Path) -> str:
    """Runs a program, which gets a free address and must end with the code 0."""
    command = [sys.executable, "-c", IMPORTS + program, f"{HOST}:{unused_ports(1)[0]}"]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


DROPPED = """
def consume(mail):
    with contextlib.suppress(raftfast.NodeClosed):
        mail.get()

def start(mode):
    node = blocking.Node("data", mode=mode, listen=sys.argv[1])
    node.start()
    node.counter("starts").add()
    return node.queue("mail", str)
"""


def test_exit_closes_a_node_that_the_program_has_dropped(tmp_path: Path) -> None:
    program = """
threading.Thread(target=consume, args=[start("member")]).start()
gc.collect()
"""
    assert "the node is stopping" in log_of(DROPPED + program, tmp_path)


def test_exit_of_a_forked_child_closes_a_node_that_its_parent_has_dropped(tmp_path: Path) -> None:
    program = """
mail = start("auto")
gc.collect()
if os.fork() == 0:
    signal.alarm(PATIENCE)
    gc.collect()
    mail.put("from the child")
    atexit.register(mail.put, "too late")
else:
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    assert "closed when the main thread ended" in log_of(DROPPED + program, tmp_path)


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
