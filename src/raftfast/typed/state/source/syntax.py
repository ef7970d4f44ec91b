"""The syntax tree of a function or class, without the parts that change no state."""

from __future__ import annotations

import ast
from collections.abc import Container

_REPORTS = frozenset(
    {"log", "debug", "info", "warning", "error", "exception", "critical", "observe", "inc", "set", "timing", "gauge"}
)
"""The methods of a log or a metric."""

_LOGGERS = frozenset({"log", "logger", "_log", "_logger"})


def text_of(node: object) -> str:
    """Is like `ast.dump`, but gives the same text in each release of Python, and leaves type hints out."""
    if isinstance(node, list):
        return " ".join(filter(None, map(text_of, node)))
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.JoinedStr):  # some releases put empty parts into an f-string
        return f"f({text_of([each for each in node.values if getattr(each, 'value', None) != ''])})"
    if isinstance(node, ast.AnnAssign):
        return "" if node.value is None else text_of(ast.Assign([node.target], node.value))
    if not isinstance(node, ast.AST):
        return str(node)
    fields = (f"{name}({text_of(value)})" for name, value in ast.iter_fields(node) if value not in (None, []))
    return f"{type(node).__name__}({''.join(fields)})"


def drop_reports(body: ast.AST, variables: Container[str]) -> None:
    """Removes the statements that only call a log or a metric, and each `if` that has nothing else.

    A method of one of the `variables` may do more, and so may a function that gets the whole state.
    """

    def is_of_variable(called: ast.expr) -> bool:
        while isinstance(called, ast.Attribute | ast.Call | ast.Subscript):
            if isinstance(called, ast.Attribute) and called.attr in _LOGGERS and _is_self(called.value):
                return False
            called = called.func if isinstance(called, ast.Call) else called.value
        return not isinstance(called, ast.Name) or called.id in variables

    def is_report(node: object) -> bool:
        match node:
            case ast.Expr(ast.Call(ast.Name("print"))):
                return True
            case ast.Expr(ast.Call(ast.Attribute(owner, name), arguments)) if name in _REPORTS:
                return not (is_of_variable(owner) or any(map(_is_self, arguments)))
            case ast.If(test, [], []):
                return not any(isinstance(each, ast.Call) and is_of_variable(each.func) for each in ast.walk(test))
        return False

    for node in reversed(list(ast.walk(body))):  # inner blocks first
        for name, value in ast.iter_fields(node):
            if isinstance(value, list):
                setattr(node, name, [each for each in value if not is_report(each)])


def _is_self(node: ast.AST) -> bool:
    return isinstance(node, ast.Name) and node.id == "self"


def unread_in(body: ast.AST) -> set[ast.AST]:
    """Returns the parts of values that only go into variables which nothing reads, such as the start of a timing."""
    names = [each for each in ast.walk(body) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)]
    assignments = [each for each in ast.walk(body) if isinstance(each, ast.Assign)]
    unread: set[ast.AST] = set()
    for node in sorted(assignments, key=lambda each: -each.lineno):
        own = set(ast.walk(node))
        read = {each.id for each in names if each not in unread and each not in own}
        is_plain = not any(each.args or each.keywords for each in own if isinstance(each, ast.Call))
        if is_plain and all(isinstance(each, ast.Name) and each.id not in read for each in node.targets):
            unread |= own
    return unread
