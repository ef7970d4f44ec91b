"""Checks a CLUSTER command against a cluster state that may lag behind the leader's (NODESCONF 3.3)."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from raftfast.errors import Rejected
from raftfast.valkey.resp.replies import ReplyError

from .command import Client


async def check_state(client: Client, check: Callable[[], object]) -> None:
    """Runs `check`. If it raises ReplyError, catches up with the leader and runs it again.

    This node's cluster state may lag behind the leader's. So an old state refuses nothing, and a valid command costs no
    further read. Raises the errors of `Node.barrier`.
    """
    try:
        check()
    except ReplyError:
        await client.node.barrier()
        check()


@asynccontextmanager
async def checked_change(client: Client, check: Callable[[], object]) -> AsyncIterator[None]:
    """Runs `check_state` before the block, in which the caller asks the node for the change.

    The node catches up before it decides. If it refuses, `check` runs once more, because it has the exact error text.
    """
    await check_state(client, check)
    try:
        yield
    except Rejected as error:
        if not error.may_take_effect:
            check()
        raise
