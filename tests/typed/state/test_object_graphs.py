"""Drawn commands on graphs of objects give what plain Python gives, whether a member replays or restores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from object_graphs import ALL, LARGE, PLAIN, USUAL, change, drawn_state, parts_of, picture
from raftfast import SnapshotError
from raftfast.typed.details.outlines import outline_of
from raftfast.typed.state import capture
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


def places_in(stored: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each list and dict in parsed JSON, with each of its keys."""
    for key in list(stored) if type(stored) is dict else range(len(stored)) if type(stored) is list else ():
        yield stored, key
        yield from places_in(stored[key])


@pytest.mark.parametrize(
    "count", [pytest.param(20, marks=pytest.mark.medium), pytest.param(600, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("kind", [PLAIN, LARGE], ids=["dict", "LargeDict"])
def test_damaged_details_are_read_or_raise_snapshot_error(kind: Any, count: int) -> None:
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
