"""Names that lead to another process than their own, because addresses are reused (PROTOCOL 8.1 and 8.2)."""

from __future__ import annotations

import pytest
from test_founding import begun, ids_of, is_one

from raftfast.messages import ADDRESS_TAKEN_OVER, Hello
from wiring import Wiring


def untold(names: str = "abc") -> Wiring:
    """Returns a cluster of `a`, `b` and `c`, which have found their names by dialling. No other host is started."""
    world = Wiring(names, peers="abc")
    for host in world.hosts.values():
        host.given("abc")
    world.start("abc")
    world.until(lambda: is_one(world))
    world.run(0.5)
    return world


def lead(world: Wiring, **hosts: str) -> None:
    """Lets each name lead to a host, or nowhere if the host is empty."""
    for name, host in hosts.items():
        world.leads_to.pop(name, None)
        world.leads_to |= {name: world[host]} if host else {}


def restart(world: Wiring, names: str) -> None:
    for name in names:
        world[name].crash()
    world.start(names)


def names_of(world: Wiring, names: str = "abc") -> str:
    return "".join(world[name].member.name.partition(":")[0] for name in names)


# ---------------------------------------------------------------------- two clusters


@pytest.mark.medium
@pytest.mark.parametrize("knows_name", [True, False])
@pytest.mark.parametrize("heir", ["x", "y"], ids=["founder", "other"])
def test_process_of_another_cluster_is_not_invited(heir: str, knows_name: bool) -> None:
    world = untold("abcxy")
    world["c"].crash()
    lead(world, c=heir, x="", y="")
    for name in "xy":
        world[name].given("xy", told=name if knows_name else "")
    world.start("xy")
    world.run(12.0)
    assert world[heir].member.knows_cluster
    assert world.leader.member.state.nodes.keys() == ids_of(world)
    lead(world, c="c", x="x", y="y")
    world.start("c")
    world.until(lambda: is_one(world, "xy") and is_one(world))


def test_member_gives_up_an_address_that_another_cluster_has(monkeypatch: pytest.MonkeyPatch) -> None:
    world = untold("abcx")
    reasons: list[str] = []
    cut = world.cut
    monkeypatch.setattr(world, "cut", lambda link, reason="cut": (reasons.append(reason), cut(link, reason)))
    world["c"].crash()
    lead(world, c="x")
    world["x"].given("xy", told="x")
    world.start("x")
    world.run(3.0)
    assert ADDRESS_TAKEN_OVER in reasons
    assert len([text for text in world["a"].warnings if text.startswith("c:17000 leads to 10.0.0.4")]) == 1


def test_new_member_at_the_address_of_a_stopped_one_does_not_replace_it() -> None:
    world = untold("abcz")
    world["c"].crash()
    world.run(11.0)
    lead(world, c="z")
    world["z"].given("abz", told="z")
    world.held = lambda sender, to, message: sender.name == "z" and isinstance(message, Hello)
    world.start("z")
    world.run(3.0)
    assert world.leader.member.state.nodes.keys() == ids_of(world)


# ---------------------------------------------------------------------- other names for the same process


@pytest.mark.parametrize("peers", ["pqz", "sz"], ids=["aliases", "service"])
def test_new_member_may_know_the_cluster_by_other_names(peers: str) -> None:
    world = untold("abcz")
    lead(world, p="a", q="b", s="b")
    world["z"].given(peers)
    world.start("z")
    world.until(lambda: is_one(world, "abcz"))
    assert names_of(world, "abcz") == "abcz"


def test_new_member_may_be_listed_under_an_alias() -> None:
    world = untold("abcz")
    lead(world, p="z")
    for name in "abc":
        world[name].given("abcp")
    restart(world, "abc")
    world["z"].given("abcz")
    world.start("z")
    world.until(lambda: is_one(world, "abcz"))
    world.run(3.0)
    assert world.leader.member.state.nodes[world["z"].id].name == "z:17000"


@pytest.mark.medium
@pytest.mark.parametrize("member", ["a", "b"], ids=["leader", "follower"])
def test_replacement_may_know_only_a_service_name(member: str) -> None:
    world = untold()
    lead(world, s=member)
    world["c"].given("s")
    world["c"].lose()
    world.start("c")
    world.until(lambda: is_one(world))
    assert names_of(world) == "abc"


@pytest.mark.medium
def test_replacement_that_can_dial_nobody_is_invited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its name server is dead, and the members remember its address."""
    world = untold()
    host = world["c"]
    monkeypatch.setattr(host, "dial", lambda targets: None)
    host.lose()
    host.start()
    world.until(lambda: is_one(world))


# ---------------------------------------------------------------------- the name of a member


@pytest.mark.medium
@pytest.mark.parametrize("late", [{"a": "b", "b": ""}, {"a": "b", "b": "a"}], ids=["moved", "swapped"])
def test_members_serve_and_end_with_their_names_if_the_name_server_is_late(late: dict[str, str]) -> None:
    world = untold()
    lead(world, **late)
    restart(world, "abc")
    for _ in range(12):
        world.run(1.0)
        assert names_of(world) == "abc" or late["b"]  # swapped addresses look like exchanged folders
    if late["b"]:
        world["c"].crash()
        world.run(3.0)
        world.done(world["a"].propose(b"x"))
        world.done(world["b"].propose(b"y"))
    lead(world, a="a", b="b")
    world["c"].crash()
    world.run(5.0)
    world.done(world["b"].propose(b"z"))
    assert names_of(world, "ab") == "ab"
    assert all(f"{name}:17000" not in world[name].wanted for name in "ab")


def test_name_that_a_member_has_only_in_the_log_is_not_taken() -> None:
    world = untold()
    lead(world, c="", z="c")
    for host in world.hosts.values():
        host.given("abz")
    restart(world, "abc")
    world.until(lambda: world["b"].member.state.nodes.get(world["c"].id, world["c"]).name == "z:17000")
    for host in world.hosts.values():
        host.crash()
    lead(world, b="", z="b")
    world.start("b")
    world.run(8.0)
    assert names_of(world, "b") == "b"


@pytest.mark.medium
def test_member_keeps_its_name_if_an_alias_leads_to_it_too() -> None:
    world = untold()
    lead(world, p="b")
    world["b"].given("abcp")
    restart(world, "b")
    world.run(8.0)
    assert names_of(world) == "abc"


@pytest.mark.parametrize("peers", ["abz", "abcz"])
def test_member_takes_a_new_name_with_its_folder(peers: str) -> None:
    world = untold()
    before = ids_of(world)
    lead(world, c="", z="c")
    world["c"].given(peers)
    restart(world, "c")
    world.until(lambda: world["a"].member.state.nodes[world["c"].id].name == "z:17000")
    world.done(world["c"].propose(b"x"))
    assert ids_of(world) == before


def test_members_whose_folders_were_exchanged_take_their_new_names_in_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftfast.core.membership.founding._OUTDATED_SECONDS", 6.0)
    world = begun()
    lead(world, b="c", c="b")
    restart(world, "bc")
    world.until(lambda: names_of(world) == "acb")
    world.done(world["b"].propose(b"y"))


def test_free_node_corrects_a_name_that_a_late_name_server_gave_it() -> None:
    world = Wiring("abc", peers="abc")
    world["b"].given("abc")
    lead(world, a="b", b="")
    world.start("b")
    world.until(lambda: names_of(world, "b") == "a")
    lead(world, a="a", b="b")
    world.start("ac")
    world.until(lambda: is_one(world))
    assert names_of(world) == "abc"


def test_founder_does_not_count_an_answer_under_its_own_name() -> None:
    world = Wiring("abc", peers="abc")
    lead(world, a="b", b="a")
    world.start("abc")
    world.run(1.0)
    assert not world["a"].member.raft.log.last_index
