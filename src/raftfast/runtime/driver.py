"""Carries out the orders of a member: turns, storage jobs, compaction, disk space, snapshots and the end of the node.

The driver does no I/O itself. It gets its clock, timer, workers and links from a `World`, either asyncio's (`engine`)
or a simulated one (`testing`). The protocol's decisions are made in `member`, and operations that take several turns
are in `procedures`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, cast

from ..errors import NodeClosed, SnapshotError, StorageError
from ..hot import Lane, batch, lead
from ..hot.nodesconf_filled import FILL_LEVEL
from ..member import (
    Capture,
    FollowerPath,
    LeaderPath,
    Member,
    Orders,
    PathOrders,
    StoreJob,
    steady_path,
)
from ..messages import AppendEntries, Message, Module
from ..records import AppFile, StoredState
from ..statemachine import LeveledMachine, LiveSnapshot, StateMachine
from ..storage import Storage
from .command_context import new_command_context
from .feeds import Feeds
from .group_commit import Rewrite, join_jobs
from .node_log import NodeLog
from .reserve import LOOK_INTERVAL, Reserve
from .transfers import Transfers
from .world import Link, Worker, World

__all__ = ["Driver"]

_WARNING = 30
_CRITICAL = 50

_LONG_STEP = 0.005
"""Maximum processor time in seconds that the commands of one entry should take. Shorter delays are never logged."""

_MAX_APPLY_DELAY = 0.005
"""Seconds after an apply on the steady path for which a follower collects committed entries, if nobody on this node
waits for them. Applying several together takes less time.

It applies them at once if its log has no entry above them. Otherwise the leader's next message comes soon.
"""

_SLOW_DISK = "the disk was slow to store log entries"

_EARLIER = 4
"""While the disk is short of space, the file is rewritten when its log is this many times smaller than usual."""

_MIN_SENT_STATE = 4 << 20
"""Bytes of a stored state from which the log after it is kept in memory. A smaller snapshot is quickly made again."""

_MAX_GUESSED_GROWTH = 4 << 20
"""Bytes by which a state of unknown size is assumed to have grown at most since it was stored."""


class Driver:
    """Runs one `Member` in a `World`, and receives the events of its links.

    Invariant: only one storage job runs at a time, in the order of the turns that made them.
    """

    def __init__(
        self,
        member: Member,
        storage: Storage,
        room: Reserve,
        world: World,
        extra_vars: Mapping[str, int | str] | None = None,
    ) -> None:
        """`room` must have checked the disk already.

        `extra_vars` are unknown names from the `vars` of the file, which a newer version wrote; they are written back
        unchanged (NODESCONF A).
        """
        self.member = member
        self.storage = storage
        self.world = world
        self.links: dict[int, Link] = {}
        self.fsync_times = batch.Histogram()
        """How long the disk took to store log entries."""
        self.apply_times = batch.Histogram()
        """How long the event loop was busy with applying entries, each time."""
        self.states_running = 0
        """Number of jobs in progress that read or replace the whole state of the state machine."""
        self.jobs_queued = 0
        self.jobs_done = 0
        self.compacting: Capture | None = None
        """The state that is being stored to replace the log, if a compaction is in progress."""
        self._config = member.config
        self._extra_vars = {name: value for name, value in (extra_vars or {}).items() if name != "removed"}
        self._jobs: deque[StoreJob | Rewrite] = deque()
        self._jobs_taken = 0
        self.transfers = Transfers(self, member, storage, room, world)
        self.feeds = Feeds(self, self._wake)
        self._wants_rewrite = False
        self._is_filling = False
        """Whether a job that makes the file a filled one is waiting or running."""
        self._scheduled = False
        self._is_due = False
        """Whether the next turn must be a whole one."""
        self._unsent: dict[int, list[Message]] = {}
        """Messages that the last turn had no time to send, by link."""
        self._path: LeaderPath | FollowerPath | None = None
        """The steady path, while the node does nothing but replicate commands."""
        self._lane: Lane | None = None
        """Receives the leader's commands while the disk's thread has the leader's link. Otherwise None."""
        self._apply_at = 0.0
        """Until then, a follower may leave committed entries unapplied."""
        self._wakes_at = float("inf")
        self._node_log = NodeLog(member, world.log, world.clock())
        self._run_in_command_context = new_command_context().run
        if isinstance(member.state_machine, LeveledMachine):
            member.state_machine.defer = member.applier.deferred.append
        self._storing_since = 0.0
        """When the write in progress began."""
        self._unlooked_bytes = 0
        """Bytes stored since the free disk space and the size of the file were last checked."""
        self._due_bytes = 0.0
        """Number of stored bytes after which both are checked again."""
        self._compacting_since = 0.0
        self._waiting_since: float | None = None
        """Since when a compaction has waited for its turn to pause."""
        self._app_bytes = self._bytes_of_app()
        """Size of the state machine's state when it was last stored."""
        self._room = room
        self._look_at = world.clock() + LOOK_INTERVAL if member.config.disk_reserve_bytes else float("inf")
        self._note_room()

    # ------------------------------------------------------------------ commands

    def request_turn(self) -> None:
        """Schedules a turn because commands are waiting to be sent."""
        if not self._scheduled and not self.member.closed:
            self._scheduled = True
            self.world.soon(self._turn)

    def _turn(self) -> None:
        self.end_offload()
        self._scheduled = False
        member = self.member
        world = self.world
        if member.closed:
            return
        path = self._path
        now = world.clock()
        try:
            if path is not None and now <= path.valid_until and self._run_step(path, path.commands_came(now), now):
                if member.proposals.unsent:  # entries of clients, which the path has left
                    self.schedule()
                return
            self._path = None
            self._is_due = False
            orders = member.take_orders(now)
            self._carry_out(orders)
            more = self._apply(now)
        except BaseException as error:
            self.fail(error)
            return
        if more or orders.busy or self._unsent:
            self.schedule()
        self._wake(orders.wake_at)
        if not (world.turn_is_over() or self._is_due or member.closed):
            self._path = steady_path(member)

    def _run_step(self, path: LeaderPath | FollowerPath | None, step: PathOrders | None, now: float) -> bool:
        """Carries out what an event on the steady path has caused.

        Returns False if there is no `step`: a whole turn must handle the event, and nothing has changed.
        """
        if path is None or step is None:
            return False
        job, sends = step
        if job is not None or self._jobs:
            self.queue(job)
        for number, message in sends:
            link = self.links.get(number)
            if link is not None:
                link.send(message)
        member = self.member
        raft = member.raft
        if raft.commit_index != raft.last_applied and not (
            path.may_apply_late
            and now < self._apply_at
            and raft.commit_index < raft.log.last_index
            and not member.proposals.intake.count
        ):
            self._apply_at = now + _MAX_APPLY_DELAY
            if self._apply(raft.now):
                self.schedule()
            elif self._path is not None and self._path.notice_at < self._wakes_at:
                self._wake(self._path.notice_at)
        return True

    def queue(self, job: StoreJob | Rewrite | None = None) -> None:
        """Adds a storage job, if one is given, and starts the next job if none is running.

        Jobs that have queued up meanwhile are joined into one write and one sync (group commit).
        """
        if job is not None:
            self._jobs.append(job)
            self.jobs_queued += 1
        if not self._jobs or self.jobs_done < self._jobs_taken:
            return
        first = self._jobs.popleft()
        self._storing_since = self.world.clock()
        if isinstance(first, Rewrite):
            self.run("disk", lambda: self._rewrite(first), lambda error: self._on_rewritten(first, error))
        else:
            joined = join_jobs(first, self._jobs) if self._jobs else first
            if joined.image is None and joined.hard_state is None and joined.truncate_from is None:
                self.world.append(joined.first_index, joined.lines, partial(self._on_appended, joined))
            else:
                self.run("disk", lambda: self._store(joined), lambda _: self._on_appended(joined, 0, None))
        self._jobs_taken = self.jobs_queued - len(self._jobs)

    def _on_appended(self, job: StoreJob, nbytes: int, error: BaseException | None) -> None:
        """Handles the end of a `StoreJob`. Nearly all of them have only log lines."""
        if error is not None:
            self._on_worker_error(error)
            return
        now = self.world.clock()
        self.jobs_done = self._jobs_taken
        self.count_writes(nbytes, [now - self._storing_since])
        path = self._path
        try:
            if path is not None and now <= path.valid_until and self._unlooked_bytes <= self._due_bytes:
                step = path.stored(job.ticket, now)
                if (step is lead.QUIET and not self._jobs) or self._run_step(path, step, now):
                    if self.jobs_done == self.jobs_queued and isinstance(self._path, FollowerPath):
                        self._lend(self._path)
                    return
        except BaseException as raised:
            self.fail(raised)
            return
        self.guard(self._on_stored, job)

    def count_writes(self, nbytes: int, times: list[float]) -> None:
        """Counts writes to the log. `times` has how many seconds each took."""
        self._unlooked_bytes += nbytes
        for each in times:
            self.fsync_times.add(each)
            if each > _LONG_STEP:
                self._node_log.slow(_SLOW_DISK, each, self.world.clock())

    def link_messages(self, link: Link, messages: list[Message]) -> None:
        if link.id in self.feeds.by_link or (type(messages[0]) is Module and self.feeds.adopt(link, messages[0])):
            self.feeds.on_messages(link, messages)
            return
        now = self.world.clock()
        for at, message in enumerate(messages):
            path = self._path
            try:
                step = (
                    path.message_came(link.id, message, now) if path is not None and now <= path.valid_until else None
                )
                if step is lead.QUIET or self._run_step(path, step, now):
                    continue
            except BaseException as error:
                self.fail(error)
                return
            self.guard(self.member.on_messages, link.id, messages[at:], now)
            return

    # ------------------------------------------------------------------ the leader's link in the disk's thread

    def _lend(self, path: FollowerPath) -> None:
        """Has the disk's thread read the leader's link, store its commands and acknowledge them.

        This saves most of the time of a follower. The node hears of the commands a few milliseconds later. It hears of
        them before anything else happens, because each other event begins with `end_offload`. Callers that only read
        see the node as it was a moment ago.
        """
        lane = path.new_lane(self.world.lends_after)
        if lane is not None and self.world.lend(self.links[path.from_leader], lane):
            self._lane = lane

    def on_lane_progress(self) -> None:
        """Takes what the disk's thread has stored and acknowledged, and the link itself if something else has come."""
        lane = self._lane
        if lane is None:
            return
        try:
            self._on_lane_entries(self.world.take_lane_entries(lane))
            raft = self.member.raft
            if raft.commit_index != raft.last_applied and self._apply(self.world.clock()):
                self.schedule()
        except BaseException as error:
            self.fail(error)
        # Asked last: the thread calls again for what comes after `take_lane_entries`.
        if lane.has_ended or self._unlooked_bytes > self._due_bytes:
            self.end_offload()

    def end_offload(self) -> None:
        """Takes the leader's link back from the disk's thread, with everything that the thread has done.

        The next turn applies what is committed, because the caller may be reading the state machine.
        """
        lane = self._lane
        if lane is None:
            return
        self._lane = None
        try:
            taken, begun = self.world.end_offload(lane)
            self._on_lane_entries(taken)
            self._on_lane_entries(begun, is_stored=False)
        except BaseException as error:
            self.fail(error)
        self.request_turn()

    def _on_lane_entries(self, message: AppendEntries | None, *, is_stored: bool = True) -> None:
        if message is None or self.member.closed:
            return
        path = cast(FollowerPath, self._path)  # the link is lent only on such a path
        job = path.on_lane_message(message, self.world.clock(), is_stored=is_stored)
        if job is not None:
            self.queue(job)

    def _apply(self, now: float) -> bool:
        """Applies committed entries for a limited time and answers their proposers.

        Returns whether another turn is needed.
        """
        member = self.member
        world = self.world
        if self.feeds.by_link:
            self.feeds.on_commit()
            now = world.clock()
        first = member.raft.last_applied
        began = world.processor_clock()
        more = self._run_in_command_context(member.applier.run, now, world.is_over)
        while member.applier.deferred:
            self._run_paused(member.applier.deferred.pop(0))
            more = True
        if member.answers:
            world.answer(member.answers)
        if member.raft.last_applied > first:
            seconds = world.clock() - now
            self.apply_times.add(seconds)
            if seconds > _LONG_STEP or member.proposals.intake.most_entry_commands < batch.MOST_COMMANDS:
                self._resize_entries(member.raft.last_applied - first, seconds, world.processor_clock() - began, now)
        return more

    def _run_paused(self, work: Callable[[], None]) -> None:
        """Runs work of the state machine in a thread, and applies nothing meanwhile."""
        member = self.member
        self.guard(member.begin_pause, self.world.clock())
        self.run_state(partial(new_command_context().run, work), lambda _: member.pause.end(self.world.clock()))

    def _resize_entries(self, count: int, seconds: float, busy_seconds: float, began: float) -> None:
        """Sets how many commands the next entries get, after `count` entries were applied. An entry is one step.

        The processor time decides, because smaller entries only add work to a process that waits for a core. The clock
        counts once it exceeds a heartbeat, because `apply` may sleep or wait for I/O.
        """
        intake = self.member.proposals.intake
        heartbeat = self._config.heartbeat_interval
        if seconds > heartbeat:
            self._node_log.slow("applying commands blocked the event loop", seconds, began + seconds)
            self._wakes_at = max(self._wakes_at, began + seconds)  # keeps `tick` from logging this delay again
        load = max(busy_seconds / _LONG_STEP, seconds / heartbeat)
        if load > 1:
            intake.most_entry_commands = max(intake.most_entry_commands // 2, 1)
        elif load < count / 4:  # for each entry: under constant load a turn uses up its time, however short they are
            intake.most_entry_commands = min(intake.most_entry_commands * 2, batch.MOST_COMMANDS)

    def _wake(self, at: float) -> None:
        at = min(at, self._look_at)
        if at < self._wakes_at:
            self._wakes_at = at
            self.world.wake(at)

    # ------------------------------------------------------------------ links and time

    def link_opened(self, link: Link) -> None:
        """Registers a new link. Refuses it until the id of this node is stored; the peer then dials again."""
        if not self.storage.state_bytes:
            link.close("the node is starting")
            return
        self.links[link.id] = link
        self.guard(self.member.on_link_opened, link.id, link.key, link.peer_ip, link.local_ip, self.world.clock())

    def link_closed(self, link: Link, reason: str) -> None:
        self.links.pop(link.id, None)
        self.feeds.on_link_closed(link)
        info = self.member.links.infos.get(link.id)  # absent if this node closed the link; such reasons say little
        self.guard(self.member.on_link_closed, link.id, reason, self.world.clock())
        if link.key is not None and not self.member.closed:
            is_refusal = info is not None and info.node_id is None
            self.member.founding.unanswered(link.key, reason if is_refusal else "no answer")
            self._node_log.link_ended(link.key, reason, self.world.clock())

    def dial_failed(self, key: str, reason: str) -> None:
        self.member.founding.unanswered(key, reason)
        self.guard(self.member.meetings.on_dial_failed, key, reason)

    def tick(self) -> None:
        """Called at the time that was given to `World.wake`."""
        if self.member.closed:
            return
        now = self.world.clock()
        if now - self._wakes_at > _LONG_STEP:
            self._node_log.slow("the event loop was blocked", now - self._wakes_at, now)
        self._node_log.tick(now)
        self._wakes_at = float("inf")
        self.feeds.tick(now)
        if self._path is not None and now < min(self._path.wake_at, self._look_at):
            self._wake(self._path.wake_at)
            return
        if now >= self._look_at:  # also if this node writes nothing, since other processes use the disk too
            self._look()
        self.guard(self._tick_member, now)

    def _tick_member(self, now: float) -> None:
        member = self.member
        member.on_partial_frames(self._partial_frames(), now)
        if member.raft.leadership is not None and member.keeps_log_for_silent_members and not member.installing:
            member.raft.leadership.snapshot_bytes = self._estimate_snapshot_bytes()
        stored_bytes = self.storage.state_bytes
        # With a longer log, a new snapshot is cheaper than the stored one and that log.
        tail_bytes = stored_bytes // 2 if stored_bytes >= _MIN_SENT_STATE else 0
        member.raft.keep_log_above(self.storage.stored_index, tail_bytes)
        member.tick(now)
        if self._waiting_since is not None:
            self._compact_if_grown()

    def _partial_frames(self) -> dict[int, int]:
        """Returns the arrived bytes of each incomplete frame. Polled, so that reading a link costs nothing more."""
        return {link.id: size for link in self.links.values() if (size := link.partial_bytes)}

    def guard(self, call: Callable[..., Any], *args: Any) -> None:
        """Passes an event to the member. Any exception ends the node; an `Exception` does not reach the event loop."""
        if self.member.closed:
            return
        self.end_offload()
        try:
            call(*args)
        except BaseException as error:
            self.fail(error)
        self.schedule()

    # ------------------------------------------------------------------ whole turns

    def schedule(self) -> None:
        """Schedules a whole turn, after the events that have already arrived."""
        self.end_offload()
        self._path = None
        self._is_due = True
        self.request_turn()

    def leave_path(self) -> None:
        """Leaves the steady path, because a procedure begins or waits for the end of a whole turn."""
        self.end_offload()
        self._path = None

    def _carry_out(self, orders: Orders) -> None:
        world = self.world
        if orders.store is not None:
            if orders.store.reset:
                self._unsent.clear()  # the node has another id and term now
            self.queue(orders.store)
        if orders.sends or self._unsent:
            self._send(orders.sends)
        for number, reason in orders.closes:
            if number in self.links:
                self._close(self.links[number], reason)
        for number in orders.identified:
            link = self.links.get(number)
            if link is not None and link.key is not None:
                world.greeted(link.key)
        if orders.dial is not None:
            world.dial(orders.dial)
        self.transfers.carry_out(orders)
        world.answer(self.member.answers)
        for event in orders.events:
            world.tell(event)
            self._node_log.cluster_changed(event)
        for severity, text in orders.log:
            world.log(severity, text)
        self._maintain_file(wants_rewrite=orders.wants_rewrite)

    def _maintain_file(self, *, wants_rewrite: bool) -> None:
        self._wants_rewrite = self._wants_rewrite or wants_rewrite
        if self._wants_rewrite:
            self._compact_in_turn(moves=False)
        elif not self.storage.is_filled and self._is_filled_at(self.member.state.level):
            self._fill_ahead()

    def _send(self, sends: list[tuple[int, Message]]) -> None:
        """Sends the messages of a turn, joined into one write per link.

        With a thousand members this would block the event loop for too long. The rest is then sent in the next turn,
        before that turn's own messages.
        """
        for number, message in sends:
            self._unsent.setdefault(number, []).append(message)
        unsent = self._unsent
        self._unsent = {}  # so that nothing is sent twice if a link raises
        waiting = iter(unsent.items())
        began = self.world.clock()
        for number, messages in waiting:
            link = self.links.get(number)
            if link is not None:
                link.send_many(messages)
            if self.world.is_over(began):
                break
        self._unsent = dict(waiting)

    def _close(self, link: Link, reason: str) -> None:
        """Closes a link after sending what is waiting for it."""
        if link.id in self._unsent:
            link.send_many(self._unsent.pop(link.id))
        link.close(reason)

    # ------------------------------------------------------------------ storage

    def _store(self, job: StoreJob) -> None:
        hard_state = job.hard_state
        if job.image is not None:
            stored = self._to_store(job.image)
            self.storage.rewrite(stored, job.keep_above, hard_state=hard_state, reset=job.reset)
            hard_state = None
        self.storage.append(hard_state, job.truncate_from, job.first_index, job.lines)
        self._room.look()

    def _to_store(self, image: StoredState) -> StoredState:
        return replace(image, extra={**self._extra_vars, **image.extra}, is_filled=self._is_filled_at(image.level))

    def _is_filled_at(self, level: int) -> bool:
        """Returns whether the file is filled ahead at a level. That of the control plane stays as Valkey reads it."""
        return level >= FILL_LEVEL and self.member.state_machine is not None

    def _fill_ahead(self) -> None:
        """Makes the file a filled one now, because the next compaction may be far away. It needs no snapshot."""
        if not self._is_filling and self.compacting is None and self._room.may_write_state(self.world.clock(), None):
            self._is_filling = True
            self.queue(Rewrite(None, None))

    def _on_stored(self, job: StoreJob) -> None:
        self.member.stored(job.ticket, self.world.clock())
        self._room.took(self._unlooked_bytes)
        self._unlooked_bytes = 0
        if self._room.spare_bytes < 0:
            self._look()
        self._note_room()
        self.queue()
        self._compact_if_grown()

    def _rewrite(self, rewrite: Rewrite) -> Exception | None:
        """Rewrites the file. Returns the error if the rewrite must be postponed."""
        work: Callable[[], None] = self.storage.fill_ahead
        if rewrite.image is not None:
            work = partial(self.storage.rewrite, self._to_store(rewrite.image), rewrite.keep_above)
        error: Exception | None = self.tried(work)
        self._room.look()
        return error

    def _on_rewritten(self, rewrite: Rewrite, error: Exception | None) -> None:
        self.jobs_done = self._jobs_taken
        self._note_room()
        if rewrite.image is not None:
            self._compacted(error, rewrite.image.app)
        else:
            self._is_filling = False
            if error is not None:
                self.put_off(error, self._storing_since)
        self.queue()

    def run(self, worker: Worker, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Runs `work` in a worker, then calls `then` with its result in this thread.

        An error in either ends the node.
        """

        def done(result: Any, error: BaseException | None) -> None:
            if error is None:
                self.guard(then, result)
            else:
                self._on_worker_error(error)

        self.world.run(worker, work, done)

    def tried(self, work: Callable[[], Any]) -> Any:
        """Calls `work` in the current thread, which is that of a worker, and returns its result.

        Returns its error if the storage is unharmed, so that the work can be repeated later.
        """
        try:
            return work()
        except (StorageError, SnapshotError, MemoryError) as error:
            if self.storage.failed is not None:
                raise
            return error

    def _on_worker_error(self, error: BaseException) -> None:
        if not self.member.closed:
            self.fail(error if isinstance(error, Exception) else StorageError(f"a worker thread ended: {error!r}"))

    def run_state(self, work: Callable[[], Any], then: Callable[[Any], None], live: LiveSnapshot | None = None) -> None:
        """Runs work that reads or replaces the whole state of the state machine.

        If the work reads the snapshot `live`, that is frozen first, and nothing is applied until then.
        """
        member = self.member
        self.states_running += 1
        if live is not None:
            self.guard(member.begin_pause, self.world.clock())
            freeze = partial(live.freeze, lambda: member.closed)
            self.run("state", freeze, lambda _: member.pause.end(self.world.clock()))

        def done(result: Any) -> None:
            self.states_running -= 1
            then(result)

        self.run("state", work, done)

    # ------------------------------------------------------------------ disk space

    def _look(self) -> None:
        if self._look_at != float("inf"):  # otherwise a check is in progress, or checks are disabled
            self._look_at = float("inf")
            self.run("disk", self._room.look, self._looked)

    def _looked(self, _: None) -> None:
        self._look_at = self.world.clock() + LOOK_INTERVAL
        self._note_room()
        if self._room.is_lost:
            self._write_again()
        else:  # also if this node writes nothing, since other processes may need the space
            self._compact_if_grown()
        self.transfers.write_held_pieces()

    def _write_again(self) -> None:
        """Writes the files of the node again after the folder, or a file in it, was removed.

        Their contents are still in memory and in the open file. A node that is not a member has nothing to save, so it
        ends.
        """
        text = f"{self.storage.path}, or an app state file beside it, was removed while the node was running"
        if self.member.phase.is_outside:
            raise StorageError(text)
        if self.compacting is None:
            self._node_log.repeated(_CRITICAL, text, "writing all files again", self.world.clock())
            self.run("disk", self.storage.reclaim, self._reclaimed)

    def _reclaimed(self, _: None) -> None:
        self._wants_rewrite = True  # in the next turn

    def _note_room(self) -> None:
        self.member.proposals.is_disk_full = self._room.is_full
        self._due_bytes = min(self._config.rewrite_min_bytes / 8, self._room.spare_bytes)
        if self.member.proposals.low_disk_reason != self._room.shortage:
            self.member.proposals.low_disk_reason = self._room.shortage
            self.world.log(_WARNING, self._room.shortage or "the disk has enough space again: commands are accepted")

    # ------------------------------------------------------------------ compaction of the file

    def _compact_if_grown(self) -> None:
        if self.compacting is None and not self.member.installing and self._file_has_grown():
            self._compact_in_turn()
        elif not self._wants_rewrite:
            self._waiting_since = None

    def _compact_in_turn(self, *, moves: bool = True) -> None:
        """Compacts, unless that needs a pause and it is not this member's turn. The next tick tries again."""
        member = self.member
        machine = member.state_machine
        now = self.world.clock()
        if self._waiting_since is None and isinstance(machine, LeveledMachine):
            if member.installing:
                return
            self._waiting_since = now if machine.needs_pause() else None
        if self._waiting_since is not None:
            is_turn = member.pause.may_begin(member.node_id, member.state.nodes, self._waiting_since, now)
            if self.states_running or not is_turn:  # the pause would also last while the worker ends its present job
                return
        self._waiting_since = None
        self.compact(moves=moves)

    def _file_has_grown(self) -> bool:
        """Returns whether a rewrite frees enough space for what it writes: the state, and the log lines not applied
        yet.

        It frees the other log lines, and what was deleted from the state if the state machine reports its size.
        """
        config = self._config
        storage = self.storage
        raft = self.member.raft
        deleted = max(0, (self._app_bytes or 0) - (self._bytes_of_app() or 0))
        gone, kept = storage.bytes_up_to(raft.last_applied)
        least = config.rewrite_min_bytes
        factor = config.rewrite_factor
        if self._room.shortage:
            least = min(least, config.disk_reserve_bytes) // _EARLIER
            factor = factor / _EARLIER
        limit = max(least, factor * (storage.state_bytes - deleted), kept)
        return gone + deleted > limit and raft.last_applied > storage.stored_index

    def discard(self, app: AppFile) -> None:
        """Removes an app state file that is not needed."""
        self.run("pieces", lambda: self.storage.discard_app(app), lambda _: None)

    def has_new_state(self) -> None:
        """Remembers the size of the state machine's state, which was just stored or restored."""
        self._app_bytes = self._bytes_of_app()

    def _bytes_of_app(self) -> int | None:
        """Returns the approximate size of the state machine's state, or None if the state machine does not report
        it."""
        machine = self.member.state_machine
        return machine.snapshot_bytes() if isinstance(machine, StateMachine) else None

    def _estimate_snapshot_bytes(self) -> int:
        """Returns about how many bytes a snapshot would have now."""
        reported = self._bytes_of_app()
        if reported is not None:
            return reported
        growth, _ = self.storage.bytes_up_to(self.member.raft.log.boundary_index)
        return self.storage.state_bytes + min(growth, _MAX_GUESSED_GROWTH)

    def compact(self, *, moves: bool = True) -> bool:
        """Moves the stored state up to the last applied entry: writes the app state, then rewrites the file atomically.

        Returns whether this has started. With `moves=False` it also starts if the index stays the same, because other
        data of the node has changed. It does not start if the disk has no space for it: a node with a long log is
        better than one that fails.

        No newer state can overtake this one. A snapshot is installed by the same worker, later, and a reset waits for
        the worker.
        """
        member = self.member
        beginnings = member.raft.reset_count
        ready = not member.phase.is_outside and not member.installing
        began = self.world.clock()
        ready = ready and self._room.may_write_state(began, self._bytes_of_app())
        if self.compacting is not None or not ready or member.raft.last_applied < self.storage.stored_index + moves:
            return False
        self._wants_rewrite = False
        try:
            capture = self.compacting = member.capture()
        except SnapshotError as error:
            self.put_off(error, began)
            return False
        self._compacting_since = began
        self._app_bytes = self._bytes_of_app()

        def write() -> AppFile | None:
            if capture.app_pieces is None:
                return None
            return self.storage.write_app(capture.index, capture.app_pieces, lambda: self.member.closed)

        def queue(app: AppFile | Exception | None) -> None:
            if isinstance(app, Exception):
                self._compacted(app, None)
            elif member.raft.reset_count != beginnings:  # the node has stepped down meanwhile
                self.compacting = None
                if app is not None:
                    self.discard(app)
            else:
                image = capture.image if app is None else replace(capture.image, app=app)
                self.queue(Rewrite(image, capture.index))

        self.run_state(lambda: self.tried(write), queue, capture.live)
        return True

    def _compacted(self, error: Exception | None, app: AppFile | None) -> None:
        """Ends a compaction. After an `error` a later turn tries again."""
        self.compacting = None
        if error is not None:
            self._wants_rewrite = True
            self.put_off(error, self._compacting_since)
            if app is not None:
                self.discard(app)

    def put_off(self, error: Exception, began: float) -> None:
        """Postpones storing the state, which has failed. `began` is the time at which the attempt started."""
        now = self.world.clock()
        self._room.put_off(began, now)
        self._node_log.repeated(
            _WARNING,
            "the state can't be stored now, so the log keeps growing",
            str(error) or repr(error),
            now,
        )

    # ------------------------------------------------------------------ end

    def fail(self, error: BaseException) -> None:
        """Ends the node because of an error: it stops acknowledging at once, fails all pending calls, and closes its
        links.

        If `error` is not an `Exception` (SystemExit, KeyboardInterrupt), it is raised again for the caller of the event
        loop.
        """
        if not self.member.closed:
            self.world.node_fails(error)
            reason = str(error) if isinstance(error, Exception) else repr(error)
            self.stop(lambda sent: NodeClosed(f"the node stopped: {reason}").once_sent(sent))
        if not isinstance(error, Exception):
            raise error

    def stop(self, error: Callable[[bool], Exception]) -> None:
        """Stops making turns.

        Pending calls fail with `error(sent)`, where `sent` says whether the command left this node.
        """
        if self.member.closed:
            return
        self._path = None
        self.member.close(error)
        self.end_offload()  # the disk's thread must not go on
        self.world.answer(self.member.answers)
        self.world.node_ends()
        for link in list(self.links.values()):
            self._close(link, "the node is closing")

    def close_folder(self) -> None:
        """Closes the folder after the workers have ended. Blocking."""
        try:
            self.transfers.close_files()
        finally:
            self.storage.close()
