"""A simulation that also checks the internals of its nodes."""

from __future__ import annotations

from typing import Any

from raftfast.testing import Faults, SimulatedNode, Simulation
from raftfast.testing.simulation import _FailureReport

from .checks import StrictChecks
from .final_checks import check_shortages, return_over_slow_link
from .node import StrictNode


class StrictSimulation(Simulation):
    """Takes the arguments of `Simulation`. A subclass derives its checks and nodes from the strict ones."""

    _checks_class = StrictChecks

    def __init__(self, seed: int, nodes: int = 3, **options: Any) -> None:
        super().__init__(seed, nodes, **options)
        if not options.get("again"):
            self.again = type(self).__name__ + self.again.removeprefix("Simulation")

    def _new_node(self) -> SimulatedNode:
        self.nodes.append(StrictNode(self, self.nodes[-1].number + 1 if self.nodes else 1))
        return self.nodes[-1]

    def _check_healed(self, faults: Faults) -> None:
        if faults.slow_link > 0:
            self._wait_for_convergence()
            return_over_slow_link(self)
        if faults.full_disk > 0:
            self._wait_for_convergence()
            with _FailureReport(self):
                check_shortages(self)
