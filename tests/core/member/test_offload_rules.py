"""One test for each rule of a follower whose disk thread has the leader's link: each fails without its guard.

The thread takes, stores and acknowledges commands by itself. The node must know of them before it does anything else.
"""

from __future__ import annotations

from typing import Any

import pytest
from test_steady_path import steady

from raftfast.errors import InvariantViolation, NodeClosed
from raftfast.hot import Offload
from raftfast.messages import AppendEntries, AppendEntriesAck, Role, Vote, VoteRequest
from raftfast.runtime.storage_queue import Rewrite
from wiring import Host, Token, Wiring


def offloaded(**knobs: Any) -> tuple[Wiring, Host]:
    """Returns a steady cluster, and a follower whose thread has the leader's link."""
    world = steady(**knobs)
    world["a"].propose(b"offloads")
    world.flow()
    assert world["b"].driver._offload is not None
    return world, world["b"]


def say_nothing(host: Host) -> None:
    """Stops the thread from reporting its work to the node."""
    host.thread._notify = lambda offload: None


def test_vote_considers_entries_that_the_thread_is_writing() -> None:
    """Otherwise the thread's entry would be acknowledged, and the new leader would lack it."""
    world, host = offloaded()
    raft, other = host.member.raft, world["c"]
    last, last_term, term = raft.log.last_index, raft.log.last_term, raft.current_term + 1
    host.disk_held = True
    world.held = lambda sender, to, message: to is other or not isinstance(message, AppendEntries)
    world["a"].propose(b"x")
    world.flow()
    assert raft.log.last_index == last, "only the thread has it"
    world.held = lambda sender, to, message: True
    link: Any = world.ends[host.member.links.inbound[other.id].link]
    host.driver.link_messages(link, [VoteRequest(other.id, term, last, last_term, True)])
    assert raft.log.last_index == last + 1
    host.disk_held = False
    world.flow()
    assert [message.granted for _, message in world.kept if isinstance(message, Vote)] == [False]


def test_follower_starts_no_election_if_its_thread_has_unreported_messages() -> None:
    world, host = offloaded()
    say_nothing(host)
    world.now += 0.01
    world["a"].propose(b"x")
    world.flow()
    host.member.raft._election_deadline = host.driver._tick_at = world.now
    host.driver.tick()
    assert host.member.raft.role is Role.FOLLOWER


def test_follower_answers_its_leader_while_the_disk_hangs() -> None:
    world, host = offloaded()
    last = host.disk.last_index
    host.disk_held = True
    world["a"].propose(b"x")
    world.run(0.6 * world.config.node_timeout)
    answers = [message for by, _, message in world.passed if by == "b" and isinstance(message, AppendEntriesAck)]
    assert answers[-1].index == last
    assert "links_silent" not in world["a"].member.counters
    assert world["a"].member.raft.is_leader


def test_rewrite_of_the_file_waits_until_the_thread_has_finished_its_write() -> None:
    """The rewrite closes the file."""
    world, host = offloaded()
    last, stored = host.disk.last_index, host.disk.stored_index
    host.disk_held = True
    world["a"].propose(b"x")
    world.flow()
    host.compact()
    world.flow()
    assert [type(job) for job in host.driver.writes.waiting] == [Rewrite]
    assert host.disk.stored_index == stored
    host.disk_held = False
    world.flow()
    assert host.disk.stored_index > stored
    assert host.disk.last_index == last + 1


def test_the_link_is_not_offloaded_while_a_caller_of_this_node_waits() -> None:
    """The thread would report the commit of its command too late."""
    world, host = offloaded()
    token = host.propose(b"mine")
    world.flow()
    assert token.ok
    assert host.driver._offload is None, "it was waiting when its command was stored"


def test_nothing_is_applied_inside_a_call() -> None:
    """The caller may be reading the state machine in a loop."""
    world, host = offloaded()
    say_nothing(host)
    before = list(host.machine.applied)
    world["a"].propose(b"x")
    world.run(0.04)
    host.driver.schedule()
    assert host.machine.applied == before
    world.flow()
    assert host.machine.applied[-1] == b"x"


def test_node_notices_that_the_offload_ends_while_it_takes_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread has already woken the node, and does not do it again."""
    _, host = offloaded()
    take = host.take_offload_entries

    def take_and_end(offload: Offload) -> AppendEntries | None:
        message = take(offload)
        offload.has_ended = True
        return message

    monkeypatch.setattr(host, "take_offload_entries", take_and_end)
    host.driver.on_offload_progress()
    assert host.driver._offload is None


def test_node_takes_the_link_back_to_check_the_disk_space() -> None:
    _, host = offloaded()
    host.driver.writes.count_writes(1, [])
    host.driver.disk.max_unchecked_bytes = 0
    host.driver.on_offload_progress()
    assert host.driver._offload is None


def test_node_that_stops_takes_the_link_back() -> None:
    world, host = offloaded()
    last = host.disk.last_index
    host.driver.stop(lambda sent: NodeClosed("closed").once_sent(sent))
    assert host.thread.offload is None
    world["a"].propose(b"x")
    world.flow()
    assert host.disk.last_index == last


def test_node_that_lost_entries_acknowledged_by_its_thread_stops() -> None:
    """It must not continue without these entries: see `Driver.leave_path`."""
    world, host = offloaded()
    say_nothing(host)
    world["a"].propose(b"x")
    world.flow()
    host.member.reset(Token(), world.now)
    with pytest.raises(InvariantViolation, match="has changed"):
        host.driver.schedule()


def test_the_link_is_not_offloaded_if_applying_has_ended_the_steady_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """More entries wait to be applied in a whole turn, which the thread's entries would miss."""
    world, host = offloaded()
    host.driver.end_offload()
    world.flow()
    host.disk_held = True
    host.driver._apply_at = float("inf")
    for command in (b"x", b"y"):  # the message with y tells that x is committed
        world["a"].propose(command)
        world.flow()
    assert host.member.raft.last_applied < host.member.raft.commit_index
    host.do_job()
    monkeypatch.setattr(host.driver, "_apply", lambda now: True)
    host.driver._apply_at = 0.0
    host.do_job()
    assert host.driver._path is None
    assert host.driver._offload is None


def test_thread_keeps_the_link_while_the_follower_trims_its_log() -> None:
    """Only a leader has anything to do after trimming."""
    world, host = offloaded(trim_keep=1, trim_keep_time=0.0)
    offload = host.driver._offload
    boundary = host.member.raft.log.boundary_index
    for _ in range(8):
        world["a"].propose(b"x")
        world.flow()
    assert host.member.raft.log.boundary_index > boundary
    assert host.driver._offload is offload
