"""Tells a value of a union, `["str","red"]`, from a list of two strings, for programs that differ in their types.

Tabs do that, which JSON allows between its tokens and never inside a string. So every release can parse the texts.

- A tab in front of the name marks a value of a union. Only types with a union that has a list of strings write it.
- A tab behind the first item marks a list. Only a list that could pass for a value of a union gets it.
"""

import re
from typing import Any

from raftfast.typed.values.builtin_types import SHAPES
from raftfast.typed.values.encoding import parsed
from raftfast.typed.values.fitting import Listed
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.shapes import (
    ChoiceShape,
    CollectionShape,
    ConvertedShape,
    JsonShape,
    OptionalShape,
    Shape,
    TextShape,
    TupleShape,
)
from raftfast.typed.values.unions import UnionShape

NAMED = "[\t"

_NAMES = "|".join(
    sorted({shape.name for shape in SHAPES.values()} | {"list", "tuple", "(?:frozen)?set", "dict", "deque"})
)
_CHARACTERS = r'(?:[^"\\]|\\.)*+'
_LOOKS_NAMED = re.compile(rf'\["(?:\d+:)?(?:[A-Z_]\w*|{_NAMES})(?:\[{_CHARACTERS})?",(?=[^"]|"{_CHARACTERS}"\])')

_MARKS = re.compile(rf'\[\t|\[(?="{_CHARACTERS}",\t)|"{_CHARACTERS}"')

looks_named = _LOOKS_NAMED.search
"""Finds an array without a mark that may be a value of a union."""


def _reads_text(shape: Shape) -> bool:
    match shape:
        case OptionalShape() | ConvertedShape():
            return _reads_text(shape.inner)
        case UnionShape():
            return any(map(_reads_text, shape.alternatives.values()))
    return shape is SHAPES[str] or isinstance(shape, TextShape | ChoiceShape | JsonShape)


def _is_text_list(shape: Shape) -> bool:
    """Returns whether a shape reads an array of two items that begins with a string."""
    match shape:
        case OptionalShape() | ConvertedShape():
            return _is_text_list(shape.inner)
        case CollectionShape(item=first) | TupleShape(items=[first, _]):
            return _reads_text(first)
    return False


def has_text_list(shape: Shape) -> bool:
    """Returns whether a type has a list, tuple or set of strings, at any depth."""
    return any(map(_is_text_list, [shape, *shapes_inside(shape)]))


def has_union_with_text_list(shape: Shape) -> bool:
    """Returns whether such a list is an alternative of a union, at any depth."""
    unions = (each for each in [shape, *shapes_inside(shape)] if isinstance(each, UnionShape))
    return any(_is_text_list(each) for union in unions for each in union.alternatives.values())


def with_marked_lists(json: str) -> str:
    """Marks the lists that look like values of a union. Those must have their own mark already."""
    return _LOOKS_NAMED.sub(lambda found: found[0] + "\t", json)


def parsed_with_marks(json: str) -> Any:
    """Parses a text for `read_fitted`. A marked value of a union becomes a tuple, and a marked list a `Listed`."""
    # In a second reading, each marked array has one more item, which tells its class.
    kinds = {NAMED: "[1,", "[": "[2,"}
    return _with_classes(parsed(json), parsed(_MARKS.sub(lambda found: kinds.get(found[0], found[0]), json)))


def _with_classes(plain: Any, marked: Any) -> Any:
    if type(plain) is dict:
        return {key: _with_classes(each, marked[key]) for key, each in plain.items()}
    if type(plain) is not list:
        return plain
    extra = len(marked) - len(plain)
    items = [_with_classes(each, other) for each, other in zip(plain, marked[extra:], strict=True)]
    return (tuple(items) if marked[0] == 1 else Listed(items)) if extra else items
