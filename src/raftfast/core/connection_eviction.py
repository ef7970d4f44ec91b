"""Chooses which unauthenticated connection to drop when there are too many.

The choice hits the source with the most connections, so that one source can't keep the others out.
"""

import ipaddress
from collections.abc import Callable, Iterable
from functools import lru_cache


@lru_cache(maxsize=1024)
def source_of(ip: str) -> str:
    """Returns the source to which `ip` belongs: an IPv4 address itself, or the /64 network of an IPv6 address."""
    try:
        address = ipaddress.ip_address(ip)
    except ValueError:
        return ip
    return ip if address.version == 4 else str(ipaddress.IPv6Address(int(address) >> 64 << 64))


def choose_victim[T](links: Iterable[T], ip_of: Callable[[T], str]) -> T:
    """Returns the oldest link of the source that has the most links. `links` begins with the oldest."""
    by_source: dict[str, list[T]] = {}
    for link in links:
        by_source.setdefault(source_of(ip_of(link)), []).append(link)
    return max(by_source.values(), key=len)[0]
