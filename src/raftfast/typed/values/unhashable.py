"""Finds the keys of dicts and the members of sets that can be written, but not read.

A hashable subclass, such as a `frozendict`, is read as its base type, which has no hash.
"""

from __future__ import annotations

from .losses import shapes_inside
from .shapes import CollectionShape, DictShape, OptionalShape, Shape, TupleShape

__all__ = ["has_unhashable_keys"]


def has_unhashable_keys(shape: Shape) -> bool:
    """Returns whether a type has a key or a member of a set that is read as a dict, list or set, or a tuple of one."""
    shapes = {shape, *shapes_inside(shape)}
    keys = [each.key for each in shapes if isinstance(each, DictShape)]
    keys += [each.item for each in shapes if isinstance(each, CollectionShape) and each.is_set]
    return any(map(_is_unhashable, keys))


def _is_unhashable(shape: Shape) -> bool:
    """A union refuses subclasses, and the hash of a record may leave out a field. So neither counts."""
    match shape:
        case OptionalShape():
            return _is_unhashable(shape.inner)
        case TupleShape():
            return any(map(_is_unhashable, shape.items))
        case CollectionShape():
            return shape.kind in (list, set) or _is_unhashable(shape.item)
    return isinstance(shape, DictShape)
