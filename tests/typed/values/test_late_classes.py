"""A new process restores a value whose class a command has imported or made."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from raftfast.errors import SnapshotError
from raftfast.typed.edits.command_code import check_deterministic
from written_releases import Releases

SHOP = """
from __future__ import annotations
import collections, dataclasses, enum, raftfast

@dataclasses.dataclass
class Animal:
    name: str

{top}

class Shop(raftfast.State):
    rows: list[{hint}]

    @raftfast.command
    def fill(self, n: int) -> None:
        {body}
"""

_NUMBERS = itertools.count(1000)


class Runs:
    """Each run gives `Late` another name, so that it finds no class of an earlier run. Snapshots have `Late`."""

    def __init__(self, folder: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder = folder
        self._releases = Releases(folder, monkeypatch)
        self._monkeypatch = monkeypatch
        self.name = self._module = ""

    def start(self, hint: str, body: str, top: str = "") -> Any:
        self.name = f"Late{next(_NUMBERS)}"
        text = f"class {self.name}(str):\n    def upper(self):\n        return 'own'\n"
        (self._folder / f"{self.name}.py").write_text(text)
        self._monkeypatch.syspath_prepend(self._folder)
        text = SHOP.format(hint=hint, body=body.replace("\n", "\n        "), top=top)
        module = self._releases.load(text.replace("Late", self.name))
        self._module = module.__name__
        state = module.Shop()
        check_deterministic(state)
        return state

    def snapshot(self, state: Any) -> str:
        return b"".join(state.snapshot()).decode().replace(self.name, "Late").replace(self._module, "shop")

    def filled(self, *program: str) -> str:
        state = self.start(*program)
        type(state).fill(state, 2)
        return self.snapshot(state)

    def restored(self, snapshot: str, *program: str) -> Any:
        state = self.start(*program)
        state.restore([snapshot.replace("Late", self.name).replace("shop:", f"{self._module}:").encode()])
        return state


@pytest.fixture
def runs(tmp_path, monkeypatch) -> Iterator[Runs]:
    yield Runs(tmp_path, monkeypatch)
    for name in [each for each in sys.modules if each.startswith("Late")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("hint", "body", "look", "expected"),
    [
        ("str", "from Late import Late\nself.rows.append(Late('a'))", "rows[0].upper()", "own"),
        ("str", "class Late(str):\n def upper(self): return 'own'\nself.rows.append(Late())", "rows[0].upper()", "own"),
        ("str", "self.rows.append(type('Late', (str,), {'size': 4})())", "rows[0].size", 4),
        ("str", "self.rows.append(type('Late'.title(), (str,), {'size': 4})())", "rows[0].size", 4),
        ("int", "Late = enum.IntEnum('Late', 'A B')\nself.rows.append(Late(n))", "rows[0].name", "B"),
        (
            "Animal",
            "from dataclasses import dataclass\nclass Base(Animal):\n def sound(self): return 'woof'\n"
            "@dataclass\nclass Late(Base):\n age: int\nself.rows.append(Late('a', n))",
            "rows[0].sound(), rows[0].age",
            ("woof", 2),
        ),
        (
            "tuple[int, ...]",
            "for names in ('a b', 'x y'):\n self.rows.append(collections.namedtuple('Late', names)(1, n))",
            "rows[0].b, rows[1].y",
            (2, 2),
        ),
    ],
)
def test_class_of_a_command_is_there_after_a_restart(runs, hint: str, body: str, look: str, expected: object) -> None:
    snapshot = runs.filled(hint, body)
    state = runs.restored(snapshot, hint, body)
    assert eval(look, {"rows": state.rows}) == expected
    assert runs.snapshot(state) == snapshot


def test_module_that_only_the_snapshot_names_is_not_imported(runs) -> None:
    snapshot = runs.filled("str", "from Late import Late\nself.rows.append(Late('a'))")
    with pytest.raises(SnapshotError, match="has not defined"):
        runs.restored(snapshot, "str", "pass")
    assert runs.name not in sys.modules


def test_class_that_depends_on_a_variable_is_not_made_from_a_global_of_that_name(runs) -> None:
    body = "class Late(str):\n def size(self): return n\nself.rows += [Late()]"
    snapshot = runs.filled("str", body, "n = 5")
    with pytest.raises(SnapshotError, match="define it in a module"):
        runs.restored(snapshot, "str", body, "n = 5")
    assert runs.restored(snapshot, "str", body, "class Late(str): pass").rows == [""]


@pytest.mark.parametrize(
    "body",
    [
        "class Late(str):\n def size(self): return n\nself.rows.append(Late())",
        "self.rows[0] = type('Late', (str,), {'size': n})()",
    ],
)
def test_command_that_surely_stores_a_value_of_such_a_class_is_refused(runs, body: str) -> None:
    with pytest.raises(TypeError, match=r"a class that depends on a variable.* define the class in a module"):
        runs.start("str", body)


def test_command_may_use_such_a_class_for_other_values(runs) -> None:
    body = "class Late(str):\n def size(self): return n\nlocal = Late()\nself.rows.append(str(Late().size()))"
    assert runs.restored(runs.filled("str", body), "str", body).rows == ["2"]


def test_earlier_name_of_a_class_opens_its_values(runs) -> None:
    snapshot = runs.filled("Animal", "self.rows.append(Late('a'))", "class Late(Animal): pass")
    state = runs.restored(snapshot, "Animal", "pass", "class Hound(Animal): pass\nLate = Hound")
    assert type(state.rows[0]).__name__ == "Hound"


def test_class_of_a_library_does_not_replace_a_deleted_one(runs) -> None:
    snapshot = runs.filled("str", "self.rows.append(Late('a'))", "class Late(str): pass")
    with pytest.raises(SnapshotError, match="has not defined"):
        runs.restored(snapshot, "str", "pass", "KEPT = type('Late', (str,), {'__module__': 'json'})")


def test_fields_of_a_made_tuple_are_stored(runs) -> None:
    state = runs.start("tuple[int, ...]", "self.rows.append(collections.namedtuple('Late', 'a')(n))")
    type(state).fill(state, 2)
    assert '"names"' in runs.snapshot(state)
