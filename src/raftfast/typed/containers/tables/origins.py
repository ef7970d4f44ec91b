"""Tells a downtime from the correction of an old date (PROTOCOL 16.1).

An *origin* is the wall time at which the cluster's clock was 0. With right clocks it stays the same while members run,
and grows by the time for which all are down. So an origin that falls shows that the wall clocks have gone back.
"""

from typing import NamedTuple

MAX_ERROR = 1.0
"""Seconds that count neither as a downtime nor as a leap of the clocks."""

_MAX_SKEW = 60.0
"""Clocks that are behind by more seconds have an old date. Less may come from drift."""

_DOUBT_SECONDS = 7 * 86400.0
"""For how long the members must run with an old date before it counts as right. The earlier one may have been wrong."""


class Origin(NamedTuple):
    """The origin that the cluster takes to be right, and the time of the cluster's clock at which a quorum agreed."""

    seconds: float
    confirmed_at: float

    def is_old_date(self, marked: float) -> bool:
        """Returns whether the origin of a mark comes from an old date."""
        return marked < self.seconds - _MAX_SKEW

    def downtime(self, marked: float, earliest: float) -> float:
        """Returns the downtime since a mark with the origin `marked`, if a quorum now confirms the origin `earliest`.

        After an old date, none counts. The cluster's clock has missed the downtime before that date, and adding it
        now would age the keys that were written since.
        """
        return 0.0 if self.is_old_date(marked) else max(0.0, earliest - max(marked, self.seconds))

    def followed(self, earliest: float, latest: float, now: float, *, is_set_back: bool) -> Origin:
        """Returns the right origin, if a quorum confirms one between `earliest` and `latest` at the time `now`.

        It falls only if the leader has seen its own clock being set back. Machines that boot with an old date look the
        same to all others.
        """
        if latest < self.seconds - MAX_ERROR and not is_set_back and now < self.confirmed_at + _DOUBT_SECONDS:
            return self
        return Origin(min(max(self.seconds, earliest), latest), now)
