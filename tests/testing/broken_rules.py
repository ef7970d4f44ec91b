"""Helpers for explicit steps that pass with a rule, and that the simulator rejects without it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from unittest.mock import patch

import pytest

from raftfast.config import Config
from raftfast.messages import Propose
from raftfast.testing import CALM, SimulatedNode, Simulation, SimulationFailure

with_and_without_rule = pytest.mark.parametrize("is_broken", [False, True], ids=["kept", "broken"])


@contextmanager
def detected_if(is_broken: bool, owner: object, name: str, broken: object, reason: str) -> Iterator[None]:
    """If `is_broken`, replaces an attribute with `broken`, and expects a SimulationFailure that matches `reason`."""
    if is_broken:
        with patch.object(owner, name, broken), pytest.raises(SimulationFailure, match=reason):
            yield
    else:
        yield


def draw_nothing(monkeypatch: pytest.MonkeyPatch, scenario: ModuleType) -> None:
    """Gives the runs of a scenario no faults and the default limits, whatever their seed."""
    monkeypatch.setattr(scenario, "draw_faults", lambda _: CALM)
    monkeypatch.setattr(scenario, "draw_config", lambda _: Config(node_timeout=1.0))


def leader_first(simulation: Simulation) -> list[SimulatedNode]:
    """Returns the leader, and then the other nodes."""
    leader = simulation.leader()
    assert leader is not None
    return [leader, *(node for node in simulation.nodes if node is not leader)]


def delay_messages(sender: SimulatedNode, receiver: SimulatedNode, seconds: float) -> None:
    """Holds back what `sender` sends to `receiver` for some seconds. Unlike a partition, this loses nothing."""
    for end in sender.ends.values():
        if end.other.site is receiver:
            end.last_arrival = sender.simulation.timeline.now + seconds


def propose_again(follower: SimulatedNode, leader: SimulatedNode, line: bytes) -> None:
    """Sends the leader a late copy of the proposal that became this line of the log."""
    link = follower.member.links.outbound[leader.node_id].link
    follower.ends[link].send(Propose(line.partition(b" ")[2]))
