"""Keeps an overloaded node useful if its callers have timeouts that it can't see, such as `asyncio.timeout`.

Calls leave in their order. Once they wait as long as their timeout, each leaves just before its caller gives up, and
nobody gets an answer. Only a shorter queue ends that (PROTOCOL 6.8). Patient calls are never dropped for it: their
callers may have no timeout, and rely on waiting.
"""

import math
from collections.abc import Iterable

from raftfast.config import Config

from .pending import Proposal

_MAX_TIMEOUTS = 40
"""Node timeouts after which the limit must be found again, because the callers may have changed."""


class Shedding:
    """Finds out how long the calls of this node may wait."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._useful_at = -math.inf
        self._max_wait = math.inf
        self._until = -math.inf

    def max_wait(self, sent: Iterable[Proposal], longest_wait: float, is_overloaded: bool, now: float) -> float:
        """Returns the seconds after which to drop a call; nearly always infinite. Call it at each heartbeat."""
        timeout = self._config.node_timeout
        if not is_overloaded or now > self._until:
            self._max_wait = math.inf
        oldest = next((each for each in sent if each.paced), None) if is_overloaded else None
        if oldest is None or not _is_given_up(oldest):
            self._useful_at = now
        elif now - self._useful_at >= timeout / 2:
            self._useful_at = now
            self._max_wait = max(longest_wait / 2, self._config.heartbeat_interval)
            self._until = now + _MAX_TIMEOUTS * timeout
        return self._max_wait


def _is_given_up(proposal: Proposal) -> bool:
    futures = [each[0] if type(each) is tuple else each for each in proposal.token.waiters]
    return 2 * sum(future.done() for future in futures) > len(futures)
