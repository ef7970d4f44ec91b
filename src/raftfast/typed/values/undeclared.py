"""Tells from the source of a class which of its attributes that are no fields hold data, and which it computes.

Each answer errs on the side of the program: an attribute holds data only if the source leaves no doubt.
"""

import ast
import io
import random
import threading
from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSequence, MutableSet
from functools import lru_cache
from inspect import getattr_static, ismemberdescriptor
from typing import Any

from .annotations import class_variables
from .attribute_writes import Method, Way, Write, methods_of, name_of
from .cache_rules import is_cache_name
from .local_values import VARYING_NAMES
from .own_code import is_library

_CONSTRUCTORS = {"__init__", "__post_init__", "__attrs_pre_init__", "__attrs_post_init__", "model_post_init"}
_VALIDATORS = {"model_validator", "validator", "default"}
"""The decorators of pydantic and attrs for methods that run in a constructor."""

_PLUMBING = {"__setstate__", "__setattr__", "__getattr__", "__delattr__", "__enter__", "__exit__", "__next__"}
"""What these methods write is a copy of a field, or is needed only for a moment."""

_REMOVALS = {"pop", "popleft", "popitem", "remove", "discard", "move_to_end"}
_CHANGES = {
    *_REMOVALS,
    *("append", "appendleft", "extend", "extendleft", "insert", "add", "update", "subtract", "rotate"),
    *("heappush", "heappop", "heappushpop", "heapreplace", "insort", "insort_left"),
}
_CONTAINERS = (MutableSequence, MutableMapping, MutableSet)


class ClassCode:
    """What the methods of a class do to the attributes that are not among its `fields`."""

    def __init__(self, kind: Any, fields: frozenset[str]) -> None:
        self._kind = kind
        self._fields = fields
        self._methods, self._unread = methods_of(kind)
        first = [each for each in self._methods if each.name in _CONSTRUCTORS or each.decorators & _VALIDATORS]
        self._constructors = self._with_callees(first)
        self._declared = class_variables(kind)
        self._stored = fields.union(*(each.reads for each in self._methods if each.name in fields))
        """The fields, and the attributes in which those that are properties keep their values."""
        self._writes: dict[str, list[tuple[Method, Write]]] = {}
        for method in self._methods:
            for write in method.writes:
                self._writes.setdefault(write.name, []).append((method, write))
        self.given = frozenset(self._unread).union(*(each.given for each in self._constructors))
        """The attributes that a constructor may give to other objects, such as the link to their parent."""
        self.links = frozenset[str]().union(*(each.links for each in self._constructors))
        """The methods and properties through which it gives them that link."""

    def _with_callees(self, methods: list[Method]) -> list[Method]:
        return self._closure(methods, lambda known, other: other.name in known.reads)

    def _closure(self, methods: list[Method], leads_to: Callable[[Method, Method], bool]) -> list[Method]:
        found = list(methods)
        for known in found:
            found += [each for each in self._methods if each not in found and leads_to(known, each)]
        return found

    def is_marked(self, name: str) -> bool:
        """Returns whether the class says that an attribute is no data."""
        return name in self._declared or is_cache_name(name)

    def _is_descriptor(self, name: str) -> bool:
        """Returns whether an attribute is a property or another descriptor. A slot does not count."""
        part = getattr_static(self._kind, name, None)
        return hasattr(type(part), "__get__") and not ismemberdescriptor(part)

    # ------------------------------------------------------------------ computed attributes

    def is_computed(self, name: str) -> bool:
        """Returns whether a record that lacks an attribute may get it again from its fields, or needs none."""
        is_memo = any(_is_memo(*each) for each in self._writes.get(name, ()))
        return is_memo or self.is_marked(name) or name in self._unread or bool(self._sources(name))

    def is_renewed(self, name: str) -> bool:
        """Returns whether an attribute `is_computed`, or a method creates it when it is needed, such as a lock."""
        return self.is_computed(name) or any(self._is_lazy(*each) for each in self._writes.get(name, ()))

    def is_filled_by_reads(self, name: str) -> bool:
        """Returns whether a method computes an attribute from the others when it needs it, as a cache."""
        return any(
            _is_memo(method, write) or (self._is_lazy(method, write) and write.value.joined(write.key).attributes)
            for method, write in self._writes.get(name, ())
            if method not in self._constructors
        )

    def has_first_value(self, name: str) -> bool:
        """Returns whether the source shows where a constructor sets an attribute."""
        return any(method in self._constructors for method, _ in self._writes.get(name, ()))

    def begins_with_literal(self, name: str) -> bool:
        """Returns whether the constructors set an attribute only once, to a constant, `[]` or `{}`."""
        match [write for method, write in self._writes.get(name, ()) if method in self._constructors]:
            case [Write(way=Way.ASSIGN, expression=ast.Constant() | ast.List(elts=[]) | ast.Dict(keys=[]))]:
                return True
        return False

    def is_only_begun(self, name: str) -> bool:
        """Returns whether the class gives an attribute a first value that needs no field, and never writes it again."""
        is_begun = self.has_first_value(name) or type(getattr_static(self._kind, name, None)) in (int, float)
        writers = {method.name for method, _ in self._writes.get(name, ())}
        return is_begun and writers <= _CONSTRUCTORS and not (name in self._stored or self.is_computed(name))

    def is_unmanaged(self, name: str) -> bool:
        """Returns whether the class neither stores, marks nor computes an attribute. It may give it a first value."""
        if self._is_descriptor(name):
            return False
        has_hook = any(each.name == "__setattr__" for each in self._methods)  # it may keep the value in a field
        is_written = any(method not in self._constructors for method, _ in self._writes.get(name, ()))
        return not (has_hook or is_written or name in self._stored or self.is_computed(name))

    def _sources(self, name: str) -> set[str]:
        """Returns the attributes and arguments from which a constructor computes an attribute, or a lazy method."""
        found: set[str] = set()
        for method, write in self._writes.get(name, ()):
            origin = write.value.joined(write.key)
            if method in self._constructors:
                found.update(*origin, *write.condition)
            elif self._is_lazy(method, write):
                found |= origin.attributes | write.condition.attributes
        return found - {name}

    def _is_lazy(self, method: Method, write: Write) -> bool:
        """Returns whether a write fills an attribute from the others, in a method that needs it."""
        origin = write.value.joined(write.key)
        if origin.arguments or write.name not in method.reads:
            return False
        if write.is_fresh or (write.way is Way.ASSIGN and write.name not in origin.attributes):
            return write.is_fresh or not method.is_fixed(write.expression)
        # It fills a container, as after `if not self._index:`.
        is_guarded = bool(write.condition.attributes - self._fields)
        return is_guarded and write.name not in origin.attributes and bool(origin.attributes)

    # ------------------------------------------------------------------ attributes with data

    def made(self, name: str) -> type | None:
        """Returns the class of the object that each record gets for itself in an attribute, if that is known."""
        for method, write in self._writes.get(name, ()):
            if write.way is Way.ASSIGN and (made := method.made_by(write.expression)):
                is_unseeded = issubclass(made, random.Random) and not getattr(write.expression, "args", None)
                return None if is_unseeded else made
        declared = getattr(self._kind, "__dataclass_fields__", {}) | getattr(self._kind, "__private_attributes__", {})
        factory = getattr(declared.get(name), "default_factory", None)
        return factory if isinstance(factory, type) and not issubclass(factory, random.Random) else None

    def varies(self, name: str) -> bool:
        """Returns whether a constructor sets an attribute to the time or to a random id."""
        values = (write.expression for method, write in self._writes.get(name, ()) if method in self._constructors)
        return any(isinstance(each, ast.Call) and name_of(each.func) in VARYING_NAMES for each in values)

    def changes(self, outer: tuple[type, ...] = ()) -> Iterator[tuple[Method, Write]]:
        """Yields the writes that put data into an attribute that is no field.

        These change it from its old value or from an argument, call a method of its object that does so, or assign a
        flag or a status. `outer` has the classes whose helper object this class is.
        """
        for name, writes in self._writes.items():
            if name in self._stored or name.endswith("__") or self._is_descriptor(name) or self.is_marked(name):
                continue
            for method, write in writes:
                # The setter of a field keeps its value in another attribute.
                is_spared = method in self._constructors or method.name in _PLUMBING or method.name in self._fields
                if not (is_spared or name in method.undone) and self._adds_data(method, write, outer):
                    yield method, write

    def _adds_data(self, method: Method, write: Write, outer: tuple[type, ...]) -> bool:
        made: Any = self.made(write.name)
        if write.way is Way.CALL and made is not None and _advances(made, write.called):
            return not (write.is_fresh or write.is_deep)
        if self._is_lazy(method, write) or self._is_kept_up(method, write):
            return False
        if write.way is Way.ASSIGN and method.is_fixed(write.expression):
            last = [each for each in method.writes if each.name == write.name][-1]
            is_undone = self._resets(write) or (
                self._resets(last) and last.is_fresh and last.condition == write.condition
            )
            is_undone |= method.name == "__iter__"  # it begins a loop, as `__next__` continues one
            return not (is_undone or self.is_computed(write.name) or self._belongs_to_cache(write.name))
        if write.way is Way.ASSIGN:
            return bool(write.value.arguments) or write.name in write.value.attributes
        if made is None or issubclass(made, threading.local):  # its object may be a field's, or belong to the process
            return False
        if write.way is Way.STORE:
            return not _is_memo(method, write)
        if write.called in _REMOVALS and any(_is_memo(*each) for each in self._writes[write.name]):
            return False
        if write.called in _CHANGES and (write.is_deep or issubclass(made, _CONTAINERS)):
            return True
        is_helper = not (write.is_deep or made in outer or is_library(made.__module__, self._kind))
        return is_helper and write.called in code_of(made, frozenset())._changing_methods((*outer, made))

    def _belongs_to_cache(self, name: str) -> bool:
        """Returns whether an attribute is a lazy cache, or a flag that says whether one is filled."""
        lazy = (write for method in self._methods for write in method.writes if self._is_lazy(method, write))
        if any(name in (each.name, *each.condition.attributes) for each in lazy):
            return True
        guarded = [method for method, write in self._writes[name] if name in write.condition.attributes]
        writes = [write for method in self._with_callees(guarded) for write in method.writes if write.name != name]
        fills = any(each.value.joined(each.key).attributes - {each.name} for each in writes)
        return fills and not any(each.name in self._stored or each.value.arguments for each in writes)

    def _resets(self, write: Write) -> bool:
        """Returns whether a write assigns the value that a restore would give."""
        first = [each.expression for method, each in self._writes[write.name] if method in self._constructors]
        texts = {ast.unparse(each) for each in first if each} or {repr(getattr_static(self._kind, write.name, None))}
        return write.expression is not None and texts == {ast.unparse(write.expression)}

    def _changing_methods(self, outer: tuple[type, ...]) -> set[str]:
        return {each.name for each in self._with_callers(method for method, _ in self.changes(outer))}

    def _with_callers(self, methods: Iterable[Method]) -> list[Method]:
        return self._closure(list(methods), lambda known, other: known.name in other.reads)

    def _is_kept_up(self, method: Method, write: Write) -> bool:
        """Returns whether a write keeps a computed attribute in step with the fields, as in an index or a total."""
        sources = self._sources(write.name)
        if not sources:
            return False
        fields = sources if sources <= self._fields else self._fields
        near = self._with_callees([each for each in self._with_callers([method]) if each not in self._constructors])
        if write.is_deep or any(each.given for each in near):  # such an object may be a part of a field
            return True
        return any(fields & {*other.passed, *(each.name for each in other.writes)} for other in near)


def _is_memo(method: Method, write: Write) -> bool:
    """Returns whether a method stores under its arguments a result that it has computed from them."""
    value = write.expression
    if write.way is not Way.STORE or write.is_deep or value is None or isinstance(value, ast.Constant):
        return False
    is_computed = write.name not in write.value.attributes and getattr(value, "id", None) not in method.arguments
    has_key = bool(write.key.arguments or write.value.attributes) and write.value.arguments <= write.key.arguments
    return method.has_result and is_computed and has_key


def _advances(made: type, called: str) -> bool:
    """Returns whether a call changes an object of the standard library that has a position."""
    if issubclass(made, random.Random):
        return called not in ("getstate", "seed")
    if issubclass(made, io.StringIO | io.BytesIO):
        return called in ("write", "writelines")
    return called == "next" and issubclass(made, Iterator)


@lru_cache(maxsize=1024)
def code_of(kind: type, fields: frozenset[str]) -> ClassCode:
    """Reads a class once."""
    return ClassCode(kind, fields)
