"""Follows the hosts of a node's cluster: looks up their names before a dial needs them, and notices IPv6."""

import asyncio
import itertools
import logging
from contextlib import suppress
from ipaddress import IPv6Address

from raftfast.core.member import Member
from raftfast.runtime.engine import Engine
from raftfast.runtime.net import Listener
from raftfast.runtime.net.link import reason_of
from raftfast.runtime.net.names import last_addresses

_CHECK_SECONDS = 2.0
_REFRESH_CHECKS = 30


def _hosts_of(member: Member) -> set[str]:
    """Returns the host names and IP addresses in `peers`, and those that the members announce."""
    addresses = [member.identity.address, *(node.address for node in member.state.nodes.values())]
    announced = {host for each in addresses for host in (each.ip, each.name.rpartition(":")[0]) if host}
    return announced | {host for host, _ in member.names.targets().values()}


async def look_up_ahead(engine: Engine) -> None:
    """Keeps the addresses of all members at hand. A client may dial one for the first time when no look-up works."""
    for check in itertools.count(1):
        for host in _hosts_of(engine.member):
            if check % _REFRESH_CHECKS == 0 or not last_addresses(host):
                with suppress(OSError, UnicodeError):  # a dial that needs the name reports this
                    await engine.dialer.addresses_of(host, 0)
        await asyncio.sleep(_CHECK_SECONDS)


async def listen_on_ipv6(member: Member, listener: Listener) -> None:
    """Waits until a host of the cluster has an IPv6 address, and then opens the peer port on IPv6 too."""
    while not (needed := [ip for host in _hosts_of(member) for ip in _ipv6_of(host)]):
        await asyncio.sleep(member.config.heartbeat_interval if member.raft.leader_id is None else _CHECK_SECONDS)
    ip = "::1" if all(each.is_loopback for each in needed) else "::"
    try:
        listener.add_address(ip, listener.port)
    except OSError as error:
        logging.getLogger("raftfast.net").warning("the peer port can't listen on IPv6: %s", reason_of(error))


def _ipv6_of(host: str) -> list[IPv6Address]:
    """Returns the IPv6 addresses of a host. Local ones count only if it has no IPv4, since every machine has them."""
    ips = last_addresses(host)
    found = [IPv6Address(ip) for ip in ips if ":" in ip]
    return [ip for ip in found if len(found) == len(ips) or not (ip.is_loopback or ip.is_link_local)]
