"""Which server becomes the primary: the first one of a group, the heir in a planned switch, and one after a failure.

There is one rule: the new primary has every confirmed write that any other server has. If that can't be shown for any
server, the group waits.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from .group import Group
from .reports import NOWHERE, Report, ServerInfo

__all__ = ["Selection", "answering", "choose", "choose_first", "choose_heir", "hears_primary"]


class Selection(NamedTuple):
    """The address of the chosen server, or else what the group waits for."""

    address: str = ""
    awaited: str = ""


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


def choose_first(group: Group, reports: Mapping[str, Report], members: Collection[str]) -> Selection:
    """Chooses the first primary of a group. `members` are the ids of the nodes that belong to the cluster."""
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

    def rank(address: str) -> tuple[bool, int, int, int, bool]:
        server = servers[address]
        return not server.follows, server.replicas, server.keys, server.offset, server.is_fit

    best = max(servers, key=rank)
    if servers[best].follows not in ("", NOWHERE):
        return Selection(awaited=f"a process beside {servers[best].follows}, the primary of {best}")
    for address, server in servers.items():
        if server.keys and not server.follows and address != best:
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


def choose(group: Group, reports: Mapping[str, Report]) -> Selection:
    """Chooses the successor of a deposed primary, once all servers that answer have stopped copying from it."""
    servers = answering(group, reports)
    for address, server in servers.items():
        if reports[address].epoch < group.epoch or server.follows != NOWHERE:
            return Selection(awaited=f"{address} to stop copying and taking writes: see the log of its process")
    counted = [address for address, server in servers.items() if group.counts(address, server)]
    complete = []
    if len(counted) >= len(group.synced) - len(group.synced) // 2:
        complete = [each for each in _covering(group, servers, counted) if _has_floor(group, each, servers[each])]
    if not complete:
        # A server that is away may have the only copy of a confirmed write, in its memory or on its disk.
        if not servers or len(servers) < len(group.servers):
            advice = "If a server is lost for good, stop its process and remove it with `raftfast forget`"
            return Selection(awaited=f"{_absent(group, reports)}, which may have confirmed writes. {advice}")
        complete = _covering(group, servers, servers)
    # A server that does not count yet may have confirmed a write, too.
    best = _covering(group, {address: servers[address] for address in complete}, complete)
    if not best:
        names = " and ".join(address for address, server in servers.items() if server.keys)
        advice = "Choose one. Then stop each other server, move its data files away, and start it again"
        return Selection(awaited=f"an operator, because the data of {names} can't be compared. {advice}")

    def rank(address: str) -> tuple[bool, bool, bool, int, int, bool]:
        server = servers[address]
        is_attended = not reports[address].is_visited
        return is_attended, server.is_fit, server.priority > 0, server.offset, -server.priority, address in counted

    address = max(best, key=rank)
    if reports[address].is_visited:
        return Selection(awaited=f"the process beside {address}, because that server has the most data")
    return Selection(address)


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


def _covering(group: Group, servers: Mapping[str, ServerInfo], others: Collection[str]) -> list[str]:
    """Returns the servers that have all confirmed writes of the `others`."""
    return [one for one in servers if all(_covers(group, servers, one, other) for other in others)]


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
    if other_position is None and not other.keys and not _is_running_primary(group, other_address, other):
        return True
    if other.history in group.lineage.outdated and _has_floor(group, address, one):
        return True
    if one.parent == other.history and min(one.fork, one.offset) >= other.offset:
        return True
    return _is_running_primary(group, address, one) or _has_primary_log(group, servers, address)


def _has_floor(group: Group, address: str, server: ServerInfo) -> bool:
    """Returns whether a server has all that the primary had when it was elected."""
    floor = group.lineage.floor
    position = group.lineage.position(server)
    if floor is None or position is None:
        return floor is None or _is_running_primary(group, address, server)
    return position >= floor


def _is_running_primary(group: Group, address: str, server: ServerInfo) -> bool:
    return address == group.primary and group.counts(address, server)


def _has_primary_log(group: Group, servers: Mapping[str, ServerInfo], address: str) -> bool:
    """Returns whether a server is the last primary, and has started from an append-only file that no other can beat.

    Such a server reports no history. Its file lacks the last writes before the crash, unless each was synced. A replica
    that still has its copy may have those, even if it does not count yet, and may lack others.
    """
    server = servers[address]
    if address != group.primary or not server.appendfsync or not server.keys:
        return False
    # The offset is 0 or 1 until a server has copied from a primary.
    has_rival = any(each.keys and each.offset > 1 for name, each in servers.items() if name != address)
    return server.appendfsync == "always" or not has_rival
