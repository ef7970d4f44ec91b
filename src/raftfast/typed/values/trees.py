"""Trees: descriptions of types that the members of a cluster exchange, and their comparison."""

import json
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from .type_names import paired

type Tree = Any
"""A description of a type, which other versions of the program can read as JSON.

- `"int"`: a plain type.
- `["list", item]`, `["optional", item]` and so on: a container.
- `["enum", "ON", "OFF"]`, `["literal", 1, 2]`: one of several values.
- `["union", ["Cat", tree], ["Dog", tree]]`: one of several types, by their stored names.
- `{"name": ["str"], "age": ["int", 0]}`: the fields of a record, each with its type and its default, if it has one.
- `["outer", 0]`: the record in which this type stands, or with 1 the one around that, and so on.
- `["seen", 0]`: the first record of the tree, or with 1 the second, and so on. Only very large types use it.

A *linked* tree has the record itself in place of the last two, so it may contain itself.
"""

NO_VALUE = {"": None}
"""The default of a `NotRequired` key in a tree."""

UNNAMED = "."
"""Begins the only name of a union that stands for a single type, whose values are stored without that name.

Only `class_names` makes such a tree, and nobody stores it. `paired` takes the mark for a module, and so ignores it.
"""

_MAX_RESULTS = 128
"""Number of comparisons that are kept. Members repeat them during an update, and a tree may have hundreds of records.

So callers must not change a tree that they get.
"""

_LEAVES = ("", "enum", "literal")


class Changed(Exception):
    """Raised if two programs can't read each other's data. The text names the field or argument, and the reason."""


def head_of(tree: Tree) -> str:
    """Returns the first word of a tree. It is empty for a plain type, a record, and None."""
    return tree[0] if isinstance(tree, list) else ""


def linked(tree: Tree) -> Tree:
    """Returns a linked copy of a tree."""
    records: list[Tree] = []

    def link(tree: Tree, outer: tuple[Tree, ...]) -> Tree:
        if isinstance(tree, dict):
            record: Tree = {}
            records.append(record)
            for name, (inner, *default) in tree.items():
                record[name] = [link(inner, (record, *outer)), *default]
            return record
        head = head_of(tree)
        if head in ("outer", "seen"):
            return (outer if head == "outer" else records)[tree[1]]
        if head == "union":
            return [head, *([tag, link(inner, outer)] for tag, inner in tree[1:])]
        return tree if head in _LEAVES else [head, *(link(inner, outer) for inner in tree[1:])]

    return link(tree, ())


def unlinked(tree: Tree) -> Tree:
    """Returns a linked tree in the form that JSON can hold."""
    numbers: dict[int, int] = {}

    def unlink(tree: Tree, outer: tuple[int, ...]) -> Tree:
        if isinstance(tree, dict):
            if id(tree) in numbers:
                return ["outer", outer.index(id(tree))] if id(tree) in outer else ["seen", numbers[id(tree)]]
            numbers[id(tree)] = len(numbers)
            return {name: [unlink(inner, (id(tree), *outer)), *default] for name, (inner, *default) in tree.items()}
        head = head_of(tree)
        if head == "union":
            return [head, *([tag, unlink(inner, outer)] for tag, inner in tree[1:])]
        return tree if head in _LEAVES else [head, *(unlink(inner, outer) for inner in tree[1:])]

    return unlink(tree, ())


def common_tree(own: Tree, other: Tree, name: str, *, as_other: bool = False) -> Tree:
    """Returns the part of a tree that `other` has too. Raises Changed, which begins with `name`.

    Two programs may store the same value differently: a union has its own names, and a single type has none. The result
    describes the way of `own`, or that of the other program if `as_other`.
    """
    return own if own == other else _common_tree(json.dumps(own), json.dumps(other), name, as_other=as_other)


@lru_cache(maxsize=_MAX_RESULTS)
def _common_tree(own: str, other: str, name: str, *, as_other: bool) -> Tree:
    return unlinked(_Intersection({}, as_other=as_other).of(linked(json.loads(own)), linked(json.loads(other)), name))


def lacked_paths(own: Tree, other: Tree, name: str) -> list[str]:
    """Returns the paths of the fields that `other` stores and `own` does not, in the records that both have.

    A `NotRequired` key counts if `own` would give it a default. Raises Changed, as `common_tree` does.
    """
    intersection = _Intersection({}, as_other=True)
    intersection.of(linked(own), linked(other), name)
    return intersection.lacked


def closest(trees: Iterable[Tree], single: Tree) -> list[int]:
    """Returns the positions of the linked trees that can read `single` and have the most of it."""
    return list(_Intersection({}, as_other=True).largest([(tree, single) for tree in trees], ""))


class _Intersection:
    """One comparison of two linked trees."""

    def __init__(self, records: dict[tuple[int, int], Tree], *, as_other: bool) -> None:
        self._records = records
        """The common part of each pair of records, by their ids."""
        self._describes_other = as_other
        self._size = 0
        """The number of types and values in common so far."""
        self.lacked: list[str] = []
        """The result of `lacked_paths` so far."""

    def of(self, own: Tree, other: Tree, name: str) -> Tree:
        mine = head_of(own)
        its = head_of(other)
        if mine == "optional" != its:
            return self.of(own[1], other, name)
        if its == "optional" != mine:
            return self.of(own, other[1], name)
        self._size += 1
        if isinstance(own, dict) and isinstance(other, dict):
            return self._record(own, other, name)
        if mine == its in ("enum", "literal"):
            values = [value for value in own[1:] if value in other[1:]]
            self._size += len(values)
            return [mine, *values]
        if mine == its == "union":
            return self._unions(dict(own[1:]), dict(other[1:]), name)
        if "union" in (mine, its):
            if part := self._union_and_single(own, other, name):
                return part[0]
        elif mine and mine == its and len(own) == len(other):
            return [mine, *(self.of(one, another, name) for one, another in zip(own[1:], other[1:], strict=True))]
        elif not (mine or its) and own == other:
            return own
        raise Changed(f"{name} has the type {_called(own)} here, and {_called(other)} in the cluster")

    def _record(self, own: Tree, other: Tree, name: str) -> Tree:
        if (id(own), id(other)) in self._records:
            return self._records[id(own), id(other)]
        for one, another in ((own, other), (other, own)):
            for field in one.keys() - another.keys():
                if len(one[field]) == 1:
                    raise Changed(f"{name}.{field} needs a default of its type, because stored data lacks it")
        for field, (_, *default) in other.items():
            if field not in own or (default == [NO_VALUE] and own[field][1:] not in ([], default)):
                self.lacked.append(f"{name}.{field}")
        record = self._records[id(own), id(other)] = {}
        for field, (tree, *default) in own.items():
            if field in other:
                record[field] = [self.of(tree, other[field][0], f"{name}.{field}"), *default]
        return record

    def _unions(self, own: dict[str, Tree], other: dict[str, Tree], name: str) -> Tree:
        tags = paired(own, other)
        parts = {tag: self.of(tree, other[tags[tag]], name) for tag, tree in own.items() if tag in tags}
        return ["union", *([tags[tag] if self._describes_other else tag, part] for tag, part in parts.items())]

    def _union_and_single(self, own: Tree, other: Tree, name: str) -> list[Tree]:
        """Returns a list with the common part, or an empty one. A tree does not tell the name of a single type."""
        is_own = head_of(own) == "union"
        alternatives = (own if is_own else other)[1:]
        parts = self.largest([(tree, other) if is_own else (own, tree) for _, tree in alternatives], name)
        if len(parts) > 1 and is_own and not self._describes_other:
            return [["union"]]  # the other program has one of them, and would stop at a value of another
        if parts and is_own != self._describes_other:
            return [["union", *([alternatives[at][0], part] for at, part in parts.items())]]
        return list(parts.values())[:1]

    def largest(self, pairs: list[tuple[Tree, Tree]], name: str) -> dict[int, Tree]:
        """Returns the common parts of the pairs that have the most in common, by their positions."""
        found = {}
        for at, (own, other) in enumerate(pairs):
            attempt = _Intersection(dict(self._records), as_other=self._describes_other)
            try:
                found[at] = (attempt.of(own, other, name), attempt._size, attempt.lacked)
            except Changed:
                continue
        size = max((size for _, size, _ in found.values()), default=1)
        self._size += size - 1
        if found:
            least = min([lacked for _, its_size, lacked in found.values() if its_size == size], key=len)
            self.lacked += least
        return {at: part for at, (part, its_size, _) in found.items() if its_size == size}


def _called(tree: Tree) -> str:
    """Returns the name of a type for an error message."""
    if head_of(tree) == "union":
        return " | ".join(tag for tag, _ in tree[1:])
    return "record" if isinstance(tree, dict) else head_of(tree) or str(tree)


def with_defaults_of(recorded: Tree, own: Tree) -> Tree:
    """Returns `own` with the defaults of `recorded`, if that has any."""
    return recorded if own == recorded else _with_defaults_of(json.dumps(recorded), json.dumps(own))


@lru_cache(maxsize=_MAX_RESULTS)
def _with_defaults_of(recorded_text: str, own_text: str) -> Tree:
    done: set[int] = set()

    def take(own: Tree, recorded: Tree) -> None:
        mine = head_of(own)
        its = head_of(recorded)
        pairs: Iterable[tuple[Tree, Tree]] = ()
        if "optional" in (mine, its):
            pairs = [(own[1] if mine == "optional" else own, recorded[1] if its == "optional" else recorded)]
        elif isinstance(own, dict) and isinstance(recorded, dict) and id(own) not in done:
            done.add(id(own))
            for field in own.keys() & recorded.keys():
                if recorded[field][1:] and not (recorded[field][1:] == [NO_VALUE] and own[field][1:]):
                    own[field][1:] = recorded[field][1:]
            pairs = [(own[field][0], recorded[field][0]) for field in own if field in recorded]
        elif mine == its == "union":
            trees = dict(own[1:])
            others = dict(recorded[1:])
            pairs = [(trees[tag], others[other]) for tag, other in paired(trees, others).items()]
        elif "union" in (mine, its):
            pairs = [(t, recorded) for _, t in own[1:]] if mine == "union" else [(own, t) for _, t in recorded[1:]]
            pairs = [pairs[at] for at in _Intersection({}, as_other=True).largest(pairs, "")]
        elif mine == its and mine not in _LEAVES:
            pairs = zip(own[1:], recorded[1:], strict=False)
        for pair in pairs:
            take(*pair)

    own = linked(json.loads(own_text))
    take(own, linked(json.loads(recorded_text)))
    return unlinked(own)
