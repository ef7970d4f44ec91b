"""Dicts, lists and sets as keys of dicts and members of sets.

A hashable subclass would be read as its base type, which has no hash. So the hint must name the subclass.
"""

from types import GenericAlias
from typing import Any, get_args

from .builtin_types import Hook, HookShape
from .inner_shapes import shapes_inside
from .records import RecordShape
from .shapes import CollectionShape, DictShape, OptionalShape, Shape, TupleShape


class HashableShape(HookShape):
    """A hashable subclass of a container. It has the text and the tree of its base, so a hint may change to it."""


def hook_for_hashable(kind: type, hint: Any) -> Hook | None:
    """Returns the hook for a hashable subclass of dict, list or set, and None for another class."""
    for base in (dict, list, set):
        if issubclass(kind, base) and getattr(kind, "__hash__", None):
            return Hook(kind, GenericAlias(base, get_args(hint)) if get_args(hint) else base, base, kind)
    return None


def has_unhashable_keys(shape: Shape) -> bool:
    """Returns whether a type has a key or a member of a set that is read as a dict, list or set, or holds one."""
    shapes = {shape, *shapes_inside(shape)}
    keys = [each.key for each in shapes if isinstance(each, DictShape)]
    keys += [each.item for each in shapes if isinstance(each, CollectionShape) and each.is_set]
    return any(map(_is_unhashable, keys))


def _is_unhashable(shape: Shape, outer: tuple[Shape, ...] = ()) -> bool:
    """A union refuses subclasses, so it does not count. `outer` has the records around the shape."""
    match shape:
        case OptionalShape():
            return _is_unhashable(shape.inner, outer)
        case TupleShape():
            return any(_is_unhashable(each, outer) for each in shape.items)
        case CollectionShape():
            return shape.kind in (list, set) or _is_unhashable(shape.item, outer)
        case RecordShape() if shape not in outer:
            fields = [name for name, field in shape.fields.items() if _is_unhashable(field.shape, (*outer, shape))]
            return shape.kind is dict or any(_has_hash(shape, "") and not _has_hash(shape, name) for name in fields)
    return isinstance(shape, DictShape)


def _has_hash(shape: RecordShape, name: str) -> bool:
    """Returns whether a record has a hash if this field is a list, and all others are None.

    Only a trial tells which fields a hash includes, because a class may have its own.
    """
    adapter = shape.adapter
    try:
        hash(adapter.fill(adapter.new(), {each: [] if each == name else None for each in shape.fields}))
    except Exception:  # the class's own code may raise anything for such values
        return False
    return True
