"""Tells an operator why a governed group waits or is at risk, and how to go on."""

import logging
from collections.abc import Collection, Iterator, Mapping

from .election import answering, choose, choose_first, choose_heir, is_half_accounted_for
from .group import Group
from .reports import Report

_log = logging.getLogger("raftfast.governor")


class Trouble:
    """Trouble of one kind. It is logged when it begins or changes, not each time that it is noticed."""

    def __init__(self) -> None:
        self._last = ""

    def note(self, text: str) -> None:
        """Logs the trouble if `text` is new."""
        if text != self._last:
            _log.warning("%s", text)
        self._last = text

    def end(self) -> None:
        """Notes that the trouble is over, so that the next one is logged even if it is the same."""
        self._last = ""


def awaited(group: Group, reports: Mapping[str, Report], members: Collection[str]) -> str:
    """Returns what a group without a primary waits for. Empty if it has a primary, or is about to get one."""
    if not group.primary:
        return choose_first(group, reports, members).awaited
    if group.is_vacant:
        return "" if group.heir else choose(group, reports).awaited
    primary = answering(group, reports).get(group.primary)
    if primary is not None and group.is_interim(primary):
        return f"a replica that can take over from {group.primary}, which has the data but `replica-priority 0`"
    return ""


def concerns(group: Group, reports: Mapping[str, Report], members: Collection[str]) -> Iterator[str]:
    """Yields a line for the log about each thing that is wrong. Each is normal for a moment during a switch."""
    if reason := awaited(group, reports, members):
        yield f"no primary{'' if group.primary else ' yet'}: waiting for {reason}"
    if not group.primary or group.is_vacant:
        return
    if group.synced.keys() == {group.primary} and len(group.servers) > 1:
        yield f"only the primary {group.primary} has all data: no server can replace it until a replica has caught up"
    servers = answering(group, reports)
    silent = sorted(group.enrolled.keys() - group.synced.keys() - servers.keys())
    if len(group.synced) > 1 and not is_half_accounted_for(group, set(group.servers) - {group.primary, *silent}):
        yield (
            f"no server can replace the primary without an operator while {' and '.join(silent)} may return unseen. "
            "If a server is lost for good, remove it with `raftfast forget`"
        )
    for address, server in servers.items():
        if server.cannot_save:
            is_stuck = address == group.primary and not choose_heir(group, reports)
            yield f"the server {address} can't write to its disk{', and no replica can take over' if is_stuck else ''}"
        if address == group.primary or group.primary not in servers or server.is_linked or server.is_syncing:
            continue
        if server.follows == group.primary:
            yield f"the replica {address} can't link to {group.primary}: see its log, and check `masterauth`"
        elif group.is_held_back(address, server):
            yield (
                f"the server {address} is kept apart, because it may have confirmed writes that the primary lacks. "
                f"Save what you need of its data, then send it `REPLICAOF {' '.join(group.primary.rsplit(':', 1))}`"
            )
