"""A sample of the search for lost writes. `search.py` runs more of it."""

from __future__ import annotations

import pytest
from search import SIZES, Strike, run_storm, run_strike


@pytest.mark.parametrize("servers", SIZES)
@pytest.mark.parametrize(("files", "seed"), [("snapshot", 3), ("everysec", 5)])
def test_no_confirmed_write_is_lost_in_a_storm(servers: int, files: str, seed: int) -> None:
    run_storm(servers, files, seed, rounds=3)


@pytest.mark.parametrize("step", range(1, 10))
@pytest.mark.parametrize(("cause", "fault"), [("switch", "restart"), ("kill", "kill")])
def test_no_confirmed_write_is_lost_if_the_new_primary_crashes_at_any_step(cause: str, fault: str, step: int) -> None:
    assert run_strike(Strike(3, "snapshot", cause, step, fault, 1), step)["struck"]
