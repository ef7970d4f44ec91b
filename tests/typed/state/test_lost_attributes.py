"""A class of records is refused if its code keeps data in an attribute that no snapshot has, and only then."""

from __future__ import annotations

import importlib.util
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftfast.typed.containers.texts import values_of
from raftfast.typed.edits.command_code import refuse_nondeterministic
from updated_members import Members

HEAD = """
import array, bisect, collections, contextlib, enum, functools, heapq, io, itertools, logging, random, threading, time
from dataclasses import dataclass, field
from typing import ClassVar
import attrs, msgspec, pydantic, raftfast

REGISTRY = []
Status = enum.Enum("Status", "NEW PAID")

class Stats:
    def __init__(self):
        self.count, self._text = 0, None
    def _add(self, n):
        self.count += n
    def bump(self):
        self._add(1)
    def text(self):
        self._text = self._text or str(self.count)
        return self._text

class View:
    def __init__(self, items):
        self.items = items
    def add(self, item):
        self.items.append(item)

@dataclass
class Tally:
    marks: list[int] = field(default_factory=list)
    def mark(self):
        self.marks.append(1)
"""

TAIL = """
class App(raftfast.State):
    rows: dict[str, Row]
    @raftfast.command
    def step(self) -> None:
        self.rows.setdefault("a", Row()).step()
"""

ROW = """
@dataclass
class Row:
    start: int = 0
    items: list[int] = field(default_factory=list)
"""

Load = Callable[..., Any]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Imports a program from a file of its own. A `body` that defines no class continues `ROW`."""

    def load(body: str, folder: str = "app") -> Any:
        body = textwrap.dedent(body)
        name = f"program_{len(list(tmp_path.rglob('*.py')))}"
        path = tmp_path / folder / f"{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(HEAD + (body if "class Row" in body else ROW + textwrap.indent(body, "    ")) + TAIL)
        spec: Any = importlib.util.spec_from_file_location(name, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        return module

    return load


def row(first: str, *statements: str) -> str:
    """Returns the methods of a record: `first` is its `__post_init__`, and the others are lines of one more."""
    lines = "".join(f"    {each}\n" for each in statements)
    return f"def __post_init__(self):\n    {first}\ndef step(self, n=1, key='a'):\n{lines}"


LOSSES = [
    row("self._x = 0", "self._x += 1"),
    row("self._x = False", "self._x = not self._x"),
    row("self._x = False", "self._x = True"),
    row("self._x = 0", "if self._x == 0:", "    self._x = -1"),
    row("self._x = False", "if n:", "    self._x = True", "else:", "    self._x = False"),
    row("self._x = False", "if self._x:", "    return", "self.start += len(self.items)", "self._x = True"),
    row("self._x = Status.NEW", "if self._x is not Status.NEW:", "    raise ValueError", "self._x = Status.PAID"),
    "PAID = 'paid'\n" + row("self._x = 'new'", "if self._x == 'new':", "    self._x = self.PAID"),
    row("self._x = self.start", "self._x += n"),
    row("self._x = self.start", "self.items.append(n)", "self._x += n"),
    row("self._x = 0", "self.items.append(n)", "self._x += n"),
    row("pass", "total = 2 * n", "self._x = total"),
    row("pass", "if not hasattr(self, '_x'):", "    self._x = 0", "self._x += 1"),
    row("pass", "object.__setattr__(self, '_x', getattr(self, '_x', 0) + 1)"),
    row("self._x = None", "if self._x is None:", "    self._x = n"),
    row("self._x = []", "self._x.append(self.start)"),
    row("self._x = []", "heapq.heappush(self._x, n)"),
    row("self._x = list(range(9))", "return self._x.pop()"),
    row("self._x = {}", "self._x[key] = n", "return n"),
    row("self._x = {}", "self._x[key] = True", "return self._x"),
    row("self._x = {}", "return self._x.setdefault(key, len(self._x))"),
    row("self._x = {}", "self._x.setdefault(key, []).append(n)", "return n"),
    row("self._x = collections.Counter()", "self._x[key] += 1", "return self._x[key]"),
    row("self._x = Tally()", "self._x.mark()"),
    row("self.x = Stats()", "self.x.bump()"),
    row("self.x = Stats()", "stats = self.x", "stats.count += 1"),
    row("self.x = itertools.count()", "return next(self.x)"),
    row("self.x = random.Random(self.start)", "self.start += 1", "return self.x.random()"),
    row("self.x = array.array('i')", "self.x.append(n)"),
    row("self.x = io.StringIO()", "self.x.write(key)"),
    row("self.x = time.time()", "self.x = n"),
    "@property\ndef x(self):\n    return self._x\n@x.setter\ndef x(self, value):\n    self._x = value",
    row("self._x = self.start", "print(n)", "self._x += n"),
    row("Stats().step(self)", "self._x += n"),
    "__x = 0\ndef step(self):\n    self.__x += 1",
    """
    class Counting:
        _x = 0
        def step(self):
            self._x += 1
    @attrs.define(slots=False)
    class Row(Counting):
        def step(self):
            super().step()
    """,
    """
    class Row(msgspec.Struct, dict=True):
        def step(self, n):
            self._x = n
    """,
    """
    class Row(pydantic.BaseModel):
        _x: Stats = pydantic.PrivateAttr(default_factory=Stats)
        def step(self):
            self._x.bump()
    """,
]

SOUND = [
    row("self.x = 0", "self.x += n"),
    row("self.x = False", "self.x = True"),
    "def __iter__(self):\n    self._x = 0\n    return self\ndef __next__(self):\n    self._x += 1",
    "_x = False\ndef step(self):\n    self._x = False",
    row("self._x = False", "if self._x:", "    return", "self._x = True", "self.items.sort()", "self._x = False"),
    row("self._x = None", "if self._x is None:", "    self._x = REGISTRY"),
    row("self._x = None", "if self._x is None:", "    lock = threading.Lock()", "    self._x = lock"),
    row("self._x = False", "if self._x:", "    return", "self._sorted = sorted(self.items)", "self._x = True"),
    row("self._x = False", "if not self._x:", "    self._fill()", "    self._x = True")
    + "def _fill(self):\n    self._sum = sum(self.items)",
    row("self._x = True", "if self._x:", "    self._sum, self._x = sum(self.items), False", "return self._sum")
    + "def add(self, n):\n    self.items.append(n)\n    self._x = True",
    row("self._x = bool(self.items)", "self.items.append(n)", "self._x = True"),
    row("self.x = []", "self.x.append(n)"),
    row("self.x = Tally()", "self.x.mark()"),
    row("self._x = None", "self.items.append(n)", "self._x = None"),
    row("self._x = None", "self._x = self._x or sum(self.items)", "return self._x"),
    row("self._x = None", "x = self._x", "if x is None:", "    x = sum(self.items)", "self._x = x"),
    row("pass", "self._x = []", "for each in self.items:", "    self._x.append(each)"),
    row("self._x = {}", "if not self._x:", "    for each in self.items:", "        self._x[each] = True"),
    row("self._x = {}", "if key not in self._x:", "    self._x[key] = key * self.start", "return self._x[key]"),
    row("self._x = {}", "self._x.pop(key, None)", "return self._x.setdefault((key, n), key * n)"),
    row("self._x = sum(self.items)", "self.items.append(n)", "self._x += n"),
    row("self._x = sorted(self.items)", "self.items.append(n)", "bisect.insort(self._x, n)"),
    row("self._x = sum(self.items)", "bisect.insort_right(self.items, n)", "self._x += n"),
    row("self._x = random.Random(0)", "self._x.seed(n)", "return self._x.random()"),
    row("self._x = io.StringIO()", "self._x.truncate(0)", "self._x.write(key)"),
    "_x = 0\n@contextlib.contextmanager\ndef step(self):\n    self._x += 1\n    yield\n    self._x -= 1",
    """
    @dataclass
    class Row(Tally):
        def __post_init__(self):
            self._x = len(self.marks)
        def mark(self):
            super().mark()
            self._x += 1
    """,
    """
    @dataclass
    class Child:
        def attach(self, parent):
            self._parent = parent
    @dataclass
    class Row:
        children: list[Child]
        def __post_init__(self):
            for each in self.children:
                each.attach(self)
    """,
    row("self._x = {0: self.items}", "self._x[0].append(n)"),
    row("self._x = {}", "return self._x.setdefault('sum', sum(self.items))"),
    row("self._x = len(self.items)", "for each in self.items:", "    each.count += n", "self._x += n"),
    row("self._x = self.items", "self._x.append(n)"),
    row("self._x = View(self.items)", "self._x.add(n)"),
    row("self._x = Stats()", "return self._x.text()"),
    row("self._x = REGISTRY", "self._x.append(n)"),
    row("self._x = logging.getLogger()", "self._x.info(key)"),
    row("self._x = threading.Lock()", "self._x.acquire()", "self._x.release()"),
    row("self._x = threading.local()", "self._x.key = key"),
    row("self._x = random.Random()", "return self._x.random()"),
    row("self._x = 0", "self._x += 1", "try:", "    pass", "finally:", "    self._x -= 1"),
    row("self._cache = {}", "self._cache[key] = n"),
    row("pass", "other = Stats()", "other._x = n"),
    row("self._x = {}; [self._note(each) for each in self.items]", "self.items.append(n)", "self._note(n)")
    + "def _note(self, n):\n    self._x[n] = True",
    row("self._x = set(self.items)", "self.items.append(n)", "self._note(n)")
    + "def _note(self, n):\n    self._x.add(n)",
    "_x = {}\ndef step(self, n):\n    self._x[n] = n\n@classmethod\ndef count(cls):\n    cls._y += 1",
    """
    @dataclass
    class Row:
        x: int
        @property
        def x(self):
            return self._x
        @x.setter
        def x(self, value):
            self._x = value
        def step(self, n):
            self._x += n
    """,
    """
    class Counting:
        def step(self):
            self._x += 1
    @dataclass
    class Row(Counting):
        def step(self):
            pass
    """,
    """
    class Row(pydantic.BaseModel):
        _x: int = 0
        def step(self):
            self._x += 1
    """,
]


@pytest.mark.medium
@pytest.mark.parametrize("body", LOSSES, ids=range(len(LOSSES)))
def test_sure_loss_is_refused(load: Load, body: str) -> None:
    program = load(body)
    for use in (program.App, lambda: values_of(list[program.Row])):
        with pytest.raises(TypeError, match=r"Row\.\w*x is no field, so a restart would lose .*program_0.py, line \d+"):
            use()


@pytest.mark.medium
@pytest.mark.parametrize("body", SOUND, ids=range(len(SOUND)))
def test_sound_class_is_accepted(load: Load, body: str) -> None:
    program = load(body)
    program.App()
    values_of(program.Row)


def test_installed_program_is_checked(load: Load) -> None:
    with pytest.raises(TypeError, match=r"Row\.x is no field"):
        load(row("self.x = Stats()", "self.x.bump()"), "site-packages").App()


LIBRARIES = {
    "dataclass": "@dataclass\nclass Row:",
    "attrs": "@attrs.define(slots=False)\nclass Row:",
    "msgspec": "class Row(msgspec.Struct, dict=True):",
    "pydantic": "class Row(pydantic.BaseModel):",
}


def counting(library: str, declared: str, name: str) -> str:
    step = f"self.{name} = getattr(self, '{name}', 0) + 1"
    return f"{LIBRARIES[library]}\n    start: int = 0\n    {declared}\n    def step(self):\n        {step}\n"


@pytest.mark.medium
@pytest.mark.parametrize("library", LIBRARIES)
def test_cures_of_the_message_work(load: Load, library: str) -> None:
    is_model = library == "pydantic"
    with pytest.raises(TypeError, match='put "cache" into its name' if is_model else "declare `_x: ClassVar`"):
        load(counting(library, "", "_x")).App()

    no_data = load(counting(library, "", "_x_cache") if is_model else counting(library, "_x: ClassVar", "_x"))
    members = Members(no_data.App)
    member = members[0]
    members.call(member, "step")
    member.compact()
    assert getattr(member.state.rows["a"], "_x_cache" if is_model else "_x") == 1

    name = "x" if is_model else "_x"
    as_field = load(counting(library, f"{name}: int = 0", name))
    for each in members:
        each.restart(as_field.App)
    members.agree()
    assert [getattr(each.state.rows["a"], name) for each in members] == [0, 0, 0]
    members.call(member, "step")
    member.compact()
    member.restart(as_field.App)
    assert getattr(member.state.rows["a"], name) == 1


BEGUN = "def __post_init__(self): self._x = 0"


def counted_by_command(members: str, lines: str, head: str = LIBRARIES["dataclass"]) -> str:
    """Returns a program whose state `Counting` runs these lines for a `row`."""
    return f"""{head}
    start: int = 0
    {members}
def bump(row):
    row._x += 1
class Counting(raftfast.State):
    rows: dict[str, Row]
    @raftfast.command
    def step(self) -> None:
        row = self.rows.setdefault("a", Row())
        {lines}
"""


@pytest.mark.medium
@pytest.mark.parametrize("members", [BEGUN, "_x = 0"])
@pytest.mark.parametrize("lines", ["row._x += 1", "row._x = row._x + 1", "self.rows['a']._x += 1", "bump(row)"])
def test_command_that_counts_outside_the_fields_is_refused(load: Load, members: str, lines: str) -> None:
    state = load(counted_by_command(members, lines)).Counting()
    (refusal,) = refuse_nondeterministic(state)
    assert "._x` (" in refusal
    assert "a counter that is no field" in refusal
    state.apply(1, b"step []")  # an old log still replays
    assert state.rows["a"]._x == 1


@pytest.mark.medium
@pytest.mark.parametrize(
    "program",
    [
        counted_by_command("_x: int = 0", "row._x += 1"),
        counted_by_command(f"_x: ClassVar\n    {BEGUN}", "row._x += 1"),
        counted_by_command("_x: int = 0", "row._x += 1", LIBRARIES["pydantic"]),
        counted_by_command("def __post_init__(self): self._x = 2 * self.start", "row.start += 1; row._x += 2"),
        counted_by_command(BEGUN, "row._x = 0; bump(row); row.start = row._x"),
        counted_by_command(BEGUN, "row._x += 1; row.start = row._x; row._x -= 1"),
        counted_by_command(f"{BEGUN}\n    def reset(self): self._x = 0", "row.reset(); bump(row); row.start = row._x"),
        counted_by_command("def __post_init__(self): self.x = 0", "row.x += 1"),
        counted_by_command("", "stats = Stats(); setattr(stats, '_x', 0); bump(stats)"),
    ],
    ids=["field", "declared", "private", "computed", "scratch", "undone", "reset", "public", "no record"],
)
def test_sound_count_by_a_command_is_accepted(load: Load, program: str) -> None:
    assert refuse_nondeterministic(load(program).Counting()) == []


def set_by_atomic_command(members: str, lines: str, head: str = LIBRARIES["dataclass"]) -> str:
    program = counted_by_command(members, lines, head).replace("raftfast.State", "raftfast.State, atomic=True")
    return program.replace("dict[", "raftfast.LargeDict[") + "    def pay(self, row: Row): row._x = 1\n"


@pytest.mark.medium
@pytest.mark.parametrize(
    "program",
    [
        set_by_atomic_command("", "row._x = 1"),
        set_by_atomic_command(BEGUN, "row._x -= 1"),
        set_by_atomic_command("_x = False", "self.rows['a']._x, row.start = True, 1"),
        set_by_atomic_command("", "for each in self.rows.values(): each._x = 1"),
        set_by_atomic_command("", "self.pay(row)"),
        set_by_atomic_command("", "row._x = 1").replace("raftfast.command", "raftfast.command(deterministic=True)"),
        *(set_by_atomic_command("", "row._x = 1", LIBRARIES[each]) for each in ("attrs", "msgspec", "pydantic")),
    ],
    ids=["new", "begun", "of the class", "loop", "method", "vouched for", "attrs", "msgspec", "pydantic"],
)
def test_atomic_command_that_sets_a_private_attribute_is_refused(load: Load, program: str) -> None:
    state = load(program).Counting()
    (refusal,) = refuse_nondeterministic(state)
    assert "._x` (" in refusal
    assert "which is lost when the command ends" in refusal
    assert ('put "cache" into its name' if "pydantic" in program else "declare `_x: ClassVar`") in refusal
    state.apply(1, b"step []")  # an old log still replays


LAZY = f"{BEGUN}\n    def total(self):\n        self._x = self._x or 2 * self.start\n        return self._x"
LINKED = """
@dataclass
class Part:
    size: int = 0
@dataclass
class Row:
    parts: list[Part] = field(default_factory=lambda: [Part()])"""


@pytest.mark.medium
@pytest.mark.parametrize(
    "program",
    [
        set_by_atomic_command("_x: int = 0", "row._x = 1"),
        set_by_atomic_command("_x: ClassVar", "row._x = 1"),
        set_by_atomic_command("", "row._x_cache = 1"),
        set_by_atomic_command("_x = functools.cached_property(lambda self: 1)", "row._x = 1"),
        set_by_atomic_command(LAZY, "row.start += 1; row._x = 0"),
        set_by_atomic_command("def __post_init__(self): self._x = 2 * self.start", "row.start += 1; row._x += 2"),
        set_by_atomic_command("def __post_init__(self): self._x = threading.Lock()", "with row._x: row.start += 1"),
        set_by_atomic_command("def __post_init__(self): self.parts[0]._x = self", "row.parts[0]._x = row", LINKED),
        set_by_atomic_command("def __setattr__(self, _, value): vars(self)['start'] = value", "row._x = 1"),
        set_by_atomic_command("", "stats = Stats(); stats._x = 1"),
        set_by_atomic_command("", "row._x = 1").replace(", atomic=True", ""),
    ],
    ids=["field", "declared", "named", "cached", "lazy", "computed", "lock", "link", "hook", "no record", "plain"],
)
def test_sound_private_attribute_of_an_atomic_command_is_accepted(load: Load, program: str) -> None:
    state = load(program).Counting()
    assert refuse_nondeterministic(state) == []
    state.apply(1, b"step []")
    assert "a" in state.rows
