"""Which server becomes the primary: the first one of a group, the heir in a planned switch, and one after a failure.

There is one rule: the new primary has every confirmed write that any other server has. The histories of the servers
show that, or else their equal contents. If nothing shows it, the group waits for an operator.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from .group import Group
from .reports import NOWHERE, DataId, Report, ServerInfo

_PROMOTE = "`SENTINEL PROMOTE NAME HOST:PORT`"
_FORGET = "stop its process and remove it with `raftfast forget`"


class Selection(NamedTuple):
    """The address of the chosen server, or else what the group waits for."""

    address: str = ""
    awaited: str = ""
    rivals: tuple[str, ...] = ()
    """The servers of which each may have confirmed writes that the others lack, unless their contents are equal."""


def answering(group: Group, reports: Mapping[str, Report]) -> dict[str, ServerInfo]:
    """Returns the servers that answer and have loaded their data, by address."""
    return {
        address: report.server
        for address in group.servers
        if (report := reports.get(address)) is not None and report.server is not None and not report.server.is_loading
    }


def hears_primary(group: Group, server: ServerInfo) -> bool:
    """Returns whether a server is a replica of the primary, and its link works."""
    return server.is_linked and server.follows == group.primary


def has_ended(group: Group, reports: Mapping[str, Report]) -> bool:
    """Returns whether the primary's server has ended, even if it was started again."""
    own = reports.get(group.primary)
    if own is None:
        return False
    return own.is_gone or (own.server is not None and not group.counts(group.primary, own.server))


def is_half_accounted_for(group: Group, accounted: Collection[str]) -> bool:
    """Returns whether the enrolled servers outside `accounted` are too few to have a confirmed write alone."""
    enrolled = group.enrolled.keys() & {*group.servers, group.primary}
    return len(enrolled - set(accounted)) <= len(enrolled) // 2


def choose_first(
    group: Group, reports: Mapping[str, Report], members: Collection[str], equal: Collection[DataId] = ()
) -> Selection:
    """Chooses the first primary of a group. `members` are the ids of the nodes that belong to the cluster.

    `equal` names servers whose contents were found to be equal.
    """
    if not set(members) <= set(group.members):
        return Selection(awaited="all processes")
    addresses = list(group.members.values())
    for address in group.servers:
        if addresses.count(address) > 1:
            count = addresses.count(address)
            return Selection(awaited=f"one process beside each server: {count} have the address {address}")
    servers = answering(group, reports)
    if not servers or len(servers) < len(group.servers):
        return Selection(awaited=_absent(group, reports) or "an answer from a server")
    primaries = [address for address, server in servers.items() if not server.follows]
    if not primaries:
        for address, server in servers.items():
            if server.follows not in (NOWHERE, *servers):
                return Selection(awaited=f"a process beside {server.follows}, the primary of {address}")
        return _choose_among(group, reports, servers, equal)

    def rank(address: str) -> tuple[int, int, int, bool]:
        server = servers[address]
        return server.replicas, server.keys, server.offset, server.is_fit

    best = max(primaries, key=rank)
    for address, server in servers.items():
        if address != best and server.keys and (not server.follows or not servers[best].keys):
            return Selection(awaited=f"one set of data: make {address} a replica of {best}, or the other way round")
    return Selection(best)


def choose_heir(group: Group, reports: Mapping[str, Report]) -> str:
    """Returns the replica that should take over in a planned switch. Empty if none can."""
    fit = {
        address: server
        for address, server in answering(group, reports).items()
        if group.counts(address, server) and hears_primary(group, server) and server.is_fit
    }
    return min(fit, key=lambda address: (fit[address].priority, -fit[address].offset), default="")


def choose(group: Group, reports: Mapping[str, Report], equal: Collection[DataId] = ()) -> Selection:
    """Chooses the successor of a deposed primary, once all servers that answer have stopped copying from it.

    `equal` names servers whose contents were found to be equal.
    """
    if awaited := _still_active(group, reports):
        return Selection(awaited=awaited)
    servers = answering(group, reports)
    counted = [address for address, server in servers.items() if group.counts(address, server)]
    unchanged = [address for address, server in servers.items() if group.enrolled.get(address) == [server.run_id]]
    if len(counted) >= len(group.synced) - len(group.synced) // 2 and is_half_accounted_for(group, counted + unchanged):
        complete = [
            address
            for address, server in servers.items()
            if _has_floor(group, address, server) and all(_covers(group, servers, address, each) for each in counted)
        ]
        if complete:
            return _choose_among(group, reports, complete, equal)
    # A server that is away may have the only copy of a confirmed write, in its memory or on its disk.
    if not servers or len(servers) < len(group.servers):
        advice = f"To go on without them, choose a server with {_PROMOTE}"
        if _may_take_writes(group, reports):
            advice = f"If a server is lost for good, {_FORGET}"
        return Selection(awaited=f"{_absent(group, reports)}, which may have confirmed writes. {advice}")
    return _choose_among(group, reports, servers, equal)


def objection(group: Group, reports: Mapping[str, Report], members: Collection[str], address: str) -> str:
    """Returns why an operator can't make the server at `address` the primary now. Empty if nothing is against it."""
    if address not in group.servers:
        return f"the servers of the group are {', '.join(group.servers)}"
    if not group.primary:
        first = choose_first(group, reports, members)
        if not first.rivals:
            return f"the group waits for {first.awaited or 'its first primary'}"
    elif not group.is_vacant or group.heir:
        return "the group has a primary: use SENTINEL FAILOVER to switch"
    elif awaited := _still_active(group, reports):
        return f"the group waits for {awaited}"
    elif _may_take_writes(group, reports):
        return f"the last primary {group.primary} may still take writes. If it is lost for good, {_FORGET}"
    servers = answering(group, reports)
    if address not in servers or reports[address].is_visited:
        return f"{address} or the process beside it is not ready"
    for other in servers:
        if _covers(group, servers, other, address) and not _covers(group, servers, address, other):
            return f"{other} has newer data than {address}"
    return ""


def _choose_among(
    group: Group, reports: Mapping[str, Report], candidates: Collection[str], equal: Collection[DataId]
) -> Selection:
    """Chooses the candidate that has the confirmed writes of all the others."""
    servers = answering(group, reports)

    def rank(address: str) -> tuple[bool, bool, bool, int, int, bool, bool]:
        server = servers[address]
        is_attended = not reports[address].is_visited
        is_familiar = group.counts(address, server), address == group.primary
        return is_attended, server.is_fit, server.priority > 0, server.offset, -server.priority, *is_familiar

    rivals = sorted(candidates, key=rank, reverse=True)
    for address in rivals[::-1]:
        if any(other != address and _covers(group, servers, other, address) for other in rivals):
            rivals.remove(address)
    if len(rivals) > 1 and not all(servers[address].data_id in equal for address in rivals):
        names = " and ".join(f"{each} (the last primary)" if each == group.primary else each for each in sorted(rivals))
        advice = f"The leader compares their contents. Unless they are equal, choose one with {_PROMOTE}"
        return Selection(awaited=f"a choice between {names}: any may be the newest. {advice}", rivals=tuple(rivals))
    if reports[rivals[0]].is_visited:
        return Selection(awaited=f"the process beside {rivals[0]}, because that server has the most data")
    return Selection(rivals[0])


def _still_active(group: Group, reports: Mapping[str, Report]) -> str:
    """Names a server that answers, but has not carried out the orders for an election."""
    for address, server in answering(group, reports).items():
        if reports[address].epoch < group.epoch or server.follows != NOWHERE:
            return f"{address} to stop copying and taking writes: see the log of its process"
    return ""


def _may_take_writes(group: Group, reports: Mapping[str, Report]) -> bool:
    """Returns whether the deposed primary is silent, so that it may still work for some clients."""
    is_silent = group.primary not in answering(group, reports) and not has_ended(group, reports)
    return is_silent and group.primary in group.servers


def _absent(group: Group, reports: Mapping[str, Report]) -> str:
    """Names the servers that don't answer or still load their data."""
    reasons = []
    for address in group.servers:
        server = reports[address].server if address in reports else None
        if server is None:
            reasons.append(f"an answer from {address}")
        elif server.is_loading:
            reasons.append(f"the data that {address} is loading")
    return " and ".join(reasons)


def _covers(group: Group, servers: Mapping[str, ServerInfo], address: str, other_address: str) -> bool:
    """Returns whether a server is known to have every confirmed write that another one has."""
    one = servers[address]
    other = servers[other_address]
    if one.history == other.history:
        return one.offset >= other.offset
    own_position = group.lineage.position(one)
    other_position = group.lineage.position(other)
    if own_position is not None and other_position is not None:
        return own_position >= other_position
    if other_position is None and other.is_blank and not _is_running_primary(group, other_address, other):
        # An append-only file that was rewritten after all keys were deleted looks like that on a new disk.
        may_have_deleted = bool(group.primary) and other.has_log
        if not may_have_deleted or not one.keys:
            return True
    if other.history in group.lineage.outdated and _has_floor(group, address, one):
        return True
    if one.parent == other.history and min(one.fork, one.offset) >= other.offset:
        return True
    return _is_running_primary(group, address, one) or _has_primary_log(group, address, one)


def _has_floor(group: Group, address: str, server: ServerInfo) -> bool:
    """Returns whether a server has all that the primary had when it was elected."""
    floor = group.lineage.floor
    position = group.lineage.position(server)
    if floor is None or position is None:
        return floor is None or _is_running_primary(group, address, server)
    return position >= floor


def _is_running_primary(group: Group, address: str, server: ServerInfo) -> bool:
    return address == group.primary and group.counts(address, server)


def _has_primary_log(group: Group, address: str, server: ServerInfo) -> bool:
    """Returns whether a server is the last primary, and has started from an append-only file with all its writes."""
    is_logged = group.lineage.is_logged or not group.lineage.histories
    return address == group.primary and is_logged and server.syncs_each_write and not server.is_blank
