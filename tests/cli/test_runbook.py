"""Follows the steps of docs/runbook.md at which a wrong choice loses data, after a graceful stop and after a kill."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any

import pytest

import raftfast
from client_cluster import Site, site, until
from node_cluster import ELECTIONS, PATIENCE, running
from raftfast import Node, NodeClosed, StorageError, cli
from recovery import is_recoverable

pytestmark = pytest.mark.slow

RUNBOOK = " ".join((Path(__file__).resolve().parents[2] / "docs" / "runbook.md").read_text().split())
UNDERSTOOD = "--i-understand-that-acknowledged-writes-may-be-lost"

Stop = Callable[[Node[Any]], Awaitable[None]]
Command = Callable[..., Awaitable[str]]


@pytest.fixture(params=[Node.close, Node.abort], ids=["graceful", "killed"])
def stop(request: pytest.FixtureRequest) -> Stop:
    return request.param


@pytest.fixture
def command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs `raftfast` beside the members' folders, checks its exit code, and returns all that it has printed."""
    monkeypatch.chdir(tmp_path)

    async def run(line: str, code: int | None = 0) -> str:
        ended = await asyncio.to_thread(cli.run, line.split())
        text = "".join(capsys.readouterr())
        assert code in (ended, None), text
        return text

    return run


class Words(raftfast.State):
    entries: list[str]

    @raftfast.command
    def add(self, entry: str) -> None:
        self.entries.append(FAULTS.get(id(self), str)(entry))


FAULTS: dict[int, Callable[[str], str]] = {}
"""What the command does to its argument on a member, by the id of that member's state."""


def members(folder: Path, size: int = 3, **options: Any) -> AbstractAsyncContextManager[Site]:
    settings = {"node_timeout": ELECTIONS, "replace_after": 0.1, "shutdown_timeout": 0.0}
    return site(folder, size, settings=settings, **options)


async def leader_first(s: Site) -> list[int]:
    """Waits until all members are voters and have stored that they are members, and returns their numbers."""
    await until(lambda: all(node.cluster.size == len(s.peers) for node in s.members))
    await until(lambda: all(is_recoverable(node.directory) for node in s.members))
    await until(lambda: any(node.is_leader for node in s.members))
    return sorted(range(len(s.members)), key=lambda number: not s.members[number].is_leader)


async def write(entry: str, *nodes: Node[Any]) -> None:
    """Adds an entry, and waits until it is in the state and on the disk of these members."""
    await nodes[0].state.add(entry)
    index = nodes[0].status().last_applied
    await until(lambda: all(min(each.last_applied, each.durable_index) >= index for each in map(Node.status, nodes)))


async def store_and_stop(node: Node[Any], stop: Stop) -> None:
    if stop is Node.abort:
        await node.compact()
    await stop(node)


async def start_empty(s: Site, number: int, **options: Any) -> Node[Any]:
    Path(f"server-{number}").rename(f"aside-{number}")
    return await s.server(number, **options)


async def end_of_log(command: Command, number: int) -> tuple[int, int]:
    """Returns the term and the index that the dry run of `recover` prints. `inspect` must print the same."""
    assert "Run `raftfast recover --dir data` on each" in RUNBOOK
    assert "the highest term, and among those the highest index" in RUNBOOK
    ((index, term),) = re.findall(
        r"ends at index (\d+), term (\d+)", await command(f"recover --dir server-{number}", 1)
    )
    line = rf"  log .*(ends at index {index}, term {term}\n| to {index}, terms \d+ to {term}:)"
    assert re.search(line, await command(f"inspect server-{number}"))
    return int(term), int(index)


async def test_chosen_survivor_has_all_writes(tmp_path: Path, stop: Stop, command: Command) -> None:
    async with members(tmp_path, 5) as s:
        *lost, stale, best = await leader_first(s)
        await write("early", *s.members)
        stop_the_other_way = Node.abort if stop is Node.close else Node.close
        await stop_the_other_way(s.members[stale])
        await write("late", s.members[best])
        await asyncio.gather(*(s.members[number].abort() for number in lost))
        await stop(s.members[best])

        assert await end_of_log(command, best) > await end_of_log(command, stale)
        await command(f"recover --dir server-{best} {UNDERSTOOD}")
        await s.server(best)
        assert (await start_empty(s, stale)).state.entries == ["early", "late"]


async def test_former_leader_with_unacknowledged_entries_is_not_chosen(
    tmp_path: Path, stop: Stop, command: Command
) -> None:
    async with members(tmp_path) as s:
        former, best, lost = await leader_first(s)
        leader = s.members[former]
        await asyncio.gather(s.members[best].abort(), s.members[lost].abort())
        for _ in range(100):
            with suppress(TimeoutError):
                await asyncio.wait_for(leader.state.add("never acknowledged"), 0.002)
        await stop(leader)
        await write("acknowledged", *await asyncio.gather(s.server(best), s.server(lost)))
        await asyncio.gather(*map(stop, filter(running, s.nodes)))

        assert await end_of_log(command, best) > await end_of_log(command, former)
        await command(f"recover --dir server-{best} {UNDERSTOOD}")
        assert (await s.server(best)).state.entries == ["acknowledged"]


async def test_status_tells_whether_a_damaged_folder_is_needed(tmp_path: Path, stop: Stop, command: Command) -> None:
    assert "If `raftfast status` shows a leader, move the directory away" in RUNBOOK
    async with members(tmp_path) as s:
        damaged, other, stale = await leader_first(s)
        await stop(s.members[stale])
        await write("kept", s.members[damaged], s.members[other])
        await stop(s.members[damaged])
        assert ": sound" in await command(f"inspect server-{damaged}")
        file = Path(f"server-{damaged}", "nodes.conf")
        file.write_bytes(file.read_bytes().replace(b"currentTerm ", b"currentTerm 1", 1))
        assert ": line " in await command(f"inspect server-{damaged}", 1)
        await command(f"inspect --repair-tail server-{damaged}", 1)
        with pytest.raises(StorageError, match=": line "):
            await s.server(damaged)

        await until(lambda: s.members[other].status().leader_id is None)
        assert "no leader: waiting for a majority" in await command(f"status {s.peers[other]}", 1)
        await s.server(stale)
        while " leads " not in await command(f"status {s.peers[other]}", None):
            await asyncio.sleep(0.1)
        assert (await start_empty(s, damaged)).state.entries == ["kept"]


async def test_repair_drops_only_the_last_log_line(tmp_path: Path, stop: Stop, command: Command) -> None:
    async with members(tmp_path, 1) as s:
        await write("kept", *s.members)
        await write("last", *s.members)
        await stop(s.members[0])
        assert "nothing to repair" in await command("inspect --repair-tail server-0")
        file = Path("server-0", "nodes.conf")
        damaged = bytearray(file.read_bytes())
        last_line = damaged.rindex(b"\nvars " if stop is Node.close else b"\nlog ")  # a seal and filler may follow it
        damaged[damaged.index(b"\n", last_line + 1) - 2] ^= 1
        file.write_bytes(damaged)
        assert ": line " in await command("inspect server-0", 1)
        if stop is Node.close:  # it leaves no log, so the damaged line belongs to the stored state
            await command("inspect --repair-tail server-0", 1)
            assert file.read_bytes() == damaged
        else:
            assert "dropped" in await command("inspect --repair-tail server-0")
            assert (await s.server(0)).state.entries[0] == "kept"


async def test_node_that_was_restored_by_mistake_refuses_to_start(tmp_path: Path, stop: Stop, command: Command) -> None:
    assert "If you restore only one member, it refuses to start" in RUNBOOK
    async with members(tmp_path) as s:
        healthy, _, odd = await leader_first(s)
        await s.members[healthy].save_backup("night")
        await stop(s.members[odd])
        await write("today", s.members[healthy])
        shutil.rmtree(f"server-{odd}")
        await command(f"restore night --dir server-{odd}")
        for _ in range(2):
            with pytest.raises(StorageError, match="is in another cluster than"):
                await s.server(odd)
        assert (await start_empty(s, odd)).state.entries == ["today"]


async def test_copies_from_one_stop_have_all_writes(tmp_path: Path, stop: Stop, command: Command) -> None:
    async with members(tmp_path) as s:
        await s.members[0].state.add("kept")
        await asyncio.gather(*map(stop, s.members))
        for number in range(3):
            original = Path(f"server-{number}").rename(f"aside-{number}")
            shutil.copytree(original, f"server-{number}", ignore=shutil.ignore_patterns("raftfast.lock"))
            assert ": sound" in await command(f"inspect server-{number}")
        nodes = await asyncio.gather(*map(s.server, range(3)))
        await write("new", *nodes)
        assert [node.state.entries for node in nodes] == [["kept", "new"]] * 3


def lacks_a_module(entry: str) -> str:
    if entry == "fatal":
        raise ImportError("a module is missing")
    return entry


async def test_member_that_has_applied_a_fatal_command_never_logs_it(
    tmp_path: Path, stop: Stop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The command was acknowledged, so skipping it would lose a write."""
    assert "Check that *each* member has logged that line" in RUNBOOK
    async with members(tmp_path, each=lambda: {"state": Words()}) as s:
        able, *others = (s.members[number] for number in await leader_first(s))
        with monkeypatch.context() as patch:
            for node in others:
                patch.setitem(FAULTS, id(node.state), lacks_a_module)
            await able.state.add("fatal")
            await until(lambda: all(node.failure for node in others))
        await asyncio.gather(*map(stop, s.members))

        nodes = await asyncio.gather(*(s.server(number, state=Words()) for number in range(3)))
        await write("next", *nodes)
        assert caplog.text.count("can't be applied") == len(others)
        assert [node.state.entries for node in nodes] == [["fatal", "next"]] * 3


async def test_command_that_each_member_has_logged_is_skipped_for_good(
    tmp_path: Path, stop: Stop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert "Once all are ready, run `raftfast compact --all`" in RUNBOOK

    def program() -> dict[str, Words]:
        state = Words()
        monkeypatch.setitem(FAULTS, id(state), lacks_a_module)
        return {"state": state}

    async with members(tmp_path, each=program) as s, asyncio.timeout(PATIENCE):
        leader, *_ = await leader_first(s)
        await write("before", *s.members)
        with pytest.raises(NodeClosed):
            await s.members[leader].state.add("fatal")

        async def supervise(number: int) -> None:
            """Restarts a member until all have failed: the last one needs a majority to get to the command."""
            await until(lambda: s.members[number].failure)
            await s.members[number].close()
            while True:
                with suppress(ImportError):
                    node = await s.server(number, **program())
                    await until(lambda node=node: node.failure)
                    await node.close()

        async with asyncio.TaskGroup() as group:
            supervisors = [group.create_task(supervise(number)) for number in range(3)]
            await until(lambda: all(node.failure for node in s.members))
            for task in supervisors:
                task.cancel()
        await asyncio.gather(*map(Node.abort, s.nodes))
        (skipped,) = set(re.findall(r"command (\d+) can't be applied", caplog.text))

        monkeypatch.setenv("RAFTFAST_SKIP", skipped)
        nodes = await asyncio.gather(*(s.server(number, **program()) for number in range(3)))
        await asyncio.gather(*(store_and_stop(node, stop) for node in nodes))
        monkeypatch.delenv("RAFTFAST_SKIP")
        nodes = await asyncio.gather(*(s.server(number, **program()) for number in range(3)))
        await write("after", *nodes)
        assert [node.state.entries for node in nodes] == [["before", "after"]] * 3
