"""One member of a governed group: asks its server, tells it what the group has agreed on, and decides if it leads."""

import asyncio
import logging
import time
from contextlib import closing, suppress
from dataclasses import replace

from raftfast.errors import RaftError
from raftfast.node import Node

from .advice import Trouble, concerns
from .comparison import Comparison
from .connection import ServerConnection
from .decisions import DOWN_AFTER, Decision, PendingDecision, next_decision, promotion, unattended
from .election import has_ended, objection
from .group import Group
from .keeper import Keeper
from .lineage import Lineage
from .reports import REPORT_SECONDS, Report, ServerInfo, decode_report, encode_report

_log = logging.getLogger("raftfast.governor")

_CHANNEL = "__raftfast__:governor"
_ASK_SECONDS = 0.1
_TICK_SECONDS = _ASK_SECONDS / 4

_LASTING_SECONDS = 3.0
"""Seconds after which a concern is logged."""


class Governor:
    """A member of the group of `node`. It governs the server behind `connection`, which others reach at `address`.

    With an empty address, it has no server and only votes. `down_after` is the seconds for which the primary may be
    silent before this member deposes it.
    """

    def __init__(
        self, node: Node[Group], address: str, connection: ServerConnection, down_after: float = DOWN_AFTER
    ) -> None:
        self.node = node
        self._address = address
        self._connection = connection
        self._keeper = Keeper(node, address, connection)
        self._heard: dict[str, tuple[float, Report]] = {}
        self.down_after = down_after
        self._undecided = Trouble()
        self._ended_run_id: str | None = None
        self._comparison = Comparison(node, connection)

    @property
    def group(self) -> Group:
        return self.node.state

    @property
    def reports(self) -> dict[str, Report]:
        """The recent reports of all members, by the address of the server."""
        oldest = time.monotonic() - REPORT_SECONDS
        return {address: report for address, (at, report) in self._heard.copy().items() if at >= oldest}

    @property
    def servers(self) -> dict[str, ServerInfo]:
        """The servers that answer, by address. Any thread may ask."""
        return {address: report.server for address, report in self.reports.items() if report.server is not None}

    @property
    def announced(self) -> str:
        """The server that clients are told to use. Empty while there is only one that waits for its promotion."""
        group = self.group
        server = self.servers.get(group.primary)
        is_waiting = server is not None and server.follows and group.counts(group.primary, server)
        return "" if is_waiting and not group.serving and not group.is_vacant else group.announced

    async def promote(self, address: str) -> None:
        """Makes a server the primary of a group that waits. The other servers lose the writes that it lacks.

        Raises ValueError with the reason if that is not possible now, and RaftError if the group can't decide.
        """
        await self.node.barrier()
        reports = self.reports
        if reason := objection(self.group, reports, self.node.cluster.nodes, address):
            raise ValueError(reason)
        _log.warning("an operator has chosen the data of %s", address)
        if not await self._decide(promotion(self.group, reports, address)):
            raise ValueError("the group has made another decision meanwhile")

    async def run(self) -> None:
        """Governs until it is cancelled or the node ends."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._listen())
            tasks.create_task(self._lead())
            tasks.create_task(self._follow())
            tasks.create_task(self._stand_in())
            tasks.create_task(self._comparison.run(lambda: self.reports))
            tasks.create_task(self._advise())

    # -- this member's server ----------------------------------------------------------------------------------------

    async def _follow(self) -> None:
        """Registers this member, asks its server again and again, and gives the orders."""
        while True:
            epoch = self.group.epoch
            try:
                if self.group.members.get(self.node.node_id) != self._address:
                    await self.group.enter(self.node.node_id, self._address)
                if self._address:
                    self._publish(await self._keeper.poll(has_primary_ended=self._has_primary_ended()))
                self._undecided.end()
            except RaftError as error:
                self._undecided.note(f"the group can't decide now: {type(error).__name__}")
            for _ in range(round(_ASK_SECONDS / _TICK_SECONDS)):
                await asyncio.sleep(_TICK_SECONDS)
                if self.group.epoch != epoch:
                    break

    def _has_primary_ended(self) -> bool:
        """Returns whether the appointed run of the primary was reported as ended, even if its process is silent now."""
        run_id = self.group.synced.get(self.group.primary, "")
        if has_ended(self.group, self.reports):
            self._ended_run_id = run_id
        elif self.group.primary in self.servers:
            self._ended_run_id = None
        return run_id == self._ended_run_id

    async def _stand_in(self) -> None:
        """Visits servers when that is needed, each on its own, because one that does not answer takes long."""
        visits: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(_ASK_SECONDS)
                for address in sorted(self._unattended()):
                    if address not in visits or visits[address].done():
                        visits[address] = tasks.create_task(self._visit(address))

    def _unattended(self) -> set[str]:
        return unattended(self.group, self.reports) if self.node.is_leader else set()

    async def _visit(self, address: str) -> None:
        """Stands in for the process beside a server during an election."""
        with closing(self._connection.to(address)) as connection:
            keeper = Keeper(self.node, address, connection)
            while address in self._unattended():
                with suppress(RaftError):
                    report = await keeper.poll()
                    if report.server is not None:  # a refused connection proves nothing here: a firewall may reject it
                        self._receive(address, replace(report, is_visited=True))
                await asyncio.sleep(_ASK_SECONDS)

    # -- the group -----------------------------------------------------------------------------------------------------

    def _publish(self, report: Report) -> None:
        self._receive(self._address, report)
        self.node.publish(_CHANNEL, encode_report(self._address, report))

    def _receive(self, address: str, report: Report) -> None:
        self._heard[address] = (time.monotonic(), report)

    async def _listen(self) -> None:
        async for message in self.node.subscribe(_CHANNEL):
            try:
                address, report = decode_report(message.data)
                if address != self._address:
                    self._receive(address, report)
            except LookupError, TypeError, ValueError:
                _log.warning("ignoring a message on %s that is no report of a member", _CHANNEL)

    async def _lead(self) -> None:
        """Proposes what has to be decided, while this member leads."""
        pending = PendingDecision()
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            reports = self.reports
            decision = None
            if self.node.is_leader:
                members = self.node.cluster.nodes
                equal = self._comparison.equal
                decision = next_decision(self.group, reports, members, down_after=self.down_after, equal=equal)
            if pending.is_due(decision, self.group, reports, time.monotonic()) and decision is not None:
                try:
                    await self._decide(decision)
                except RaftError as error:
                    self._undecided.note(f"the group can't decide now: {type(error).__name__}")

    async def _decide(self, decision: Decision) -> bool:
        """Proposes a decision. Returns False if another came first, and raises RaftError if the group can't decide."""
        shown = [str(each) for each in decision.arguments if not isinstance(each, Lineage)]
        _log.info("deciding: %s %s", decision.command, " ".join(shown))
        return bool(await getattr(self.group, decision.command)(self.group.epoch, *decision.arguments))

    async def _advise(self) -> None:
        """Logs what the group waits for, and what puts it at risk. Each concern is logged once, when it has lasted."""
        due: dict[str, float] = {}
        while True:
            now = time.monotonic()
            texts = concerns(self.group, self.reports, self.node.cluster.nodes)
            due = {text: due.get(text, now + _LASTING_SECONDS) for text in texts}
            for text in due:
                if due[text] <= now:
                    _log.warning("%s", text)
                    due[text] = float("inf")
            await asyncio.sleep(_LASTING_SECONDS / 10)
