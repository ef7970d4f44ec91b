"""How fast a link carries a snapshot. Senders size their windows by it (PROTOCOL 7, 17.2)."""

from collections import deque


class LinkSpeed:
    """Counts the bytes that a receiver has acknowledged in the last quarter of a node timeout.

    A window of that size keeps a fast link busy, and delays nothing on a slow one for long.
    """

    def __init__(self) -> None:
        self._arrivals: deque[tuple[float, int]] = deque()
        self._bytes = 0

    def on_acknowledged(self, nbytes: int, now: float) -> None:
        self._arrivals.append((now, nbytes))
        self._bytes += nbytes

    def recent_bytes(self, now: float, node_timeout: float) -> int:
        while self._arrivals and now - self._arrivals[0][0] > node_timeout / 4:
            self._bytes -= self._arrivals.popleft()[1]
        return self._bytes
