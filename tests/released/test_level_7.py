"""Data with each stored form that level 7 adds opens whole, and its log replays to the state that it gave."""

from pathlib import Path

import pytest
from level_7_venue import HOUSE_RULES, PRICES, Booking, BoxOffice, Cue, Curtain, Lamp, Stage, bookings_of, node_in
from record_level_7 import KEYS, without_moves
from stored_data import directory_from

from raftfast.typed.edits import command_code

pytestmark = pytest.mark.medium

DATA = Path(__file__).parent / "0.20" / "level_7"
BOOKINGS = {name: booking for key in KEYS for name, booking in bookings_of(key).items()}


@pytest.fixture(autouse=True)
def recorded_python(monkeypatch) -> None:
    """Under another version, a killed node replays its log only if it is told to."""
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.15")


def exactly(booking: Booking) -> tuple[str, set[str]]:
    """Times in one zone are equal whatever their `fold`."""
    return repr(booking), booking.model_fields_set


@pytest.mark.parametrize("source", ["office", "office.backup"])
async def test_office_opens_without_a_trace_of_its_failed_commands(source: str, tmp_path: Path) -> None:
    folder = directory_from(DATA / source, tmp_path / "office")
    expected = list(map(exactly, BOOKINGS.values()))
    with without_moves():
        for _ in range(2):  # the second start reads what this version has written
            async with node_in(folder, BoxOffice) as node:
                await node.barrier()
                office = node.state
                assert list(office.bookings) == list(BOOKINGS)
                assert list(map(exactly, office.bookings.values())) == list(map(exactly, office.history)) == expected
                assert list(office.by_area.keys("box", limit=10)) == ["log box", "snapshot box"]
                assert list(office.by_area.keys("roof", limit=10)) == []
                assert office.revenue == 260
                assert office.letters.pending() == [("ticket log box", 0.0, None), ("bill log box", 0.0, "log box")]
                assert len(node.queue("letters", str)) == 6


@pytest.mark.parametrize("source", ["office", "office.backup"])
async def test_each_job_of_the_office_reaches_its_queue_once_and_in_order(source: str, tmp_path: Path) -> None:
    async with node_in(directory_from(DATA / source, tmp_path / "office"), BoxOffice) as node:
        letters = node.queue("letters", str)
        expected = [f"{kind} {name}" for name in BOOKINGS for kind in ("ticket", "bill")]
        assert [await letters.get() for _ in expected] == expected
        assert len(letters) == 0
        assert node.state.letters.pending() == []


@pytest.mark.parametrize("source", ["stage", "stage.backup"])
async def test_stage_opens_with_all_its_details(source: str, tmp_path: Path) -> None:
    folder = directory_from(DATA / source, tmp_path / "stage")
    for backup in (tmp_path / "first.backup", tmp_path / "second.backup"):
        async with node_in(folder, Stage) as node:
            await node.barrier()
            stage = node.state
            for key in KEYS:
                *things, prop = stage.things[key]
                assert things == [Lamp(60), Cue(7), Curtain(4), {1: HOUSE_RULES}, PRICES]
                assert things[3][1] is stage.rules[key]
                assert type(things[3]) is type(stage.casts[key]) is frozendict
                assert stage.casts[key] == {"actors": 3}
                assert prop.labels == stage.props[key].labels == [key]
            await node.save_backup(backup)
        written = backup.read_bytes()
        assert b'["constant",["rules","snapshot"]]' in written  # a restored copy keeps its mark
        assert b'{"at":["props","snapshot"]}' in written
        assert b'{"at":["props","log"]}' in written


OFFICE = [
    b'{"":7,',
    rb"\"is_atomic\":true,\"outboxes\":[\"letters\"]",
    rb"\"its effect\":",
    b'["outbox","",',
    b'["queue:letters",',
    b'"letters":[',
    b'[Europe/Berlin][fold=1]"',
    b'"?":4}',
    b'"?":["area","guest","seats","starts"]',
]
STAGE = [
    b'{"frozendict":',
    b'["constant",',
    b'"is_constant":true',
    b'{"at":["props",',
    *(b'"record":"level_7_venue:%s"' % name for name in (b"Lamp", b"Cue", b"Curtain")),
]
FORMS = {
    "office/app-*": [*OFFICE, b'["ticket snapshot box",0.0,null]'],
    "office.backup": [*OFFICE, b"\nlevel 7\n", b'["ticket log box",0.0,null]'],
    "office/nodes.conf": [
        b"needs-raftfast-0.20",
        b" level 7 ",
        b'state book ["log stalls",{"area":"stalls"',
        b"tables new_job_id []",
        b'tables write_with_jobs [{},{},[["outbox",',
        b'state book ["log stalls",{"area":"roof"',
        b'state book ["log box",',
        b'"__fields_set__?":',
    ],
    "stage/app-*": STAGE,
    "stage.backup": STAGE,
    "stage/nodes.conf": [b'state fill ["log"]', b'state label ["log"]'],
    "office/raftfast.code": [b'"has_stopped": false'],
    "stage/raftfast.code": [b'"has_stopped": false'],
}


@pytest.mark.parametrize("pattern", FORMS)
def test_recording_has_each_form(pattern: str) -> None:
    """A compaction at the wrong moment would leave a recording without the entries that the other tests replay."""
    (file,) = DATA.glob(pattern)
    data = file.read_bytes()
    assert [form for form in FORMS[pattern] if form not in data] == []
