"""Compares the programs of members, to find what all of them can read.

A `Program` describes the commands and fields of a `State`, with the trees of their types (see `hints.Tree`).
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, NamedTuple

from .encoding import Tree

__all__ = [
    "Changed",
    "Program",
    "by_position",
    "check_changes",
    "check_methods",
    "common",
    "is_same",
    "with_recorded_defaults",
]


class Changed(Exception):
    """Raised if two programs can't read each other's data. The text names the field or argument, and the reason."""


class Program(NamedTuple):
    """A version of a state's class."""

    version: int
    """The number that the class was given."""
    fields: dict[str, list[Any]]
    """The fields of the state, like those of a dataclass in a tree."""
    commands: dict[str, dict[str, list[Any]]]
    """The arguments of each command, like the fields of a dataclass."""
    earlier: dict[str, list[int]]
    """The versions that replaced an earlier method of a command, which the program still has."""
    is_first: bool = False
    """Whether members may run raftfast 0.1, which can't read fields that its program lacks, even at their default."""

    def text(self) -> str:
        """Returns the program as a JSON object without spaces."""
        return json.dumps(self._asdict(), separators=(",", ":")).replace(" ", r"\u0020")

    @classmethod
    def parsed(cls, text: str) -> Program:
        """Reads what `text` returned, perhaps in a later version of raftfast that has more to say."""
        return cls(**{name: value for name, value in json.loads(text).items() if name in cls._fields})


def common(own: Program, other: Program) -> Program:
    """Returns the part of `own` that `other` has too, with the same types."""
    fields = {}
    for name, (tree, default) in own.fields.items():
        with suppress(Changed, KeyError):
            fields[name] = [_common(tree, other.fields[name][0], name), default]
    commands = {}
    for verb, arguments in own.commands.items():
        with suppress(Changed, KeyError):
            commands[verb] = _common_arguments(verb, arguments, other.commands[verb])
    return own._replace(version=min(own.version, other.version), fields=fields, commands=commands)


def is_same(own: Program, other: Program) -> bool:
    """Returns whether two programs differ at most in their defaults."""
    has_same_methods = own.version == other.version and own.earlier == other.earlier
    return has_same_methods and common(own, other) == own and common(other, own) == other


def check_changes(own: Program, agreed: Program) -> None:
    """Raises Changed if `own` can't read what is stored in a cluster that has agreed on another program."""
    if agreed.version > own.version:
        raise Changed(f"version {own.version} of the program can't run here: the cluster uses version {agreed.version}")
    for name in own.fields.keys() & agreed.fields.keys():
        _common(own.fields[name][0], agreed.fields[name][0], name)
    for verb in own.commands.keys() & agreed.commands.keys():
        _common_arguments(verb, own.commands[verb], agreed.commands[verb])
    gone = sorted(agreed.fields.keys() - own.fields.keys())
    if gone and own.version <= agreed.version and not agreed.is_first:  # other members' commands may write to it
        raise Changed(f"the cluster uses the field {gone[0]}: start a release that has it, or raise the version")


def check_methods(own: Program, before: int, agreed: Program) -> None:
    """Raises Changed if the log has commands for methods that `own` has no more.

    `before` is the version that the cluster used until it agreed on `agreed`.
    """
    for verb in agreed.earlier.keys() & own.commands.keys():
        for version in set(agreed.earlier[verb]).difference(own.earlier.get(verb, ())):
            if before < version <= min(agreed.version, own.version):
                raise Changed(f"the log still needs {verb}.before({version}): start the release that has it")


def _common_arguments(verb: str, own: Tree, other: Tree) -> Tree:
    return _common(own, by_position(verb, own, other), f"{verb}()")


def by_position(verb: str, own: Tree, other: Tree) -> Tree:
    """Returns the arguments of another program under the names that they have here, since only their order counts."""
    names = list(own)
    for at, name in enumerate(other):
        if name in own and names.index(name) != at:
            raise Changed(f"{verb}().{name} has another position here: add new arguments at the end")
    return dict(zip([*names, *list(other)[len(names) :]], other.values(), strict=False))


def _common(own: Tree, other: Tree, name: str) -> Tree:
    """Returns the part of a tree that `other` has too. `name` is what the tree describes."""
    if _head(own) == "optional" != _head(other):
        return _common(own[1], other, name)
    if _head(other) == "optional" != _head(own):
        return _common(own, other[1], name)
    if isinstance(own, dict) and isinstance(other, dict):
        for one, another in ((own, other), (other, own)):
            for field in one.keys() - another.keys():
                if len(one[field]) == 1:
                    raise Changed(f"{name}.{field} needs a default of its type, because stored data lacks it")
        return {
            field: [_common(own[field][0], other[field][0], f"{name}.{field}"), *own[field][1:]]
            for field in own
            if field in other
        }
    if _head(own) == _head(other) in ("enum", "literal"):
        return [own[0], *(value for value in own[1:] if value in other[1:])]
    if _head(own) == _head(other) == "union":
        others = dict(other[1:])
        return [own[0], *([tag, _common(tree, others[tag], name)] for tag, tree in own[1:] if tag in others)]
    if isinstance(own, list) and _head(own) == _head(other) and len(own) == len(other):
        return [own[0], *(_common(mine, its, name) for mine, its in zip(own[1:], other[1:], strict=True))]
    if own == other:
        return own
    raise Changed(f"{name} has the type {_called(own)} here, and {_called(other)} in the cluster")


def _head(tree: Tree) -> str:
    return tree[0] if isinstance(tree, list) else ""


def _called(tree: Tree) -> str:
    """Returns the name of a type for an error message."""
    return "record" if isinstance(tree, dict) else tree[0] if isinstance(tree, list) else str(tree)


def with_recorded_defaults(own: Program, recorded: Program) -> Program:
    """Returns `own` with the defaults of `recorded`, where that has any. A recorded default stays for ever."""
    commands = {
        verb: _recorded(arguments, by_position(verb, arguments, recorded.commands.get(verb, {})))
        for verb, arguments in own.commands.items()
    }
    return own._replace(fields=_recorded(own.fields, recorded.fields), commands=commands)


def _recorded(own: Tree, recorded: Tree) -> Tree:
    if _head(own) == "optional" != _head(recorded):
        return [own[0], _recorded(own[1], recorded)]
    if isinstance(own, dict) and isinstance(recorded, dict):
        return {
            field: [_recorded(tree, recorded[field][0]), *(recorded[field][1:] or default)]
            if field in recorded
            else [tree, *default]
            for field, (tree, *default) in own.items()
        }
    if _head(own) == _head(recorded) == "union":
        others = dict(recorded[1:])
        return [own[0], *([tag, _recorded(tree, others.get(tag, tree))] for tag, tree in own[1:])]
    if isinstance(own, list) and _head(own) == _head(recorded) not in ("enum", "literal"):
        return [own[0], *map(_recorded, own[1:], recorded[1:])]
    return own
