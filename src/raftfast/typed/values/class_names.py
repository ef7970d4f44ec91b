"""Records which class a program has at each place of its types, so that a later union finds it again.

A value outside a union is stored without the name of its class, and a tree has no such name either: renaming is free.
"""

from collections.abc import Sequence
from typing import Any

from .builtin_types import Flags
from .records import RecordShape
from .shapes import CollectionShape, ConvertedShape, DictShape, OptionalShape, Shape, TupleShape
from .trees import UNNAMED, Tree, closest, head_of, linked, unlinked
from .type_names import paired
from .unhashable import HashableShape
from .unions import UnionShape

type Names = Sequence[Any]
"""A graph as JSON. Each node is the name of a type, and the positions of the nodes inside it by their steps.

A step is a field, a type of a union, or a position in a tree. The first node has the fields and arguments of a program.
Types without a class of the program are left out.
"""


def names_of(roots: dict[str, Shape]) -> Names:
    """Returns the names in some shapes. It is empty if they have no class of the program."""
    shapes: list[Shape] = []
    positions: dict[Shape, int] = {}

    def steps_to(inner: dict[str, Shape]) -> dict[str, int]:
        steps = {}
        for step, each in inner.items():
            shape = each.inner if isinstance(each, OptionalShape) else each
            if shape not in positions and _has_class(shape):
                shapes.append(shape)
                positions[shape] = len(shapes)
            if shape in positions:
                steps[step] = positions[shape]
        return steps

    nodes = [["", steps_to(roots)]]
    nodes += ([shape.name, steps_to(_inside(shape))] for shape in shapes)  # `shapes` grows meanwhile
    return nodes if shapes else ()


def _has_class(shape: Shape) -> bool:
    if isinstance(shape, RecordShape | Flags) or getattr(shape, "head", "") in ("enum", "hook"):
        return True
    return any(map(_has_class, _inside(shape).values()))


def _inside(shape: Shape) -> dict[str, Shape]:
    """Returns the shapes inside one, by the steps that lead to their trees."""
    inner: Sequence[Shape] = ()
    match shape:
        case RecordShape():
            return {name: field.shape for name, field in shape.fields.items()}
        case UnionShape():
            return shape.alternatives
        case HashableShape():
            return _inside(shape.inner)
        case CollectionShape():
            inner = [shape.item]
        case TupleShape():
            inner = shape.items
        case DictShape():
            inner = [shape.key, shape.item]
        case ConvertedShape() | OptionalShape():
            inner = [shape.inner]
    return {str(at): each for at, each in enumerate(inner, 1)}


def with_names(own: Tree, agreed: Tree, names: Names, root: str) -> Tree:
    """Returns the tree `agreed`, in which a type is marked as `UNNAMED` if only its name tells it in a union of `own`.

    `root` is the step to this tree in the first node of `names`.
    """
    if own == agreed or not names or root not in names[0][1]:
        return agreed
    marker = _Marker(names)
    marked = marker.mark(linked(own), linked(agreed), names[0][1][root])
    return unlinked(marked) if marker.has_marked else agreed


class _Marker:
    def __init__(self, names: Names) -> None:
        self._names = names
        self._seen: set[tuple[int, int]] = set()
        self.has_marked = False

    def mark(self, own: Tree, agreed: Tree, node: int | None) -> Tree:
        """Takes linked trees, and changes the records of `agreed` in place."""
        if node is None:
            return agreed
        name, steps = self._names[node]
        mine, its = head_of(own), head_of(agreed)
        if mine == "optional":
            return self.mark(own[1], agreed, node)
        if its == "optional":
            return [its, self.mark(own, agreed[1], node)]
        if its == "union":
            trees = dict(agreed[1:])
            if mine == "union":
                pairs = [(dict(own[1:])[tag], other) for tag, other in paired(dict(own[1:]), trees).items()]
            else:
                pairs = [(own, list(trees)[at]) for at in closest(trees.values(), own)]
            trees.update((tag, self.mark(tree, trees[tag], steps.get(tag))) for tree, tag in pairs)
            return [its, *map(list, trees.items())]
        if mine == "union":
            trees = dict(own[1:])
            readers = [list(trees)[at] for at in closest(trees.values(), agreed)]
            tags = list(paired(trees, [name])) or readers
            inner = self.mark(trees[tags[0]], agreed, node) if len(tags) == 1 else agreed
            self.has_marked |= tags != readers
            return inner if tags == readers else ["union", [UNNAMED + tags[0], inner]]
        if isinstance(own, dict) and isinstance(agreed, dict) and (id(own), id(agreed)) not in self._seen:
            self._seen.add((id(own), id(agreed)))
            for field in agreed.keys() & own.keys():
                agreed[field][0] = self.mark(own[field][0], agreed[field][0], steps.get(field))
        elif mine and mine == its and len(own) == len(agreed):
            return [its, *(self.mark(own[at], agreed[at], steps.get(str(at))) for at in range(1, len(own)))]
        return agreed
