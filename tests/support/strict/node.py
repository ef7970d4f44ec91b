"""A simulated node that shows its messages and timers to `StrictChecks`, and has a waiting caller."""

from __future__ import annotations

from collections.abc import Iterable

from raftfast.core.member import Orders, Path, PathOrders
from raftfast.messages import AppendEntries, Message
from raftfast.runtime.world import Link
from raftfast.testing.world.network import End
from raftfast.testing.world.process import SimulatedNode, _Driver

from .waiting_caller import Watcher


class _StrictDriver(_Driver):
    def link_messages(self, link: Link, messages: list[Message]) -> None:
        checks = self._node.simulation.checks
        is_open = link.id in self.member.links.infos or link.id in self.feeds.by_link
        for message in messages if is_open else ():  # those of a closed link are dropped
            checks.readiness.on_read(self._node, self.member, message)
        super().link_messages(link, messages)
        if self._path is not None:  # otherwise a turn follows
            checks.step_ended(self._node, self.member)

    def _tick_member(self, now: float) -> None:
        raft = self.member.raft
        is_paused = self.member.pause.readers > 0 and raft.commit_index > raft.last_applied
        answered = len(self.member.answers)
        super()._tick_member(now)
        if is_paused:
            errors = [error for _, _, error in self.member.answers[answered:]]
            self._node.simulation.checks.timers_ran_in_pause(self._node, errors)

    def _on_offload_entries(self, message: AppendEntries | None, *, is_stored: bool = True) -> None:
        self._node.simulation.checks.readiness.on_read(self._node, self.member, message)
        super()._on_offload_entries(message, is_stored=is_stored)

    def _carry_out(self, orders: Orders) -> None:
        self._show(orders.sends)
        super()._carry_out(orders)

    def _run_step(self, path: Path | None, step: PathOrders | None, now: float) -> bool:
        self._show(step[1] if step else ())
        return super()._run_step(path, step, now)

    def _show(self, sends: Iterable[tuple[int, Message]]) -> None:
        for _, message in sends:
            self._node.simulation.checks.readiness.on_sent(self.member, message)


class StrictNode(SimulatedNode):
    _driver_class = _StrictDriver

    def _clear(self) -> None:
        super()._clear()
        self._waiting_caller = Watcher(self.number)

    def wake_watchers(self) -> None:
        self._waiting_caller.wake(self.driver)

    def _read(self, end: End, messages: list[Message], part: memoryview) -> None:
        super()._read(end, messages, part)
        if self.member is not None:
            self._waiting_caller.after_read(self.driver)

    def send(self, end: End, messages: list[Message]) -> None:
        for message in () if end.is_of_client else messages:
            self._checks.message_sent(self, end, message)
        super().send(end, messages)
