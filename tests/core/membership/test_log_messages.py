"""Log messages: one line for each change of a member, with its name. Frequent events are counted."""

from __future__ import annotations

import pytest
from test_founding import begun, is_one

from raftfast.core.metadata.entries import NodeForget
from wiring import Host, Wiring

pytestmark = pytest.mark.medium


def lines(host: Host, part: str) -> list[str]:
    return [text for text in host.said if part in text]


def test_each_change_of_a_member_is_logged_once_by_each_member() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, b, c = world["a"], world["b"], world["c"]
    assert lines(a, c.id) == [f"{c.id} is a member", f"{c.id} is a voter"]
    assert lines(c, "this node is a voter")
    assert not lines(c, "is a member"), "that was before it came"
    for number in range(1, 3):
        world.isolate("c")
        world.until(lambda: a.member.state.nodes[c.id].failed)
        world.heal()
        world.until(lambda: not a.member.state.nodes[c.id].failed)
        for host in (a, b):
            assert len(lines(host, f"{c.id} does not respond")) == number
            assert len(lines(host, f"{c.id} responds again")) == number
    world.done(a.entry(NodeForget(c.id, 0)))
    world.run(0.5)
    for host in (a, b):
        assert lines(host, f"{c.id} is no longer a voter") == [f"{c.id} is no longer a voter"]
        assert lines(host, f"{c.id} was forgotten") == [f"{c.id} was forgotten"]
    assert len(lines(c, "forgotten")) == 1


def test_log_messages_have_the_name_of_a_member() -> None:
    world = Wiring("abc", peers="abc")
    world.start("abc")
    world.until(lambda: all(host.member.raft.leader_id for host in world.hosts.values()))
    leader = world.leader
    other = next(host for host in world.hosts.values() if host is not leader)
    world.isolate(other.name)
    world.until(lambda: bool(lines(leader, "does not respond")))
    name = leader.member.state.nodes[other.id].name
    assert name
    assert lines(leader, "does not respond") == [f"{name} does not respond: marked as failed"]


def test_replaced_member_is_logged_as_the_former_one() -> None:
    """Otherwise, the last message about a running member would be `c was forgotten`."""
    world = begun()
    c = world["c"]
    c.lose()
    c.start()
    world.until(lambda: is_one(world))
    world.run(1.0)
    name = c.member.name
    told = [
        f"{name} does not respond: marked as failed",
        f"{name} is a member",
        f"the former {name} is no longer a voter",
        f"{name} is a voter",
        f"the former {name} was forgotten",
    ]
    assert lines(world["a"], name)[-5:] == told
    assert not lines(c, "former " + name + " is a voter"), "that was before it could serve"


def test_changes_from_before_a_start_are_not_logged() -> None:
    world = begun()
    b, c = world["b"], world["c"]
    b.crash()
    world.until(lambda: bool(lines(c, "does not respond")))
    b.start()
    world.until(lambda: bool(lines(c, "responds again")))
    c.crash()
    before = len(c.said)
    c.start()
    world.until(lambda: is_one(world))
    world.run(1.0)
    assert not [text for text in c.said[before:] if text.startswith(b.member.name)]


def test_node_that_is_not_ready_logs_the_reason_and_when_it_is_ready_again() -> None:
    world = begun()
    world.run(1.0)
    a = world["a"]
    world["b"].crash()
    world["c"].lose()
    world["c"].start()
    world.run(61.0)
    told = "waiting for a majority: b:17000 (no answer), c:17000 (has lost its data directory); 1 of 3 voters respond"
    assert lines(a, "not ready for 7 s") == [f"not ready for 7 s: {told}"]
    assert len(lines(a, "not ready for")) == 5
    world.run(180.0)
    assert len(lines(a, "not ready for")) == 8
    world["b"].start()
    world.until(lambda: is_one(world))
    assert len(lines(a, "ready after 24")) == 1
    assert a.warnings[-1].startswith("ready after 24"), "else a log of warnings alone never says that it is over"


@pytest.mark.parametrize(("seconds", "is_warning"), [(1.1, False), (20.0, True)])
def test_start_is_a_warning_only_if_it_was_late(seconds: float, is_warning: bool) -> None:
    world = Wiring("abc", peers="abc")
    world.start("a")
    a = world["a"]
    world.run(seconds)
    world.start("bc")
    world.until(lambda: bool(lines(a, "ready after")))
    told = [text.partition(" ")[0] for text in a.warnings if text.startswith(("not ready for", "ready after"))]
    assert told[-2:] == (["not", "ready"] if is_warning else [])


def test_process_that_is_started_alone_warns_after_three_seconds() -> None:
    world = Wiring("abc", peers="abc", node_timeout=1.5)  # the default
    world.start("a")
    world.run(3.5)
    assert [text.partition(":")[0] for text in world["a"].warnings] == ["not ready for 3 s"]


def test_member_that_comes_back_does_not_say_that_it_does_not_respond() -> None:
    world = begun()
    other = next(host for host in world.hosts.values() if host is not world.leader)
    other.crash()
    world.until(lambda: bool(lines(world.leader, "does not respond")))
    other.start()
    world.until(lambda: bool(lines(other, "this node responds again")))
    assert lines(other, "marked as failed") == ["this node was marked as failed while the leader could not reach it"]


def test_failed_member_that_is_no_longer_in_peers_is_logged_once() -> None:
    world = Wiring("abc", peers="abc")
    world.start("abc")
    world.until(lambda: all(host.member.raft.leader_id for host in world.hosts.values()))
    world["c"].crash()
    world["a"].crash()
    world["a"].given("ab", told="a")
    world["a"].start()
    world.until(lambda: world["b"].member.state.nodes[world["c"].id].failed)
    world.run(5.0)
    said = "failed, and not in `peers`: c:17000; forget nodes that are gone for good: their votes still count"
    assert lines(world["a"], "not in `peers`") == [said]
    assert not lines(world["b"], "not in `peers`")


def test_loss_of_a_link_to_an_entry_of_peers_is_logged() -> None:
    world = begun()
    assert not [line for host in world.hosts.values() for line in lines(host, "the link to")]
    world.cut_all(world["a"], world["b"])
    world.run(0.2)
    assert lines(world["a"], "the link to") == ["the link to b:17000 has ended: cut"]


def test_repeated_losses_of_a_link_are_counted() -> None:
    world = Wiring("abc")
    world.form("abc")
    a, b = world["a"], world["b"]
    for _ in range(7):
        world.cut_all(a, b)
        world.run(0.2)
    assert lines(a, "the link to") == [f"the link to {b.id} has ended: cut"]
    world.run(60.0)
    assert lines(a, "the link to")[1:] == [f"the link to {b.id} has ended: 6 times more in a minute, last cut"]
    world.run(60.0)
    assert len(lines(a, "the link to")) == 2


def test_slow_disk_and_blocked_event_loop_are_logged_with_their_duration() -> None:
    world = Wiring("abc")
    world.form("abc")
    a = world["a"]
    assert not lines(a, "slow")
    a.disk_held = True
    done = a.propose(b"x")
    world.run(0.4)
    a.disk_held = False
    world.done(done)
    (slow,) = lines(a, "the disk was slow to store log entries: ")
    assert 0.35 <= float(slow.split()[-2]) <= 0.45
    assert not lines(a, "was blocked")
    world.now += 0.3
    world.run(0.1)
    (still,) = lines(a, "the event loop was blocked: ")
    assert 0.2 <= float(still.split()[-2]) <= 0.4
