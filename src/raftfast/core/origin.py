"""The initial state of a node: its identity, and the content of its file, which was already read (PROTOCOL 8)."""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import cast

from raftfast.errors import EntryError, ParseError, StorageError
from raftfast.hot import nodesconf
from raftfast.records import Address, HardState, NodeRecord, NodesConf, OpenSlots
from raftfast.valkey_dialect import came_from_server, long_id
from raftfast.version import since

from .consensus import Standing
from .metadata.entries import NodeInfo, NodeJoin, parse_entry
from .metadata.members import ClusterMember, bits_of, canonical_address, record_of
from .metadata.state import ClusterState

_KEPT = frozenset({"availability-zone", "client-ipv4", "client-ipv6", "nodename"})
"""The address fields that a node keeps from its file unless it is told otherwise."""


def place_of(name: str) -> tuple[str, int]:
    host, _, port = name.rpartition(":")
    return host, int(port)


@dataclass(frozen=True, slots=True)
class PeerNames:
    """The `peers` that a user configures: the `host:port` of each process, sorted and without duplicates.

    The port is the peer port, and IPv6 addresses have no brackets. `listed` is empty if the node has no `peers`.
    """

    listed: tuple[str, ...] = ()

    def targets(self) -> dict[str, tuple[str, int]]:
        return {name: place_of(name) for name in self.listed}


@dataclass(frozen=True, slots=True)
class Identity:
    """The id of a node and the address that it announces, without its shard-id. An empty ip is not known yet."""

    node_id: str
    shard_id: str
    address: Address

    @property
    def announced(self) -> Address:
        """The address with its shard-id, as in HELLO and NODE_JOIN."""
        return replace(self.address, aux={**self.address.aux, "shard-id": self.shard_id})

    @property
    def text(self) -> str:
        return nodesconf.format_address(self.announced)

    @property
    def info_text(self) -> str:
        """The address without its shard-id, as in NODE_INFO."""
        return nodesconf.format_address(self.address)

    def record(self, slots: tuple[tuple[int, int], ...], *, learner: bool) -> NodeRecord:
        """Returns the node's own line, for use if the state does not have the node."""
        member = ClusterMember(self.node_id, self.address, self.shard_id, voter=not learner, slot_bits=bits_of(slots))
        return record_of(member, 0, myself=True)


@dataclass(frozen=True, slots=True)
class Origin:
    """The state of a node at its start.

    `entries` are the (index, term, line) above `last_applied`. `claimed_slots` are the slots that a joiner claims once
    it is a member. `is_fresh` means that the node has nothing yet except its identity and perhaps slots.
    `has_servers` is that of `Raft`, and `heir` that of `Context`.
    """

    identity: Identity
    standing: Standing
    state: ClusterState
    hard_state: HardState
    last_applied: int
    snapshot_term: int
    cluster_id: str | None
    entries: tuple[tuple[int, int, bytes], ...] = ()
    claimed_slots: tuple[tuple[int, int], ...] = ()
    is_fresh: bool = False
    open_slots: OpenSlots = field(default_factory=OpenSlots)
    has_servers: bool = False
    heir: str | None = None

    @classmethod
    def fresh(cls, identity: Identity, slots: tuple[tuple[int, int], ...] = ()) -> Origin:
        """Returns the origin of a node that has no log yet and will own these slots."""
        no_term = HardState(0, None)
        return cls(identity, Standing.JOINER, ClusterState(), no_term, 0, 0, None, claimed_slots=slots, is_fresh=True)

    @classmethod
    def of_file(cls, conf: NodesConf, address: Address) -> Origin:
        """Returns the origin that a file describes. `address` is what the node announces now and overrides the file.

        Raises StorageError if no raftfast node can have written the file.
        """
        number = {name: value for name, value in conf.vars.items() if isinstance(value, int)}
        text = {name: value for name, value in conf.vars.items() if isinstance(value, str)}
        myself = next((record for record in conf.nodes if "myself" in record.flags), None)
        if myself is None:
            raise StorageError("nodes.conf has no line for this node")
        shard_id = myself.aux.get("shard-id")
        if shard_id is None:
            raise StorageError("nodes.conf: this node's line has no shard-id")
        last = _logged_address(conf, myself.id) or myself
        if not address.hostname:
            address = replace(address, hostname=last.hostname)
        if not address.ip:
            address = replace(address, ip=last.ip)
        kept = {name: value for name, value in last.aux.items() if name in _KEPT}
        address = replace(address, aux={**kept, **address.aux})
        identity = Identity(myself.id, shard_id, canonical_address(address)[0])
        hard_state = HardState(number.get("currentTerm", 0), text.get("votedFor"))
        last_applied = number.get("lastApplied", 0)
        removed = text.get("removed") == "1" or number.get("removed") == 1
        if number.get("joining") and last_applied == 0:
            standing = Standing.JOINER
            state = ClusterState()
        elif last_applied == 0 and len(conf.nodes) == 1 and len(conf.entries) < (2 if myself.slots else 1):
            return cls.fresh(identity, myself.slots)  # also after a crash between its NODE_JOIN and its SLOT_CHANGE
        else:
            standing = Standing.REMOVED if removed else Standing.MEMBER
            standing = Standing.JOINER if number.get("joining") else standing
            is_unnamed = standing is Standing.JOINER and number.get("level", 1) >= since.UNNAMED_JOINERS
            without_me = is_unnamed or (removed and _only_keeps_the_id(myself, conf))
            lines = [record for record in conf.nodes if not (without_me and record is myself)]
            try:
                state = ClusterState.from_records(lines, number.get("level", 1), text.get("stamps", ""))
            except EntryError as error:
                raise StorageError(f"nodes.conf: {error}") from error
        return cls(
            identity,
            standing,
            state,
            hard_state,
            last_applied,
            number.get("snapshotTerm", 0),
            long_id(text.get("clusterId", "")) or _founder_shard(conf),
            conf.entries,
            myself.slots if standing is Standing.JOINER else (),
            open_slots=OpenSlots(myself.migrating, myself.importing),
            has_servers="hasServers" in text or came_from_server(long_id(text.get("clusterId", ""))),
            heir=text.get("heir"),
        )


def _logged_address(conf: NodesConf, node_id: str) -> Address | None:
    """Returns the address in a node's last NODE_INFO of the log, which is newer than its node line."""
    prefix = b"NODE_INFO %b " % node_id.encode()
    for _, _, line in reversed(conf.entries):
        at = line.find(b" ") + 1
        if line.startswith(prefix, at):
            with suppress(EntryError, ParseError):  # such an entry has no effect
                return canonical_address(nodesconf.parse_address(cast(NodeInfo, parse_entry(line[at:])).address))[0]
    return None


def _only_keeps_the_id(myself: NodeRecord, conf: NodesConf) -> bool:
    """Returns whether a removed node's own line was only added by `Member.records`, to keep its id.

    That is so if the state includes the node's own NODE_FORGET. If the node was told that it is forgotten before it
    applied that entry, its line is still part of the state.
    """
    is_primary = myself.slots or any(record.primary_id == myself.id for record in conf.nodes)
    return "learner" in myself.flags and myself.primary_id is None and not is_primary


def _founder_shard(conf: NodesConf) -> str | None:
    """Returns the cluster id if the file does not name it yet: the shard id in the founder's own join (PROTOCOL 9)."""
    for index, _, line in conf.entries[:1]:
        raw = line.partition(b" ")[2]
        if index != 1 or not raw.startswith(NodeJoin.TYPE):
            return None
        try:
            entry = parse_entry(raw)
        except EntryError as error:
            raise StorageError(f"nodes.conf: the entry at index {index}: {error}") from error
        if isinstance(entry, NodeJoin) and entry.voter:
            return nodesconf.parse_address(entry.address).aux.get("shard-id")
    return None
