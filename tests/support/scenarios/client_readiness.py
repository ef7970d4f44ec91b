"""Checks the `ready` of a client by the rules for members, against what its members had really heard of a leader."""

from __future__ import annotations

from collections import defaultdict, deque
from typing import NamedTuple

from raftfast.core.member import FeedClient
from raftfast.core.replication.feed_messages import OFFER, POLL, FeedOffer
from raftfast.messages import Message, Module
from raftfast.runtime.ready import is_ready
from raftfast.testing import BrokenInvariant
from strict.readiness import MARGIN

from .client_checks import MemberReadiness

__all__ = ["ClientReadinessCheck"]


class _Proof(NamedTuple):
    """A client that has applied `told` can know that it was up to date at the virtual time `at`."""

    at: float
    told: int


class ClientReadinessCheck:
    """Checks three rules for one life of a client:

    1. If it is ready, it has applied what was committed in earlier terms.
    2. If it is ready, it has applied what the leader had committed when one of its members heard of it within the
       last T. The time that messages spend on the client's link counts.
    3. It is ready while a ready member feeds it, and it is less than T behind. It can't tell how long a poll took to
       arrive, so it may add the round trip.

    The client and its member each measure a part of that time, so the rate of either clock may count.
    """

    def __init__(self, number: int, client: FeedClient, clock_rate: float, members: MemberReadiness) -> None:
        self._number = number
        self._client = client
        self._members = members
        self._clock_rate = clock_rate
        self._polled_at: defaultdict[int, deque[float]] = defaultdict(deque)
        self._sources: set[str] = set()
        self._served_on: int | None = None
        """The link whose last offer came from a ready member that feeds the client."""
        self._proof = _Proof(0.0, 0)

    def on_sent(self, link: int, message: Message, now: float) -> None:
        """Records a message of the client."""
        if type(message) is Module and message.type == POLL:
            self._polled_at[link].append(now)

    def on_read(self, link: int, message: Message, now: float) -> None:
        """Records a message that the client has just handled."""
        if type(message) is not Module or message.type != OFFER:
            return
        polled_at = self._polled_at[link].popleft()
        if not self._follows(link):
            return
        offer = FeedOffer.decode(message.data)
        self._sources.add(offer.node_id)
        told = [each for each in self._members.heard(offer.node_id, offer.term) if each.told is not None]
        before = [each.at for each in told if each.at <= polled_at]
        self._served_on = link if before and not offer.waits_for else None
        if before:
            # A leader's commit is recorded at the end of its turn, but it may answer a poll before that.
            own_commit = offer.committed if offer.node_id == offer.leader_id else 0
            self._proof = _Proof(before[-1] - (now - polled_at), max(told[-1].told or 0, own_commit))

    def _follows(self, link: int | None) -> bool:
        return any(info.link == link for info in self._client.links.outbound.values())

    def check(self, now: float, clock: float, committed_in: list[int]) -> None:
        """Raises BrokenInvariant if a rule is broken. `now` is the virtual time, and `clock` that of the client."""
        client = self._client
        applied = client.raft.last_applied
        term = client.raft.current_term
        timeout = client.config.node_timeout
        rates = {self._clock_rate}.union(*(self._members.clock_rates.get(each, ()) for each in self._sources))
        name = f"client {self._number}"
        if not is_ready(client, clock):
            is_served = self._follows(self._served_on) and not (client.installing or client.doubt.start_waits_for)
            is_recent = self._proof.at >= now - (1 - MARGIN) * timeout / max(rates)
            if is_served and applied >= self._proof.told and is_recent:
                raise BrokenInvariant(f"{name} is not ready, although it is less than T behind")
            return
        if applied + 1 < len(committed_in) and committed_in[applied + 1] < term:
            raise BrokenInvariant(f"{name} is ready, but has not applied entry {applied + 1} of a former term")
        since = now - (1 + MARGIN) * timeout / min(rates)
        heard = (each for source in self._sources for each in reversed(self._members.heard(source, term)))
        if not any(each.committed <= applied and each.at >= since for each in heard):
            raise BrokenInvariant(f"{name} is ready with {applied} applied entries, but is more than T behind")
