"""The calls that change a cluster are linearizable in the simulator, and broken rules of them are detected."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from raftfast.membership.leader import LeaderWork
from raftfast.node import changes
from raftfast.testing import SimulationFailure
from raftfast.testing.administrators import Administrators

SLOTS, SHARDS, MEMBERS, ALL = range(4)


def seeds_of(topic: int) -> list[int]:
    return [seed for seed in range(400) if seed // 2 % 4 == topic]


@pytest.mark.parametrize("topic", [SLOTS, SHARDS, MEMBERS, ALL])
def test_calls_are_linearizable_on_delayed_links(topic: int) -> None:
    run = Administrators(seeds_of(topic)[topic % 2])
    run.run()
    assert sum(bool(call.effects) for call in run.calls) > 2


async def do_not_wait(*args: Any) -> None:
    """Stands for a wait that is left out."""


def pause_only_once(call: Any, *args: Any, wait: Callable[..., Any] = changes._wait_for_writes) -> Any:
    is_first = not hasattr(call, "has_paused")
    call.has_paused = True
    return wait(call, *args) if is_first else do_not_wait()


BROKEN = {
    "no barrier": (changes._Call, "_catch_up", do_not_wait, SLOTS, "never held then"),
    "no guard": (LeaderWork, "_may_be_in_log", lambda *args: False, SLOTS, "no call may have that effect"),
    "no second pause": (changes, "_wait_for_writes", pause_only_once, SHARDS, r"lost \d+ writes"),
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
