"""Linearizable reads at the leader, confirmed in rounds (dissertation 6.4, PROTOCOL 5.6).

One round runs at a time. Reads that arrive meanwhile share the next one, so that no read uses a round that began before
it arrived.
"""

from typing import Any


class ReadRounds:
    """The reads that wait for the next round, and those that the running round will confirm."""

    def __init__(self) -> None:
        self._waiting: list[Any] = []
        self._in_flight: list[Any] = []
        self.is_in_flight = False
        self.is_unsent = False
        """Whether the running round has not been sent to all members."""
        self.round = 0
        """The number of the running round; only meaningful while `is_in_flight` is true."""
        self.index = 0
        """The commit index at the moment the round began."""

    def add(self, token: Any) -> None:
        self._waiting.append(token)

    @property
    def wants_round(self) -> bool:
        return bool(self._waiting) and not self._in_flight

    def begin(self, number: int, commit_index: int) -> None:
        self._in_flight = self._waiting
        self._waiting = []
        self.is_in_flight = self.is_unsent = bool(self._in_flight)
        self.round = number
        self.index = commit_index

    def confirm(self) -> list[tuple[Any, int]]:
        """Returns the reads of the confirmed round, each with the index that must be applied first."""
        confirmed = [(token, self.index) for token in self._in_flight]
        self._in_flight = []
        self.is_in_flight = self.is_unsent = False
        return confirmed

    def fail_all(self) -> list[Any]:
        """Drops all reads and returns their tokens, because leadership is ending."""
        failed = self._in_flight + self._waiting
        self._in_flight = []
        self.is_in_flight = self.is_unsent = False
        self._waiting = []
        return failed
