"""Which state counts, and when the next repair may begin (PROTOCOL 14.1)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from .digests import AGREED, Digest


def verdict_of(votes: Sequence[Digest], voter_count: int, standing: Digest | None) -> Digest | None:
    """Returns the state that counts, or None if these votes do not tell. They have one form, the leader's first.

    `standing` is the verdict of an earlier comparison, if no command was applied since. Only a change outside a command
    contradicts it, so it counts as long as one voter has that state.
    """
    is_complete = len(votes) == voter_count
    if standing is not None and standing.form == votes[0].form:
        if any(vote.state == standing.state for vote in votes):
            return standing
        if not is_complete:
            return None
    state, count = Counter(vote.state for vote in votes).most_common(1)[0]
    if 2 * count > voter_count:
        return min((vote for vote in votes if vote.state == state), key=lambda vote: vote.program != AGREED)
    return votes[0] if is_complete and all(vote.program == AGREED for vote in votes) else None


class RepairPauses:
    """A series of repairs. The pause after each doubles, so that a lasting cause does not keep members out of service.

    A series ends if no repair was needed for as long as the longest pause.
    """

    def __init__(self, first: float, longest: float) -> None:
        self._first = first
        self._longest = longest
        self._pause = 0.0
        self._next_at = -longest
        self._counts: dict[str, int] = {}

    def is_due(self, now: float) -> bool:
        """Returns whether a repair may begin."""
        return now >= self._next_at

    def next_for(self, node_id: str, now: float) -> tuple[int, float]:
        """Returns which repair of this process in the series would begin now, from 1, and the pause after it."""
        if now >= self._next_at + self._longest:
            self._pause = 0.0
            self._counts.clear()
        return self._counts.get(node_id, 0) + 1, min(2 * self._pause or self._first, self._longest)

    def on_begun(self, node_id: str, count: int, pause: float, now: float) -> None:
        """Records a repair, with the figures that its leader has got from `next_for`."""
        self.next_for(node_id, now)  # ends an old series
        self._counts[node_id] = count
        self._pause = min(pause, self._longest)
        self._next_at = now + self._pause
