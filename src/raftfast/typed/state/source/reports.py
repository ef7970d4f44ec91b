"""Finds the statements of a function whose values lead neither to the state nor to the result."""

import ast
from collections.abc import Callable, Collection, Container, Iterator

from .syntax import Function, path_of, root_of, walk

LEVELS = frozenset({"log", "debug", "info", "warning", "error", "exception", "critical"})
"""The methods of a logger."""

_REPORTS = LEVELS | {"observe", "inc", "set", "timing", "gauge"}
"""Also those of a metric."""

_LOGGERS = frozenset(("self", name) for name in ("log", "logger", "_log", "_logger"))


def is_of_variable(called: ast.expr, variables: Container[str]) -> bool:
    """Returns whether an expression begins with one of the `variables`, or with no name. `self.log` does not count."""
    while isinstance(called, ast.Attribute | ast.Call | ast.Subscript):
        if path_of(called) in _LOGGERS:
            return False
        called = called.func if isinstance(called, ast.Call) else called.value
    return not isinstance(called, ast.Name) or called.id in variables


def lines_in(
    function: Function, is_line: Callable[[ast.Call], bool], is_test: Callable[[ast.expr], bool]
) -> set[ast.AST]:
    """Returns the statements that are one call for which `is_line` holds, and each `if` that has nothing else."""
    lines: set[ast.AST] = set()
    for node in reversed(function.statements):  # inner blocks first
        match node:
            case ast.Expr(ast.Call() as call) if is_line(call):
                lines.add(node)
            case ast.If(test, block, other) if lines.issuperset(block + other) and is_test(test):
                lines.add(node)
    return lines


def reports_in(function: Function, does_more: Callable[[ast.Call], bool] = lambda _: False) -> set[ast.AST]:
    """Returns the statements that only call a log or a metric, to judge by their names.

    A method of a variable may do more, and so may a function that gets the whole state.
    """
    variables = {*function.assigned, *(each.arg for each in function.arguments)}

    def is_report(call: ast.Call) -> bool:
        match call.func:
            case ast.Attribute(owner, name) if name in _REPORTS:
                gets_state = ("self",) in map(path_of, call.args)
                return not (is_of_variable(owner, variables) or gets_state or does_more(call))
        return path_of(call.func) == ("print",)

    def is_test(test: ast.expr) -> bool:
        return not any(isinstance(each, ast.Call) and is_of_variable(each.func, variables) for each in walk([test]))

    return lines_in(function, is_report, is_test)


def timings_in(
    function: Function, reports: set[ast.AST], labels: Collection[str], is_harmless: Callable[[list[ast.AST]], bool]
) -> set[ast.AST]:
    """Returns the calls and assignments that share no variable with the rest, such as `record(name, now() - start)`.

    They may use the arguments in `labels`. `is_harmless` judges the code and the globals that a statement names.
    """
    nodes = function.without(reports)
    apart: dict[ast.AST, list[ast.AST]] = {}
    for node in nodes:
        match node:
            case ast.Expr(ast.Call()) | ast.Assign([ast.Name()]) | ast.AnnAssign(ast.Name()):
                parts = walk([node])
                if is_harmless(parts) and not any(isinstance(each, ast.Yield | ast.YieldFrom) for each in parts):
                    apart[node] = parts
    variables = (function.variables | function.globals).difference(labels)
    given = variables.difference(function.assigned) | function.globals
    given |= variables & {each.arg for each in (*function.arguments, *nodes) if isinstance(each, ast.arg)}

    def names_of(node: ast.AST) -> set[str]:
        receiver = {root_of(node.value)} if isinstance(node, ast.Expr) else set()
        return receiver | variables.intersection(each.id for each in apart[node] if isinstance(each, ast.Name))

    while True:
        inside = {each for parts in apart.values() for each in parts}
        used = given | {each.id for each in nodes if isinstance(each, ast.Name) and each not in inside}
        if not (linked := [each for each in apart if names_of(each) & used]):
            return set(apart)
        for each in linked:
            del apart[each]


def _wrappers_in(nodes: list[ast.AST]) -> Iterator[list[ast.AST]]:
    """Yields the parts of each `with timer(label) as name` that gives no value, and of the statements on that name."""
    for item in (each for each in nodes if type(each) is ast.withitem):
        name = root_of(item.optional_vars) if item.optional_vars else ""
        calls = [each for each in nodes if type(each) is ast.Expr and root_of(each.value) == name]
        stores = [each for each in nodes if type(each) is ast.Assign and {*map(root_of, each.targets)} == {name}]
        parts = walk([item, *calls, *stores] if name else [item])
        is_read = any(type(each) is ast.Name and each.id == name and each not in parts for each in nodes)
        if not (is_read or name == "self"):
            yield [each for each in parts if type(each) is not ast.Name or each.id != name]


def timed_blocks_in(nodes: list[ast.AST], variables: Container[str]) -> set[ast.AST]:
    """Returns the parts of each such `with` that names none of the `variables`."""
    apart = (
        it for it in _wrappers_in(nodes) if not any(type(each) is ast.Name and each.id in variables for each in it)
    )
    return {each for it in apart for each in it}


def notices_in(nodes: list[ast.AST], is_global_object: Callable[[ast.AST], bool]) -> set[ast.AST]:
    """Returns the parts of `audit.add(Event(name))` and of `with Span(row.id):`, unless that gets the whole state."""
    calls = (each.value for each in nodes if type(each) is ast.Expr and type(each.value) is ast.Call)
    found = [walk([each]) for each in calls if type(each.func) is ast.Attribute and is_global_object(each.func.value)]
    for parts in _wrappers_in(nodes):
        if not any(type(each) is ast.Call and ("self",) in map(path_of, each.args) for each in parts):
            found.append(parts)
    return {each for it in found for each in it}


def notes_in(nodes: list[ast.AST]) -> set[ast.AST]:
    """Returns the parts of each `self.last_used = ...` whose attribute these nodes don't read."""
    read = {path_of(each) for each in nodes if type(each) is ast.Attribute and type(each.ctx) is ast.Load}
    paths = ((each, path_of(each.targets[0])) for each in nodes if type(each) is ast.Assign and len(each.targets) == 1)
    return set(walk(each for each, path in paths if path[:-1] == ("self",) and path not in read))


def unread_in(nodes: list[ast.AST]) -> set[ast.AST]:
    """Returns the parts of values that only go into variables which nothing reads, such as the start of a timing."""
    names = [each for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)]
    assignments = [each for each in nodes if isinstance(each, ast.Assign)]
    unread: set[ast.AST] = set()
    for node in sorted(assignments, key=lambda each: -each.lineno):
        own = set(walk([node]))
        read = {each.id for each in names if each not in unread and each not in own}
        is_plain = not any(each.args or each.keywords for each in own if isinstance(each, ast.Call))
        if is_plain and all(isinstance(each, ast.Name) and each.id not in read for each in node.targets):
            unread |= own
    return unread
