"""Quick searches of `mixed_voters_model`. Run that file for larger bounds."""

import pytest
from mixed_voters_model import Model

pytestmark = pytest.mark.medium


def test_voters_of_both_makes_are_safe() -> None:
    count, execution = Model(members=4, voters=3, elections=2, changes=2).search()
    assert execution == []
    assert count > 1000


def test_model_finds_a_lost_entry_if_the_former_voters_do_not_count() -> None:
    assert "lacks a committed entry" in Model(without="former").search()[1][-1]
