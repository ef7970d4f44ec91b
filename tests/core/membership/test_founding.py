"""How processes that know each other by name found one cluster, and what may be lost meanwhile (PROTOCOL 8.1)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftfast.core.consensus import Standing
from raftfast.core.member import PeerNames
from raftfast.core.metadata.entries import SlotChange
from raftfast.errors import Rejected
from raftfast.messages import AppendEntries, AppendEntriesAck, Hello, Message, PreVoteRequest
from raftfast.runtime.ready import is_ready, waits_for
from wiring import Host, Wiring

N = 3
"""The number of log lines in a founding of three nodes."""

SLOTS = [((0, 0),), ((1, 1),), ((2, 2),)]


def is_one(world: Wiring, names: str = "abc") -> bool:
    """Returns whether the nodes are the voters of one cluster, and all of them have applied that."""
    ids = {world[name].id for name in names}
    members = [world[name].member for name in names if world[name].up]
    are_in = all(member.raft.standing is Standing.MEMBER and member.state.voters() == ids for member in members)
    return are_in and len(members) == len(names)


def ids_of(world: Wiring, names: str = "abc") -> set[str]:
    return {world[name].id for name in names}


def lengths(world: Wiring, names: str = "abc") -> list[int]:
    return [world[name].member.raft.log.last_index for name in names]


def entries_to(names: str, above: int = 0) -> Callable[[Host, Host, Message], bool]:
    """Returns a rule that holds back each AppendEntries to these nodes that has an entry above the index."""

    def held(sender: Host, to: Host, message: Message) -> bool:
        is_one_of_them = to.name in names and isinstance(message, AppendEntries)
        return is_one_of_them and bool(message.lines) and message.prev_log_index + len(message.lines) > above

    return held


def founded_without(names: str) -> Wiring:
    """Starts three nodes. `a` has written the founding, and `names` do not get it."""
    world = Wiring("abc", peers="abc")
    world.held = entries_to(names)
    world.start("abc")
    world.run(0.3)
    assert lengths(world) == [0 if name in names else N for name in "abc"]
    return world


def begun() -> Wiring:
    """Returns a cluster of three nodes that has applied a command."""
    world = Wiring("abc", peers="abc")
    world.start("abc")
    world.until(lambda: is_one(world))
    world.done(world["b"].propose(b"x"))
    world.run(0.5)
    return world


# ---------------------------------------------------------------------- all at once


def test_processes_that_know_each_other_found_one_cluster() -> None:
    world = Wiring("abc", peers="abc")
    for name in "bca":
        world.start(name)
        world.run(1.0)
    world.until(lambda: is_one(world))
    assert {host.member.cluster_id for host in world.hosts.values()} == {world["a"].shard}
    world.done(world["b"].propose(b"x"))
    world.run(0.5)
    assert [host.machine.applied for host in world.hosts.values()] == [[b"x"]] * 3


def test_node_finds_its_own_name_in_the_list() -> None:
    world = Wiring("abc", peers="abc")
    for host in world.hosts.values():
        host.given("abc")
    world.start("abc")
    world.until(lambda: is_one(world))
    assert [host.member.name for host in world.hosts.values()] == ["a:17000", "b:17000", "c:17000"]
    world.run(0.5)
    names = {node.name for node in world["b"].member.state.nodes.values()}
    assert names == {"a:17000", "b:17000", "c:17000"}


def test_nothing_is_founded_before_all_founders_are_there() -> None:
    """A majority is not enough: if one folder were lost, another majority could found a second cluster."""
    world = Wiring("abc", peers="abc")
    world.start("ab")
    world.run(5.0)
    assert lengths(world, "ab") == [0, 0]
    assert waits_for(world["a"].member) == "waiting for c:17000 (nobody is there); 2 of 3 found"


def test_nodes_with_different_lists_found_nothing_and_report_the_lists() -> None:
    world = Wiring("abc", peers="abc")
    world["b"].given("abcd", told="b")
    world["c"].given("bc", told="c")
    world.start("abc")
    world.run(5.0)
    assert lengths(world) == [0, 0, 0]
    assert waits_for(world["a"].member) == (
        "b:17000 was given other peers: a:17000, b:17000, c:17000, d:17000; c:17000 was given other peers: b:17000, "
        "c:17000; this node was given a:17000, b:17000, c:17000: give all processes the same list"
    )
    assert "c:17000 was given other peers" in waits_for(world["b"].member)
    assert f"not ready for 1 s: {waits_for(world['a'].member)}" in world["a"].said


def test_node_reports_that_several_names_lead_to_it_and_keeps_the_first() -> None:
    world = Wiring("abc", peers="abc")
    world.is_at = lambda host, address: host.name == "a"  # type: ignore[method-assign]
    world["a"].given("abc")
    world.start("a")
    world.run(5.0)
    said = "a:17000 and b:17000 and c:17000 lead to this node: list each process only once in `peers`"
    assert waits_for(world["a"].member) == said
    assert len([text for text in world["a"].said if text.startswith("this node is ")]) == 1


@pytest.mark.parametrize("is_balanced", [False, True])
def test_the_only_name_must_lead_to_this_node_by_its_own_address(is_balanced: bool) -> None:
    """Behind a load balancer, each of several processes may reach itself, and each would found a cluster."""
    world = Wiring("a", peers="a")
    a = world["a"]
    a.given("a")
    if is_balanced:
        a.address = replace(a.address, ip="10.96.0.1")  # what its links show; it still announces its own
    a.start()
    world.run(3.0)
    assert is_one(world, "a") is not is_balanced
    assert ("a:17000 leads to 10.96.0.1, which may stand for" in waits_for(a.member)) is is_balanced


# ---------------------------------------------------------------------- from the founding to the first leader's entry


def test_cluster_does_not_begin_before_all_nodes_have_stored_the_founding() -> None:
    """A node that has not stored the founding is still free, and may take part in another one."""
    world = founded_without("c")
    c = world["c"]
    c.disk_held = True
    world.release()
    world.until(lambda: c.member.raft.log.last_index == N)
    with pytest.raises(Rejected, match="does not belong to a cluster yet"):
        world["a"].propose(b"x")
    world.run(1.0)
    assert lengths(world) == [N, N, N]
    assert [host.member.raft.commit_index for host in world.hosts.values()] == [0, 0, 0]
    c.disk_held = False
    world.until(lambda: is_one(world))
    world.done(world["a"].propose(b"x"))


def test_no_node_campaigns_with_a_founding_that_has_not_begun() -> None:
    world = founded_without("c")
    world["a"].crash()
    world.run(10.0)
    assert not [message for _, _, message in world.passed if isinstance(message, PreVoteRequest)]
    assert lengths(world, "bc") == [N, 0]


def test_founder_continues_after_a_restart_with_only_the_founding() -> None:
    world = founded_without("bc")
    a = world["a"]
    cluster = a.shard
    a.crash()
    a.start()
    world.release()
    world.until(lambda: is_one(world))
    assert {(host.member.cluster_id, host.member.raft.current_term) for host in world.hosts.values()} == {(cluster, 1)}


def test_only_founder_continues_after_a_restart_with_only_the_founding() -> None:
    """No other founder's answer tells it that all have stored the founding."""
    world = Wiring("a", peers="a")
    a = world["a"]
    a.start()
    a.disk_held = True
    world.until(lambda: lengths(world, "a") == [1])
    while not a.disk.lines:
        a.do_job()
        a.turn()
    a.crash()
    a.disk_held = False
    a.start()
    assert lengths(world, "a") == [1]
    world.until(lambda: is_one(world, "a"))
    world.done(a.propose(b"x"))


def test_founder_stores_the_entries_after_the_founding_before_it_sends_them() -> None:
    """After a restart it leads again in the same term, and must not write another entry at the same index."""
    world = Wiring("abc", peers="abc")
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck) and message.index == N
    world.start("abc")
    world.until(lambda: lengths(world) == [N, N, N])
    a = world["a"]
    a.disk_held = True
    world.release()
    world.run(0.3)
    assert lengths(world) == [N + 3, N, N]
    a.crash()
    a.disk_held = False
    a.start()
    assert a.member.raft.log.last_index == N
    world.until(lambda: is_one(world))
    assert a.member.raft.current_term == 1


# ---------------------------------------------------------------------- folders that are lost


def test_new_founding_is_made_if_a_founder_lost_its_folder_before_the_start() -> None:
    world = founded_without("c")
    before = ids_of(world)
    world["c"].lose()
    world.release()
    world["c"].start()
    world.until(lambda: is_one(world))
    assert not ids_of(world) & before
    assert any("a founder has lost its data directory" in text for text in world["a"].said)
    assert any("the bootstrap can't be completed: started over as" in text for text in world["b"].said)


def test_founder_names_all_founders_if_it_dials_a_node_by_its_id() -> None:
    """Otherwise that node would take the founder for a member, and wait forever to be added."""
    world = founded_without("bc")
    a = world["a"]
    c = world["c"]
    world.connect(a, c.id, (c.address.ip, c.address.cport))
    a.turn()
    (greeting,) = (message for _, message in world.queue if isinstance(message, Hello))
    assert "founders=a:17000/b:17000/c:17000" in greeting.address


def test_founder_reports_a_cluster_that_it_has_heard_of_only_for_a_while() -> None:
    """Otherwise the founding that it holds could never be given up."""
    world = founded_without("b")
    c = world["c"]
    before = c.id
    c.member.founding._context.knows_cluster = True
    world["b"].lose()
    world.release()
    world["b"].start()
    world.until(lambda: is_one(world))
    assert c.id != before


def test_nodes_with_a_founding_start_over_if_its_founder_loses_its_folder() -> None:
    world = founded_without("c")
    before = world["b"].id
    world["a"].lose()
    world.release()
    world["a"].start()
    world.until(lambda: is_one(world))
    assert world["b"].id != before
    assert {host.member.cluster_id for host in world.hosts.values()} == {world["a"].shard}


def test_partly_written_founding_is_given_up() -> None:
    world = founded_without("bc")
    a = world["a"]
    before = a.id
    a.crash()
    del a.disk.lines[2:]
    a.start()
    world.release()
    world.until(lambda: is_one(world))
    assert a.id != before
    assert any("the bootstrap was only partly written" in text for text in a.said)


def test_late_entry_of_a_former_founder_is_ignored() -> None:
    """It would make this node a member of a founding that all others have just given up."""
    world = Wiring("abc", peers="abc")
    begins = entries_to("bc", above=N)
    world.held = begins
    world.start("abc")
    world.until(lambda: lengths(world) == [N + 3, N, N])
    a = world["a"]
    a.lose(unnoticed=True)
    for link in [link for link, end in world.ends.items() if end.host is world["c"] and not world.peer_of(end).up]:
        world.cut(link)  # what was for `c` is lost
    # The new process has heard that both hold the founding; that it is over has not arrived, but the late entry does.
    world.held = lambda sender, to, message: begins(sender, to, message) or "over=" in getattr(message, "address", "")
    a.start()
    assert world.is_kept(AppendEntries, "b")
    world.until(lambda: world.is_kept(Hello, "b") and world.is_kept(Hello, "c"))
    world.release()
    world.until(lambda: is_one(world))


@pytest.mark.medium
def test_founder_that_lost_its_folder_joins_the_running_cluster_again() -> None:
    """The answer of any member shows that there is a cluster, so a free node founds none, and is invited."""
    world = begun()
    a, cluster = world["a"], world["b"].member.cluster_id
    a.lose()
    a.start()
    world.run(3.0)
    world.done(world["b"].propose(b"y"))
    world.until(lambda: is_one(world))
    assert {host.member.cluster_id for host in world.hosts.values()} == {cluster}
    world.run(0.5)
    assert a.machine.applied == [b"x", b"y"]


@pytest.mark.medium
def test_cluster_continues_if_one_node_has_heard_its_first_leader() -> None:
    """Majorities decide from its first entry on, because that entry may have been acknowledged."""
    world = Wiring("abc", peers="abc")
    world.held = entries_to("c", above=N)
    world.start("abc")
    world.until(lambda: lengths(world) == [N + 3, N + 3, N])
    a, cluster = world["a"], world["b"].member.cluster_id
    a.lose()
    a.start()
    world.release()
    world.until(lambda: is_one(world))
    assert {host.member.cluster_id for host in world.hosts.values()} == {cluster}


def test_founding_member_is_not_reported_as_having_lost_its_folder() -> None:
    """The links of the founder still have its first greeting."""
    world = begun()
    a = world["a"]
    world.held = lambda sender, to, message: to is a and isinstance(message, AppendEntries)
    a.member.transfer(None, world.now)
    a.driver.schedule()
    world.until(lambda: a.member.raft.leader_id is None)
    assert "lost" not in waits_for(a.member)


@pytest.mark.medium
def test_nodes_found_no_new_cluster_if_one_folder_is_left() -> None:
    world = begun()
    for name in "ab":
        world[name].lose()
        world[name].start()
    world.run(20.0)
    assert lengths(world, "ab") == [0, 0]
    assert waits_for(world["c"].member).startswith(
        "2 of 3 members have lost their data directories (a:17000, b:17000): bring"
    )


@pytest.mark.medium
def test_restored_folder_with_an_outdated_founding_is_given_up() -> None:
    """Its folder was moved away and back, and the process that had its name meanwhile is gone."""
    world = founded_without("c")
    a, b, before = world["a"], world["b"], world["a"].id
    b.crash()
    folder = b.disk
    b.lose()
    b.start()
    world.until(lambda: a.id != before)
    world.release()
    world.until(lambda: is_one(world))
    b.lose()
    b.disk = folder
    b.start()
    world.until(lambda: is_one(world))
    assert any("a cluster exists already: started over as" in text for text in b.said)


# ---------------------------------------------------------------------- afterwards


def test_cluster_restarts_with_new_addresses() -> None:
    world = begun()
    before = ids_of(world)
    for host in world.hosts.values():
        host.crash()
    for number, host in enumerate(world.hosts.values(), 101):
        host.move(f"10.0.0.{number}")
        host.start()
    world.done(world["c"].propose(b"y"))
    world.run(3.0)
    assert is_one(world)
    assert ids_of(world) == before
    assert {node.address.ip for node in world["a"].member.state.nodes.values()} == {
        f"10.0.0.{n}" for n in (101, 102, 103)
    }


def test_members_pass_on_the_address_of_a_node_whose_join_is_not_applied_yet() -> None:
    """PROTOCOL 9: after a restart of all, the leader may not know where a node is that has moved."""
    world = Wiring("abcz", peers="abc")
    world["z"].given("abcz", told="z")
    world.start("abcz")
    world.until(lambda: is_one(world, "abcz"))
    for host in world.hosts.values():
        host.crash()
    world["z"].move("10.0.0.104")
    world.held = lambda sender, to, message: isinstance(message, AppendEntries) and to.name == "z"
    world.start("abcz")
    assert world["z"].id not in world["a"].member.state.nodes
    world.until(lambda: "10.0.0.104" in [node.address.ip for node in world["a"].member.state.nodes.values()])


def test_members_that_have_moved_find_each_other_by_name_while_there_is_no_leader() -> None:
    """`y` and `z` are not in each other's `peers`, and only `y` can be elected, with the vote of `z`."""
    world = Wiring("abcyz", peers="abc")
    for name in "yz":
        world[name].given(f"abc{name}", told=name)
    world.start("abcyz")
    world.until(lambda: is_one(world, "abcyz") and len(world["a"].member.raft.voters) == 5)
    leader = world.leader
    world.held = lambda sender, to, message: isinstance(message, AppendEntries) and to.name in "cz"
    world.done(leader.propose(b"x"))
    for host in world.hosts.values():
        host.crash()
    world.release()
    for number, name in enumerate("yz", 104):
        world[name].move(f"10.0.0.{number}")
    world.start("cyz")
    world.until(lambda: world["y"].member.raft.is_leader)


def test_new_cluster_is_founded_if_no_folder_is_left() -> None:
    """A node that a founder heard a moment ago may be gone, so the founder asks again."""
    world = begun()
    before = world["b"].member.cluster_id
    for name in "bac":
        world[name].lose()
        world[name].start()
        world.run(0.3)
    world.until(lambda: is_one(world))
    assert world["b"].member.cluster_id != before


@pytest.mark.medium
def test_no_cluster_is_founded_while_unlisted_members_have_the_old_one() -> None:
    """All processes on the list have lost their folders. The members that are left still have the cluster."""
    world = Wiring("abcyz", peers="abc", max_voters=5)
    for name in "yz":
        world[name].given("abcyz", told=name)
    world.start("abcyz")
    world.until(lambda: is_one(world, "abcyz"))
    for name in "abc":
        world[name].lose()
        world[name].start()
    world.run(20.0)
    assert lengths(world) == [0, 0, 0]
    assert all("waiting to be added" in waits_for(world[name].member) for name in "abc")


def test_member_that_cannot_dial_its_leader_is_not_ready_and_says_why() -> None:
    """The leader reaches it, but commands and reads go the other way."""
    world = begun()
    leader = next(host for host in world.hosts.values() if host.member.raft.is_leader)
    other = next(host for host in world.hosts.values() if host is not leader)
    assert is_ready(other.member)
    connect = world.connect

    def stale(host: Host, target: str, address: tuple[str, int]) -> None:
        if host is other and world.is_at(leader, address):
            host.driver.dial_failed(target, "Connection refused")
        else:
            connect(host, target, address)

    world.connect = stale  # type: ignore[method-assign]
    other.crash()
    other.start()
    world.run(3.0)
    assert other.member.raft.leader_id == leader.id
    assert not is_ready(other.member)
    name = leader.member.name
    assert waits_for(other.member) == f"waiting for a link to the leader, {name} (Connection refused)"
    assert any(text.endswith(waits_for(other.member)) for text in other.said)
    world.connect = connect  # type: ignore[method-assign]
    world.until(lambda: is_ready(other.member))
    world.done(other.propose(b"y"))


# ---------------------------------------------------------------------- nodes that are alone


@pytest.mark.parametrize("in_order", [False, True])
def test_single_nodes_found_a_cluster_once_they_have_peers(in_order: bool) -> None:
    """Each was a single-node cluster, and gives it up. They keep their slots."""
    world = Wiring("abc")
    for number, host in enumerate(world.hosts.values()):
        world.done(host.entry(SlotChange(None, 0, host.id, 0, ((number, number),))))
        if in_order:
            host.compact()
            world.settle()
        host.crash()
        host.given("abc", told=host.name)
    world.start("abc")
    world.until(lambda: is_one(world))
    world.until(lambda: [world["a"].member.state.slots_of(world[name].id) for name in "abc"] == SLOTS)


def test_single_node_keeps_its_commands_when_it_gets_peers() -> None:
    world = Wiring("a")
    a = world["a"]
    world.done(a.propose(b"x"))
    a.crash()
    a.given("ab", told="a")
    a.start()
    world.until(lambda: a.machine.applied == [b"x"])
    world.run(1.0)
    assert a.machine.applied == [b"x"]


def test_single_node_with_peers_accepts_a_node_that_meets_it() -> None:
    """PROTOCOL 8.1: it must not step down, because it would found its cluster again under the same ids."""
    world = Wiring("ab", peers="a")
    a, b = world["a"], world["b"]
    b.names = PeerNames()
    world.start("ab")
    world.until(lambda: is_one(world, "a"))
    cluster_id = a.member.cluster_id
    world.done(b.meet(a))
    assert a.member.raft.is_leader
    assert b.member.cluster_id == a.member.cluster_id == cluster_id
