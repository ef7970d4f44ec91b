"""Compares values with the defaults that an agreement has recorded.

A recorded default keeps its JSON for ever, while later updates change how its type is written. So equal values may have
different JSON. All trees here are linked, and all values are parsed JSON.
"""

from collections.abc import Iterator
from itertools import chain, cycle
from typing import Any

from .records import FIELDS_SET, UNSET
from .trees import NO_VALUE, Tree, head_of
from .type_names import paired


def is_default(record: Tree, name: str, value: Any) -> bool:
    """Returns whether the tree of a record has a field with this name and this default."""
    tree, *default = record.get(name, [None])
    return bool(default) and _is_same(tree, value, default[0])


def _is_same(tree: Tree, value: Any, default: Any) -> bool:
    """`value` has the type `tree`. `default` may have an earlier version of that type."""
    if value == default or (value != value and default != default):  # NaN does not equal itself
        return True
    if NO_VALUE in (value, default) or not isinstance(value, (list, dict)):
        return False
    if isinstance(tree, dict):
        return isinstance(value, dict) and isinstance(default, dict) and _is_same_record(tree, value, default)
    match head_of(tree):
        case "optional" | "hook" | "deque":
            return _is_same(tree[1], value, default)
        case "union":
            return _is_same_alternative(dict(tree[1:]), value, default)
        case "list" | "tuple" | "set" | "frozenset" | "fixed" | "dict" if isinstance(default, (list, dict)):
            # A dict is an object if its keys are `str`, and otherwise an array of keys and values.
            items, defaults = ([*chain(*each.items())] if isinstance(each, dict) else each for each in (value, default))
            return len(items) == len(defaults) and all(map(_is_same, cycle(tree[1:]), items, defaults))
    return False


def _is_same_record(record: Tree, value: dict[str, Any], default: dict[str, Any]) -> bool:
    for name in (record.keys() | (value.keys() - {UNSET})) - {FIELDS_SET}:
        tree, *recorded = record.get(name, [None])
        missing = recorded[0] if recorded else NO_VALUE
        if not _is_same(tree, value.get(name, missing), default.get(name, missing)):
            return False
    return True


def _is_same_alternative(trees: dict[str, Tree], value: Any, default: Any) -> bool:
    match value, default:
        case [str(tag), inner], [str(old_tag), old] if tag in paired(trees, [old_tag]):
            return _is_same(trees[tag], inner, old)
        case [str(tag), inner], _ if tag in trees:  # the default may be older than the union
            tree = trees[tag]
            is_other = isinstance(tree, dict) and isinstance(default, dict) and default.keys() - {*tree, FIELDS_SET}
            return not is_other and _is_same(tree, inner, default)
    return False


def differing_additions(own: Tree, recorded: Tree, old: Tree, path: str) -> Iterator[str]:
    """Yields the path of each field that the type `old` lacks, and whose own default is not the recorded one.

    `recorded` is `own` with the recorded defaults, and `old` is a part of `own`, as `common_tree` returns it.
    """
    seen: set[int] = set()

    def search(own: Tree, recorded: Tree, old: Tree, path: str) -> Iterator[str]:
        head = head_of(own)
        if isinstance(own, dict) and id(old) not in seen:
            seen.add(id(old))
            for name, (tree, *default) in own.items():
                if name in old:
                    yield from search(tree, recorded[name][0], old[name][0], f"{path}.{name}")
                elif default and not is_default(recorded, name, default[0]):
                    yield f"{path}.{name}"
        elif head == "optional":
            yield from search(own[1], recorded[1], old[1] if head_of(old) == head else old, path)
        elif head == "union":
            for tag, part in old[1:]:
                yield from search(dict(own[1:])[tag], dict(recorded[1:])[tag], part, path)
        elif head not in ("", "enum", "literal"):
            for at in range(1, len(own)):
                yield from search(own[at], recorded[at], old[at], path)

    return search(own, recorded, old, path)
