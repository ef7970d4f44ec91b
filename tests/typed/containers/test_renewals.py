"""Renewals of a process that applies late, or gets its answers late."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from client_cluster import on_a_loop
from raftfast import Config, Expired, Node
from raftfast.runtime.facts import NodeFacts
from raftfast.testing import CALM, Simulation
from raftfast.testing.scenarios.service import Service
from raftfast.typed.containers.locks import Lock
from raftfast.typed.router import Router


@on_a_loop
async def test_renewal_that_has_just_failed_does_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    async def propose() -> bool:
        return await answer

    def open_entries(_: NodeFacts) -> set[bytes]:
        answer.set_exception(Expired("the proposal was not decided in time"))  # its task has not seen that yet
        return {b"another:1"}

    async with Node(tmp_path) as node, node.lock("report", ttl=600) as lease:
        monkeypatch.setattr(lease, "_propose_renewal", propose)
        monkeypatch.setattr(NodeFacts, "applies_late", True)
        monkeypatch.setattr(NodeFacts, "open_entries", open_entries)
        monkeypatch.setattr(NodeFacts, "will_apply", lambda _, keys: True)
        with pytest.raises(Expired):
            await lease._renew_despite_pause()


@on_a_loop
async def test_lease_whose_ending_waits_is_renewed_without_an_answer(tmp_path: Path, monkeypatch) -> None:
    async with Node(tmp_path) as node:
        lease = await node.lock("report", ttl=600).acquire()
        monkeypatch.setattr(lease, "_propose_renewal", asyncio.Event().wait)
        monkeypatch.setattr(NodeFacts, "applies_late", True)
        monkeypatch.setattr(NodeFacts, "open_entries", lambda _: {b"renewal:1"})
        monkeypatch.setattr(NodeFacts, "will_apply", lambda _, keys: True)
        await lease.release()
        assert await asyncio.wait_for(lease._renew_despite_pause(), 60)


def test_lock_survives_a_slow_renewal_after_a_very_slow_one() -> None:
    config = Config(node_timeout=2.0)
    simulation = Simulation(1, state_machine=partial(Router, None), command=lambda _: b"", config=config, faults=CALM)
    simulation.form()
    node = next(node for node in simulation.nodes if node is not simulation.leader())
    service = Service(node, count(1 << 40).__next__)

    async def hold() -> None:
        async with Lock(service.access, "lock:report", 4.0):
            await asyncio.sleep(8)

    try:
        holder = service.loop.create_task(hold())
        simulation.run_for(0.5)
        for stall in (2.1, 0.5):
            assert simulation.run_until(service.open_entries, 2.0)
            node.pause(stall)
            assert simulation.run_until(lambda: not service.open_entries(), 3.0)
        assert simulation.run_until(holder.done, 10.0)
        holder.result()
    finally:
        service.loop.end()
