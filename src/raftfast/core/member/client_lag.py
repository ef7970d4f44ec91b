"""Tells whether a client keeps up with the leader, which it hears of only through its member (PROTOCOL 17.1)."""

from collections import deque

from raftfast.config import Config
from raftfast.core.replication.feed_messages import FeedOffer


class ClientLag:
    """The commit indexes that offers have told in one term, each with the time until which it counts.

    A client keeps up if it has applied a commit index that its member learned within the last T.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._samples: deque[tuple[float, int]] = deque()
        self._term = 0
        self.committed = 0

    def add(self, offer: FeedOffer, polled_at: float, now: float) -> None:
        """Records the offer of a ready member, which answers the poll that left at `polled_at`.

        Its age counts from that poll, because on a slow link the offer may have waited behind entries for any time.
        """
        if offer.term != self._term:
            self._term = offer.term
            self.clear()
        while self._samples and self._samples[0][0] < now:
            self._samples.popleft()
        self.committed = max(offer.committed, offer.applied)
        timeout = max(self._config.node_timeout, offer.node_timeout)  # the member learns no faster than its T allows
        self._samples.append((polled_at - offer.age + timeout, self.committed))

    def clear(self) -> None:
        """Forgets the samples, so that the client must reach the next commit index that it learns."""
        self._samples.clear()

    def keeps_up(self, last_applied: int, now: float) -> bool:
        return any(index <= last_applied and now <= until for until, index in self._samples)
