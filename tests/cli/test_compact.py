"""`raftfast compact`, and what `raftfast status` and the metrics show of running compactions and installs."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import re
import shutil
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from node_cluster import CONFIG, ELECTIONS, HOST, PATIENCE, Cluster
from raftfast import Node, StateMachine
from raftfast.cli import run
from raftfast.cli.node_process import unused_ports
from raftfast.cli.view import compaction_progress
from raftfast.metrics import NodeCollector
from raftfast.node.internals import engine_of

pytestmark = pytest.mark.medium

PIECE_BYTES = 32 << 10


class Gated(StateMachine):
    """A state of two pieces. While `gate` is closed, its snapshot and its restore stop halfway."""

    snapshot_is_copy = True

    def __init__(self) -> None:
        self.gate = threading.Event()
        self.gate.set()
        self.is_waiting = False
        self.error: Exception | None = None

    def apply(self, index: int, command: bytes) -> None:
        pass

    def snapshot(self) -> Iterable[bytes]:
        if self.error is not None:
            raise self.error
        return self._gated([bytes(PIECE_BYTES)] * 2)

    def restore(self, pieces: Iterable[bytes]) -> None:
        list(self._gated(pieces))

    def _gated(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        for number, piece in enumerate(pieces):
            if number == 1:
                self.is_waiting = not self.gate.is_set()
                assert self.gate.wait(PATIENCE)
            yield piece


class Members(Cluster):
    def __init__(self, folder: Path, count: int, **changes: Any) -> None:
        super().__init__(folder, replace(CONFIG, **changes))
        self.names = sorted(f"{HOST}:{port}" for port in unused_ports(count))
        self.machines = [Gated() for _ in self.names]

    def make(self, number: int, **changes: Any) -> Node:
        settings = {"peers": self.names, "listen": self.names[number], "config": self.config}
        self.nodes[number] = Node(self.folder / str(number), state_machine=self.machines[number], **settings)
        return self.nodes[number]

    async def elect(self, number: int) -> None:
        leader = next(node for node in self.live if node.is_leader)
        if leader is not self[number]:
            await leader.transfer_leadership(self.names[number])


@asynccontextmanager
async def members_of(folder: Path, count: int, **changes: Any) -> AsyncIterator[Members]:
    """Gives members that owe no compaction, and have 10 KiB of applied log. The first one leads."""
    members = Members(folder, count, **changes)
    try:
        nodes = await members.start(*range(count))
        await members.elect(0)
        await asyncio.gather(*(node.compact() for node in nodes))
        await nodes[0].propose(b"x" * (10 << 10), wait=True)
        await asyncio.gather(*(node.barrier() for node in nodes))
        yield members
    finally:
        for machine in members.machines:
            machine.gate.set()
        await members.close()


@pytest.fixture
def cli(capsys: pytest.CaptureFixture[str]) -> Callable[..., Any]:
    """Gives a function that runs a command beside the event loop, checks its exit code, and returns its output."""

    async def call(*words: str, code: int = 0) -> tuple[str, str]:
        result = await asyncio.to_thread(run, words)
        output = capsys.readouterr()
        assert result == code, output
        return output

    return call


def compacted(out: str) -> list[str]:
    return [line.partition(": compacted in ")[0] for line in out.splitlines()]


async def test_only_the_given_member_is_compacted(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 2) as members:
        out, err = await cli("compact", members.names[1])
        assert (compacted(out), err) == ([members.names[1]], "")
        assert re.search(r", log 1\d\.\d KiB -> 0 bytes, state 6\d\.\d KiB -> 6\d\.\d KiB$", out)
        other, own = json.loads((await cli("status", members.names[0], "--json")).out)["members"]
        assert own["stored_log_bytes"] == 0 < other["stored_log_bytes"]
        assert own["last_compaction"]["reason"] == "request"
        assert own["running_compaction"] is own["restore_percent"] is None
        assert (await cli("status", members.names[0])).out.endswith("0 bytes  request\n")


async def test_table_does_not_call_new_members_outdated(tmp_path: Path, cli) -> None:
    members = Members(tmp_path, 2)
    try:
        nodes = await members.start(0, 1)
        await members.until(lambda: all("compactions" in node.status().counters for node in nodes), "both compact")
        reports = json.loads((await cli("status", members.names[0], "--json")).out)["members"]
        assert [report["last_compaction"]["reason"] for report in reports] == ["outdated"] * 2
        out = (await cli("status", members.names[0])).out
        assert (out.count("  upkeep\n"), out.count("outdated")) == (2, 0)
    finally:
        await members.close()
    running = {"reason": "outdated", "written_bytes": 0, "expected_bytes": 0, "seconds": 0.0}
    assert compaction_progress(running).startswith("is compacting (upkeep)")


async def test_members_take_turns_and_the_current_leader_is_last(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 3) as members:
        a, b, c = members.names
        assert compacted((await cli("compact", b, "--all")).out) == [b, c, a]

        for machine in members.machines:
            machine.gate.clear()
        command = asyncio.create_task(cli("compact", b, "--all"))
        await members.until(lambda: members.machines[1].is_waiting, "the first compaction runs")
        await members.elect(2)
        assert [machine.is_waiting for machine in members.machines] == [False, True, False]
        for machine in members.machines:
            machine.gate.set()
        assert compacted((await command).out) == [b, a, c]


async def test_failures_name_their_causes_and_the_other_members_are_compacted(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 3) as members:
        a, b, c = members.names
        members.machines[1].error = ValueError("no\nsnapshot \x1b[2J")
        await members[2].close()
        alone = (await cli("compact", b, code=1)).err.removesuffix("\n")
        assert alone.startswith(f"{b}: snapshot() has raised ValueError")
        assert alone.isprintable()
        out, err = await cli("compact", a, "--all", code=1)
        assert compacted(out) == [a]
        assert err == f"{alone}; {c}: Connection refused\n"


async def test_member_that_ends_during_its_compaction_is_a_failure(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 1) as members:
        (machine,) = members.machines
        machine.gate.clear()
        command = asyncio.create_task(cli("compact", *members.names, code=1))
        await members.until(lambda: machine.is_waiting, "the compaction runs")
        ending = asyncio.create_task(members[0].abort())
        out, err = await command
        machine.gate.set()
        await ending
        assert not out
        assert err.startswith(f"{members.names[0]}: ")


async def test_terminal_shows_progress_and_an_interrupt_leaves_the_compaction_running(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 1, node_timeout=ELECTIONS) as members:
        (name,) = members.names
        progress = rf"{name} is compacting \(request\): 32\.\d KiB of about 6\d\.\d KiB in "
        count = members[0].status().counters["compactions"]
        members.machines[0].gate.clear()
        screen, terminal = pty.openpty()
        # A test run in the background of a shell inherits an ignored SIGINT.
        program = "import signal as s, raftfast.cli as c; s.signal(s.SIGINT, s.default_int_handler); exit(c.run())"
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", program, "compact", name, stderr=terminal)
        os.close(terminal)
        try:
            shown = b""
            while len(re.findall(progress.encode(), shown)) < 2:
                shown += await asyncio.to_thread(os.read, screen, 1000)
        finally:
            process.send_signal(signal.SIGINT)
            await process.wait()
            os.close(screen)
        assert process.returncode == 130
        assert re.search(progress, (await cli("status", name)).out)

        members.machines[0].gate.set()
        await members.until(lambda: not engine_of(members[0]).driver.storage.log_bytes, "the log is dropped")
        await cli("compact", name)
        assert members[0].status().counters["compactions"] == count + 2, "a repeated question begins no compaction"


async def test_replacement_of_a_lost_member_can_be_followed(tmp_path: Path, cli, monkeypatch) -> None:
    monkeypatch.setattr("raftfast.runtime.storage.disk.PIECE_BYTES", PIECE_BYTES)
    async with members_of(tmp_path, 3, node_timeout=ELECTIONS, replace_after=ELECTIONS, trim_keep=2) as members:
        a, _, c = members.names
        while not all(node.status().boundary_index for node in members.live):
            await members[0].propose(b"x", wait=True)
        lost = members[2].node_id
        await members[2].close()
        shutil.rmtree(tmp_path / "2")
        members.machines[2].gate.clear()
        joining = asyncio.create_task(members.start(2))
        await members.until(lambda: members.machines[2].is_waiting, "the restore runs")

        rows = json.loads((await cli("status", a, "--json")).out)["members"]
        assert {row["id"]: (row["error"], row.get("restore_percent")) for row in rows if row["name"] == c} == {
            lost: ("another member has its address", None),
            members[2].node_id: (None, 49),
        }
        assert (await cli("status", a)).out.count("installing a snapshot: 49 %") == 1
        assert members[2].status().waits_for.endswith(" bytes: 49 % read")
        assert "it knows no members yet: " in (await cli("compact", c, "--all", code=1)).err

        registry = CollectorRegistry()
        registry.register(NodeCollector(next(node for node in members.live if node.is_leader)))

        def ratio() -> float | None:
            return registry.get_sample_value("raftfast_peer_snapshot_progress_ratio", {"peer": c})

        await members.until(lambda: ratio() == 1, "the leader knows that all has arrived")
        of_c = [(each.name, each.value) for m in registry.collect() for each in m.samples if each.labels == {"peer": c}]
        assert len(of_c) == len(dict(of_c)), "no series is there twice"
        assert dict(of_c)["raftfast_peer_connected"] == 1
        members.machines[2].gate.set()
        await joining
        assert ratio() is None


async def test_stranger_at_the_address_of_a_member_is_not_compacted(tmp_path: Path, cli) -> None:
    async with members_of(tmp_path, 3) as members:
        a, b, c = members.names
        await members[2].close()
        async with Node(tmp_path / "stranger", peers=[c]):
            out, err = await cli("compact", a, "--all", code=1)
        assert (compacted(out), err) == ([b, a], f"{c}: another node has its address\n")
