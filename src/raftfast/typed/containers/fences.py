"""Fences: which writes of this process depend on the lease of a lock or a job. `conditions` has the members' part.

A context variable tells which calls belong to a block, so the tasks that the block starts belong to it too.

The open block of a thread is a *stray* once all its contexts are gone. That happens in a `def` dependency of FastAPI,
which runs in a copy of the request's context. Nothing then tells which code relies on the block, so it fences each
write of its node that is in no other block.
"""

import heapq
from collections.abc import Awaitable, Sequence
from contextvars import ContextVar, Token
from functools import partial
from threading import get_ident
from typing import Any, Protocol
from weakref import ref

from raftfast.errors import LeaseLost
from raftfast.runtime.facts import NodeFacts
from raftfast.runtime.lease_context import ANCHORS

from .tables.conditions import LOST, Row, condition_of, unfenced
from .tables.job_moves import JobMoves

USER_WRITES = (
    b"state ",
    *(b'tables write ["%b:' % kind for kind in (b"dict", b"set")),
    b'tables write_all [[["dict:',
    b'tables write_counted [{"dict:',
    *(b"tables %b " % verb for verb in (b"add", b"increase", b"push", b"update")),
    *(b"tables write_%b " % verb for verb in (b"unchanged", b"with_jobs")),
    *(b"tables %b_job " % verb for verb in (b"put", b"cancel", b"retry", b"delete")),
)
"""How the commands begin that are fenced. Renewals, fetches and releases may run in the context of any holder."""

FENCES: ContextVar[tuple[Fence, ...]] = ContextVar("raftfast.fences", default=())
"""The blocks in which the running code is, or in which its task has begun."""

STRAYS: dict[Fence, object] = {}
"""The strays of all nodes, as keys. Any thread may add one."""

_MAX_STRAYS = 16
"""How many strays one write names, so that many open requests do not make each command large."""


class _Lease(Protocol):
    _fence: Fence | None
    _until: float


class _Anchor:
    """Only the contexts of a thread's block refer to this object, so it is freed with the last of them."""

    __slots__ = ("__weakref__", "fence")

    def __init__(self, fence: Fence) -> None:
        self.fence = fence


class Fence:
    """Makes the writes of the running code depend on a lease, until `end`.

    It also ends if the lease is collected, because an interrupt may skip the end of a block.
    """

    __slots__ = ("_anchor", "_condition", "_lease", "_lost_at", "_origin", "_row", "_tables", "facts")

    def __init__(self, lease: _Lease, facts: NodeFacts, tables: JobMoves, row: Row, may_stray: bool) -> None:
        self._lease = ref(lease)
        self.facts: NodeFacts | None = facts
        """The node whose writes are fenced. None once the fence has ended."""
        self._tables: JobMoves | None = tables
        self._row = row
        self._condition = b""
        self._lost_at: float | None = None
        """When the block has ended, if it had lost its lease."""
        self._anchor: ref[_Anchor] | None = None
        outer = FENCES.get()
        fences = (*[each for each in outer if each.is_up() and not self._replaces(each)], self) if outer else (self,)
        self._origin: Token[tuple[Fence, ...]] | int | None = FENCES.set(fences)
        """The context or the thread in which the block has begun. None once it has ended."""
        if may_stray:
            self._origin = get_ident()  # a token would keep the context alive
            anchor = _Anchor(self)
            ANCHORS.set((*[each for each in ANCHORS.get() if each.fence.is_open()], anchor))
            self._anchor = ref(anchor, partial(STRAYS.__setitem__, self))

    def is_up(self) -> bool:
        """Returns whether the fence still applies to writes."""
        return self.facts is not None and (self._lost_at is not None or self._lease() is not None)

    def is_open(self) -> bool:
        """Returns whether the block has begun and not ended. A signal may have interrupted either step."""
        lease = self._lease()
        return self._origin is not None and lease is not None and lease._fence is self

    def _replaces(self, other: Fence) -> bool:
        """Returns whether `other` is an ended block of the same lock. Jobs have a token, and are never replaced."""
        is_same = other.facts is self.facts and other._row[0] == self._row[0]
        return is_same and other._lost_at is not None and not self._row[2]

    def includes_caller(self) -> bool:
        """Returns whether the running code may belong to the block."""
        return self in FENCES.get() or self in STRAYS

    def end(self, is_lost: bool) -> None:
        """Ends the fence. With `is_lost`, it stays for the tasks that the block has started: they rely on old reads."""
        origin = self._origin
        if origin is None:
            return
        self._origin = None
        fences = FENCES.get()
        # A block may have begun in another context. Nothing could free that one, and its later writes need no lease.
        if isinstance(origin, int):
            self._anchor = None
            STRAYS.pop(self, None)
            ANCHORS.set(tuple([each for each in ANCHORS.get() if each.fence is not self]))
            is_lost = is_lost and origin == get_ident() and self in fences
        elif is_lost:
            try:
                FENCES.reset(origin)
            except ValueError:
                is_lost = False
        if is_lost and self.facts is not None:
            self._lost_at = self.facts.lease_clock()
        else:
            self.facts = self._tables = None
        FENCES.set(fences[:-1] if fences and fences[-1] is self else tuple(each for each in fences if each is not self))

    def condition(self) -> bytes:
        """Returns what must follow a command that depends on the lease."""
        if not self._condition:
            self._condition = condition_of(self._row)
        return self._condition

    def refuses(self) -> bool:
        """Returns whether the fence is up, and this node has seen the end of its lease."""
        tables = self._tables
        return tables is not None and unfenced(tables, self.condition())[1] is not None

    def safe_until(self) -> float:
        """Returns until when the holder relies on the lease."""
        lease = self._lease()
        return 0.0 if lease is None else lease._until

    def reason(self) -> str:
        """Returns why the fence has refused a write, with the cure if the writer may have no part in the block."""
        table, key, token, _, _ = self._row
        name = table.partition(":")[2]
        what = f"the job {key} of the queue {name!r}" if token else f"the lock {name!r}"
        if self in STRAYS:
            return (
                f"{what} was lost. Its block has begun in a context that is gone, as in a `def` dependency of FastAPI, "
                "so it fences all writes outside other blocks until it ends. To spare them, begin the block in the "
                "task or thread that relies on it"
            )
        if self._lost_at is None or self.facts is None:
            return f"{what} was lost"
        return (
            f"this code has the context of a block that lost {what}, and ended "
            f"{self.facts.lease_clock() - self._lost_at:.1f} s ago. If it does not rely on that block, "
            f"{'' if token else 'take the lock again, or '}run it in an empty context: "
            "asyncio.create_task(work(), context=contextvars.Context()), or contextvars.Context().run(work) in a thread"
        )


def fences_for(command: bytes, facts: NodeFacts) -> Sequence[Fence]:
    """Returns the fences of a command that the running code proposes on this node."""
    if not command.startswith(USER_WRITES):
        return ()
    fences = _own_fences(facts)
    return fences if fences or not STRAYS else _strays(facts)


def _own_fences(facts: NodeFacts) -> list[Fence]:
    return [each for each in FENCES.get() if each.facts is facts and each.is_up()]


def _strays(facts: NodeFacts) -> list[Fence]:
    """Returns the strays of a node whose leases end first."""
    strays = []
    for each in STRAYS.copy():
        if not each.is_open():
            STRAYS.pop(each, None)
        elif each.facts is facts:
            strays.append(each)
    return heapq.nsmallest(_MAX_STRAYS, strays, key=Fence.safe_until)


def conditions_of(fences: Sequence[Fence]) -> bytes:
    """Returns what must follow a command with these fences."""
    return b"".join(map(Fence.condition, fences))


async def checked(call: Awaitable[Any], fences: Sequence[Fence]) -> Any:
    """Returns the answer of a command with these fences, or the list of answers. Raises LeaseLost if one is refused."""
    try:
        answer = await call
    finally:
        del call  # an error's traceback keeps this frame, and a cycle would wait for the collector
    if LOST in answer if type(answer) is list else answer == LOST:
        is_partial = answer != LOST and answer.count(LOST) < len(answer)
        raise LeaseLost(f"the write was refused, because {_reason(fences)}").once_sent(is_partial)
    return answer


def _reason(fences: Sequence[Fence]) -> str:
    """Names the first lease that has ended. A block that another thread has left meanwhile no longer tells."""
    suspects = [each for each in fences if each.refuses()] or [each for each in fences if each.facts is None] or fences
    return suspects[0].reason()


def is_refused(facts: NodeFacts) -> bool:
    """Returns whether this node has seen the end of a lease whose block includes the running code."""
    return any(each.refuses() for each in _own_fences(facts))
