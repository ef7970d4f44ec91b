"""The calls that change a cluster are linearizable in the simulator, and broken rules of them are detected."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from math import inf
from typing import Any

import pytest

from raftfast.errors import Expired, RaftError, Rejected
from raftfast.node import cluster_calls
from raftfast.testing import SimulationFailure
from raftfast.testing.administrators import Administrators
from raftfast.testing.change_history import ChangeCall, Goal, check_history
from raftfast.testing.oracles import BrokenInvariant

SLOTS, SHARDS, MEMBERS, ALL = range(4)


def seeds_of(topic: int) -> list[int]:
    return [seed for seed in range(400) if seed // 2 % 4 == topic]


@pytest.mark.slow
@pytest.mark.parametrize("topic", [SLOTS, SHARDS, MEMBERS, ALL])
def test_calls_are_linearizable_on_delayed_links(topic: int) -> None:
    run = Administrators(seeds_of(topic)[topic % 2])
    run.run()
    assert sum(bool(call.effects) for call in run.calls) > 2


@pytest.mark.parametrize(
    ("moves", "error", "ended", "is_right"),
    [
        ("ba", None, 5, True),
        ("bab", None, 6, False),  # applied twice
        ("ba", Rejected("no"), 5, False),  # refused although it was applied
        ("ba", Expired("late"), inf, True),
        ("bab", Expired("late"), inf, False),
    ],
)
def test_check_gives_each_move_in_the_log_to_one_call(
    moves: str, error: RaftError | None, ended: float, is_right: bool
) -> None:
    a, b = "a" * 40, "b" * 40
    log = [b"", *(f"1 NODE_JOIN {each} h:1@2,,shard-id={each} voter".encode() for each in (a, b))]
    log += [f"1 SLOT_CHANGE - 0 {owner * 40} 0 1".encode() for owner in "a" + moves]
    calls = [
        ChangeCall("move_slots", 1, (Goal("owner", 1, a),), 2, 3),
        ChangeCall("move_slots", 2, (Goal("owner", 1, b),), 3, ended, error),
        ChangeCall("move_slots", 1, (Goal("owner", 1, a),), 4, 5),
    ]
    with nullcontext() if is_right else pytest.raises(BrokenInvariant, match="no call may have that effect"):
        check_history(calls, log, {})


async def do_not_wait(*args: Any) -> None:
    """Stands for a wait that is left out."""


def pause_only_once(call: Any, *args: Any, wait: Callable[..., Any] = cluster_calls._wait_for_writes) -> Any:
    is_first = not hasattr(call, "has_paused")
    call.has_paused = True
    return wait(call, *args) if is_first else do_not_wait()


BROKEN = {
    "no barrier": (cluster_calls._Call, "_wait_for_commits", do_not_wait, SLOTS, "never held then"),
    "no second pause": (cluster_calls, "_wait_for_writes", pause_only_once, SHARDS, r"lost \d+ writes"),
}


@pytest.mark.slow
@pytest.mark.parametrize("rule", BROKEN)
def test_simulator_detects_a_broken_rule_of_changes(monkeypatch: pytest.MonkeyPatch, rule: str) -> None:
    where, name, broken, topic, reason = BROKEN[rule]

    def run_some() -> None:
        for seed in seeds_of(topic):
            print(f"seed {seed}")
            Administrators(seed).run()

    monkeypatch.setattr(where, name, broken)
    with pytest.raises(SimulationFailure, match=reason):
        run_some()
