"""Changes the code in one place at a time, and reports the changes that no test notices.

    python tools/mutations.py                              core/consensus against tests/core/consensus
    python tools/mutations.py core/consensus/elections.py  one file or folder of the package
    python tools/mutations.py --only _on_vote#7            the mutants whose name contains this text
    python tools/mutations.py --every 20                   every 20th mutant
    python tools/mutations.py --tests 'tests/testing/test_worlds.py --raft-seed-count 40'

A mutant is the code with one change in its syntax tree: a statement is removed, a condition is always true or false, or
a comparison is off by one. Its name is its function and a number. If a mutant survives, a person must judge why: a test
is missing, the code is not needed, or the change makes no difference. This program writes no files.
"""

from __future__ import annotations

import argparse
import ast
import importlib.abc
import importlib.util
import os
import resource
import shlex
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from typing import Any, NamedTuple

import hypothesis  # noqa: F401  (imported once here: the tests need it, but it is not tested)
import pytest

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = ROOT / "src" / "raftfast"
MAX_MEMORY = 4 << 30
"""Limit for the address space of a mutant in bytes. In some mutants a loop never ends."""

OTHER_SIDE: dict[type[ast.cmpop], type[ast.cmpop]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
}
DROPPED = (ast.Expr, ast.Assign, ast.AugAssign, ast.Delete, ast.Raise, ast.Return, ast.Continue)


class Mutant(NamedTuple):
    path: Path
    name: str
    """`Class.function#number`."""
    change: str
    tree: ast.Module


def mutants_of(path: Path, source: str) -> Iterator[Mutant]:
    """Yields every mutant of a file. All share one tree, which has a change only until the next one is requested."""
    tree = ast.parse(source)
    for name, function in functions_of(tree, ""):
        number = 0
        for node, put in list(places(function)):
            for other in variants(node):
                number += 1
                put(other)
                line = getattr(node, "lineno", function.lineno)
                change = f"line {line}: {first_line(node)}  ->  {first_line(other)}"
                yield Mutant(path, f"{name}#{number}", change, tree)
                put(node)


def functions_of(parent: ast.AST, prefix: str) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from functions_of(node, f"{prefix}{node.name}.")


def places(function: ast.AST) -> Iterator[tuple[ast.AST, Callable[[Any], None]]]:
    """Yields each node of a function, and a function that replaces it."""
    for parent in ast.walk(function):
        for field, value in ast.iter_fields(parent):
            if isinstance(value, ast.AST):
                yield value, partial(setattr, parent, field)
            elif isinstance(value, list):
                yield from ((each, partial(value.__setitem__, i)) for i, each in enumerate(value))


def variants(node: ast.AST) -> Iterator[ast.AST]:
    """Yields the possible replacements of a node."""
    match node:
        case ast.Expr(value=ast.Constant()):  # a docstring
            return
        case ast.If(body=body, orelse=orelse):
            yield from (ast.If(ast.Constant(always), body, orelse) for always in (True, False))
        case ast.IfExp(body=body, orelse=orelse):
            yield from (body, orelse)
        case ast.BoolOp(op=op, values=values):
            for i in range(len(values)):
                rest = values[:i] + values[i + 1 :]
                yield ast.BoolOp(op, rest) if len(rest) > 1 else rest[0]
        case ast.Compare(left=left, ops=[op], comparators=right) if type(op) in OTHER_SIDE:
            yield ast.Compare(left, [OTHER_SIDE[type(op)]()], right)
        case ast.Call(func=ast.Name(id="min" | "max" as called), args=args, keywords=keywords):
            yield ast.Call(ast.Name("max" if called == "min" else "min", ast.Load()), args, keywords)
        case ast.BinOp(left=left, op=ast.Add() | ast.Sub(), right=ast.Constant(value=1)):
            yield left
        case ast.stmt() if isinstance(node, DROPPED):
            yield ast.Pass()


def first_line(node: ast.AST) -> str:
    return ast.unparse(ast.fix_missing_locations(node)).split("\n")[0]


# ---------------------------------------------------------------------- a run of the tests


class Mutated(importlib.abc.MetaPathFinder, SourceFileLoader):
    """An import hook that gives one module the code of a mutant."""

    def __init__(self, mutant: Mutant) -> None:
        parts = mutant.path.relative_to(PACKAGE.parent).with_suffix("").parts
        super().__init__(".".join(parts).removesuffix(".__init__"), str(mutant.path))
        self._code = compile(ast.fix_missing_locations(mutant.tree), self.path, "exec", dont_inherit=True)

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        return (
            importlib.util.spec_from_file_location(fullname, self.path, loader=self) if fullname == self.name else None
        )

    def get_code(self, fullname: str) -> Any:
        return self._code


def start(mutant: Mutant | None, tests: list[str]) -> int:
    """Starts a process that runs the tests, and returns its id. The exit code is 0 if all tests pass."""
    process = os.fork()
    if process:
        return process
    code = 1
    try:
        nowhere = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1, 2):
            os.dup2(nowhere, stream)
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY, MAX_MEMORY))
        os.environ.update(RAFTFAST_NO_EXTENSIONS="1", RAFTFAST_PURE_TESTS="1")
        if mutant:
            sys.meta_path.insert(0, Mutated(mutant))
        # To rewrite assertions, pytest loads all modules of an installed plugin itself, and so without the change.
        code = pytest.main(["-x", "-q", "--timeout=60", "-p", "no:cacheprovider", "--assert=plain", *tests])
    finally:
        os._exit(code)


def survivors(mutants: Iterable[Mutant], tests: list[str], jobs: int) -> Iterator[tuple[Mutant, bool]]:
    """Yields each mutant when its tests end, and whether it survived."""
    running: dict[int, Mutant] = {}
    coming = iter(mutants)
    while True:
        while len(running) < jobs and (mutant := next(coming, None)):
            running[start(mutant, tests)] = mutant
        if not running:
            return
        process, status = os.wait()
        yield running.pop(process), status == 0


def main() -> None:
    parser = argparse.ArgumentParser(description="reports changes of the code that no test notices")
    parser.add_argument("part", nargs="?", default="core/consensus", help="a file or folder in src/raftfast")
    parser.add_argument("--tests", help="arguments for pytest (default: the folder of the same name in tests/)")
    parser.add_argument("--only", default="", help="only mutants whose name contains this text")
    parser.add_argument("--every", type=int, default=1, help="run only every Nth mutant")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="number of parallel runs")
    chosen = parser.parse_args()
    os.chdir(ROOT)
    part = PACKAGE / chosen.part
    folder = part if part.is_dir() else part.parent
    tests = shlex.split(chosen.tests or f"tests/{folder.relative_to(PACKAGE)}")
    files = sorted(part.rglob("*.py")) if part.is_dir() else [part]
    if os.waitpid(start(None, tests), 0)[1]:
        sys.exit(f"pytest {shlex.join(tests)} fails on the unchanged code, or finds no tests")
    began = time.monotonic()
    tried = 0
    survived = 0
    every = (mutant for path in files for mutant in mutants_of(path, path.read_text(encoding="utf-8")))
    wanted = (mutant for i, mutant in enumerate(m for m in every if chosen.only in m.name) if i % chosen.every == 0)
    for mutant, holds in survivors(wanted, tests, chosen.jobs):
        tried += 1
        if holds:
            survived += 1
            print(f"{mutant.path.relative_to(PACKAGE)} {mutant.name}, {mutant.change}", flush=True)
    print(f"{survived} of {tried} mutants survived {shlex.join(tests)}, in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
