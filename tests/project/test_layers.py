"""Checks that the package keeps to the floors of docs/architecture.md: a file imports only from lower floors.

Imports are read by `ast` (by pattern in Cython files) and never executed. Lazy ones count like any other. Imports under
`if TYPE_CHECKING:` must keep to the floors too and close no circle, but may be of impure modules. The checker itself is
tested on small sources that break each rule.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "src" / "raftfast"

FLOORS = {
    "errors": 0,
    "messages": 0,
    "records": 0,
    "eviction": 0,
    "config": 0,
    "descriptors": 0,
    "patterns": 0,
    "portable": 0,
    "spelling": 0,
    "status": 0,
    "statemachine": 0,
    "version": 0,
    "hot": 1,
    "consensus": 2,
    "cluster": 2,
    "storage": 3,
    "net": 3,
    "commands": 3,
    "pubsub": 3,
    "replica": 3,
    "membership": 3.3,
    "member": 3.6,
    "runtime": 4,
    "store": 4,
    "typed": 5,
    "node": 6,
    "blocking": 7,
    "server": 7,
    "metrics": 7.4,
    "governor": 8,
    "testing": 8,
    "cli": 9,
    "__main__": 9,
}
"""The floor of each folder and file at the top of the package."""

ROOT = "raftfast"
ROOT_FLOOR = 7.5
"""The package itself holds public names: it may import all that a service may, and only the command line imports it."""

APART = {
    "storage": {"consensus", "cluster", "replica", "member"},
    "net": {"consensus", "cluster", "replica", "member"},
}
"""Units that a unit must not import, though they are on a lower floor."""

PURE = (
    "consensus",
    "cluster",
    "replica",
    "membership",
    "member",
    *(
        f"runtime.{name}"
        for name in ("compaction", "disk_space", "driver", "procedures", "node_log", "transfers", "world")
    ),
)
IMPURE = {
    "asyncio",
    "concurrent",
    "datetime",
    "io",
    "logging",
    "multiprocessing",
    "os",
    "pathlib",
    "queue",
    "random",
    "secrets",
    "select",
    "selectors",
    "signal",
    "socket",
    "socketserver",
    "ssl",
    "subprocess",
    "tempfile",
    "threading",
    "time",
    "uuid",
}
"""Modules that bring in a clock, files, sockets, threads, logs or randomness."""

THIRD_PARTY = {"click", "lupa", "prometheus_client", "pytest", "rich", "uvloop"}
THIRD_PARTY_OF = {
    "cli": {"click", "prometheus_client", "rich", "uvloop"},
    "__main__": {"click"},
    "metrics": {"prometheus_client"},
    "server": {"lupa"},
}
"""Packages that are not Python's own, and the units that may use them: the core has no dependency."""


@dataclass(frozen=True)
class Import:
    """One import: its line, the dotted name, and whether it is only for type checkers."""

    line: int
    name: str
    types_only: bool = False


def imports_of(source: str, module: str, *, is_package: bool, cython: bool = False) -> Iterator[Import]:
    """Yields every import in `source`. Relative ones are resolved against `module` (dotted, without `raftfast`)."""
    base = [ROOT, *module.split(".")] if module else [ROOT]
    if not is_package:
        base = base[:-1]
    if cython:
        yield from _cython_imports(source, base)
        return
    tree = ast.parse(source)
    guarded = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for branch in node.body
        for inner in ast.walk(branch)
    }
    for node in ast.walk(tree):
        for item in _imports_in(node, base):
            yield Import(item.line, item.name, id(node) in guarded)


def _imports_in(node: ast.AST, base: list[str]) -> Iterator[Import]:
    if isinstance(node, ast.Import):
        for alias in node.names:
            yield Import(node.lineno, alias.name)
    elif isinstance(node, ast.ImportFrom):
        yield from _from_imports(base, node.level, node.module or "", [a.name for a in node.names], node.lineno)
    elif isinstance(node, ast.Call) and _is_dynamic_import(node):
        argument = node.args[0] if node.args else None
        if isinstance(argument, ast.Constant) and isinstance(argument.value, str):
            yield Import(node.lineno, argument.value)


def _from_imports(base: list[str], level: int, module: str, names: list[str], line: int) -> Iterator[Import]:
    start = base[: len(base) - level + 1] if level else []
    prefix = ".".join([*start, *([module] if module else [])])
    for name in names:
        yield Import(line, f"{prefix}.{name}" if prefix.split(".")[0] == ROOT else prefix)


def _is_dynamic_import(node: ast.Call) -> bool:
    function = node.func
    name = function.attr if isinstance(function, ast.Attribute) else getattr(function, "id", "")
    return name in ("import_module", "__import__")


def _cython_imports(source: str, base: list[str]) -> Iterator[Import]:
    joined = re.sub(r"\(([^)]*)\)", lambda found: found[1].replace("\n", " "), source)
    for number, text in enumerate(joined.splitlines(), 1):
        if found := re.match(r"\s*from\s+(\.*)([\w.]*)\s+c?import\s+(.+)", text):
            names = [part.split()[0] for part in found[3].split("#")[0].split(",") if part.strip()]
            yield from _from_imports(base, len(found[1]), found[2], names, number)
        elif found := re.match(r"\s*c?import\s+([\w., ]+)", text):
            for part in found[1].split(","):
                yield Import(number, part.split()[0])


def unit_of(dotted: str) -> str:
    """Returns the top-level unit of a dotted name below `raftfast`, or the package itself for its public names."""
    parts = dotted.split(".")
    unit = parts[1] if len(parts) > 1 else ROOT
    return unit if unit in FLOORS else ROOT


def floor_of(unit: str) -> float:
    return ROOT_FLOOR if unit == ROOT else FLOORS[unit]


def faults(files: Mapping[str, str]) -> list[str]:
    """Returns what is wrong with the sources in `files` (text by path inside the package), one sentence each."""
    found: list[str] = []
    edges: dict[str, set[str]] = {}
    modules = {_module_name(path) for path in files}
    for path, source in sorted(files.items()):
        module = _module_name(path)
        unit = module.split(".")[0] or ROOT
        pure = next((pure for pure in PURE if f"{module}.".startswith(f"{pure}.")), "")
        if unit != ROOT and unit not in FLOORS:
            found.append(f"{path}: has no floor; give it one in docs/architecture.md and here")
            continue
        is_package = path.endswith("__init__.py")
        for item in imports_of(source, module, is_package=is_package, cython=path.endswith((".pyx", ".pxi"))):
            found += [f"{path}:{item.line}: {reason}" for reason in _import_faults(unit, item, pure=pure)]
            if item.name.split(".")[0] == ROOT and not (item.types_only and path in ROUND):
                edges.setdefault(module, set()).update(_modules_asked(item.name, modules) - {module})
    return found + _cycles(edges)


ROUND = {
    *(
        f"testing/{name}.py"
        for name in (
            "catching_up",
            "founders",
            "network",
            "operators",
            "process",
            "readiness",
            "storm",
            "updating",
            "worker",
            "workload",
            "invariants",
        )
    ),
}
"""Parts of the simulation, which may import the type of the whole for type checkers, though that is a circle."""


def _module_name(path: str) -> str:
    return re.sub(r"(/?__init__)?\.pyi?x?$", "", path).replace("/", ".")


def _modules_asked(name: str, modules: set[str]) -> set[str]:
    """Returns the module that a dotted name means: the longest one that exists, without its folder."""
    parts = name.split(".")[1:]
    for length in range(len(parts), 0, -1):
        if ".".join(parts[:length]) in modules:
            return {".".join(parts[:length])}
    return set()


def _import_faults(unit: str, item: Import, *, pure: str) -> Iterator[str]:
    outside = item.name.split(".")[0]
    if outside == ROOT:
        yield from _inner_faults(unit, item.name)
        return
    if pure and outside in IMPURE and not item.types_only:
        yield f"{pure} is pure and imports {outside}"
    if outside in THIRD_PARTY - THIRD_PARTY_OF.get(unit, set()):
        yield f"{unit} imports {outside}, which is no dependency of it"


def _inner_faults(unit: str, name: str) -> Iterator[str]:
    target = unit_of(name)
    if target == unit:
        return
    if re.search(r"\.hot\.\w+_(c|py)\b", name):
        yield f"imports {name}: only hot/__init__.py chooses a twin"
    if target in APART.get(unit, set()):
        yield f"{unit} must never import {target}"
    elif floor_of(target) > floor_of(unit):
        yield f"floor {floor_of(unit)} ({unit}) imports from floor {floor_of(target)} ({target}): upwards"
    elif floor_of(target) == floor_of(unit) and floor_of(unit) != 0 and (unit, target) != ("__main__", "cli"):
        yield f"{unit} imports {target}, which is on its own floor"


def _cycles(edges: Mapping[str, set[str]]) -> list[str]:
    """The first import cycle among the modules, if any, as a sentence."""
    done: set[str] = set()

    def walk(module: str, trail: tuple[str, ...]) -> str | None:
        if module in trail:
            return " -> ".join((*trail[trail.index(module) :], module))
        if module in done:
            return None
        for target in sorted(edges.get(module, ())):
            if cycle := walk(target, (*trail, module)):
                return cycle
        done.add(module)
        return None

    for module in sorted(edges):
        if cycle := walk(module, ()):
            return [f"imports go round in a circle: {cycle}"]
    return []


def tree() -> dict[str, str]:
    """The package's sources, Python's and Cython's."""
    paths = [path for kind in ("*.py", "*.pyx", "*.pxi") for path in PACKAGE.rglob(kind)]
    return {path.relative_to(PACKAGE).as_posix(): path.read_text(encoding="utf-8") for path in paths}


def test_package_keeps_to_its_floors():
    sources = tree()
    assert "errors.py" in sources
    assert "hot/__init__.py" in sources
    assert faults(sources) == []


def test_rules_only_name_units_that_have_a_floor():
    assert set(APART) <= set(FLOORS)
    assert {pure.split(".")[0] for pure in PURE} <= set(FLOORS)


GOOD = {
    "errors.py": "import enum",
    "config.py": "from .errors import ConfigError",
    "hot/__init__.py": "import os\nfrom . import log_py as log",
    "hot/log_py.py": "from ..errors import Compacted",
    "hot/log_c.pyx": "from libc.string cimport memcpy\nfrom ..errors import (\n    Compacted,\n    Unavailable\n)",
    "core/consensus/raft.py": "from ..hot import log\nfrom .quorum import majority",
    "consensus/quorum.py": "from ..messages import Vote\nif TYPE_CHECKING:\n    from random import Random",
    "messages.py": "",
    "member/core.py": "from ..cluster import state\nfrom ..consensus.raft import Raft",
    "core/metadata/state.py": "from ..hot import nodesconf",
    "core/metadata/__init__.py": "from .state import ClusterState",
    "runtime/storage/__init__.py": "from .store import Storage",
    "runtime/storage/log_store.py": "import os\nfrom . import folder",
    "runtime/storage/folder.py": "import fcntl",
    "runtime/net/link.py": "import asyncio\nfrom ..hot import wire",
    "runtime/driver.py": "from ..member.core import Member",
    "runtime/engine.py": "import asyncio\nfrom ..net import link\nfrom .driver import Driver",
    "node/__init__.py": "from .node import Node",
    "node/node.py": "import asyncio\nfrom ..runtime.engine import Engine\nfrom .. import storage",
    "valkey/server/__init__.py": "from ..node import Node",
    "__init__.py": "from .node import Node\nfrom .hot import COMPILED",
    "cli/serve.py": "import raftfast\nimport click\nfrom raftfast import server",
    "__main__.py": "from .cli import main",
    "cli/__init__.py": "import click",
}


def test_a_tree_that_keeps_the_rules_has_no_faults():
    assert faults(GOOD) == []


@pytest.mark.parametrize(
    ("path", "source", "fault"),
    [
        ("errors.py", "from .hot import wire", "floor 0 (errors) imports from floor 1 (hot): upwards"),
        ("errors.py", "from .config import Config", "circle"),
        ("hot/log_py.py", "from ..consensus import raft", "upwards"),
        ("hot/log_c.pyx", "from ..consensus cimport raft", "upwards"),
        ("hot/log_c.pyx", "from raftfast.cluster import (\n  state,\n)", "upwards"),
        ("hot/log_c.pyx", "import raftfast.node", "upwards"),
        ("hot/include/disk_offload.pxi", "import raftfast.node", "upwards"),
        ("core/consensus/raft.py", "from ..cluster.state import ClusterState", "consensus imports cluster"),
        ("core/metadata/state.py", "import raftfast.core.consensus.raft", "cluster imports consensus"),
        ("core/consensus/raft.py", "import asyncio", "consensus is pure and imports asyncio"),
        ("core/consensus/raft.py", "def f():\n    import time", "raft.py:2: consensus is pure and imports time"),
        ("core/consensus/raft.py", "from random import Random", "consensus is pure and imports random"),
        ("core/consensus/raft.py", "if not TYPE_CHECKING:\n    import time", "consensus is pure and imports time"),
        ("core/consensus/raft.py", "if TYPE_CHECKING:\n    pass\nelse:\n    import time", "is pure and imports time"),
        ("core/consensus/raft.py", "if TYPE_CHECKING:\n    from ..cluster import state", "consensus imports cluster"),
        ("core/metadata/state.py", "import os.path", "cluster is pure and imports os"),
        ("member/core.py", "import logging", "member is pure and imports logging"),
        ("runtime/driver.py", "import threading", "runtime.driver is pure and imports threading"),
        ("runtime/storage/log_store.py", "from ..net import link", "storage imports net"),
        ("runtime/net/link.py", "from ..storage import Storage", "net imports storage"),
        ("runtime/net/link.py", "from .. import storage", "net imports storage"),
        ("runtime/net/link.py", "from ..consensus import raft", "net must never import consensus"),
        ("runtime/net/link.py", "from ..member.core import Member", "net must never import member"),
        ("runtime/storage/log_store.py", "from ..cluster import state", "storage must never import cluster"),
        ("runtime/storage/folder.py", "from ..consensus import raft", "storage must never import consensus"),
        ("runtime/storage/log_store.py", "from ..member import core", "storage must never import member"),
        ("member/core.py", "from ..node import Node", "upwards"),
        ("node/node.py", "from ..server import serve", "upwards"),
        ("runtime/engine.py", "from ..server import serve", "upwards"),
        ("node/node.py", "from . import Node", "circle"),
        ("runtime/net/link.py", "from ..runtime.engine import Engine", "upwards"),
        ("node/node.py", "from raftfast import Node", "upwards"),
        ("node/node.py", "import importlib\nimportlib.import_module('raftfast.cli')", "upwards"),
        (
            "valkey/server/__init__.py",
            "from ..blocking import Node",
            "server imports blocking, which is on its own floor",
        ),
        ("valkey/server/__init__.py", "import click", "server imports click"),
        ("__init__.py", "from .cli import main", "upwards"),
        ("node/node.py", "from ..hot.log_py import RaftLog", "only hot/__init__.py chooses a twin"),
        ("node/node.py", "from raftfast.hot import wire_c", "only hot/__init__.py chooses a twin"),
        ("consensus/quorum.py", "from . import raft", "circle: consensus.raft -> consensus.quorum -> consensus.raft"),
        ("consensus/quorum.py", "if TYPE_CHECKING:\n    from .raft import Raft", "circle"),
        ("core/metadata/state.py", "from . import ClusterState", "circle: cluster.state -> cluster -> cluster.state"),
        ("runtime/storage/folder.py", "from . import Storage", "circle"),
        ("helpers.py", "", "helpers.py: has no floor"),
        ("helpers/things.py", "", "helpers/things.py: has no floor"),
    ],
)
def test_each_rule_can_fail(path, source, fault):
    found = faults({**GOOD, path: source})
    assert any(fault in sentence for sentence in found), found
