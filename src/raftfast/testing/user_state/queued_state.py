"""Gives a state under test the queues of its outboxes, and draws the commands that move jobs there."""

import json
import math
from collections.abc import Callable
from random import Random
from typing import cast

from raftfast.statemachine import StateMachine
from raftfast.typed.containers.outbox_moves import next_move
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.program_tables import AGREED, PROGRAM
from raftfast.typed.machine.router import OWN, TABLES, Router
from raftfast.typed.state.state import State
from raftfast.typed.values.encoding import parsed
from raftfast.version import since

MOVE = TABLES + JobTables.write_with_jobs.verb + b" "

_OF_JOBS = ("queue:", "later:")


class QueuedState(Router):
    """Acts as a bare `State` does: it has the newest level, and agrees on its own program before its first command."""

    def __init__(self, new: Callable[[], State]) -> None:
        super().__init__(new(), math.inf)

    @property
    def cluster_level(self) -> Callable[[], int]:
        return self.tables.level

    @cluster_level.setter
    def cluster_level(self, level: Callable[[], int]) -> None:
        self.tables.level = cast(State, self.own)._inner.level = lambda: since.LATEST_VALUES

    def prepared(self, index: int, command: bytes) -> bytes:
        """Takes a move or a bare command of the state, and returns it as `apply` takes it."""
        if self.agreed is None:
            program = cast(State, self.own)._inner.schema.program
            self.apply(index, TABLES + Tables.write.encode(PROGRAM, {}, {AGREED: program.text()}, 0.0))
        return _with_prefix(command)

    def makes_room(self, command: bytes) -> bool:
        return super().makes_room(_with_prefix(command))


def _with_prefix(command: bytes) -> bytes:
    return command if command.startswith(MOVE) else OWN + command


def of_own_state(digest: Callable[[StateMachine], bytes], machine: StateMachine) -> bytes:
    """Passes the state of a `QueuedState` to the `digest` of a test."""
    return digest(cast(State, cast(Router, machine).own))


def draw_move(router: Router, rng: Random) -> bytes | None:
    """Returns the move that a leader with this state would propose, or None. It is stale if the state lags behind."""
    if router.own is None or router.agreed is None:
        return None
    router.own_state.convert()
    for most in (rng.choice((2, 8, 50)), 1):
        move = next_move(router.own, router.tables, math.inf, most)
        if move is None:
            return None
        lacking = [job[0] for job in move.jobs if not job[1]]
        if len(lacking) == len(set(lacking)):  # a real leader gets further ids by commands that have no other effect
            return TABLES + JobTables.write_with_jobs.encode(*move.arguments([0] * len(lacking)))
    return None


def checked_move(router: Router, command: bytes, apply: Callable[[], bytes | None]) -> bytes | None:
    """Applies a move. Raises AssertionError unless each job that has left an outbox is now in its queue, once."""
    state = cast(State, router.own)
    router.own_state.convert()

    def waiting() -> set[tuple[str, int]]:
        return {(name, key) for name in state._inner.plan.outboxes for key in vars(state)[name]._pages.index}

    def queued() -> int:
        return sum(len(router.tables.table(name)) for name in router.tables.names() if name.startswith(_OF_JOBS))

    before, count = waiting(), queued()
    answer = apply()
    conflict, _, ids = parsed(answer or b"")
    _, _, [[_, _, changes, _]], jobs = parsed(command.removeprefix(MOVE))
    named = {(name, key) for name, keys in json.loads(changes[""]).items() for key in keys}
    moved = named if conflict is None else set()
    if not moved <= before or waiting() != before - moved:
        raise AssertionError(f"a move has dropped other jobs than it has added: {sorted(moved)}")
    added = queued() - count
    without_key = sum(job[4] is None for job in jobs) if moved else 0
    if not without_key <= added <= len(moved) or len(ids) != len(moved):
        raise AssertionError(f"a move of {len(moved)} jobs has added {added} to the queues")
    return answer
