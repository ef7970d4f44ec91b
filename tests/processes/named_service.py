"""A service as a user would write it: a node with `peers`, whose state is a list of commands.

`named_service.py FOLDER LISTEN PEER...` writes commands as fast as they are acknowledged. The environment has all other
settings of the node, and may have PAUSE, the seconds between two commands, and BALLAST, the bytes of additional state.
On standard output it prints

- `ready yes` or `ready no WHY`, and `members VOTERS NODES`, whenever that changes, and `cluster ID` once it is ready;
- `done COMMAND` for each that was acknowledged, and `refused COMMAND` for each that can't have had an effect;
- `saw COUNT BEGIN END` for each read of the count of `impatient_client.py`, if the environment has READS.

It answers these lines on standard input:

- `stop` ends the writing, and is answered with `stopped`;
- `tell` is answered with `holds` and all applied commands in their order;
- `forget NAME` is answered with `forgot`, and the error if it was refused.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import secrets
import sys
import time
from contextlib import suppress

import raftfast


class Journal(raftfast.State):
    commands: list[str]
    ballast: str

    @raftfast.command
    def load(self, size: int) -> None:
        self.ballast = size * "x"

    @raftfast.command
    def write(self, command: str) -> None:
        self.commands.append(command)


def say(*words: object) -> None:
    print(f"{' '.join(map(str, words))}\n", end="", flush=True)  # one write, so that a kill leaves no half line


async def write(node: raftfast.Node[Journal]) -> None:
    life, pause = secrets.token_hex(4), float(os.environ.get("PAUSE", "0"))
    with suppress(raftfast.RaftError):
        await node.state.load(int(os.environ.get("BALLAST", "0")))
    for number in itertools.count():
        command = f"{life}-{number}"
        try:
            await node.state.write(command)
        except raftfast.RaftError as error:
            if not error.may_take_effect:
                say("refused", command)
                await asyncio.sleep(0.01)  # the next one may be refused at once, too
        else:
            say("done", command)
        await asyncio.sleep(pause)


async def read(node: raftfast.Node[Journal]) -> None:
    counts = node.dict("counts", int)
    while "READS" in os.environ:
        await asyncio.sleep(0.02)
        began = time.monotonic()
        with suppress(raftfast.RaftError):
            say("saw", await counts.get("count", 0), began, time.monotonic())


async def watch(node: raftfast.Node[Journal]) -> None:
    """Prints what a probe of this process would see, each time it changes."""
    said = ["", ""]
    while True:
        try:
            status, nodes = node.status(), node.cluster.nodes
        except raftfast.NodeClosed as error:
            now = [f"ready no {error}", said[1]]
        else:
            ready = "ready yes" if node.ready else f"ready no {status.waits_for}"
            now = [ready, f"members {len(status.voters)} {len(nodes)}"]
        for line in now:
            if line not in said:
                say(line)
        said = now
        await asyncio.sleep(0.02)


async def main(folder: str, listen: str, *peers: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    node = raftfast.Node.from_env(folder, peers=peers, listen=listen, state=Journal())
    watching = asyncio.create_task(watch(node))
    async with node:
        say("cluster", node.status().cluster_id)
        lines = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        writer = asyncio.create_task(write(node))
        reader = asyncio.create_task(read(node))
        while line := await lines.readline():
            if line == b"stop\n":
                writer.cancel()
                await asyncio.wait([writer])
                say("stopped")
            elif line.startswith(b"forget "):
                try:
                    await node.forget(line.split()[1].decode())
                    say("forgot")
                except raftfast.RaftError as error:
                    say("forgot", repr(error))
            else:
                await node.barrier()
                say("holds", *node.state.commands)
        reader.cancel()
    watching.cancel()


asyncio.run(main(*sys.argv[1:]))
