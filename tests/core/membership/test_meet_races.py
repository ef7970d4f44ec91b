"""MEETs that are open at the same time. A node never agrees to two clusters (PROTOCOL 8)."""

from __future__ import annotations

from itertools import pairwise, permutations

import pytest

from raftfast.messages import DIAL_TIMED_OUT
from wiring import Token, Wiring


def assert_one_cluster(world: Wiring, meets: list[Token]) -> None:
    for meet in meets:
        world.done(meet)
    ids = {host.id for host in world.hosts.values()}
    world.until(lambda: all(host.member.state.nodes.keys() == ids for host in world.hosts.values()))


@pytest.mark.parametrize(("first", "middle"), ["cd", "dc"])
def test_node_that_meets_a_cluster_does_not_step_down_for_a_fresh_node(first: str, middle: str) -> None:
    world = Wiring("abcd")
    world.form("ab")
    assert_one_cluster(world, [world[first].meet(world[middle]), world[middle].meet(world["a"])])


@pytest.mark.medium
def test_chain_of_fresh_nodes_becomes_one_cluster_without_a_timeout() -> None:
    for order in permutations("abcd"):
        world = Wiring("abcd")
        began = world.now
        assert_one_cluster(world, [world[one].meet(world[other]) for one, other in pairwise(order)])
        assert world.now - began < world.config.node_timeout, order


@pytest.mark.medium
@pytest.mark.parametrize("ring", ["aba", "abca", "acba", "acbda", "adbca"])
def test_ring_of_fresh_nodes_becomes_one_cluster(ring: str) -> None:
    world = Wiring("".join(sorted(set(ring))))
    assert_one_cluster(world, [world[one].meet(world[other]) for one, other in pairwise(ring)])


def test_fresh_nodes_that_all_meet_each_other_become_one_cluster() -> None:
    world = Wiring("abc")
    assert_one_cluster(world, [world[one].meet(world[other]) for one, other in permutations("abc", 2)])


def test_meet_outlasts_a_dial_that_runs_out_of_time() -> None:
    world = Wiring("ab")
    a = world["a"]
    token = a.meet(world["b"])
    a.turn()
    (target,) = a.wanted
    a.driver.dial_failed(target, DIAL_TIMED_OUT)
    world.done(token)
