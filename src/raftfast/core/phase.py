"""The phases of a node, from its first start to its removal (PROTOCOL 8).

A phase follows from the log and the applied state, so it is computed and never stored. Any message may change it, and a
node that acted on its last phase could give up a founding that has just been committed.
"""

from enum import Enum

from .consensus import Raft, Standing
from .metadata.sessions import Sessions


class Phase(Enum):
    """The phase of a node's membership in its cluster.

    - `FREE`: it has `peers` and no log. It may found a cluster with them, or be added to theirs.
    - `FOUNDING`: its log holds the joins of the founders and nothing else, and none is committed.
    - `JOINING`: it follows the first leader that it hears, until the applied state names it.
    - `ALONE`: it is a single-node cluster that has neither `peers` nor commands, and may still join another one.
    - `MEMBER`: the applied state names it.
    - `FORGOTTEN`: its cluster has removed it.
    """

    FREE = "free"
    FOUNDING = "founding"
    JOINING = "joining"
    ALONE = "alone"
    MEMBER = "member"
    FORGOTTEN = "forgotten"

    def __init__(self, name: str) -> None:
        self.may_found = name in ("free", "founding")
        """Whether the node may still help to found a cluster."""
        self.is_outside = self.may_found or name == "joining"
        """Whether the node does not belong to a cluster yet."""
        self.is_inside = name in ("alone", "member")
        """Whether the node belongs to a cluster, which may be its own."""


def phase_of(raft: Raft, sessions: Sessions, *, has_peers: bool) -> Phase:
    if raft.standing is Standing.MEMBER:
        # A node with `peers` is never alone: it would found its cluster again under the same ids (PROTOCOL 8.1).
        is_alone = not has_peers and raft.is_alone and not sessions.has_applied_commands
        return Phase.ALONE if is_alone else Phase.MEMBER
    if raft.standing is Standing.REMOVED:
        return Phase.FORGOTTEN
    if has_peers and not raft.log.last_index:
        return Phase.FREE
    # A newcomer may have received only the first lines of the log. A commit shows that its cluster has begun.
    is_founding = has_peers and raft.holds_only_founding and not raft.commit_index
    return Phase.FOUNDING if is_founding else Phase.JOINING
