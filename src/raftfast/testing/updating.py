"""A rolling update in a simulated cluster: nodes change between two versions of a typed state while commands arrive."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, cast

from raftfast.typed.program import Program, with_recorded_defaults
from raftfast.typed.router import AGREED, OWN, PROGRAM, TABLES, Router
from raftfast.typed.state import State
from raftfast.typed.tables import Tables

from .drawing import commands_of

if TYPE_CHECKING:
    from .simulation import Simulation

__all__ = ["RollingUpdate"]


class RollingUpdate:
    """Chooses the version of each node, and commands that all members can read.

    It stands in for `typed.versions`, which needs a real node.
    """

    def __init__(self, simulation: Simulation, old: Callable[[], State], new: Callable[[], State]) -> None:
        self._simulation = simulation
        self._versions = [old]
        """The versions with which a node may start."""
        self._new = new
        self.last_machine = partial(_router_of, new)
        """Returns the state machine of a node after the update."""
        self._is_finished = False
        """Whether all nodes run the new version."""
        self._commands = {False: commands_of(old), True: commands_of(new)}
        self._old_program = _program_of(old)
        _router_of(new).own._inner.forms.check_additions(self._old_program)  # type: ignore[union-attr]
        self._new_program = with_recorded_defaults(_program_of(new), self._old_program)

    def new_machine(self) -> Router:
        """Returns the state machine of a node that starts."""
        return Router(self._simulation.rng.choice(self._versions)())

    def command(self, rng: Random) -> bytes:
        """Draws a command of the version that the cluster has agreed on, or has it agree on the next one."""
        routers = [cast(Router, node.machine.inner) for node in self._simulation.nodes if node.is_up and node.machine]
        revs = {router.tables.rev(PROGRAM, AGREED): router.agreed for router in routers}
        rev = max(revs, default=0)
        wanted = self._new_program if self._is_finished else self._old_program
        if revs.get(rev) != wanted:
            return TABLES + Tables.write.encode(PROGRAM, {AGREED: rev}, {AGREED: wanted.text()}, 0.0)
        return OWN + self._commands[self._is_finished](rng)

    def begin(self) -> None:
        """Starts the update. Until `finish`, nodes restart now and then, with either version."""
        self._versions.append(self._new)
        self._restart_one()

    def _restart_one(self) -> None:
        simulation = self._simulation
        if len(self._versions) > 1:
            timeout = simulation.config.node_timeout
            simulation.rng.choice(simulation.nodes).stop_gracefully(simulation.rng.random() * timeout)
            simulation.timeline.at(simulation.timeline.now + 5 * simulation.rng.random() * timeout, self._restart_one)

    def finish(self) -> None:
        """Updates all nodes. From then on, clients use what is new."""
        simulation = self._simulation
        timeout = simulation.config.node_timeout
        self._versions = [self._new]
        for node in list(simulation.nodes):
            life = node.life
            node.stop_gracefully(0.1 * timeout)
            if not simulation.run_until(lambda: node.life > life and node.is_up, 100 * timeout):  # noqa: B023
                simulation.fail(f"node {node.number} could not be updated in time")
        self._is_finished = True
        simulation.run_for(10 * timeout)


def _router_of(new: Callable[[], State]) -> Router:
    return Router(new())


def _program_of(new: Callable[[], State]) -> Program:
    state = new()
    Router(state)
    return state._inner.forms.program
