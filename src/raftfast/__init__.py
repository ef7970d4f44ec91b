"""raftfast: Raft for Python services, with log compaction and InstallSnapshot.

Services embed a `Node`, usually with a `State`. `Config` holds the settings. `RaftLog`, `wire` and `nodesconf` are
compiled if `COMPILED` is true.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from . import process_hooks
from .config import Config
from .errors import (
    Busy,
    ClusterReset,
    ClusterRestored,
    CommandFailed,
    Compacted,
    ConfigError,
    Conflict,
    Dropped,
    EntryError,
    Expired,
    Forgotten,
    InvariantViolation,
    LeaseLost,
    MeetError,
    NodeClosed,
    NotLinearizable,
    ParseError,
    ProposalTimeout,
    ProtocolError,
    RaftError,
    Rejected,
    Replaced,
    SnapshotError,
    StorageError,
    TimedOut,
    Unavailable,
    UnknownOutcome,
)
from .hot import COMPILED, RaftLog, nodesconf, wire
from .messages import Role
from .statemachine import StateMachine
from .status import LinkStatus, PeerStatus, Status
from .version import VERSION

# Only a program that uses these names pays for the node, and for typed state.
lazy from .core.member import DataPlane, Event
lazy from .core.metadata.members import ClusterMember
lazy from .core.metadata.view import ClusterView
lazy from .node import Node, Session
lazy from .runtime.pubsub import Message
lazy from .typed.api import (
    Change,
    FailedJob,
    Index,
    Job,
    LargeDict,
    Lease,
    Outbox,
    SharedCounter,
    SharedDict,
    SharedQueue,
    SharedSet,
    State,
    Transaction,
    TransactionDict,
    TransactionQueue,
    command,
    store_as,
)

if TYPE_CHECKING:
    from . import metrics as metrics
else:

    def __getattr__(name):
        """Imports `raftfast.metrics` on first use, because it needs `prometheus_client`."""
        if name == "metrics":
            return import_module(f"{__name__}.metrics")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__version__ = VERSION

process_hooks.register()

# The modules are named after their implementation. This makes `import raftfast.wire` find the one that is in use.
sys.modules[f"{__name__}.nodesconf"] = nodesconf
sys.modules[f"{__name__}.wire"] = wire

__all__ = [
    "COMPILED",
    "Busy",
    "Change",
    "ClusterMember",
    "ClusterReset",
    "ClusterRestored",
    "ClusterView",
    "CommandFailed",
    "Compacted",
    "Config",
    "ConfigError",
    "Conflict",
    "DataPlane",
    "Dropped",
    "EntryError",
    "Event",
    "Expired",
    "FailedJob",
    "Forgotten",
    "Index",
    "InvariantViolation",
    "Job",
    "LargeDict",
    "Lease",
    "LeaseLost",
    "LinkStatus",
    "MeetError",
    "Message",
    "Node",
    "NodeClosed",
    "NotLinearizable",
    "Outbox",
    "ParseError",
    "PeerStatus",
    "ProposalTimeout",
    "ProtocolError",
    "RaftError",
    "RaftLog",
    "Rejected",
    "Replaced",
    "Role",
    "Session",
    "SharedCounter",
    "SharedDict",
    "SharedQueue",
    "SharedSet",
    "SnapshotError",
    "State",
    "StateMachine",
    "Status",
    "StorageError",
    "TimedOut",
    "Transaction",
    "TransactionDict",
    "TransactionQueue",
    "Unavailable",
    "UnknownOutcome",
    "__version__",
    "command",
    "nodesconf",
    "store_as",
    "wire",
]
