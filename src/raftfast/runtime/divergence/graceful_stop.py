"""Lets the last snapshot of a member have each call that was answered, so that no start must replay one."""

import math
from collections.abc import Callable

from raftfast.runtime.driver import Driver
from raftfast.runtime.procedures import Procedure
from raftfast.runtime.ready import serves_calls


class GracefulStop:
    """Knows up to which index a member has let calls be answered."""

    def __init__(self, driver: Driver, last_call: Callable[[], int]) -> None:
        """`last_call` is `Code.last_call`."""
        self._driver = driver
        self._last_call = last_call
        self.killed_at = 0
        """The last index of the log at this start, unless the run before has stopped gracefully."""
        self.index = math.inf
        """The index that the last snapshot must have."""
        self._answers = 0
        """`_own_answers` when that snapshot was ordered."""
        self._call = 0
        """`last_call` at that time."""
        self._ordered_at = -math.inf

    def prepare(self) -> Procedure[None]:
        """Holds the member's clients and learners, and waits for its open calls. Order the last snapshot next."""
        raft = self._driver.member.raft
        sent = raft.commit_index  # the others may answer up to here
        yield from self._finish_answers()
        self.index = max(sent, raft.last_applied, min(self.killed_at, raft.log.last_index))
        self._answers = self._own_answers()
        self._call = self._last_call()
        self._ordered_at = self._driver.world.clock()

    def should_store_again(self) -> bool:
        """Returns whether to take a second snapshot, which has the last calls of the other voters.

        Without those calls, a start with an edited command waits for the voter that may have answered them. A second
        snapshot helps only if no other voter keeps running, and is taken only if the first was quick.
        """
        member = self._driver.member
        others = member.raft.voters - {member.node_id}
        staying = (others & member.links.outbound.keys()) - member.raft.stopping_peers
        is_quick = self._driver.world.clock() < self._ordered_at + member.config.node_timeout / 2
        return bool(others) and not staying and is_quick and self._last_call() != self._call

    def has_later_answer(self) -> bool:
        """Returns whether a call of this member has ended since `prepare`."""
        return self._own_answers() != self._answers

    def has_stored_answers(self) -> bool:
        """Returns whether the stored state has all calls that this run or a killed one has let anybody answer."""
        later = self._driver.member.raft.commit_index if self.has_later_answer() else 0
        return self._driver.storage.stored_index >= max(self.index, later)

    def _own_answers(self) -> int:
        return sum(self._driver.member.proposals.pending.times.counts)

    def _finish_answers(self) -> Procedure[None]:
        """Lets the last snapshot have this member's open calls, and all that its clients and learners answer."""
        driver = self._driver
        member = driver.member
        raft = member.raft
        now = driver.world.clock()
        member.begin_stop(now)
        driver.feeds.send_to_all(now)
        driver.feeds.hold()
        raft.holds_learners = True
        driver.schedule()
        sent = raft.commit_index
        calls = list(member.proposals.pending)
        held = member.proposals.pending.held_answers

        def expects_answer() -> bool:
            # While the leader changes, no member serves calls, but the next leader will get the open ones.
            return (serves_calls(member) or raft.reaches_majority) and any(call.is_open for call in calls)

        while raft.last_applied < sent or held or expects_answer():
            if member.pause.readers:  # the last snapshot has to wait for the earlier one anyway
                now = driver.world.clock()
            is_behind = raft.last_applied < raft.commit_index
            patience = max(member.config.node_timeout / 2, member.config.shutdown_timeout if is_behind else 0)
            if member.closed or raft.doubt or driver.world.clock() >= now + patience:
                return
            yield
