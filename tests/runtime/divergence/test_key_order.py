"""The order of keys counts until sound processes differ in it, and a large state is compared often."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

import raftfast
from client_cluster import site, until
from raftfast import Node
from raftfast.runtime.divergence.comparison import ComparisonTimes
from raftfast.runtime.divergence.digests import Basis, Digest, Mode
from raftfast.runtime.divergence.key_order import KeyOrder
from raftfast.testing import Cluster

pytestmark = pytest.mark.usefixtures("quick_comparisons")

ORDERS = itertools.cycle(itertools.permutations("abcde"))


class Words(raftfast.State):
    counts: dict[str, int]

    @raftfast.command(deterministic=True)
    def add(self, suffix: str) -> None:
        for word in next(ORDERS):  # as a loop over a set does in separate processes
            self.counts[word + suffix] = 1

    @raftfast.command
    def touch(self, key: str = "touched") -> None:
        self.counts[key] = 1


def counted(nodes: list[Node[Any]], name: str) -> int:
    return sum(node.status().counters.get(name, 0) for node in nodes)


async def write_until_compared(nodes: list[Node[Any]], times: int) -> None:
    goal = counted(nodes, "states_compared") + times
    while counted(nodes, "states_compared") < goal:
        await nodes[0].state.touch()


@pytest.mark.slow
async def test_other_order_causes_no_repair_and_hides_no_wrong_value() -> None:
    async with Cluster(3, state=Words) as cluster:
        nodes = cluster.nodes
        await nodes[0].state.add("")
        await write_until_compared(nodes, 40)  # the leader tries the order again meanwhile
        assert counted(nodes, "states_different") == counted(nodes, "states_repaired") == 0
        assert len({tuple(node.state.counts) for node in nodes}) == 3
        wrong = next(node for node in nodes if node.is_leader)
        wrong.state.counts["a"] = 2
        await until(lambda: counted([wrong], "states_repaired"))
        assert [node.state.counts["a"] for node in nodes] == [1] * 3


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
async def test_client_with_another_order_loads_the_state_only_for_a_wrong_value(size: int, tmp_path) -> None:
    async with site(tmp_path, size, each=lambda: {"state": Words()}) as made:
        client = await made.client(state=Words())
        await client.state.add("")
        comparison = client._engine.driver.member.on_module
        verdicts = []

        def on_module(link: int, node_id: str, message: Any) -> None:
            verdicts.extend([message.data] * (message.type == 17))
            comparison(link, node_id, message)

        client._engine.driver.member.on_module = on_module
        await until(lambda: sum(b" ~" in each for each in verdicts) > 3)
        assert counted([client], "states_repaired") == 0
        client.state.counts["a"] = 2
        await until(lambda: counted([client], "states_repaired") and client.state.counts["a"] == 1)


@pytest.mark.slow
async def test_order_that_changes_without_a_command_is_repaired() -> None:
    async with Cluster(3, state=Words) as cluster:
        nodes = cluster.nodes
        await nodes[0].state.touch()
        await nodes[0].state.touch("last")
        applied = None
        while applied != (applied := nodes[0]._member().raft.last_applied):  # a new cluster writes entries of its own
            goal = counted(nodes, "states_compared") + 80
            await until(lambda goal=goal: counted(nodes, "states_compared") > goal)
        wrong = next(node for node in nodes if not node.is_leader)
        wrong.state.counts["touched"] = wrong.state.counts.pop("touched")
        await until(lambda: list(wrong.state.counts) == ["touched", "last"])


def votes(text: str) -> list[Digest]:
    """A capital letter stands for an unconfirmed state."""
    return [Digest("form", each.lower(), "agreed", "", Basis(int(each.isupper()))) for each in text]


@pytest.mark.parametrize(
    ("given", "are_confirmed", "mode"),
    [
        ("aaB", [False], Mode.FIRM),
        ("aaB", [False, True], Mode.LOOSE),
        ("aab", [True], Mode.LOOSE),
        ("abC", [False], Mode.LOOSE),
        ("aAB", [False], Mode.LOOSE),
        ("a", [False], Mode.LOOSE),
        ("aaa", [], Mode.EXACT),
    ],
)
def test_order_counts_against_other_code_if_two_confirmed_voters_agree(given: str, are_confirmed, mode: Mode) -> None:
    order = KeyOrder()
    order.on_votes(votes(given), is_complete=True)
    for is_confirmed in are_confirmed:
        order.on_dispute(is_confirmed=is_confirmed)
    assert order.next_mode(is_quiet=False) is mode


def test_order_counts_again_after_some_rounds_or_a_real_difference() -> None:
    order = KeyOrder()

    def modes(count: int, *, is_quiet: bool = False) -> list[Mode]:
        found = []
        for _ in range(count):
            found.append(order.next_mode(is_quiet=is_quiet))
            order.on_round(found[-1])
        return found

    order.on_dispute(is_confirmed=True)
    assert modes(18) == [Mode.LOOSE] * 17 + [Mode.EXACT]
    order.on_dispute(is_confirmed=True)
    assert modes(1) == [Mode.LOOSE]
    order.on_difference()
    assert modes(2, is_quiet=True) + modes(1) == [Mode.LOOSE, Mode.LOOSE, Mode.EXACT]


@pytest.mark.parametrize(
    ("waited", "worked", "pause"), [(0, 0.001, 1), (0, 0.04, 5), (0, 1, 100), (0.02, 0.04, 25)], ids=str
)
def test_digest_that_holds_up_no_call_is_repeated_soon(waited: float, worked: float, pause: float) -> None:
    assert ComparisonTimes().pause_after(waited, worked, ComparisonTimes().factor) == pause
