"""Data directories open whole although 0.18, which wrote them, could not open them or lost something."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from linked_club import Club, Page

import raftfast
from client_cluster import until
from raftfast.version import LEVEL

pytestmark = pytest.mark.medium

DATA = Path(__file__).parent / "0.18" / "linked"


def assert_all_are_friends(club: Club) -> None:
    for user in club.users.values():
        others = [each for each in club.users.values() if each is not user]
        for linked in (user.friends, user.rivals):
            assert sorted(map(id, linked)) == sorted(map(id, others))
            assert all(each in linked for each in others)


def check_cycle(club: Club) -> None:
    assert list(club.users) == ["ann", "bob"]
    assert_all_are_friends(club)


def check_three_friends(club: Club) -> None:
    assert list(club.users) == ["ann", "bob", "cy"]
    assert club.chair is None  # level 5 refuses to assign a value that contains itself
    assert_all_are_friends(club)


def check_cycle_with_default(club: Club) -> None:
    ann, bob = club.guests
    assert (ann.debts[bob], bob.debts[ann]) == (1, 2)


def check_shared_record(club: Club) -> None:
    first, second = club.orders
    assert first.product is second.product
    assert (first.product.title, second.label) == ("Tea", "an order of tea")


def check_generic_model(club: Club) -> None:
    assert club.pages == [Page(items=[7]), Page(items=["v1.0"])]
    assert [type(each).__name__ for each in club.pages] == ["Page[int]", "Page[Literal['v1.0']]"]
    assert type(club.pages[0]) is Page[int]


def check_struct(club: Club) -> None:
    assert [(each.cents, each.due) for each in club.bills] == [(100, 60)]


CHECKS = [
    check_cycle,
    check_three_friends,
    check_cycle_with_default,
    check_shared_record,
    check_generic_model,
    check_struct,
]


@pytest.mark.parametrize("check", CHECKS)
async def test_directory_opens_whole(check: Callable[[Club], None], tmp_path: Path) -> None:
    shutil.copytree(DATA / check.__name__.removeprefix("check_"), tmp_path / "data")
    for _ in range(2):  # the second start reads what this version has written
        async with raftfast.Node(tmp_path / "data", state=Club()) as node:
            await node.barrier()
            await until(lambda: node.status().level == LEVEL)
            check(node.state)
            await node.state.open_account("new")
            await node.compact()


async def test_attrs_record_is_split_in_the_old_log_and_shared_from_then_on(tmp_path: Path) -> None:
    shutil.copytree(DATA / "attrs", tmp_path / "data")
    for is_first in (True, False):
        async with raftfast.Node(tmp_path / "data", state=Club()) as node:
            await until(lambda: node.status().level == LEVEL)
            club = node.state
            if is_first:
                await club.open_account("new")
            await club.deposit("new")
            assert [each.cents for each in club.accounts.values()] == [100, 100, 100 if is_first else 200]
            assert [each.cents for each in club.archive.values()] == [0, 0, 100 if is_first else 200]
