"""Searches a command for the usual causes of nondeterminism, and collects the values of its constants.

A wrong finding stops a sound program. So this follows far fewer names than `reach` does: only those that are sure.
"""

import ast
import inspect
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import date, datetime, timedelta
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, get_args, get_origin

from raftfast.typed.values.annotations import class_hints, own_annotations
from raftfast.typed.values.local_values import is_chance, is_local, is_local_call

from .counters import asides_in, assignments_in, is_counter_at, record_assignments_in
from .files import Files, is_function
from .namespaces import SELF, Namespace, in_order, is_constant
from .recipes import lost_values_in
from .reports import reports_in, timings_in, unread_in
from .set_order import SetOrder
from .syntax import Function, changed_in, last_name_of, path_of, root_of, walk

_BUILTIN_METHODS = frozenset(name for kind in (dict, list, set, deque, str, bytes, date) for name in dir(kind))

_BUILTIN_ATTRIBUTES = frozenset({*dir(datetime), *dir(timedelta), *dir(int), "name", "value"})

_INDIRECT = frozenset({"super", "locals", "vars", "globals", "eval", "exec", "seed"})
"""Calls that reach the state or later values, although they name no variable."""


class Findings(NamedTuple):
    local_use: str
    """The first expression whose value differs between members, with its file and line. Empty if there is none."""
    constants: dict[str, list[str]]
    """The `repr` of each constant in capitals, once for each function that names it."""


class _Call(NamedTuple):
    function: FunctionType
    is_of_state: bool
    is_vouched_for: bool = False


class _Summary:
    """What one function has itself, without the functions that it calls."""

    def __init__(self) -> None:
        self.uses: list[str] = []
        self.counters: dict[str, str] = {}
        """The uses of globals and of unstored attributes that it counts up, by their names."""
        self.resets: set[str] = set()
        """Those that it sets otherwise. They are no counters, but scratch space."""
        self.constants: dict[str, str] = {}
        self.calls: list[_Call] = []
        self.defaults: set[ast.expr] = set()
        """The defaults of records that count as its own code."""


class Search:
    """Searches the commands of one `State` class. `hints` has the types of its fields.

    `is_reset` tells by its name whether a restore begins an attribute of their records again.
    """

    def __init__(
        self, files: Files, hints: Mapping[str, Any], command_class: type, is_reset: Callable[[str], bool]
    ) -> None:
        self._files = files
        self._is_reset = is_reset
        self._hints = hints
        self._command_class = command_class
        self._summaries: dict[tuple[FunctionType, bool, bool], _Summary] = {}
        self._harmless: dict[FunctionType, bool] = {}
        self._records: dict[type, None] = {}
        """The user's classes in the fields."""
        self._members: dict[str, list[Any]] = defaultdict(list)
        """What those classes have under each name. A field is None."""
        self._add_records(hints.values())

    def _add_records(self, hints: Iterable[Any]) -> None:
        for hint in hints:
            with self._files.attempt("the methods of a record"):
                self._add_records(get_args(hint))
                kind = get_origin(hint) or hint
                if isinstance(kind, type) and kind not in self._records and self._files.is_own(kind):
                    self._records[kind] = None
                    for name, member in _members_of(kind).items():
                        self._members[name].append(member)
                    self._add_records(class_hints(kind).values())

    def findings_in(self, method: Any) -> Findings:
        """Never raises."""
        with self._files.attempt("a whole command"):
            if is_function(function := inspect.unwrap(method)):
                use, constants = self._findings(function, skips_timings=False)
                return Findings(use and self._findings(function, skips_timings=True).local_use, constants)
        return Findings("", {})

    def _findings(self, command: FunctionType, *, skips_timings: bool) -> Findings:
        calls = [_Call(command, is_of_state=True)]
        seen = set(calls)
        reached: dict[_Summary, bool] = {}
        for function, is_of_state, is_vouched_for in calls:
            summary = self._summary(function, is_of_state, skips_timings)
            reached[summary] = reached.get(summary, True) and is_vouched_for
            for each in summary.calls:
                if (call := each._replace(is_vouched_for=True) if is_vouched_for else each) not in seen:
                    seen.add(call)
                    calls.append(call)
        resets = {name for each in reached for name in each.resets}
        uses, constants = [], defaultdict(list)
        for summary, is_vouched_for in reached.items():
            if not is_vouched_for:
                uses += [*summary.uses, *(use for name, use in summary.counters.items() if name not in resets)]
            for name, text in summary.constants.items():
                constants[name].append(text)
        return Findings(uses[0] if uses else "", dict(constants))

    # ------------------------------------------------------------------ functions

    def _namespace(self, names: dict[str, Any]) -> Namespace:
        return Namespace(self._files, self._hints, self._command_class, names)

    def _summary(self, function: FunctionType, is_of_state: bool, skips_timings: bool) -> _Summary:
        key = function, is_of_state, skips_timings
        if key not in self._summaries:
            summary = self._summaries[key] = _Summary()
            with self._files.attempt(f"`{function.__qualname__}`"):
                if source := self._files.function_of(function):
                    self._read(summary, source, *key)
        return self._summaries[key]

    def _read(
        self, summary: _Summary, source: Function, function: FunctionType, is_of_state: bool, skips_timings: bool
    ) -> None:
        names = self._namespace(function.__globals__)
        names.add_closure(function)
        # An argument that is assigned may have another type.
        hints = {each.arg: names.hint_in(each.annotation) for each in source.arguments} | dict.fromkeys(source.assigned)
        names.add_variables(source, is_of_state=is_of_state)
        skipped = reports_in(source, lambda call: self._changes_a_field(call, names))
        if skips_timings:
            labels = [name for name, hint in hints.items() if hint is str]
            with self._files.attempt(f"the timers of `{function.__qualname__}`"):  # then they count as clocks
                skipped |= timings_in(source, skipped, labels, lambda nodes: self._is_harmless(nodes, names))
        nodes = source.without(skipped)
        self._search(summary, nodes, names, source.variables)

        def hint_of(node: ast.AST) -> Any:
            if isinstance(node, ast.Attribute) and names.value_of(node.value) is SELF:
                return self._hints.get(node.attr)
            return hints.get(node.id) if isinstance(node, ast.Name) else None

        summary.uses += map(names.place_of, SetOrder(hint_of).uses_in(nodes))
        if is_of_state and (place := self._files.place_of(function)):
            lost = lost_values_in(
                source, place[0], lambda node: isinstance(node, ast.Attribute) and bool(hint_of(node))
            )
            summary.uses += (f"{names.place_of(each)}, a value of a class that depends on a variable" for each in lost)
        for target, statement, counts in assignments_in(source, names):
            if not counts:
                summary.resets.add(last_name_of(target))
                continue
            ignored = asides_in(nodes, source.variables) | unread_in(nodes) | set(walk([statement]))
            loads = (each for each in nodes if isinstance(getattr(each, "ctx", None), ast.Load))
            if any(path_of(each) == path_of(target) and each not in ignored for each in loads):
                summary.counters[last_name_of(target)] = names.place_of(target)
        for target, counts in record_assignments_in(source, self._is_reset):
            if counts:
                summary.counters[last_name_of(target)] = f"{names.place_of(target)}, a counter that is no field"
            else:
                summary.resets.add(last_name_of(target))

    def _search(self, summary: _Summary, nodes: list[Any], names: Namespace, variables: Collection[str] = ()) -> None:
        calls = [each for each in nodes if type(each) is ast.Call]
        is_seeded = any(each.args and last_name_of(each.func) == "seed" for each in calls)
        uses = []
        for node in nodes:
            try:
                if type(node) is ast.Call:
                    if self._search_call(summary, node, names):
                        uses.append(node)
                elif type(node) in (ast.Name, ast.Attribute):
                    value = names.value_of(node)
                    if is_counter_at(node, value, names):
                        if node not in asides_in(nodes, variables):
                            uses.append(node)
                    elif value is None:
                        if type(node) is ast.Attribute and node.attr in self._members and root_of(node) in variables:
                            self._search_property(summary, node, names)
                    elif is_local(value) or (is_chance(value) and not is_seeded):
                        uses.append(node)
                    else:
                        self._search_value(summary, node, value)
            except Exception as error:  # as in `Files.attempt`
                self._files.warn(f"`{ast.unparse(node)}`", error)
        unread = unread_in(nodes) if uses else ()
        summary.uses += [names.place_of(each) for each in uses if each not in unread]

    def _search_value(self, summary: _Summary, node: ast.Name | ast.Attribute, value: object) -> None:
        name = last_name_of(node)
        if name.isupper() and is_constant(value):
            summary.constants[name] = repr(in_order(value))
        elif not (value is SELF or isinstance(value, type | ModuleType)):
            self._follow(summary, value, isinstance(node, ast.Attribute) and hasattr(self._files.state, name))

    def _search_call(self, summary: _Summary, call: ast.Call, names: Namespace) -> bool:
        """Returns whether the call itself asks the clock or chance."""
        called = names.value_of(call.func)
        has_stars = any(isinstance(each, ast.Starred) for each in call.args)
        if not has_stars and is_local_call(called, len(call.args) + len(call.keywords)):
            return True
        if isinstance(called, type):
            self._search_record(summary, called, call)
        elif called is None and isinstance(call.func, ast.Attribute) and call.func.attr not in _BUILTIN_METHODS:
            # The class of the object is unknown, so only a name that a single record has is sure.
            methods = set(filter(is_function, self._members.get(call.func.attr, ())))
            if len(methods) == 1:
                self._follow(summary, methods.pop())
        return False

    def _search_property(self, summary: _Summary, node: ast.Attribute, names: Namespace) -> None:
        """The class of the object is unknown, so no other class in sight may have an attribute of that name."""
        found = self._members[node.attr]
        if type(found[0]) is property and isinstance(node.ctx, ast.Load) and names.value_of(node.value) is not SELF:
            values = [*names.names.values()]
            modules = [each for each in values if type(each) is ModuleType and self._files.module(each.__name__)]
            values += [value for each in modules for value in vars(each).values()]
            kinds = [each for each in values if issubclass(type(each), type) and each is not self._files.state]
            others = [*found, *(self._attribute_of(each, node.attr, found[0]) for each in kinds)]
            if all(each is found[0] for each in others) and node.attr not in _BUILTIN_ATTRIBUTES:
                self._follow(summary, found[0])

    def _attribute_of(self, kind: type, name: str, missing: object) -> Any:
        """Also finds an attribute that only the constructor sets."""
        start = getattr(inspect.getattr_static(kind, "__init__", None), "__code__", None)
        is_set = kind not in self._records and name in getattr(start, "co_names", ())
        return None if is_set else _members_of(kind).get(name, missing)

    def _follow(self, summary: _Summary, value: Any, is_of_state: bool = False, is_vouched_for: bool = False) -> None:
        if function := self._function_in(value):
            is_vouched_for |= getattr(value, "is_vouched_for", False)
            summary.calls.append(_Call(function, is_of_state, is_vouched_for))

    def _function_in(self, value: Any) -> FunctionType | None:
        """Returns the function of a method, a property or another command, if it is the user's."""
        function = inspect.unwrap(getattr(value, "fget", None) or getattr(value, "__func__", value))
        return function if isinstance(function, FunctionType) and self._files.is_own(function) else None

    # ------------------------------------------------------------------ logs and metrics

    def _changes_a_field(self, call: ast.Call, names: Namespace) -> bool:
        """Returns whether a call passes a field to an own function that changes it, whatever its name."""
        function = self._function_in(names.value_of(call.func))
        if not (function and (source := self._files.function_of(function))):
            return False
        arguments = [each.arg for each in source.arguments][inspect.ismethod(names.value_of(call.func)) :]
        given = dict(zip(arguments, call.args, strict=False)) | {each.arg or "": each.value for each in call.keywords}
        changed = changed_in(source.without(reports_in(source))).difference(source.assigned) & given.keys()
        return any(root_of(given[each]) == "self" for each in changed)

    def _is_harmless(self, nodes: Iterable[ast.AST], names: Namespace) -> bool:
        """Returns whether some code and the own code that it names raise nothing, and leave nothing for a command."""
        for node in nodes:
            if isinstance(node, ast.Raise | ast.Assert | ast.Global | ast.Nonlocal) or last_name_of(node) in _INDIRECT:
                return False
            value = names.object_of(node)
            kind = value if issubclass(type(value), type) else type(value)
            is_stored = isinstance(node, ast.Attribute) and type(node.ctx) is ast.Store and names.value_of(node.value)
            if is_stored or issubclass(type(value), dict | list | set | deque):
                return False
            is_record = self._files.is_own(kind) and not issubclass(kind, Enum)
            for each in _members_of(kind).values() if is_record else [names.value_of(node)]:
                is_code = issubclass(type(each), property | classmethod) or callable(each)
                if is_code and (function := self._function_in(each)) and not self._is_harmless_function(function):
                    return False
        return True

    def _is_harmless_function(self, function: FunctionType) -> bool:
        if function not in self._harmless:
            self._harmless[function] = True  # for its own recursion, and for a generated method
            if source := self._files.function_of(function):
                names = self._namespace(function.__globals__)
                names.add_closure(function)
                names.add_variables(source, is_of_state=False)
                self._harmless[function] = self._is_harmless(source.without(reports_in(source)), names)
        return self._harmless[function]

    # ------------------------------------------------------------------ records

    def _search_record(self, summary: _Summary, kind: type, call: ast.Call) -> None:
        """Searches the defaults of a class whose value a call does not give, and its constructor."""
        bases = [each for each in reversed(kind.__mro__) if self._files.is_own(each)]
        fields: dict[str, tuple[ast.expr | None, type]] = {}
        for base in bases:
            found = self._files.class_of(base)
            for each in found[1].body if found else ():
                if isinstance(each, ast.AnnAssign):
                    fields[root_of(each.target)] = each.value, base
        for name, (default, base) in fields.items():
            if not (isinstance(default, ast.Constant | None) or default in summary.defaults):
                if _gives(call, kind, name, default):
                    continue
                summary.defaults.add(default)
                self._search(summary, walk([default]), self._namespace(vars(sys.modules.get(base.__module__, sys))))
        if bases and not issubclass(kind, BaseException):
            # With arguments, a fallback such as `self.id = id or uuid4()` may never be reached.
            for name in ("__init__", "__post_init__"):
                method = inspect.getattr_static(kind, name, None)
                self._follow(summary, method, is_vouched_for=bool(call.args or call.keywords))


def _members_of(kind: type) -> dict[str, Any]:
    """Returns the attributes of a class and of its bases. A field without a value is None."""
    members: dict[str, Any] = {}
    for base in reversed(kind.__mro__[:-1]):
        members |= dict.fromkeys(own_annotations(base)) | dict(vars(base))
    return members


def _gives(call: ast.Call, kind: type, name: str, default: ast.expr) -> bool:
    """Returns whether a call of a class may give the value of its field `name`, also under an alias."""
    aliases = (each.value for each in ast.walk(default) if isinstance(each, ast.Constant))
    given = [each.arg for each in call.keywords]
    if call.args:
        try:
            given += list(inspect.signature(kind).parameters)[: len(call.args)]
        except ValueError:  # the constructor is not written in Python
            return True
    has_stars = any(isinstance(each, ast.Starred) for each in call.args)
    return has_stars or not {name, name.lstrip("_"), None, *aliases}.isdisjoint(given)
