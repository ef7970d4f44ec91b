"""The nodes that this member knows, and where to dial them.

They are the applied members and the NODE_JOINs that are not applied yet. All of it follows from the state, the log, the
links and the addresses that nodes announced. Nothing is stored.
"""

from contextlib import suppress

from raftfast.core.context import Context
from raftfast.core.metadata.entries import NodeInfo, NodeJoin, parse_entry
from raftfast.core.origin import place_of
from raftfast.core.phase import Phase
from raftfast.core.replication.cluster_changes import PendingChanges
from raftfast.core.replication.links import NO_CLUSTER, LinkInfo, Links
from raftfast.errors import EntryError, ParseError
from raftfast.hot import nodesconf
from raftfast.messages import ADDRESS_TAKEN_OVER, Removed
from raftfast.records import Address

_TRIES = 4
"""For how many node timeouts a member is dialled at its address, and then by its name."""


class Peers:
    """The other nodes, as one member sees them.

    Invariant: `tail` holds the newest NODE_JOIN of each node id that is in the log but not applied yet, as its index
    and address.
    """

    def __init__(self, context: Context, links: Links, changes: PendingChanges) -> None:
        self._context = context
        self._links = links
        self._changes = changes
        self.tail: dict[str, tuple[int, Address]] = {}
        self.members_changed = True
        """Whether members or addresses have changed since the last `publish_members`."""
        self._by_name: frozenset[str] = frozenset()
        """Members that are dialled by their own names now."""
        self._other_addresses: dict[str, float] = {}
        """Members that announce another address than the state has, and when to propose that for them."""
        self._dials_own_name = False
        self._recognized: dict[str, str | None] = {}
        """For each entry of `peers`, the last free node there whose greeting had a name of this cluster."""
        self.reread()

    def __contains__(self, node_id: object) -> bool:
        """Returns whether the applied state, or a NODE_JOIN that is not applied yet, names the node."""
        return node_id in self._context.state.nodes or node_id in self.tail

    def names_by_id(self) -> dict[str, str]:
        """Returns the names of all other nodes. After a start, some of them are only in the log."""
        context = self._context
        names = {node_id: node.name for node_id, node in context.state.nodes.items()}
        for _, line in context.raft.log.cluster_lines(context.raft.last_applied + 1, context.raft.log.last_index + 1):
            with suppress(EntryError, ParseError):  # such an entry has no effect, which is reported when it is applied
                entry = parse_entry(line.split(b" ", 1)[1])
                if isinstance(entry, (NodeJoin, NodeInfo)):
                    names[entry.node_id] = nodesconf.parse_address(entry.address).name
        return {node_id: name for node_id, name in names.items() if node_id != context.node_id}

    def serves(self, info: LinkInfo) -> bool:
        """Returns whether Raft messages on the link are handled (PROTOCOL 9)."""
        context = self._context
        if self._links.is_foreign(info):
            return False
        if info.node_id in self:
            return True
        if context.phase.is_outside:
            return info.cluster not in NO_CLUSTER and not (context.knows_cluster and info.founders)
        if context.cluster_id is None or info.cluster != context.cluster_id:
            return False
        return info.node_id == context.raft.leader_id or not context.raft.lease_is_live(context.now)

    # ------------------------------------------------------------------ invitations

    def invitation(self, info: LinkInfo, *, is_founder: bool = False) -> NodeJoin | None:
        """Returns the NODE_JOIN that adds the link's peer as a learner, or None if its address is incomplete.

        If the peer was dialled by name, the entry includes that name. Whether it may join says `refusal_of_join`.

        With a state machine, the address is marked as `invited`, unless the peer is a founder. A node of any release
        removes the mark once it is a member, because it then corrects its own address.
        """
        address = info.address
        if address is None or info.node_id is None or "shard-id" not in address.aux:
            return None
        if info.is_named:
            address = address.named(info.target or "")
        if self._context.state_machine is not None and not is_founder:
            address = address.invited()
        return NodeJoin(info.node_id, nodesconf.format_address(address), False)

    def invite(self, info: LinkInfo, now: float) -> None:
        """Proposes a free peer that knows its name as a learner: a leader at once, others after T (PROTOCOL 8.2)."""
        context = self._context
        if not self._is_free(info) or (info.is_named and not self._stands_for_name(info)):
            return
        if context.raft.is_leader or now - info.opened_at > context.config.node_timeout:
            join = self.invitation(info)
            if join is not None and nodesconf.parse_address(join.address).name:
                self._changes.add_wanted(join.encode(), now)

    def _is_free(self, info: LinkInfo) -> bool:
        """Returns whether the link's peer waits for a cluster, and this node could invite it."""
        is_waiting = bool(info.founders) and info.cluster == "joining"
        return is_waiting and self._context.phase.is_inside and info.node_id not in self

    def _stands_for_name(self, info: LinkInfo) -> bool:
        """Returns whether a free peer is the process that was dialled, and has not just got its former address.

        A peer with another name is invited on the link that it dials itself, so an alias does no harm.
        """
        target = info.target or ""
        if not self._names_in(info).isdisjoint(self._context.names.listed):
            self._recognized[target] = info.node_id  # its later greetings have no list
        is_ours = self._recognized.get(target) == info.node_id or info.node_id in self._links.inbound
        return is_ours and info.address is not None and info.address.name in ("", target)

    def _is_of_another_cluster(self, info: LinkInfo) -> bool:
        """Returns whether the peer is free, has only names that this cluster lacks, and does not dial this node."""
        if not self._is_free(info) or info.node_id in self._links.inbound:
            return False
        names = self._names_in(info)
        return bool(names) and names.isdisjoint({*self._context.names.listed, *self.names_by_id().values()})

    @staticmethod
    def _names_in(info: LinkInfo) -> set[str]:
        """Returns the names in a free peer's greeting. It leaves out its `peers` once it has heard of a cluster."""
        return {*info.founders, info.address.name if info.address else ""} - {"", "-"}

    # ------------------------------------------------------------------ the rest of the log

    def reread(self) -> None:
        """Reads the log again, because it was replaced or truncated."""
        log = self._context.raft.log
        self.tail.clear()
        self.on_appended(self._context.raft.last_applied + 1, log.last_index + 1)
        self.members_changed = True

    def on_appended(self, first: int, end: int) -> None:
        """Reads new log lines, so that the nodes they name are known at once."""
        for index, line in self._context.raft.log.cluster_lines(first, end):
            if line.split(b" ", 2)[1] == b"NODE_JOIN":
                with suppress(EntryError):  # it will have no effect, which is reported when it is applied
                    entry = parse_entry(line.split(b" ", 1)[1])
                    if isinstance(entry, NodeJoin):
                        self.tail[entry.node_id] = (index, nodesconf.parse_address(entry.address))
                        self.members_changed = True

    def on_applied(self) -> None:
        index = self._context.raft.last_applied
        self.tail = {node_id: join for node_id, join in self.tail.items() if join[0] > index}

    # ------------------------------------------------------------------ addresses

    def tell_forgotten(self, info: LinkInfo, now: float) -> None:
        """Sends REMOVED to a peer that claims our cluster id but is not a known member.

        It was forgotten, or its join is not in our log yet. The index in the message lets the peer tell which.
        """
        context = self._context
        names_ours = info.cluster is not None and info.cluster == context.cluster_id
        if names_ours and info.node_id not in self and context.phase.is_inside:
            index = context.raft.last_applied
            self._links.send(info, Removed(index, context.raft.log.term_at(index)), now)

    def tick(self, now: float) -> None:
        """Proposes joins and address changes for peers that may not reach the leader, and repeats REMOVED.

        A peer only obeys a REMOVED from a member that has applied enough, so it must be repeated as this member applies
        more.
        """
        for info in list(self._links.outbound.values()):
            if not info.is_named or info.node_id in self:
                continue
            age = now - info.opened_at
            if age > self._context.config.node_timeout and self._is_of_another_cluster(info):
                # That process founds no cluster of its own as long as members of this one dial it.
                text = f"{info.target} leads to {info.peer_ip}, where a process with other `peers` waits for a cluster"
                self._context.report(f"{text}: it is not added", once=text)
                self._links.close(info, ADDRESS_TAKEN_OVER)
            elif age > self._context.config.joiner_timeout:
                # Nothing is sent to an unknown node, so this link would never show that another process has taken over
                # the name.
                self._links.close(info, "the name is dialled again")
        if not self._context.phase.is_inside:
            return
        self._redial_by_name(now)
        for info in self._links.infos.values():
            self.invite(info, now)
        other_addresses: dict[str, float] = {}
        for info in list(self._links.inbound.values()):
            self.tell_forgotten(info, now)
            # checked each time, because its NODE_JOIN may have been applied since it connected
            entry = self._other_address(info)
            if entry is not None:
                node_id = info.node_id or ""
                next_time = now + self._context.config.node_timeout
                other_addresses[node_id] = self._other_addresses.get(node_id, next_time)
                if now >= other_addresses[node_id]:
                    other_addresses[node_id] = next_time
                    self._changes.add_address(entry, now)
        self._other_addresses = other_addresses

    def _redial_by_name(self, now: float) -> None:
        """Dials members by their own names, every other time, if they can't be reached at their addresses.

        The state only follows a member that has moved while there is a leader, and members that have all moved may need
        each other's votes.
        """
        away: frozenset[str] = frozenset()
        nodes = self._context.state.nodes
        linked = self._links.outbound.keys() | {self._context.node_id}
        if now // (_TRIES * self._context.config.node_timeout) % 2 and not nodes.keys() <= linked:
            reached = {nodes[node_id].address.name for node_id in linked & nodes.keys()}
            away = frozenset(
                node_id
                for node_id, node in nodes.items()
                if node_id not in linked and node.address.name not in ("", *reached)
            )
        if away != self._by_name:
            self._by_name = away
            self.members_changed = True

    def _other_address(self, info: LinkInfo) -> NodeInfo | None:
        """Returns the entry that stores the address which a member announces; None if the state already has it."""
        known = self._context.state.nodes.get(info.node_id or "")
        announced = info.announced
        if known is None or announced is None or info.cluster not in (self._context.cluster_id, "joining"):
            return None
        stored = known.address
        if (announced.ip, announced.port, announced.cport) == (stored.ip, stored.port, stored.cport):
            info.announced = None  # a later address in the state is newer than this greeting
            return None
        if known.name and not announced.name:  # it was invited under that name, and has not learned it yet
            announced = announced.named(known.name)
        if stored.is_invited:
            announced = announced.invited()
        return NodeInfo(known.id, nodesconf.format_address(announced), known.nofailover)

    # ------------------------------------------------------------------ targets

    def dial_own_name(self, is_wanted: bool) -> None:
        """Sets whether this node also dials its own name. If another name leads here, its own may lead to a member."""
        self.members_changed |= is_wanted != self._dials_own_name
        self._dials_own_name = is_wanted

    def publish_members(self) -> None:
        """Tells Raft who the members are, and the node whom to dial."""
        context = self._context
        self.members_changed = False
        context.orders.busy = True
        context.orders.dial = {}
        if context.phase is not Phase.FORGOTTEN:
            context.raft.set_members(context.state.nodes.keys() | self.tail.keys(), context.now)
            context.orders.dial = self._targets()

    def _targets(self) -> dict[str, tuple[str, int]]:
        """Returns the addresses to dial: all other `peers`, and the members that none of those names leads to."""
        context = self._context
        heard = self._links.heard_addresses
        named = context.names.targets()
        if not self._dials_own_name:
            named.pop(context.name, None)
        # A joiner that its log names dials all members, because the cluster may have moved or forgotten it.
        if context.node_id not in self:
            return named
        linked = {node_id for node_id, info in self._links.outbound.items() if info.is_named}
        addresses = {node_id: node.address for node_id, node in context.state.nodes.items()}
        addresses |= {node_id: address for node_id, (_, address) in self.tail.items()}
        # Prefer the address that a linked node announced. It may have moved, and the state only follows once we reach
        # it.
        for node_id in (self._links.inbound.keys() & addresses.keys()) | (context.raft.voters - addresses.keys()):
            if node_id in heard:
                addresses[node_id] = heard[node_id]
        # Dial each address once, for the node that was heard last. A process that lost its folder has a new id at the
        # same address, and a second link to it would end the first.
        heard_at = {node_id: number for number, node_id in enumerate(heard)}
        by_place: dict[tuple[str, int], str] = {}
        for node_id in sorted(addresses, key=lambda each: heard_at.get(each, -1)):
            address = addresses[node_id]
            by_place[address.ip or (heard[node_id].ip if node_id in heard else ""), address.cport] = node_id
        targets = named
        for place, node_id in by_place.items():
            is_reached_by_name = node_id in linked or addresses[node_id].name in context.names.listed
            if node_id != context.node_id and all(place) and not is_reached_by_name:
                name = addresses[node_id].name
                targets[node_id] = place_of(name) if node_id in self._by_name and name else place
        return targets
