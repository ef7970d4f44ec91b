"""The digest of an edit covers which mutable objects are shared, and sound members agree on it."""

import random
from collections.abc import Callable
from typing import Any

import pytest

from updated_members import Member, Members
from written_releases import Releases

HALL = """
from dataclasses import dataclass, field
import raftfast

@dataclass(eq=False)
class Show:
    free: list[int]
    next: "Show | None" = None
    pair: tuple[list[int], ...] = ()
    {field}

@dataclass(eq=False)
class Gala(Show):
    pass

SEATS = [1, 2]
USUAL = Show([3], Show([4]))
PAIR = ([5], [6])

class Hall(raftfast.State):
    shows: {container}[int, Show]
    spare: list[list[int]]
    visits: dict[Show, int]

    @raftfast.command
    def plan(self, way: int, key: int, other: int) -> None:
        seats, old = [1, 2], self.shows.get(other) or Show([])
        match way:
{cases}
"""

CONTAINERS = ["dict", "raftfast.LargeDict"]


@pytest.fixture
def hall(tmp_path, monkeypatch) -> Callable[..., Any]:
    """Loads a release whose command runs one of some lines."""
    releases = Releases(tmp_path, monkeypatch)

    def load(container: str, *lines: str, field: str = "") -> Any:
        cases = "\n".join(f"            case {at}: {line}" for at, line in enumerate(lines))
        return releases.load(HALL.format(container=container, cases=cases, field=field)).Hall

    return load


def digest(member: Member, *, is_loose: bool = False, is_wished: bool = True) -> bytes:
    return b"".join(member.router.compared_state(is_loose, is_wished)[1])


def after(kind: Any) -> Member:
    members = Members(kind)
    members.call(members[0], "plan", 0, 0, 0)
    return members[0]


EDITS = {
    "two records": "self.shows.update({0: Show(seats), 1: Show(%s)})",
    "two fields": "self.shows[0] = Show(seats); self.spare.append(%s)",
    "in a tuple": "self.shows[0] = Show([], pair=(seats, %s))",
    "subclasses": "self.shows.update({0: Gala(seats), 1: Gala(%s)})",
    "a subclass and a record": "self.shows.update({0: Show(seats), 1: Gala(%s)})",
    "a cycle": "old.free, old.next = seats, Show(%s, old); self.shows[0] = old",
    "two keys": "self.visits.update({Show(seats): 1, Show(%s): 2})",
    "a key": "self.spare.append(seats); self.visits[Show(%s)] = 1",
}


@pytest.mark.medium
@pytest.mark.parametrize("container", CONTAINERS)
@pytest.mark.parametrize("name", EDITS)
def test_copy_in_place_of_a_shared_list_changes_only_the_wished_digest(hall: Any, container: str, name: str) -> None:
    shares, copies = (after(hall(container, EDITS[name] % each)) for each in ("seats", "list(seats)"))
    for is_loose in (False, True):
        assert digest(shares, is_loose=is_loose) != digest(copies, is_loose=is_loose)
    assert digest(shares, is_wished=False) == digest(copies, is_wished=False)


@pytest.mark.parametrize("kind", ["Show", "Gala"])
def test_digest_tells_which_of_two_equal_lists_is_shared(hall: Any, kind: str) -> None:
    line = f"b = list(seats); self.shows.update({{0: {kind}(seats), 1: {kind}(%s), 2: {kind}(b)}})"
    assert digest(after(hall("dict", line % "seats"))) != digest(after(hall("dict", line % "b")))


def test_digest_ignores_the_identity_of_a_tuple(hall: Any) -> None:
    line = "pair = (seats,); self.shows.update({0: Show([], pair=pair), 1: Show([], pair=%s)})"
    assert digest(after(hall("dict", line % "pair"))) == digest(after(hall("dict", line % "(seats,)")))


def test_digest_ignores_that_a_reader_holds_a_key(hall: Any) -> None:
    kind = hall("dict", "self.visits[Show(seats)] = 1; self.shows[0] = Gala([])", "self.visits[Show([])] = 2")
    members = Members(kind)
    for way in (0, 1):
        members.call(members[0], "plan", way, 0, 0)
    held = list(members[0].state.visits)
    assert len(held) == 2
    assert digest(members[0]) == digest(members[1])


def test_loose_digest_ignores_which_place_of_a_shared_record_is_first(hall: Any) -> None:
    line = "self.shows.update(dict.fromkeys(%s, Show(seats))); self.spare.append(seats)"
    first, second = (after(hall("dict", line % keys)) for keys in ([0, 1], [1, 0]))
    assert digest(first, is_loose=True) == digest(second, is_loose=True)


def test_level_6_has_the_digests_and_snapshots_of_its_release(hall: Any, monkeypatch) -> None:
    monkeypatch.setattr("updated_members.LEVEL", 6)
    line = "self.shows.update({0: Show(seats), 1: Show(%s), 2: Show(SEATS), 3: Gala(PAIR[0])})"
    shares, copies = (after(hall("dict", line % each)) for each in ("seats", "list(seats)"))
    assert digest(shares) == digest(copies)
    assert b"constant" not in shares.snapshot()


WAYS = [
    *(
        f"self.shows[key] = {kind}({arguments})"
        for kind in ("Show", "Gala")
        for arguments in ("seats", "SEATS", "old.free", "seats, old", "seats, USUAL", "[], pair=PAIR")
    ),
    "self.shows[key] = Show([], pair=old.pair or (seats, seats))",
    "self.shows[key] = Gala([], pair=old.pair or (seats, old.free))",
    "self.shows[key] = old",
    "self.shows.pop(key, None)",
    "old.next = old if old is self.shows.get(key) else None",
    "self.spare.append(old.free)",
    "self.spare.append(SEATS)",
    "self.visits[Show(old.free)] = key",
    "self.visits[old] = key",
    "self.visits[Show(SEATS, USUAL, old.pair)] = key",
]


@pytest.mark.medium
@pytest.mark.parametrize("container", CONTAINERS)
@pytest.mark.parametrize("seed", range(3))
def test_sound_members_agree_after_any_restores_and_replays(hall: Any, container: str, seed: int) -> None:
    rng = random.Random(seed)
    kind = hall(container, *WAYS)
    members = Members(kind)
    for _ in range(40):
        members.call(members[0], "plan", rng.randrange(len(WAYS)), rng.randrange(6), rng.randrange(6))
        for member in members[1:]:
            if rng.random() < 0.2:
                member.compact()
            if rng.random() < 0.2:
                member.restart(kind)
        for is_loose in (False, True):
            assert len({digest(each, is_loose=is_loose) for each in members}) == 1


def test_constants_stay_marked_through_an_agreement(hall: Any) -> None:
    lines = ["self.shows[key] = Show(SEATS, USUAL)"]
    old, new = hall("dict", *lines), hall("dict", *lines, field="note: str = ''")
    members = Members(old)
    for key, member in enumerate(members):
        members.call(member, "plan", 0, key, 0)
        member.compact()
        member.restart(new)
    members.call(members[0], "plan", 0, 3, 0)
    members.agree()
    assert len(set(map(digest, members))) == 1


@pytest.mark.medium
@pytest.mark.parametrize("container", CONTAINERS)
def test_periodic_digests_ignore_that_level_6_has_marked_no_constant(hall: Any, container: str, monkeypatch) -> None:
    rng = random.Random(0)
    kind = hall(container, *WAYS)
    with monkeypatch.context() as patch:
        patch.setattr("updated_members.LEVEL", 6)
        members = Members(kind)
        for key, way in enumerate(range(len(WAYS))):
            members.call(members[0], "plan", way, key, rng.randrange(key + 1))
        members[1].compact()
        members[1].restart(kind)
    members.call(members[0], "plan", 1, -1, 0)
    assert b"constant" in members[0].snapshot()
    for is_loose in (False, True):
        assert len({digest(each, is_loose=is_loose, is_wished=False) for each in members}) == 1
