"""Finds a command that raises after it has changed the state. Its caller takes that for a refusal."""

from collections.abc import Callable

from raftfast.typed.state.state import State

_BYTES_PER_COMMAND = 2000
"""How much of the state a machine writes for this check, on average. A larger state is checked now and then."""


class RefusalCheck:
    """Serves one machine, whose state `state_of` returns."""

    def __init__(self, state_of: Callable[[], bytes]) -> None:
        self._state_of = state_of
        self._debt = 0
        self._before: bytes | None = None
        self._level = 0

    def begin(self, state: State) -> None:
        """Call it before a command of the state."""
        self._debt = max(0, self._debt - _BYTES_PER_COMMAND)
        self._level = state._inner.schema.level
        self._before = None
        if not (self._debt or state._inner.is_new):
            self._before = self._state_of()
            self._debt = len(self._before)

    @property
    def is_watching(self) -> bool:
        """Whether it has the state from before that command."""
        return self._before is not None

    def has_changed(self, state: State) -> bool:
        """Returns whether that command is known to have changed the state.

        The first command, and the first one of a level, are left out: they change how the state is written.
        """
        return (
            self._before is not None and state._inner.schema.level == self._level and self._state_of() != self._before
        )
