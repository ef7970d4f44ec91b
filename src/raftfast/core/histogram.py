"""Counts times in buckets, for the metrics."""

from bisect import bisect_left

BOUNDS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
    *(25.0, 50.0, 100.0, 250.0),  # for compactions and snapshots
)
"""Upper ends of the buckets of a `Histogram` in seconds. One more bucket counts longer times."""


class Histogram:
    """The number of times in each bucket, and the sum of all times. It tells `metrics` how long something took."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS) + 1)
        self.seconds = 0.0

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds
