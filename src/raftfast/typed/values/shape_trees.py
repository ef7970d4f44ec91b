"""Describes a shape as a tree."""

from typing import Any

from .builtin_types import SHAPES, Flags
from .records import RecordShape
from .shapes import ChoiceShape, CollectionShape, ConvertedShape, DictShape, OptionalShape, Shape, TupleShape
from .trees import Tree, unlinked
from .unhashable import HashableShape
from .unions import UnionShape

_MAX_RECORDS = 1000
_MAX_NESTING = 50
"""The limits of a tree that repeats a record at each place. They are those of raftfast 0.3, which reads no other."""


class _TooLarge(Exception):
    pass


def tree_of(shape: Shape, defaults: dict[RecordShape, dict[str, list[Any]]], *, has_new_hints: bool) -> Tree:
    """Returns the tree of a shape, with the `defaults` of the fields of its records.

    A record is repeated at each place. If that gives too large a tree, it is described only once. Raftfast 0.3 has no
    limit for a type that does not contain itself, unless the type `has_new_hints`.
    """
    try:
        return unlinked(_Linker(defaults, repeats=True, is_limited=has_new_hints).tree(shape))
    except _TooLarge:
        return unlinked(_Linker(defaults, repeats=False, is_limited=False).tree(shape))


class _Linker:
    """Makes a linked tree."""

    def __init__(self, defaults: dict[RecordShape, dict[str, list[Any]]], *, repeats: bool, is_limited: bool) -> None:
        self._defaults = defaults
        self._repeats = repeats
        self._is_limited = is_limited
        self._records: dict[RecordShape, Tree] = {}
        """The trees to refer to: those of the enclosing records if it `repeats`, and otherwise all."""
        self._count = 0

    def tree(self, shape: Shape) -> Tree:
        match shape:
            case RecordShape():
                return self._record(shape)
            case OptionalShape():
                return ["optional", self.tree(shape.inner)] if shape.is_allowed_here else self.tree(shape.inner)
            case CollectionShape():
                return [shape.kind.__name__, self.tree(shape.item)]
            case TupleShape():
                return ["fixed", *map(self.tree, shape.items)]
            case DictShape():
                return ["dict", self.tree(shape.key), self.tree(shape.item)]
            case UnionShape():
                trees = {name: self.tree(shape.alternatives[name]) for name in shape.written}
                return ["union", *([name, trees[name]] for name in shape.alternatives)]
            case ConvertedShape(head="inherited") | HashableShape():
                return self.tree(shape.inner)
            case ConvertedShape():
                return [shape.head, self.tree(shape.inner)]
            case Flags():
                return self.tree(shape.members)
            case ChoiceShape():
                return [shape.head, *(stored for _, stored in shape.choices)]
        return "NoneType" if shape is SHAPES[type(None)] else shape.name

    def _record(self, shape: RecordShape) -> Tree:
        if shape in self._records:
            self._is_limited = True
            return self._records[shape]
        is_large = (self._is_limited and self._count >= _MAX_RECORDS) or len(self._records) >= _MAX_NESTING
        if self._repeats and is_large:
            raise _TooLarge
        self._count += 1
        record: Tree = self._records.setdefault(shape, {})
        for name, field in shape.fields.items():
            record[name] = [self.tree(field.shape), *self._defaults.get(shape, {}).get(name, ())]
        if self._repeats:
            del self._records[shape]
        return record
