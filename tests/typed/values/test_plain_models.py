"""The compiled codec handles plain pydantic models without their adapter. It must do just what the adapter does."""

from __future__ import annotations

import json
from datetime import date
from decimal import Decimal
from functools import cached_property
from random import Random
from typing import Any

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from python_calls import python_calls
from raftfast.typed.values.encoding import Dialect, Form
from raftfast.typed.values.records import FIELDS_SET
from twins import IMPLEMENTATIONS, load_twin

VALUES: dict[Any, list[Any]] = {
    int: [0, -7, 2**70],
    str: ["", 'é"\n'],
    float | None: [None, 0.5],
    list[str]: [[], ["a"]],
    dict[str, Decimal]: [{}, {"a": Decimal("1.50")}],
    int | date: [1, date.max],
}
CONFIGS = [{}, {}, {"frozen": True}, {"validate_assignment": True}, {"extra": "forbid"}, {"extra": "allow"}]


class Cached(pydantic.BaseModel):
    @cached_property
    def total(self) -> int:
        return 3


class Private(pydantic.BaseModel):
    _seen: list[int] = pydantic.PrivateAttr(default_factory=list)


def drawn_models(rng: Random, depth: int = 2) -> list[Any]:
    """Returns instances of a new class, which may contain other models."""
    choices = dict(VALUES)
    if depth:
        inner = drawn_models(rng, depth - 1)
        kind = type(inner[0])
        choices |= {kind: inner, list[kind]: [[], inner], kind | int: [1, *inner]}
    hints = {name: rng.choice(list(choices)) for name in rng.sample(["z", "a", "ä", "B", "a1", "m"], rng.randrange(6))}
    defaults = {name: choices[hint][0] for name, hint in hints.items() if rng.random() < 0.5}
    base = rng.choice([pydantic.BaseModel, pydantic.BaseModel, Cached, Private])
    fields = {name: (hint, defaults.get(name, ...)) for name, hint in hints.items()}
    kind = pydantic.create_model(f"Model{depth}", __base__=base, __cls_kwargs__=rng.choice(CONFIGS), **fields)
    models = []
    for share in (0, 0.5, 1):
        names = [name for name in hints if name not in defaults or rng.random() < share]
        extra = {"more": 1} if kind.model_config.get("extra") == "allow" else {}
        models.append(kind(**{name: rng.choice(choices[hints[name]]) for name in names}, **extra))
        getattr(models[-1], "total", None)
    return models


def facts(value: Any) -> Any:
    """Returns all that pydantic keeps in the models of a value, with the order of their fields."""
    if isinstance(value, pydantic.BaseModel):
        slots = [getattr(value, name, "unset") for name in pydantic.BaseModel.__slots__ if name != "__dict__"]
        slots.append(list(value.model_fields_set))  # with PYTHONHASHSEED, a replay can depend on this order
        return type(value), list(vars(value)), facts(list(vars(value).values())), slots, list(map(type, slots))
    return [facts(item) for item in value] if isinstance(value, list) else (type(value), value)


def agreed(forms: list[Form], call: Any, *arguments: Any) -> None:
    outcomes = []
    for form in forms:
        try:
            outcomes.append(facts(call(form, *arguments)))
        except (TypeError, ValueError) as error:
            outcomes.append((type(error), str(error)))
    assert outcomes[0] == outcomes[-1]


def other_texts(text: str) -> list[str]:
    """Returns what another program may have written, or a damaged file may have."""
    stored = json.loads(text)
    others = [{key: value for key, value in stored.items() if key != gone} for gone in stored]
    some = sorted(stored)[::2]
    others += [stored | {FIELDS_SET: names} for names in (None, [], ["other"], list(stored), some, some * 2, 3)]
    return [json.dumps(each, separators=(",", ":"), ensure_ascii=False) for each in others]


def forms_of(hint: Any, *arguments: Any) -> list[Form]:
    return [Form(hint, *arguments, twin=load_twin(impl, "codec")) for impl in IMPLEMENTATIONS]


@pytest.mark.medium
@settings(max_examples=100)
@given(st.randoms(use_true_random=True))
def test_twins_agree_on_drawn_models(rng: Random) -> None:
    models = drawn_models(rng)
    kind = type(models[0])
    forms = forms_of(kind, None, Dialect(is_marked=rng.random() < 0.3))
    unusual = [kind.model_construct(), kind.model_construct({"other"}, **dict(models[0]))]
    for model in models + unusual:
        agreed(forms, Form.write, model)
        agreed(forms, Form.copy, model)
    for text in map(forms[-1].write, models):
        for each in (text, *other_texts(text)):
            agreed(forms, Form.decode, each)
        for depth in range(4):
            agreed(forms, lambda form, *arguments: form.codec.decode(*arguments), text, depth)
    agreed(forms_of(list[kind]), lambda form: b"".join(form.pieces(models * 5, size=600)))


class Tags(pydantic.BaseModel):
    names: list[str]


class Price(pydantic.BaseModel):
    amount: Decimal
    since: date
    note: str = ""


@pytest.mark.parametrize("model", [Tags(names=["names"]), pydantic.RootModel[list[int]]([1]), Private()])
def test_model_that_was_read_is_whole_and_shares_nothing(model: pydantic.BaseModel) -> None:
    for form in forms_of(type(model)):
        for _ in range(2):
            for again in (form.decode(form.write(model)), form.copy(model)):
                assert facts(again) == facts(model)
                again.model_fields_set.clear()


@pytest.mark.parametrize("model", [Tags(names=["a"]), Price(amount=Decimal("1.50"), since=date(2026, 1, 2))])
def test_compiled_codec_runs_no_python_code_for_a_plain_model(model: pydantic.BaseModel) -> None:
    for impl, form in zip(IMPLEMENTATIONS, forms_of(type(model)), strict=True):
        count = python_calls(form.codec.encode, model, 9) + python_calls(form.codec.decode, form.write(model), 9)
        assert (count == 0) == (impl == "c")
