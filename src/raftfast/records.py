"""The contents of `nodes.conf` as values: addresses, node records and whole files.

`hot.nodesconf` parses and formats them. Text fields hold the bytes of the file as UTF-8 with surrogate escapes, so any
bytes survive a round trip.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import NamedTuple

SLOTS = 16384
"""Number of hash slots of a cluster. Slots are numbered 0 to SLOTS - 1."""


def is_loopback(host: str) -> bool:
    """Returns whether `host` is a loopback address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class HardState(NamedTuple):
    """The current term and the node voted for in it, or None if the node has not voted. Both must survive a restart."""

    current_term: int
    voted_for: str | None


@dataclass(frozen=True, slots=True)
class Address:
    """The address of a node: `ip:port@cport[,hostname][,name=value]*`.

    `ip` is empty if it is not known yet; IPv6 addresses have no brackets. `port` is for clients, `cport` for the bus.
    `aux` keeps the order of its fields.
    """

    ip: str
    port: int
    cport: int
    hostname: str = ""
    aux: Mapping[str, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The `host:port` under which `peers` lists this process, or an empty string if it has no such name.

        It is stored as the node's `nodename`. A nodename of any other form is only for people, and several nodes may
        share it.
        """
        name = self.aux.get("nodename", "")
        return name if ":" in name and name.rpartition(":")[2].isdecimal() else ""

    def named(self, name: str) -> Address:
        """Returns this address with `name` as the name of its process."""
        return replace(self, aux={**self.aux, "nodename": name})

    @property
    def is_invited(self) -> bool:
        """Whether another node has proposed this address, and its own node has not become a member yet."""
        return "invited" in self.aux

    def invited(self) -> Address:
        """Returns this address with the mark of `is_invited`."""
        return replace(self, aux={**self.aux, "invited": "1"})


class OpenSlots(NamedTuple):
    """Slots that are moving from or to one node, as pairs of a slot and the other node's id, sorted by slot."""

    migrating: tuple[tuple[int, str], ...] = ()
    importing: tuple[tuple[int, str], ...] = ()

    def having(self, slot: int, *, to: str | None = None, source: str | None = None) -> OpenSlots:
        """Returns these slots with `slot` moving `to` a node or from a `source`.

        With neither, the slot is no longer moving.
        """
        leaving = {**dict(self.migrating), slot: to}
        coming = {**dict(self.importing), slot: source}
        return OpenSlots(_pairs(leaving), _pairs(coming))

    def of_owner(self, slot_bits: int) -> OpenSlots:
        """Returns the slots that can still move, given the slots that the node owns now.

        A node can't import a slot that it owns, nor migrate one that it does not own.
        """
        leaving = tuple(pair for pair in self.migrating if slot_bits >> pair[0] & 1)
        return OpenSlots(leaving, tuple(pair for pair in self.importing if not slot_bits >> pair[0] & 1))


def _pairs(slots: dict[int, str | None]) -> tuple[tuple[int, str], ...]:
    return tuple((slot, node_id) for slot, node_id in sorted(slots.items()) if node_id is not None)


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """A node line (NODESCONF 1.2).

    - `flags`: canonical names in the order written; `()` for `noflags`.
    - `primary_id`: None if the column is `-`.
    - `epoch`: the stored value, which is 0 for a replica that has a primary.
    - `ping_sent`, `pong_recv`: times in milliseconds.
    - `slots`: pairs of the first and last slot, sorted and as long as possible.
    - `migrating`, `importing`: pairs of a slot and a node id, sorted by slot.
    """

    id: str
    ip: str = ""
    port: int = 0
    cport: int = 0
    hostname: str = ""
    aux: dict[str, str] = field(default_factory=dict)
    flags: tuple[str, ...] = ()
    primary_id: str | None = None
    ping_sent: int = 0
    pong_recv: int = 0
    epoch: int = 0
    connected: bool = True
    slots: tuple[tuple[int, int], ...] = ()
    migrating: tuple[tuple[int, str], ...] = ()
    importing: tuple[tuple[int, str], ...] = ()


@dataclass(frozen=True, slots=True)
class NodesConf:
    """A whole `nodes.conf`.

    - `vars`: by the names used in the file. Values are `int` for names that are known to hold a number, otherwise text.
    - `entries`: the log lines, as triples of index, term and AE line.
    - `torn_tail`: bytes that were dropped from the end of the file, if any.
    - `warnings`: things that look wrong but were accepted, one sentence each.
    """

    nodes: tuple[NodeRecord, ...] = ()
    vars: dict[str, int | str] = field(default_factory=dict)
    entries: tuple[tuple[int, int, bytes], ...] = ()
    torn_tail: bytes = b""
    warnings: tuple[str, ...] = ()


class AppFile(NamedTuple):
    """An app state file as `vars` describes it: its name in the folder, its length in bytes, and its CRC64.

    A checksum of 0 has no special meaning.
    """

    name: str
    length: int
    crc: int


@dataclass(frozen=True, slots=True)
class StoredState:
    """The stored state of a node as of index S, which is `last_applied` (PROTOCOL 7).

    - `snapshot_term`: the term of entry S.
    - `nodes`: the node lines. The node's own line has the flag `myself`.
    - `level`: the level that the cluster has agreed on. Above 1, the node's own line has a flag that makes older
      releases refuse the file.
    - `stamps`: the stamps of the last leaders, as text (PROTOCOL 18).
    - `extra`: other names in `vars`. A newer version may have written some. They are kept and written back.
    - `is_filled`: whether the file is filled ahead (NODESCONF 1.10). Its own line then has the flag of that level.
    """

    nodes: Sequence[NodeRecord]
    last_applied: int = 0
    snapshot_term: int = 0
    cluster_id: str | None = None
    joining: bool = False
    raft_leader: str | None = None
    app: AppFile | None = None
    extra: dict[str, int | str] = field(default_factory=dict)
    level: int = 1
    is_filled: bool = False
    stamps: str = ""
