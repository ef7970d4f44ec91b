"""Real nodes for a history, on loopback sockets and in folders."""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
import shutil
from pathlib import Path
from random import Random

from node_cluster import ELECTIONS, HOST, PATIENCE, PatientConfig, until
from raftfast import Node, State
from raftfast.cli.node_process import unused_ports
from raftfast.errors import SnapshotError
from raftfast.node.restore import restore

from .sites import CLIENT, MEMBERS


class _RefusalWatch(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.refusal: asyncio.Future[str] = asyncio.Future()

    def emit(self, record: logging.LogRecord) -> None:
        if record.getMessage().startswith("refused the snapshot") and not self.refusal.done():
            self.refusal.set_result(record.getMessage())


async def _start(node: Node) -> None:
    """Raises SnapshotError if the node can't read the leader's snapshot. It would only log that, and ask again."""
    watch = _RefusalWatch()
    logging.getLogger("raftfast").addHandler(watch)
    starting = asyncio.ensure_future(node.start())
    try:
        await asyncio.wait([starting, watch.refusal], return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            raise SnapshotError(watch.refusal.result())
        starting.result()
    except BaseException:
        starting.cancel()
        await node.abort()
        raise
    finally:
        logging.getLogger("raftfast").removeHandler(watch)


class Loopback:
    """A `Site` of real nodes in this process."""

    def __init__(self, rng: Random, folder: Path) -> None:
        self.is_held = rng.random() < 0.6
        self._folder = folder
        self._ids: dict[int, str] = {}
        self._secret = secrets.token_hex(24)
        self._peers = [f"{HOST}:{port}" for port in unused_ports(len(MEMBERS))]
        self._config = PatientConfig(
            node_timeout=ELECTIONS,
            heartbeat=0.1,
            agreement_delay=math.inf if self.is_held else 0,
            client_grace=0.3,
            trim_keep=rng.choice([0, 64]),
            trim_keep_time=0,
            disk_reserve_bytes=1 << 20,
        )

    async def start(self, at: int, state: State | None) -> Node:
        place = {"mode": "client"} if at == CLIENT else {"directory": self._folder / str(at), "listen": self._peers[at]}
        node = Node(
            **place, peers=self._peers, secret=self._secret, state=state, config=self._config, ready_timeout=PATIENCE
        )
        node._run.ends_process = False
        await _start(node)
        self._ids[at] = node.node_id
        await until(lambda: bool(node.failure) or node.cluster.size == len(MEMBERS), "all members vote", lambda: [node])
        return node

    async def rest(self) -> None:
        await asyncio.sleep(0.05)

    async def finish_compactions(self, node: Node) -> None:
        machine = node._machine.machine
        compaction = node._running().driver.compaction
        await until(lambda: not (machine.wants_compaction or compaction.is_busy), "it has compacted", lambda: [node])

    async def forget(self, at: int, other: Node) -> None:
        if self._ids[at] in other.cluster.nodes:
            await other.forget(self._ids[at])
        shutil.rmtree(self._folder / str(at))

    async def save_backup(self, node: Node) -> Path:
        path = self._folder / "backup"
        path.unlink(missing_ok=True)
        await node.save_backup(path)
        return path

    async def restore(self, backup: Path) -> None:
        for at in MEMBERS:
            shutil.rmtree(self._folder / str(at))
        restore(str(backup), str(self._folder / "0"))
