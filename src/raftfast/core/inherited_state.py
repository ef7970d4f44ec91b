"""The state that a member has inherited from the client that its process was before (PROTOCOL 17.4)."""

from dataclasses import dataclass, field

from raftfast.errors import ClusterRestored

from .metadata.lineage import Lineage


def restored(finding: str) -> ClusterRestored:
    """Returns the error that ends a process whose copy of the state belongs to another history."""
    return ClusterRestored(f"{finding}: the cluster was probably restored or recovered, so start this process again")


@dataclass(frozen=True, slots=True)
class Ahead:
    """The sessions and the state machine already hold the entries up to `index` of this cluster, at this level.

    The member does not apply their commands again, so the process never sees its copy go back.
    """

    index: int = 0
    cluster_id: str | None = None
    level: int = 1
    lineage: Lineage = field(default_factory=Lineage)

    def check(self, cluster_id: str | None, lineage: Lineage, applied: int) -> None:
        """Raises ClusterRestored if a state at the index `applied` belongs to another history (PROTOCOL 18)."""
        if not self.index:
            return
        if cluster_id != self.cluster_id:
            raise restored("the data directory belongs to another cluster than the state of this process")
        if lineage.contradicts(self.lineage, min(applied, self.index)):
            raise restored("the data directory has another history than the state of this process")
