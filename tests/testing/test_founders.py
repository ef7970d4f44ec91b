"""Nodes that found a cluster by their names, step by step in the simulator."""

from __future__ import annotations

import random

import pytest
from worlds import SETTINGS

from raftfast.config import Config
from raftfast.core.consensus import Raft, Standing
from raftfast.core.member import PeerNames
from raftfast.core.membership.policy import LeaderView, failure_entries, nodes_to_forget, voter_entry
from raftfast.core.metadata.entries import DelVoter, NodeJoin, NodeRecover
from raftfast.core.metadata.members import ClusterMember
from raftfast.hot import RaftLog
from raftfast.messages import AppendEntries
from raftfast.records import Address, HardState
from raftfast.testing import CALM, SimulatedNode, Simulation
from raftfast.testing.faults import founding
from strict import StrictSimulation

A, B, C, OTHER = (f"{number:040x}" for number in range(1, 5))


def named(node_id: str, name: str, *, voter: bool = False, failed: bool = False) -> ClusterMember:
    address = Address("10.0.0.1", 7000, 17000, "", {"tls-port": "0", "nodename": name})
    return ClusterMember(node_id, address, node_id, voter=voter, failed=failed)


def view(*members: ClusterMember, silent: tuple[str, ...] = ()) -> LeaderView:
    voters = {member.id for member in members if member.voter}
    return LeaderView(A, {member.id: member for member in members}, voters, dict.fromkeys(silent, 99.0), set())


def simulated(**arguments: int) -> Simulation:
    return StrictSimulation(1, 3, config=SETTINGS, faults=CALM, by_name=True, **arguments)


def is_formed(simulation: Simulation) -> bool:
    return len(simulation.members()) == len(simulation.nodes) and simulation.leader() is not None


def has_stored_founding(node: SimulatedNode) -> bool:
    return len(node.disk.lines) == 3


# ------------------------------------------------------------------ founding


@pytest.mark.medium
def test_cluster_is_founded_only_when_all_names_are_there() -> None:
    """With fewer founders, one lost folder could lead to a second cluster."""
    simulation = simulated()
    simulation.nodes[2].crash()
    simulation.run_for(20.0)
    assert [node.is_member for node in simulation.nodes] == [False, False, False]
    simulation.nodes[2].start()
    assert simulation.run_until(lambda: is_formed(simulation), 10.0)


def test_founding_adds_all_names_even_if_not_all_can_be_voters() -> None:
    settings = Config(node_timeout=1.0, max_voters=3)
    simulation = StrictSimulation(1, 5, config=settings, faults=CALM, by_name=True)
    assert simulation.run_until(lambda: is_formed(simulation), 10.0)
    member = simulation.nodes[0].member
    assert member is not None
    joins = [line.split(b" ") for line in member.raft.log.lines(1, 6)]
    assert [(join[1], join[-1] == b"voter") for join in joins] == [(b"NODE_JOIN", at < 3) for at in range(5)]


def test_founding_is_given_up_if_its_founder_is_no_longer_listed() -> None:
    """Otherwise the nodes that have it would confirm it to each other, and wait forever."""
    simulation = simulated()
    first, *others = simulation.nodes
    assert simulation.run_until(lambda: all(map(has_stored_founding, others)), 10.0)
    simulation.retire(first)
    for node in others:
        node.crash()
    simulation.names = PeerNames(simulation.names.listed[1:])
    for node in others:
        node.start()
    assert simulation.run_until(lambda: is_formed(simulation), 20.0)


def test_founder_sends_nothing_after_a_reset_until_its_new_id_is_stored() -> None:
    """Its former id led in term 1 too, so a stored term 1 proves nothing about the new founding."""
    raft = Raft(
        A, RaftLog(), Config(), random.Random(1), standing=Standing.JOINER, hard_state=HardState(0, None), now=0.0
    )

    def found(node_id: str) -> None:
        joins = [NodeJoin(each, f"10.0.0.1:7000@17000,,shard-id={each}", True).encode() for each in (node_id, C)]
        raft.found(joins, 0.0)
        raft.on_link_up(C, 0.0)

    def sent() -> list[AppendEntries]:
        return [send.message for send in raft.take_update().send if isinstance(send.message, AppendEntries)]

    found(A)
    assert not sent()
    raft.on_stored(raft.next_ticket - 1, 0.0)
    assert sent()
    raft.reset(Standing.JOINER, 0.0, B)
    found(B)
    assert not sent()
    raft.on_stored(raft.next_ticket - 1, 0.0)
    assert sent()


def test_founder_gives_up_if_a_peer_holds_the_founding_of_another_process_with_its_name() -> None:
    """That peer refuses the founder's links, so the founder would wait for its answer forever."""
    simulation = simulated()
    founder, *others = simulation.nodes
    assert simulation.run_until(lambda: has_stored_founding(founder), 10.0)
    founder.crash()
    twin = simulation.add_twin(founder)
    assert simulation.run_until(lambda: any(map(has_stored_founding, others)), 10.0)
    simulation.retire(twin)
    founder.start()
    assert len({node.log_cluster_id for node in simulation.nodes} - {None}) == 2
    assert simulation.run_until(lambda: is_formed(simulation), 40.0)


@pytest.mark.medium
def test_new_node_dials_a_founder_again_that_has_restarted_unnoticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The founder's greeting on the old link said that it was a member, but it has lost the entry that made it one."""
    simulation = simulated()
    founder, _, new = simulation.nodes
    assert simulation.run_until(lambda: has_stored_founding(founder), 10.0)
    founder.stall_disk(5.0)
    assert simulation.run_until(lambda: not founder.member.raft.holds_only_founding, 1.0)
    new.wipe()
    new.start()
    links = new.member.links.outbound
    assert simulation.run_until(lambda: founder.node_id in links, 1.0)
    outdated = links[founder.node_id]
    assert not outdated.founders  # a member greets without them
    monkeypatch.setattr(founder.disk, "crash", lambda work: None)  # nothing of the stalled write is kept
    founder.crash(power=True)
    founder.recover()
    founder.start()
    assert founder.member.raft.holds_only_founding
    assert simulation.run_until(lambda: links.get(founder.node_id) is not outdated, 0.2)
    assert simulation.run_until(lambda: is_formed(simulation), 40.0)


def test_simulator_keeps_a_majority_of_the_folders_once_all_have_stored_the_founding() -> None:
    """The last answers may still be on their way, and the cluster begins when they arrive."""
    simulation = simulated()
    assert simulation.run_until(lambda: all(map(has_stored_founding, simulation.nodes)), 10.0)
    first, second, _ = simulation.nodes
    seen = founding._SeenClusters()
    assert founding._may_lose(simulation, first, seen)
    first.wipe()
    assert not founding._may_lose(simulation, second, seen)


# ------------------------------------------------------------------ two processes with the same name


@pytest.mark.medium
def test_second_process_with_the_same_name_waits_until_the_first_is_gone() -> None:
    simulation = simulated()
    assert simulation.run_until(lambda: is_formed(simulation), 10.0)
    twin = simulation.add_twin(simulation.nodes[1])
    simulation.run_for(30.0)
    leader = simulation.leader()
    assert leader is not None
    assert leader.member is not None
    assert len(leader.member.state.nodes) == 3
    assert not twin.former_ids
    simulation.retire(simulation.nodes[1])
    assert simulation.run_until(lambda: is_formed(simulation), 40.0)


@pytest.mark.medium
def test_new_node_that_is_lost_before_it_joins_does_not_block_its_name() -> None:
    """Nothing was sent on the link to it, so the members never dialled the node that replaced it."""
    simulation = simulated()
    assert simulation.run_until(lambda: is_formed(simulation), 10.0)
    node, others = simulation.nodes[2], [other.member for other in simulation.nodes[:2]]
    node.wipe()
    node.start()
    simulation.run_for(3.0)
    for member in others:
        assert member is not None
        member.links.outbound[node.node_id].cluster = member.cluster_id  # as if a leader had reached it before
    for end in node.ends.values():
        end.swallows = end.key is None  # nodes that dialled it do not notice that it is gone
    node.wipe()
    node.start()
    assert simulation.run_until(lambda: is_formed(simulation), 40.0)


# ------------------------------------------------------------------ members to remove


def test_failed_learner_is_forgotten_once_another_node_has_its_name() -> None:
    """Otherwise, with more names than voters, each lost folder would leave one more dead member."""
    lost, new = named(B, "n4", failed=True), named(C, "n4")
    assert list(nodes_to_forget(view(named(A, "n1", voter=True), lost, new), 1, 10.0)) == [B]


def test_replacement_of_a_failed_voter_is_not_forgotten_before_it_is_a_voter() -> None:
    """A new leader assumes at first that it has heard all voters."""
    members = named(A, "n1", voter=True), named(B, "n2", voter=True, failed=True), named(C, "n2")
    assert list(nodes_to_forget(view(*members), 7, 10.0)) == []


def test_failed_member_is_reported_as_recovered_only_after_it_has_answered() -> None:
    """A new leader reported it as recovered, soon as failed again, and forgot its replacement in between."""
    gone = view(named(A, "n1", voter=True), named(B, "n2", voter=True, failed=True))._replace(silent_for={B: 0.0})
    assert list(failure_entries(gone, set(), 1.0)) == []
    assert list(failure_entries(gone, {B}, 1.0)) == [NodeRecover(B)]


def test_silent_voter_is_removed_if_another_voter_has_its_name() -> None:
    """If an operator makes the new node a voter, three names have four voters, and one of them is gone."""
    members = named(A, "n1", voter=True), named(B, "n2", voter=True), named(C, "n2", voter=True)
    assert voter_entry(view(*members, silent=(B,)), 7, 10.0) == DelVoter(B)
    assert voter_entry(view(*members), 7, 10.0) is None
