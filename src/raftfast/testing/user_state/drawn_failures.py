"""Makes a command of an atomic state fail at a drawn point. It must then have changed nothing, so it can run again."""

import threading
from contextlib import suppress
from typing import Any
from zlib import crc32

from raftfast.typed.state.atomic.work import work_of
from raftfast.typed.state.state import State

_SHARE = 4
"""One in so many commands fails first."""

_MAX_STEPS = 12


class _Failure(BaseException):
    """No `except Exception` of the command catches it."""


def drawn_step(index: int, command: bytes) -> int | None:
    """Returns after how many uses of `self` a command fails, or None. It is the same on all nodes and in each run."""
    number, rest = divmod(crc32(b"%d %b" % (index, command)), _SHARE)
    return None if rest else 1 + number % _MAX_STEPS


def run_and_fail(state: State, index: int, command: bytes, steps: int) -> None:
    """Runs a bare command, which fails when it has used `self` so often, or else at its end."""
    inner = state._inner
    verb, _, text = command.partition(b" ")
    spec = inner.schema.commands[verb]
    work = work_of(state)
    usual, last_index = work.stand_in, inner.index
    kind: Any = type(usual)

    def read(stand_in: object, name: str) -> Any:
        nonlocal steps
        if not name.startswith("_") and (steps := steps - 1) < 0:
            raise _Failure
        return kind.__getattribute__(stand_in, name)

    inner.plan.constants.complete(vars(state))
    work.stand_in = object.__new__(type(kind)(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": read}))
    object.__setattr__(work.stand_in, "_inner", inner)
    inner.index, inner.applying, inner.has_succeeded = index, threading.get_ident(), False
    try:
        with suppress(_Failure, Exception):  # the real run reports its own errors
            spec.function(state, *spec._read_each(text, inner.schema.level))
    finally:
        work.stand_in, inner.index, inner.applying = usual, last_index, 0
        after, inner.after = inner.after, None
        if after is not None:
            after(state)
