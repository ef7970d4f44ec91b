"""One member of the cluster: its fields, and the conversion to and from its node line. Entries change it in `state`."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from types import MappingProxyType
from typing import Final

from raftfast.errors import EntryError
from raftfast.records import SLOTS, Address, NodeRecord

Ranges = tuple[tuple[int, int], ...]

_PORTS: Final = ("client-tls-port", "client-tcp-port", "tls-port")
_OMITTED_IF_EMPTY: Final = ("availability-zone", "client-ipv6", "client-ipv4", "nodename")


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """A node of the cluster, as the applied entries describe it.

    It is never changed, only replaced, so services may keep it. `address` is `frozen` and has no shard-id among its
    fields, because `shard_id` holds it. Bit *n* of `slot_bits` stands for slot *n*.
    """

    id: str
    address: Address
    shard_id: str
    primary_id: str | None = None
    voter: bool = False
    failed: bool = False
    nofailover: bool = False
    slot_bits: int = field(default=0, repr=False)

    @property
    def name(self) -> str:
        """The name under which `peers` lists this node's process; empty if it has none."""
        return self.address.name

    @property
    def place(self) -> str:
        """A key that only one node can have: its name, or else the address of its bus; empty if neither is known."""
        return self.name or (f"{self.address.ip}:{self.address.cport}" if self.address.ip else "")

    @property
    def is_abandoned(self) -> bool:
        """Whether this node was invited, and fell silent before it had joined. It may have given up this id."""
        return self.failed and not self.voter and self.address.is_invited

    @property
    def is_primary(self) -> bool:
        """Whether this node is a primary, which is a node without a primary of its own."""
        return self.primary_id is None

    @property
    def slots(self) -> Ranges:
        """The slots that this node owns, as ascending, maximal (first, last) pairs."""
        return ranges_of(self.slot_bits)


def canonical_address(address: Address) -> tuple[Address, str | None]:
    """Returns the address as `nodes.conf` writes it (NODESCONF 1.2), and its shard-id.

    Equal addresses give equal lines. The main port becomes the TCP port. If the address names a `tcp-port`, its main
    port was the TLS port. `tls-port` is always kept. Other known fields are left out if they are empty, and ports if
    they are 0. Raises EntryError for an invalid port.
    """
    aux = dict(address.aux)
    shard_id = aux.pop("shard-id", None)
    port = address.port
    tcp_port = aux.pop("tcp-port", None)
    if tcp_port is not None:
        aux.setdefault("tls-port", str(port))
        port = _port(tcp_port)
    for name in _PORTS:
        number = _port(aux.pop(name, "0"))
        if number or name == "tls-port":
            aux[name] = str(number)
    kept = {name: value for name, value in aux.items() if value or name not in _OMITTED_IF_EMPTY}
    return Address(address.ip, port, address.cport, address.hostname, kept), shard_id


def frozen(address: Address) -> Address:
    return replace(address, aux=MappingProxyType(dict(address.aux)))


def _port(text: str) -> int:
    if not (text.isascii() and text.isdigit()) or len(text) > 5 or int(text) > 65535:
        raise EntryError(f"{text!r} is not a port")
    return int(text)


def record_of(member: ClusterMember, epoch: int, *, myself: bool = False) -> NodeRecord:
    """Returns the member's node line as a value. `epoch` is the epoch of its shard."""
    flags = (
        ("myself", myself),
        ("master", member.is_primary),
        ("slave", not member.is_primary),
        ("fail", member.failed),
        ("nofailover", member.nofailover),
        ("learner", not member.voter),
    )
    return NodeRecord(
        id=member.id,
        ip=member.address.ip,
        port=member.address.port,
        cport=member.address.cport,
        hostname=member.address.hostname,
        aux={**member.address.aux, "shard-id": member.shard_id},
        flags=tuple(name for name, given in flags if given),
        primary_id=member.primary_id,
        epoch=epoch,
        slots=member.slots,
    )


def member_of(record: NodeRecord) -> ClusterMember:
    """Returns the member that a node line describes.

    The flag `myself`, times, links and open slots are ignored. Raises EntryError for a line that no valid state can
    produce.
    """
    address = Address(record.ip, record.port, record.cport, record.hostname, record.aux)
    kept, shard_id = canonical_address(address)
    if shard_id is None:
        raise EntryError(f"the line of node {record.id} lacks its shard-id")
    if "handshake" in record.flags:
        raise EntryError(f"node {record.id} is in handshake, so it is not a member")
    role = "master" if record.primary_id is None else "slave"
    if {"master", "slave"} & set(record.flags) - {role}:
        raise EntryError(f"the role flag of node {record.id} contradicts its primary field")
    return ClusterMember(
        id=record.id,
        address=frozen(kept),
        shard_id=shard_id,
        primary_id=record.primary_id,
        voter="learner" not in record.flags,
        failed="fail" in record.flags,
        nofailover="nofailover" in record.flags,
        slot_bits=bits_of(record.slots),
    )


def bits_of(ranges: Iterable[tuple[int, int]]) -> int:
    """Returns a number with one bit for each slot of the (first, last) pairs. Raises EntryError for invalid slots."""
    bits = 0
    for first, last in ranges:
        if not 0 <= first <= last < SLOTS:
            raise EntryError(f"slots {first} to {last} are not an ascending range within 0 to {SLOTS - 1}")
        bits |= ((1 << (last - first + 1)) - 1) << first
    return bits


@lru_cache(maxsize=1024)
def ranges_of(bits: int) -> Ranges:
    """Returns the set bits as ascending, maximal (first, last) pairs."""
    ranges = []
    # Searching a string, lowest slot first, avoids the copies that shifting the number would make.
    text = bin(bits)[:1:-1] + "0"
    first = text.find("1")
    while first >= 0:
        last = text.find("0", first) - 1
        ranges.append((first, last))
        first = text.find("1", last + 1)
    return tuple(ranges)
