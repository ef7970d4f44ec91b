"""A release has changed a command if it has changed any source that the command can reach by name."""

from __future__ import annotations

import ast
import gc
import importlib
import json
import py_compile
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftfast
from raftfast.typed.edits.command_code import CommandCode
from raftfast.typed.machine.router import Router

FILES = {
    "__init__": "",
    "money": """
import logging, os
from decimal import ROUND_DOWN as ROUNDING, Decimal
log = logging.getLogger("money")
FEE = int(os.environ.get("TEST_FEE", 1))
HOST = os.environ.get("TEST_HOST")
def cents(amount, step=1):
    log.debug("%s rounds %s", HOST, amount)
    return int(Decimal(amount).quantize(Decimal(step), ROUNDING)) + FEE
def shown(amount):
    return f"{amount} EUR"
""",
    "rules": """
DISCOUNTS = {}
def discount(function):
    DISCOUNTS[function.__name__] = function
    return function
TAX = {"book": 7}
TAX["pen"] = 19
for kind in ("lamp", "desk"):
    TAX[kind] = 19
def load():
    TAX.update(tea=5)
load()
class Pricer:
    def price(self):
        return 100
    def label(self):
        return "price"
pricer = Pricer()
LIMIT = 1
""",
    "offers": """
from .rules import discount
LIMIT = 1
@discount
def spring(total):
    return total - 10 * LIMIT
""",
    "late": "from .table import POINTS\ndef points(total):\n    return total // POINTS\n",
    "table": "POINTS = 10\nBANNER = 'Collect points'\n",
    "models": """
import enum
from dataclasses import dataclass
from typing import Annotated
from pydantic import BaseModel, Field, field_validator
class Status(enum.Enum):
    NEW = enum.auto()
    PAID = enum.auto()
class Customer(BaseModel):
    name: Annotated[str, Field(max_length=9)]
    @field_validator("name")
    @classmethod
    def tidy(cls, name):
        return name.strip()
@dataclass
class Line:
    count: int
    size: int
    status: Status = Status.NEW
    def __lt__(self, other):
        return self.size < other.size
    @property
    def amount(self):
        return self.count * self.size
    def as_html(self):
        return "<li>"
@dataclass
class Gift(Line):
    pass
""",
    "state": """
import functools, raftfast
from . import money, offers
from .models import Customer, Gift, Line
from .rules import DISCOUNTS, LIMIT, TAX, pricer
def limited(most):
    def decorate(method):
        @functools.wraps(method)
        def checked(self, customer, code):
            return min(method(self, customer, code), most)
        return checked
    return decorate
class Audited:
    def _note(self, text):
        self.notes.add(text.lower())
class Shop(Audited, raftfast.State):
    lines: list[Line]
    notes: set[str]
    @raftfast.command
    @limited(1000)
    def buy(self, customer: "Customer", code: str) -> int:
        from .late import points
        self.lines.append(Gift(2, 3))
        self._note(code)
        total = money.cents(self.lines[0].amount * TAX[code]) + pricer.price() + LIMIT
        return round(points(DISCOUNTS[code](total)))
    @raftfast.command
    def add(self, text: str) -> None:
        self.notes.add(text)
    def report(self):
        return [money.shown(each.amount) for each in self.lines]
""",
}


class Program:
    """Writes releases of a package into one folder, and imports each anew."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "reached"
        self.folder.mkdir()

    def forget(self) -> None:
        for name in [each for each in sys.modules if each.partition(".")[0] == "reached"]:
            del sys.modules[name]
        importlib.invalidate_caches()

    def write(self, *edits: tuple[str, str, str]) -> None:
        files = dict(FILES)
        for name, old, new in edits:
            assert old in files.setdefault(name, "")
            files[name] = files[name].replace(old, new, 1) if name != "state" else files[name].replace(old, new)
        for name, text in files.items():
            (self.folder / f"{name}.py").write_text(text)

    def load(self) -> Any:
        self.forget()
        return importlib.import_module("reached.state").Shop

    def code(self, *edits: tuple[str, str, str], keys: tuple[bytes, ...] = ()) -> CommandCode:
        self.write(*edits)
        return code_of(self.load(), keys)


def code_of(kind: Any, keys: tuple[bytes, ...] = ()) -> CommandCode:
    state = kind()
    return CommandCode(Router(state), state, lambda: keys)


def changes(new: CommandCode, old: CommandCode | str) -> list[tuple[str, str]]:
    return [(each.name, each.part) for each in new.changes_since(old if isinstance(old, str) else old.text)]


@pytest.fixture
def program(tmp_path, monkeypatch, caplog) -> Iterator[Program]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    program = Program(tmp_path)
    yield program
    program.forget()
    assert not [each for each in caplog.get_records("call") if "reading it raised" in each.getMessage()]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "old", "new", "part"),
    [
        ("rules", '"book": 7', '"book": 8', "TAX"),
        ("rules", 'TAX["pen"] = 19', "", "TAX"),
        ("rules", '"desk"', '"sofa"', "TAX"),
        ("rules", 'TAX["pen"]', 'if False: TAX["pen"]', "TAX"),
        ("state", "class Audited", "TAX.clear()\nclass Audited", "TAX"),
        ("rules", "tea=5", "tea=6", "load"),
        ("rules", "LIMIT = 1", "LIMIT = 1\n@discount\ndef sale(total):\n    return 0", "DISCOUNTS"),
        ("rules", "LIMIT = 1", "LIMIT = 1\n@discount\nclass Sale(int):\n    pass", "DISCOUNTS"),
        ("rules", "return 100", "return 90", "Pricer.price"),
        ("offers", "- 10", "- 20", "spring"),
        ("offers", "LIMIT = 1", "LIMIT = 2", "LIMIT"),
        ("table", "10", "20", "POINTS"),
        ("money", "ROUND_DOWN as", "ROUND_UP as", "ROUNDING"),
        ("money", "step=1", "step=5", "the default of argument 1 of cents"),
        ("money", "HOST, amount)", "HOST, shown(amount))", "cents"),
        ("models", "name.strip()", "name.title()", "Customer.tidy"),
        ("models", "max_length=9", "max_length=8", "Customer.name"),
        ("models", "self.size < other", "self.size > other", "Line.__lt__"),
        ("models", "count * self", "count + self", "Line.amount"),
        ("models", "count: int\n    size: int", "size: int\n    count: int", "Line.count"),
        ("models", "NEW = enum.auto()\n    PAID", "PAID = enum.auto()\n    NEW", "Status"),
        ("models", "    pass", "    @property\n    def amount(self):\n        return 0", "the methods of Gift"),
        ("state", "text.lower()", "text.upper()", "_note"),
        ("state", "    def report", "    def _note(self, text):\n        pass\n    def report", "_note"),
        ("state", "limited(1000)", "limited(99)", "its body"),
        ("state", "min(method", "max(method", "checked"),
        ("state", "class Audited", "def round(n):\n    return 0\nclass Audited", "round"),
    ],
)
def test_edit_that_a_command_can_reach_changes_only_that_command(program, name, old, new, part) -> None:
    first = program.code()
    assert changes(program.code((name, old, new)), first) == [("buy", part)]
    assert "reached.late" not in sys.modules


@pytest.mark.medium
@pytest.mark.parametrize(
    "edits",
    [
        [],
        [("money", " EUR", " USD"), ("table", "Collect", "Get"), ("rules", '"price"', '"cost"')],
        [("models", "<li>", "<p>"), ("models", "    pass", "    def wrap(self):\n        return 1")],
        [("models", "Status.NEW\n", "Status.NEW\n    note: str = ''\n")],
        [("money", "%s rounds", "%s has rounded"), ("money", "def cents(amount,", "# Rounds.\ndef cents(amount: int,")],
        [("state", "total", "price"), ("state", "Audited", "Noted"), ("state", "in self.lines]", "in self.lines][:9]")],
        [("rounding", "", FILES["money"]), ("money", FILES["money"], "from .rounding import *")],
        [("state", "money, offers", "money")],  # as another entry point, which lacks a part of the registry
    ],
)
def test_edit_that_no_command_can_reach_is_no_change(program, edits, monkeypatch) -> None:
    first = program.code()
    monkeypatch.setenv("TEST_HOST", "other")
    second = program.code(*edits)
    assert changes(second, first) == changes(first, second) == []


def test_command_is_not_reached_by_a_method_of_a_field_with_its_name(program) -> None:
    first = program.code()
    assert changes(program.code(("state", "notes.add(text)\n", "notes.add(text * 2)\n")), first) == [
        ("add", "its body")
    ]


def test_computed_attribute_reaches_all_members(program) -> None:
    computed = ("state", "pricer.price()", "getattr(pricer, code)()")
    first = program.code(computed)
    assert changes(program.code(computed, ("rules", '"price"', '"cost"')), first) == [("buy", "Pricer.label")]


def test_table_of_a_class_and_a_pattern_reach_their_code(program) -> None:
    base = "class Rule:\n all = []\n def __init_subclass__(cls): cls.all.append(cls)\n"
    edits = [
        ("rules", "LIMIT = 1", f"{base}class Half(Rule):\n @property\n def rate(self): return 50\nLIMIT = 1"),
        ("state", "TAX, pricer", "TAX, Rule, pricer"),
        ("state", "self._note(code)", "match Rule.all[0]():\n            case Rule(rate=rate): return rate"),
    ]
    first = program.code(*edits)
    assert changes(program.code(*edits, ("rules", "return 50", "return 40")), first) == [("buy", "Half.rate")]


@pytest.mark.parametrize(
    ("use", "edit"),
    [
        ("reached.rules.TAX[code]", ("state", "class Audited", "reached.rules.TAX.clear()\nclass Audited")),
        ("self.fees[code]", ("state", "in self.lines]", "in self.lines]\nShop.fees['pen'] = 2")),
    ],
)
def test_table_that_is_changed_through_its_module_or_class_is_a_change(program, use, edit) -> None:
    edits = [
        ("state", "import functools, raftfast", "import functools, raftfast, reached.rules, typing"),
        ("state", "    notes: set[str]", "    notes: set[str]\n    fees: typing.ClassVar[dict] = {}"),
        ("state", "TAX[code]", use),
    ]
    first = program.code(*edits)
    assert [name for name, _ in changes(program.code(*edits, edit), first)] == ["buy"]


@pytest.mark.parametrize("decorator", ["counted", "labelled('shown')"])
def test_wrapper_that_fills_a_table_does_not_join_the_functions_that_it_wraps(program, decorator) -> None:
    wrappers = """CALLS = []
def counted(function):
    def wrapper(*arguments):
        CALLS.append(function)
        return function(*arguments)
    return wrapper
def labelled(label):
    def decorate(function):
        def wrapper(*arguments):
            CALLS.append(label)
            return function(*arguments)
        return wrapper
    return decorate
@counted
def cents"""
    edits = [("money", "def cents", wrappers), ("money", "def shown", f"@{decorator}\ndef shown")]
    assert changes(program.code(*edits, ("money", " EUR", " USD")), program.code(*edits)) == []


def test_package_that_becomes_a_library_is_no_change(program, tmp_path, monkeypatch) -> None:
    def code(folder: str, *edits: tuple[str, str, str]) -> CommandCode:
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / "reached_fees.py").write_text("def trunc(amount):\n    return amount - 1")
        monkeypatch.syspath_prepend(tmp_path / folder)
        try:
            return program.code(("state", "round(", "trunc("), ("state", "def limited", imports), *edits)
        finally:
            sys.modules.pop("reached_fees", None)

    imports = "from reached_fees import trunc\ndef limited"
    own, installed = code("checkout"), code("site-packages")
    assert own.text != installed.text
    assert changes(own, installed) == changes(installed, own) == []
    assert changes(code("checkout", ("state", "reached_fees", "math")), own) == [("buy", "trunc")]


def test_digests_of_source_are_equal_whatever_a_process_has_loaded_or_read(program, monkeypatch) -> None:
    first = json.loads(program.code().text)[1]
    monkeypatch.setenv("TEST_FEE", "2")
    kind = program.load()
    importlib.import_module("reached.late")
    second = json.loads(code_of(kind).text)[1]
    assert first["buy"][""].pop("its constants") != second["buy"][""].pop("its constants")
    assert first == second


def test_record_has_each_part_once_for_all_commands(program) -> None:
    text = program.code(("state", "self.notes.add(text)\n", "Shop.buy(self, None, text)\n")).text
    assert text.count('"Pricer.price"') == 1


def test_constants_are_keyed_and_compared_while_the_key_is_known(program, monkeypatch) -> None:
    plain, first, other = (program.code(keys=each) for each in ((), (b"old",), (b"new",)))
    digests = {json.loads(each.text)[1]["buy"][""]["its constants"]["FEE"][0] for each in (plain, first, other)}
    assert len(digests) == 3
    assert changes(other, first) == changes(first, plain) == changes(plain, first) == []
    monkeypatch.setenv("TEST_FEE", "2")
    rotating = program.code(keys=(b"new", b"old"))
    assert [changes(rotating, each) for each in (plain, first, other)] == [[("buy", "FEE")]] * 3


@pytest.mark.medium
async def test_node_keys_its_constants_with_its_secret(program, tmp_path) -> None:
    program.write()
    kind = program.load()
    records = set()
    for secret in "ab":
        async with raftfast.Node(tmp_path / secret, state=kind(), secret=secret * 32, bus_port=0):
            pass
        records.add(json.loads((tmp_path / secret / "raftfast.code").read_text())["code"])
    assert len(records) == 2


def test_file_of_the_commands_counts_as_it_was_at_its_import(program) -> None:
    program.write()
    kind = program.load()
    edit = ("state", "round(points", "abs(points")
    (program.folder / "state.py").write_text(FILES["state"].replace(*edit[1:]))
    running = code_of(kind)
    assert changes(program.code(), running) == []
    assert changes(program.code(edit), running) == [("buy", "its body")]


def test_helper_that_is_replaced_after_its_import_counts_as_changed(program) -> None:
    program.write()
    kind = program.load()
    edit = ("rules", "return 100", "return 90")
    program.write(edit)
    running = code_of(kind)
    assert [name for name, _ in changes(program.code(edit), running)] == ["buy"]


def test_module_without_source_counts_as_a_whole(program) -> None:
    def compiled(*edits: tuple[str, str, str]) -> CommandCode:
        program.write(*edits)
        py_compile.compile(str(program.folder / "rules.py"), str(program.folder / "rules.pyc"))
        (program.folder / "rules.py").unlink()
        return code_of(program.load())

    first = compiled()
    assert changes(compiled(("rules", "LIMIT", "# A comment.\nLIMIT")), first) == []
    assert [name for name, _ in changes(compiled(("rules", "return 100", "return 90")), first)] == ["buy"]


def test_each_file_is_parsed_once_and_its_tree_is_freed(program, monkeypatch) -> None:
    def trees() -> int:
        return sum(type(each) is ast.FunctionDef for each in gc.get_objects())

    program.write()
    state = program.load()()
    parsed, parse = [], ast.parse
    monkeypatch.setattr(ast, "parse", lambda text, *more, **named: parsed.append(text) or parse(text, *more, **named))
    gc.disable()
    try:
        before = trees()
        CommandCode(Router(state), state)
        assert trees() <= before
    finally:
        gc.enable()
    parsed.remove("Customer")  # a hint in quotes
    assert sorted(map(str.strip, parsed)) == sorted(map(str.strip, FILES.values()))


RECORD_OF_0_18 = json.dumps(
    [
        1,
        {
            "add": {"": {"its body": 1657797486}},
            "buy": {
                "": {
                    "FEE": 2212294583,
                    "LIMIT": 2212294583,
                    "ROUNDING": 3713444425,
                    "_note": 3503696920,
                    "cents": 27372195,
                    "its body": 2882141151,
                    "the default of Gift.status": 3695921974,
                    "the default of argument 1 of cents": 2212294583,
                }
            },
        },
    ]
)
"""As that release has written it for `FILES`."""


@pytest.mark.parametrize(
    ("edit", "part"),
    [
        (("table", "", ""), None),
        (("state", "round(points", "abs(points"), "its body"),
        (("state", "text.lower()", "text.upper()"), "_note"),
        (("money", "+ FEE", "- FEE"), "cents"),
        (("money", '"TEST_FEE", 1', '"TEST_FEE", 2'), "FEE"),
        (("money", "step=1", "step=5"), "the default of argument 1 of cents"),
    ],
)
def test_record_of_0_18_is_compared(program, edit, part: str | None) -> None:
    assert changes(program.code(edit), RECORD_OF_0_18) == ([("buy", part)] if part else [])


def test_record_that_0_18_has_written_under_python_3_15_is_no_change(program) -> None:
    assert changes(program.code(), RECORD_OF_0_18.replace("2882141151", "1772917045")) == []
