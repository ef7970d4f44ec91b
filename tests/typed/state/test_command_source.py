"""The source of a command tells whether it is nondeterministic, and whether a release has changed it."""

from __future__ import annotations

import logging
import re
from pathlib import Path
from typing import Any

import pytest

import raftfast
from raftfast.testing import Cluster
from raftfast.typed.edits.command_code import CommandCode, refuse_nondeterministic
from raftfast.typed.machine.router import Router
from strict import StrictSimulation
from written_releases import Releases

SHOP = """
import datetime, itertools, logging, os, random, secrets, time, uuid, raftfast
from dataclasses import dataclass, field
from datetime import date
from time import time as now
{top}

NUMBERS, STAMPS, last = itertools.count(), [], 0

@dataclass
class Ticket:
    number: int = field(default_factory=itertools.count().__next__)
    made = 0

@dataclass
class Person:
    age: int

class ledger:
    @staticmethod
    def log(rows, at):
        rows.append(at)

    @staticmethod
    def gauge(rows, at):
        logging.info("%d rows at %f", len(rows), at)

class Histogram:
    def record(self, label, seconds):
        self.last = seconds

class Limiter:
    def check(self, name, at):
        assert at > 5

histogram, limiter = Histogram(), Limiter()

def audit(event):
    entry = dict(at=time.time(), event=event)
    logging.info(str(entry))

def check_hours():
    if time.localtime().tm_hour > 18:
        raise ValueError("closed")

def new_id():
    return uuid.uuid4().hex

@dataclass
class Order:
    count: int = {count}
    id: str = field(default_factory=new_id)

    def touch(self):
        self.count = int(time.time())

    def update(self):
        self.count = int(time.time())

    def add_one(self):
        self.count += {step}

    @property
    def is_late(self):
        return date.today().year > self.count

    @property
    def age(self):
        return time.time() - self.count

class Shop(raftfast.State{version}):
    free: set[str]
    numbers: set[int]
    names: list[str]
    counts: list[int]
    orders: dict[str, Order]
    value: object = None

    def _stamp(self):
        return time.time_ns()

    @raftfast.command(deterministic=True)
    def vouched(self) -> None:
        self.value = hash(1)

    @raftfast.command
    def run(self, name: str, tags: list[str], n: int = {default}) -> object:
        {body}
{more}
"""

DJANGO = """
import types
timezone = types.ModuleType("django.utils.timezone")
exec("def now(): pass\\ndef localdate(value=None): pass", vars(timezone))
"""

LAZY = """
class Lazy:
    def __getattribute__(self, name):
        WOKEN.append(name)
        raise RuntimeError("the settings are not configured")
WOKEN = []
settings = Lazy()
"""


@pytest.fixture
def shop(tmp_path, monkeypatch) -> Any:
    releases = Releases(tmp_path, monkeypatch)

    def load(body: str, **changes: object) -> Any:
        fields = {"top": DJANGO, "count": 0, "step": 1, "version": "", "default": 0, "more": ""} | changes
        return releases.load(SHOP.format(body=body.replace("\n", "\n        "), **fields)).Shop

    return load


@pytest.mark.parametrize(
    ("body", "found"),
    [
        ("self.value = time.time()", "time.time"),
        ("self.value = now()", "now"),
        ("self.value = datetime.datetime.now(datetime.UTC)", "datetime.datetime.now"),
        ("return date.today()", "date.today"),
        ("self.value = time.strftime('%H')", "time.strftime('%H')"),
        ("self.value = timezone.now()", "timezone.now"),
        ("self.value = timezone.localdate()", "timezone.localdate()"),
        ("random.shuffle(self.names)", "random.shuffle"),
        ("self.value = random.Random().random()", "random.Random()"),
        ("self.value = uuid.uuid8(n)", "uuid.uuid8(n)"),
        ("self.value = secrets.token_hex()", "secrets.token_hex"),
        ("self.value = secrets.choice(tags)", "secrets.choice"),
        ("self.value = os.environ['FEE']", "os.environ"),
        ("self.value = hash(name) % 8", "hash"),
        ("import uuid as u\nself.value = u.uuid4()", "u.uuid4"),
        ("began = time.time()\nself.value = began", "time.time"),
        ("self.orders[name].log(time.time())", "time.time"),
        ("self.log.append(time.time())", "time.time"),
        ("self.value = new_id()", "uuid.uuid4"),
        ("self.value = self._stamp()", "time.time_ns"),
        ("self.orders[name] = Order(n)", "uuid.uuid4"),
        ("self.orders[name].touch()", "time.time"),
        ("return self.free.pop()", "self.free.pop()"),
        ("return next(iter(self.free - {name}))", "next(iter(self.free - {name}))"),
        ("self.names = list(set(self.names + [name]))", "list(set(self.names + [name]))"),
        ("self.orders[name].id = ','.join(set(tags))", "','.join(set(tags))"),
        ("self.names = [*self.free]", "[*self.free]"),
        ("self.value = [each for each in self.orders.values() if each.is_late]", "date.today"),
        ("self.value = next(NUMBERS)", "NUMBERS"),
        ("self.value = Ticket().number", "itertools.count().__next__"),
        ("global last\nlast += 1\nself.value = last", "last"),
        ("Ticket.made = Ticket.made + 1\nreturn Ticket.made", "Ticket.made"),
        ("ledger.log(self.counts, time.time())", "time.time"),
        ("check_hours()", "time.localtime()"),
        ("limiter.check(name, time.time())", "time.time"),
        ("STAMPS.append(time.time())", "time.time"),
        ("random.seed(time.time())\nself.value = random.random()", "time.time"),
        ("row = {}\nrow.update(at=time.time())\nself.value = row", "time.time"),
        ("super().__setattr__('value', time.time())", "time.time"),
    ],
)
def test_nondeterministic_command_is_found_with_its_line(shop, body: str, found: str) -> None:
    (refusal,) = refuse_nondeterministic(shop(body)())
    match = re.match(rf"Shop\.run uses `{re.escape(found)}` \((.+), line (\d+)\), .*deterministic=True", refusal)
    assert match, refusal
    with open(match[1]) as file:
        assert found in file.read().splitlines()[int(match[2]) - 1]


@pytest.mark.parametrize(
    "body",
    [
        "logging.debug('%s at %s', name, datetime.datetime.now())",
        "began = time.monotonic()\nself.value = n\ntook = time.monotonic() - began\nlogging.info('%f', took)",
        "began = time.time()\nself.value = n\nif time.time() - began > 1: self.logger.warning('slow')",
        "GAUGE.labels(name).set(time.time())",
        "self.names.sort(key=str.lower)",
        "self.value = random.Random(n).random()",
        "self.value = uuid.uuid8(n, 0, 0)",
        "random.seed(n)\nself.value = random.random()",
        "self.value = time.strftime('%H', time.gmtime(n))",
        "self.value = timezone.localdate(name)",
        "self.value = datetime.datetime.fromisoformat(name)",
        "self.value = uuid.uuid5(uuid.NAMESPACE_DNS, name)",
        "return secrets.compare_digest(name, 'a')",
        "self.orders[name] = Order(n, name)",
        "self.orders[name] = Order(id=name)",
        "self.orders.update({})",
        "hash = name\nself.value = hash",
        "self.value = sorted(tags, key=lambda hash: hash)",
        "self.names = sorted(set(tags))",
        "self.names = list(set(tags))\nself.names.sort()",
        "self.counts = list(set(self.counts))",
        "self.value = len(list(set(tags)))",
        "for each in list(self.free): self.free.discard(each)",
        "return list(self.free)",
        "while self.numbers: self.value += self.numbers.pop()",
        "return self.names.pop()",
        "Shop.vouched(self)",
        "began = time.time()\nself.value = n\nms = round(1000 * (time.time() - began))\nlogging.info('%d', ms)",
        "began = time.time()\nself.value = name\nhistogram.record(name, time.time() - began)",
        "audit(name)",
        "ledger.gauge(self.counts, time.time())",
        "if next(NUMBERS) % 100 == 0: self.names.sort()",
        "global last\nlast += 1\nstatsd.send(last)",
        "with tracer.span(next(NUMBERS)): self.value = n",
        "numbers = itertools.count()\nself.value = next(numbers)",
        "global last\nlast += 1\nlogging.info('%d', last)",
        "global last\nlast = 0\nlast += n\nself.value = last",
        "return [each.age for each in [Person(n)]]",
    ],
)
def test_sound_command_is_not_refused(shop, body: str) -> None:
    kind = shop(body)
    assert refuse_nondeterministic(kind()) == []
    assert "its body" in code_of(kind).text  # the reader has not given up


@pytest.mark.parametrize("head", ["KIND: typing.ClassVar[str] = 'a'", "size: int = field(default=0, init=False)"])
def test_argument_by_position_replaces_a_default_from_the_clock(shop, head: str) -> None:
    top = f"import typing\n@dataclass\nclass Event:\n {head}\n name: str\n at: float = field(default_factory=time.time)"
    assert refuse_nondeterministic(shop("return Event(name, n).at", top=top)()) == []
    assert len(refuse_nondeterministic(shop("return Event(name).at", top=top)())) == 1


def test_file_that_was_replaced_after_its_import_gives_no_other_function(shop) -> None:
    kind = shop("self.value = n")
    path = Path(kind.run.function.__code__.co_filename)
    path.write_text("\n" * (kind.run.function.__code__.co_firstlineno - 1) + "def other():\n    return time.time()\n")
    assert refuse_nondeterministic(kind()) == []


def test_lazy_settings_are_not_woken(shop) -> None:
    kind = shop("self.value = settings.FEE + time.time()", top=LAZY)
    assert len(refuse_nondeterministic(kind())) == 1
    assert kind.run.function.__globals__["WOKEN"] == []


UNREADABLE = """
class Unset:
    def __get__(self, instance, owner):
        raise RuntimeError("not configured")
class Settings:
    rate = Unset()
def looped(): pass
looped.__wrapped__ = looped
HUGE = 10**5000
FEE = {}
"""


@pytest.mark.parametrize("part", ["Settings.rate", "looped", "HUGE"])
def test_part_that_cannot_be_read_is_named_once_and_the_rest_is_checked(shop, part: str, caplog) -> None:
    body = f"self.value = {part}\nself.value = {part}\nreturn [[FEE, time.time()]]"
    old = code_of(shop(body, top=UNREADABLE.format(1)))
    (warning,) = caplog.messages
    assert f"of Shop are checked for nondeterminism and for changes without `{part}`" in warning
    assert "uses `time.time`" in old.refusals[0]
    for changed, new in {"FEE": (body, 2), "its body": (f"{body} * 2", 1)}.items():
        (change,) = code_of(shop(new[0], top=UNREADABLE.format(new[1]))).changes_since(old.text)
        assert change.part == changed


def test_clock_is_found_beside_a_call_that_cannot_be_read(shop) -> None:
    assert len(refuse_nondeterministic(shop("looped()\nself.value = time.time()", top=UNREADABLE.format(1))())) == 1


def test_class_without_source_is_left_alone() -> None:
    names: dict[str, Any] = {}
    text = (
        "import raftfast, time\nclass A(raftfast.State):\n @raftfast.command\n def a(self) -> float: return time.time()"
    )
    exec(compile(text, "<no file>", "exec", dont_inherit=True), names)
    assert refuse_nondeterministic(names["A"]()) == []
    assert code_of(names["A"]).text == ""


@pytest.mark.medium
async def test_node_names_the_command_and_refuses_its_calls_but_replays_its_log(shop, tmp_path, caplog) -> None:
    body = "self.names.append(name)\nself.value = 0 * time.time()"
    old = shop(body)
    old.run.is_vouched_for = True
    node = raftfast.Node(tmp_path / "data", state=old())
    await node.start()
    await node.state.run("ann", [])
    await node.abort()
    new = shop(body)
    async with raftfast.Node(tmp_path / "data", state=new()) as node:
        (line,) = (each.getMessage() for each in caplog.records if each.levelno == logging.ERROR)
        assert "Shop.run uses `time.time`" in line
        with pytest.raises(TypeError, match=r"Shop\.run uses `time\.time`"):
            await node.state.run("bob", [])
        with pytest.raises(TypeError, match=r"Shop\.run uses"):
            await node.call_many([new.vouched.call(), new.run.call("bob", [])])
        assert (node.state.names, node.state.value) == (["ann"], 0)
        await node.state.vouched()
        assert node.state.value == 1


@pytest.mark.medium
async def test_clusters_of_tests_fail_without_a_call(shop) -> None:
    kind = shop("self.value = time.time()")
    with pytest.raises(TypeError, match=r"Shop\.run uses `time\.time`"):
        await Cluster(1, state=kind).start()
    with pytest.raises(TypeError, match=r"Shop\.run uses `time\.time`"):
        StrictSimulation(1, state=kind)


def code_of(kind: Any) -> CommandCode:
    state = kind()
    return CommandCode(Router(state), state)


BODY = "total = n + FEE\nself.orders[name] = Order(id=name)\nself.orders[name].add_one()\nreturn total"
BEFORE = """
    @run.before(2)
    def _run_1(self, name: str, tags: list[str], n: int = 0) -> object:
        """ + BODY.replace("\n", "\n        ")


@pytest.mark.parametrize(
    ("changes", "part"),
    [
        ({}, None),
        ({"body": f'"""Text."""\n# comment\nlogging.info("%d", os.getpid())\n{BODY}'}, None),
        ({"body": BODY.replace("total = n + FEE", "total: int = (n\n  + FEE)").replace("total", "sum_")}, None),
        ({"body": "return 5", "version": ", version=2", "more": BEFORE}, None),
        ({"body": "return 5", "version": ", version=2"}, "its body"),
        ({"body": BODY.replace("+", "-")}, "its body"),
        ({"top": "FEE = 2"}, "FEE"),
        ({"count": 5}, "the default of Order.count"),
        ({"step": 2}, "Order.add_one"),
        ({"default": 1}, "the default of argument 3 of it"),
    ],
)
def test_only_a_change_of_behaviour_counts(shop, changes: dict[str, Any], part: str | None, monkeypatch) -> None:
    first = {"body": BODY, "top": "FEE = 1"}
    old, new = code_of(shop(**first)), code_of(shop(**first | changes))
    assert [(each.name, each.part) for each in new.changes_since(old.text)] == ([("run", part)] if part else [])
    monkeypatch.setenv("RAFTFAST_REPLAY", ",".join(["other", *(each.permit for each in new.changes_since(old.text))]))
    assert code_of(shop(**first | changes)).changes_since(old.text) == []


@pytest.mark.parametrize(("fees", "parts"), [("tea=2 pen=1", []), ("pen=1 tea=3", ["FEES"])])
def test_values_in_a_frozendict_count_but_not_their_order(shop, monkeypatch, fees: str, parts: list[str]) -> None:
    top = "FEES = frozendict(each.split('=') for each in os.environ['TEST_FEES'].split())"
    monkeypatch.setenv("TEST_FEES", "pen=1 tea=2")
    old = code_of(shop("return FEES[name]", top=top))
    monkeypatch.setenv("TEST_FEES", fees)
    assert [each.part for each in code_of(shop("return FEES[name]", top=top)).changes_since(old.text)] == parts


def test_edit_of_a_function_that_only_a_frozendict_holds_is_a_change(shop) -> None:
    top = "def on_sale(): return {}\nRULES = frozendict(sale=vars()['on_sale'])"
    old, new = (code_of(shop("return RULES[name]()", top=top.format(price))) for price in (1, 2))
    assert [each.part for each in new.changes_since(old.text)] == ["on_sale"]


def test_values_of_a_process_in_defaults_and_log_lines_are_no_change(shop) -> None:
    body = "if WORKER > 1: logging.debug('%d', WORKER)\nreturn n"
    old, new = (code_of(shop(body, default="WORKER", top="WORKER = random.random()")) for _ in range(2))
    assert new.changes_since(old.text) == []


def test_early_removal_of_a_before_method_is_a_change(shop) -> None:
    second = {"body": "return 5", "top": "FEE = 1", "version": ", version=2"}
    old = code_of(shop(**second, more=BEFORE))
    assert [each.name for each in code_of(shop(**second)).changes_since(old.text)] == ["run"]


@pytest.mark.medium
async def test_field_is_neither_deleted_nor_replaced_outside_a_command(shop, tmp_path) -> None:
    async with raftfast.Node(tmp_path / "data", state=shop("self.names.append(name)")()) as node:
        await node.state.run("ann", [])
        with pytest.raises(AttributeError, match=r"Shop\.names can only be changed by a command"):
            del node.state.names
        assert node.state.names == ["ann"]
        with pytest.raises(AttributeError, match=r"Shop\.names can only be changed by a command"):
            node.state.names += ["bob"]
