"""Processes that share a folder in the mode "auto", and clients during an update of the program."""

from __future__ import annotations

import asyncio
import json
import socket
from pathlib import Path

import pytest

import raftfast
from client_cluster import Ledger, site, until
from node_cluster import HOST, PATIENCE, Journal
from raftfast import Node, Rejected, StorageError
from raftfast.cli.node_process import unused_ports
from raftfast.node import takeover

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("end", ["close", "abort"])
async def test_client_takes_over_with_its_calls_lock_and_watch(tmp_path: Path, size: int, end: str) -> None:
    async with site(tmp_path, size, settings={"node_timeout": 1.0}, mode="auto") as s:
        first = s.members[0]
        node_id = first.node_id
        second = await s.server(0)
        assert (first.is_member, second.is_member) == (True, False)
        await until(lambda: second.linked == {node_id})
        counter = second.dict("counter", int)
        watched: list[int] = []
        sizes: list[int] = []

        async def watch() -> None:
            async for change in counter.watch():
                watched.append(change.value)

        async def write(caller: int) -> None:
            for number in range(40):
                await second.state.add(f"{caller}:{number}")
                sizes.append(len(second.state.entries))

        await counter.set("n", 1)
        watching = asyncio.create_task(watch())
        async with second.lock("report", ttl=60) as lease:
            writing = asyncio.gather(*map(write, range(4)))
            await until(lambda: len(sizes) > 10)
            await getattr(first, end)()
            await until(lambda: sizes.append(len(second.state.entries)) or (second.is_member and second.ready))
            await writing
            assert await lease.renew()
            third = await s.server(0)
            assert await third.lock("report").try_acquire() is None
        await third.dict("counter", int).set("n", 2)
        await until(lambda: watched == [1, 2])
        watching.cancel()
        assert sizes == sorted(sizes)
        assert sorted(third.state.entries) == sorted(f"{caller}:{n}" for caller in range(4) for n in range(40))
        assert (second.node_id, len(second.members)) == (node_id, size)


async def test_state_of_the_client_is_stored_by_the_member_that_it_becomes(tmp_path: Path) -> None:
    journals = [Journal() for _ in range(3)]
    first, second, third = (Node(tmp_path / "n", mode="auto", state_machine=journal) for journal in journals)
    async with asyncio.timeout(PATIENCE), first, second:  # without peers, only the folder says where the member is
        await second.propose(b"a")
        await first.abort()
        assert await second.propose(b"b") == b"2"
    assert [command for _, command in journals[1].applied] == [b"a", b"b"]
    async with third:
        assert journals[2].commands == [b"a", b"b"]


async def test_folder_that_is_newer_than_the_client_is_restored(tmp_path: Path) -> None:
    async with site(tmp_path, 1, settings={"node_timeout": 20.0}, mode="auto") as s:
        (first,) = s.members
        second = await s.server(0)
        await second.state.add("a")
        for link in second._known().links.values():
            link._transport.pause_reading()
        unanswered = asyncio.ensure_future(second.state.add("b"))
        await until(lambda: len(first.state.entries) == 2)
        await first.close()
        assert await unanswered == 2
        assert second.state.entries == ["a", "b"]


@pytest.mark.parametrize("has_more", [False, True], ids=["before it has caught up", "afterwards"])
async def test_worker_keeps_its_copy_if_it_starts_over_in_a_lost_folder(tmp_path: Path, has_more: bool) -> None:
    settings = {"node_timeout": 0.5, "replace_after": 1, "disk_reserve_bytes": 0}  # so no member writes its folder anew
    async with site(tmp_path, settings=settings, mode="auto") as s:
        worker = await s.server(0)
        users = worker.dict("users", int)
        await users.set("ann", 1)
        await worker.state.add("a")
        changes = users.watch()
        assert (await anext(changes)).value == 1
        (tmp_path / "server-0").rename(tmp_path / "gone")  # first, or the worker may take it
        await s.members[0].abort()
        await until(lambda: worker.is_member)
        if has_more:
            await until(lambda: worker.ready)
            await worker.state.add("b")
        engine = worker._known()
        await until(lambda: not engine.member.installing)
        first_id = worker.node_id
        engine.driver.leave_path()
        engine.member.lifecycle.give_up("no leader was heard while joining", engine.clock())
        engine.schedule()
        entries = ["a", "b"] if has_more else ["a"]
        assert worker.node_id != first_id
        assert (users.items(), worker.state.entries) == ([("ann", 1)], entries)
        await until(lambda: worker.ready)
        assert await worker.state.add("c") == len(entries) + 1
        await users.set("ann", 2)
        assert (await anext(changes)).value == 2
        assert worker.state.entries == [*entries, "c"]
        await until(lambda: worker.state_digest() == s.members[1].state_digest())


@pytest.mark.parametrize("has_peers", [True, False])
async def test_workers_go_on_if_their_folder_is_removed(tmp_path: Path, has_peers: bool) -> None:
    peers = [f"{HOST}:{unused_ports(1)[0]}"] * has_peers
    first, second, third = (Node(tmp_path / "n", mode="auto", peers=peers) for _ in range(3))
    async with first, second:
        await second.counter("n").add()
        (tmp_path / "n").rename(tmp_path / "gone")
        await until((tmp_path / "n" / "raftfast.member").exists)
        async with third:
            assert [node.is_member for node in (first, second, third)] == [True, False, False]
            assert await third.counter("n").add() == 2
        await first.close()
        assert await second.counter("n").add() == 3
        assert second.is_member


async def test_port_of_another_program_ends_a_start_but_no_running_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(takeover, "_RELOCK_SECONDS", 0.2)
    async with site(tmp_path, 1, mode="auto") as s:
        worker = await s.server(0)
        await worker.state.add("a")
        await s.members[0]._run._listener.close()
        with socket.create_server((HOST, s.members[0].bus_port)):
            await s.members[0].abort()
            await until(lambda: "this worker stays a client" in caplog.text)
            with pytest.raises(OSError, match="cannot listen"):
                await s.server(0)
        await until(lambda: worker.is_member and worker.ready)
        assert await worker.state.add("b") == 2


async def test_error_about_a_folder_in_use_names_the_other_modes(tmp_path: Path) -> None:
    async with Node(tmp_path / "n"):
        with pytest.raises(StorageError, match=r'mode="auto".*mode="client"'):
            await Node(tmp_path / "n").start()


async def test_damaged_folder_ends_the_start(tmp_path: Path) -> None:
    (tmp_path / "nodes.conf").write_text("no line of a node\n")
    with pytest.raises(StorageError, match=r"nodes\.conf"):
        await Node(tmp_path, mode="auto").start()


# ---------------------------------------------------------------------- updates


class NewLedger(Ledger):
    note: str = ""

    @raftfast.command
    def annotate(self, note: str) -> None:
        self.note = note


async def is_agreed(node: Node[NewLedger]) -> bool:
    try:
        await node.state.annotate("new")
    except Rejected:
        return False
    return True


async def test_old_worker_delays_the_new_program_and_never_takes_the_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with site(tmp_path, 1, settings={"node_timeout": 0.5}, mode="auto") as s:
        (first,) = s.members
        old = await s.server(0)
        await old.state.add("a")
        await until(lambda: first._machine.access().tables.table("clients"))
        new = await s.server(0, state=NewLedger())
        with monkeypatch.context() as patch:  # the new worker wins the race for the folder
            patch.setattr(old._run._takeover, "_try", lambda client: asyncio.sleep(0, False))
            await asyncio.sleep(0.2)
            await first.close()
            await until(lambda: new.is_member and new.ready and old.ready)
        assert await old.state.add("b") == 2
        with pytest.raises(Rejected, match="members and clients"):
            await new.state.annotate("too early")

        await new.close()
        await asyncio.sleep(0.5)  # five tries
        assert not old.is_member
        newest = await s.server(0, state=NewLedger())
        assert not await is_agreed(newest)
        assert await old.state.add("c") == 3
        await old.close()
        while not await is_agreed(newest):
            await asyncio.sleep(0.05)


async def test_old_worker_takes_the_folder_in_the_end_if_the_update_is_withdrawn(tmp_path: Path) -> None:
    async with site(tmp_path, 1, settings={"node_timeout": 0.15}, mode="auto") as s:
        (first,) = s.members
        old = await s.server(0)
        await old.state.add("a")
        note = tmp_path / "server-0" / "raftfast.member"
        note.write_text(json.dumps([*json.loads(note.read_text())[:3], "another program"]))
        await first.close()
        assert await old.state.add("b") == 2
        assert old.is_member


async def test_old_client_ends_alone_after_the_grace(tmp_path: Path) -> None:
    async with site(tmp_path, 1, settings={"node_timeout": 0.5, "client_grace": 0.5}) as s:
        old = await s.client()
        await old.state.add("a")
        await s.members[0].close()
        new = await s.server(0, state=NewLedger())
        with pytest.raises(raftfast.RaftError, match=r"Ledger: .*docs/updating\.md"):
            await old.wait_failed()
        assert await is_agreed(new)


@pytest.mark.slow
async def test_rolling_update_of_servers_with_several_workers_fails_no_call(tmp_path: Path) -> None:
    async with site(tmp_path, settings={"node_timeout": 1.0}, mode="auto") as s:
        written: list[str] = []
        serving: dict[Node[Ledger], asyncio.Task[None]] = {}

        async def serve(node: Node[Ledger], name: int) -> None:
            while node in serving:
                entry = f"{name}:{len(written)}"
                await node.state.add(entry)
                written.append(entry)
                await asyncio.sleep(0.02)

        def begin(node: Node[Ledger]) -> Node[Ledger]:
            serving[node] = asyncio.create_task(serve(node, s.nodes.index(node)))
            return node

        async def end(node: Node[Ledger]) -> None:
            await serving.pop(node)
            await node.close()

        old = [[begin(member), begin(await s.server(number))] for number, member in enumerate(s.members)]
        for number, workers in enumerate(old):
            new = [begin(await s.server(number, state=NewLedger())) for _ in workers]
            for worker in workers:
                await end(worker)
            await until(lambda new=new: any(node.is_member and node.ready for node in new))
        while not await is_agreed(new[0]):
            await asyncio.sleep(0.05)
        await asyncio.gather(*[serving.pop(node) for node in list(serving)])
        await new[0].barrier()
        assert sorted(new[0].state.entries) == sorted(written)
        assert new[0].members == tuple(sorted(s.peers))
