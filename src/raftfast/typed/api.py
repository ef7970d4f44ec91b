"""All that the node uses of typed state. Import it with `lazy`, so that a raw node never loads this folder.

Its own imports are not lazy: the first use of a name loads the whole folder, so no later call waits for an import.
"""

from .containers import counters, dicts, locks, sets
from .containers.background.periodic import every
from .containers.background.records import record_of
from .containers.background.work import BackgroundWork
from .containers.base import TableAccess
from .containers.counters import SharedCounter
from .containers.dicts import Change, SharedDict, SharedDictBase
from .containers.fences import FENCES, STRAYS, checked, conditions_of, fences_for
from .containers.job_puts import TransactionQueue
from .containers.leases import begin_block, end_block
from .containers.locks import Lease, Lock, singleton
from .containers.names import stored_name
from .containers.open_blocks import OpenBlocks, ending_block
from .containers.outbox import Outbox
from .containers.outbox_moves import waiting_jobs
from .containers.queues import queues
from .containers.queues.queues import FailedJob, Job, SharedQueue
from .containers.sets import SharedSet
from .containers.tables.job_moves import names_of
from .containers.tables.job_tables import JobTables
from .containers.tables.retries import MAX_PAUSE, PAUSE
from .containers.transactions import Transaction, TransactionBlock, TransactionDict, wrong_lease
from .edits.command_code import code_of
from .large_dict.mapping import LargeDict
from .large_dict.ordered.queries import Index
from .shared import NodeCalls, TypedMachine
from .state.state import BlockingState, Call, State, command
from .updates.program_names import Programs
from .values.encoding import store_as

__all__ = [
    "FENCES",
    "MAX_PAUSE",
    "PAUSE",
    "STRAYS",
    "BackgroundWork",
    "BlockingState",
    "Call",
    "Change",
    "FailedJob",
    "Index",
    "Job",
    "JobTables",
    "LargeDict",
    "Lease",
    "Lock",
    "NodeCalls",
    "OpenBlocks",
    "Outbox",
    "Programs",
    "SharedCounter",
    "SharedDict",
    "SharedDictBase",
    "SharedQueue",
    "SharedSet",
    "State",
    "TableAccess",
    "Transaction",
    "TransactionBlock",
    "TransactionDict",
    "TransactionQueue",
    "TypedMachine",
    "begin_block",
    "checked",
    "code_of",
    "command",
    "conditions_of",
    "counters",
    "dicts",
    "end_block",
    "ending_block",
    "every",
    "fences_for",
    "locks",
    "names_of",
    "queues",
    "record_of",
    "sets",
    "singleton",
    "store_as",
    "stored_name",
    "waiting_jobs",
    "wrong_lease",
]
