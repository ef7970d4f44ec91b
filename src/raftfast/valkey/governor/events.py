"""The messages that a Sentinel publishes about its servers. Jedis follows `+switch-master`, Lettuce all of them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from typing import NamedTuple

from raftfast.messages import Publish
from raftfast.runtime.pubsub import PubSub

from .governor import Governor

_log = logging.getLogger("raftfast.governor")

_POLL_SECONDS = 0.05


class _Announcement(NamedTuple):
    """The group as clients are told of it."""

    primary: str = ""
    replicas: frozenset[str] = frozenset()
    down: frozenset[str] = frozenset()


async def announce_switches(governor: Governor, name: str, pubsub: PubSub) -> None:
    """Tells the log when the primary changes, and the subscribers of `pubsub` about each change of a server.

    Runs until it is cancelled.
    """
    group = governor.group
    before = _Announcement()
    while True:
        if governor.announced:
            down = set(group.replicas) - governor.servers.keys()
            if group.is_vacant and not group.heir:
                down.add(group.announced)
            now = _Announcement(group.announced, frozenset(group.replicas), frozenset(down))
            if now.primary != before.primary:
                _log.info("the primary is %s", now.primary)
            for channel, words in _events(name, before, now):
                pubsub.receive(Publish(False, channel, words.encode()))
            before = now
        await asyncio.sleep(_POLL_SECONDS)


def _events(name: str, before: _Announcement, now: _Announcement) -> Iterator[tuple[bytes, str]]:
    """Yields the channel and the text of each message about a change."""

    def place(address: str) -> str:
        return " ".join(address.rsplit(":", 1))

    def instance(address: str) -> str:
        if address == now.primary:
            return f"master {name} {place(address)}"
        return f"slave {address} {place(address)} @ {name} {place(now.primary)}"

    if before.primary not in ("", now.primary):
        yield b"+switch-master", f"{name} {place(before.primary)} {place(now.primary)}"
        before = _Announcement()  # a Sentinel starts afresh, and finds all replicas again
    for address in sorted(now.replicas - before.replicas):
        yield b"+slave", instance(address)
    for address in sorted(now.down - before.down):
        yield b"+sdown", instance(address)
    for address in sorted((before.down - now.down) & {now.primary, *now.replicas}):
        yield b"-sdown", instance(address)
