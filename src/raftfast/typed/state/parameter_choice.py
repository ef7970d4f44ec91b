"""Tells whether a cluster has agreed on its types without the defaults and arguments of type parameters.

raftfast 0.19 takes such a parameter for `Any`, or for its bound. What it has stored need not fit any other type, and
its log must replay with the same checks. So such a cluster keeps those types for good.
"""

from collections.abc import Iterator

from raftfast.typed.values.trees import Tree, closest, linked

from .program import Program


def ignores_parameters(agreed: Program, own: Program, earlier: Program) -> bool:
    """`own` describes a class with its parameters, and `earlier` describes it without them."""
    return any(_is_earlier(*map(linked, trees)) for trees in _trees(agreed, own, earlier) if trees[1] != trees[2])


def _trees(*programs: Program) -> Iterator[list[Tree]]:
    """Yields the trees of each field and argument that all programs have."""
    for name in set.intersection(*(set(each.fields) for each in programs)):
        yield [each.fields[name][0] for each in programs]
    for verb in set.intersection(*(set(each.commands) for each in programs)):
        for arguments in zip(*(each.commands[verb].values() for each in programs), strict=False):
            yield [each[0] for each in arguments]


def _is_earlier(agreed: Tree, own: Tree, earlier: Tree) -> bool:
    found = closest([own, earlier], agreed)
    # A subclass of the bound could pass for an update of it, and the agreement would reset the fields that it adds.
    return found == [1] or (found == [0, 1] and bool(closest([own], earlier)))
