"""Lists the shapes inside a shape."""

from collections.abc import Iterable

from .records import RecordShape
from .shapes import CollectionShape, ConvertedShape, DictShape, OptionalShape, Shape, TupleShape
from .unions import UnionShape


def shapes_inside(shape: Shape, *, with_skipped: bool = True) -> set[Shape]:
    """Returns the shapes of all that a value may contain, at any depth. See `RecordField.is_skipped`."""
    found: set[Shape] = set()
    left = [shape]
    while left:
        new = set(_inner_shapes(left.pop(), with_skipped)) - found
        found |= new
        left += new
    return found


def _inner_shapes(shape: Shape, with_skipped: bool) -> Iterable[Shape]:
    match shape:
        case RecordShape():
            return [field.shape for field in shape.fields.values() if with_skipped or not field.is_skipped]
        case OptionalShape() | ConvertedShape():
            return [shape.inner]
        case UnionShape():
            return shape.alternatives.values()
        case CollectionShape():
            return [shape.item]
        case TupleShape():
            return shape.items
        case DictShape():
            return [shape.key, shape.item]
    return ()
