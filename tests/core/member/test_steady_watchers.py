"""A caller of `wait_for` leaves its node on the steady path, and still hears of each commit at once."""

from __future__ import annotations

from typing import Any

import pytest
from test_offload_rules import offloaded, say_nothing
from test_steady_path import follow, steady

from client_wiring import cluster_with_client
from raftfast.messages import AppendEntries
from wiring import Host


def watch(host: Host) -> list[bytes]:
    """Adds a watcher. Returns a list that gets the last applied command whenever the watcher is woken."""
    seen: list[bytes] = []
    host.wake_watchers = lambda: seen.append(host.machine.applied[-1])
    host.driver.add_watcher()
    return seen


@pytest.mark.parametrize("name", ["a", "b", "x"])
def test_leader_follower_and_client_wake_their_watcher_on_the_steady_path(name: str) -> None:
    world, _ = cluster_with_client("b")
    host = world[name]
    world.done(host.propose(b"opens a session"))
    world.run(0.1)
    path = host.driver._path
    seen = watch(host)
    host.propose(b"new")
    world.flow()
    assert seen[-1] == b"new"
    assert host.driver._path is path is not None


def test_watcher_is_woken_if_the_leaders_own_write_commits() -> None:
    world = steady()
    leader = world["a"]
    seen = watch(leader)
    leader.disk_held = world["c"].disk_held = True
    leader.propose(b"new")
    world.flow()
    assert b"new" not in seen
    leader.do_job()
    assert seen[-1] == b"new"


def test_watcher_is_woken_by_a_message_that_commits_nothing() -> None:
    """Its condition may ask whether the node is ready."""
    world = steady()
    host = world["b"]
    raft = host.member.raft
    seen = watch(host)
    link: Any = world.ends[host.member.links.inbound[world["a"].id].link]
    last = raft.log.last_index
    heartbeat = AppendEntries(world["a"].id, raft.current_term, last, raft.log.last_term, last, (), (), 1)
    host.driver.link_messages(link, [heartbeat])
    assert host.driver._path is not None
    assert seen


def test_watcher_is_woken_by_a_whole_turn_until_it_is_removed() -> None:
    host = steady()["a"]
    seen = watch(host)
    host.turn()
    assert len(seen) == 1
    host.driver.remove_watcher()
    host.turn()
    assert len(seen) == 1


def test_watched_follower_applies_each_commit_at_once() -> None:
    world = steady()
    host = world["b"]
    follow(host, world["a"], b"1", b"2", b"3")
    assert host.machine.applied[-1] == b"1"
    seen = watch(host)
    assert host.due is not None
    host.turn()
    assert seen[-1] == b"2"
    follow(host, world["a"], b"4")
    assert seen[-1] == b"3"


def test_watched_follower_takes_its_link_back_and_keeps_it() -> None:
    """The disk's thread would report a commit some milliseconds late."""
    world, host = offloaded()
    say_nothing(host)
    seen = watch(host)
    for command in (b"1", b"2", b"3"):
        assert host.driver._offload is None
        world["a"].propose(command)
        world.flow()
    assert seen[-1] in (b"2", b"3")
