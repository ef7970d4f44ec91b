"""Checks that no folder of the package uses a private attribute that only another folder defines.

`testing` is exempt, because its checks inspect the internals of a node. The names of `hot` are free to use, because
other folders derive their classes from it. `typed` with its parts is one folder, because its containers skip calls
for speed.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

import pytest

import raftfast

pytestmark = pytest.mark.medium

PACKAGE = Path(raftfast.__file__).parent
OF_NAMED_TUPLES = {"_fields", "_replace"}


def foreign_uses(files: Mapping[str, str]) -> list[str]:
    """Returns each `other._name` that only other folders define. `files` maps paths to their source."""
    defined = defaultdict(set)
    used = []
    for path, source in files.items():
        folder = "typed" if path.startswith("typed/") else path.rpartition("/")[0].removesuffix("/kv") or path
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ClassDef) and not is_protocol(node):
                for item in node.body:
                    if isinstance(item, ast.AnnAssign):
                        defined[folder].add(ast.unparse(item.target))
                    elif isinstance(item, ast.FunctionDef | ast.AsyncFunctionDef):
                        defined[folder].add(item.name)
            elif isinstance(node, ast.Attribute) and node.attr.startswith("_") and not node.attr.endswith("__"):
                if ast.unparse(node.value) not in ("self", "cls", "super()"):
                    used.append((folder, node.attr, f"{path}:{node.lineno}: {ast.unparse(node)}"))
                elif isinstance(node.ctx, ast.Store):
                    defined[folder].add(node.attr)
    ours = set().union(*defined.values()) - OF_NAMED_TUPLES
    return [text for folder, name, text in used if name in ours and name not in defined[folder] | defined["hot"]]


def is_protocol(kind: ast.ClassDef) -> bool:
    return any(ast.unparse(base).startswith("Protocol") for base in kind.bases)


def test_no_folder_uses_a_private_attribute_of_another():
    paths = {path.relative_to(PACKAGE).as_posix(): path for path in PACKAGE.rglob("*.py")}
    files = {name: path.read_text() for name, path in paths.items() if not name.startswith("testing/")}
    assert foreign_uses(files) == []


def test_private_call_into_another_folder_is_found_even_behind_a_protocol():
    files = {
        "node/node.py": "class Node:\n    def _running(self): ...",
        "node/backup.py": "node._running()",
        "typed/shared.py": "class Owner(Protocol):\n    def _running(self): ...\nnode._running()",
    }
    assert foreign_uses(files) == ["typed/shared.py:3: node._running"]
