"""Notices other clusters among `peers`, and stops a node that would serve in place of one (PROTOCOL 8.1).

That happens if a backup is restored on one member, if the old majority returns after `recover`, or if several members
were recovered.
"""

from raftfast.core.context import Context
from raftfast.core.replication.links import LinkInfo
from raftfast.core.severity import ERROR
from raftfast.errors import StorageError

from .peers import Peers

_SPLIT_SECONDS = 30.0
"""Seconds for which the greeting of another cluster counts, and between two errors about it."""

_STARTING = "starting"
_SERVING = "serving"
"""The values of `LinkInfo.rivalry`: the other cluster has a quorum, and waits for its first dials or has ended them."""


class Rivals:
    """The other clusters that answer at entries of `peers`. A member must yield to one in three cases:

    1. It has never had a name or another member, as after `restore`, and its first dial of an entry finds that cluster.
    2. Its own cluster is smaller than half of `peers`, and most entries lead to that one. A running node also waits
       until that cluster dials it, because its `peers` may only be outdated.
    3. It is its cluster's only voter, as after `recover`, and that cluster serves under the same `peers`. At a first
       dial, it is enough that the cluster is about to serve. An old member without a quorum does not count.
    """

    def __init__(self, context: Context, peers: Peers) -> None:
        self._context = context
        self._peers = peers
        myself = context.state.nodes.get(context.node_id)
        is_newcomer = myself is not None and not myself.name and not peers.names_by_id()
        self._newcomer_id = context.node_id if is_newcomer else None
        """This node's id, if it has started without a name and without other members."""
        self._unasked = set(context.names.listed) - {context.name}
        """The entries of `peers` whose first dial has not ended."""
        self._found: dict[str, tuple[str | None, float]] = {}
        """The other cluster to which an entry of `peers` has last led, and until when that counts."""
        self._found_at_start: set[str | None] = set()
        self._serving: set[str] = set()
        """The entries of `peers` whose last greeting has met the condition of case 3."""
        self._dialled_by: str | None = None
        """The last other cluster that has dialled this node."""
        self._next_error_at = 0.0

    def on_unanswered(self, name: str) -> None:
        """Records that a dial has failed, or that its link has ended."""
        self._unasked.discard(name)

    def on_accepted(self, info: LinkInfo) -> None:
        """Records the greeting of a peer that belongs to no other cluster."""
        if info.target is not None:
            self._unasked.discard(info.target)
            self._found.pop(info.target, None)

    def on_foreign(self, info: LinkInfo, now: float) -> None:
        """Records a member of another cluster. Logs an error from time to time if this node is the odd one."""
        context = self._context
        if info.target is None:
            self._dialled_by = info.cluster
        if info.target is None or not info.is_named:
            return
        self._found[info.target] = (info.cluster, now + _SPLIT_SECONDS)
        if info.target in self._unasked:
            self._found_at_start.add(info.cluster)
        if info.rivalry == _SERVING or (info.rivalry == _STARTING and info.target in self._unasked):
            self._serving.add(info.target)
        else:
            self._serving.discard(info.target)
        others = self.names(now)
        is_odd = 2 * len(others) > len(context.names.listed) or len(others) >= len(context.state.nodes)
        if is_odd and now >= self._next_error_at:
            self._next_error_at = now + _SPLIT_SECONDS
            context.log(self._fault(others), ERROR)

    def rivalry_for(self, info: LinkInfo, now: float) -> str:
        """Returns what a member of another cluster that has dialled this node must know for case 3."""
        context = self._context
        name = info.address and info.address.aux.get("nodename")
        if name and name not in context.names.listed:  # its `peers` are outdated
            return ""
        if not (self._is_only_voter or (context.raft.is_leader and not context.raft.has_lost_quorum(now))):
            return ""
        return _STARTING if self.may_have_to_yield(now) else _SERVING

    def names(self, now: float) -> list[str]:
        """Returns the entries of `peers` that have lately answered as members of another cluster."""
        return [name for name in self._context.names.listed if name in self._found and now < self._found[name][1]]

    def may_have_to_yield(self, now: float) -> bool:
        """Returns whether a member must not serve yet: `check` will stop it, or may do so after its first dials."""
        if self._unasked and self._context.phase.is_inside and (self._is_only_voter or self._is_small):
            return True
        return self._must_yield(now)

    def check(self, now: float) -> None:
        if self._must_yield(now):
            raise StorageError(self._fault(self.names(now)))

    def _must_yield(self, now: float) -> bool:
        context = self._context
        if not (self._found and context.phase.is_inside):
            return False
        names = self.names(now)
        if self._is_only_voter and not self._serving.isdisjoint(names):
            return True
        clusters = [self._found[name][0] for name in names]
        for cluster in {*clusters} - {context.cluster_id}:
            is_first = cluster in self._found_at_start
            has_most = 2 * clusters.count(cluster) > len(context.names.listed) and self._is_small
            if (is_first and self._is_newcomer) or (has_most and (is_first or cluster == self._dialled_by)):
                return True
        return False

    @property
    def _is_newcomer(self) -> bool:
        return self._newcomer_id == self._context.node_id  # a node that starts over takes a new id

    @property
    def _is_only_voter(self) -> bool:
        return self._context.raft.voters == {self._context.node_id}

    @property
    def _is_small(self) -> bool:
        context = self._context
        return 2 * len(context.state.nodes.keys() | self._peers.tail.keys()) < len(context.names.listed)

    def _fault(self, others: list[str]) -> str:
        context = self._context
        return (
            f"this node ({context.name or context.node_id}) is in another cluster than {', '.join(others)}: if the "
            "other cluster has the right data, start this node with an empty data directory; otherwise do that with "
            "the other cluster's members, or remove them from `peers`"
        )
