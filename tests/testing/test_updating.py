"""Simulated updates from one version of a state to the next."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

import pydantic
import pytest

import raftfast
from raftfast import State
from raftfast.testing import CALM, SimulationFailure
from releases import release


class Shop(State):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> None:
        self.sold += 2 * n


class CarelessShop(State):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> None:
        self.sold += n


class CarefulShop(CarelessShop, version=2):
    @raftfast.command
    def sell(self, n: int) -> None:
        self.sold += n

    @sell.before(2)
    def _sell_1(self, n: int) -> None:
        self.sold += 2 * n


@pytest.mark.raft_seeds(1)
def test_cluster_can_be_updated_while_some_members_go_back(raft_sim) -> None:
    raft_sim(3, state=release(4).Flags, updated_from=release(0).Flags).run()


@pytest.mark.raft_seeds(1)
def test_a_changed_command_needs_a_version(raft_sim) -> None:
    raft_sim(3, state=CarefulShop, updated_from=Shop, faults=CALM).run()
    with pytest.raises(SimulationFailure, match=r"apply\(\) must depend only on the state"):
        raft_sim(3, state=CarelessShop, updated_from=Shop, faults=CALM).run()


def zoo(release: int) -> Any:
    """Returns a state whose next releases add a field and a type of a union, and then a field that can't be added."""

    class Cat(pydantic.BaseModel):
        lives: int = pydantic.Field(ge=0)
        born: datetime
        if release >= 1:
            toys: dict[str, Any] = {}
        if release >= 2:
            chip: UUID = pydantic.Field(default_factory=uuid4)

    def add(self: Any, pet: Any) -> None:
        self.pets.append(pet)
        self.pets = deque(self.pets, 3)

    pet = add.__annotations__["pet"] = Cat | Dog | timedelta if release else Cat | Dog
    return type("Zoo", (State,), {"__annotations__": {"pets": deque[pet]}, "add": raftfast.command(add)})


@dataclass
class Dog:
    puppies: list[Dog] = field(default_factory=list)


@pytest.mark.raft_seeds(1)
@pytest.mark.filterwarnings("ignore:a second process")
def test_models_unions_and_recursive_records_can_be_updated(raft_sim) -> None:
    raft_sim(3, state=zoo(1), updated_from=zoo(0), faults=CALM).run()
    with pytest.raises(raftfast.InvariantViolation, match=r"the new field Cat\.chip needs one default"):
        raft_sim(3, state=zoo(2), updated_from=zoo(1), faults=CALM).run()
