"""The simulator makes atomic commands fail, and moves jobs. Each of these checks finds a planted fault."""

from __future__ import annotations

from typing import Any

import pytest

from raftfast import Outbox, State, command
from raftfast.testing import SimulationFailure
from raftfast.typed.containers import outbox_moves
from raftfast.typed.state.atomic.work import Work
from scenarios.box_office import BoxOffice
from strict import StrictSimulation

pytestmark = pytest.mark.medium


@pytest.mark.raft_seeds(seeds=[2])
def test_jobs_reach_their_queues_under_faults(raft_sim: Any) -> None:
    simulation = raft_sim(3, state=BoxOffice, digest=lambda office: b"%d" % office.revenue)
    simulation.run(4.0)
    assert simulation.nodes[0].machine.inner.tables.table("queue:receipts")
    assert isinstance(simulation.nodes[0].state_machine, BoxOffice)


class Journal(State, atomic=True):
    lines: list[int]
    copies = Outbox("copies", int)

    @command
    def note(self, line: int) -> None:
        self.lines.append(line)
        self.copies.put(line)


def test_change_of_an_interrupted_command_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Work, "_first_use", lambda work, name: vars(work.state)[name])
    with pytest.raises(SimulationFailure, match=r"Journal\.note was made to fail, and has changed the state"):
        StrictSimulation(1, 3, state=Journal).run(6.0)


def test_job_that_would_move_twice_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox_moves, "drop_moved", lambda state, tables: None)
    with pytest.raises(SimulationFailure, match="a move has dropped other jobs than it has added"):
        StrictSimulation(1, 3, state=Journal).run(6.0)
