"""Makes a class such as `Page[int]` again. pydantic makes it only when a command asks, so a new process lacks it."""

import sys
from contextlib import suppress
from typing import Annotated, Any

from .builtin_types import SHAPES


def with_arguments(generic: Any, name: str) -> Any:
    """Returns the class of a generic model that has this name, or None if the model is not generic.

    It finds arguments that are scalars, or classes in the model's module. With any other, all of them are `Any`.
    The generic class itself would not do: a snapshot writes its records otherwise, so digests would differ.
    """
    count = len(getattr(generic, "__pydantic_generic_metadata__", {}).get("parameters", ()))
    if not count:
        return None
    for kind in reversed(generic.__subclasses__()):
        if kind.__name__ == name:
            return kind
    nearby = list(getattr(sys.modules.get(generic.__module__), "__dict__", {}).values())
    known = {kind.__name__: kind for kind in (*SHAPES, *nearby) if issubclass(type(kind), type)}
    names = name.partition("[")[2][:-1].split(", ")
    if len(names) == count and known.keys() >= set(names):
        with suppress(TypeError):  # the name may stand for another class
            return generic[tuple(known[each] for each in names)]
    kind = generic[(Annotated[Any, name],) * count]  # pydantic has one class for equal arguments
    kind.__name__ = kind.__qualname__ = name
    return kind
