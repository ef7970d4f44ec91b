"""Small questions about syntax trees. Nothing here changes a tree."""

import ast
import zlib
from collections.abc import Collection, Container, Iterable, Mapping
from functools import cached_property
from typing import Any

FunctionNode = ast.FunctionDef | ast.AsyncFunctionDef


def digest_of(text: str) -> int:
    return zlib.crc32(text.encode(errors="backslashreplace"))


def text_of(node: Any, renamed: Mapping[str, str] = {}, skipped: Container[object] = ()) -> str:
    """Is like `ast.dump`, but gives the same text in each release of Python, and leaves type hints out."""
    kind = type(node)
    if kind is ast.Name:
        return f"Name(id({renamed.get(node.id, node.id)})ctx({type(node.ctx).__name__}()))"
    if kind is list:
        return " ".join(filter(None, [text_of(each, renamed, skipped) for each in node]))
    if kind is ast.Constant:
        return ascii(node.value)
    if kind is ast.JoinedStr:  # some releases put empty parts into an f-string
        return f"f({text_of([each for each in node.values if getattr(each, 'value', None) != ''], renamed)})"
    if kind is ast.AnnAssign:
        return "" if node.value is None else text_of(ast.Assign([node.target], node.value), renamed)
    if not isinstance(node, ast.AST):
        return str(node)
    fields = ""
    for name in node._fields:
        value = getattr(node, name, None)
        if skipped and type(value) is list:
            value = [each for each in value if each not in skipped]
        elif kind is ast.Return and value in skipped:
            continue
        if value is not None and value != []:
            fields += f"{name}({text_of(value, renamed, skipped)})"
    return f"{kind.__name__}({fields})"


def walk(roots: Iterable[ast.AST], skipped: Container[object] = ()) -> list[ast.AST]:
    """Returns the nodes in the order of `ast.walk`, which takes twice as long, without the `skipped` ones."""
    nodes = [each for each in roots if each not in skipped]
    for node in nodes:
        for name in node._fields:
            value = getattr(node, name, None)
            if type(value) is list:
                nodes += [each for each in value if isinstance(each, ast.AST) and each not in skipped]
            elif name != "ctx" and isinstance(value, ast.AST) and value not in skipped:
                nodes.append(value)
    return nodes


def body_of(node: FunctionNode | ast.ClassDef) -> list[ast.stmt]:
    return node.body[ast.get_docstring(node, clean=False) is not None :]


def root_of(node: ast.AST) -> str:
    """Returns `a` for `a.b[c](d)`, and nothing if an expression begins with no name."""
    while isinstance(node, ast.Attribute | ast.Call | ast.Subscript):
        node = node.func if isinstance(node, ast.Call) else node.value
    return node.id if isinstance(node, ast.Name) else ""


def path_of(node: ast.AST) -> tuple[str, ...]:
    """Returns the parts of `a.b.c`, and nothing for other expressions."""
    if isinstance(node, ast.Attribute):
        return (*path, node.attr) if (path := path_of(node.value)) else ()
    return (node.id,) if isinstance(node, ast.Name) else ()


def last_name_of(node: ast.AST) -> str:
    """Returns `b` for `a.b`, `a.b(c)` and `a.b[c]`."""
    while isinstance(node, ast.Call | ast.Subscript):
        node = node.func if isinstance(node, ast.Call) else node.value
    return node.attr if isinstance(node, ast.Attribute) else root_of(node)


def variables_in(nodes: Collection[ast.AST]) -> list[str]:
    """Returns the names that some nodes assign, and the arguments of the functions among them."""
    stored = [each.id for each in nodes if type(each) is ast.Name and type(each.ctx) is ast.Store]
    return list(dict.fromkeys([*stored, *(each.arg for each in nodes if type(each) is ast.arg)]))


def changed_in(nodes: Iterable[ast.AST]) -> set[str]:
    """Returns the `a` of each `a.b = c`, `del a[b]` and `a.b(c)` whose result is not used."""
    changed = set()
    for node in nodes:
        match node:
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                changed.add(root_of(node))
            case ast.Expr(ast.Call(ast.Attribute(owner))):
                changed.add(root_of(owner))
    return changed


class Function:
    """The tree of a function, with the facts that several readers need."""

    def __init__(self, node: FunctionNode) -> None:
        self.node = node
        self.body = body_of(node)
        self.nodes = walk(self.body)
        self.statements = [each for each in self.nodes if isinstance(each, ast.stmt)]
        self.arguments = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
        self.assigned = variables_in(self.nodes)
        self.globals = {name for each in self.statements if type(each) is ast.Global for name in each.names}
        self.imports = [each for each in self.statements if isinstance(each, ast.Import | ast.ImportFrom)]
        self._texts: dict[frozenset[ast.AST], str] = {}

    @cached_property
    def variables(self) -> set[str]:
        """All local names, apart from those of imports."""
        binders = (FunctionNode, ast.ClassDef, ast.ExceptHandler, ast.MatchAs, ast.MatchStar)
        bound = [each.name for each in self.nodes if isinstance(each, binders) and each.name]
        arguments = [each.arg for each in (*self.arguments, self.node.args.vararg, self.node.args.kwarg) if each]
        return {*self.assigned, *bound, *arguments} - self.globals

    @property
    def defaults(self) -> dict[int, ast.expr]:
        """By the position of the argument."""
        defaults = [*self.node.args.defaults, *self.node.args.kw_defaults]
        return {at: each for at, each in enumerate(defaults, len(self.arguments) - len(defaults)) if each}

    def without(self, skipped: Collection[ast.AST]) -> list[ast.AST]:
        return walk(self.body, skipped) if skipped else self.nodes

    def text(self, skipped: Collection[ast.AST]) -> str:
        """Returns the text of the body without some statements or results. Variables have numbers as their names."""
        key = frozenset(skipped)
        if key not in self._texts:
            assigned = variables_in(self.without(key)) if key else self.assigned
            renamed = {each: f"v{at}" for at, each in enumerate(assigned)}
            renamed |= {each.arg: f"a{at}" for at, each in enumerate(self.arguments)}
            self._texts[key] = text_of(ast.Module(self.body, []), renamed, key)
        return self._texts[key]
