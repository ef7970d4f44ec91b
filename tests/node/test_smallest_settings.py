"""No allowed size in `Config` lets an allowed command stop a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import fields
from pathlib import Path

import pytest

from client_cluster import site, until
from node_cluster import HOST, PATIENCE
from raftfast import Config, Node, Rejected, StateMachine
from raftfast.cli import run
from raftfast.cli.node_process import unused_ports
from raftfast.config import _BOUNDS
from raftfast.hot.batch_py import MAX_COMMAND_BYTES

pytestmark = pytest.mark.slow

SIZES = {field.name for field in fields(Config) if field.type == "int"}
SMALLEST = {name: least for name, least, _ in _BOUNDS if name in SIZES}


class Total(StateMachine):
    """Adds up the lengths of its commands. Its snapshot is small enough to be sent byte by byte."""

    total = 0

    def apply(self, index: int, command: bytes) -> None:
        self.total += len(command)

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.total = int(b"".join(pieces) or 0)


async def write_and_add_a_member(folder: Path, settings: dict[str, float], lengths: list[int]) -> None:
    """Sends commands of these lengths at once, and then a short one from each node.

    The long ones come from the follower, so they cross the links in both directions.
    """
    members = site(folder, 2, settings={"node_timeout": 5.0, **settings}, each=lambda: {"state_machine": Total()})
    async with members as s, asyncio.timeout(PATIENCE):
        writers = sorted(s.members, key=lambda node: node.is_leader)
        if settings.get("max_client_nodes") == 0:
            with pytest.raises(Rejected, match="max_client_nodes"):
                await s.client(state_machine=Total())
        else:
            writers.append(await s.client(state_machine=Total()))
        await asyncio.gather(*(writers[0].propose(b"x" * length) for length in lengths))
        for node in writers:
            await node.propose(b"x")
        s.peers.append(f"{HOST}:{unused_ports(1)[0]}")
        machine = Total()
        newcomer = await s.server(2, state_machine=machine)
        await newcomer.propose(b"x")
        assert machine.total == sum(lengths) + len(writers) + 1
        assert not newcomer.status().counters.get("links_refused")


@pytest.mark.parametrize("name", SMALLEST)
async def test_largest_command_works_with_one_size_at_its_minimum(tmp_path: Path, name: str) -> None:
    await write_and_add_a_member(tmp_path, {name: SMALLEST[name]}, [MAX_COMMAND_BYTES])


async def test_largest_command_works_with_all_sizes_at_their_minimum(tmp_path: Path) -> None:
    settings = {**SMALLEST, "max_client_nodes": 1, "max_voters": 3}
    await write_and_add_a_member(tmp_path, settings, [MAX_COMMAND_BYTES])


async def test_burst_may_be_larger_than_the_link_buffer(tmp_path: Path) -> None:
    """A follower sends all its pending commands in one write, also on each new link."""
    await write_and_add_a_member(tmp_path, {"max_link_buffer": 9 << 20}, [5_000_000] * 6)


async def test_large_state_reaches_a_backup_and_a_client_through_the_smallest_link_buffer(tmp_path: Path) -> None:
    async with site(tmp_path, 1, settings={"max_link_buffer": SMALLEST["max_link_buffer"]}) as s:
        await s.members[0].state.add("x" * 3_000_000)
        assert await asyncio.to_thread(run, ["backup", s.peers[0], "--out", str(tmp_path / "backup")]) == 0
        client = await s.client()
        await until(lambda: client.state.entries == s.members[0].state.entries)


def is_log_stored_everywhere(members: list[Node]) -> bool:
    statuses = [node.status() for node in members]
    return min(each.durable_index for each in statuses) == max(each.last_index for each in statuses)


async def test_leader_with_the_smallest_log_takes_a_command_of_each_member_at_once(tmp_path: Path) -> None:
    settings = {"node_timeout": 5.0, "max_log_bytes": 1, "max_pending_bytes": 1}
    async with site(tmp_path, 3, settings=settings, each=lambda: {"state_machine": Total()}) as s:
        for _ in range(20):
            # The followers can commit without the leader's disk. If it falls far behind, `propose` raises Busy.
            await until(lambda: is_log_stored_everywhere(s.members))
            await asyncio.gather(*(node.propose(b"x") for node in s.members))
        assert not any(node.status().counters.get("proposals_over_limit") for node in s.members)


async def test_large_state_is_not_sent_byte_by_byte(tmp_path: Path) -> None:
    settings = {"node_timeout": 5.0, "snapshot_piece_bytes": 1, "trim_keep": 0, "trim_keep_time": 0.0}
    async with site(tmp_path, 1, settings=settings) as s, asyncio.timeout(PATIENCE):
        await s.members[0].state.add("x" * 1_000_000)
        await s.members[0].compact()
        s.peers.append(f"{HOST}:{unused_ports(1)[0]}")
        newcomer = await s.server(1)
        assert newcomer.state.entries == s.members[0].state.entries
        assert newcomer.status().caught_up_by == "snapshot"
        assert newcomer.status().counters["bytes_in"] < 10_000_000
