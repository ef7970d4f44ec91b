"""A counter that three processes share. Any of them may be killed and started again.

raftfast secret cluster.secret
python counter.py 7001          # and 7002, and 7003, each in a terminal of its own
"""

import asyncio
import sys

import raftfast

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]


class Counter(raftfast.State, atomic=True):
    value: int = 0

    @raftfast.command
    def add(self, n: int) -> int:
        self.value += n
        return self.value


async def main(port: str) -> None:
    async with raftfast.Node(
        f"counter-{port}",
        peers=PEERS,
        listen=f"127.0.0.1:{port}",
        secret_file="cluster.secret",
        state=Counter(),
    ) as node:
        while True:
            print(await node.state.add(1), flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
