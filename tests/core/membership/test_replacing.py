"""How a member whose folder is lost is replaced by the next process with its name (PROTOCOL 8.2)."""

from __future__ import annotations

import pytest
from test_founding import begun, ids_of, is_one

from raftfast.core.consensus import Standing
from raftfast.messages import AppendEntries, AppendEntriesAck, Hello
from wiring import Host, Wiring

pytestmark = pytest.mark.medium

TYPES = (b"NODE_JOIN", b"ADD_VOTER", b"DEL_VOTER", b"NODE_FORGET")


def changes(world: Wiring) -> list[tuple[str, str]]:
    """Returns the changes of members in the leader's log after the founding, as (type, id) without duplicates."""
    log = world.leader.member.raft.log
    lines = [line.split(b" ") for line in log.lines(1, log.last_index + 1)]
    behind = [(line[1].decode(), line[2].decode()) for line in lines if line[1] in TYPES and line[-1] != b"voter"]
    return list(dict.fromkeys(behind))


def cluster_of(names: str, **knobs: int) -> Wiring:
    """Returns a cluster in which all of `names` are voters. `z` is not started yet."""
    world = Wiring(f"{names}z", peers=names, **knobs)
    world.start(names)
    world.until(lambda: is_one(world, names))
    return world


def come_back_empty(world: Wiring, names: str) -> None:
    for name in names:
        world[name].lose()
        world[name].start()


@pytest.mark.parametrize("name", ["a", "c"], ids=["leader", "follower"])
def test_lost_voter_is_removed_before_its_replacement_becomes_a_voter(name: str) -> None:
    """If the replacement were added first, two of four voters might be gone."""
    world = begun()
    before = world[name].id
    come_back_empty(world, name)
    world.until(lambda: is_one(world))
    world.until(lambda: changes(world)[-1][0] == "NODE_FORGET")
    now = world[name].id
    expected = [("NODE_JOIN", now), ("DEL_VOTER", before), ("ADD_VOTER", now), ("NODE_FORGET", before)]
    assert changes(world) == expected
    world.run(5.0)
    assert changes(world) == expected
    assert all(host.machine.applied == [b"x"] for host in world.hosts.values())


def test_replacement_that_moves_before_it_knows_its_name_keeps_that_name() -> None:
    """Without the name it would become a fourth voter beside its former self, and the next loss would stop all."""
    world = begun()
    leader, host = world["a"], world["c"]
    former = host.id
    host.given("abc")
    world.held = lambda sender, to, message: to is host and (sender is host or isinstance(message, AppendEntries))
    come_back_empty(world, "c")
    world.until(lambda: host.id in leader.member.state.nodes)
    host.crash()
    host.move("10.0.0.103")
    host.start()
    world.until(lambda: leader.member.state.nodes[host.id].address.ip == "10.0.0.103")
    assert not host.member.name
    assert leader.member.state.nodes[host.id].name == leader.member.state.nodes[former].name


def test_replacement_is_not_invited_under_another_name_that_led_to_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster_of("abcde")
    host = world["e"]
    is_at = world.is_at
    world["d"].crash()
    # The leader reaches `e` only by the name `d`, and gets no HELLO from it.
    swapped = {"d": "e", "e": "d"}
    monkeypatch.setattr(world, "is_at", lambda end, place: is_at(end, (swapped.get(place[0], place[0]), place[1])))
    world.held = lambda sender, to, message: sender is host and isinstance(message, Hello)
    come_back_empty(world, "e")
    assert host.member.name == "e:17000"
    world.until(lambda: host.id in world.leader.member.links.outbound)
    world.run(30.0)
    assert changes(world) == []


def test_lost_voter_is_replaced_before_the_next_one_is_removed() -> None:
    """At most one voter is missing at any time."""
    world = cluster_of("abcde")
    come_back_empty(world, "de")
    world.until(lambda: is_one(world, "abcde"), 40.0)
    kinds = [kind for kind, _ in changes(world) if kind.endswith("VOTER")]
    assert kinds == ["DEL_VOTER", "ADD_VOTER"] * 2


def test_replacement_that_is_lost_too_is_replaced_again() -> None:
    """The next step follows from voters and names alone."""
    world = begun()
    c = world["c"]
    come_back_empty(world, "c")
    world.held = lambda sender, to, message: (
        isinstance(message, AppendEntries) and b"ADD_VOTER" in b"".join(message.lines)
    )
    world.until(lambda: len(world["a"].member.state.voters()) == 2)
    come_back_empty(world, "c")
    world.release()
    world.until(lambda: is_one(world), 60.0)
    world.run(5.0)
    assert set(c.member.state.nodes) == ids_of(world)


def test_second_process_with_a_name_is_not_added_while_the_first_answers() -> None:
    """Two processes with one name are a deployment mistake, and the first one stays."""
    world = cluster_of("abc")
    before, second = ids_of(world), world["z"]
    second.given("abc", told="c")
    second.start()
    world.run(25.0)
    reported = [text for text in world["a"].said if "two processes have that name" in text]
    assert len(reported) == 1
    assert reported[0].startswith("c:17000 has come back without its data directory, or ")
    assert f"{second.id} will be added once {world['c'].id} has been silent for " in reported[0]
    assert is_one(world)
    assert ids_of(world) == before
    assert second.member.raft.standing is Standing.JOINER


def replaced_while_cut_off(world: Wiring) -> Host:
    """Returns `c`, which is cut off. `z` has taken its place."""
    world.isolate("c")
    world["z"].given("abc", told="c")
    world.leads_to["c"] = world["z"]
    world["z"].start()
    world.until(lambda: is_one(world, "abz"))
    world.until(lambda: len(world["a"].member.state.nodes) == 3)
    return world["c"]


def test_replaced_process_that_comes_back_stops_and_does_not_join_again() -> None:
    """Otherwise the two would replace each other forever."""
    world = cluster_of("abc")
    c = replaced_while_cut_off(world)
    world.heal()
    world.until(lambda: c.replaced is not None)
    assert str(c.replaced).startswith("c:17000 was replaced")
    c.replaced = None
    c.start()
    world.until(lambda: c.replaced is not None)
    world.run(5.0)
    assert is_one(world, "abz")


def test_learner_with_another_name_does_not_replace_a_lost_voter() -> None:
    world = cluster_of("abc", max_voters=3)
    further, before = world["z"], ids_of(world)
    further.given("abcz", told="z")
    further.start()
    world.until(lambda: further.member.raft.standing is Standing.MEMBER)
    world["c"].crash()
    world.run(30.0)
    assert world["a"].member.state.voters() == before
    world["c"].lose()
    world["c"].start()
    world.until(lambda: is_one(world))
    assert further.id in world["a"].member.state.nodes


def test_a_learner_that_was_invited_and_never_reached_is_forgotten() -> None:
    """Its process may have given up that id, and no node will ever answer to it."""
    world = cluster_of("abc")
    a, further = world["a"], world["z"]
    further.given("abcz", told="z")
    world.held = lambda sender, to, message: isinstance(message, AppendEntries) and to is further
    further.start()
    world.until(lambda: further.id in a.member.state.nodes)
    gone = further.id
    further.crash()
    world.run(3.0)
    assert gone in a.member.state.nodes
    world.run(2.0)
    assert gone not in a.member.state.nodes


def test_learner_that_has_answered_once_is_not_forgotten() -> None:
    world = cluster_of("abc", max_voters=3)
    further = world["z"]
    further.given("abcz", told="z")
    further.start()
    world.until(lambda: further.member.raft.standing is Standing.MEMBER)
    further.crash()
    world.run(30.0)
    assert further.id in world["a"].member.state.nodes


def test_learner_that_lost_its_folder_is_replaced_too() -> None:
    world = cluster_of("abc", max_voters=3)
    further = world["z"]
    further.given("abcz", told="z")
    further.start()
    world.until(lambda: further.member.raft.standing is Standing.MEMBER)
    come_back_empty(world, "z")
    world.until(lambda: set(world["a"].member.state.nodes) == ids_of(world, "abcz"))
    come_back_empty(world, "zc")
    world.until(lambda: is_one(world))


def test_replacement_is_not_dialled_a_second_time_under_the_lost_id() -> None:
    """The `peers` of the members lack its name. Both ids have one address, and a second link would end the first."""
    world = cluster_of("abc")
    further = world["z"]
    further.given("abcz", told="z")
    further.start()
    world.until(lambda: is_one(world, "abcz"))
    come_back_empty(world, "z")
    world.until(lambda: further.id in world["a"].member.links.outbound)
    world.passed.clear()
    world.run(3.0)
    assert not [each for each in world.passed if each[:2] == ("a", "z") and isinstance(each[2], Hello)]
    world.until(lambda: is_one(world, "abcz"))


def test_leader_reaches_a_replacement_while_the_link_to_the_lost_node_seems_open() -> None:
    """Neither has the name of the other in its `peers`, and the leader must not go on dialling the lost one."""
    world = Wiring("abcyz", peers="abc")
    world.start("abc")
    world.until(lambda: is_one(world, "abc"))
    for name in "yz":
        world[name].given(f"abc{name}", told=name)
        world[name].start()
    world.until(lambda: is_one(world, "abcyz"))
    world.until(lambda: world.leader.member.raft.may_lead_next(world["y"].id))
    world.leader.member.transfer(world["y"].id, world.now)
    world.until(lambda: world["y"].member.raft.is_leader)
    world["z"].lose(unnoticed=True)
    world["z"].start()
    world.until(lambda: is_one(world, "abcyz"), 40.0)


def test_replacement_is_not_forgotten_after_a_restart_of_all_members() -> None:
    """The leader may not have applied the lost voter yet. It would add the replacement, and forget it immediately."""
    world = begun()
    for _ in range(2):
        come_back_empty(world, "c")
        world.until(lambda: is_one(world))
    for name in "ab":
        world[name].crash()
    come_back_empty(world, "c")
    world.start("ab")
    world.until(lambda: is_one(world) or world["c"].replaced is not None, 40.0)
    assert world["c"].replaced is None


def test_further_member_is_invited_and_promoted_without_a_timer() -> None:
    world = cluster_of("abc")
    world.run(1.0)
    host = world["z"]
    host.given("abcz", told="z")
    host.start()
    world.settle()  # no time passes
    assert changes(world) == [("NODE_JOIN", host.id), ("ADD_VOTER", host.id)]


def test_learner_is_promoted_as_soon_as_its_late_answer_arrives() -> None:
    """The learner has acknowledged earlier entries, so the steady path could take that answer."""
    world = cluster_of("abc", max_append_bytes=200)
    world.run(1.0)
    before = world.leader.member.raft.log.last_index
    host = world["z"]
    host.given("abcz", told="z")
    host.start()
    world.held = lambda sender, to, message: (
        isinstance(message, AppendEntriesAck) and sender is host and message.index > before
    )
    world.run(0.2)
    assert changes(world) == [("NODE_JOIN", host.id)]
    world.release()
    world.flow()
    assert changes(world)[-1] == ("ADD_VOTER", host.id)


def test_new_member_hurries_the_dials_that_announce_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster_of("abc")
    world.isolate("z")
    host = world["z"]
    hurried: list[str] = []
    monkeypatch.setattr(host, "hurry_dial", hurried.append)
    host.given("abcz")
    host.start()
    world.until(lambda: bool(host.member.name))
    assert set(hurried) >= set(host.member.names.listed)


def test_new_member_hurries_the_dial_of_itself_if_a_member_has_answered_first(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster_of("abc")
    host = world["z"]
    hurried: list[str] = []
    monkeypatch.setattr(host, "hurry_dial", hurried.append)
    monkeypatch.setattr("raftfast.core.membership.founding.Founding.on_dialled_self", lambda *_: None)
    host.given("abcz")
    host.start()
    world.until(lambda: host.member.knows_cluster)
    assert set(hurried) >= set(host.member.names.listed)
