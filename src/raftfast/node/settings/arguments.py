"""Checks of the arguments that callers pass to a node: addresses, peers, slots and labels.

These functions only look at the values, not at a node's state.
"""

import ipaddress
import logging
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import TypedDict

from raftfast.config import BUS_PORT_OFFSET, Config
from raftfast.core.member import DataPlane, PeerNames
from raftfast.core.metadata.members import canonical_address
from raftfast.durations import Duration, checked_timeout
from raftfast.errors import ConfigError, ParseError
from raftfast.hot import nodesconf
from raftfast.messages import MAX_ADDRESS_BYTES
from raftfast.records import SLOTS, Address, is_loopback
from raftfast.statemachine import StateMachine

_LONG_NODE_TIMEOUT = 60.0
"""Seconds above which a node timeout was probably meant as milliseconds."""

_log = logging.getLogger("raftfast.node")


class NodeOptions(TypedDict, total=False):
    """The keyword arguments of `raftfast.Node`, for functions that pass them on."""

    mode: str
    peers: Iterable[str]
    listen: str | None
    ready_timeout: Duration | None
    host: str | None
    port: int | None
    bus_port: int | None
    announce_ip: str | None
    announce_port: int | None
    announce_bus_port: int | None
    announce_hostname: str
    announce_human_nodename: str
    availability_zone: str
    announce_client_ipv4: str
    announce_client_ipv6: str
    secret: str | bytes | Iterable[str | bytes] | None
    secret_file: str | os.PathLike[str] | None
    bus_cert: str | os.PathLike[str] | None
    bus_key: str | os.PathLike[str] | None
    bus_ca: str | os.PathLike[str] | None
    insecure: bool
    state_machine: StateMachine | None
    data_plane: DataPlane | None
    config: Config | None


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """The addresses that a node listens on and announces.

    `bus_port` 0 takes a free port. `announce_bus_port` 0 announces the port that the bus listens on.
    """

    host: str
    port: int
    bus_port: int
    announce_ip: str
    announce_port: int
    announce_bus_port: int
    labels: Mapping[str, str]
    """Labels that describe the node to clients and people, by their names in `ValkeyCluster.announce`."""

    def address(self, names: PeerNames) -> Address:
        """Returns the address that the node announces.

        Includes the node's name if `peers` lists the address it listens on. A host name that is the only entry must
        be dialled first: several processes may have that name, and each would found a cluster without asking.
        """
        name = f"{self.host}:{self.bus_port}"
        aux = {"tls-port": "0"}
        is_certain = len(names.listed) > 1 or is_loopback(self.host) or announced_ip(self.host)
        if name in names.listed and is_certain:  # otherwise the node finds out later which entry it is
            aux["nodename"] = name
        cport = self.announce_bus_port or self.bus_port
        return labelled(Address(self.announce_ip, self.announce_port, cport, "", aux), self.labels)


def is_hidden(host: str, bound: list[str], names: PeerNames) -> bool:
    """Returns whether `host` was `bound` only to loopback, although the node's peers seem to be on other machines."""
    peers = {peer for peer, _ in names.targets().values()} - {host}
    return all(map(is_loopback, bound)) and not all(map(is_loopback, peers))


def checked_place(
    names: PeerNames,
    listen: str | None,
    host: str,
    port: int | None,
    bus_port: int | None,
    announce_ip: str | None,
    announce_port: int | None,
    announce_bus_port: int | None,
    labels: Mapping[str, str],
) -> ListenAddress:
    """Returns the addresses for these arguments of `Node`. Raises ConfigError or TypeError."""
    if listen is not None and bus_port is not None:
        raise ConfigError("listen already contains the peer port: do not pass bus_port as well")
    if listen is not None:
        if checked_text("listen", listen).lstrip().startswith(":"):  # only a port
            listen = (f"[{host}]" if ":" in host else host or "0.0.0.0") + listen.lstrip()
        host, bus_port = split_address("listen", listen)
        port = bus_port if port is None else port
    elif names.listed and bus_port is None:
        ports = {port for _, port in names.targets().values()}
        if len(ports) > 1:
            raise ConfigError("the peers have different ports: pass listen= with the port of this process")
        bus_port = ports.pop()
        port = bus_port if port is None else port
    elif port is None and bus_port is None:
        bus_port = 0  # a single node needs no known port, and several may run on this machine
    port = 7000 if port is None else port
    if bus_port is None and checked_port("port", port) + BUS_PORT_OFFSET > 65535:
        raise ConfigError(f"port {port} leaves no valid peer port ({port + BUS_PORT_OFFSET}): pass bus_port")
    addresses = ListenAddress(
        checked_text("host", host),
        checked_port("port", port),
        checked_port("bus_port", bus_port if bus_port is not None else port + BUS_PORT_OFFSET),
        announced_ip(host) if announce_ip is None else checked_text("announce_ip", announce_ip),
        checked_port("announce_port", announce_port if announce_port is not None else port),
        checked_port("announce_bus_port", announce_bus_port or 0),
        checked_labels(names, {label: value for label, value in labels.items() if value != ""}),
    )
    address = addresses.address(names)
    try:
        nodesconf.parse_address(nodesconf.format_address(address))
    except ParseError as error:
        raise ConfigError(f"{addresses.announce_ip!r} can't be announced: {error.reason}") from None
    check_length(address, names)
    return addresses


def check_length(address: Address, names: PeerNames) -> None:
    """Raises ConfigError if other nodes would refuse the address with all names in `peers` because of its length."""
    own_name = max(names.listed, key=len, default="")  # the node may learn its name only later
    text = f"{nodesconf.format_address(address)},nodename={own_name},founders={'/'.join(names.listed)}"
    most = MAX_ADDRESS_BYTES - _ADDED_BYTES
    if len(text.encode()) > most:
        what = "the names in `peers` and the labels" if names.listed else "the labels"
        raise ConfigError(f"{what} of this node need {len(text.encode())} bytes, and at most {most} can be announced")


def announced_ip(host: str) -> str:
    """Returns the IP address to announce for `host`.

    Empty if `host` is a name or means all interfaces: peers then use the address that the connection comes from
    (PROTOCOL 2).
    """
    try:
        return "" if ipaddress.ip_address(host).is_unspecified else host
    except ValueError:
        return ""


def checked_text(name: str, value: str) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be str, not {type(value).__name__}")
    return value


def checked_ready_timeout(value: Duration | None) -> float | None:
    """Returns `value` in seconds, or None. Raises TypeError, as for the other arguments of a node."""
    try:
        return checked_timeout("ready_timeout", value)
    except ValueError as error:
        raise TypeError(str(error)) from None


def checked_mode(mode: str, directory: object, names: PeerNames) -> str:
    """Returns `mode` if the node has what that mode needs. Raises ConfigError or TypeError otherwise."""
    if checked_text("mode", mode) not in ("member", "client", "auto"):
        raise ConfigError(f'mode must be "member", "client" or "auto", not {mode!r}')
    if mode == "client" and not names.listed and directory is None:
        raise ConfigError(
            "a client needs `peers`: the addresses of the members, or the data directory of one on this machine"
        )
    if mode != "client" and directory is None:
        raise TypeError('a node needs a directory, unless it has mode="client"')
    return mode


def checked_config(config: Config | None) -> Config:
    """Returns the settings, or the defaults for None. Raises TypeError."""
    if config is None:
        return Config()
    if not isinstance(config, Config):
        raise TypeError(f"config must be a Config, not {type(config).__name__}")
    if config.node_timeout > _LONG_NODE_TIMEOUT:
        seconds = config.node_timeout
        _log.warning("node_timeout is %g seconds, not milliseconds: replacing a failed leader takes that long", seconds)
    return config


def split_address(name: str, value: str) -> tuple[str, int]:
    """Splits `host:port`, with IPv6 addresses in brackets. Raises ConfigError or TypeError."""
    host, colon, port = checked_text(name, value).strip().rpartition(":")
    is_host = host.startswith("[") == host.endswith("]") and (host.startswith("[") or ":" not in host) and host
    if not (colon and is_host and port.isascii() and port.isdigit() and 0 < int(port) <= 65535):
        raise ConfigError(f"{name} must be host:port, such as app-1:7000 or [::1]:7000, not {value!r}")
    if not all(char.isascii() and (char.isalnum() or char in "-._:[]") for char in host):
        raise ConfigError(f"{name} contains a character that host names can't have: {value!r}")
    return host.strip("[]"), int(port)


def checked_peers(peers: Iterable[str]) -> PeerNames:
    """Returns the names in `peers`. Raises ConfigError or TypeError."""
    if isinstance(peers, str):
        raise TypeError("peers must be a list of host:port, not a str")
    listed = sorted("{}:{}".format(*split_address("an entry of peers", peer)) for peer in peers)
    for one, next_one in pairwise(listed):
        if one == next_one:  # probably a typo for another process, which would then be missing
            raise ConfigError(f"peers must list each process once, but {one} is there twice")
    return PeerNames(tuple(listed))


def checked_port(name: str, value: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= 65535:
        raise ConfigError(f"{name} must be from 0 to 65535, not {value!r}")
    return value


_ADDED_BYTES = 150
"""Bytes for what a node adds to its address later: its ip, the id of its shard, and that of a founding that is over."""

_AUX_OF_LABEL = {
    "human_nodename": "nodename",
    "availability_zone": "availability-zone",
    "client_ipv4": "client-ipv4",
    "client_ipv6": "client-ipv6",
}
_AUX_TEXT = r"[-./0-9:A-Z_`a-z\x80-\U0010ffff]*"
_LABELS = {
    "hostname": ("Hostnames", r"[-.0-9A-Za-z]*", "may only contain alphanumeric characters, hyphens or dots"),
    "human_nodename": ("Human node names", _AUX_TEXT, "may not contain spaces, commas and most other punctuation"),
    "availability_zone": ("Availability zones", _AUX_TEXT, "may not contain spaces, commas and most other punctuation"),
    "client_ipv4": ("The address for clients by IPv4", _AUX_TEXT, "must be one of IPv4"),
    "client_ipv6": ("The address for clients by IPv6", _AUX_TEXT, "must be one of IPv6"),
}
_VERSIONS = {"client_ipv4": 4, "client_ipv6": 6}


def checked_label(label: str, value: str) -> str:
    """Returns `value` if a node may announce it as `label`, or if it is empty. Raises ConfigError or TypeError."""
    title, form, fault = _LABELS[label]
    if len(checked_text(label, value)) > 255:
        raise ConfigError(f"{title} must be less than 256 characters")
    if not re.fullmatch(form, value) or (value and label in _VERSIONS and not _is_ip(value, _VERSIONS[label])):
        raise ConfigError(f"{title} {fault}")
    return value


def _is_ip(value: str, version: int) -> bool:
    try:
        return ipaddress.ip_address(value).version == version
    except ValueError:
        return False


def checked_labels(names: PeerNames, labels: Mapping[str, str | None]) -> dict[str, str]:
    """Returns the labels that are not None, checked for a node with these peers. Raises ConfigError or TypeError."""
    given = {label: checked_label(label, value) for label, value in labels.items() if value is not None}
    if "human_nodename" in given and (names.listed or re.search(r":\d+$", given["human_nodename"])):
        raise ConfigError("a human node name can't be a host:port, and can't be used with peers, which names the nodes")
    return given


def labelled(address: Address, labels: Mapping[str, str]) -> Address:
    """Returns the address with these labels. An empty label removes the old one."""
    aux = {_AUX_OF_LABEL[label]: value for label, value in labels.items() if label in _AUX_OF_LABEL}
    hostname = labels.get("hostname", address.hostname)
    return canonical_address(replace(address, hostname=hostname, aux={**address.aux, **aux}))[0]


def labels_of(address: Address) -> dict[str, str]:
    """Returns all labels of an address; missing ones are empty."""
    return {"hostname": address.hostname, **{label: address.aux.get(aux, "") for label, aux in _AUX_OF_LABEL.items()}}


def slot_bits(slots: Iterable[int]) -> int:
    """Returns the slots as a bit mask. Raises ConfigError for an invalid or repeated slot."""
    bits = 0
    for slot in slots:
        if not isinstance(slot, int) or isinstance(slot, bool) or not 0 <= slot < SLOTS:
            raise ConfigError("Invalid or out of range slot")
        if bits >> slot & 1:
            raise ConfigError(f"Slot {slot} specified multiple times")
        bits |= 1 << slot
    return bits
