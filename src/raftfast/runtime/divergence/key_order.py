"""Decides whether the order of keys counts in a comparison (PROTOCOL 14.5).

A loop over a set gives sound processes equal dicts in different orders. An edit may also change nothing but the order,
as in a cache. So the order counts until processes with the same code are seen to differ in it.
"""

from collections.abc import Iterable

from .digests import Digest, Mode

_ROUNDS = 16
"""The rounds for which the answer to a dispute holds. Its cause may have ended, as when a client has left."""


class KeyOrder:
    """Chooses the modes of a leader's rounds. A *dispute* is a difference that may lie only in the order."""

    def __init__(self) -> None:
        self._mode = Mode.EXACT
        self._rounds_left = 0
        self._disputes: set[bool] = set()
        """For the disputes since the last question, whether they were among confirmed states."""
        self._do_voters_agree = False

    @property
    def is_disputed(self) -> bool:
        """Whether the last question must be asked again."""
        return bool(self._disputes)

    def next_mode(self, *, is_quiet: bool) -> Mode:
        """`is_quiet` tells that no command has followed the last verdict, which then counts only in its own mode."""
        if self._disputes:
            return Mode.FIRM if self._do_voters_agree and True not in self._disputes else Mode.LOOSE
        if self._mode is Mode.LOOSE and (self._rounds_left > 0 or is_quiet):
            return Mode.LOOSE
        return Mode.FIRM if self._mode is Mode.FIRM and self._rounds_left > 0 and self._do_voters_agree else Mode.EXACT

    def on_round(self, mode: Mode) -> None:
        """Followers call it too, because they may lead next."""
        self._mode = mode
        self._rounds_left = _ROUNDS if self._disputes else self._rounds_left - 1
        self._disputes.clear()

    def on_votes(self, votes: Iterable[Digest], *, is_complete: bool) -> None:
        """Takes the digests of the voters that have answered so far."""
        states = [vote.state for vote in votes if not vote.basis.first]
        if self._mode is not Mode.LOOSE and (len(states) > 1 or is_complete):
            self._do_voters_agree = len(states) > 1 and len(set(states)) == 1

    def on_dispute(self, *, is_confirmed: bool) -> None:
        """Ignores a dispute that comes late, and that the present mode settles."""
        if self._mode is Mode.EXACT or (self._mode is Mode.FIRM and is_confirmed):
            self._disputes.add(is_confirmed)

    def on_difference(self) -> None:
        """Takes a difference that has another cause than the order, so that the loose digest was of no use."""
        if self._mode is Mode.LOOSE:
            self._rounds_left = 0
