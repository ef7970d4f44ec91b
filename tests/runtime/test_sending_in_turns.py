"""A leader spreads the entries that members lack over several turns, so that it answers calls meanwhile."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from client_wiring import cluster_with_client
from raftfast.errors import NodeClosed
from raftfast.messages import AppendEntries, Message
from wiring import Host, Wiring

pytestmark = pytest.mark.medium

COMMAND = b"x" * 1_000_000
"""Each of these needs an AppendEntries of its own."""

MISSED = 6


def cluster(names: str) -> Wiring:
    """Returns a cluster that `a` leads. Its members keep their whole log."""
    world = Wiring(names, trim_keep_time=1000.0)
    world.form(names)
    return world


def miss_commands(world: Wiring, names: str) -> None:
    for name in names:
        world.isolate(name)
    for _ in range(MISSED):
        world.done(world["a"].propose(COMMAND))


def rounds_of(world: Wiring, host: Host) -> Iterator[list[tuple[str, Message]]]:
    """Runs the cluster for a few seconds, and yields what `host` sends in each round, with the receivers' names."""
    for _ in range(1000):
        world.dial()
        world.deliver()
        for each in world.hosts.values():
            each.do_jobs()
            if each.due is not None:
                each.turn()
        ends = [(world.ends[link], message) for link, message in world.queue if link in world.ends]
        yield [(world.peer_of(end).name, message) for end, message in ends if end.host is host]
        if not world.queue and not any(each.due or each.jobs for each in world.hosts.values()):
            world.now += 0.02
            for each in world.hosts.values():
                if world.now >= each.wakes_at:
                    each.driver.tick()


def commands_in(sent: list[tuple[str, Message]], to: str) -> int:
    messages = [message for name, message in sent if name in to and isinstance(message, AppendEntries)]
    return sum(len(line) for message in messages for line in message.lines) // len(COMMAND)


def begin_catching_up(world: Wiring) -> Iterator[list[tuple[str, Message]]]:
    """Runs until `c` has been sent the first command that it missed. Returns the later rounds."""
    miss_commands(world, "c")
    world.heal()
    rounds = rounds_of(world, world["a"])
    assert next(filter(None, (commands_in(sent, "c") for sent in rounds))) == 1
    return rounds


def test_returning_member_gets_one_large_message_in_each_turn() -> None:
    world = cluster("abc")
    rounds = begin_catching_up(world)
    assert [commands_in(next(rounds), "c") for _ in range(MISSED)] == [1] * (MISSED - 1) + [0]
    world.until(lambda: world["c"].machine.applied == world["a"].machine.applied)


def test_returning_members_take_turns_if_one_message_uses_up_the_time() -> None:
    world = cluster("abcde")
    leader = world["a"]
    miss_commands(world, "de")
    world.heal()
    leader.is_time_up = lambda began: True  # type: ignore[method-assign]
    counts = ((commands_in(sent, "d"), commands_in(sent, "e")) for sent in rounds_of(world, leader))
    turns = list(itertools.islice(filter(any, counts), 2 * MISSED))
    assert sorted(turns) == [(0, 1)] * MISSED + [(1, 0)] * MISSED
    assert len(set(turns[:MISSED])) == 2, "neither waits until the other has all"


def test_new_leader_sends_one_large_message_in_each_turn() -> None:
    world = cluster("abc")
    miss_commands(world, "c")
    world.heal()
    world.isolate("a")
    counts = (commands_in(sent, "c") for sent in rounds_of(world, world["b"]))
    assert list(itertools.islice(filter(None, counts), MISSED)) == [1] * MISSED


def test_returning_client_gets_one_window_in_each_turn() -> None:
    world, _ = cluster_with_client("a", trim_keep_time=1000.0)
    miss_commands(world, "x")
    world.heal()
    counts = (commands_in(sent, "x") for sent in rounds_of(world, world["a"]))
    assert list(itertools.islice(filter(None, counts), MISSED // 2)) == [2] * (MISSED // 2)


def test_later_messages_of_a_link_wait_behind_its_entries() -> None:
    world = cluster("abc")
    leader = world["a"]
    rounds = begin_catching_up(world)
    messages = []
    for sent in itertools.islice(rounds, 3 * MISSED):
        messages += [message for name, message in sent if name == "c" and isinstance(message, AppendEntries)]
        leader.propose(b"new")
        leader.barrier()
    assert any(line.endswith(b"new") for message in messages for line in message.lines)
    for before, message in itertools.pairwise(messages):
        assert message.prev_log_index == before.prev_log_index + len(before.lines)
        assert message.round >= before.round


def test_links_keep_up_with_a_growing_log_although_each_must_wait_for_its_turn() -> None:
    """Otherwise a busy event loop would replicate less than its callers propose, and no member would catch up."""
    world = cluster("abc")
    leader = world["a"]
    rounds = begin_catching_up(world)
    leader.is_time_up = lambda began: True  # type: ignore[method-assign]
    for _ in range(4 * MISSED):
        leader.propose(COMMAND)
        next(rounds)
    waiting = [("c", message) for messages in leader.driver._unsent.values() for message in messages]
    assert commands_in(waiting, "c") <= 1


@pytest.mark.parametrize("closer", ["the member", "the end of the node", "the owner of the link"])
def test_link_that_is_closed_first_sends_the_entries_that_wait(closer: str) -> None:
    world = cluster("abc")
    leader = world["a"]
    begin_catching_up(world)
    info = leader.member.links.outbound[world["c"].id]
    if closer == "the member":
        leader.member.links.close(info, "enough")
        leader.turn()
    elif closer == "the end of the node":
        leader.driver.stop(lambda sent: NodeClosed("enough"))
    else:
        leader.driver.links[info.link].close("enough")
    assert commands_in([("c", message) for link, message in world.queue if link == info.link], "c") == MISSED
