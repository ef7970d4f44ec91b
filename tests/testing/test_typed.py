"""Typed state in the simulator, which generates commands from the type hints and detects mistakes."""

from __future__ import annotations

import random
from random import Random
from typing import Any
from uuid import UUID

import pytest
from pydantic import BaseModel, Field

import raftfast
from raftfast import State
from raftfast.testing import SimulationFailure
from raftfast.testing.user_state.random_commands import commands_of
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.router import OWN, TABLES, Router
from strict import StrictSimulation

pytestmark = pytest.mark.medium


class Bank(State):
    accounts: dict[str, int]
    closed: set[str]

    @raftfast.command
    def pay(self, name: str, amount: int) -> int:
        balance = self.accounts.get(name, 0) + amount
        if name in self.closed or balance < 0:
            raise ValueError(f"{name!r} can't pay that")
        self.accounts[name] = balance
        return balance

    @raftfast.command
    def close(self, names: list[str]) -> None:
        self.closed |= set(names)


class ByChance(State):
    value: int = 0

    @raftfast.command(deterministic=True)
    def add(self, n: int) -> int:
        self.value += random.randrange(1 << 30)
        return self.value


class Asserts(State):
    value: int = 0

    @raftfast.command
    def add(self, n: int) -> None:
        assert n < 5


class Unhinted(State):
    values: list[int]

    @raftfast.command
    def add(self, n: int) -> None:
        self.values.append(range(n))  # type: ignore[arg-type]


class Order(BaseModel):
    symbol: str = Field(pattern="^[A-Z]{1,5}$")
    quantity: int = Field(ge=1)


class Deposit(BaseModel):
    amount: int = Field(ge=1)


class Exchange(State):
    @raftfast.command
    def place(self, orders: list[Order], deposit: Deposit) -> None:
        assert all(order.quantity >= 1 for order in orders)


def test_each_run_names_the_model_that_it_cannot_draw(caplog: pytest.LogCaptureFixture) -> None:
    for seed in (1, 2):
        caplog.clear()
        with pytest.raises(SimulationFailure, match="AssertionError"):
            StrictSimulation(seed, 3, state=Exchange).run()
        assert caplog.text.count("can't draw a valid Order") == 1
        assert "Deposit" not in caplog.text


def test_state_without_commands_is_refused_with_a_reason() -> None:
    with pytest.raises(TypeError, match="a state of its own: pass the class, state=Bank"):
        StrictSimulation(1, state=Bank())  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="this state has no commands"):
        StrictSimulation(1, state=State)


@pytest.mark.raft_seeds(1)
def test_typed_state_runs_without_further_arguments(raft_sim) -> None:
    simulation = raft_sim(3, state=Bank)
    simulation.run()
    assert simulation.workload.counts["done"] > 0


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (ByChance, "no clock, no randomness"),
        (Asserts, "AssertionError"),
        (Unhinted, "range, which is not supported"),
    ],
)
def test_simulator_detects_mistakes_in_a_typed_state(kind: type[State], reason: str) -> None:
    with pytest.raises(SimulationFailure, match=reason):
        StrictSimulation(1, 3, state=kind).run()


@pytest.mark.raft_seeds(1)
def test_state_and_ready_made_types_can_share_one_log(raft_sim) -> None:
    draws = [(OWN, commands_of(Bank)), (TABLES, commands_of(Tables))]

    def command(rng: Random) -> bytes:
        name, draw = rng.choice(draws)
        return name + draw(rng)

    raft_sim(3, state_machine=lambda: Router(Bank()), command=command).run()


@pytest.mark.parametrize("id_type", [UUID, str, bytes, int])
def test_command_that_remembers_request_ids_keeps_getting_new_ones(id_type: type) -> None:
    def charge(self: Any, request: Any) -> None:
        self.seen.add(request)

    charge.__annotations__["request"] = id_type
    members = {"__annotations__": {"seen": set[id_type]}, "charge": raftfast.command(charge)}  # type: ignore[valid-type]
    kind = type("Payments", (State,), members)
    state, draw, rng = kind(), commands_of(kind), Random(1)
    sizes = []
    for index in range(1, 301):
        state.apply(index, draw(rng))
        sizes.append(len(state.seen))
    new_ids = sizes[299] - sizes[99]
    assert 10 < new_ids < 100  # most calls are still repeats
