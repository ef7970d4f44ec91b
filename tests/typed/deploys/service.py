"""Runs the nodes of a history, calls them, and compares all that they do with the model."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import NamedTuple, TypeVar

from node_cluster import PATIENCE
from raftfast import Node
from raftfast.errors import (
    Dropped,
    InvariantViolation,
    NotLinearizable,
    RaftError,
    Rejected,
    SnapshotError,
    StorageError,
)

from .model import Call, Model
from .schema import KEYS, Record, Release
from .sites import CLIENT, MEMBERS, Site
from .source import Source

_T = TypeVar("_T")


class Answer(NamedTuple):
    call: Call
    result: int | Rejected


class Service:
    """The nodes, with the releases that they run, and the model of their `State`."""

    def __init__(self, rng: Random, site: Site, first: Release, note: Callable[..., None]) -> None:
        self._rng = rng
        self._site = site
        self._note = note
        self.model = Model.of(first)
        self.sources = {first: Source(first)}
        self._local_sources: dict[tuple[Release, int], Source] = {}
        """The modules of the releases that have a zone, by that zone."""
        self._zones = dict.fromkeys((*MEMBERS, CLIENT), 0)
        self._starts = itertools.count() if rng.random() < 0.3 else None
        """Gives each start another zone, as a clock would. Without it, a node's zone is its number."""
        self.nodes: dict[int, Node] = {}
        self.runs = dict.fromkeys((*MEMBERS, CLIENT), first)
        """The release with which each node has last started."""
        self.retired: set[str] = set()
        """The fields that callers no longer write."""
        self._programs: dict[Release, str] = {}
        """The name of the program of each release that has started."""

    @property
    def members(self) -> list[int]:
        """The members that are up."""
        return [at for at in MEMBERS if at in self.nodes]

    def source_of(self, at: int, release: Release) -> Source:
        """Returns the module of a release, with the defaults that it has on this node."""
        if not release.has_zone:
            return self.sources[release]
        key = (release, self._zones[at])
        if key not in self._local_sources:
            self._local_sources[key] = Source(*key)
        return self._local_sources[key]

    async def retried(self, call: Callable[[], Awaitable[_T]]) -> _T:
        """Repeats a call that an election has left without effect."""
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(Dropped, NotLinearizable):
                    return await call()
                await self._site.rest()

    # ------------------------------------------------------------------ starts and stops

    async def start(self, at: int, release: Release) -> None:
        """Starts a node. If the manual lets it refuse this release, and it does, starts a later one."""
        self._zones[at] = next(self._starts) if self._starts else at
        try:
            node = await self._site.start(at, self.source_of(at, release).module.Shop())
        except RaftError as error:
            self._check_stop(at, release, error)
            await self.start(at, self._fallback(release))
        else:
            self.nodes[at] = node
            self.runs[at] = release
            self._programs[release] = node._machine.programs().own

    def _fallback(self, refused: Release) -> Release:
        return list(self.sources)[max(refused.number + 1, self.model.agreed.number)]

    def _check_stop(self, at: int, release: Release, error: BaseException) -> None:
        self._note("old client stops" if at == CLIENT else "old member stops", at, release, repr(error))
        is_refusal = isinstance(error, InvariantViolation | SnapshotError | StorageError)
        may_stop = self.model.may_stop(release) or (at != CLIENT and self.model.stores_less(release))
        if not (is_refusal and (may_stop or self._lacks_first_field(release, error))):
            raise AssertionError(f"node {at} can't run {release}: {error!r}") from error

    def _lacks_first_field(self, release: Release, error: BaseException) -> bool:
        """Returns whether a snapshot was refused for the first field of a record, which is a documented limit."""
        agreed = self.model.agreed.records
        empty = [release.name_of(name) for name, fields in release.records.items() if not (fields and agreed[name])]
        return "start the program that wrote it" in str(error) and any(f"has {name}." in str(error) for name in empty)

    async def stop(self, at: int, *, is_kill: bool) -> None:
        node = self.nodes.pop(at)
        await (node.abort() if is_kill else node.close())

    async def close(self) -> None:
        await asyncio.gather(*(self.stop(at, is_kill=True) for at in list(self.nodes)))
        for source in (*self.sources.values(), *self._local_sources.values()):
            source.close()

    async def is_current(self, at: int) -> bool:
        """Waits until a node has applied all that is committed. Returns False if it has failed."""
        node = self.nodes[at]
        try:
            await self.retried(node.barrier)
        except RaftError:
            if node.failure is None:
                raise
        return node.failure is None

    # ------------------------------------------------------------------ calls

    def _draw_call(self, release: Release) -> Call:
        rng = self._rng
        verbs = [verb for verb in release.commands if verb.partition("_")[2] not in self.retired]
        verbs = [verb for verb in verbs if release.backfills.get(verb.removeprefix("backfill_")) not in self.retired]
        verb = rng.choice(verbs + 4 * ["put", "book"])
        given = release.draw_fields(rng, release.commands[verb], rng.choice([0, 0.3, 0.8]))
        if "key" in given:
            given["key"] = rng.choice(KEYS)
        if "item" in given:
            fields = given["item"].fields
            given["item"] = Record("Item", {name: fields[name] for name in fields if name not in self.retired})
        return Call(release, verb, given)

    async def _send(self, at: int, call: Call) -> Answer:
        self._note("call", at, *call)
        release = call.caller
        objects = {name: self.source_of(at, release).object_of(each) for name, each in call.given.items()}
        args = [each for name, each in objects.items() if name not in release.arguments]
        kwargs = {release.name_of(name): each for name, each in objects.items() if name in release.arguments}
        command = getattr(self.nodes[at].state, call.verb)
        try:
            return Answer(call, await self.retried(lambda: command(*args, **kwargs)))
        except Rejected as error:
            self._note("rejected call", error)
            return Answer(call, error)

    def _after(self, model: Model, answer: Answer) -> Model | None:
        """Returns the model after a call, or None if it rules out the answer."""
        call, result = answer
        is_known = all(call.is_known_to(each) for each in {model.agreed, *(self.runs[at] for at in MEMBERS)})
        if isinstance(result, Rejected):
            is_whole_command = str(result).startswith(f"{call.verb} can't")
            is_excused = is_whole_command and any(model.may_reject(call.caller, self.runs[at]) for at in MEMBERS)
            return None if is_known and not is_excused else model
        if not is_known:
            return None
        model = model.after_call(call)
        return model if result == model.state["total"] else None

    async def call(self, at: int, call: Call | None = None) -> None:
        """Makes a call, by default a drawn one, and checks its answer."""
        if await self.is_current(at):
            answer = await self._send(at, call or self._draw_call(self.runs[at]))
            model = self._after(self.model, answer)
            assert model, f"the model rules out {answer}; its total was {self.model.state['total']}"
            self.model = model

    @asynccontextmanager
    async def under_load(self, *, agrees: bool = False, is_quiet: bool = False) -> AsyncIterator[None]:
        """Makes calls while the block runs, and follows an agreement that may come between any two of them."""
        answers: list[Answer] = []

        async def keep_calling(callers: list[int]) -> None:
            for at in callers:
                if await self.is_current(at):
                    answers.append(await self._send(at, self._draw_call(self.runs[at])))

        count = 0 if is_quiet else self._rng.choice([0, 1, 3])
        async with asyncio.TaskGroup() as group:
            group.create_task(keep_calling([self._rng.choice(self.members) for _ in range(count)]))
            yield
        recorders = await self._wait_for_agreement() if agrees or not self._site.is_held else []
        before: Model | None = self.model
        after = [self.model.after_agreement(each) for each in recorders]
        for answer in answers:
            before = before and self._after(before, answer)
            after = [model for each in after if (model := self._after(each, answer))]
            after += [before.after_agreement(each) for each in recorders if before]
        models = after if recorders else [before]
        assert any(models), f"the model rules out {answers}; its total was {self.model.state['total']}"
        at = self.members[0]
        await self.is_current(at)
        self.model = next((each for each in models[1:] if not any(self._differences(at, each))), models[0])

    # ------------------------------------------------------------------ agreements

    @property
    def is_agreement_due(self) -> bool:
        first, second, third = (self.runs[at].program for at in MEMBERS)
        return first == second == third != self.model.agreed.program

    async def _wait_for_agreement(self) -> list[Release]:
        """Returns the releases that the cluster may have recorded, or none if no agreement was due."""
        if not self.is_agreement_due:
            return []
        releases = list(dict.fromkeys(self.runs[at] for at in MEMBERS))
        self._note("agreement" if releases[0].number > self.model.agreed.number else "agreement on an older release")
        if self.model.agreed.number < self.runs[CLIENT].number < releases[0].number:
            self._note("agreement skips the client's release")
        async with asyncio.timeout(PATIENCE):
            while not self._has_agreed(self.members[0], releases[0]):
                await self._site.rest()
        return releases

    def _has_agreed(self, at: int, release: Release) -> bool:
        agreed = self.nodes[at]._machine.programs().agreed
        return any(name == agreed and each.program == release.program for each, name in self._programs.items())

    async def agree(self) -> None:
        """Does what `raftfast agree` does, if `raftfast status` shows one new program on all members."""
        if self.is_agreement_due and len({self._programs[self.runs[at]] for at in MEMBERS}) == 1:
            node = self.nodes[self._rng.choice(self.members)]
            async with self.under_load(agrees=True):
                await self.retried(node._machine.confirm_program)

    # ------------------------------------------------------------------ checks

    def _differences(self, at: int, model: Model) -> Iterator[str]:
        release = self.runs[at]
        for name, wanted in model.state.items():
            if name in release.fields:
                yield from self.source_of(at, release).differences(getattr(self.nodes[at].state, name), wanted, name)

    async def restart_failed(self) -> None:
        """Starts a later release on each node that has rightly stopped."""
        for at in sorted(self.nodes):
            while not await self.is_current(at):
                release = self.runs[at]
                self._check_stop(at, release, self.nodes[at].failure)
                await self.stop(at, is_kill=True)
                async with self.under_load():
                    await self.start(at, self._fallback(release))

    async def check(self, at: int) -> None:
        """Compares a node with the model."""
        if await self.is_current(at):
            who = f"node {at} with {self.runs[at]}, in a cluster that has agreed on {self.model.agreed}"
            assert self._has_agreed(at, self.model.agreed), f"{who}, has another agreed program"
            assert not self.model.must_stop(self.runs[at]), f"{who}, has not stopped"
            assert at == CLIENT or not self.model.stores_less(self.runs[at]), f"{who}, would lose values"
            differences = list(self._differences(at, self.model))
            assert not differences, f"{who}: {differences[0]}"

    async def check_digests(self) -> None:
        """Compares what the model does not know, such as `model_fields_set`. All members must run one release."""
        async with asyncio.timeout(PATIENCE):
            while len({self.nodes[at].status().last_applied for at in MEMBERS}) > 1:
                await self._site.rest()
        digests = {self.nodes[at].state_digest() for at in MEMBERS}
        assert len(digests) == 1, f"the members differ: {[each[-1500:] for each in digests]}"
