"""Asks other members for their status, as a tool does (PROTOCOL 15)."""

import asyncio
import json
import random
from collections.abc import Callable, Iterable
from typing import Any

from raftfast.core.member import Member
from raftfast.core.replication.links import ANSWER, QUESTION, TOOLS
from raftfast.messages import Message, Module

from .net import Dialer, Link, PeerAuth

_MAX_SECONDS = 1.0


async def ask_status(
    member: Member, node_ids: Iterable[str], auth: PeerAuth | None, fail: Callable[[MemoryError], None]
) -> dict[str, dict[str, Any]]:
    """Returns the reports of those members that answer within T / 2, or a second if that is shorter, by id."""
    named = member.names.targets()
    targets = {}
    for node_id in node_ids:
        node = member.state.nodes[node_id]
        address = member.links.heard_addresses.get(node_id, node.address)
        if address.ip and (not node.failed or node_id in member.links.outbound):
            targets[node_id] = named.get(node.name, (address.ip, address.cport))
    if not targets:
        return {}
    questions = _Questions(targets, fail)
    dialer = Dialer(questions, member.config, rng=random.Random(), auth=auth)
    try:
        dialer.want(targets)
        await asyncio.wait([questions.ended], timeout=min(member.config.node_timeout / 2, _MAX_SECONDS))
    finally:
        await dialer.close()
    return questions.reports


class _Questions:
    """Owns the links of one round of questions. The key of a link is the id of its member."""

    def __init__(self, node_ids: Iterable[str], fail: Callable[[MemoryError], None]) -> None:
        self.reports: dict[str, dict[str, Any]] = {}
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.fail = fail
        self._awaited: set[str | None] = set(node_ids)

    def link_opened(self, link: Link) -> None:
        link.unanswered = False  # no HI will come, and that is no hint of another secret
        link.send(Module(TOOLS, QUESTION, b'{"ask": "status"}'))

    def link_messages(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, Module) and (message.module_id, message.type) == (TOOLS, ANSWER):
                report = json.loads(message.data)
                if report["id"] == link.key:  # another node may have got the address
                    self.reports[report["id"]] = report
        self._end(link.key)

    def link_closed(self, link: Link, reason: str) -> None:
        self._end(link.key)

    def dial_failed(self, key: str, reason: str) -> None:
        self._end(key)

    def _end(self, key: str | None) -> None:
        self._awaited.discard(key)
        if not (self._awaited or self.ended.done()):
            self.ended.set_result(None)
