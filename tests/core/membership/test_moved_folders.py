"""Folders that start under the name of another member (PROTOCOL 8.1)."""

from __future__ import annotations

import pytest
from test_founding import ids_of, is_one
from test_reused_addresses import lead, names_of, restart, untold


def test_members_whose_folders_were_rotated_take_their_new_names_at_once() -> None:
    world = untold()
    before = ids_of(world)
    lead(world, a="c", b="a", c="b")
    restart(world, "abc")
    world.run(1.0)
    assert names_of(world) == "bca"
    world.run(12.0)
    assert {node.name for node in world["a"].member.state.nodes.values()} == {"a:17000", "b:17000", "c:17000"}
    assert world["a"].member.raft.voters == before


def test_empty_process_joins_under_the_name_that_a_moved_folder_had() -> None:
    world = untold()
    lead(world, b="c", c="b")
    world["c"].lose()
    restart(world, "b")
    world.start("c")
    world.until(lambda: is_one(world), 15.0)
    assert names_of(world) == "acb"


@pytest.mark.medium
def test_member_whose_name_another_has_taken_takes_that_of_a_lost_one() -> None:
    world = untold()
    lead(world, a="c", b="a", c="b")
    world["c"].lose()
    restart(world, "ab")
    world.start("c")
    world.until(lambda: is_one(world), 30.0)
    assert names_of(world) == "bca"


@pytest.mark.medium
@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    "late",
    [{"c": "b", "b": ""}, {"c": "b", "b": "c"}, {"c": "b", "b": "a", "a": ""}],
    ids=["moved", "swapped", "chain"],
)
def test_late_name_server_replaces_no_member(late: dict[str, str], is_down: bool) -> None:
    world = untold()
    before = ids_of(world)
    lead(world, **late)
    restart(world, "abc")
    if is_down:
        world["c"].crash()
    world.run(15.0)
    lead(world, a="a", b="b", c="c")
    if is_down:
        world.start("c")
    world.run(8.0)
    assert names_of(world) == "abc"
    assert world["a"].member.raft.voters == before
