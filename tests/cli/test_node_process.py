"""`ServedNode` with fake nodes, which are started, awaited, paused, stopped and killed; ports and `poll`."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

import pytest

from platforms import linux_only
from raftfast.cli.node_process import ProcessFailed, poll, serve_command, unused_ports
from served_node import ServedNode

FOREVER = 60.0


def state_of(pid: int) -> str:
    """The one-letter state of a process in /proc."""
    return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]


def test_node_id_and_info_are_known_once_the_node_is_ready(make):
    node = make()
    node.wait_ready(within=FOREVER)
    assert node.node_id == "a" * 40
    assert node.info() == {
        "raft_boundary_index": "7",
        "cluster_size": "1",
        "cluster_raft_role": "leader",
        "cluster_raft_leader": "a" * 40,
    }
    assert node.number("raft_boundary_index") == 7


def test_error_for_a_process_that_ended_has_its_last_line(make):
    node = make("dies")
    with pytest.raises(ProcessFailed, match=r"^node-1 ended with exit code 1: raftfast: it is not to be$"):
        node.wait_ready(within=FOREVER)
    assert not node.running
    assert node.pid is None


def test_wait_ready_fails_if_the_node_is_not_ready_in_time(make):
    with pytest.raises(ProcessFailed, match=r"^node-1 ready: not within 0\.3 s$"):
        make("silent").wait_ready(within=0.3)


def test_node_can_be_stopped_and_started_again(make):
    node = make()
    node.wait_ready(within=FOREVER)
    first = node.pid
    assert node.stop(within=FOREVER) == 0
    node.start()
    node.wait_ready(within=FOREVER)
    assert node.pid not in (None, first)
    assert len(node.log_lines()) == 1


def test_node_that_ignores_sigterm_fails_to_stop_but_can_be_killed(make):
    node = make("stubborn")
    node.wait_ready(within=FOREVER)
    with pytest.raises(ProcessFailed, match=r"node-1 did not end within 0\.2 s"):
        node.stop(within=0.2)
    pid = node.pid
    node.kill()
    assert not node.running
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


@linux_only
def test_paused_node_can_be_resumed_and_killed(make):
    node = make()
    node.wait_ready(within=FOREVER)
    node.pause()
    poll(lambda: state_of(node.pid) == "T", within=FOREVER, what="stopped")
    with pytest.raises(TimeoutError, match=r"node-1 is paused"):
        node.call("PING")
    node.resume()
    assert node.call("PING") == "PONG"
    node.pause()
    node.kill()
    assert not node.running


def test_leaving_the_context_ends_the_process(make):
    node = make()
    pid = node.pid
    with pytest.raises(ZeroDivisionError), node:
        raise ZeroDivisionError
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_node_that_is_not_running_refuses_signals_except_kill(habit, tmp_path):
    node = ServedNode(tmp_path / "n")
    for act in (node.pause, node.resume, node.stop):
        with pytest.raises(ProcessFailed):
            act()
    node.kill()


def test_starting_twice_is_refused(make):
    node = make()
    with pytest.raises(ProcessFailed, match=r"already running"):
        node.start()


def test_serve_command_uses_this_python_and_ignores_the_current_folder():
    command = serve_command(Path("/d"), 1, 2, ["--node-timeout", "300"])
    assert command[:5] == [sys.executable, "-P", "-m", "raftfast", "serve"]
    assert command[5:] == [
        *("--kv", "--dir", "/d", "--host", "127.0.0.1", "--port", "1", "--bus-port", "2", "--node-timeout", "300")
    ]


@linux_only
def test_unused_ports_stay_reserved_while_nobody_listens():
    """Otherwise another test could take the port of a killed node, which could then not start again."""
    ports = unused_ports(20)
    assert len({*ports, *unused_ports(20)}) == 40
    for port in ports:
        for _ in range(2):
            with socket.create_server(("127.0.0.1", port)) as server, socket.create_connection(server.getsockname()):
                pass
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", port))


def test_poll_tries_again_after_an_oserror_and_fails_at_the_deadline():
    answers = iter([OSError(), False, True])

    def asked() -> bool:
        answer = next(answers)
        if isinstance(answer, OSError):
            raise answer
        return answer

    poll(asked, within=FOREVER, what="never told")
    with pytest.raises(ProcessFailed, match=r"^a thing: not within 0 s$"):
        poll(lambda: False, within=0, what="a thing")
