"""A crash at each system call: afterwards all acknowledged data is there, and nothing else.

The storage runs on a disk that records its changes. For each moment of this record, the tests open and compare all
folders that a crash can leave. Other tests leave out one kind of call, to show that the comparison notices its absence.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, note, settings
from hypothesis import strategies as st
from storage_disks import (
    MY_ID,
    OTHER_ID,
    Facts,
    Image,
    RecordingDisk,
    crash_images,
    facts_of,
    facts_of_image,
    line,
    state_of,
    wait_until_freed,
    write,
)

from platforms import linux_only
from raftfast.errors import StorageError
from raftfast.hot import nodesconf
from raftfast.records import AppFile, HardState
from raftfast.runtime.storage import Storage, old_files
from stored_file import check_file

pytestmark = pytest.mark.medium


@dataclass
class Run:
    """A storage on a recording disk, and the states that may be found after a crash at each step.

    If `writes` is set, appends of lines alone go through the storage's writer. Each of `steps` is (number of notes at
    its end, state after it, states that may be found during it).
    """

    folder: Path
    deaf: frozenset[str] = frozenset()
    writes: bool = False
    steps: list[tuple[int, Facts, list[Facts]]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.disk = RecordingDisk(self.deaf)
        self.storage, _ = Storage.open(self.folder, disk=self.disk)
        self.hard = HardState(0, None)
        self.index = self.term = 0
        self.body: bytes | None = None
        self.app: AppFile | None = None
        self.lines: tuple[bytes, ...] = ()
        self.facts: Facts = None

    def _done(self, under_way: list[Facts]) -> None:
        wait_until_freed()
        self.steps.append((len(self.disk.notes), self._told(), [self.facts, *under_way, self._told()]))
        self.facts = self._told()

    def _told(self) -> Facts:
        return self.hard, self.index, self.term, self.body, self.lines

    def append(self, hard: HardState | None, cut: int | None, names: str) -> None:
        """Appends one line for each letter of `names`. If `cut` is given, first drops all but `cut` lines above S."""
        old_hard, hard = self.hard, hard or self.hard
        kept = self.lines if cut is None else self.lines[:cut]
        new = tuple(line(hard.current_term, name) for name in names)
        first = self.index + len(kept) + 1
        if self.writes and hard == old_hard and cut is None:
            write(self.storage, first, new)
        else:
            self.storage.append(None if hard == old_hard else hard, None if cut is None else first, first, list(new))
        at = (self.index, self.term, self.body)
        parts: list[Facts] = [(old_hard, *at, self.lines[:count]) for count in range(len(kept), len(self.lines) + 1)]
        self.hard, self.lines = hard, kept + new
        parts += [(hard, *at, kept + new[:count]) for count in range(len(new) + 1)]
        self._done(parts)

    def rewrite(self, advance: int | None, hard: HardState | None = None, body: bytes | None = None) -> None:
        """Moves S by `advance` lines and keeps the rest. None installs a state above all lines."""
        self.hard = hard or self.hard
        if advance is None:
            self.index, self.lines = self.index + len(self.lines) + 3, ()
        else:
            self.index, self.lines = self.index + advance, self.lines[advance:]
        self.term = self.term or self.hard.current_term
        if body is not None:
            self.app, self.body = self.storage.write_app(self.index, [body[:1], body[1:]]), body
        state = state_of(self.index, self.term, app=self.app)
        self.storage.rewrite(state, None if advance is None else self.index, hard_state=hard)
        self._done([])

    def reset(self, hard: HardState) -> None:
        """Drops all data, as CLUSTER RESET and the step-down of a joiner do."""
        self.hard, self.index, self.term, self.body, self.app, self.lines = hard, 0, 0, None, None, ()
        self.storage.rewrite(state_of(0), None, hard_state=hard, reset=True)
        self._done([])

    def install(self, pieces: int, hard: HardState | None = None) -> None:
        """Receives a snapshot in pieces, with an append after each, and installs it above all lines."""
        body = b"%d bytes that came in pieces" % pieces
        snapshot = MY_ID.encode() + b" a node line\napp %d %016x\n" % (len(body), nodesconf.crc64(body)) + body
        incoming = self.storage.incoming(self.index + 100, len(snapshot))
        size = len(snapshot) // pieces + 1
        for start in range(0, len(snapshot), size):
            incoming.write(start, snapshot[start : start + size])
            self.append(None, None, "i")
        _, app = incoming.finish()
        self.hard, self.index, self.term = hard or self.hard, self.index + 100, self.hard.current_term
        self.app, self.body, self.lines = app, body, ()
        self.storage.rewrite(state_of(self.index, self.term, app=app), None, hard_state=hard)
        self._done([])

    def rewrite_meanwhile(self, advance: int, body: bytes) -> None:
        """Moves S. Appends lines between the pieces of the app state, which must be in the new file too."""
        index = self.index + advance

        def pieces() -> Iterator[bytes]:
            for number in range(len(body)):
                self.append(None, None, "m")
                yield body[number : number + 1]

        app = self.storage.write_app(index, pieces())
        self.append(HardState(self.hard.current_term + 1, OTHER_ID), None, "v")
        self.index, self.lines = index, self.lines[advance:]
        self.app, self.body = app, body
        self.storage.rewrite(state_of(index, self.term, app=app), index)
        self._done([])

    def reopen(self) -> None:
        """Closes the storage and opens it again, which folds the file."""
        self.storage.close()
        self.storage, _ = Storage.open(self.folder, disk=self.disk)
        self._done([])

    def allowed(self, count: int) -> list[Facts]:
        """Returns the states that may be found after `count` notes and a crash."""
        before: Facts = None
        for end, after, under_way in self.steps:
            if count < end:
                return under_way
            before = after
        return [before]


@pytest.fixture(autouse=True)
def remove_files_after_each_test(tmp_path):
    yield
    shutil.rmtree(tmp_path, ignore_errors=True)


def faults(
    run: Run,
    counts: list[int] | None = None,
    *,
    coarse: bool = False,
    sample: Callable[[list[Image]], list[Image]] = lambda images: images,
) -> Iterator[str]:
    """Yields a sentence for each fault in the folders that crashes leave. The tests expect none.

    `counts` says after how many notes to crash. None means after each. `sample` chooses among the folders of one crash.
    """
    check_file(run.storage)
    run.storage.close()
    seen: dict[frozenset[tuple[str, bytes]], Facts | StorageError] = {}
    cuts = range(len(run.disk.notes) + 1) if counts is None else counts
    for count in cuts:
        allowed = run.allowed(count)
        for image in sample(list(crash_images(run.disk.notes[:count], coarse=coarse))):
            key = frozenset(image.items())
            if key not in seen:
                seen[key] = outcome(image)
            facts = seen[key]
            if isinstance(facts, StorageError):
                yield f"after {count} notes: {facts}"
            elif facts not in allowed:
                yield f"after {count} notes: {facts} is found, {allowed} may be"


def outcome(image: Image) -> Facts | StorageError:
    """Opens the folder, and returns its content or the error."""
    try:
        return facts_of_image(image)
    except StorageError as error:
        return error


def votes_and_lines(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "ab")
    run.append(HardState(2, None), None, "")
    run.append(HardState(2, OTHER_ID), None, "c")
    run.append(None, None, "d")


def cut_in_place(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(HardState(2, OTHER_ID), None, "a")
    run.append(None, None, "bcd")
    run.append(HardState(3, MY_ID), 2, "xy")
    run.append(None, 3, "")


def cut_of_several_pages(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "abc" * 50)
    run.append(HardState(2, None), 2, "x")


def cut_behind_the_vote(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "abc")
    run.append(HardState(2, OTHER_ID), None, "")
    run.append(None, 1, "n")
    run.append(HardState(3, None), None, "o")
    run.append(HardState(4, OTHER_ID), 1, "")


def rewrites_with_app_state(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "abc")
    run.append(HardState(2, OTHER_ID), None, "d")
    run.rewrite(2, body=b"first state")
    run.append(None, None, "e")
    run.rewrite(1, body=b"second state")


def written_by_a_thread(run: Run) -> None:
    run.writes = True
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "ab")
    run.append(HardState(2, OTHER_ID), None, "c")
    run.append(None, None, "d")
    run.append(None, 3, "xy")
    run.append(None, None, "z")
    run.rewrite(2)
    run.append(None, None, "e")


def install(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID), body=b"old")
    run.append(None, None, "abc")
    run.rewrite(None, HardState(2, None), body=b"installed")
    run.append(HardState(2, OTHER_ID), None, "d")


def appends_during_a_rewrite(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID), body=b"old")
    run.append(None, None, "abc")
    run.rewrite_meanwhile(2, b"new")
    run.append(None, None, "z")


def snapshot_in_pieces(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID))
    run.append(None, None, "ab")
    run.install(3, HardState(4, None))
    run.append(HardState(4, OTHER_ID), None, "c")


def reset(run: Run) -> None:
    run.rewrite(0, HardState(5, MY_ID), body=b"old")
    run.append(None, None, "ab")
    run.reset(HardState(0, None))
    run.append(HardState(1, OTHER_ID), None, "c")
    run.reset(HardState(1, None))


def restarts(run: Run) -> None:
    run.rewrite(0, HardState(1, MY_ID), body=b"state")
    run.append(HardState(2, OTHER_ID), None, "ab")
    run.append(HardState(3, None), None, "")
    run.reopen()
    run.append(HardState(3, MY_ID), 1, "c")
    run.reopen()


SCENARIOS = [
    votes_and_lines,
    cut_in_place,
    cut_of_several_pages,
    cut_behind_the_vote,
    rewrites_with_app_state,
    written_by_a_thread,
    install,
    appends_during_a_rewrite,
    snapshot_in_pieces,
    reset,
    restarts,
]


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_no_data_is_lost_if_the_node_crashes_at_any_call(tmp_path, scenario):
    """Tries each moment, each byte at which a write may be torn, and each set of names that may be stored."""
    run = Run(tmp_path / "live")
    scenario(run)
    assert list(faults(run)) == []


@pytest.mark.parametrize(
    ("call", "scenario"),
    [
        ("fdatasync", votes_and_lines),
        ("fdatasync", cut_in_place),
        ("fdatasync", written_by_a_thread),
        ("fsync", rewrites_with_app_state),
        ("fsync", cut_behind_the_vote),
        ("fsync", install),
        ("fsync_folder", rewrites_with_app_state),
        ("fsync_folder", install),
    ],
)
def test_comparison_notices_a_missing_sync(tmp_path, call, scenario: Callable[[Run], None]):
    run = Run(tmp_path / "live", frozenset({call}))
    scenario(run)
    assert any(faults(run, coarse=True))


@linux_only
@pytest.mark.parametrize("scenario", [cut_behind_the_vote, rewrites_with_app_state, install, reset])
def test_no_data_is_lost_if_the_node_crashes_while_old_files_shrink(tmp_path, monkeypatch, scenario):
    monkeypatch.setattr(old_files, "STEP_BYTES", 200)
    run = Run(tmp_path / "live")
    run.disk.allows_shortening = lambda folder: True
    run.storage.free_in_steps(0)
    run.rewrite(0, HardState(1, MY_ID), body=b"x" * 500)
    scenario(run)
    run.rewrite(0, body=b"last")
    assert sum(note[::2] == ("truncate", 200) for note in run.disk.notes) >= 3
    assert list(faults(run, coarse=True)) == []


def test_comparison_notices_a_cut_that_removes_the_vote(tmp_path, monkeypatch):
    """Replaces `Storage._cut` by a function that always cuts in place, and then appends the vote again."""

    def cut(self, conf, index, hard, text):
        conf.cut(index)
        conf.append(hard, text)
        self._hard = hard
        return True

    monkeypatch.setattr(Storage, "_cut", cut)
    run = Run(tmp_path / "live")
    cut_behind_the_vote(run)
    assert any("is found" in fault for fault in faults(run, coarse=True))


def test_comparison_notices_an_append_after_an_unsynced_cut(tmp_path, monkeypatch):
    """The new bytes may reach the disk, but the shorter size may not. Then old bytes follow the new ones."""
    run = Run(tmp_path / "live")
    run.rewrite(0, HardState(1, MY_ID))
    run.append(HardState(2, OTHER_ID), None, "a")
    run.append(None, None, "bcdefghi")
    monkeypatch.setattr(run.disk, "fdatasync", lambda fd: None)
    run.append(HardState(3, MY_ID), 1, "x")
    assert any("line" in fault for fault in faults(run, coarse=True))


def test_comparison_notices_an_app_file_removed_before_the_commit(tmp_path, monkeypatch):
    run = Run(tmp_path / "live")
    run.rewrite(0, HardState(1, MY_ID), body=b"old")
    old = run.app
    assert old is not None
    rename = RecordingDisk.rename

    def early(self, source, target):
        self.unlink(run.storage.file(old.name))
        rename(self, source, target)

    monkeypatch.setattr(RecordingDisk, "rename", early)
    run.rewrite(0, body=b"new")
    assert any("app state file" in fault for fault in faults(run, coarse=True))


# Sequences.

TERMS = st.integers(0, 2)
VOTES = st.sampled_from([None, MY_ID, OTHER_ID])
NAMES = st.text("abcdef", max_size=3)
STEPS = st.one_of(
    st.tuples(st.just("append"), TERMS, VOTES, st.none() | st.integers(0, 4), NAMES),
    st.tuples(st.just("rewrite"), TERMS, VOTES, st.none() | st.integers(0, 4), st.none() | st.binary(max_size=5)),
)


def play(run: Run, steps: list[tuple]) -> None:
    """Runs the steps, adjusted so that each of them is allowed."""
    run.rewrite(0, HardState(1, None))
    for kind, more, vote, position, what in steps:
        term = run.hard.current_term + more
        hard = HardState(term, vote if more or run.hard.voted_for is None else run.hard.voted_for)
        position = None if position is None else min(position, len(run.lines))
        if kind == "append":
            run.append(hard, position, what)
        else:
            run.rewrite(position, hard, what)
        check_file(run.storage)


@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=st.lists(STEPS, max_size=8), writes=st.booleans(), seed=st.integers(0, 1 << 32))
def test_no_data_is_lost_by_a_crash_in_a_random_sequence(tmp_path_factory, steps, writes, seed):
    folder = tmp_path_factory.mktemp("crash")
    run = Run(folder / "live", writes=writes)
    play(run, steps)
    notes = run.disk.notes
    counts = sorted(random.Random(seed).sample(range(len(notes) + 1), min(4, len(notes))))
    note(f"seed {seed}, crash after notes {counts}")
    assert list(faults(run, [*counts, len(notes)], coarse=True)) == []
    assert facts_of(folder / "live") == run.facts
    shutil.rmtree(folder)


def test_no_data_is_lost_by_sampled_crashes_in_a_long_run(tmp_path, shown_seed):
    """Writes hundreds of lines at once, and large states. The moments of the crashes and the folders are sampled."""
    rng = random.Random(shown_seed)
    run = Run(tmp_path / "live")
    run.rewrite(0, HardState(1, None), body=b"")
    for number in range(30):
        run.append(HardState(run.hard.current_term + rng.randint(0, 1), None), None, "x" * rng.randint(0, 300))
        if rng.random() < 0.3 and run.lines:
            run.append(None, rng.randrange(len(run.lines)), "y")
        if number % 7 == 6:
            run.rewrite(rng.randint(0, len(run.lines)), body=rng.randbytes(9) * 20_000)
    counts = sorted(rng.sample(range(len(run.disk.notes) + 1), 25))

    def sample(images: list[Image]) -> list[Image]:
        return rng.sample(images, min(20, len(images)))

    assert list(faults(run, counts, coarse=True, sample=sample)) == []
