"""Measures what it costs that a `State` keeps its objects. Prints a Markdown table.

    python benchmarks/kept_objects.py [--rounds 15] [--other PYTHON]

With `--other`, it also runs that interpreter, which has another release of raftfast, and prints the ratios. The two
take turns, so the machine's speed may change during a run. A figure is the least CPU time of the rounds. No node runs.
"""

# No postponed annotations: the states in this file are made for each kind of record.

import argparse
import dataclasses
import enum
import gc
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import pydantic

import raftfast
from raftfast import LargeDict

RECORDS = 50_000
COMMANDS = 5000

KEEP_MEMORY = {"MALLOC_TRIM_THRESHOLD_": str(1 << 30), "MALLOC_MMAP_THRESHOLD_": str(1 << 24)}
"""Otherwise, the layout of the heap decides whether glibc frees pages between rounds. That changes a pause by 40%."""

Job = Callable[[], object]


class Plan(enum.StrEnum):
    FREE = "free"


@dataclasses.dataclass
class User:
    name: str
    email: str
    plan: str
    points: int


@dataclasses.dataclass(slots=True)
class SlotsUser:
    name: str
    email: str
    plan: str
    points: int


class ModelUser(pydantic.BaseModel):
    name: str
    email: str
    plan: str
    points: int


@dataclasses.dataclass
class CachingUser(User):
    def __post_init__(self) -> None:
        self._label = self.name


@dataclasses.dataclass
class VisitedUser(User):
    def __post_init__(self) -> None:
        self.visits = 0


@dataclasses.dataclass(eq=False)
class Folder:
    name: str
    parent: Folder | None
    children: list[Folder]


@dataclasses.dataclass
class FolderWithKeys:
    name: str
    parent: int | None
    children: list[int]


def folders(record: Any, *, has_children: bool = True) -> Any:
    """Returns a state with a tree in which each folder has ten children."""

    class Drive(raftfast.State):
        folders: dict[int, record]

    state = Drive()
    for n in range(RECORDS):
        folder = state.folders[n] = record(f"folder {n}", None, [])
        if n:
            parent = state.folders[(n - 1) // 10]
            folder.parent = parent if record is Folder else (n - 1) // 10
            if has_children:
                parent.children.append(folder if record is Folder else n)
    return state


def state_of(record: Any, container: Any = dict, plan: str = "free") -> Any:
    class Users(raftfast.State):
        users: container[int, record]
        others: list[record]
        latest: record | None

        @raftfast.command
        def fill(self) -> None:
            for n in range(RECORDS):
                self.users[n] = record(name=f"user {n}", email=f"{n}@example.org", plan=plan, points=n)

        @raftfast.command
        def earn(self, n: int) -> None:
            self.users[n].points += 1

        @raftfast.command
        def visit(self, n: int) -> None:
            self.users[n].visits += 1

        @raftfast.command
        def assign(self, n: int) -> None:
            self.latest = record("ann", "ann@example.org", "free", n)

    state = Users()
    state.apply(1, b"fill []")
    return state


def commands(state: Any, verb: str) -> Job:
    texts = [f"{verb} [{n * 7 % RECORDS}]".encode() for n in range(COMMANDS)]

    apply = state._inner.apply  # a node calls this

    def run() -> None:
        for text in texts:
            apply(2, text)

    return run


def pause(state: Any) -> Job:
    """Returns the part of a snapshot for which commands wait."""
    return lambda: list(state._inner.schema.parts(vars(state)))


def restore(state: Any) -> Job:
    return partial(state._inner.schema.read, list(state.snapshot()))


def shared(count: int) -> Any:
    state = state_of(User)
    state.others.extend(state.users[n * 7 % RECORDS] for n in range(RECORDS // 2, RECORDS // 2 + count))
    return state


def with_wrong_item() -> Any:
    """An earlier release can't write a wrong item, so it is measured without one."""
    state = state_of(User)
    if hasattr(raftfast.version.since, "KEPT_OBJECTS"):
        state.users[RECORDS // 2].points = None
    return state


CASES: dict[str, Callable[[], Job]] = {
    "a command changes a row of a `LargeDict`, µs": lambda: commands(state_of(User, LargeDict), "earn"),
    "the same, with a cache from `__post_init__`, µs": lambda: commands(state_of(CachingUser, LargeDict), "earn"),
    "the same, with an attribute from it, µs": lambda: commands(state_of(VisitedUser, LargeDict), "earn"),
    "a command changes that attribute, µs": lambda: commands(state_of(VisitedUser, LargeDict), "visit"),
    "a command changes a plain field in place, µs": lambda: commands(state_of(User), "earn"),
    "a command assigns a record, µs": lambda: commands(state_of(User), "assign"),
    "pause, slots, ms": lambda: pause(state_of(SlotsUser)),
    "pause, dataclass, ms": lambda: pause(state_of(User)),
    "pause, pydantic, ms": lambda: pause(state_of(ModelUser)),
    "pause, a cache from `__post_init__`, ms": lambda: pause(state_of(CachingUser)),
    "pause, an attribute from `__post_init__`, ms": lambda: pause(state_of(VisitedUser)),
    "pause, one shared record, ms": lambda: pause(shared(1)),
    "pause, one wrong item, ms": lambda: pause(with_wrong_item()),
    "pause, all records shared, ms": lambda: pause(shared(RECORDS)),
    "pause, an enum under `str` in each record, ms": lambda: pause(state_of(User, plan=Plan.FREE)),
    "pause, folders with the keys of their parent and children, ms": lambda: pause(folders(FolderWithKeys)),
    "pause, folders that hold their parent, ms": lambda: pause(folders(Folder, has_children=False)),
    "pause, folders that hold their parent and children, ms": lambda: pause(folders(Folder)),
    "restore, ms": lambda: restore(state_of(User)),
    "restore, all records shared, ms": lambda: restore(shared(RECORDS)),
    "whole snapshot, an attribute from `__post_init__`, ms": lambda: state_of(VisitedUser).snapshot,
}


def serve(name: str) -> None:
    """Answers each line with the seconds of one round."""
    logging.disable()
    job = CASES[name]()
    job()
    for _ in sys.stdin:
        gc.collect()
        began = time.process_time()
        result = job()
        print(time.process_time() - began, flush=True)
        del result


def row(pythons: list[str], name: str, rounds: int) -> str:
    """Each row gets new processes, because an earlier one would scatter its records in memory."""
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "encoding": "utf-8"}
    env = os.environ | KEEP_MEMORY
    workers = [subprocess.Popen([python, __file__, "--serve", name], env=env, **pipes) for python in pythons]

    def seconds(worker: Any) -> float:
        print(file=worker.stdin, flush=True)
        return float(worker.stdout.readline())

    times = zip(*(list(map(seconds, workers)) for _ in range(rounds)), strict=True)
    best = [min(each) * (1e6 / COMMANDS if name.endswith("µs") else 1e3) for each in times]
    for worker in workers:
        worker.communicate()
    ratios = [f"{best[0] / each:.2f}" for each in best[1:]]
    return "| " + " | ".join([name, *(f"{each:.3g}" for each in best), *ratios]) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--other", help="an interpreter with another release of raftfast")
    parser.add_argument("--only", default="", help="measure only the rows with this text")
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(options.serve)
        return
    heads = [f"{RECORDS:,} records, CPU time", "this release", *(("the other", "ratio") if options.other else ())]
    print("| " + " | ".join(heads) + " |\n" + "|---" * len(heads) + "|")
    for name in CASES:
        if options.only in name:
            print(row([sys.executable, *filter(None, [options.other])], name, options.rounds), flush=True)


if __name__ == "__main__":
    main()
