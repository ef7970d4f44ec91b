"""Chooses the leader's next proposal for a governed group, from the agreed state and the servers' reports.

Nothing here has a clock or a socket.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from .election import answering, choose, choose_first, choose_heir, has_ended, hears_primary
from .group import Group
from .reports import MAX_LAG, REPORT_SECONDS, DataId, Report, ServerInfo

LEASE = MAX_LAG + 2.2
"""Seconds after which a primary without replicas surely refuses writes.

The server counts whole seconds, and it checks its replicas about once a second.
"""

DOWN_AFTER = 0.5
"""Default for the seconds after which a primary is deposed if neither its process nor a replica hears it."""

_SWITCH_SECONDS = 3.0
"""Seconds after which a switch or a promotion is given up."""

_GONE_SECONDS = 0.2
"""Seconds after which a primary whose process has ended is replaced. One failed connection has no effect."""

_SILENT_SECONDS = 0.5
"""Seconds without a sign of life after which a replica counts as lost."""

_LINK_SECONDS = 1.5
"""Seconds that a replica which answers gets to link to the primary. It tries once a second."""


@dataclass(frozen=True, slots=True)
class Decision:
    """A command of `Group` that the leader should propose."""

    command: str
    arguments: tuple[object, ...]
    delay: float = 0.0
    """Seconds for which the reason must have lasted."""
    is_ready: bool = True
    """Whether the decision may be taken now, if the delay has passed."""
    catching_up: tuple[str, ...] = ()
    """The replicas that must first have all that the primary had once the decision was ready and delayed."""


class PendingDecision:
    """The decision that the leader will propose if the reason for it lasts."""

    def __init__(self) -> None:
        self._key: object = None
        self._since = 0.0
        self._mark: int | None = None
        """The primary's offset when the decision became ready. A replica that lags never reaches the newest offset."""

    def is_due(self, decision: Decision | None, group: Group, reports: Mapping[str, Report], now: float) -> bool:
        """Returns whether to propose `decision`. The caller passes each result of `next_decision`."""
        key = decision and (group.epoch, decision.command, decision.arguments[0])
        if key != self._key:
            self._key = key
            self._since = now
            self._mark = None
        if decision is None or not decision.is_ready or now - self._since < decision.delay:
            self._mark = None
            return False
        if decision.catching_up:
            servers = answering(group, reports)
            if self._mark is None:
                self._mark = servers[group.primary].offset
            if any(servers[address].offset < self._mark for address in decision.catching_up):
                return False
        return True


def next_decision(
    group: Group,
    reports: Mapping[str, Report],
    members: Collection[str],
    *,
    down_after: float = DOWN_AFTER,
    equal: Collection[DataId] = (),
) -> Decision | None:
    """Returns the next decision, or None if nothing has to change.

    `reports` has the recent reports by the server's address, `members` the ids of the nodes that belong to the cluster.
    `equal` names servers whose contents were found to be equal.
    """
    for member in group.members:
        if member not in members:
            return Decision("leave", (member,))
    servers = answering(group, reports)
    if not group.primary:
        first = choose_first(group, reports, members, equal).address
        return promotion(group, reports, first) if first else None
    if group.is_vacant:
        return _switch(group, reports) if group.heir else _elect(group, reports, equal)
    if has_ended(group, reports):
        return Decision("depose", ("",), _GONE_SECONDS)
    primary = servers.get(group.primary)
    if primary is None:
        if any(hears_primary(group, server) for server in servers.values()):
            return None  # only the process beside the primary has ended
        if group.synced.keys() == {group.primary} and group.primary in group.servers:
            return None  # nobody else has all data, so the primary may as well go on
        return Decision("depose", ("",), down_after)
    if primary.follows:  # the process beside it is about to promote it
        return Decision("depose", ("",), _SWITCH_SECONDS)
    is_interim = group.is_interim(primary)
    serving = group.announced if is_interim else group.primary
    lineage = group.lineage.with_current(group.primary, primary)
    recorded = group.lineage.current, group.lineage.is_logged, group.serving
    if recorded != (lineage.current, lineage.is_logged, serving):
        return Decision("record", (lineage, serving))
    if enrollment := _enroll(group, servers):
        return enrollment
    if (is_interim or primary.cannot_save) and (heir := choose_heir(group, reports)):
        return Decision("depose", (heir,))
    return _count(group, servers, reports[group.primary].epoch) or _release(group, reports)


def promotion(group: Group, reports: Mapping[str, Report], address: str) -> Decision:
    """Returns the decision that makes the chosen server the primary of a group that has none."""
    servers = answering(group, reports)
    voters = {
        each: server for each, server in servers.items() if each == address or not group.is_held_back(each, server)
    }
    if not group.primary:  # it may be taking writes already, so its replicas count only once they have caught up
        return Decision("appoint", (address, voters[address].run_id))
    return _appoint(group, address, voters)


def unattended(group: Group, reports: Mapping[str, Report]) -> set[str]:
    """Returns the replicas that an election would wait for, because the process beside them is down.

    The primary is left to its own process, which may only hang, and then still send the order to take writes.
    """
    if not group.is_vacant or group.heir:
        return set()
    attended = {address for address, report in reports.items() if not report.is_visited}
    return set(group.servers) - attended - {group.primary}


def _switch(group: Group, reports: Mapping[str, Report]) -> Decision:
    """Appoints the heir once the old primary takes no more writes, and the heir has all of them."""
    servers = answering(group, reports)
    old = servers.get(group.primary)
    new = servers.get(group.heir)
    if old is not None and new is not None and group.counts(group.primary, old):
        has_stopped = reports[group.primary].epoch >= group.epoch
        # The paused primary sends no pings, so an heir that has all writes soon looks as if its link were down.
        if has_stopped and new.follows == group.primary and new.history == old.history and new.offset >= old.offset:
            voters = {address: server for address, server in servers.items() if server.history == old.history}
            return _appoint(group, group.heir, voters)
    return Decision("depose", ("",), _GONE_SECONDS if has_ended(group, reports) else _SWITCH_SECONDS)


def _elect(group: Group, reports: Mapping[str, Report], equal: Collection[DataId]) -> Decision | None:
    """Appoints the successor of a deposed primary, once that can't take writes any more."""
    best = choose(group, reports, equal).address
    if not best:
        return None
    servers = answering(group, reports)
    if group.primary not in servers and not has_ended(group, reports):
        delay = LEASE
    elif set(group.servers) - servers.keys() - {group.primary}:
        delay = _SILENT_SECONDS  # the replica may be about to answer, and have the most data
    else:
        delay = 0.0
    return replace(promotion(group, reports, best), delay=delay)


def _appoint(group: Group, address: str, voters: Mapping[str, ServerInfo]) -> Decision:
    """Returns the decision that makes one of the `voters` the primary. It has the confirmed writes of all of them."""
    synced = {each: server.run_id for each, server in voters.items()}
    return Decision("elect", (address, synced, group.lineage.after_election(address, voters[address], voters.values())))


def _enroll(group: Group, servers: Mapping[str, ServerInfo]) -> Decision | None:
    """Enrolls the servers that have started or returned, so that they may follow the primary."""
    enrolled = group.enrolled_runs()
    for address, server in servers.items():
        if server.run_id not in enrolled.get(address, ()):
            enrolled[address] = [*enrolled.get(address, ()), server.run_id]
    return Decision("enroll", (enrolled,)) if enrolled != group.enrolled else None


def _release(group: Group, reports: Mapping[str, Report]) -> Decision | None:
    """Drops the enrolled runs that have ended, once all replicas that count have the writes which those confirmed."""
    enrolled = {}
    for address, run_ids in group.enrolled.items():
        report = reports.get(address)
        if report is None or report.epoch < group.epoch:  # an older report may be from before an enrolled run
            report = Report(group.epoch, None)
        if address in group.servers and not report.is_gone:
            enrolled[address] = run_ids if report.server is None else [report.server.run_id]
    replicas = tuple(address for address in group.synced if address != group.primary)
    # After the delay, the primary's report is from after the end of those runs.
    return Decision("enroll", (enrolled,), REPORT_SECONDS, catching_up=replicas) if enrolled != group.enrolled else None


def _count(group: Group, servers: Mapping[str, ServerInfo], epoch: int) -> Decision | None:
    """Decides whose data counts while the primary works. `epoch` is the latest one whose orders it has carried out."""
    primary = servers[group.primary]
    linked = [
        each for each, server in servers.items() if hears_primary(group, server) and server.history == primary.history
    ]
    for address in linked:
        if not group.counts(address, servers[address]):
            required = len({*group.synced, address}) // 2
            if group.required < required:
                return Decision("require", (required,), catching_up=(address,))
            # Until the primary has its orders, it may take writes without the newly required replicas.
            is_ready = epoch >= group.epoch
            return Decision("admit", (address, servers[address].run_id), is_ready=is_ready, catching_up=(address,))
    kept = [each for each in group.synced if each == group.primary or each in linked]
    lost = group.synced.keys() - set(kept)
    if lost:
        # A lost server may have the only copy of a confirmed write, until the others have all that the primary has.
        delay = _LINK_SECONDS if lost & servers.keys() else _SILENT_SECONDS
        return Decision("keep", (kept,), delay, primary.replicas < len(kept), tuple(linked))
    if group.required > len(group.synced) // 2:
        return Decision("require", (0,), _SILENT_SECONDS)
    return None
