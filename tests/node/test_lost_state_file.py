"""A node refuses a folder that has lost a file. The error names a way out, and that way brings the data back."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from raftfast import Config, Node, State, StorageError, command
from raftfast.cli import run as run_command
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.runtime import storage
from raftfast.runtime.divergence.comparison import Comparison, ComparisonTimes
from raftfast.runtime.storage import Disk

DAMAGES: dict[str, Callable[[Path], object]] = {
    "missing": Path.unlink,
    "cut": lambda file: file.write_bytes(b""),
    "changed": lambda file: file.write_bytes(file.read_bytes().swapcase()),
}


async def store(node: Node[None]) -> None:
    await node.dict("users", int).set("ann", 8)
    await node.compact()


@pytest.mark.parametrize("damage", DAMAGES)
async def test_lone_member_comes_back_from_a_backup(damage: str, tmp_path: Path) -> None:
    folder = tmp_path / "data"
    async with Node(folder) as node:
        await store(node)
        await node.save_backup(tmp_path / "backup")
    DAMAGES[damage](*folder.glob("app-*"))
    with pytest.raises(StorageError, match=r"move the data directory away; .* no others, use `raftfast restore`"):
        await Node(folder).start()
    folder.rename(tmp_path / "old")
    assert run_command(["restore", str(tmp_path / "backup"), "--dir", str(folder)]) == 0
    async with Node(folder) as node:
        assert node.dict("users", int)["ann"] == 8


class Seats(State):
    sold: int = 0

    @command
    def sell(self) -> None:
        self.sold += 1


@pytest.mark.parametrize("mode", ["member", "auto"])
@pytest.mark.parametrize(("left", "gone"), [("raftfast.member", "raftfast.code"), ("raftfast.code", "raftfast.member")])
async def test_log_that_is_lost_before_the_first_snapshot_is_noticed(
    mode: str, left: str, gone: str, tmp_path: Path
) -> None:
    folder = tmp_path / "data"
    node = Node(folder, state=Seats())
    await node.start()
    await node.state.sell()
    await node.abort()
    for file in (folder / "nodes.conf", folder / gone, *folder.glob("app-*")):
        file.unlink()
    with pytest.raises(StorageError, match=f"nodes.conf is missing, but {left} shows"):
        await Node(folder, mode=mode, state=Seats()).start()
    assert not (folder / "nodes.conf").exists()


async def test_folder_of_a_start_that_stored_nothing_is_new(tmp_path: Path) -> None:
    storage.Storage.open(tmp_path, claims=True)[0].close()
    async with Node(tmp_path, state=Seats()) as node:
        await node.state.sell()
        assert node.state.sold == 1


async def test_folder_of_a_slow_start_that_failed_is_new(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ticks: asyncio.Queue[None] = asyncio.Queue()

    async def fail_after_ticks(*args: object, **options: object) -> None:
        for _ in range(3):
            await ticks.get()
        raise OSError(errno.EADDRINUSE, "the port is in use")

    with monkeypatch.context() as patch:
        patch.setattr("raftfast.node.divergence.PACE", ComparisonTimes(tick=0.01))
        patch.setattr(Comparison, "tick", lambda self: ticks.put_nowait(None))
        patch.setattr("raftfast.node.run.listen", fail_after_ticks)
        with pytest.raises(OSError, match="the port is in use"):
            await Node(tmp_path, state=Seats()).start()
    assert [file.name for file in tmp_path.iterdir()] == ["raftfast.lock"]
    async with Node(tmp_path, state=Seats()) as node:
        await node.state.sell()
        assert node.state.sold == 1


@pytest.mark.slow
async def test_member_gets_the_state_from_the_others(tmp_path: Path) -> None:
    peers = [f"{HOST}:{port}" for port in unused_ports(3)]
    folder = tmp_path / "0"

    def member(number: int) -> Node[None]:
        return Node(tmp_path / str(number), peers=peers, listen=peers[number], config=Config(node_timeout=0.3))

    nodes = [member(number) for number in range(3)]
    await asyncio.gather(*(node.start() for node in nodes))
    try:
        await store(nodes[0])
        await nodes[0].close()
        DAMAGES["missing"](*folder.glob("app-*"))
        with pytest.raises(StorageError, match="move the data directory away; then start with an empty one"):
            await member(0).start()
        folder.rename(tmp_path / "old")
        async with member(0) as node:
            assert await node.dict("users", int).get("ann") == 8
    finally:
        await asyncio.gather(*(node.close() for node in nodes))


def test_file_that_may_not_be_read_is_no_reason_to_give_the_folder_up(run, tmp_path: Path) -> None:
    class Forbidding(Disk):
        def open(self, path: str, flags: int) -> int:
            raise PermissionError(errno.EACCES, "Permission denied")

    async def main() -> None:
        async with Node(tmp_path) as node:
            await store(node)

    run(main())
    app = storage.app_of(storage.inspect(tmp_path / "nodes.conf"))
    with pytest.raises(StorageError, match=r"Permission denied$"):
        storage.check_app(str(tmp_path), app, Forbidding())
