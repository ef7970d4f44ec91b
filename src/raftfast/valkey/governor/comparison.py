"""Finds out whether the rivals in an election have equal contents, so that it does not matter which one wins."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import closing

from raftfast.node import Node
from raftfast.valkey.resp.replies import ReplyError

from .advice import Trouble
from .connection import ServerConnection
from .contents import find_difference
from .election import answering, choose, choose_first
from .group import Group
from .reports import DataId, Report

_log = logging.getLogger("raftfast.governor")

_POLL_SECONDS = 0.1
_RETRY_SECONDS = 2.0


class Comparison:
    """Compares each set of rivals once, while `node` leads. It logs in to the servers as `connection` does."""

    def __init__(self, node: Node[Group], connection: ServerConnection) -> None:
        self._node = node
        self._connection = connection
        self._trouble = Trouble()
        self._compared: set[DataId] = set()
        self._is_equal = False

    @property
    def equal(self) -> set[DataId]:
        """The servers whose contents the last comparison found to be equal."""
        return self._compared if self._is_equal else set()

    async def run(self, get_reports: Callable[[], Mapping[str, Report]]) -> None:
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            rivals = self._rivals(get_reports())
            if not rivals or set(rivals.values()) == self._compared:
                continue
            try:
                await self._compare(rivals)
                self._trouble.end()
            except (OSError, ReplyError) as error:
                self._trouble.note(f"can't compare the contents of the servers: {str(error) or 'no answer'}")
                await asyncio.sleep(_RETRY_SECONDS)

    def _rivals(self, reports: Mapping[str, Report]) -> dict[str, DataId]:
        group = self._node.state
        if not self._node.is_leader or group.heir or (group.primary and not group.is_vacant):
            return {}
        selection = choose(group, reports) if group.primary else choose_first(group, reports, self._node.cluster.nodes)
        servers = answering(group, reports)
        return {address: servers[address].data_id for address in selection.rivals}

    async def _compare(self, rivals: Mapping[str, DataId]) -> None:
        """Stores whether the rivals are equal. It gives up at the next decision, such as that of an operator."""
        epoch = self._node.state.epoch
        reading = asyncio.create_task(self._are_equal(*rivals))
        try:
            while not reading.done() and self._node.state.epoch == epoch:
                await asyncio.wait([reading], timeout=_POLL_SECONDS)
            if reading.done():
                self._is_equal = reading.result()
                self._compared = set(rivals.values())
        finally:
            reading.cancel()

    async def _are_equal(self, first: str, *others: str) -> bool:
        for other in others:
            _log.info("comparing the contents of %s and %s", first, other)
            with closing(self._connection.to(first)) as one, closing(self._connection.to(other)) as another:
                difference = await find_difference(one, another)
            if difference:
                _log.warning("an operator must choose: %s and %s differ in %s", first, other, difference)
                return False
        return True
