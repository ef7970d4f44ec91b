"""During an update, each snapshot is either refused or can be restored whole."""

from __future__ import annotations

import copy
import math
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

import raftfast
from drawn_updates import KEYS, Author, Place, Type, described
from raftfast import LargeDict
from raftfast.errors import SnapshotError
from raftfast.typed.machine.router import OWN
from raftfast.typed.state import plan
from raftfast.typed.values import codec, none_keys
from raftfast.typed.values.encoding import Form, Unreadable, form_of
from raftfast.typed.values.pieces import PIECE_BYTES, PieceWriter
from twins import IMPLEMENTATIONS, load_twin
from updated_members import Members

CONTAINERS = pytest.mark.parametrize("container", [dict, LargeDict])


def drawn_updates(rng: Random, key: str) -> Iterator[tuple[Place, Place]]:
    """Draws a dict with this kind of key. Yields it together with the result of each change that is allowed in it."""
    author = Author(rng)
    keys = Place([Type(key, "Key", words=["w0", "w1"] * (key in ("enum", "literal")))], 1, is_key=True)
    old = Place([Type("dict", "Field", [keys, author.place(1)])], 0, is_key=False)
    items = old.types[0].places[1]
    if rng.random() < 0.5:  # keys that are only `str` have a form of their own, so they must be frequent at each depth
        inner = Type("dict", "Inner", [Place([Type("str", "Key")], 2, is_key=True), author.place(2)])
        items.types = [each for each in items.types if each.kind != "dict" and not each.was_dict] + [inner]
    for _ in range(rng.randrange(3)):
        rng.choice(list(author.updates(items)))()

    def changes(place: Place) -> list[Any]:
        return [change for inner in place.types[0].places for change in author.updates(inner)]

    for at in range(len(changes(old))):
        new = copy.deepcopy(old)
        changes(new)[at]()
        yield copy.deepcopy(old), new


def without_new_fields(old: Place, outline: Any) -> Any:
    """Returns an outline without the fields of records that `old` lacks. No snapshot has them before the agreement."""
    if outline is None or outline[0] >= len(old.types) or not old.types[outline[0]].places:
        return outline
    at, rows = outline
    places = old.types[at].places
    kept = ({n: without_new_fields(places[n], each) for n, each in row.items() if n < len(places)} for row in rows)
    return at, type(rows)(kept)


def program_of(container: Any, place: Place, outlines: list[Any]) -> type[raftfast.State]:
    """Returns a program whose command makes the values itself. As arguments, new ones would be rejected."""

    def put(self: Any) -> None:
        for outline in outlines:
            self.items.update(place.value(outline))

    hint = container[place.hint().__args__]
    return type("Items", (raftfast.State,), {"__annotations__": {"items": hint}, "put": raftfast.command(put)})


def items_of(items: Any) -> Any:
    return [described(pair) for pair in items.items()]


def try_update(container: Any, old: Place, new: Place, outlines: list[Any]) -> str:
    """Takes snapshots before and after the agreement, and checks them. Returns what became of the first."""
    members = Members(program_of(container, old, []))
    program = program_of(container, new, outlines)
    members.pop()  # two are enough
    for member in members:
        member.compact()
        member.restart(program)
    replaying, restored = members
    members.commit(OWN + program.put.encode())
    try:
        restored.compact()
    except SnapshotError:
        outcome = "refused"
    else:
        outcome = "had the key null" if b"null:" in restored.stored[1] else "restored"
        wanted = {}
        for outline in outlines:
            wanted.update(new.value(new.completed(without_new_fields(old, outline))))
        for size in (8, 40, PIECE_BYTES):  # the reader takes single items, groups of them, or the whole field
            with patch.object(plan, "PIECE_BYTES", size):
                restored.restart(program)
            assert items_of(restored.state.items) == items_of(wanted)
    members.agree()
    assert restored.snapshot() == replaying.snapshot()
    members.commit(OWN + program.put.encode())
    restored.compact()
    restored.restart(program)
    assert items_of(restored.state.items) == items_of(replaying.state.items)
    return outcome


def write_key_as_in_0_14(shape: Any, key: Any, *limits: Any) -> str:
    return "null" if key is None else shape.inner.write(key, *limits)


@CONTAINERS
@pytest.mark.raft_seeds(1)
@pytest.mark.parametrize(
    ("writer", "keys"),
    [
        pytest.param("now", ["str"], marks=pytest.mark.medium, id="str"),
        pytest.param("0.14", ["str"], marks=pytest.mark.medium, id="str-0.14"),
        pytest.param("now", KEYS, marks=pytest.mark.slow, id="all"),
    ],
)
def test_snapshot_with_new_values_is_refused_or_restored_whole(container, writer, keys, raft_seed, monkeypatch) -> None:
    if writer == "0.14":
        monkeypatch.setattr(none_keys._KeyShape, "write", write_key_as_in_0_14)
    rng = Random(raft_seed)
    outcomes: Counter[str] = Counter()
    for key in keys:
        for old, new in drawn_updates(rng, key):
            monkeypatch.setattr(plan, "_WRITER", PieceWriter(codec, rng.choice([8, 40, PIECE_BYTES])))
            outlines = [new.outline(rng) for _ in range(16)]
            try:
                outcomes[try_update(container, old, new, outlines)] += 1
            except Exception as error:
                error.add_note(f"{old.hint()} to {new.hint()}: {[new.value(each) for each in outlines]}")
                raise
    assert outcomes["restored"]
    assert bool(outcomes["had the key null"]) == (writer == "0.14")


def shop(container: Any, key: Any) -> Any:
    def sell(self: Any, coupon: str | None) -> None:
        self.sales[coupon] = self.sales.get(coupon, 0) + 1

    hints = {"sales": container[key, int]}
    return type("Shop", (raftfast.State,), {"__annotations__": hints, "sell": raftfast.command(sell)})()


@pytest.mark.medium
@CONTAINERS
async def test_key_none_is_stored_before_the_agreement(container, tmp_path) -> None:
    def member(key: Any) -> Any:
        config = raftfast.Config(agreement_delay=math.inf)
        return raftfast.Node(tmp_path, bus_port=0, state=shop(container, key), config=config)

    async with member(str) as node:
        await node.state.sell("null")
        await node.state.sell(None)
    for _ in range(2):
        async with member(str | None) as node:
            await node.barrier()
            assert node.state.sales.copy() == {"null": 1, None: 1}
            await node.compact()


@pytest.fixture(params=IMPLEMENTATIONS)
def widened(request: pytest.FixtureRequest) -> Any:
    """Gives a function that returns the form of a hint, in a cluster that has agreed on another one."""
    return lambda hint, agreed: Form(hint, form_of(agreed).tree, twin=load_twin(request.param, "codec"))


@pytest.mark.parametrize("size", [1, 12, 30, 1000])
def test_key_null_of_a_snapshot_is_told_from_strings_that_look_like_it(widened, size) -> None:
    form = widened(list[dict[str | None, str]], list[dict[str, str]])
    text = rb'[{"null":"{null:",null:"\\","\",null:":"a"},{null:"null"}]'
    value = [{"null": "{null:", None: "\\", '",null:': "a"}, {None: "null"}]
    assert repr(form.decode_pieces([text], size)) == repr(value)
    with pytest.raises(TypeError, match="has None as a key"):
        list(form.pieces(value, size=size))
    with pytest.raises(ValueError, match=r"JSON|Expecting"):  # as in a command
        form.decode(text)


@pytest.mark.parametrize(
    ("hint", "agreed", "text"),
    [
        (dict[str, int], dict[str, int], b"{null:1}"),
        (dict[str | None, int], dict[str | None, int], b"{null:1}"),
        (dict[str | None, Any], dict[str, Any], b'{"a":{null:1}}'),
        (dict[str | None, int], dict[str, int], b"{null:1,}"),
        (dict[str | None, int], dict[str, int], b"{null:1,true:2}"),
        (dict[str | None, int], dict[str, int], b"[null,1]"),
    ],
)
def test_snapshot_may_have_the_key_null_only_where_an_update_allows_none(widened, hint, agreed, text) -> None:
    with pytest.raises((ValueError, Unreadable)):
        widened(hint, agreed).decode_pieces([text])


@pytest.mark.parametrize("size", [1, 1000])
def test_key_none_does_not_move_a_value_to_another_type_of_its_union(widened, size) -> None:
    """An agreement writes the field, so another choice than that of 0.14 would change the result of a replay."""
    other = dict[str | None, int | str]
    form = widened(list[dict[str | None, float] | other], list[dict[str, float] | other])
    with pytest.raises(TypeError, match="has None as a key"):
        list(form.pieces([{None: 1}], size=size))
    fits_only_the_other = [{None: 1, "a": "b"}]
    assert form.decode_pieces(form.pieces(fits_only_the_other, size=size)) == fits_only_the_other
