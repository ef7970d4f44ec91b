"""Gives back jobs, items that no caller got, and places in the queues of locks when a node stops gracefully."""

import asyncio
import logging
from collections.abc import Callable

from raftfast.runtime.facts import NodeFacts
from raftfast.typed.containers.locks import abandon
from raftfast.typed.containers.tables.job_tables import JobTables

from .endings import excuse_interrupted
from .queues import Job
from .workers import Workers

_MIN_POLL_SECONDS = 0.001
_MAX_POLL_SECONDS = 0.02


async def hand_back(tables: JobTables, facts: NodeFacts, patience: float) -> None:
    """Gives up the jobs of this process, and its places in the queues of locks, before its node closes.

    Waits for the cluster for up to `patience` seconds, or for a node timeout if that is longer. Then it warns of what
    is lost. Locks that are held stay so: a thread may still rely on them.

    A closed node renews no lease. So a node that has one sends or fails its calls first: they may be a holder's writes.
    """
    tables.is_closing = True
    for lease in list(tables.waiting_leases):
        abandon(lease)
    all_workers: list[Workers] = list(tables.workers.values())
    leases = [*facts.young_leases.older, *facts.young_leases.sent]
    jobs = [lease for lease in leases if isinstance(lease, Job)]
    for job in jobs:
        job._interrupt()
    excuse_interrupted(tables)
    await asyncio.sleep(0)  # a worker whose job has just arrived gives it back in its next step
    errands = tables.errands
    timeout = facts.config.node_timeout
    began = facts.clock()
    deadline = began + max(patience, timeout)
    waiting = tables.waiting_calls.ends.copy()

    def is_sent() -> bool:
        # A client keeps its calls during an election, so it gives its member some time to find a leader.
        may_send = facts.is_connected or (facts.has_calls_for_member and facts.clock() < began + timeout)
        # The writes of a lost lock could replace those of its next holder.
        is_holding = may_send and not any(lease._has_lapsed() for lease in leases)
        if facts.is_ready or is_holding or jobs:
            # Later calls don't count: a program may never stop calling.
            return facts.unsent_since() > began + timeout and all(end.done() for end in waiting)
        return not errands.owed

    def is_settled() -> bool:
        return not (errands.owed or any(any(workers.undelivered()) for workers in all_workers))

    if leases:
        await _wait_until(is_sent, facts, deadline)
        facts.fail_unsent()
    for job in jobs:
        job._hand_back()
    if await _wait_until(is_settled, facts, max(deadline, facts.clock() + timeout) if facts.is_ready else deadline):
        for workers in all_workers:
            workers.remove_receipts()
        await _wait_until(lambda: not errands.tasks, facts, facts.clock() + timeout)
    if leases:
        await _wait_until(is_sent, facts, deadline)  # a cancelled body may have made calls meanwhile
        facts.fail_unsent()
    for workers in all_workers:
        items, fetched = workers.undelivered()
        losses = [f"up to {items} of its items may be lost, which `get` has asked for"] if items else []
        losses += [f"up to {fetched} of its jobs may lose an attempt"] if fetched else []
        if losses:
            text = f"the node closes without an answer on queue {workers.queue!r}: {', and '.join(losses)}"
            errands.log(logging.WARNING, text)
    if errands.owed:
        errands.log(logging.WARNING, f"the node closes before it could {', '.join(sorted(set(errands.owed.values())))}")


async def _wait_until(condition: Callable[[], bool], facts: NodeFacts, deadline: float) -> bool:
    """Returns False if the time is over first, or if the node has failed."""
    pause = _MIN_POLL_SECONDS
    while not condition():
        if facts.closing.done() or facts.clock() >= deadline:
            return False
        await asyncio.sleep(pause)
        pause = min(2 * pause, _MAX_POLL_SECONDS)
    return True
