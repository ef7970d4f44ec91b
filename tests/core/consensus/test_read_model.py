"""Quick searches of `read_model`. Run that file for larger bounds."""

from __future__ import annotations

import pytest
from read_model import RULES, Bounds, Model

pytestmark = pytest.mark.medium

_SMALLEST = {"majority": Bounds(5, 5, 2, 0), "voter": Bounds(4, 3, 2, 0)}


@pytest.mark.parametrize("bounds", [Bounds(3, 3, 3, 1), Bounds(3, 3, 2, 2), Bounds(4, 3, 2, 0)], ids=str)
def test_request_of_a_follower_and_the_leader_confirm_a_read(bounds: Bounds) -> None:
    model = Model(bounds)
    assert model.search() is None
    assert model.answers > 50


@pytest.mark.parametrize("rule", RULES)
def test_model_finds_a_stale_read_without_a_rule(rule: str) -> None:
    assert Model(_SMALLEST.get(rule, Bounds(3, 3, 2, 0)), without=rule).search() is not None
