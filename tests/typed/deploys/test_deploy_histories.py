"""No history of deploys that keeps to docs/updating.md loses a write, stops a node, or makes members differ."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest

from .history import History
from .loopback import Loopback
from .socketless import Socketless, VirtualLoop

pytestmark = pytest.mark.medium


@pytest.mark.raft_seeds(24)
def test_without_sockets(raft_seed: int) -> None:
    rng = Random(raft_seed)
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(History(rng, Socketless(rng)).run())


@pytest.mark.slow
@pytest.mark.raft_seeds(1)
async def test_on_real_nodes(raft_seed: int, tmp_path: Path) -> None:
    rng = Random(raft_seed)
    await History(rng, Loopback(rng, tmp_path)).run()
