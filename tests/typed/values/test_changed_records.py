"""Reads records that another release has written: with their fields in another order, or with more or fewer of them."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, make_dataclass
from itertools import permutations, product
from typing import Any, NamedTuple, NotRequired, TypedDict

import pydantic
import pytest

from python_calls import called_functions
from raftfast.typed.values.encoding import Form
from twins import IMPLEMENTATIONS, load_twin

# The functional forms give each class the name that the texts have.
Plain = make_dataclass("Card", [("a", int), ("b", str, "")])
Slotted = make_dataclass("Card", [("a", int), ("b", str, "")], frozen=True, slots=True)
Derived = make_dataclass("Card", [("a", int), ("b", str, "")], namespace={"__post_init__": lambda self: None})
Tupled = NamedTuple("Card", [("a", int), ("b", str)])  # noqa: UP014
Keyed = TypedDict("Card", {"a": int, "b": NotRequired[str]})  # noqa: UP013
Model = pydantic.create_model("Card", a=(int, ...), b=(str, ""))
KINDS = {"plain": Plain, "slots": Slotted, "derived": Derived, "tuple": Tupled, "dict": Keyed, "model": Model}

FIELDS = [
    '"a":1',
    '"a?":2',
    '"a":"wrong"',
    '"\\u0061":3',
    '"b":"x"',
    '"b?":""',
    '"gone?":[{"a":"},"}]',
    '"gone?":tru',
    '"gone":4',
    '"__fields_set__?":["a"]',
    "a:1",
]


@dataclass
class Line:
    count: int


def order_with(card: object) -> type:
    return make_dataclass("Order", [("lines", list[Line]), ("payment", card | int)])


def order_text(fields: tuple[str, ...]) -> bytes:
    return b'{"k":{"lines":[{"count":1}],"payment":["Card",{%s}]}}' % ",".join(fields).encode()


def outcome(read: Callable[..., object], *arguments: Any) -> str:
    try:
        return repr(read(*arguments))
    except (TypeError, ValueError) as error:
        return repr(error)


def outcomes(form: Form, text: bytes) -> Iterator[str]:
    """Yields what a read gives, and the rows of a `LargeDict`, which show the order of keys and the fields set."""
    yield outcome(form.decode, text)
    yield outcome(form.codec.rows, text, 9, form.codec)


@pytest.mark.medium
@pytest.mark.parametrize("card", KINDS.values(), ids=KINDS)
def test_twins_agree_on_any_sequence_of_fields(card: object) -> None:
    hint = dict[str, order_with(card)]
    forms = [Form(hint, twin=load_twin(impl, "codec")) for impl in IMPLEMENTATIONS]
    for count in range(4):
        for text in map(order_text, product(FIELDS, repeat=count)):
            assert len({tuple(outcomes(form, text)) for form in forms}) == 1, text


@pytest.mark.parametrize(
    ("card", "fields"),
    [
        (Plain, ('"a":1', '"b":"x"')),
        (Plain, ('"a":1', '"b":"x"', '"gone?":0', '"__fields_set__?":["a"]')),
        (Model, ('"a":1', '"b":"x"', '"gone?":0', '"__fields_set__?":["a","b"]')),
        (Keyed, ('"a":1', '"b?":"x"', '"__fields_set__?":["a"]')),
    ],
    ids=["reordered", "deleted field", "model", "model to dict"],
)
@pytest.mark.parametrize("impl", IMPLEMENTATIONS)
def test_changed_record_in_a_union_is_read_by_compiled_code(impl: str, card: Any, fields: tuple[str, ...]) -> None:
    form = Form(dict[str, order_with(card)], twin=load_twin(impl, "codec"))
    for text in map(order_text, permutations(fields)):
        with called_functions() as names:
            order = form.decode(text)["k"]
        assert order.payment == card(a=1, b="x")
        assert ("RecordShape.read" in names) == (impl == "py")
