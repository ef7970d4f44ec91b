"""Helpers for tests with running nodes: a state machine that adds numbers, and a check that no thread is left."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from raftfast import StateMachine
from raftfast.runtime.engine import Engine
from raftfast.runtime.procedures import settle

__all__ = ["Sum", "next_turn", "no_thread_left", "settled"]


class Sum(StateMachine):
    """A state machine that adds the numbers of its commands, and answers with the sum."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, index: int, command: bytes) -> bytes:
        self.value += int(command)
        return b"%d" % self.value

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.value]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.value = int(b"".join(pieces) or b"0")


@contextmanager
def no_thread_left() -> Iterator[None]:
    """Fails if a thread of raftfast that was started in the block still runs at its end."""
    before = set(threading.enumerate())
    yield
    started = [thread for thread in set(threading.enumerate()) - before if thread.name.startswith("raftfast")]
    for thread in started:
        if thread.name in ("raftfast-secret", "raftfast-name", "raftfast-backup"):  # these answer before they end
            thread.join(10)
    left = [thread.name for thread in started if thread.is_alive()]
    assert not left, f"threads left behind: {left}"


async def settled(engine: Engine) -> None:
    """Waits until everything that is queued for storage is stored, and until a running compaction has finished."""
    await engine.run_procedure(settle(engine.driver))


async def next_turn(engine: Engine) -> None:
    """Waits until the node has made one more turn, or has ended."""
    engine.schedule()
    await engine.turn()
