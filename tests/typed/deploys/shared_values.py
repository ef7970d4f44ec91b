"""Writes to the shared dicts, the set and the queue of a history, and checks what each release reads there."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

import pytest

from .changes import is_tagged
from .schema import KEYS, Record, Release, Value, completed, is_same
from .service import Service


class Written(NamedTuple):
    value: Value
    writer: Release

    def is_known_to(self, release: Release, name: str) -> bool:
        is_held = release.holds(self.value, release.shared[name].type, self.writer.records)
        return is_held and not _has_unknown_key(self.value, release)


def _has_unknown_key(value: Value, reader: Release) -> bool:
    """A `TypedDict` refuses a field that it lacks even at its default, because a key may end with that mark too."""
    if isinstance(value, Record):
        if reader.libraries[value.kind] == "TypedDict" and value.fields.keys() - reader.records[value.kind].keys():
            return True
        value = value.fields
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else ()
    return any(_has_unknown_key(each, reader) for each in items)


@dataclass
class Contents:
    dicts: dict[tuple[str, str], Written] = field(default_factory=dict)
    """By the name of the dict and the key."""
    appended: tuple[Written, ...] = ()
    """What was put into the queue, and added to the set."""

    def copy(self) -> Contents:
        return Contents(dict(self.dicts), self.appended)


class SharedValues:
    def __init__(self, rng: Random, service: Service, note: Callable[..., None]) -> None:
        self._rng = rng
        self._service = service
        self._note = note
        self.contents = Contents()

    def _open(self, at: int, container: str, name: str = "docs") -> Any:
        service = self._service
        return getattr(service.nodes[at], container)(name, service.source_of(at, service.runs[at]).module.SHARED[name])

    async def write(self, at: int) -> None:
        service = self._service
        if not await service.is_current(at):
            return
        release = service.runs[at]
        value = release.draw(self._rng, release.shared["docs"].type, self._rng.choice([0, 0.7]))
        written = Written(completed(value, release.records), release)
        item = service.source_of(at, release).object_of(value)
        key = self._rng.choice([*KEYS[:2], None])
        self._note("shared write", at, release, key, value)
        if key:
            await service.retried(lambda: self._open(at, "dict").set(key, item))
            self.contents.dicts["docs", key] = written
        else:
            await service.retried(lambda: self._open(at, "queue").put(item))
            if not self._may_miss(written):
                await service.retried(lambda: self._open(at, "set").add(item))
            self.contents.appended += (written,)

    def _may_miss(self, new: Written) -> bool:
        """Returns whether the limit in the docstring of `SharedSet` applies: a plain type misses a union's values."""
        docs = new.writer.shared["docs"]
        has_records = new.writer.names_in([docs]) & new.writer.records.keys()
        is_plain = not (has_records or any(map(is_tagged, new.writer.types_in([docs]))))
        later = (each for each in self.contents.appended if each.writer.number > new.writer.number)
        return is_plain and any(is_same(each.value, new.value) for each in later)

    async def move_field(self, at: int, name: str) -> None:
        """Copies a field of the state to the shared dict of that name."""
        service = self._service
        self._note("field moved to a shared dict", name)
        await service.retried(lambda: self._open(at, "dict", name).set("", getattr(service.nodes[at].state, name)))
        self.contents.dicts[name, ""] = Written(service.model.state[name], service.runs[at])

    def check_dicts(self, at: int) -> None:
        release = self._service.runs[at]
        for (name, key), written in self.contents.dicts.items():
            if name not in release.shared:
                continue
            shared = self._open(at, "dict", name)
            if written.is_known_to(release, name):
                self._compare(at, shared[key], written.value, f"{name}[{key!r}]")
            else:
                with pytest.raises(TypeError):
                    self._note("wrong read", at, release, key, shared[key])

    def check_set_and_queue(self, at: int) -> None:
        """The node must run the last release."""
        release = self._service.runs[at]
        values = [completed(each.value, release.records) for each in self.contents.appended]
        self._compare(at, list(self._open(at, "queue")), values, "queue")
        members = self._open(at, "set")
        self._compare(at, list(members), list({repr(each): each for each in values}.values()), "set")
        for value in values:
            assert self._service.source_of(at, release).object_of(value) in members, f"the set lacks {value}"

    def _compare(self, at: int, found: object, value: Value, path: str) -> None:
        release = self._service.runs[at]
        source = self._service.source_of(at, release)
        differences = list(source.differences(found, completed(value, release.records), path))
        assert not differences, f"{release} misreads a shared value: {differences[0]}"
