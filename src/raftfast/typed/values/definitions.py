"""Finds the source of a function or class."""

import ast
import inspect
from typing import Any


def definition_of(function_or_class: Any) -> ast.FunctionDef | ast.ClassDef | None:
    """Returns a new tree with the file's line numbers. Returns None for a lambda, or if there is no source."""
    try:
        lines, first = inspect.getsourcelines(function_or_class)
        is_indented = lines[0][0].isspace()  # `dedent` would change strings of several lines
        node = ast.parse("if 1:\n" * is_indented + "".join(lines)).body[0]
    except OSError, TypeError, SyntaxError:
        return None
    node = node.body[0] if isinstance(node, ast.If) else node
    if not isinstance(node, ast.FunctionDef | ast.ClassDef):
        return None
    return ast.increment_lineno(node, first - 1 - is_indented)
