"""The simulator's models of a cluster accept logs that are rare but right."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from raftfast.core.metadata.entries import NodeForget, NodeJoin, SetReplicaOf
from raftfast.core.metadata.session_table import CLOSING, SessionTable, stamped_id
from raftfast.core.metadata.state import ClusterState
from raftfast.testing import CALM, SimulationFailure
from strict import StrictSimulation
from strict.checks import StrictTruth
from strict.oracles import SessionOracle, ShardOracle

ME, FOUNDER, SHARD, CLUSTER = (f"{number:040x}" for number in (1, 2, 11, 12))


def address(number: int, shard: str) -> str:
    return f"10.0.0.{number}:7000@17000,,tls-port=0,shard-id={shard}"


def test_shard_oracle_accepts_a_new_primary_for_a_replica_within_its_shard() -> None:
    """A shard can have two primaries if a node comes back with its old shard."""
    one, other, replica = (f"{number:040x}" for number in (1, 2, 3))
    oracle, state = ShardOracle(), ClusterState()
    joins = [NodeJoin(one, address(1, SHARD), True), NodeJoin(other, address(2, SHARD), False)]
    for index, join in enumerate([*joins, NodeJoin(replica, address(3, CLUSTER), False)], 1):
        assert state.apply(index, join).success
        oracle.learn(index, join, state)
    for index, (source, primary) in enumerate(((CLUSTER, one), (SHARD, other)), 4):
        epoch = state.shard_epoch(SHARD)
        entry = SetReplicaOf(replica, source, state.shard_epoch(source), primary, SHARD, epoch)
        assert state.apply(index, entry).success
        oracle.learn(index, entry, state)
    assert state.nodes[replica].primary_id == other


def test_node_that_joins_again_with_its_old_id_no_longer_counts_as_forgotten() -> None:
    """Otherwise the simulator would wipe it. A new node that was forgotten before it took part keeps its id."""
    truth = StrictTruth(max_sessions=3)
    join = NodeJoin(ME, address(1, SHARD), False)
    for index, entry in enumerate((NodeJoin(FOUNDER, address(2, CLUSTER), True), join, NodeForget(ME, 0)), 1):
        truth.learn_committed(index, b"1 " + entry.encode(), 1)
    assert truth.forgotten == {ME}
    truth.learn_committed(4, b"1 " + join.encode(), 1)
    assert truth.forgotten == set()


@pytest.mark.parametrize(("last_used", "opens"), [(200, True), (300, False)])
def test_session_oracle_and_table_agree_on_a_stamp_that_was_ahead_of_the_log(last_used: int, opens: bool) -> None:
    """The id comes from a history that a restore has undone."""
    first, second = stamped_id(ME, 277), stamped_id(FOUNDER, 250)
    table, oracle = SessionTable(), SessionOracle(10)
    table.open(first, 192, 4)
    table.apply(lambda number, command: None, first, 1, last_used, [b"x"])
    table.close(first)
    table.open(second, 355, 4)
    for index, client, sequence in ((192, first, 0), (last_used, first, 1), (341, first, CLOSING), (355, second, 0)):
        oracle.learn(f"1 APP {client}:{sequence} x".encode(), index)
    assert (second in list(table), second.encode() in oracle.open) == (opens, opens)


@pytest.mark.parametrize("was_committed", [False, True])
def test_lone_node_may_begin_its_log_again_only_if_it_has_committed_nothing(was_committed: bool) -> None:
    simulation = StrictSimulation(1, 1, faults=CALM)
    (node,) = simulation.nodes
    node.start()
    assert simulation.run_until(lambda: node.disk.stored is not None, 5.0)
    if was_committed:
        simulation.run_for(1.0)
    assert bool(simulation.checks.cluster_truth_of(node).committed[1:]) == was_committed
    node.crash(power=True)
    node.disk.rewrite(node.disk.stored, None, reset=True)  # the head of the file, without entries
    node.move()  # the first entry has the address
    with pytest.raises(SimulationFailure, match="entry 1") if was_committed else nullcontext():
        node.start()
        simulation.run_for(1)


def test_first_entry_of_a_lone_node_is_remembered_once_it_is_stored() -> None:
    simulation = StrictSimulation(1, 1, faults=CALM)
    (node,) = simulation.nodes
    node.start()
    assert simulation.run_until(lambda: node.disk.last_index > 0, 5.0)
    truth = simulation.checks.cluster_truth_of(node)
    assert not truth.committed[1:]
    node.crash(power=True)
    node.start()
    assert simulation.checks.cluster_truth_of(node) is truth
