"""Data with each stored form that level 6 adds opens whole, and its log replays to the state that it gave."""

import shutil
from pathlib import Path

import pytest
from level_6_depot import FORKS, LINKS, Depot, Express, node_in
from stored_data import directory_from

from client_cluster import until
from raftfast import StorageError
from raftfast.typed.edits import command_code
from raftfast.typed.machine.program_tables import CODE

pytestmark = pytest.mark.medium

DATA = Path(__file__).parent / "0.19" / "level_6"
KEYS = ("snapshot", "log")


@pytest.fixture(autouse=True)
def recorded_python(monkeypatch) -> None:
    """Under another version, a killed node replays its log only if it is told to."""
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.15")


def assert_has_details(depot: Depot, key: str) -> None:
    link = depot.rings[key]
    for number in range(LINKS):
        assert link.number == number
        link = link.next
    assert link is depot.rings[key]

    fork = depot.forks[key]
    for _ in range(FORKS):
        fork, other = fork.ways
        assert fork is other
    assert fork.ways == []

    assert repr(depot.sizes[key]) == "Size(width=3, height=4)"
    assert depot.shelves[key].default_factory()["any"] == 0
    assert depot.accounts[key].cents == depot.bank[key].cents == 100
    assert depot.routes[key].stops == depot.routes[f"{key} back"].stops == [key]
    assert depot.parcels[key].labels == ["fragile"]


@pytest.mark.parametrize("source", ["depot", "depot.backup"])
async def test_depot_opens_with_all_its_data(source: str, tmp_path: Path) -> None:
    folder = directory_from(DATA / source, tmp_path / "depot")
    for _ in range(2):  # the second start reads what this version has written
        async with node_in(folder) as node:
            await node.barrier()
            depot = node.state
            for key, note in zip(KEYS, depot.notes, strict=True):
                assert_has_details(depot, key)
                assert note.startswith(key)
                assert note.endswith("name the base class, as in Counting.note(self, ...)")
            assert depot.newest is depot.loaded[-1]
            assert depot.loaded[1::2] == [Express("Rome", hours=2)] * 2
            assert depot.seen == [each for key in KEYS for each in ("0 stops", "1 stops to 'Bern'", f"{key} heavy")]
            in_oslo = depot.by_town.keys("Oslo", limit=10)
            assert list(in_oslo) == ["log heavy", "snapshot heavy", "log light", "snapshot light"]


async def test_recorded_python_counts_for_the_replay(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.16")
    with pytest.raises(StorageError, match=r"Python from 3\.15 to 3\.16"):
        await node_in(shutil.copytree(DATA / "depot", tmp_path / "depot")).start()


async def test_member_in_the_middle_of_an_edit_opens_and_is_confirmed(tmp_path: Path) -> None:
    async with node_in(shutil.copytree(DATA / "edited", tmp_path / "edited")) as node:
        await node.barrier()
        assert node.state.notes == ["EARLIER"]
        await until(lambda: node._member().sessions.unconfirmed == (0, 0))
        assert {"source", "switch"} <= node._machine._router.tables.table(CODE).keys()


FORMS = {
    "depot/app-*": [
        b'{"":6,',
        b'["code","source",',
        rb"\"names\":[[",
        b'"names":["width","height"]',
        b'"first":',
        b'"rest":',
        b'["item",["forks"]',
        b'"default":{"dict":[]',
    ],
    "depot/nodes.conf": [b"needs-raftfast-0.19", b'state fill ["log"]', b'state look ["log"]', b'state note ["log"]'],
    "depot/raftfast.code": [b'"has_stopped": false', b"all parts", b"its source", b"its constants", b"the Python"],
    "edited/app-*": [b" unconfirmed ", b'["code","switch",', b'["code","difference",'],
}


@pytest.mark.parametrize("pattern", FORMS)
def test_recording_has_each_form(pattern: str) -> None:
    """A compaction at the wrong moment would leave a recording without the entries that the other tests replay."""
    (file,) = DATA.glob(pattern)
    data = file.read_bytes()
    assert [form for form in FORMS[pattern] if form not in data] == []
