"""Reads a running member's state from its own folder again, beside the state in use (PROTOCOL 14.1).

The log is replayed on a spare machine, because watchers and locks must not see the state go back.
"""

from contextvars import Context

from raftfast.core.member import Member, Origin
from raftfast.errors import SnapshotError
from raftfast.machine_calls import pieces_of
from raftfast.runtime.opening import new_id, restore_state
from raftfast.runtime.storage import Storage, app_of, inspect
from raftfast.statemachine import Replacement

from .digests import Digest, hash_of
from .interfaces import Spare


class _NoChance:
    """The `RandomSource` of a member that only applies its log, and so never uses an election timer."""

    def random(self) -> float:
        return 0.0


def reload_state(
    member: Member, storage: Storage, spare: Spare, context: Context, index: int, verdict: Digest
) -> Replacement:
    """Returns the state that the folder gives at `index`. No compaction may run meanwhile. Blocking.

    The commands run in `context`. Raises SnapshotError unless that state is that of the verdict, and
    passes on the errors of reading it.
    """
    conf = inspect(storage.path)
    origin = Origin.of_file(conf, member.identity.address)
    machine = spare.machine
    restored = restore_state(storage, app_of(conf), machine, member.config, lambda: member.closed)
    restored.replacement.complete()
    reader = Member(origin, member.config, _NoChance(), new_id, machine, restored.sessions, now=0.0)
    reader.raft.commit_index = min(index, reader.raft.log.last_index)
    while reader.raft.last_applied < reader.raft.commit_index:
        if member.closed:
            raise SnapshotError("the node is closing")
        context.run(reader.applier.run, 0.0, lambda began: member.closed)
    compared = spare.compared_state(*verdict.flags)
    if compared is None or hash_of(pieces_of(machine, compared[1], "compared_state")) != verdict.state:
        raise SnapshotError("its data directory does not give the earlier state")
    return spare.replacement()
