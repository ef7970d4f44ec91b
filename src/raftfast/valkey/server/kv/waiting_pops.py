"""Blocking commands, which wait for data: BLPOP, BRPOP, BLMOVE, BRPOPLPUSH, BZPOPMIN, BZPOPMAX and XREAD.

A waiting client is in the queue of each of its keys. These queues exist only on this member and need no log entries.

XREAD changes nothing, so it is served while the log entry that brings its data is applied. A pop changes the state, so
it is proposed like any other write when a key has an element for the client. Clients of two members may try to pop the
same element. The later pop in the log then finds nothing, and its client keeps its place in the queue.
"""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, suppress

from raftfast.errors import ClusterReset
from raftfast.node.internals import entry_index, read_index
from raftfast.valkey.resp.replies import NO_LIST, ReplyError, Value
from raftfast.valkey.resp.table import Row
from raftfast.valkey.server.command import Client
from raftfast.valkey.server.request_parser import Reply
from raftfast.valkey.store import KeyValueStore

from .key_commands import propose_and_wait, read_now, read_or_propose

_NOTHING = (NO_LIST, b"$-1\r\n", b"*-1\r\n", b"_\r\n")
_EMPTY = KeyValueStore()
_TYPES = {"list": b"list", "sorted-set": b"zset"}
"""The type of the keys that the commands of each group pop from."""


class _Wakeup:
    """Wakes a client's task when a key changes. It may be called from any thread.

    Further calls do nothing until the task has checked its keys.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()
        self._is_set = False

    def __call__(self) -> None:
        if not self._is_set:
            self._is_set = True
            self._loop.call_soon_threadsafe(self._event.set)

    def clear(self) -> None:
        """Must be called before the task checks its keys. Raises ClusterReset if the node was reset in the meantime."""
        self._is_set = False
        self._event.clear()
        if self._client.node_id != self._client.node.node_id:
            raise ClusterReset("cluster reset")

    async def wait(self, deadline: float | None) -> bool:
        """Waits for a change. Returns False if the deadline has passed or the client has closed its side."""
        if self._client.has_ended:  # during a pop that found nothing
            return False
        self._client.waits = True
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._event.wait()
        self._client.waits = False
        return self._event.is_set()


class _Reader(_Wakeup):
    """Reads for a client at the end of each log entry that changes one of its keys, until there is data.

    The leader confirms the log index at which the command counts. `$` stands for the last id at that index. This member
    may apply entries up to that index, and later ones, before the confirmation arrives. It must return the later ones
    only. So it begins to read when the command arrives, and `confirm` drops an answer that is too old.

    If a client repeats its command, `$` stands for the last id that this member has when the command arrives. Otherwise
    the client would never get entries that were added since its previous command, but not applied here yet.
    """

    def __init__(self, client: Client, line: list[bytes]) -> None:
        super().__init__(client)
        self._given = line
        self._line = client.store.settled(line)[0]
        """The command with the last id in place of each `$`."""
        self._lines = [(0, self._line)]
        """The same after each log index that has changed the last ids. Empty once the index is confirmed."""
        self.answer: Value = NO_LIST
        self._answered_at = 0

    def __call__(self) -> None:
        self._client.store.readers[self._check_streams] = None

    def _check_streams(self, number: int) -> None:
        store = self._client.store
        index = entry_index(self._client.node) if number else 0  # the leader confirms a log index, not a number
        if self.answer is NO_LIST:
            self.answer = store.arrived(self._line)
            self._answered_at = index
            super().__call__()
        if self._lines:
            self._lines.append((index, store.settled(self._given)[0]))

    def confirm(self, index: int) -> list[bytes]:
        """Lets the command count from `index` on, and returns it with the last ids of that index."""
        if self._answered_at <= index:
            self.answer = NO_LIST
        self._line = [line for at, line in self._lines if at <= index][-1]
        self._lines.clear()
        return self._line


@contextmanager
def _queued(client: Client, kind: bytes, keys: list[bytes], wakeup: _Wakeup) -> Iterator[None]:
    """Keeps the client in the queues of its keys until the context ends."""
    client.store.line_up(kind, keys, wakeup)
    try:
        yield
    finally:
        client.waits = False
        client.store.leave(kind, keys, wakeup)


def _deadline(seconds: float) -> float | None:
    return asyncio.get_running_loop().time() + seconds if seconds else None


def run_blocking(client: Client, row: Row, line: list[bytes]) -> Coroutine[object, object, Reply]:
    """Returns a coroutine that runs a blocking command and returns its reply. Raises ReplyError."""
    if row.writes:
        return _pop(client, row, line)
    return _read(client, row, line, client.store.settled(line)[1])


async def _pop(client: Client, row: Row, line: list[bytes]) -> Reply:
    refusal = _EMPTY.read(line)  # an empty store only finds errors in the command itself
    if isinstance(refusal, ReplyError):
        raise refusal
    keys = row.keys_of(line)
    if row.keys[1] > 0:
        keys = keys[:1]  # the second key is the destination of the element
    store = client.store
    kind = _TYPES[row.group]
    deadline = _deadline(float(line[-1]))
    wakeup = _Wakeup(client)
    with _queued(client, kind, keys, wakeup):
        # a key of another type is an error only at the start; later it is ignored
        due = any(store.type_of(key) not in (b"none", kind) for key in keys)
        while True:
            wakeup.clear()
            first = 0 if due else next((place for place, key in enumerate(keys) if store.is_next(key, wakeup)), None)
            if first is not None:
                due = False
                reply = await propose_and_wait(client, [line[0], *line[1 + first :]])
                if reply not in _NOTHING:
                    return reply
            elif not await wakeup.wait(deadline):
                return NO_LIST


async def _read(client: Client, row: Row, line: list[bytes], wait: int | None) -> Reply:
    """Runs XREAD, which waits for `wait` milliseconds at most; 0 means forever, None not at all."""
    if wait is None:
        return await read_or_propose(client, line)
    deadline = _deadline(wait / 1000)
    reader = _Reader(client, line)
    with _queued(client, b"stream", row.keys_of(line), reader):
        index = await read_index(client.node)
        now = reader.confirm(0 if line == client.last_xread else index)
        client.last_xread = line if b"$" in line else []
        if reader.answer is NO_LIST and (reply := await read_now(client, now)) not in _NOTHING:
            return reply
        while reader.answer is NO_LIST:
            reader.clear()
            if not await reader.wait(deadline):
                break
        return reader.answer
