"""A sample of the search for lost writes. `search.py` runs more of it."""

from __future__ import annotations

import pytest
from search import SIZES, Strike, run_return, run_storm, run_strike

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("servers", SIZES)
@pytest.mark.parametrize(("files", "seed"), [("snapshot", 3), ("everysec", 5)])
def test_no_confirmed_write_is_lost_in_a_storm(servers: int, files: str, seed: int) -> None:
    run_storm(servers, files, seed, rounds=3)


@pytest.mark.parametrize("step", range(1, 10))
@pytest.mark.parametrize(("cause", "fault"), [("switch", "restart"), ("kill", "kill")])
def test_no_confirmed_write_is_lost_if_the_new_primary_crashes_at_any_step(cause: str, fault: str, step: int) -> None:
    assert run_strike(Strike(3, "snapshot", cause, step, fault, 1), step)["struck"]


@pytest.mark.parametrize(("servers", "seed"), [(2, 1), (3, 25), (5, 2)])
def test_no_confirmed_write_is_lost_if_returning_replicas_fail_with_the_primary(servers: int, seed: int) -> None:
    run_return(servers, "snapshot", seed)


@pytest.mark.parametrize(("servers", "seed"), [(2, 1), (3, 3), (5, 4)])
def test_no_confirmed_write_is_lost_if_all_servers_crash(servers: int, seed: int) -> None:
    assert run_strike(Strike(servers, "everysec", "crash all", 2, "hang", 0), seed)["an operator chose the data"]
