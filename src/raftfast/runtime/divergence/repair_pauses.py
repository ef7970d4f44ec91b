"""Spaces the repairs that a leader orders (PROTOCOL 14.1)."""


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
