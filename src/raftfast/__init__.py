"""raftfast: Raft for Python services, with log compaction and InstallSnapshot.

Services embed a `Node`, usually with a `State`. `Config` holds the settings. `RaftLog`, `wire` and `nodesconf` are
compiled if `COMPILED` is true.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from .config import Config
from .core.member import DataPlane, Event
from .core.metadata.members import ClusterMember
from .core.metadata.view import ClusterView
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
from .node import Node, Session
from .runtime.pubsub import Message
from .statemachine import StateMachine
from .status import LinkStatus, PeerStatus, Status
from .typed.containers.counters import SharedCounter
from .typed.containers.dicts import Change, SharedDict
from .typed.containers.job_puts import TransactionQueue
from .typed.containers.locks import Lease
from .typed.containers.queues.queues import FailedJob, Job, SharedQueue
from .typed.containers.sets import SharedSet
from .typed.containers.transactions import Transaction, TransactionDict
from .typed.large_dict.mapping import LargeDict
from .typed.large_dict.ordered.queries import Index
from .typed.state.state import State, command
from .typed.values.encoding import store_as
from .version import VERSION

if TYPE_CHECKING:
    from . import metrics as metrics
else:

    def __getattr__(name):
        """Imports `raftfast.metrics` on first use, because it needs `prometheus_client`."""
        if name == "metrics":
            return import_module(f"{__name__}.metrics")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__version__ = VERSION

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
