"""The simulator uses the steady path like a real node, unless `whole_turns` turns it off."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from typing import Any

import pytest

from raftfast import Config
from raftfast.testing import CALM
from raftfast.testing.world.process import _Driver
from scenarios.runs import without_steady_path
from steady_events import count_steady_events
from strict import StrictSimulation


@pytest.mark.slow
@pytest.mark.parametrize("whole_turns", [False, True])
def test_simulation_uses_the_steady_path_unless_it_is_turned_off(
    whole_turns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = count_steady_events(monkeypatch)
    turns = [0]
    take = _Driver._carry_out

    def counted_turn(driver: _Driver, *args: Any) -> None:
        turns[0] += 1
        take(driver, *args)

    monkeypatch.setattr(_Driver, "_carry_out", counted_turn)
    faults = replace(CALM, crash=0.05, cut=0.1)
    for seed in range(4):  # each run draws how busy its clients are
        with without_steady_path() if whole_turns else nullcontext():
            StrictSimulation(seed, 3, config=Config(node_timeout=1.0), faults=faults, keep=10).run(10.0)
    print(turns, dict(steps))
    if whole_turns:
        assert not steps
    else:
        assert len(steps) == 6
        assert min(steps.values()) > 20
        assert sum(steps.values()) > turns[0]
