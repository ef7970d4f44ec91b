"""The node for threads: the same names as in `raftfast`, called without `await`.

A blocking node runs an ordinary node in a thread with its own event loop. Each class here wraps the `raftfast` class of
the same name, and its methods have the same signatures.
"""

from raftfast.node.threads.loop_thread import timeout
lazy from raftfast.typed.api import BlockingState as State
lazy from raftfast.typed.api import FailedJob, Transaction, TransactionDict, TransactionQueue

from .node import Node, Session
from .node import ValkeyCluster as ValkeyCluster
from .node import async_node_of as async_node_of
lazy from .containers import Job, Lease, Lock, SharedCounter, SharedDict, SharedQueue, SharedSet

__all__ = [
    "FailedJob",
    "Job",
    "Lease",
    "Lock",
    "Node",
    "Session",
    "SharedCounter",
    "SharedDict",
    "SharedQueue",
    "SharedSet",
    "State",
    "Transaction",
    "TransactionDict",
    "TransactionQueue",
    "timeout",
]
