"""Compares the stored names of the types in a union.

A name spells out what is inside a container: `list[Image|Text]`. So it changes if an update adds a type or a literal in
there. The functions here find the names that stand for the same alternative in two programs.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

_TOKENS = re.compile(r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|[][,|]|[^][,|'"]+""")

_MAX_BRACKETS = 200
"""A stored text with more brackets is not parsed, because parsing recurses."""


class TypeName(NamedTuple):
    """A parsed name. Each argument is a tuple of alternatives."""

    head: str
    arguments: tuple[tuple[TypeName, ...], ...] = ()


@lru_cache(maxsize=1024)
def parsed_name(name: str) -> TypeName:
    """Parses a name. Any text is accepted. A literal loses its values, and a class its module."""
    if name.count("[") > _MAX_BRACKETS:
        return TypeName(name)
    found = _alternatives(_TOKENS.findall(name)[::-1])
    return found[0] if len(found) == 1 else TypeName(name)


def _alternatives(tokens: list[str]) -> tuple[TypeName, ...]:
    """Takes tokens from the end of the list, up to the next comma or closing bracket."""
    found: list[TypeName] = []
    while tokens and tokens[-1] not in (",", "]"):
        head = tokens.pop().strip().rpartition(".")[2]
        arguments = []
        if tokens[-1:] == ["["]:
            while tokens and tokens.pop() != "]":
                arguments.append(_alternatives(tokens))
        if head == "Union":  # as pydantic names the argument of a generic model
            found += (each for argument in arguments for each in argument)
        elif head not in ("|", ""):
            found.append(TypeName(head, () if head == "Literal" else tuple(arguments)))
    return tuple(found)


def _grows(old: TypeName, new: TypeName) -> bool:
    if old.head != new.head or len(old.arguments) != len(new.arguments):
        return False
    return all(
        any(_grows(each, other) for other in others)
        for alternatives, others in zip(old.arguments, new.arguments, strict=True)
        for each in alternatives
    )


def are_related(one: TypeName, other: TypeName) -> bool:
    """Returns whether two names are the same, except for types and literals that one of them has gained."""
    return _grows(one, other) or _grows(other, one)


def paired(own: Iterable[str], others: Iterable[str]) -> dict[str, str]:
    """Returns for each of the `own` names the one of another program that stands for the same type, if there is one."""
    own = list(own)
    left = set(others)
    pairs = {name: name for name in own if name in left}
    left -= pairs.keys()
    candidates = sorted(
        (len(set(_TOKENS.findall(name.replace(" ", ""))) ^ set(_TOKENS.findall(other.replace(" ", "")))), name, other)
        for name in own
        if name not in pairs
        for other in left
        if are_related(parsed_name(name), parsed_name(other))
    )
    for _, name, other in candidates:
        if name not in pairs and other in left:
            pairs[name] = other
            left.remove(other)
    return pairs
