"""The simulator passes a sound state whose snapshots have details, and reads those snapshots back."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pytest

from raftfast import LargeDict, State, command
from raftfast.testing import CALM, SimulationFailure
from raftfast.testing.user_state.reading_back import check_keys
from raftfast.typed.details.reading import DetailReader
from strict import StrictSimulation

pytestmark = pytest.mark.medium


@dataclass(unsafe_hash=True)
class User:
    name: str = ""
    friends: set[User] = field(default_factory=set, compare=False)


class TwoIndexes(State):
    by_name: dict[str, User]
    by_mail: dict[str, User]

    @command
    def register(self, name: str, mail: str) -> None:
        self.by_name[name] = self.by_mail[mail] = User(name)


class Counts(State):
    words: dict[str, dict[str, int]]

    @command
    def count(self, name: str, words: list[str]) -> None:
        self.words[name] = Counter(words)


class Hashes(TwoIndexes):
    @command(deterministic=True)
    def register(self, name: str, mail: str) -> None:
        self.by_name[name] = self.by_mail[mail] = User(str(hash(name + "x")))


class Friends(State):
    users: dict[int, User]

    @command
    def befriend(self, number: int) -> None:
        one = self.users[number % 3] = User("ann")
        other = User("bob", {one})
        one.friends.add(other)


class FriendsInRows(Friends):
    users: LargeDict[int, User]


def run(kind: type[State], **options: Any) -> None:
    StrictSimulation(1, 3, state=kind, faults=CALM, **options).run(1.0)


@pytest.mark.parametrize("kind", [TwoIndexes, Counts, Friends, FriendsInRows])
def test_sound_state_passes(kind: type[State]) -> None:
    run(kind)


def test_state_with_shared_objects_is_still_compared_with_a_second_process() -> None:
    with pytest.raises(SimulationFailure, match="a second process, with another hash seed, have different states"):
        run(Hashes)


@pytest.mark.parametrize("kind", [Friends, FriendsInRows])
@pytest.mark.parametrize("digest", [None, lambda state: b"%d" % len(state.users)])
def test_set_that_is_restored_with_stale_hashes_fails_the_run(
    monkeypatch: pytest.MonkeyPatch, kind: type[State], digest: Any
) -> None:
    """A reader that hashes a record before it has its fields restores a state with the same snapshot."""
    usual_hash, usual_apply = User.__hash__, DetailReader.apply

    def apply(*args: Any) -> Any:
        User.__hash__ = lambda user: usual_hash(User())
        try:
            return usual_apply(*args)
        finally:
            User.__hash__ = usual_hash

    monkeypatch.setattr(DetailReader, "apply", apply)
    with pytest.raises(SimulationFailure, match=r"can't be read back: .*a set in users does not find its User"):
        run(kind, digest=digest)


def test_snapshot_that_cannot_be_read_fails_the_run_without_any_restore(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DetailReader, "apply", lambda *_: 1 / 0)
    simulation = StrictSimulation(1, 3, state=TwoIndexes, faults=CALM)
    simulation.form()
    simulation.propose(simulation.leader(), TwoIndexes.register.encode("ann", "ann@example.org"))
    with pytest.raises(SimulationFailure, match="can't be read back"):
        simulation.run_for(2.0)


@pytest.mark.parametrize("container", [set, frozenset, dict.fromkeys])
def test_lost_key_is_found_at_the_end_of_a_long_chain(container: Any) -> None:
    last = User("ann")
    before = hash(last)
    chain: list[Any] = [container([last]), container([float("nan")])]
    for _ in range(20_000):
        chain = [chain]
    check_keys({"chain": chain})
    while hash(last) % 2 == before % 2:  # a lookup that begins at the same slot would find the key by its identity
        last.name += "e"
    with pytest.raises(LookupError, match="in chain does not find its User"):
        check_keys({"chain": chain})
