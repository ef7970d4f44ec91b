"""The short form of a pydantic model has a number in the place of `model_fields_set`. It must say the same."""

from __future__ import annotations

import json
from random import Random
from typing import Any, TypedDict

import pydantic
import pytest

from python_calls import python_calls
from raftfast import LargeDict
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.values import codec
from raftfast.typed.values.encoding import Form, Unreadable, parsed
from raftfast.typed.values.recorded_defaults import is_default
from raftfast.typed.values.records import FIELDS_SET, UNSET, UNSET_BITS
from raftfast.typed.values.shapes import Refused
from raftfast.typed.values.trees import linked
from twins import IMPLEMENTATIONS, load_twin

TWINS = [load_twin(impl, "codec") for impl in IMPLEMENTATIONS]

VALUES: dict[Any, list[Any]] = {
    int: [0, 5],
    str: ["", '","?":0}', '"__fields_set__?":["a"]'],
    dict[str, Any]: [{}, {"a": 1, UNSET: 0}, {"a": 1, FIELDS_SET: ["a"]}],
    int | str | None: [None, 1, UNSET],
}
NAMES = ["z", "a", "ä", "B", "a1", "m", "ok?"]


class Private(pydantic.BaseModel):
    _seen: int = 0


class Tag(pydantic.BaseModel, frozen=True):
    name: int = 0


VALUES[frozenset[Tag]] = [frozenset(), frozenset({Tag(), Tag(name=1)})]
VALUES[dict[Tag, Tag]] = [{}, {Tag(): Tag(name=0)}]
VALUES[pydantic.RootModel[int]] = [pydantic.RootModel[int](0), pydantic.RootModel[int](2)]


class Drawn:
    """A class of models, which may contain others, and its next release. That has more fields, in another order."""

    def __init__(self, rng: Random, depth: int = 2) -> None:
        choices = [(hint, hint, values) for hint, values in VALUES.items()]
        if depth:
            inner = Drawn(rng, depth - 1)
            old, new, models = inner.old, inner.new, inner.models
            choices += [(list[old], list[new], [[], models]), (old | None, new | None, [None, *models])] * 2
            choices += [(old | Tag | int, new | Tag | int, [1, Tag(), *models])] * 2
        chosen = {name: rng.choice(choices) for name in rng.sample(NAMES, rng.randrange(1, 6))}
        is_open = rng.random() < 0.3
        options = {"__base__": rng.choice([None, Private]), "__cls_kwargs__": {"extra": "allow"} if is_open else {}}
        fields = {name: (old, values[0]) for name, (old, _, values) in chosen.items()}
        self.old = pydantic.create_model(f"Model{depth}", **options, **fields)
        later = [(name, (new, values[0])) for name, (_, new, values) in chosen.items()]
        if rng.random() < 0.3:
            rng.shuffle(later)
        for name in rng.sample(["added", "more"], rng.randrange(3)):
            later.insert(rng.randint(0, len(later)), (name, (int, 7)))
        self.new = pydantic.create_model(f"Model{depth}", **options, **dict(later))
        self.models = []
        for share in (0, 0.5, 1, 1):
            given = {name: rng.choice(values) for name, (_, _, values) in chosen.items() if rng.random() < share}
            self.models.append(self.old(**given, **({"more": 1} if is_open and rng.random() < 0.5 else {})))
        self.models.append(self.old.model_construct({"deleted", *chosen}))


def facts(value: Any) -> Any:
    """Returns the content of a value, with each `model_fields_set` in its own order."""
    if isinstance(value, pydantic.BaseModel):
        return facts(vars(value)), getattr(value, "__pydantic_extra__", None), list(value.model_fields_set)
    if isinstance(value, dict | LargeDict):
        return [(facts(key), facts(item)) for key, item in value.items()]
    return list(map(facts, value)) if isinstance(value, list | frozenset) else value


def short_forms(hint: Any, known: Any = None) -> list[Form]:
    return [Form(hint, known, twin=twin).short() for twin in TWINS]


@pytest.mark.parametrize("seed", range(12))
def test_both_forms_give_the_same_values_and_texts(seed: int) -> None:
    rng = Random(seed)
    drawn = Drawn(rng)
    value = {str(at): model for at, model in enumerate(drawn.models)}
    first = Form(dict[str, drawn.old], twin=TWINS[-1])
    texts = first.encode(value), first.short().encode(value)
    assert len(texts[1]) < len(texts[0])
    for kind, known in (drawn.old, None), (drawn.new, first.tree), (drawn.new, None):
        pure = Form(dict[str, kind], known, twin=TWINS[-1])
        wanted = pure.decode(texts[0])
        again = pure.encode(wanted), pure.short().encode(wanted)
        if kind is drawn.old:
            assert again == texts
        forms = [Form(dict[str, kind], known, twin=twin) for twin in TWINS]
        forms.append(LargeForm(LargeDict[str, kind], known))
        for form in forms:
            for reader in form, form.short():
                for text in texts:
                    size = rng.choice([20, 200, 1 << 18])
                    found = reader.decode_pieces([text], size)
                    assert facts(found) == facts(wanted)
                    assert tuple(b"".join(each.pieces(found, size=size)) for each in (form, form.short())) == again
            assert facts(form.short().copy(wanted)) == facts(form.copy(wanted))


class Order(pydantic.BaseModel):
    item: str
    count: int = 1
    note: str = ""


@pytest.mark.parametrize(
    ("order", "ending"),
    [
        (Order(item="a", count=1, note=""), b"0"),
        (Order(item="a", note=""), b"2"),
        (Order(item="a"), b"6"),
        (Order.model_construct({"item", "gone"}, item="a"), b'["gone","item"]'),
    ],
)
def test_text_of_the_short_form(order: Order, ending: bytes) -> None:
    for form in short_forms(Order):
        assert form.encode(order) == b'{"item":"a","count":1,"note":"","?":%b}' % ending


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ('{"item":"a","?":0}', {"item"}),
        ('{"item":"a"}', {"item", "count", "note"}),
        ('{"item":"a","__fields_set__?":null}', {"item", "count", "note"}),
        ('{"note":"","item":"a","?":1}', {"item"}),
        ('{"item":"a","?":0,"note":""}', {"item"}),
        ('{"item":"a","gone":3,"note":"","?":4}', {"item", "gone"}),
        *((f'{{"item":"a","?":{bits}}}', None) for bits in ("2", "-1", "0.0", "true", "9" * 30)),
    ],
)
def test_number_counts_the_fields_of_its_text(text: str, names: set[str] | None) -> None:
    known = Form(pydantic.create_model("Order", __base__=Order, gone=(int, 3))).tree
    for twin in TWINS:
        for form in (Form(Order, known, twin=twin), Form(Order, known, twin=twin).short()):
            for size in (4, 999):
                if names is None:
                    with pytest.raises(Unreadable):
                        form.decode_pieces([text.encode()], size)
                else:
                    assert form.decode_pieces([text.encode()], size).model_fields_set == names


@pytest.mark.parametrize("unset", [None, 0, UNSET_BITS - 1, UNSET_BITS, 69])
def test_wide_model(unset: int | None) -> None:
    kind = pydantic.create_model("Wide", **{f"f{at}": (int, 0) for at in range(70)})
    model = kind(**{f"f{at}": 0 for at in range(70) if at != unset})
    for form in short_forms(kind):
        stored = json.loads(form.encode(model))[UNSET]
        assert stored == (0 if unset is None else 1 << unset if unset < UNSET_BITS else sorted(model.model_fields_set))
        assert form.decode(form.encode(model)).model_fields_set == model.model_fields_set


def test_keys_and_sets_keep_the_long_form() -> None:
    for form in short_forms(tuple[set[Tag], dict[Tag, Tag]]):
        long = b'{"name":0,"__fields_set__?":[]}'
        assert form.encode(({Tag()}, {Tag(): Tag()})) == b'[[%b],[%b,{"name":0,"?":1}]]' % (long, long)


def test_model_is_too_deep_for_both_forms() -> None:
    """Otherwise, a row could have a text that a snapshot of an earlier level lacks."""
    for twin in TWINS:
        for form in (Form(Tag, twin=twin), Form(Tag, twin=twin).short()):
            form.codec.encode(Tag(), 2)
            with pytest.raises(Refused):
                form.codec.encode(Tag(), 1)


def test_other_programs_skip_the_number() -> None:
    class Plain(TypedDict):
        name: int

    text = Form(Tag).short().encode(Tag())
    for twin in TWINS:
        assert Form(Plain, twin=twin).decode(text) == {"name": 0}
    for hint, stored in (Tag, parsed(text)), (Tag | int, ["Tag", parsed(text)]):
        tree = linked(Form(pydantic.create_model("Outer", tag=(hint, Tag()))).tree)
        assert is_default(tree, "tag", stored)


@pytest.mark.skipif(not codec.__name__.endswith("_c"), reason="needs the compiled twin")
def test_rows_need_no_python_code() -> None:
    long = Form(dict[str, Order])
    short = long.short()
    value = {"a": Order(item="a"), "b": Order(item="b", count=2, note="")}
    text = short.encode(value)
    assert python_calls(short.codec.encode, value, 9) + python_calls(short.codec.decode, text, 9) == 0
    assert short.codec.canonical_rows(text, 1, len(text), 9)[1] == len(text) - 1
    assert short.codec.canonical_rows(long.encode(value), 1, 999, 9)[0] is None
    assert short.codec.canonical_rows(text.replace(b":6", b":8"), 1, 999, 9)[0] is None
    assert short.codec.translated(long.codec, 9, text[1:-1]) == long.encode(value)[1:-1]
    assert long.codec.translated(short.codec, 9, long.encode(value)[1:-1]) == text[1:-1]
