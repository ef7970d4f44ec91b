"""The connection of a member to its server, and what the server says of itself."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from ssl import SSLContext, SSLError

from raftfast.valkey.resp.replies import ReplyError, encode_reply

from .orders import Order
from .reports import MAX_LAG, ServerInfo

_ANSWER_SECONDS = 1.0
_HEARD_SECONDS = 1
"""Maximum age of the last message from a replica's primary, in whole seconds. The primary sends one each second."""

_QUESTIONS: tuple[Order, ...] = (
    ("INFO", "server"),
    ("INFO", "replication"),
    ("INFO", "persistence"),
    ("INFO", "keyspace"),
    ("CONFIG", "GET", "min-replicas-*"),
    ("CONFIG", "GET", "repl-ping-replica-period"),
    ("CONFIG", "GET", "repl-backlog-ttl"),
    ("CONFIG", "GET", "replica-priority"),
    ("CONFIG", "GET", "masteruser"),
    ("CONFIG", "GET", "*appendfsync*"),
    ("CONFIG", "GET", "save"),
    ("CONFIG", "GET", "stop-writes-on-bgsave-error"),
)

Answer = bytes | int | list["Answer"] | ReplyError | None


class ServerConnection:
    """Asks one server and gives it orders. Connects again after each failure."""

    def __init__(self, address: str, password: str = "", tls: SSLContext | None = None, user: str = "") -> None:
        self._host, _, self._port = address.rpartition(":")
        self._user = user
        self._password = password
        self._tls = tls
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def to(self, address: str) -> ServerConnection:
        """Returns a connection to another server, with the same user, password and TLS settings."""
        return ServerConnection(address, self._password, self._tls, self._user)

    async def ask(self) -> ServerInfo:
        """Returns what the server says of itself.

        Raises:
            OSError: the server can't be reached or does not answer in time.
            ReplyError: it refuses to answer, for example because of a wrong password.
        """
        answers = await self.call(_QUESTIONS)
        try:
            return parse_info([each for each in answers if isinstance(each, bytes)], _settings(answers))
        except LookupError, ValueError:
            raise ReplyError("its INFO is not that of a Valkey or Redis server") from None

    async def call(self, orders: Sequence[Sequence[str | bytes]], seconds: float = _ANSWER_SECONDS) -> list[Answer]:
        """Sends commands together, and returns the answers if they come in `seconds`. Raises what `ask` raises."""
        try:
            async with asyncio.timeout(seconds):
                answers = await self._call(orders)
        except BaseException as error:
            self.close()  # a later answer would be taken for that of another command
            is_invalid = isinstance(error, ValueError | asyncio.IncompleteReadError | asyncio.LimitOverrunError)
            if is_invalid and not isinstance(error, SSLError):  # some of those are a ValueError too
                raise ConnectionResetError("the answer is not complete or not valid") from error
            raise
        for answer in answers:
            if isinstance(answer, ReplyError):
                raise answer
        return answers

    async def _call(self, orders: Sequence[Sequence[str | bytes]]) -> list[Answer]:
        if self._streams is None:
            self._streams = await asyncio.open_connection(self._host, int(self._port), ssl=self._tls)
            if self._user or self._password:
                login = (self._user, self._password) if self._user else (self._password,)
                (answer,) = await self._call([("AUTH", *login)])
                if isinstance(answer, ReplyError) and str(answer).startswith("WRONGPASS"):
                    self.close()  # the next call tries again
                    return [answer]
        reader, writer = self._streams
        writer.write(b"".join(encode_reply(list(order)) for order in orders))
        return [await _read(reader) for _ in orders]

    def close(self) -> None:
        """Closes the connection. The next call opens another one."""
        if self._streams is not None:
            with suppress(OSError, RuntimeError):
                self._streams[1].transport.abort()
            self._streams = None


async def _read(reader: asyncio.StreamReader) -> Answer:
    """Reads an answer in RESP2. Raises ValueError if it is not valid."""
    line = await reader.readuntil(b"\r\n")
    kind = line[:1]
    rest = line[1:-2]
    if kind == b"-":
        return ReplyError(rest.decode("utf-8", "replace"))
    if kind == b"+":
        return rest
    number = int(rest)
    if kind == b":":
        return number
    if kind == b"$":
        return None if number < 0 else (await reader.readexactly(number + 2))[:-2]
    if kind == b"*":
        return [await _read(reader) for _ in range(number)]
    raise ValueError("not a valid answer")


def _settings(answers: Sequence[Answer]) -> dict[str, str]:
    words = [word.decode() for answer in answers if isinstance(answer, list) for word in answer if type(word) is bytes]
    return dict(zip(words[::2], words[1::2], strict=True))


def parse_info(infos: Sequence[bytes], settings: dict[str, str]) -> ServerInfo:
    """Returns what the sections `server`, `replication`, `persistence` and `keyspace` of INFO say."""
    lines = b"".join(infos).decode("utf-8", "replace").splitlines()
    info = dict(line.split(":", 1) for line in lines if ":" in line)
    is_replica = info.get("role") == "slave"
    replicas = [_pairs(text) for name, text in info.items() if name.startswith("slave") and text.startswith("ip=")]
    written = int(info.get("master_repl_offset", 0))
    fork = int(info.get("second_repl_offset", -1)) - 1
    needs_snapshots = bool(settings.get("save")) and settings.get("stop-writes-on-bgsave-error") == "yes"
    has_log = info.get("aof_enabled") == "1"
    is_synced = settings.get("appendfsync") == "always" and settings.get("no-appendfsync-on-rewrite") == "no"
    return ServerInfo(
        run_id=info["run_id"],
        follows=f"{info['master_host']}:{info['master_port']}" if is_replica else "",
        is_linked=info.get("master_link_status") == "up" and int(info["master_last_io_seconds_ago"]) <= _HEARD_SECONDS,
        history=info["master_replid"],
        offset=min(written, int(info.get("slave_repl_offset", written))),  # a replica without a copy reports 0 and 1
        keys=sum(int(_pairs(text)["keys"]) for name, text in info.items() if text.startswith("keys=")),
        replicas=sum(each["state"] == "online" and int(each["lag"]) <= MAX_LAG for each in replicas),
        settings=settings,
        parent=info["master_replid2"] if fork >= 0 else "",
        fork=max(fork, 0),
        is_loading="1" in (info.get("loading"), info.get("async_loading")),
        is_syncing=info.get("master_sync_in_progress") == "1",
        cannot_save=(needs_snapshots and info.get("rdb_last_bgsave_status") == "err")
        or (has_log and info.get("aof_last_write_status") == "err"),
        priority=int(settings.get("replica-priority", 100)),
        has_log=has_log,
        syncs_each_write=has_log and is_synced,
        is_rewriting="1" in (info.get("aof_rewrite_in_progress"), info.get("aof_rewrite_scheduled")),
        has_logged_writes=int(info.get("aof_current_size", 0)) > int(info.get("aof_base_size", 0)),
    )


def _pairs(text: str) -> dict[str, str]:
    return dict(pair.split("=", 1) for pair in text.split(",") if "=" in pair)
