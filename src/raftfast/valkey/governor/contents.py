"""Compares the data of two servers by reading it. Neither server may take writes meanwhile."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any

from raftfast.valkey.resp.replies import ReplyError

from .connection import ServerConnection

_KEYS_PER_CALL = 200
_ANSWER_SECONDS = 60.0
_CLOCK_SECONDS = 1.0
"""Seconds by which a key may expire earlier on one server than on the other."""

_READS = {
    b"string": ("GET",),
    b"list": ("LRANGE", "0", "-1"),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", "0", "-1", "WITHSCORES"),
    b"hash": ("HGETALL",),
}

_LOCAL_TO_A_SERVER = {b"radix-tree-keys", b"radix-tree-nodes", b"entries-read", b"lag", b"seen-time", b"active-time"}
"""The fields of `XINFO STREAM` that differ between servers with the same writes."""


async def find_difference(one: ServerConnection, other: ServerConnection) -> str:
    """Returns the first thing in which two servers differ, or "" if keys, values, expiry times and functions are equal.

    Raises what `ServerConnection.ask` raises. The connections may have another database selected afterwards.
    """
    if await _functions(one) != await _functions(other):
        return "their functions"
    for database in sorted(await _databases(one) | await _databases(other)):
        for server in (one, other):
            await _call(server, "SELECT", str(database))
        async for key in _suspects(one, other):
            if await _is_equal(one, other, key):
                continue
            await asyncio.sleep(_CLOCK_SECONDS)
            if not await _is_equal(one, other, key):
                return f"the key {repr(key[:80])[1:]} of database {database}"
    return ""


async def _suspects(one: ServerConnection, other: ServerConnection) -> AsyncIterator[bytes]:
    """Yields the keys that may differ. Equal values can have different dumps, for example in the order of a set."""
    async for keys in _scan(one):
        questions = [(command, key) for key in keys for command in ("DUMP", "PEXPIRETIME")]
        first = await one.call(questions, _ANSWER_SECONDS)
        second = await other.call(questions, _ANSWER_SECONDS)
        for number, key in enumerate(keys):
            if first[2 * number : 2 * number + 2] != second[2 * number : 2 * number + 2]:
                yield key
    async for keys in _scan(other):
        if await _call(one, "EXISTS", *keys) != len(keys):
            for key in keys:
                yield key


async def _scan(server: ServerConnection) -> AsyncIterator[list[bytes]]:
    cursor = b"0"
    while True:
        cursor, keys = await _call(server, "SCAN", cursor, "COUNT", str(_KEYS_PER_CALL))
        if keys:
            yield keys
        if cursor == b"0":
            return


async def _is_equal(one: ServerConnection, other: ServerConnection, key: bytes) -> bool:
    return await _read(one, key) == await _read(other, key)


async def _read(server: ServerConnection, key: bytes) -> object:
    """Returns the type, expiry time and value of a key, in a form that does not depend on how the server stores it."""
    kind = await _call(server, "TYPE", key)
    if kind == b"stream":
        value = _stream(await _call(server, "XINFO", "STREAM", key, "FULL", "COUNT", "0"))
    else:
        command, *arguments = _READS.get(kind, ("DUMP",))
        value = await _call(server, command, key, *arguments)
    if kind == b"set":
        value = set(value)
    elif kind == b"hash":
        fields = _fields(value)
        value = fields, await _expiry_times(server, key, sorted(fields))
    return kind, await _call(server, "PEXPIRETIME", key), value


async def _expiry_times(server: ServerConnection, key: bytes, fields: Sequence[bytes]) -> object:
    """Returns when the fields of a hash expire, or None if none does."""
    try:
        times = fields and await _call(server, "HPEXPIRETIME", key, "FIELDS", str(len(fields)), *fields)
    except ReplyError as error:
        if "unknown command" not in str(error):
            raise
        return None
    return times if any(each != -1 for each in times) else None


def _stream(answer: list[Any]) -> Any:
    """Returns the fields of a stream, a consumer group or a consumer that must be equal on all servers."""
    return {
        name: [_stream(each) for each in value] if name in (b"groups", b"consumers") else value
        for name, value in _fields(answer).items()
        if name not in _LOCAL_TO_A_SERVER
    }


async def _functions(server: ServerConnection) -> set[bytes]:
    return {_fields(library)[b"library_code"] for library in await _call(server, "FUNCTION", "LIST", "WITHCODE")}


async def _databases(server: ServerConnection) -> set[int]:
    return set(map(int, re.findall(rb"^db(\d+):", await _call(server, "INFO", "keyspace"), re.MULTILINE)))


def _fields(answer: list[Any]) -> dict[bytes, Any]:
    return dict(zip(answer[::2], answer[1::2], strict=True))


async def _call(server: ServerConnection, *words: str | bytes) -> Any:
    (answer,) = await server.call([words], _ANSWER_SECONDS)
    return answer
