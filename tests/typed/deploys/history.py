"""Draws what the developers and operators of a service do. Each step keeps to docs/updating.md."""

from __future__ import annotations

import asyncio
import logging
import re
from contextlib import suppress
from dataclasses import replace
from logging.handlers import BufferingHandler
from random import Random
from typing import NamedTuple

import pytest

from raftfast import Rejected, State

from . import changes
from .changes import Impossible, pick
from .model import Call, Model
from .schema import Record, Release, Use, completed, having_use, is_same
from .service import Service
from .shared_values import Contents, SharedValues
from .sites import CLIENT, MEMBERS, Site
from .source import Source

MAX_RELEASES = 5
STEPS = 16

_ALARMS = re.compile("^(?!refused the snapshot).*(docs/updating.md|can differ|different state|Traceback)", re.DOTALL)
"""What no node may log in a sound history, unless it refuses to go on."""


class Backup(NamedTuple):
    file: object
    model: Model
    shared: Contents
    oldest: int
    """The number of the oldest release that is sure to read it."""


class NoCommands(State):
    pass


class History:
    def __init__(self, rng: Random, site: Site) -> None:
        self._rng = rng
        self._site = site
        self.events: list[tuple[object, ...]] = []
        """What has happened. Each event begins with its kind."""
        self._releases = [changes.first_release(rng)]
        self._service = Service(rng, site, self._last, self._note)
        self._shared = SharedValues(rng, self._service, self._note)
        self._kill_chance = rng.choice([0.2, 0.6, 1.0])
        self._oldest = 0
        """The number of the oldest release that a member may still run."""
        self._last_removal = 0
        self._backup: Backup | None = None

    @property
    def _last(self) -> Release:
        return self._releases[-1]

    def _note(self, *event: object) -> None:
        self.events.append(event)

    async def run(self) -> None:
        """Raises if a node breaks a promise of the manual, and then prints the releases and the events."""
        log = BufferingHandler(capacity=1_000_000)
        logging.getLogger("raftfast").addHandler(log)
        try:
            await self._begin()
            for _ in range(STEPS):
                await self._traffic()
                await self._step()
                await self._check(chance=0.4)
            await self._end()
            texts = [each.getMessage() for each in log.buffer if logging.WARNING <= each.levelno < logging.CRITICAL]
            alarms = [each for each in texts if _ALARMS.search(each)]
            assert not alarms, alarms[0]
        except BaseException:
            for release, source in self._service.sources.items():
                print(f"# {release}\n{source.text}\n")
            print(f"agreements are held: {self._site.is_held}")
            for event in self.events:
                print(*(str(each)[:400] for each in event))
            raise
        finally:
            logging.getLogger("raftfast").removeHandler(log)
            await self._service.close()

    async def _begin(self) -> None:
        service = self._service
        if self._rng.random() < 0.15:
            await self._add_first_state()
        else:
            await self._start_members(self._last)
        # Threads write and convert a state above 50 kB.
        key = "k" * (60_000 if self._rng.random() < 0.2 else 1)
        await service.call(0, Call(self._last, "put", {"key": key, "item": Record("Item", {"item_id": 1})}))
        await service.start(CLIENT, self._last)

    async def _add_first_state(self) -> None:
        self._note("first state")
        service = self._service
        has_class = self._rng.random() < 0.5
        nodes = await asyncio.gather(*(self._site.start(at, NoCommands() if has_class else None) for at in MEMBERS))
        service.nodes |= enumerate(nodes)
        for at in MEMBERS:
            await self._shared.write(at)
            if at:
                with pytest.raises(Rejected):
                    await service.retried(lambda: service.nodes[0].state.book("a"))
            await self._stop(at)
            await service.start(at, self._last)

    async def _end(self) -> None:
        await self._finish_deploy()
        self._note("restart of all")
        for at in MEMBERS:  # the first will start from a snapshot, and the others from their logs
            await self._service.stop(at, is_kill=at > 0)
        await self._start_members(self._last)
        await self._check()
        await self._service.check_digests()
        self._shared.check_set_and_queue(0)

    async def _traffic(self) -> None:
        if self._rng.random() < 0.1:
            await self._site.rest()
        for _ in range(self._rng.randrange(4)):
            at = self._rng.choice(sorted(self._service.nodes))
            await (self._shared.write(at) if self._rng.random() < 0.2 else self._service.call(at))

    async def _check(self, chance: float = 1.0) -> None:
        """Checks each node with this chance. A read converts the rows of a `LargeDict`, which could hide a fault."""
        await self._service.restart_failed()
        for at in sorted(self._service.nodes):
            if self._rng.random() < chance:
                await self._service.check(at)
                self._shared.check_dicts(at)

    async def _step(self) -> None:
        is_deployed = all(self._service.runs[at] is self._last for at in MEMBERS)
        may_release = len(self._releases) < MAX_RELEASES
        is_later = may_release and len(self._releases) > 1
        weights = {
            self._release: may_release * (8 if is_deployed else 1) * (1 if is_later else 5),
            self._release_other_default: is_later * (4 if is_deployed else 0.5),
            self._release_removal: is_later * (3 if is_deployed else 0.5),
            self._update: 10 * (not is_deployed),
            self._service.agree: 20 * self._service.is_agreement_due,
            self._roll_back: 3,
            self._restart_member: 1,
            self._replace_member: 1,
            self._restart_client: 1,
            self._compact: 1,
            self._save_backup: 1,
            self._restore_backup: 1,
        }
        while True:
            (step,) = self._rng.choices(list(weights), list(weights.values()))
            with suppress(Impossible):
                return await step()

    # ------------------------------------------------------------------ developers

    def _publish(self, release: Release, more_changes: int) -> None:
        release.settled = self._oldest
        for _ in range(more_changes):
            release, name = changes.with_change(self._rng, release)
            self._note(name)
        is_agreed = self._last.program == self._service.model.agreed.program
        self._note("release" if is_agreed else "release before the agreement", release)
        self._releases.append(release)
        self._service.sources[release] = Source(release)

    async def _release(self) -> None:
        self._publish(changes.successor(self._last), self._rng.randint(1, 5))

    async def _leave_earlier_releases(self) -> None:
        """Ends the last deploy for good. Nobody orders a compaction: the members must do that by themselves."""
        await self._finish_deploy()
        for at in MEMBERS:
            await self._site.finish_compactions(self._service.nodes[at])
        self._oldest = self._last.number
        self._backup = None

    async def _release_other_default(self) -> None:
        release = changes.successor(self._last)
        changes.other_default(self._rng, release)
        await self._leave_earlier_releases()
        self._note("other default")
        self._publish(release, self._rng.randrange(3))

    async def _release_removal(self) -> None:
        service = self._service
        release = changes.successor(self._last)
        if len(release.prices) > 1 and self._rng.random() < 0.6:
            changes.remove_before_methods(release)
            await self._leave_earlier_releases()
            self._note("before methods removed")
        else:
            names = list(having_use(release.fields | release.records["Item"], Use.SET))
            name = pick(self._rng, [each for each in names if each in release.shared] or names)
            await self._leave_earlier_releases()
            if self._rng.random() < 0.2:
                changes.remove_command(release, name)
                self._note("command removed", name)
            else:
                await self._reset(name)
                changes.remove_field(release, name)
                self._note("field removed", name)
            service.retired.add(name)
        await self._check()
        for at in MEMBERS:
            await service.nodes[at].compact()
        self._last_removal = release.number
        service.model = replace(service.model, calls=())
        self._publish(release, self._rng.randrange(2))

    async def _reset(self, name: str) -> None:
        """Gives a field of the state, or of all items, the default that the cluster has recorded."""
        service = self._service
        recorded = service.model.recorded
        default = completed((recorded.fields | recorded.records["Item"])[name].default, recorded.records)
        if name in recorded.fields:
            if name in self._last.shared:
                await self._shared.move_field(0, name)
            if not is_same(service.model.state[name], default):
                await service.call(0, Call(self._last, f"set_{name}", {"value": default}))
            return
        if not is_same(completed(self._last.records["Item"][name].default, self._last.records), default):
            raise Impossible  # each new item would have another value than the recorded default
        for key in service.model.state["items"]:
            await service.call(0, Call(self._last, f"edit_{name}", {"key": key, "value": default}))

    # ------------------------------------------------------------------ operators

    async def _start_members(self, release: Release) -> None:
        async with asyncio.TaskGroup() as group:
            for at in MEMBERS:
                group.create_task(self._service.start(at, release))

    async def _stop(self, at: int) -> None:
        is_kill = self._rng.random() < self._kill_chance
        self._note("kill" if is_kill else "stop", at)
        await self._service.stop(at, is_kill=is_kill)

    async def _restart(self, why: str, at: int, release: Release, *, wipes: bool = False) -> None:
        """Restarts a node, while the others go on."""
        service = self._service
        await service.restart_failed()
        self._note(why, at, release)
        await self._stop(at)
        await self._traffic()
        if self._rng.random() < 0.1:
            await self._compact()
        if release is service.runs[at] and self._rng.random() < 0.5:
            await service.agree()
        if wipes:
            await service.retried(lambda: self._site.forget(at, service.nodes[service.members[0]]))
        # Otherwise the model can't tell whether a call comes before or after the node has published its program.
        is_quiet = service.model.is_ahead_of(release) or service.model.is_ahead_of(service.runs[at])
        async with service.under_load(is_quiet=is_quiet):
            await service.start(at, release)

    async def _update(self) -> None:
        runs = self._service.runs
        at = pick(self._rng, (at for at in MEMBERS if runs[at] is not self._last))
        await self._restart("update", at, self._rng.choice([self._last, *self._releases[runs[at].number + 1 :]]))

    async def _finish_deploy(self) -> None:
        for at in self._rng.sample(MEMBERS, 3):
            if self._service.runs[at] is not self._last:
                await self._restart("update", at, self._last)
        await self._service.agree()
        await self._check()
        await self._service.check_digests()

    async def _roll_back(self) -> None:
        """Rolls back one member, or all that run its release."""
        service = self._service
        first = self._rng.choice(MEMBERS)
        current = service.runs[first]
        release = pick(self._rng, self._releases[self._oldest : current.number][-2:])
        for at in [first] if self._rng.random() < 0.7 else [at for at in MEMBERS if service.runs[at] is current]:
            why = "rollback after the agreement" if service.model.is_ahead_of(release) else "rollback"
            await self._restart(why, at, release)
            await service.check(at)

    async def _restart_member(self) -> None:
        at = self._rng.choice(MEMBERS)
        await self._restart("restart", at, self._service.runs[at])

    async def _replace_member(self) -> None:
        """The new member runs the release of another one, because two members may agree while it is missing."""
        at, other = self._rng.sample(MEMBERS, 2)
        await self._restart("replacement", at, self._service.runs[other], wipes=True)

    async def _restart_client(self) -> None:
        """A release that removes something goes to the members first."""
        is_removing = any(self._service.runs[at].number < self._last_removal for at in MEMBERS)
        releases = self._releases[self._oldest : self._last_removal if is_removing else None]
        await self._restart("restart of the client", CLIENT, self._rng.choice(releases))

    async def _compact(self) -> None:
        at = self._rng.choice(self._service.members)
        self._note("compaction", at)
        async with self._service.under_load():
            await self._service.nodes[at].compact()

    async def _save_backup(self) -> None:
        service = self._service
        at = self._rng.choice(MEMBERS)
        self._note("backup", at)
        file = await service.retried(lambda: self._site.save_backup(service.nodes[at]))
        has_first_field = any(service.runs[at].records[name] for name in changes.EMPTY)
        oldest = max(service.model.agreed.number, service.runs[at].number if has_first_field else 0, self._oldest)
        self._backup = Backup(file, service.model, self._shared.contents.copy(), oldest)

    async def _restore_backup(self) -> None:
        if self._backup is None:
            raise Impossible
        service = self._service
        file, model, shared, oldest = self._backup
        release = self._rng.choice(self._releases[oldest:])
        self._note("restore", release)
        await asyncio.gather(*(service.stop(at, is_kill=True) for at in list(service.nodes)))
        await self._site.restore(file)
        service.model = model
        self._shared.contents = shared.copy()
        async with service.under_load(is_quiet=True):
            await self._start_members(release)
        await service.start(CLIENT, release)
