"""The note that a member leaves in its folder, so that other processes of the machine find it without `peers`."""

import asyncio
import json
import os
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from raftfast.core.member import FeedClient
from raftfast.runtime.background import repeat
from raftfast.runtime.engine import Engine
from raftfast.runtime.storage.folder import NOTE_NAME

_POLL_SECONDS = 0.2

_LOOPBACK = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}
"""The addresses that reach a process of this machine that listens on all addresses."""


class Note(NamedTuple):
    """A note outlives its member, and another node may get the port. So a reader must compare the id."""

    node_id: str
    host: str
    port: int
    program: str


def read_note(directory: str) -> Note | None:
    """Returns the note in a folder, or None if it has no valid one. Blocks."""
    try:
        with open(os.path.join(directory, NOTE_NAME), encoding="utf-8") as file:
            node_id, host, port, program, *_ = json.load(file)
        return Note(str(node_id), str(host), int(port), str(program))
    except OSError, TypeError, ValueError:
        return None


async def leave_note(engine: Engine, directory: str, host: str, port: int, program: str) -> None:
    """Writes the note of a member, unless it is there. If that fails, others still find the member by its address."""
    note = Note(engine.member.node_id, _LOOPBACK.get(host, host), port, program)
    path = os.path.join(directory, NOTE_NAME)

    def write() -> None:
        # Workers that find a note trust the lock, so a folder that was removed gets its lock first.
        if read_note(directory) == note or not engine.driver.storage.is_in_place:
            return
        with suppress(OSError):
            with open(f"{path}.new", "w", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
                json.dump(note, file)
            os.replace(file.name, path)

    await asyncio.wrap_future(engine.workers["disk"].submit(write))


async def prefer_member(engine: Engine, client: FeedClient, directory: str) -> Note | None:
    """Makes a client prefer the member of a folder. Returns that member's note, if there is one."""
    note = await asyncio.wrap_future(engine.workers["disk"].submit(read_note, directory))
    if note is not None:
        client.upstreams.set_home(note.node_id, (note.host, note.port))
        engine.schedule()
    return note


async def keep_following(engine: Engine, client: FeedClient, directory: str) -> None:
    """Lets a client follow the member of a folder, which may have another port after each start."""

    async def read_again() -> None:
        await prefer_member(engine, client, directory)

    await read_again()
    await repeat("read the note in the data directory", read_again, _POLL_SECONDS)
