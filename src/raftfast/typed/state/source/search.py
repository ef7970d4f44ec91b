"""Searches a command for the usual causes of nondeterminism, and collects the values of its constants.

A wrong finding stops a sound program. So this follows far fewer names than `reach` does: only those that are sure.
"""

import ast
import inspect
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from enum import Enum
from functools import partial
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from raftfast.typed.values.annotations import signature_of
from raftfast.typed.values.local_values import is_chance, is_local, is_local_call

from .constructors import cached_hashes_in, constructors_of, field_names_of
from .counters import asides_in, assignments_in, is_counter_at, record_assignments_in
from .fallbacks import Fallbacks, Given, given_by, missing_in
from .files import Files, is_function
from .inference import Inference, hint_in, kind_of
from .members import Member, Members, inherited, members_of
from .namespaces import SELF, Namespace, in_order, is_constant
from .recipes import lost_values_in
from .reports import notes_in, notices_in, reports_in, timed_blocks_in, timings_in, unread_in
from .set_order import TAKERS, Effects, SetOrder
from .syntax import Function, changed_in, last_name_of, path_of, root_of, walk

_METHODS = (FunctionType, property, classmethod, staticmethod)

_ITEM_METHODS = {ast.Load: "__getitem__", ast.Store: "__setitem__", ast.Del: "__delitem__"}

_REBUILDERS = frozenset({"replace", "evolve", "model_validate", "model_validate_json"})
"""The functions of libraries that run the constructors of a record, and may give each value."""

_INDIRECT = frozenset({"super", "locals", "vars", "globals", "eval", "exec", "seed"})
"""Calls that reach the state or later values, although they name no variable."""


class Assignment(NamedTuple):
    """A place where a method of the state sets an attribute of another object."""

    kinds: list[type]
    """The classes that the object may have. `Any` stands for an unknown one."""
    name: str
    place: str


class Findings(NamedTuple):
    local_use: str
    """The first expression whose value differs between members, with its file and line. Empty if there is none."""
    constants: dict[str, list[str]]
    """The `repr` of each constant in capitals, once for each function that names it."""
    assignments: list[Assignment]


class _Call(NamedTuple):
    function: FunctionType
    owner: type | None
    """The class of the first argument of a method, or that argument itself in a class method."""
    given: Given = frozenset()
    is_of_global: bool = False
    """Whether it is a method of a global object, whose attributes are not part of the state."""
    is_vouched_for: bool = False


class _Code(NamedTuple):
    """The nodes of a function or of a default that count, and what is known about them."""

    nodes: list[Any]
    names: Namespace
    types: Inference
    call: _Call | None = None
    variables: Collection[str] = ()
    asides: Container[object] = ()
    """The calls whose constructors and methods don't count."""
    missing: Collection[str] | None = None
    """The arguments that may be None. It is None itself while fallbacks count as reached."""

    def given_by(self, call: ast.Call | None, parameters: list[inspect.Parameter]) -> Given:
        if call is None or (missing := self.missing) is None:
            return frozenset()
        return given_by(call, parameters, lambda value: _is_missing(value, missing))


def _is_missing(value: ast.expr, missing: Collection[str]) -> bool:
    return not value.value if type(value) is ast.Constant else type(value) is ast.Name and value.id in missing


class _Summary:
    """What one function has itself, without the functions that it calls."""

    def __init__(self) -> None:
        self.uses: list[str] = []
        self.counters: dict[str, str] = {}
        """The uses of globals and of unstored attributes that it counts up, by their names."""
        self.resets: set[str] = set()
        """Those that it sets otherwise. They are no counters, but scratch space."""
        self.constants: dict[str, str] = {}
        self.assignments: list[Assignment] = []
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
        self._summaries: dict[tuple[_Call, bool], _Summary] = {}
        self._harmless: dict[FunctionType, bool] = {}
        self._members = Members(files, hints.values())

    def findings_in(self, method: Any) -> Findings:
        """Never raises."""
        with self._files.attempt("a whole command"):
            if is_function(function := inspect.unwrap(method)):
                found = self._findings(function, is_exact=False)
                return found._replace(local_use=found.local_use and self._findings(function, is_exact=True).local_use)
        return Findings("", {}, [])

    def _findings(self, command: FunctionType, *, is_exact: bool) -> Findings:
        """With `is_exact`, it skips timers and the fallbacks for given values. That is slower, and loses constants."""
        calls = [_Call(command, self._files.state)]
        seen = set(calls)
        reached: dict[_Summary, bool] = {}
        for caller in calls:
            summary, is_vouched_for = (
                self._summary(caller._replace(is_vouched_for=False), is_exact),
                caller.is_vouched_for,
            )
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
        return Findings(uses[0] if uses else "", dict(constants), [it for each in reached for it in each.assignments])

    # ------------------------------------------------------------------ functions

    def _namespace(self, names: dict[str, Any]) -> Namespace:
        return Namespace(self._files, self._hints, self._command_class, names)

    def _inference(self, names: Namespace, source: Function | None = None, owner: type | None = None) -> Inference:
        return Inference(self._files, self._hints, self._namespace, names, source, owner)

    def _summary(self, call: _Call, is_exact: bool) -> _Summary:
        if (key := (call, is_exact)) not in self._summaries:
            function, *_ = call
            summary = self._summaries[key] = _Summary()
            with self._files.attempt(f"`{function.__qualname__}`"):
                if source := self._files.function_of(function):
                    self._read(summary, source, call, is_exact)
        return self._summaries[key]

    def _read(self, summary: _Summary, source: Function, call: _Call, is_exact: bool) -> None:
        function, owner, given, is_of_global, _ = call
        is_of_state = owner is self._files.state
        names = self._namespace(function.__globals__)
        names.add_closure(function)
        labels = {each.arg for each in source.arguments if hint_in(each.annotation, names) is str} - {*source.assigned}
        types = self._inference(names, source, owner)
        names.add_variables(source, is_of_state=is_of_state)
        if owner and not is_of_state and source.arguments and "classmethod" in map(root_of, source.node.decorator_list):
            names.names[source.arguments[0].arg] = owner
        skipped = reports_in(source, lambda call: self._changes_a_field(call, names))
        unreached: set[ast.AST] = set()
        if is_exact:
            with self._files.attempt(f"the timers of `{function.__qualname__}`"):  # then they count as clocks
                skipped |= timings_in(source, skipped, labels, lambda nodes: self._is_harmless(nodes, names))
            unreached = Fallbacks(source, names, given).unreached()
            unreached |= timed_blocks_in(source.without(skipped), source.variables - labels)
            unreached |= notes_in(source.without(skipped)) if is_of_global else set()
            hasher = self._function_in(inspect.getattr_static(owner, "__hash__")) if owner else None
            if hasher and (reader := self._files.function_of(hasher)):
                unreached |= cached_hashes_in(source, reader)
        nodes = [each for each in source.without(skipped) if each not in unreached]
        missing = missing_in(source, given) if is_exact else None
        code = _Code(nodes, names, types, call, source.variables, notices_in(nodes, names.is_instance), missing)
        self._search(summary, code)
        with self._files.attempt(f"the sets of `{function.__qualname__}`"):
            order = SetOrder(nodes, types, Effects(partial(self._has_effect, code), partial(self._only_checks, code)))
            summary.uses += map(names.place_of, order.uses())
            summary.uses += (f"the order of {names.place_of(each)} in a loop that ends early" for each in order.loops())
        if is_of_state and (place := self._files.place_of(function)):

            def is_field(node: ast.AST) -> bool:
                return type(node) is ast.Attribute and names.value_of(node.value) is SELF and node.attr in self._hints

            lost = lost_values_in(source, place[0], is_field)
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

    def _search(self, summary: _Summary, code: _Code) -> None:
        nodes, names = code.nodes, code.names
        calls = {each.func: each for each in nodes if type(each) is ast.Call}
        is_seeded = any(each.args and last_name_of(each.func) == "seed" for each in calls.values())
        uses = []
        for node in nodes:
            try:
                if type(node) is ast.Subscript or (type(node) is ast.Attribute and type(node.ctx) is ast.Store):
                    self._search_hooks(summary, node, code)
                if type(node) is ast.Call:
                    if self._search_call(summary, node, code):
                        uses.append(node)
                elif type(node) is ast.keyword and node.arg in ("default_factory", "factory"):
                    self._search_call(summary, ast.Call(node.value, [], []), code)
                elif type(node) in (ast.Name, ast.Attribute):
                    value = names.value_of(node)
                    if is_counter_at(node, value, names):
                        if node not in asides_in(nodes, code.variables):
                            uses.append(node)
                    elif value is None:
                        if type(node) is ast.Attribute and type(node.ctx) is ast.Load:
                            self._search_member(summary, node, calls.get(node), code)
                    elif is_local(value) or (is_chance(value) and not is_seeded):
                        uses.append(node)
                    else:
                        self._search_value(summary, node, value, calls.get(node), code)
            except Exception as error:  # as in `Files.attempt`
                self._files.warn(f"`{ast.unparse(node)}`", error)
        unread = unread_in(nodes) if uses else ()
        summary.uses += [names.place_of(each) for each in uses if each not in unread]

    def _search_value(
        self, summary: _Summary, node: ast.Name | ast.Attribute, value: object, call: ast.Call | None, code: _Code
    ) -> None:
        name = last_name_of(node)
        if name.isupper() and is_constant(value):
            summary.constants[name] = repr(in_order(value))
        elif not (value is SELF or isinstance(value, type | ModuleType)):
            base = code.names.value_of(node.value) if isinstance(node, ast.Attribute) else None
            kind = self._files.state if base is SELF else base
            if isinstance(kind, type):
                member = found if type(found := inspect.getattr_static(kind, name, None)) in _METHODS else value
                self._follow(summary, member, kind, call, code, is_bound=base is SELF or type(member) is classmethod)
            else:
                self._follow(summary, value, None, call, code, is_bound=inspect.ismethod(value))

    def _search_call(self, summary: _Summary, call: ast.Call, code: _Code) -> bool:
        """Returns whether the call itself asks the clock or chance."""
        called = code.names.value_of(call.func.value if isinstance(call.func, ast.Subscript) else call.func)
        has_stars = any(isinstance(each, ast.Starred) for each in call.args)
        if not has_stars and is_local_call(called, len(call.args) + len(call.keywords)):
            return True
        if called is map and call.args:
            called, call = code.names.value_of(call.args[0]), ast.Call(call.args[0], call.args[1:])
        if isinstance(called, type):
            self._search_record(summary, called, call, code)
        elif call.args and (name := last_name_of(call.func)) in _REBUILDERS and not self._function_in(called):
            kinds = (
                code.types.of(call.args[0]) if name in ("replace", "evolve") else [getattr(called, "__self__", None)]
            )
            for kind in filter(code.types.is_own, kinds if inspect.isroutine(called) else ()):
                self._search_record(summary, kind_of(kind), ast.Call(call.func, [ast.Starred(call.args[0])]), code)
        return False

    def _search_member(self, summary: _Summary, node: ast.Attribute, call: ast.Call | None, code: _Code) -> None:
        """Searches a method or a property of an object."""
        methods, is_sure = self._methods_at(node, call, code)
        for kind, method in methods:
            self._follow(summary, method, kind, call, code, is_vouched_for=is_sure and call in code.asides)
        is_of_variable = not is_sure and root_of(node) in code.variables
        if is_of_variable and (found := self._members.property_at(node, code.names)):
            self._follow(summary, found, None, None, code)

    def _search_hooks(self, summary: _Summary, node: ast.Attribute | ast.Subscript, code: _Code) -> None:
        """Searches what an object runs for `row[key]` or `row.name = value`, and notes the latter."""
        hints = code.types.of(node.value)
        # A constructor may call any other function to derive an attribute, so only the state's methods count.
        if isinstance(node, ast.Attribute) and hints and code.call and code.call.owner is self._files.state:
            summary.assignments.append(Assignment(list(map(kind_of, hints)), node.attr, code.names.place_of(node)))
        for kind in map(kind_of, filter(code.types.is_own, hints)):
            if isinstance(node, ast.Subscript):
                hooks = [inspect.getattr_static(kind, _ITEM_METHODS[type(node.ctx)], None)]
            else:
                member = inspect.getattr_static(kind, node.attr, None)
                hooks = [inspect.getattr_static(kind, "__setattr__"), type(member) is property and member.fset]
            for hook in hooks:
                self._follow(summary, hook, kind, ast.Call(node, [ast.Starred(node)]), code)

    def _methods_at(self, node: ast.Attribute, call: ast.Call | None, code: _Code) -> tuple[list[Member], bool]:
        """Returns the own methods that an attribute may stand for, and whether the type of its object is known."""
        if path_of(getattr(node.value, "func", node)) == ("super",) and code.call and code.call.owner:
            members, is_sure = inherited(code.call.owner, code.names.names.get("__class__"), node.attr), True
        else:
            members, is_sure = self._members.named(node.attr, code.types.of(node.value), call)
        return [each for each in members if type(each[1]) in _METHODS and self._function_in(each[1])], is_sure

    def _has_effect(self, code: _Code, call: ast.Call) -> bool:
        """Returns whether a call is that of own code which changes a field, or the object whose method it is."""
        called = call.func
        if isinstance(called, ast.Attribute):
            for _, method in self._methods_at(called, call, code)[0]:
                function = self._function_in(method)
                source = self._files.function_of(function) if function else None
                if source and "self" in changed_in(source.without(reports_in(source))):
                    return True
        return code.names.value_of(getattr(called, "value", called)) is not SELF and self._changes_a_field(
            call, code.names
        )

    def _only_checks(self, code: _Code, call: ast.Call, seen: tuple[FunctionType, ...] = ()) -> bool:
        """Returns whether a call is sure to change nothing, as with `int(text)` or an own function that only raises."""
        called = code.names.value_of(call.func)
        if isinstance(called, type) and not self._files.is_own(called):
            return True
        functions = self._functions_at(call, code)
        for function, owner in (each for each in functions if each[0] not in seen):
            if not (source := self._files.function_of(function)) or source.globals:
                return False
            names = self._namespace(function.__globals__)
            names.add_closure(function)
            types = self._inference(names, source, owner)
            names.add_variables(source, is_of_state=owner is self._files.state)
            inner = _Code(source.without(reports_in(source)), names, types)
            statements = {each.value for each in inner.nodes if type(each) is ast.Expr}
            if changed_in(each for each in inner.nodes if type(each) is not ast.Expr):
                return False
            for each in (it for it in inner.nodes if type(it) is ast.Call):
                may_change = each in statements or last_name_of(each) in TAKERS or self._functions_at(each, inner)
                if may_change and not self._only_checks(inner, each, (*seen, function)):
                    return False
        return bool(functions)

    def _functions_at(self, call: ast.Call, code: _Code) -> list[tuple[FunctionType, type | None]]:
        """Returns the own functions that a call may run, each with its class."""
        methods = self._methods_at(call.func, call, code)[0] if type(call.func) is ast.Attribute else []
        found: Iterable[tuple[type | None, Any]] = methods or [(None, code.names.value_of(call.func))]
        return [(function, kind) for kind, each in found if (function := self._function_in(each))]

    def _follow(
        self,
        summary: _Summary,
        value: Any,
        owner: type | None,
        call: ast.Call | None,
        code: _Code,
        *,
        is_bound: bool = True,
        is_vouched_for: bool = False,
    ) -> None:
        if not (function := self._function_in(value)):
            return
        is_static = type(value) is staticmethod
        given = code.given_by(call, _parameters_of(function)[is_bound and not is_static :])
        is_of_global = call is not None and code.names.is_instance(getattr(call.func, "value", call))
        if code.call and owner is code.call.owner:  # a constructor may leave its fallbacks to a method
            given |= {each for each in code.call.given if each.startswith(".")}
            is_of_global |= code.call.is_of_global
        is_vouched_for |= getattr(value, "is_vouched_for", False)
        summary.calls.append(_Call(function, None if is_static else owner, given, is_of_global, is_vouched_for))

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
            for each in members_of(kind).values() if is_record else [names.value_of(node)]:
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

    def _search_record(self, summary: _Summary, kind: type, call: ast.Call, code: _Code) -> None:
        """Searches the defaults of a class whose value a call does not give, and its constructors."""
        if not (bases := [each for each in reversed(kind.__mro__) if self._files.is_own(each)]):
            return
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
                names = self._namespace(vars(sys.modules.get(base.__module__, sys)))
                self._search(summary, _Code(walk([default]), names, self._inference(names), missing=code.missing))
        if issubclass(kind, BaseException | Enum):
            return
        parameters = _parameters_of(kind)
        passed = [*(each.name for each in parameters[: len(call.args)]), *(each.arg or "" for each in call.keywords)]
        if "" in passed or any(isinstance(each, ast.Starred) for each in call.args):
            passed = [each.name for each in parameters]
        given = field_names_of(kind, code.given_by(call, parameters))
        given |= {f".{each}" for each in given}
        for method, field in constructors_of(kind, field_names_of(kind, passed)):
            if (type(method) in _METHODS or inspect.ismethod(method)) and (function := self._function_in(method)):
                is_method = inspect.ismethod(method) or not field
                values = [each.name for each in _parameters_of(function)[is_method:][:1] if field in given]
                owner = kind if is_method else None
                # The constructor that attrs generates names each default, also one that the call replaces.
                is_aside = call in code.asides or function.__code__.co_filename.startswith("<attrs")
                summary.calls.append(_Call(function, owner, given.union(values), False, is_aside))


def _parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    try:
        return list(signature_of(function).parameters.values())
    except ValueError:  # a constructor that is not written in Python
        return []


def _gives(call: ast.Call, kind: type, name: str, default: ast.expr) -> bool:
    """Returns whether a call of a class may give the value of its field `name`, also under an alias."""
    aliases = (each.value for each in ast.walk(default) if isinstance(each, ast.Constant))
    given = [each.arg for each in call.keywords]
    if call.args:
        try:
            given += list(signature_of(kind).parameters)[: len(call.args)]
        except ValueError:  # the constructor is not written in Python
            return True
    has_stars = any(isinstance(each, ast.Starred) for each in call.args)
    return has_stars or not {name, name.lstrip("_"), None, *aliases}.isdisjoint(given)
