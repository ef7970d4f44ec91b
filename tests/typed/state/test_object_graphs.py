"""Drawn commands on graphs of objects give what plain Python gives, whether a member replays or restores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from object_graphs import ALL, LARGE, PLAIN, USUAL, change, drawn_state, parts_of, picture
from raftfast import SnapshotError
from raftfast.typed.details.classes import Classes
from raftfast.typed.details.outlines import outline_of
from raftfast.typed.state import capture
from raftfast.typed.values.encoding import form_of
from twins import IMPLEMENTATIONS, load_twin


def run(kind: Any, kinds: list[str], seed: int, *, is_python: bool) -> None:
    rng = Random(seed)
    python = SimpleNamespace(**vars(PLAIN()))
    replaying, restoring, read = members = [kind(), kind(), kind()]
    held = []
    for index in range(1, 41):
        step = rng.randrange(1 << 30)
        change(python, Random(step), kinds)
        for member in members:
            member.apply(index, kind.step.encode(step, kinds))
        held += [each for name in ("users", "queue", "things") for _, each in parts_of(getattr(read, name))]
        if rng.random() < 0.4:
            texts = [b"".join(member.snapshot()) for member in members]
            assert texts[0] == texts[1] == texts[2], (seed, index)
            restoring = members[1] = kind()
            restoring.restore([texts[1]])
        if rng.random() < 0.2 or index == 40:
            pictures = [kind.look(member) for member in (replaying, restoring, read)]
            assert pictures == [picture(python) if is_python else pictures[0]] * 3, (seed, index)


RUNS = {
    "sharing": (PLAIN, ["sharing"], True),
    "assignments": (PLAIN, [*USUAL, "singles", "stale attributes", "assignments"], True),
    "wrong types": (PLAIN, [*ALL, "wrong types"], True),
    "LargeDict": (LARGE, [*USUAL, "defaultdicts"], True),
    "LargeDict with assignments": (LARGE, [*USUAL, "assignments"], True),
    # A row converts a member of an enum, and derives its attributes anew. So only the members agree.
    "LargeDict with everything": (LARGE, [*ALL, "wrong types"], False),
}


@pytest.mark.medium
@pytest.mark.raft_seeds(1)
@pytest.mark.parametrize("piece_bytes", [150, capture.PIECE_BYTES])
@pytest.mark.parametrize("name", RUNS)
def test_members_give_what_plain_python_gives(
    monkeypatch: pytest.MonkeyPatch, name: str, piece_bytes: int, raft_seed: int
) -> None:
    """With small pieces, the fields go through drafts, as those of a large state do."""
    monkeypatch.setattr(capture, "PIECE_BYTES", piece_bytes)
    kind, kinds, is_python = RUNS[name]
    for seed in range(12 * raft_seed, 12 * raft_seed + 12):
        run(kind, kinds, seed, is_python=is_python)


@pytest.mark.medium
@pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
def test_twins_of_the_walk_find_the_same() -> None:
    def findings(state: Any, twin: Any) -> list[Any]:
        walk = twin.Walk()
        forms = state._inner.plan.fields
        found = [walk.visit(outline_of(form.shape, twin), (name,), vars(state)[name]) for name, form in forms.items()]
        with_outlines = [(each[0], id(each[2]), *each[3:]) for each in (*walk.odd, *walk.keyed)]
        deriving = [([*map(id, records)], places) for records, places in walk.deriving.values()]
        attributes = [(*each[:2], id(each[2])) for each in walk.attributes]
        return [found, walk.shared, with_outlines, deriving, attributes, walk.has_objects]

    for seed in range(60):
        state = drawn_state(PLAIN, seed, [*ALL, "wrong types"], 25)
        assert findings(state, load_twin("c", "walk")) == findings(state, load_twin("py", "walk")), seed


@dataclass(unsafe_hash=True)
class Seat:
    number: int


@pytest.mark.parametrize("twin", IMPLEMENTATIONS)
def test_walk_takes_just_the_items_in_its_ranges(twin: str) -> None:
    """Each has an attribute. The text leaves out the item at 4, and the key at 6 has another hash by now."""
    walk = load_twin(twin, "walk")
    outline = outline_of(form_of(dict[Seat, Seat]).shape, walk)
    seats = {Seat(n): Seat(n) for n in range(9)}
    for number in range(9):
        vars(seats[Seat(number)])["seen"] = number
    list(seats)[6].number = 99
    found = walk.Walk({id(seats): (seats, outline.shape, [(1, 3, 0), (5, 7, 1)])})
    found.visit(outline, (), seats)
    assert [(path, seen) for path, _, seen, _ in found.attributes] == [(((n - (n > 4),),), n) for n in (1, 2, 5, 6)]
    assert [path for path, _, _ in found.keyed] == [()]


@pytest.mark.parametrize("twin", IMPLEMENTATIONS)
def test_walk_strikes_only_what_a_copy_has_in_the_same_place(twin: str) -> None:
    walk = load_twin(twin, "walk")
    copies = [Seat(n) for n in range(6)]
    for copy in copies:
        vars(copy).update(row=1, aisle=0.0)
    own = [
        [((0,), "aisle", 0.0), ((0,), "row", 1)],
        [((1,), "aisle", -0.0), ((1,), "row", 1)],
        [((2,), "aisle", 0.0), ((2, "inner"), "row", 1)],
        [((3,), "aisle", 0.0)],
        [((4,), "aisle", 0.0), ((4,), "rows", 1)],
        [((5,), "aisle", 0.0), ((5,), "row", 1)],
    ]
    attributes: list[Any] = [((), "of no such record", 1)]
    places: list[Any] = []
    for number, each in enumerate(own):
        places += (number,), len(attributes), len(attributes) + len(each)
        attributes += each
    are_left = bytearray([1] * len(attributes))
    others = walk.Walk().strike_derived(outline_of(form_of(Seat).shape, walk), copies, places, attributes, are_left)
    assert (others, list(are_left)) == ([1, 2, 3, 4], [1, 0, 0, *[1] * 7, 0, 0])


def places_in(stored: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each list and dict in parsed JSON, with each of its keys."""
    for key in list(stored) if type(stored) is dict else range(len(stored)) if type(stored) is list else ():
        yield stored, key
        yield from places_in(stored[key])


@pytest.mark.parametrize(
    "count", [pytest.param(20, marks=pytest.mark.medium), pytest.param(600, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("kind", [PLAIN, LARGE], ids=["dict", "LargeDict"])
@pytest.mark.timeout(900)  # 15,000 restores take minutes on busy cores
def test_damaged_details_are_read_or_raise_snapshot_error(
    monkeypatch: pytest.MonkeyPatch, kind: Any, count: int
) -> None:
    # Each restore searches all classes of the process, and the other tests have defined very many.
    monkeypatch.setattr(Classes, "_namesakes", staticmethod(cache(Classes._namesakes)))
    odd = [
        None,
        -1,
        0,
        10**30,
        1.5,
        "",
        "rows",
        "__class__",
        "builtins:object",
        [],
        {},
        [0],
        ["rows"],
        {"at": ["rows"]},
    ]
    refused = 0
    for seed in range(count):
        rng = Random(seed)
        text = b"".join(drawn_state(kind, seed, [*ALL, "wrong types"]).snapshot())
        for _ in range(25):
            stored = json.loads(text)
            places = [(stored, "#"), *places_in(stored["#"])] if "#" in stored else []
            for container, key in rng.sample(places, min(len(places), rng.randint(1, 2))):
                other, at = rng.choice(places)
                container[key] = json.loads(json.dumps(rng.choice([rng.choice(odd), other[at]])))
            state = kind()
            try:
                state.restore([json.dumps(stored, separators=(",", ":")).encode()])
            except SnapshotError:
                refused += 1
            else:
                state.apply(1, kind.step.encode(0, ["none"]))
    assert 0 < refused < 25 * count
