"""A write load from several connections that records which writes were acknowledged.

Each write uses a new key. So every acknowledged write must be found afterwards, and it does not matter whether an
unacknowledged one took effect.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import TracebackType

from raftfast.cli.resp_client import RespClient
from raftfast.valkey.resp.replies import Value

__all__ = ["Load", "missing", "write_batch"]

Connect = Callable[[], RespClient]
_MGET_KEYS = 512
_RETRY_PAUSE = 0.02


class Load:
    """A number of writers, each with its own connection, that run until `stop`. After a failure they try the next node.

    Invariants: a key is in `acknowledged` only after its +OK was read; no key is sent twice.
    """

    def __init__(self, name: str, nodes: Sequence[Connect], *, writers: int = 2, depth: int = 16) -> None:
        """`name` is the prefix of every key. `depth` is how many writes a writer sends before it reads the replies."""
        self._name = name
        self._nodes = nodes
        self._depth = depth
        self._stop = threading.Event()
        self._grown = threading.Condition()
        self._acknowledged: list[str] = []
        self._threads = [threading.Thread(target=self._write, args=(number,), daemon=True) for number in range(writers)]

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Stops all writers and waits until they have ended."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    @property
    def acknowledged(self) -> list[str]:
        """The keys of all acknowledged writes. The value of each key is the key itself."""
        with self._grown:
            return list(self._acknowledged)

    def wait_for(self, count: int, *, within: float) -> bool:
        """Waits until `count` writes in total were acknowledged. Returns False if that takes over `within` seconds."""
        with self._grown:
            return self._grown.wait_for(lambda: len(self._acknowledged) >= count, within)

    def _write(self, writer: int) -> None:
        turn = writer
        client = None
        number = 0
        while not self._stop.is_set():
            keys = [f"{self._name}:{writer}:{index}" for index in range(number, number + self._depth)]
            try:
                client = client or self._nodes[turn % len(self._nodes)]()
                # The keys of a failed batch are never used again: an unanswered write may still take effect.
                number += self._depth
                whole = self._count(client, keys)
            except OSError:
                whole = False
            if not whole:
                if client is not None:
                    client.close()
                client = None
                turn = turn + 1
                self._stop.wait(_RETRY_PAUSE)
        if client is not None:
            client.close()

    def _count(self, client: RespClient, keys: Sequence[str]) -> bool:
        """Sends one batch and records the acknowledged keys. Returns whether all of them were acknowledged."""
        replies = write_batch(client, keys)
        done = [key for key, reply in zip(keys, replies, strict=False) if reply == "OK"]
        with self._grown:
            self._acknowledged += done
            self._grown.notify_all()
        return len(done) == len(keys)


def write_batch(client: RespClient, keys: Iterable[str]) -> list[Value]:
    """SETs each key to itself in one pipeline. Returns the replies: fewer than keys if the connection broke."""
    replies: list[Value] = []
    with suppress(OSError):
        for reply in client.pipeline(*(["SET", key, key] for key in keys)):
            replies.append(reply)
    return replies


def missing(client: RespClient, keys: Sequence[str]) -> list[str]:
    """Returns the keys that the node lacks or that have another value than themselves. Raises OSError, ReplyError."""
    lost: list[str] = []
    for start in range(0, len(keys), _MGET_KEYS):
        part = keys[start : start + _MGET_KEYS]
        values = client.call("MGET", *part)
        if not isinstance(values, list) or len(values) != len(part):
            raise ConnectionError(f"the reply to MGET of {len(part)} keys is not a list of {len(part)} values")
        lost += [key for key, value in zip(part, values, strict=True) if value != key.encode()]
    return lost
