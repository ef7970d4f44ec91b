"""The search for nondeterminism follows constructors and methods, and the order of a set in a loop."""

import textwrap
from typing import Any

import pytest

from raftfast.typed.edits.command_code import refuse_nondeterministic
from written_releases import Releases

PROGRAM = """
import copy, hashlib, itertools, logging, time, typing, raftfast
from dataclasses import InitVar, dataclass, field
from datetime import datetime
from uuid import uuid4
if typing.TYPE_CHECKING:
    from collections.abc import Sequence

now = datetime.now
COLORS = frozenset(["red", "blue"])
{top}

@dataclass
class Show:
    free: set[str]
    at: datetime | None = None

    def update(self, at: datetime | None = None):
        self.at = at or now()

    def touch(self):
        self.at = now()

    def has(self, seat):
        return seat in self.free

@dataclass
class Note:
    text: str

    def touch(self):
        self.text += "!"

class App(raftfast.State):
    free: set[str]
    names: list[str]
    taken: dict[str, str]
    groups: dict[str, set[str]]
    shows: dict[str, Show]
    rows: raftfast.LargeDict[str, Show]
    notes: list[Note]
    value: object = None

    def _show(self, name) -> Show:
        return self.shows[name]

    def _untyped(self, name):
        return self.shows[name]

    def _book(self, seat, name):
        self.taken[seat] = name
        return True

    def _check(self, seat):
        if self._is_taken(seat):
            raise KeyError(seat)

    def _check_and_book(self, seat):
        self._check(seat)
        return self._book(seat, "")

    def _is_taken(self, seat):
        return seat in self.taken

    @raftfast.command
    def run(self, name: str, at: datetime, tags: set[str], maybe: datetime | None = None) -> object:
{body}
"""


@pytest.fixture
def refusal(tmp_path, monkeypatch, caplog) -> Any:
    def of(body: str, top: str = "") -> str:
        for library in ("attrs", "pydantic"):
            if f"{library}." in top:
                pytest.importorskip(library)
                top = f"import {library}\n{top}"
        text = PROGRAM.format(top=top, body=textwrap.indent(body, " " * 8))
        refusals = refuse_nondeterministic(Releases(tmp_path, monkeypatch).load(text).App())
        assert not caplog.messages  # each part was read
        return "".join(refusals)

    return of


def dataclass_with(*lines: str) -> str:
    head = "@dataclass\nclass Item:\n name: str\n at: datetime | None = None\n def __post_init__(self):"
    return "\n  ".join([head, *lines])


def class_with(*lines: str) -> str:
    return "\n  ".join(["class Item:\n def __init__(self, name: str, at=None, **more):", *lines])


MODEL = "class Item(pydantic.BaseModel):\n name: str\n at: datetime | None = None\n "
ATTRS = "@attrs.define\nclass Item:\n name: str\n at: datetime = attrs.field()\n "

FALLBACKS = [
    dataclass_with("self.at = self.at or now()"),
    dataclass_with("if self.at is None: self.at = now()"),
    dataclass_with("if not self.at: object.__setattr__(self, 'at', now())"),
    dataclass_with("if self.at is not None: return", "self.at = now()"),
    dataclass_with("self._fill()\n def _fill(self):", "self.at = self.at or now()"),
    "@dataclass\nclass Item:\n name: str\n at: InitVar[object] = None\n"
    " def __post_init__(self, at):\n  self.t = at or now()",
    class_with("self.created = at", "if self.created is None: self.created = now()"),
    ATTRS.replace("field()", "field(factory=now)"),
    class_with("self.at = now() if at is None else at"),
    class_with("if at is None: at = now()", "self.at = at"),
    "UNSET = object()\nclass Item:\n def __init__(self, name, at=UNSET):\n  self.at = at if at is not UNSET else now()",
    class_with("self.at = at or now()").replace("Item", "Base")
    + "\nclass Item(Base):\n def __init__(self, name, at=None):\n  super().__init__(name, at)",
    "class Item:\n def __init__(self, name, **more):\n  self.at = more.get('at', now())",
    "def Item(name, at=None):\n return at or now()",
    MODEL + "def model_post_init(self, context):\n  self.at = self.at or now()",
    MODEL + "@pydantic.model_validator(mode='after')\n def fill(self):\n  self.at = self.at or now()\n  return self",
    MODEL + "@pydantic.model_validator(mode='before')\n @classmethod\n def fill(cls, data):\n"
    "  if 'at' not in data: data['at'] = now()\n  return data",
    ATTRS + "@at.default\n def _at(self):\n  return now()",
    ATTRS.replace("field()", "field(default=None)") + "def __attrs_post_init__(self):\n  self.at = self.at or now()",
]


@pytest.mark.medium
@pytest.mark.parametrize("top", FALLBACKS)
def test_fallback_passes_only_if_the_call_gives_the_value(refusal, top: str) -> None:
    assert refusal("return Item(name=name, at=at)", top) == ""
    assert "uses `now`" in refusal("return Item(name=name)", top)


@pytest.mark.parametrize(
    ("body", "is_refused"),
    [
        ("return Item(name, at)", False),
        ("return Item(*[name, at])", False),
        ("return Item(name, None)", True),
        ("return Item(name, maybe)", True),
        ("if maybe is None: raise ValueError\nreturn Item(name, maybe)", False),
        ("return Item(name, maybe or at)", False),
        ("return Item(name, at), Item(name)", True),
    ],
)
def test_value_that_may_be_none_is_not_given(refusal, body: str, is_refused: bool) -> None:
    assert bool(refusal(body, FALLBACKS[0])) == is_refused


@pytest.mark.medium
@pytest.mark.parametrize(
    ("body", "top"),
    [
        ("return Item(name, at)", dataclass_with("self.id = uuid4()")),
        ("return Item(name, at)", dataclass_with("if self.name == 'paid': self.id = uuid4()")),
        ("return Item(name, at)", dataclass_with("if not self.name: self.id = uuid4()")),
        ("return Item(name, at)", dataclass_with("if self.at: self.id = uuid4()")),
        ("return Item(name, tags)", class_with("if not at: self.id = uuid4()")),
        ("return Item(name, '')", class_with("self.id = at or uuid4()")),
        ("return Item(name, at)", class_with("self.id = self._new()\n def _new(self):", "return uuid4()")),
        ("return Item(name)", "class Item:\n def __new__(cls, name):\n  return uuid4()"),
        ("return Item[str](name)", "class Item[T]:\n def __init__(self, name):\n  self.id = uuid4()"),
        ("return Item([])", "@dataclass\nclass Item:\n a: Sequence[str]\n id: object = field(default_factory=uuid4)"),
        (
            "return Box(name)",
            "class Id:\n def __init__(self): self.id = uuid4()\n"
            "@dataclass\nclass Box:\n name: str\n id: Id = field(default_factory=Id)",
        ),
        ("return Item.of(name)", class_with("self.id = uuid4()\n @classmethod\n def of(cls, a):", "return cls(a)")),
        ("return Item(name).get()", class_with("pass\n def get(self):", "return uuid4()")),
        ("item = Item(name)\nreturn item.id", class_with("pass\n @property\n def id(self):", "return uuid4()")),
        ("with Item(name) as item: return item.id", class_with("self.id = uuid4()")),
        ("with Item(self): pass", class_with("name.value = uuid4()")),
        ("item: Item = self.value\nreturn copy.replace(item)", dataclass_with("self.id = uuid4()")),
        ("return Item.model_validate({})", MODEL + "def model_post_init(self, context): self.name = uuid4()"),
        ("return list(map(Item, self.names))", dataclass_with("self.id = uuid4()")),
        ("Item(name)[name] = 1", class_with("pass\n def __setitem__(self, key, value):", "self.id = uuid4()")),
        ("Item(name).n = 1", class_with("pass\n def __setattr__(self, key, value):", "vars(self)['id'] = uuid4()")),
        ("Item(name).n = 1", class_with("pass\n def _set(self, n):", "self.id = uuid4()\n n = property(fset=_set)")),
        ("return IDS.pop()", "class Ids:\n def pop(self): return uuid4()\nIDS = Ids()"),
        ("return Item(name=name)", MODEL + "@pydantic.field_validator('name')\n def tag(cls, v): return f'{uuid4()}'"),
    ],
)
def test_random_id_is_found_in_any_method(refusal, body: str, top: str) -> None:
    assert "uses `uuid4`" in refusal(body, top)


@pytest.mark.medium
@pytest.mark.parametrize(
    "body",
    [
        "self.shows[name].update()",
        "self.rows[name].update(maybe)",
        "show = self.shows.get(name)\nif show: show.update()",
        "for key, show in self.shows.items(): show.touch()",
        "self._show(name).touch()",
        "row: Row = self.shows[name]\nrow.touch()",
        "self._untyped(name).update()",
        "copy.copy(self.shows[name]).touch()",
    ],
)
def test_method_of_a_record_is_found_whatever_its_name(refusal, body: str) -> None:
    assert "uses `now`" in refusal(body, "class Row(typing.Protocol):\n def touch(self): ...")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("body", "top"),
    [
        ("self.shows[name].update(at)", ""),
        ("self.shows.update()\nself.groups[name].update()\nself.shows[name].free.update()", ""),
        ("row = dict(a=1)\nrow.update()\nother = {}\nother.update()", ""),
        ("digest = hashlib.sha256(name.encode())\ndigest.update(None)", ""),
        ("self._untyped(name).free.update([], [])", ""),
        ("for note in self.notes: note.touch()", ""),
        ("Item(name)[name] = at", class_with("pass\n def __setitem__(self, key, at=None):", "self.at = at or now()")),
        ("return Item(name)", class_with("logging.info('%s', time.time())")),
        ("with Item(name): self.value = name", class_with("self.began = time.time()")),
        ("watch = Item(name)\nself.value = 1\nlogging.info('%s', watch.began)", class_with("self.began = time.time()")),
        ("with Item(name) as timer: timer.lap()", class_with("pass\n def lap(self):", "self.last = time.time()")),
        ("with timer(name): self.value = 1", class_with("self.at = time.time()\ndef timer(a): return Item(a)")),
        ("EVENTS.put(Item(name, at))", class_with("self.id = uuid4()\nimport queue\nEVENTS = queue.Queue()")),
        (
            "return Item(name=name, createdAt=at)",
            MODEL.replace("= None", "= pydantic.Field(None, alias='createdAt')")
            + "def model_post_init(self, context): self.at = self.at or now()",
        ),
        ("with Item(name, at) as span: span.at = at", class_with("self.id = uuid4()")),
        ("return SHOP.price()", "class Shop:\n def price(self):\n  self.used = now()\n  return 1\nSHOP = Shop()"),
        ("raise Late(name)", "class Late(Exception):\n def __init__(self, name): self.at = now()"),
        ("return Item(name)", class_with("self._h = hash(name)\n def __hash__(self):", "return self._h")),
        ("AUDIT.add(name, at)", "class Audit:\n def add(self, *a): self.last = now(), a\nAUDIT = Audit()"),
        ("return Item(name=name)", MODEL + "@pydantic.field_validator('at')\n def past(cls, v): return min(v, now())"),
        (
            "return Item(name=name, at=at)",
            MODEL + "@pydantic.field_validator('at')\n @classmethod\n def fill(cls, v): return v or now()",
        ),
    ],
)
def test_sound_call_is_not_refused(refusal, body: str, top: str) -> None:
    assert refusal(body, top) == ""


@pytest.mark.medium
@pytest.mark.parametrize(
    "body",
    [
        "for seat in self.free: return seat",
        "for seat in list(self.free):\n self.free.remove(seat)\n break",
        "for seat in self.free:\n if seat not in self.taken:\n  self.taken[seat] = name\n  return True",
        "for seat in self.free:\n if seat.startswith(name): break\nreturn seat",
        "best = None\nfor seat in tags:\n if name in seat:\n  best = seat.upper()\n  break\nself.value = best",
        "got = []\nfor seat in self.free:\n got.append(seat)\n if len(got) == 2: break\nreturn got",
        "for n, seat in enumerate(self.free):\n if n == 2: break\n self.names.append(seat)",
        "for seat in self.free:\n if self._book(seat, name): break",
        "left = self.free - set(self.taken)\nfor seat in left: return seat",
        "for seat in self.shows[name].free: return seat",
        "show = self.rows[name]\nfor seat in show.free: return seat",
        "for seat in self.groups.get(name, ()): return seat",
        "for seat in self.taken.keys() & tags: return seat",
        "for color in COLORS: return color",
        "for key in self.groups:\n for seat in self.groups[key]: return key, seat",
        "for seat in self.free:\n self.names.append(seat)\n if seat == name: break",
        "for seat in self.free:\n for letter in seat:\n  return letter",
        "for seat in self.free:\n self._check_and_book(seat)\n break",
        "for seat in self.free:\n setattr(self, 'value', seat)\n break",
        "for seat in self.free:\n if seat.row == name: return seat",
        "found = False\nfor seat in self.free:\n found = seat.upper()\n break\nreturn found",
        "for seat in self.free:\n if seat == name: continue\n return seat",
    ],
)
def test_loop_that_ends_early_with_an_item_of_a_set_is_refused(refusal, body: str) -> None:
    assert "in a loop that ends early" in (text := refusal(body))
    assert "sorted()" in text


@pytest.mark.medium
@pytest.mark.parametrize(
    "choice",
    [
        "next(seat for seat in self.free if seat not in self.taken)",
        "next(filter(str.isupper, tags), None)",
        "list(self.free)[:2]",
        "[seat for seat in self.free if name in seat][0]",
        "itertools.islice(self.free, 2)",
        "self.shows[name].free.pop()",
    ],
)
def test_first_item_of_a_set_is_refused_in_any_form(refusal, choice: str) -> None:
    assert "which differs between members" in refusal(f"return {choice}")


@pytest.mark.medium
@pytest.mark.parametrize(
    "body",
    [
        "for seat in sorted(self.free): return seat",
        "seats = list(self.free)\nseats.sort()\nfor seat in seats: return seat",
        "tags = sorted(tags)\nfor seat in tags: return seat",
        "for seat in self.names: return seat",
        "for seat in self.taken: return seat",
        "for seat in self.free:\n if self._is_taken(seat) or self.shows[name].has(seat): return False\nreturn True",
        "for seat in self.free:\n low = seat.lower()\n if low == name:\n  self.value = name\n  break",
        "for seat in self.free:\n if seat == name:\n  self.free.remove(seat)\n  return seat",
        "for seat in tags:\n if seat in self.taken:\n  logging.info('%s', seat)\n  return None",
        "for seat in tags:\n if seat not in self.free: raise KeyError(seat)\n if seat in self.taken: return False",
        "seen = set()\nfor seat in tags:\n if seat[0] in seen: return -1\n seen.add(seat[0])\nreturn len(seen)",
        "total = 0\nfor seat in tags:\n total += len(seat)\n if total > 9: return None\nreturn total",
        "for seat in tags:\n for key in self.names:\n  if key in seat:\n   self.taken[seat] = key\n   break",
        "for seat in tags:\n if seat in self.taken: continue\n self.free.add(seat)",
        "for seat in tags:\n if seat in self.taken: break\nelse: return 1\nfor seat in tags: self.free.add(seat)",
        "return any(seat in self.taken for seat in tags), all(map(str.isupper, tags)), min(tags)",
        "return next((seat for seat in tags if seat in self.taken), None) is not None",
        "return next((True for seat in tags if seat in self.taken), False)",
        "return next((seat for seat in tags if seat == name), None)",
        "return next(iter(sorted(tags))), sorted(tags)[0]",
        "kinds = {seat[0] for seat in self.names}\nif len(kinds) > 1: raise ValueError\nreturn kinds.pop()",
        "if len(self.groups[name]) == 1: return list(self.groups[name])[0]",
        "for seat in tags:\n is_free = seat in self.free\n if not is_free: break\nreturn is_free",
        "lost = tags - self.free\nif lost: raise KeyError(next(iter(lost)), lost.pop())",
        "lost = next((seat for seat in tags if seat not in self.free), None)\nif lost: raise KeyError(lost)",
        "return sorted(list(self.free)[:])",
        "def reaches(key, seen):\n for each in self.groups[key]:\n  if reaches(each, seen): return True",
        "todo = {name}\nwhile todo: self.free.add(todo.pop())",
        "for seat in tags:\n self._check(seat)\n if seat in self.free: return False",
        "for seat in tags:\n try: int(seat)\n except ValueError: return False",
        "for seat in self.free:\n if seat.id == name: return seat",
        "for seat in self.free:\n if seat != name: continue\n self.free.remove(seat)\n return seat",
        "if len(tags) == 1:\n for seat in tags: return seat",
        "ok = True\nfor seat in tags:\n ok = ok and seat.isalpha()\n if not ok: break\nreturn ok",
        "bad = None\nfor seat in tags:\n if seat in self.taken:\n  bad = seat\n  break\nif bad: raise KeyError(bad)",
        "left = self.taken.copy()\nfor seat in tags:\n if seat not in left: return\n del left[seat]\nself.taken = left",
        "def go(key, seen):\n for it in self.groups[key]:\n  seen.add(it)\n  if go(it, seen): return True\n"
        "for it in tags:\n maybe.add(it)\n if go(it, maybe): return True",
        "seats = list(tags)\nfor at in range(0, len(seats), 9): self.free.update(seats[at : at + 9])",
    ],
)
def test_order_that_does_not_matter_is_not_refused(refusal, body: str) -> None:
    assert refusal(body) == ""
