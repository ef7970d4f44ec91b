"""Drawn commands on two indexed `LargeDict`s of an atomic class give what they give on plain dicts, or nothing."""

from __future__ import annotations

import copy
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftfast import Index, LargeDict, State, command

type Step = tuple[str, str, int, int]

VERBS = ["put", "edit", "pop", "renew", "last", "oldest", "look", "query"] * 5 + ["fill", "clear", "assign", "swap"]


@dataclass
class Row:
    rank: int
    marks: list[int]


def ordered(state: Any, name: str, key: int) -> tuple[list[int], int | None]:
    rows = getattr(state, name)
    if not isinstance(state, State):
        keys = sorted(rows, key=lambda each: (rows[each].rank, each))
        return keys, keys.index(key) if key in rows else None
    index = getattr(state, f"{name}_by_rank")
    with suppress(KeyError):
        return index.keys(limit=None), index.rank(key)
    return index.keys(limit=None), None


def run(state: Any, steps: list[Step], seen: list[str]) -> None:
    for verb, name, key, number in steps:
        rows = getattr(state, name)
        match verb:
            case "put":
                rows[key] = Row(number, [])
            case "edit" if key in rows:
                rows[key].rank = number
                rows[key].marks.append(number)
            case "pop":
                seen.append(repr(rows.pop(key, None)))
            case "renew" if key in rows:
                rows[key] = rows.pop(key)
            case "last" if rows:
                seen.append(repr(rows.popitem()))
            case "oldest" if rows:
                del rows[next(iter(rows))]
            case "fill":
                rows.update({each: Row(each % 7, []) for each in range(key, key + 5 * number)})
            case "clear":
                rows.clear()
            case "assign":
                setattr(state, name, {each: row for each, row in rows.items() if each % 3})
            case "swap":
                state.first, state.second = state.second, state.first
            case "look":
                seen.append(repr((len(rows), key in rows, list(rows), list(reversed(rows)), rows.keys() & {1, 2})))
            case "query":
                seen.append(repr(ordered(state, name, key)))


SEEN: list[str] = []


class Tables(State, atomic=True):
    first: LargeDict[int, Row]
    second: LargeDict[int, Row]
    first_by_rank = Index("first", "rank")
    second_by_rank = Index("second", "rank")

    @command(deterministic=True)
    def do(self, steps: list[Step], ending: str) -> None:
        run(self, steps, SEEN)
        if ending == "raise":
            raise LookupError
        if ending == "wrong":
            self.second[-1] = Row("high", [])

    @command
    def grow_in_a_loop(self) -> None:
        for key in self.first:
            self.first[key + 100] = Row(0, [])


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_commands_follow_the_model(seed: int) -> None:
    rng, model = Random(seed), SimpleNamespace(first={key: Row(key % 3, []) for key in range(12)}, second={})
    state = Tables(first=model.first)
    state.first._pages.keep({key: Row(key % 3, []) for key in range(0, 12, 2)})  # as from before it was atomic
    state.belong(print)
    for index in range(1, 120):
        names = ["first", "first", "second"]
        steps = [(rng.choice(VERBS), rng.choice(names), rng.randrange(16), rng.randrange(9)) for _ in range(index % 13)]
        ending = rng.choice(["", "raise", "wrong"] if index > 20 else ["raise", "wrong", "raise", ""])
        trial, expected = copy.deepcopy(model), []
        run(trial, steps, expected)
        scan, moment = iter(state.first.items()), list(model.first.items())
        SEEN.clear()
        with pytest.raises((LookupError, TypeError)) if ending else nullcontext():
            state.apply(index, Tables.do.encode(steps, ending))
        model = model if ending else trial
        assert (SEEN, list(scan)) == (expected, moment)
        for name in ("first", "second"):
            assert list(getattr(state, name).items()) == list(getattr(model, name).items())
            assert ordered(state, name, 3) == ordered(model, name, 3)


def test_loop_notices_a_new_key() -> None:
    with pytest.raises(RuntimeError, match="changed size during iteration"):
        Tables.grow_in_a_loop(Tables(first={1: Row(0, [])}))
