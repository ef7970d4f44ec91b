"""The mode "auto": a client becomes the member once it can lock its folder.

The member leaves a note in the folder. From it, the other processes learn where the member listens, and which program
it runs.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import NamedTuple, TypeVar

from raftfast.core.member import FeedClient
from raftfast.records import Address
from raftfast.runtime.engine import Engine
from raftfast.runtime.opening import Loading, give_up, load_folder, restore_member
from raftfast.runtime.storage import FolderInUse, Storage, refuse_if_in_use
from raftfast.typed.router import Router

__all__ = ["Takeover"]

_NOTE_NAME = "raftfast.member"

_POLL_SECONDS = 0.1

_ABANDONED_TIMEOUTS = 10
"""Node timeouts after which no worker with a newer program is expected any more."""

_LOOPBACK = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}
"""The addresses that reach a process of this machine that listens on all addresses."""

_T = TypeVar("_T")


class _Note(NamedTuple):
    node_id: str
    host: str
    port: int
    program: str


class Takeover:
    """Watches the folder of a client, and turns the client into the folder's member."""

    def __init__(
        self, engine: Engine, client: FeedClient, directory: str, address: Address, rng: random.Random
    ) -> None:
        self._engine = engine
        self._client: FeedClient | None = client
        self._program = client.program
        self._directory = directory
        self._note_path = os.path.join(directory, _NOTE_NAME)
        self._address = address
        self._rng = rng
        self.settled = asyncio.Event()
        """Set once the folder was found in use, or the member runs."""
        self._has_seen_own_program = False
        self._free_since = math.inf
        self._locked: list[Storage] = []
        """The folder, from its lock until the member runs."""

    def descriptors(self) -> list[int]:
        """Returns what a child must give up if it is forked in the middle of the take-over."""
        return [fd for storage in self._locked for fd in storage.descriptors()]

    async def run(self) -> None:
        """Returns when this process is the member. Raises StorageError if it can't use the folder."""
        while self._client is not None and not await self._try(self._client):
            self.settled.set()
            await asyncio.sleep(_POLL_SECONDS * (0.5 + self._rng.random()))
        self._client = None

    async def leave_note(self, host: str, port: int) -> None:
        """Tells the other processes about this member. Without the note, they still find members by `peers`."""
        note = _Note(self._engine.member.node_id, _LOOPBACK.get(host, host), port, self._program)

        def write() -> None:
            with suppress(OSError):
                with open(f"{self._note_path}.new", "w", encoding="utf-8") as file:
                    json.dump(note, file)
                os.replace(file.name, self._note_path)

        await asyncio.wrap_future(self._submit(write))

    def _read_note(self) -> _Note | None:
        try:
            with open(self._note_path, encoding="utf-8") as file:
                node_id, host, port, program, *_ = json.load(file)
            return _Note(str(node_id), str(host), int(port), str(program))
        except (OSError, TypeError, ValueError):
            return None

    def _is_outdated(self, note: _Note) -> bool:
        """Returns whether a process with another program has had the folder after one with this program."""
        self._has_seen_own_program |= note.program == self._program
        return self._has_seen_own_program and note.program != self._program

    async def _is_abandoned(self, client: FeedClient) -> bool:
        """Returns whether the cluster still agrees on this program, and the folder has been free for a while.

        The other program was withdrawn then, and only this one can bring the member back.
        """
        machine = client.state_machine
        if not (isinstance(machine, Router) and machine.runs_agreed_program):
            return False
        try:
            await asyncio.wrap_future(self._submit(lambda: refuse_if_in_use(self._directory)))
        except FolderInUse:
            self._free_since = math.inf
        now = self._engine.clock()
        self._free_since = min(self._free_since, now)
        return now - self._free_since > _ABANDONED_TIMEOUTS * client.config.node_timeout

    def _submit(self, work: Callable[[], _T]) -> Future[_T]:
        return self._engine.workers["disk"].submit(work)

    async def _try(self, client: FeedClient) -> bool:
        """Takes over the folder if it is free. The client goes on while the folder is read."""
        note = await asyncio.wrap_future(self._submit(self._read_note))
        if note is not None:
            client.set_home(note.node_id, (note.host, note.port))
            self._engine.schedule()
            if self._is_outdated(note) and not await self._is_abandoned(client):
                return False
        loading = self._submit(lambda: load_folder(self._directory, self._address, self._locked.append))
        try:
            await self._become_member(client, await asyncio.wrap_future(loading))
        except FolderInUse:
            return False
        except BaseException:
            self._submit(lambda: give_up(loading))  # queued behind `loading`, which may still run
            raise
        finally:
            self._locked.clear()
        return True

    async def _become_member(self, client: FeedClient, loading: Loading) -> None:
        engine = self._engine
        await engine.stop_client()
        now = engine.clock()
        restoring = self._submit(
            lambda: restore_member(loading, client.state_machine, client.config, self._rng, client.names, now, client)
        )
        opened = await asyncio.wrap_future(restoring)
        client.refuse_if_closed()
        engine.take_over(opened)
