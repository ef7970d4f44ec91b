"""A folder opens whose snapshot an earlier release has written with the key `null`, which JSON does not allow."""

import asyncio
import shutil
from pathlib import Path

import pytest
from record_none_keys import node_in

import raftfast

pytestmark = pytest.mark.medium

SALES = [("null", 1), (None, 4), ("{null:", 1)]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = shutil.copytree(Path(__file__).parent / "0.14" / "none_keys", tmp_path / "folder")
    assert snapshot_in(folder).count(b",null:3,") == 3
    return folder


def snapshot_in(folder: Path) -> bytes:
    (file,) = folder.glob("app-*")
    return file.read_bytes()


async def assert_has_all_sales(node: raftfast.Node) -> None:
    await node.barrier()
    for counts in (node.state.sales, node.state.large, node.state.by_day[1][0]):
        assert list(counts.items()) == SALES


async def test_corrected_program_opens_the_folder_and_stores_json_after_the_agreement(folder: Path) -> None:
    for _ in range(2):
        async with node_in(folder, str | None) as node:
            await assert_has_all_sales(node)
    async with node_in(folder, str | None, agreement_delay=0) as node, asyncio.timeout(30):
        while node.status().agreed_program != node.status().program:
            await asyncio.sleep(0.01)
    assert snapshot_in(folder).count(b",null,4,") == 3
    async with node_in(folder, str | None) as node:
        await assert_has_all_sales(node)


async def test_program_with_the_wrong_hint_refuses_the_folder_and_keeps_it(folder: Path) -> None:
    stored = snapshot_in(folder)
    with pytest.raises(raftfast.RaftError, match="start the program that wrote it"):
        await node_in(folder, str).start()
    assert snapshot_in(folder) == stored
