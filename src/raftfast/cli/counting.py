"""The service that `raftfast demo` runs in each of its processes: it adds 1 to a shared counter, again and again.

The demo reads what the service prints, one line each:

- `ready`, how the node caught up, and the bytes of the snapshots that it got
- `count` and the number that an addition has returned, with `leader` behind it on the leader
- `unsure` for an addition without an answer
- `compacted`, the bytes of log that a compaction has removed, and the bytes of the state

A line on standard input ends the counting. The service then answers each line with `value` and the counter. It ends
with its input, so that no process outlives the demo.
"""

import asyncio
import atexit
import sys

from raftfast import Node, RaftError, State, command
from raftfast.node.internals import engine_of

from .logs import configure
from .nonblocking_stderr import settle

_PAUSE = 0.005
_RETRY_PAUSE = 0.05


class Counter(State):
    """The counter that the processes share."""

    value: int = 0

    @command
    def add(self, n: int) -> int:
        """Returns the new value."""
        self.value += n
        return self.value


async def main() -> None:
    """Counts until a line comes in. The node's arguments come from the environment."""
    async with Node.from_env(state=Counter()) as node:
        status = node.status()
        print("ready", status.caught_up_by, status.counters.get("snapshot_installed_bytes", 0), flush=True)
        activity = engine_of(node).driver.activity
        told = activity.last_compaction
        asked_to_rest = asyncio.Event()
        asyncio.get_running_loop().add_reader(sys.stdin.fileno(), asked_to_rest.set)
        while not asked_to_rest.is_set():
            await _add(node)
            if (last := activity.last_compaction) is not None and last is not told:
                print("compacted", last.log_bytes, last.state_bytes, flush=True)
                told = last
        asyncio.get_running_loop().remove_reader(sys.stdin.fileno())
        while await asyncio.to_thread(sys.stdin.readline):
            await node.barrier()
            print("value", node.state.value, flush=True)


async def _add(node: Node[Counter]) -> None:
    try:
        number = await node.state.add(1)
    except RaftError as error:
        if error.may_take_effect:
            print("unsure", flush=True)
        await asyncio.sleep(_RETRY_PAUSE)
    else:
        print("count", number, "leader" if node.is_leader else "", flush=True)
        await asyncio.sleep(_PAUSE)


if __name__ == "__main__":
    configure("plain", "info")
    atexit.register(settle)  # Python prints the traceback of an error before that
    asyncio.run(main())
