"""Finds the method or the property that an attribute of an object stands for."""

import ast
import inspect
from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import dropwhile
from types import FunctionType, ModuleType
from typing import Any, get_args, get_origin, is_protocol

from raftfast.typed.values.annotations import class_hints, own_annotations, signature_of

from .files import Files, is_function
from .inference import Hints, kind_of
from .namespaces import SELF, Namespace

type Member = tuple[type, Any]
"""A class, and one of its attributes."""

_ABSENT = object()

_BUILTIN_ATTRIBUTES = frozenset({*dir(datetime), *dir(timedelta), *dir(int), "name", "value"})


class Members:
    """An object of an unknown type may be any record in the fields, which have these hints."""

    def __init__(self, files: Files, hints: Iterable[Any]) -> None:
        self._files = files
        self._records: dict[type, None] = {}
        """The user's classes in the fields."""
        self._members: dict[str, list[Any]] = defaultdict(list)
        """What those classes have under each name. A field is None."""
        self._add_records(hints)

    def _add_records(self, hints: Iterable[Any]) -> None:
        for hint in hints:
            with self._files.attempt("the methods of a record"):
                self._add_records(get_args(hint))
                kind = get_origin(hint) or hint
                if isinstance(kind, type) and kind not in self._records and self._files.is_own(kind):
                    self._records[kind] = None
                    for name, member in members_of(kind).items():
                        self._members[name].append(member)
                    self._add_records(class_hints(kind).values())

    def named(self, name: str, hints: Hints, call: ast.Call | None) -> tuple[list[Member], bool]:
        """Returns what an object with these hints may have under a name, and whether the hints tell that.

        If they don't, a `call` may be that of each record whose method takes its arguments.
        """
        kinds = [kind_of(each) for each in hints]
        kinds += [each for each in self._records if any(it in kinds and self._files.is_own(it) for it in each.__mro__)]
        members = [(kind, inspect.getattr_static(kind, name, _ABSENT)) for kind in kinds if kind is not object]
        is_sure = not any(kind is Any or is_protocol(kind) or member is _ABSENT for kind, member in members)
        if call and not is_sure and name in self._members:
            named = ((kind, inspect.getattr_static(kind, name, None)) for kind in self._records)
            members += [each for each in named if is_function(each[1]) and _takes(each[1], call)]
        return members, is_sure

    def property_at(self, node: ast.Attribute, names: Namespace) -> property | None:
        """The class of the object is unknown, so no other class in sight may have an attribute of that name."""
        found = self._members.get(node.attr, [None])
        if type(found[0]) is not property or names.value_of(node.value) is SELF or node.attr in _BUILTIN_ATTRIBUTES:
            return None
        values = [*names.names.values()]
        modules = [each for each in values if type(each) is ModuleType and self._files.module(each.__name__)]
        values += [value for each in modules for value in vars(each).values()]
        kinds = [each for each in values if issubclass(type(each), type) and each is not self._files.state]
        others = [*found, *(self._attribute_of(each, node.attr, found[0]) for each in kinds)]
        return found[0] if all(each is found[0] for each in others) else None

    def _attribute_of(self, kind: type, name: str, missing: object) -> Any:
        """Also finds an attribute that only the constructor sets."""
        start = getattr(inspect.getattr_static(kind, "__init__", None), "__code__", None)
        is_set = kind not in self._records and name in getattr(start, "co_names", ())
        return None if is_set else members_of(kind).get(name, missing)


def inherited(kind: type, base: object, name: str) -> list[Member]:
    """Returns what `super().name` gives in a method of `base`, if anything."""
    later = list(dropwhile(lambda each: each is not base, kind.__mro__))[1:]
    return [(kind, vars(each)[name]) for each in later if name in vars(each)][:1]


def members_of(kind: type) -> dict[str, Any]:
    """Returns the attributes of a class and of its bases. A field without a value is None."""
    members: dict[str, Any] = {}
    for base in reversed(kind.__mro__[:-1]):
        members |= dict.fromkeys(own_annotations(base)) | dict(vars(base))
    return members


def _takes(method: FunctionType, call: ast.Call) -> bool:
    """Returns whether the arguments of a call may fit a method."""
    keywords = dict.fromkeys(each.arg or "" for each in call.keywords)
    try:
        signature_of(method).bind(None, *call.args, **keywords)
    except TypeError:
        return "" in keywords or any(isinstance(each, ast.Starred) for each in call.args)
    return True
