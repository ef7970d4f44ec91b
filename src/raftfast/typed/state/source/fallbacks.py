"""Finds the fallbacks, such as `at or now()`, that do not run because a call gives the value."""

import ast
import inspect
from collections.abc import Callable, Container, Iterable, Iterator

from .namespaces import Namespace
from .syntax import Function, walk

type Given = frozenset[str]
"""The optional arguments that a call gives. For a constructor also `.name`, which stands for the attribute."""


def given_by(call: ast.Call, parameters: list[inspect.Parameter], may_be_none: Callable[[ast.expr], bool]) -> Given:
    """A call with `*` or `**` may give all."""
    positional = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    values = dict(zip(positional, call.args, strict=False)) | {each.arg or "": each.value for each in call.keywords}
    given = {name for name, value in values.items() if not may_be_none(value)}
    if "" in values or any(isinstance(each, ast.Starred) for each in call.args):
        given |= {each.name for each in parameters} - values.keys()
    return frozenset(given - {each.name for each in parameters if not _is_optional(each)})


def _is_optional(parameter: inspect.Parameter) -> bool:
    """`if not items:` is no fallback for a required list, and neither is `is_paid or ...` for a flag."""
    if type(parameter.default) is bool:
        return False
    has_default = parameter.default is not parameter.empty
    return has_default or parameter.annotation is parameter.empty or _admits_none(str(parameter.annotation))


def _admits_none(annotation: str) -> bool:
    return "None" in annotation or "Optional" in annotation


def missing_in(source: Function, given: Given) -> set[str]:
    """Returns the arguments that may be None wherever the function names them, because it never looks at that."""
    defaults = source.defaults
    optional = {
        each.arg
        for at, each in enumerate(source.arguments)
        if any(_admits_none(ast.unparse(it)) for it in (each.annotation, defaults.get(at)) if it)
    }
    if not (optional := optional - given - {*source.assigned}):
        return optional
    tests = [getattr(each, "test", None) or getattr(each, "subject", None) for each in source.nodes]
    tests += [each.values[0] for each in source.nodes if type(each) is ast.BoolOp]
    return optional - {each.id for each in walk(filter(None, tests)) if type(each) is ast.Name}


class Fallbacks:
    """Serves one function, in a call that gives these values."""

    def __init__(self, source: Function, names: Namespace, given: Given) -> None:
        self._source, self._names, self._given = source, names, given
        self._first = source.arguments[0].arg if source.arguments else ""
        for statement in source.body:
            match statement:
                case ast.Assign([ast.Attribute(ast.Name(self._first), name)], ast.Name(value)) if value in given:
                    self._given |= {f".{name}"}

    def unreached(self) -> set[ast.AST]:
        nodes = [ast.Module(self._source.body, []), *self._source.nodes] if self._given else []
        return set(walk(part for node in nodes for part in self._unreached_in(node)))

    def _unreached_in(self, node: ast.AST) -> Iterator[ast.AST]:
        match node:
            case ast.BoolOp(op, values):
                truths = [self._truth_of(each, self._given) for each in values]
                if (last := isinstance(op, ast.Or)) in truths:
                    yield from values[truths.index(last) + 1 :]
            case ast.IfExp(test, first, second):
                if (truth := self._truth_of(test, _words_in([first, second]))) is not None:
                    yield second if truth else first
            case ast.Call(_, [_, default]) if self._is_given(node):
                yield default
        for block in (getattr(node, "body", None), getattr(node, "orelse", None)):
            if type(block) is list:
                yield from self._unreached_statements(block)

    def _unreached_statements(self, block: list[ast.stmt]) -> Iterator[ast.stmt]:
        for at, node in enumerate(block):
            if type(node) is ast.If:
                first, second, rest = node.body, node.orelse, block[at + 1 :]
                if type(first[-1]) is ast.Return:
                    second = [*second, *rest]
                if (truth := self._truth_of(node.test, _words_in([*first, *second]))) is not None:
                    yield from second if truth else first

    def _truth_of(self, test: ast.expr, filled: Container[str]) -> bool | None:
        """Returns None if that does not follow from a value being given.

        A given value may be false or empty. So `if not at:` counts only if `at` is among the names that are `filled`.
        """
        match test:
            case ast.UnaryOp(ast.Not(), inner):
                return None if (truth := self._truth_of(inner, filled)) is None else not truth
            case ast.BoolOp(op, values):
                truths, last = {self._truth_of(each, filled) for each in values}, isinstance(op, ast.Or)
                return last if last in truths else None if None in truths else not last
            case ast.Compare(left, [ast.Is() | ast.Eq() | ast.IsNot() | ast.NotEq() as op], [right]):
                is_empty = type(right) is ast.Constant and not right.value and self._truth_of(left, filled)
                is_absent = is_empty or (self._is_given(left) and self._stands_for_none(right))
                return isinstance(op, ast.IsNot | ast.NotEq) if is_absent else None
            case ast.Compare(ast.Constant(str(key)), [ast.In() | ast.NotIn() as op]) if f".{key}" in self._given:
                return isinstance(op, ast.In)
        name = self._name_of(test)
        return True if self._is_given(test) and (name in filled or name.lstrip(".") in filled) else None

    def _stands_for_none(self, node: ast.expr) -> bool:
        if isinstance(node, ast.Constant):
            return node.value is None or node.value is ...
        return type(self._names.object_of(node)) in (object, sentinel)

    def _is_given(self, node: ast.expr) -> bool:
        return self._name_of(node) in self._given

    def _name_of(self, node: ast.expr) -> str:
        """A key counts as an attribute, because a constructor or a validator may get the arguments as a dict."""
        match node:
            case ast.Name(name):
                return name
            case ast.Attribute(ast.Name(self._first), name):
                return f".{name}" if f".{name}" in self._given else f".{name.lstrip('_')}"
            case ast.Subscript(ast.Name(), ast.Constant(str(key))) | ast.Call(
                ast.Attribute(ast.Name(), "get" | "pop" | "setdefault"), [ast.Constant(str(key)), *_]
            ):
                return f".{key}"
        return ""


def _words_in(roots: Iterable[ast.AST]) -> set[str]:
    """Returns the names, attributes and strings in some code, also without leading underscores."""
    words = {getattr(each, field, None) for each in walk(roots) for field in ("id", "attr", "value")}
    return {each for word in words if type(word) is str for each in (word, word.lstrip("_"))}
