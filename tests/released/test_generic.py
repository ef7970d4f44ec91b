"""A directory in which 0.19 has ignored the arguments and defaults of type parameters keeps the types that it has."""

from pathlib import Path

import pytest
from generic_shelf import DAY, Box, Order, Orders, Shelf, Stamp
from stored_data import directory_from

import raftfast
from raftfast.typed.edits import command_code

pytestmark = pytest.mark.medium

DATA = Path(__file__).parent / "0.19" / "generic"


@pytest.fixture(autouse=True)
def recorded_python(monkeypatch) -> None:
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.15")


class LongerShelf(Shelf):
    spare: raftfast.LargeDict[str, Box]

    @raftfast.command
    def keep(self, box: Box) -> None:
        self.spare["a"] = box


def test_recording_has_a_snapshot_and_a_log() -> None:
    (snapshot,) = DATA.glob("shelf/app-*")
    assert b'"snapshot number":{"item":5}' in snapshot.read_bytes()
    assert b'put ["log number",{"item":5},"many"]' in (DATA / "shelf" / "nodes.conf").read_bytes()


async def test_values_of_any_type_open_and_replay(tmp_path: Path) -> None:
    folder = directory_from(DATA / "shelf", tmp_path / "shelf")
    boxes = {"snapshot": Box("snapshot"), "snapshot number": Box(5), "log": Box("log"), "log number": Box(5)}
    for kind in (Shelf, Shelf, LongerShelf, LongerShelf):
        async with raftfast.Node(folder, bus_port=0, state=kind()) as node:
            await node.barrier()
            shelf = node.state
            assert shelf.boxes == dict(shelf.rows) == boxes
            assert list(shelf.counts.values()) == [1, "many"] * 2
            assert (shelf.last, shelf.stamps, shelf.stamp) == (Box(5), [Stamp(DAY)] * 2, None)
            assert await shelf.put("log number", Box(5), "many") == Box(5)
            if kind is LongerShelf:
                await shelf.keep(Box(7))
                assert shelf.spare["a"] == Box(7)


async def test_member_publishes_the_types_that_members_of_the_last_release_have(tmp_path: Path) -> None:
    async with raftfast.Node(directory_from(DATA / "shelf", tmp_path / "shelf"), bus_port=0, state=Shelf()) as node:
        await node.barrier()
        schema = node.state._inner.schema
        assert schema.program.text() == schema.agreed.without_names().text()
        programs = node._machine._versions.programs()
        assert programs.own == programs.agreed


async def test_subclass_of_a_bound_keeps_its_fields(tmp_path: Path) -> None:
    folder = directory_from(DATA / "orders", tmp_path / "orders")
    for _ in range(2):
        async with raftfast.Node(folder, bus_port=0, state=Orders()) as node:
            await node.state.add("new")
            assert node.state.rows == {key: Order(key, 100) for key in ("snapshot", "log", "new")}
