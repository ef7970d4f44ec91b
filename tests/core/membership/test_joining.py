"""Joining by MEET, when a joiner gives up, and how nodes learn that they were forgotten (PROTOCOL 3, 4 and 8)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftfast.core.consensus import Standing
from raftfast.core.member import Identity, Origin, Phase
from raftfast.core.metadata.entries import NodeForget, NodeJoin, SlotChange
from raftfast.errors import MeetError
from raftfast.messages import AppendEntries, Hi, Meet, Propose, Removed
from wiring import Host, Token, Wiring


def forget(world: Wiring, node_id: str) -> None:
    world.done(world["a"].entry(NodeForget(node_id, 0)))


def reset(world: Wiring, node: Host) -> None:
    token = Token()
    node.member.reset(token, world.now)
    world.done(token)


def is_member_in_the_end(world: Wiring, node: Host) -> bool:
    world.run(8.0)
    return node.member.raft.standing is Standing.MEMBER and node.id in world.leader.member.state.nodes


def begins_anew(node: Host, before: Identity) -> bool:
    """Returns whether both ids of the node are new, in memory and in its file."""
    now = node.member.identity
    assert Origin.of_file(node.disk.load(), node.address).identity == now
    return not {now.node_id, now.shard_id} & {before.node_id, before.shard_id}


# ---------------------------------------------------------------------- ids are never used again


def test_after_a_reset_a_node_has_new_ids() -> None:
    """PROTOCOL 8: the votes and acknowledgements given under the old id stay valid."""
    world = Wiring("ab")
    world.form("ab")
    b = world["b"]
    before = b.member.identity
    reset(world, b)
    assert begins_anew(b, before)
    forget(world, before.node_id)
    world.done(b.meet(world["a"]))
    assert is_member_in_the_end(world, b)


@pytest.mark.medium
def test_joiner_that_gave_up_joins_again_with_new_ids() -> None:
    """PROTOCOL 3: the node may have acknowledged entries that it drops now."""
    world = Wiring("abd", max_append_bytes=1, max_inflight=1)
    world.form("ab")
    a, d = world["a"], world["d"]
    before = d.member.identity
    joins_up_to(world, a.member.raft.log.last_index)
    world.isolate("d")
    world.until(lambda: d.member.phase is Phase.ALONE)
    world.settle()
    assert begins_anew(d, before)
    assert d.member.raft.log.lines(1, 2)[0].split(b" ")[2] == d.id.encode()
    world["b"].disk_held = False
    world.release()
    world.heal()
    world.done(d.meet(a))
    assert is_member_in_the_end(world, d)
    forget(world, before.node_id)


def test_a_node_that_steps_down_to_join_keeps_its_id() -> None:
    """PROTOCOL 8: no other node relies on its log."""
    world = Wiring("ab")
    before = world["b"].member.identity
    world.form("ab")
    assert world["b"].member.identity == before


# ---------------------------------------------------------------------- when a joiner gives up


def joins_up_to(world: Wiring, index: int) -> None:
    """Lets `d` meet `a` and take the log up to `index`. The disk of `b` is held, so the NODE_JOIN is not committed."""
    d = world["d"]
    world["b"].disk_held = True
    world.held = lambda sender, to, message: (
        to is d and isinstance(message, AppendEntries) and d.member.raft.log.last_index >= index
    )
    d.meet(world["a"])
    world.until(lambda: d.member.raft.log.last_index == index and bool(world.kept))
    assert d.member.raft.standing is Standing.JOINER


@pytest.mark.medium
@pytest.mark.parametrize("named", [True, False])
def test_joiner_gives_up_after_a_timeout_only_if_its_log_does_not_name_it(named: bool) -> None:
    """PROTOCOL 3: if its log has its NODE_JOIN, it may be a voter by now, and others may count on it."""
    world = Wiring("abd", max_append_bytes=1, max_inflight=1)
    world.form("ab")
    d = world["d"]
    joins_up_to(world, world["a"].member.raft.log.last_index + named)
    assert d.member.knows(d.id) is named
    world.isolate("d")
    world.run(20.0)
    assert d.member.raft.standing is (Standing.JOINER if named else Standing.MEMBER)
    assert (d.member.phase is Phase.ALONE) is not named


def test_joiner_whose_join_entry_was_truncated_gives_up() -> None:
    """PROTOCOL 3: without its NODE_JOIN it can't have become a voter."""
    world = Wiring("ad", trim_keep=1000)
    a, d = world["a"], world["d"]
    world.held = lambda sender, to, message: isinstance(message, AppendEntries)
    a.meet(d)
    world.until(lambda: d.member.raft.standing is Standing.JOINER)
    raft, join = d.member.raft, b"5 " + NodeJoin(d.id, d.member.identity.text, False).encode()
    raft.receive(a.id, AppendEntries(a.id, 5, 0, 0, 1, (5, 5), (b"5 NOOP", join), 1), world.now, None)
    d.turn()
    assert d.member.knows(d.id)
    raft.receive(a.id, AppendEntries(a.id, 6, 1, 5, 1, (6,), (b"6 NOOP",), 1), world.now, None)
    d.turn()
    assert not d.member.knows(d.id)
    world.isolate("d")
    world.until(lambda: d.member.phase is Phase.ALONE, 5.0)


# ---------------------------------------------------------------------- a joiner with a log


def test_joiner_that_has_the_newest_entries_wins_the_election() -> None:
    """PROTOCOL 4: it has just become a voter, and its file still says that it is joining."""
    world = Wiring("abc", trim_keep=1000)
    world.form("ab")
    a, b, c = (world[name] for name in "abc")
    c.driver.compaction.start = lambda *_: False  # type: ignore[method-assign]
    world.done(c.meet(a))
    world.until(lambda: all(host.member.is_voter(c.id) for host in (a, b, c)))
    world.isolate("b")
    world.done(a.propose(b"newest"))
    a.crash()
    c.crash()
    c.start()
    assert c.member.raft.standing is Standing.JOINER
    assert b.member.raft.log.last_index < c.member.raft.log.last_index
    world.heal()
    world.until(lambda: c.member.raft.is_leader)
    world.done(b.propose(b"x"))
    assert b.machine.applied == c.machine.applied == [b"newest", b"x"]
    assert c.member.raft.standing is Standing.MEMBER


def member_but_in_its_file(names: str) -> Wiring:
    """Forms a cluster whose last node is a voter, but was killed while its file still said `joining`."""
    world = Wiring(names, trim_keep=1000)
    world.form(names[:-1])
    first, last = world[names[0]], world[names[-1]]
    world.done(first.propose(b"x"))
    last.driver.compaction.start = lambda *_: False  # type: ignore[method-assign]
    world.done(last.meet(first))
    world.until(lambda: first.member.is_voter(last.id) and last.member.is_voter(last.id))
    world.run(0.3)
    last.crash()
    return world


def test_joiner_that_is_a_voter_finds_the_others_after_it_has_moved() -> None:
    """Of two voters, one dials the old address of the other. That one must dial too, or there is never a leader."""
    world = member_but_in_its_file("ab")
    a, b = world["a"], world["b"]
    a.crash()
    b.address = replace(b.address, ip="10.0.0.77")
    a.start()
    b.start()
    assert b.member.raft.standing is Standing.JOINER
    world.run(8.0)
    world.done(a.propose(b"y"))
    assert b.member.raft.standing is Standing.MEMBER
    assert a.member.state.nodes[b.id].address.ip == "10.0.0.77"


# ---------------------------------------------------------------------- forgotten nodes


@pytest.mark.medium
@pytest.mark.parametrize("restarted", [False, True])
def test_joiner_that_was_forgotten_while_it_was_down_is_told_and_gives_up(restarted: bool) -> None:
    """Its own log names it, so it does not give up by itself, and no member dials it."""
    world = member_but_in_its_file("abcd")
    d = world["d"]
    world.run(1.0)
    forget(world, d.id)
    world.run(1.0)
    if restarted:
        restarted_behind_their_states(world, "abc")
    d.start()
    before = d.member.identity
    assert d.member.raft.standing is Standing.JOINER
    world.until(lambda: d.member.phase is Phase.ALONE)
    assert f"this node was forgotten while it joined: started over as {d.id}" in d.said
    world.settle()
    assert begins_anew(d, before)
    world.done(d.meet(world["a"]))
    assert is_member_in_the_end(world, d)


def restarted_behind_their_states(world: Wiring, names: str) -> None:
    """Writes the state of each node and restarts it, so that no log has the NODE_FORGET any more."""
    for name in names:
        world[name].compact()
        world.settle()
        world[name].crash()
        world.run(0.1)
        world[name].start()
        world.run(4.0)


@pytest.mark.medium
def test_restarted_members_tell_a_returning_node_that_it_was_forgotten() -> None:
    """Otherwise it would ask for votes forever."""
    world = Wiring("abc", trim_keep=1000)
    world.form("abc")
    a, c = world["a"], world["c"]
    c.crash()
    world.run(2.0)
    forget(world, c.id)
    world.run(1.0)
    restarted_behind_their_states(world, "ab")
    c.start()
    world.until(lambda: c.member.raft.standing is Standing.REMOVED)
    reset(world, c)
    world.done(c.meet(a))
    assert is_member_in_the_end(world, c)


def test_last_member_tells_a_returning_node_that_it_was_forgotten() -> None:
    """The one that is left is fresh again, and names no cluster. A MEET between the two must not cost it its ids."""
    world = Wiring("ab")
    world.form("ab")
    a, b = world["a"], world["b"]
    b.crash()
    world.done(a.entry(NodeForget(b.id, 0)))
    b.start()
    world.until(lambda: b.member.raft.standing is Standing.REMOVED)
    met, before = a.meet(b), a.id
    world.until(lambda: met.answered)
    assert isinstance(met.error, MeetError)
    assert a.id == before


def test_member_behind_the_log_does_not_tell_a_new_member_that_it_was_forgotten() -> None:
    """It has not received the NODE_JOIN of the other one yet."""
    world = Wiring("abcd", trim_keep=1000)
    a, c, d = world["a"], world["c"], world["d"]
    world.form("abc")
    world.isolate("c")
    world.done(d.meet(a))
    world.until(lambda: d.member.is_voter(d.id))
    world.isolate("a")
    world.heal()
    world.part("a", "c")
    world.part("b", "c")
    world.run(1.0)
    assert d.id not in c.member.state.nodes
    assert d.member.raft.standing is Standing.MEMBER
    assert d.member.links.outbound[c.id].node_id == c.id


def test_member_behind_the_log_does_not_make_a_joiner_give_up() -> None:
    """The joiner has restarted and has applied nothing yet, but it votes, and others may count on it."""
    world = Wiring("abcd", trim_keep=1000)
    a, b, c, d = (world[name] for name in "abcd")
    world.form("abc")
    d.driver.compaction.start = lambda *_: False  # type: ignore[method-assign]
    world.isolate("c")
    world.done(d.meet(a))
    world.until(lambda: a.member.is_voter(d.id) and d.member.is_voter(d.id))
    world.run(0.3)
    for host in (a, b, d):
        host.crash()
    world.heal()
    world.part("a", "c")
    world.part("b", "c")
    d.start()
    world.run(1.0)
    assert d.member.links.outbound[c.id].node_id == c.id
    assert c.member.raft.last_applied > d.member.raft.last_applied == 0
    assert d.member.raft.standing is Standing.JOINER
    a.start()
    b.start()
    world.heal()
    assert is_member_in_the_end(world, d)


def test_joiner_whose_join_was_lost_with_the_leader_is_told_and_gives_up() -> None:
    """Only the leader that died had its NODE_JOIN. The others have links to the joiner from before."""
    world = Wiring("abcd", trim_keep=1000)
    world.form("abc")
    a, b, d = world["a"], world["b"], world["d"]
    before = d.member.identity
    world.held = lambda sender, to, message: sender is a and to is not d and isinstance(message, AppendEntries)
    a.propose(b"x")
    d.meet(a)
    world.until(lambda: d.member.knows(d.id) and {b.id, world["c"].id} <= d.member.links.outbound.keys())
    a.crash()
    world.kept.clear()
    world.until(lambda: b.member.raft.is_leader or world["c"].member.raft.is_leader)
    for number in range(5):
        world.done(b.propose(b"%d" % number))
    world.until(lambda: d.member.phase is Phase.ALONE)
    world.settle()
    assert begins_anew(d, before)
    world.done(d.meet(b))
    assert is_member_in_the_end(world, d)


def test_joiner_does_not_give_up_while_its_join_is_not_replicated_yet() -> None:
    """It meets a member that has applied more entries, but not its NODE_JOIN."""
    world = Wiring("abcd", trim_keep=1000, max_append_bytes=1, max_inflight=1)
    world.form("abc")
    a, c, d = world["a"], world["c"], world["d"]
    world.part("a", "c")
    world.part("b", "c")
    world.held = lambda sender, to, message: (
        to is d and isinstance(message, AppendEntries) and d.member.raft.log.last_index > 0
    )
    before = d.member.identity
    d.meet(a)
    world.until(lambda: bool(world.kept))
    d.meet(c)
    world.run(0.3)
    assert any((sender, to, type(message)) == ("c", "d", Removed) for sender, to, message in world.passed)
    assert (d.member.raft.standing, d.member.identity) == (Standing.JOINER, before)
    world.heal()
    world.release()
    assert is_member_in_the_end(world, d)


# ---------------------------------------------------------------------- MEET


@pytest.mark.parametrize(("asker", "other"), ["ac", "ca"])
def test_meet_succeeds_once_the_asking_node_reaches_the_other_as_a_member(asker: str, other: str) -> None:
    """PROTOCOL 8: both are members by then. `c` is the new one."""
    world = Wiring("abc")
    world.form("ab")
    one, two = world[asker], world[other]
    world.held = lambda sender, to, message: (
        sender is two and to is one and isinstance(message, Hi) and one.member.knows(two.id)
    )
    met = one.meet(two)
    world.until(lambda: bool(world.kept) and {one.id, two.id} <= one.member.state.nodes.keys())
    world.run(0.3)
    assert not met.answered
    world.release()
    world.done(met)
    assert two.id in one.member.links.outbound


@pytest.mark.parametrize("busy", ["smaller", "greater"])
def test_two_nodes_meet_each_other_while_one_of_them_stores_an_entry(busy: str) -> None:
    """PROTOCOL 8: that one keeps the MEET only until the entry is applied."""
    world = Wiring("ab")
    smaller, greater = sorted(world.hosts.values(), key=lambda host: host.id)
    world.held = lambda sender, to, message: isinstance(message, Meet)
    met = [smaller.meet(greater), greater.meet(smaller)]
    world.until(lambda: all(world.is_kept(Meet, name) for name in "ab"))
    storing = smaller if busy == "smaller" else greater
    storing.disk_held = True
    storing.entry(SlotChange(None, 0, storing.id, 0, ((0, 9),)))
    world.settle()
    world.release()
    world.settle()
    storing.disk_held = False
    for token in met:
        world.done(token)


def test_a_new_member_that_crashes_before_its_slots_are_claimed_claims_them_again() -> None:
    """PROTOCOL 8: its file keeps the slots until the claim is applied."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    world.done(b.entry(SlotChange(None, 0, b.id, 0, ((0, 9),))))
    world.held = lambda sender, to, message: isinstance(message, Propose)
    a.meet(b)
    world.until(lambda: world.is_kept(Propose, "a"))
    b.crash()
    world.release()
    b.start()
    world.run(5.0)
    assert a.member.state.slots_of(b.id) == ((0, 9),)


def test_meet_succeeds_if_the_other_node_is_invited_by_another_member() -> None:
    """The link of the member that invites it replaces the one of the MEET."""
    world = Wiring("abc")
    world.form("ac")
    a, b, c = world["a"], world["b"], world["c"]
    world.held = lambda sender, to, message: isinstance(message, Meet) and sender is a
    met = a.meet(b)
    world.settle()
    world.done(c.meet(b))
    world.done(met)


def test_meet_succeeds_if_a_member_does_not_know_the_other_member_yet() -> None:
    world = Wiring("abcd")
    world.form("bcd")
    a, b, c = world["a"], world["b"], world["c"]
    b, c = (c, b) if b.member.raft.is_leader else (b, c)  # `b` follows
    world.held = lambda sender, to, message: to is b and isinstance(message, AppendEntries)
    world.part("a", b.name)
    world.done(a.meet(c))
    world.heal()
    assert a.id not in b.member.state.nodes
    met = b.meet(a)
    world.settle()
    world.release()
    world.done(met)


def test_meet_with_a_node_that_announces_a_wrong_address_fails_and_names_it() -> None:
    """Otherwise the cluster would have a member that no other one reaches, without an error."""
    world = Wiring("ab")
    a, b = world["a"], world["b"]
    b.member.set_address(replace(b.address, ip="10.9.9.9"), world.now)
    world.settle()
    met = a.meet(b)
    world.until(lambda: b.id in a.member.state.nodes)
    world.until(lambda: met.answered)
    assert isinstance(met.error, MeetError)
    assert str(met.error) == "10.0.0.2:17000 answered, but cannot be reached at its announced address 10.9.9.9:17000"
    again = a.meet(b)  # it is a member now, and needs no MEET
    world.until(lambda: again.answered)
    assert str(again.error) == str(met.error)


def test_meet_by_a_node_that_announces_a_wrong_address_fails_and_names_it() -> None:
    """The leader never reaches the joiner, which gives up in the end."""
    world = Wiring("abc")
    world.form("ab")
    a, c = world["a"], world["c"]
    c.member.set_address(replace(c.address, ip="10.9.9.9"), world.now)
    world.settle()
    met = c.meet(a)
    world.until(lambda: met.answered)
    assert isinstance(met.error, MeetError)
    assert "10.0.0.1:17000 answered, but no member reached this node at 10.9.9.9:7000@17000" in str(met.error)


# ---------------------------------------------------------------------- entries that are not applied yet


def test_node_stays_known_if_only_the_second_of_its_two_joins_is_truncated() -> None:
    """PROTOCOL 2: any NODE_JOIN in the log makes a node known. A proposal that was sent twice is there twice."""
    world = Wiring("abcd", trim_keep=1000)
    world.form("abc")
    b, c, d = world["b"], world["c"], world["d"]
    raft, term = b.member.raft, b.member.raft.current_term
    world.isolate("b")
    last, join = raft.log.last_index, b"%d " % (term + 1) + NodeJoin(d.id, d.member.identity.text, False).encode()
    raft.receive(c.id, AppendEntries(c.id, term + 1, last, term, 0, (term + 1,) * 2, (join, join), 1), world.now, None)
    b.turn()
    assert b.member.knows(d.id)
    noop = b"%d NOOP" % (term + 2)
    append = AppendEntries(c.id, term + 2, last + 1, term + 1, 0, (term + 2,), (noop,), 1)
    raft.receive(c.id, append, world.now, None)
    b.turn()
    assert (raft.log.last_index, b.member.knows(d.id), d.id in raft.members) == (last + 2, True, True)
    append = AppendEntries(c.id, term + 3, last, term, 0, (term + 3,), (b"%d NOOP" % (term + 3),), 1)
    raft.receive(c.id, append, world.now, None)
    b.turn()
    assert (raft.log.last_index, b.member.knows(d.id), d.id in raft.members) == (last + 1, False, False)


def test_a_node_announces_the_first_address_that_is_not_loopback() -> None:
    """Its first link may lead to itself, and `/etc/hosts` often gives a loopback address for that."""
    world = Wiring("a")
    a = world["a"]
    a.lose()
    a.identity = replace(a.identity, address=replace(a.address, ip=""))
    a.start()
    found = []
    for link, ip in enumerate(["127.0.1.1", "10.0.0.9", "10.1.0.9", "127.0.0.1"]):
        a.member.on_link_opened(link, None, ip, ip, world.now)
        found.append(a.member.identity.address.ip)
    assert found == ["127.0.1.1", "10.0.0.9", "10.0.0.9", "10.0.0.9"]


def test_member_stays_a_member_if_the_entry_that_forgets_it_is_lost() -> None:
    """Only this member received the NODE_FORGET, and the next leader does not have it."""
    world = Wiring("abcde")
    world.form("abcde")
    a, c = world["a"], world["c"]
    world.held = lambda sender, to, message: (
        sender is a and to is not c and b"NODE_FORGET" in b"".join(getattr(message, "lines", ()))
    )
    a.entry(NodeForget(c.id, 0))
    log = c.member.raft.log
    world.until(lambda: b"NODE_FORGET" in log.line(log.last_index))
    a.crash()
    world.release()
    world.isolate("c")
    world.run(6.0)
    world.heal()
    world.until(lambda: c.member.raft.last_applied == world.leader.member.raft.last_applied)
    assert c.member.raft.standing is Standing.MEMBER
