"""Real sessions in the simulator: they keep their order under faults, and a broken rule is detected."""

from __future__ import annotations

import pytest

from raftfast.testing import SimulationFailure
from raftfast.version import LEVEL, since
from scenarios.session_runs import SessionRuns

pytestmark = [pytest.mark.medium, pytest.mark.raft_seeds(2)]


def test_sessions_keep_their_order_under_faults(raft_seed: int) -> None:
    run = SessionRuns(raft_seed)
    run.run()
    assert run.answered


@pytest.mark.slow
def test_simulator_detects_that_members_apply_a_session_in_any_order(monkeypatch: pytest.MonkeyPatch) -> None:
    def run_some() -> None:
        for seed in range(1, 20):
            SessionRuns(seed).run()

    monkeypatch.setattr(since, "ORDERED_SESSIONS", LEVEL + 1)
    with pytest.raises(SimulationFailure, match="has overtaken another"):
        run_some()
