"""Quick searches of `failover_model`. Run that file for larger bounds."""

from __future__ import annotations

import pytest
from failover_model import RULES, Bounds, Model

pytestmark = pytest.mark.medium

_TWO_CALLS = Bounds(entries=2, requests=2, restarts=0, elections=0)
_ONE_CALL = Bounds(entries=3, requests=1, restarts=1, elections=1)


@pytest.mark.parametrize("bounds", [_ONE_CALL, _TWO_CALLS], ids=str)
def test_failover_without_force_loses_no_write(bounds: Bounds) -> None:
    model = Model(bounds)
    assert model.search() is None
    assert model.failovers > 50


@pytest.mark.parametrize("rule", RULES)
def test_model_finds_a_lost_write_without_a_rule(rule: str) -> None:
    bounds = _TWO_CALLS if rule in ("read-first", "own-answer") else _ONE_CALL
    assert Model(bounds, without=[rule]).search() is not None
