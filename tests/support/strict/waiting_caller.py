"""A simulated caller of `Node.wait_for`. It checks that it hears of each commit without delay."""

from __future__ import annotations

from raftfast.runtime.driver import Driver
from raftfast.testing import BrokenInvariant

_PERIOD = 200
_WATCHED_READS = 30
"""The caller waits during the last of each `_PERIOD` reads, so that a follower still offloads most of the time."""


class Watcher:
    """Watches the driver of one process from time to time."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._reads = 0
        self._seen_index = 0

    def wake(self, driver: Driver) -> None:
        """Looks at the node, as the caller's condition would."""
        self._seen_index = driver.member.raft.last_applied

    def after_read(self, driver: Driver) -> None:
        """Begins, checks or ends the wait, after the process has read from a link. Raises BrokenInvariant."""
        self._reads += 1
        reads_left = -self._reads % _PERIOD
        if reads_left == _WATCHED_READS:
            self.wake(driver)
            driver.add_watcher()
        if reads_left <= _WATCHED_READS:
            self._check(driver)
        if reads_left == 0:
            driver.remove_watcher()

    def _check(self, driver: Driver) -> None:
        if driver._offload is not None:
            raise BrokenInvariant(f"node {self._number} has offloaded its leader's link while a caller waits")
        committed = driver.member.raft.commit_index
        if driver._path is not None and not driver._scheduled and self._seen_index != committed:
            raise BrokenInvariant(f"a caller that waits on node {self._number} was not woken for entry {committed}")
