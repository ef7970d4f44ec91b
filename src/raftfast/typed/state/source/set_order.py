"""Finds the expressions by which the order of a set reaches the state or the result.

Most loops over a set are sound, and so is a list that is sorted later. So only a few forms count.
"""

import ast
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .inference import Inference, kind_of
from .syntax import last_name_of, path_of, root_of, walk

_KEEP_ORDER = frozenset({"list", "tuple", "iter", "reversed", "enumerate", "zip", "filter", "map", "islice"})

TAKERS = frozenset({"pop", "popleft", "popitem", "setdefault"})
"""The methods of containers that change them although their result is used."""

_NEW_CONTAINERS = frozenset({"list", "set", "dict", "Counter", "defaultdict", "deque", "copy", "sorted"})


class Effects(NamedTuple):
    """Questions about a call. Both are false if the source does not tell."""

    changes: Callable[[ast.Call], bool]
    """Whether it is one of own code that changes something."""
    only_checks: Callable[[ast.Call], bool]
    """Whether it changes nothing, so that it matters only if it raises."""


def _names_in(nodes: list[ast.AST]) -> set[str]:
    return {each.id for each in nodes if type(each) is ast.Name}


def _is_only_match(test: ast.expr, varying: set[str], item: ast.expr) -> bool:
    """Returns whether a test compares the item itself or its `id` with a fixed value. At most one item passes it."""
    match test:
        case ast.BoolOp(ast.And(), values):
            return any(_is_only_match(each, varying, item) for each in values)
        case ast.Compare(left, [ast.Eq() | ast.Is()], [right]) if isinstance(item, ast.Name):
            return any(
                path_of(one) in ((item.id,), (item.id, "id")) and varying.isdisjoint(_names_in(walk([other])))
                for one, other in ((left, right), (right, left))
            )
    return False


def _for_one_item(loop: ast.For) -> Iterator[ast.stmt]:
    """Yields the statements that at most one item reaches."""
    stored = {each.id for each in walk([loop]) if type(each) is ast.Name and type(each.ctx) is ast.Store}
    for node in walk(loop.body):
        if type(node) is ast.If and _is_only_match(node.test, stored, loop.target):
            yield from node.body
    for at, node in enumerate(loop.body):
        match node:
            case ast.If(ast.Compare(left, [ast.NotEq() | ast.IsNot()], right), [*_, ast.Continue()]):
                if _is_only_match(ast.Compare(left, [ast.Eq()], right), stored, loop.target):
                    yield from loop.body[at + 1 :]


class SetOrder:
    """Searches the `nodes` of one function."""

    def __init__(self, nodes: list[ast.AST], types: Inference, effects: Effects) -> None:
        self._nodes, self._types, self._effects = nodes, types, effects
        self._sorts = any(type(each) is ast.Call and last_name_of(each) in ("sort", "heapify") for each in nodes)

    def uses(self) -> Iterator[ast.expr]:
        """Yields each expression that takes some items of a set, or stores strings in the order of a set."""
        emptied = {ast.dump(each.test) for each in self._nodes if isinstance(each, ast.While)}
        loops = (each for each in self._nodes if isinstance(each, ast.For | ast.comprehension))
        # As in `for at in range(len(items))`, which visits all items.
        positions = _names_in(walk(each.target for each in loops if {"range", "len"} <= _names_in(walk([each.iter]))))
        for node in (each for each in self._nodes if type(each) in (ast.Call, ast.Assign, ast.Subscript)):
            match node:
                case ast.Call(ast.Attribute(items, "pop"), []) if self._is_set(items) and self._has_choice(items):
                    is_harmless = self._variables_of(ast.Attribute(items, "")) != [""] and self._is_dropped(node)
                    if not (is_harmless or ast.dump(items) in emptied):  # such a loop takes all of them
                        yield node
                case ast.Subscript(_, ast.Slice(None, None)):
                    pass
                case ast.Subscript(_, index) if not positions.isdisjoint(_names_in(walk([index]))):
                    pass
                case ast.Subscript(items) | ast.Call(
                    ast.Name("next" | "islice") | ast.Attribute(_, "islice"), [items, *_]
                ) if self._takes_first(items) and not self._is_dropped(node):
                    yield node
                case ast.Assign([ast.Tuple([_, *_, ast.Starred()])], items) if self._takes_first(items):
                    yield items
                case ast.Assign([ast.Attribute() | ast.Subscript()], value) if self._is_ordered(value):
                    yield value

    def loops(self) -> Iterator[ast.expr]:
        """Yields the set of each loop that may end early, and that keeps something of the items that it has seen."""
        for node in self._nodes:
            found = self._set_in(node.iter) if type(node) is ast.For else None
            if type(node) is ast.For and found and self._has_choice(found) and self._keeps_item(node):
                yield node.iter

    # ------------------------------------------------------------------ sets

    def _is_set(self, node: ast.expr) -> bool:
        hints = self._types.of(node)
        return bool(hints) and all(kind_of(each) in (set, frozenset) for each in hints)

    def _set_in(self, node: ast.expr, seen: tuple[str, ...] = ()) -> ast.expr | None:
        """Returns the set whose order an iterable has."""
        parts: list[ast.expr] = []
        match node:
            case _ if self._is_set(node):
                return node
            case ast.Call(called, arguments) if last_name_of(called) in _KEEP_ORDER:
                parts = arguments
            case ast.ListComp(_, loops) | ast.GeneratorExp(_, loops):
                parts = [each.iter for each in loops]
            case ast.List([ast.Starred(items)]):
                parts = [items]
            case ast.Name(name) if name not in seen and not self._sorts:
                values = self._types.values_of(name)
                parts, seen = values if len(values) == 1 else [], (*seen, name)
        return next(filter(None, (self._set_in(each, seen) for each in parts)), None)

    def _has_choice(self, items: ast.expr) -> bool:
        """Returns False if the function makes sure that a set has only one item."""
        text = ast.dump(items)
        for node in self._nodes:
            match node:
                case ast.Compare(ast.Call(ast.Name("len"), [other]), [op], [limit]) if ast.dump(other) == text:
                    is_one = isinstance(op, ast.Eq | ast.NotEq) and ast.unparse(limit) == "1"
                    is_made = isinstance(items, ast.Name) and bool(self._types.values_of(items.id))
                    if is_one or (is_made and ast.unparse(limit) in ("0", "1")):
                        return False
        return True

    def _takes_first(self, items: ast.expr) -> bool:
        """Returns whether the first value of an iterable depends on the order of a set."""
        if (found := self._set_in(items)) is None:
            return False
        match items:
            case ast.GeneratorExp(element, [loop]) | ast.ListComp(element, [loop]):
                varying = _names_in(walk([loop.target]))
                is_fixed = varying.isdisjoint(_names_in(walk([element])))
                if is_fixed or any(_is_only_match(each, varying, loop.target) for each in loop.ifs):
                    return False
        return self._has_choice(found) and self._has_choice(items)

    def _is_dropped(self, value: ast.expr) -> bool:
        """Returns whether a value goes only into `_harmless` places."""
        uses: list[ast.AST] = [value]
        for node in self._nodes:
            match node:
                case ast.Assign([ast.Name(name)], assigned) if assigned is value:
                    uses = [
                        it for it in self._nodes if type(it) is ast.Name and it.id == name and it not in node.targets
                    ]
        return self._harmless().issuperset(uses)

    def _harmless(self) -> set[ast.AST]:
        """Returns the parts of errors, and the values of which only the presence is tested, as by `is None`."""
        harmless: set[ast.AST] = set()
        for node in self._nodes:
            match node:
                case ast.Raise():
                    harmless.update(walk([node]))
                case ast.Compare(part, [ast.Is() | ast.IsNot()], [ast.Constant(None)]) | ast.If(part):
                    harmless.add(part)
        return harmless

    def _is_ordered(self, node: ast.expr) -> bool:
        """Numbers have the same hash in each process, so only strings count."""
        match node:
            case ast.Call(ast.Name("list" | "tuple") | ast.Attribute(ast.Constant(str()), "join"), [items]) | ast.List(
                [ast.Starred(items)]
            ):
                return not self._sorts and self._is_set(items) and self._has_strings(items)
        return False

    def _has_strings(self, node: ast.expr) -> bool:
        match node:
            case ast.BinOp(left, _, right):
                return self._has_strings(left) or self._has_strings(right)
            case ast.Call(ast.Name("set" | "frozenset" | "list"), [items]):
                return self._has_strings(items)
        return str in self._types.items_of(node)

    # ------------------------------------------------------------------ loops

    def _keeps_item(self, loop: ast.For) -> bool:
        """An item and what follows from it may go only into tests, errors, and variables that end with the loop."""
        present = set(self._nodes)
        body = [each for each in walk(loop.body) if each in present]
        in_loops = set(walk(each for it in body if isinstance(it, ast.For | ast.While) for each in it.body))
        in_functions = set(walk(each for each in body if isinstance(each, ast.FunctionDef)))
        breaks = any(type(each) is ast.Break and each not in in_loops for each in body)
        if not breaks and not any(type(each) is ast.Return and each not in in_functions for each in body):
            return False
        fixed = set(walk(_for_one_item(loop)))
        body = [each for each in body if each not in fixed]
        varying = _names_in(walk([loop.target]))
        while True:
            places = {each for node in body for each in self._places_of(node, varying)}
            if "" in places:
                return True
            if places <= varying:
                break
            varying |= places
        return breaks and self._is_read_after(loop, varying)

    def _places_of(self, node: ast.AST, varying: set[str]) -> list[str]:
        """Returns the variables that a node changes by a `varying` one. "" stands for the state or the result."""
        targets: list[ast.expr]
        match node:
            case ast.Return():
                targets = []
            case ast.Call() if self._effects.changes(node):
                targets = []
            case ast.Call(ast.Attribute(owner, name)) if name in TAKERS:
                targets = [ast.Attribute(owner, "")]
            case ast.Expr(ast.Call() as call) if self._effects.only_checks(call) or self._marks_as_seen(call):
                return []
            case ast.Expr(value):
                targets = [value]
            case ast.Assign([ast.Name(name)], value) | ast.AugAssign(ast.Name(name), _, value) if self._is_flag(
                name, value
            ):
                return []
            case ast.Assign(targets) | ast.Delete(targets):
                pass
            case ast.AugAssign(target) | ast.AnnAssign(target) | ast.NamedExpr(target):
                targets = [target]
            case ast.For(target, items):
                node, targets = items, [target]
            case _:
                return []
        if varying.isdisjoint(_names_in(walk([node]))):
            return []
        return [place for each in targets for place in self._variables_of(each)] if targets else [""]

    def _is_flag(self, name: str, value: ast.expr) -> bool:
        is_bool = any(ast.unparse(each) in ("True", "False") for each in self._types.values_of(name))
        is_test = isinstance(value, ast.BoolOp | ast.UnaryOp) or last_name_of(value).lstrip("_").startswith("is")
        return type(value) is ast.Compare or (is_bool and is_test)

    def _marks_as_seen(self, call: ast.Call) -> bool:
        """Returns whether a call is the `seen.add(item)` of a search that then passes both to a function."""
        match call:
            case ast.Call(ast.Attribute(ast.Name(seen), "add"), [ast.Name(item)]):
                return any({seen, item} <= _names_in([*it.args]) for it in self._nodes if type(it) is ast.Call)
        return False

    def _variables_of(self, target: ast.expr) -> list[str]:
        match target:
            case ast.Name(name):
                return [name]
            case ast.Tuple(parts) | ast.List(parts):
                return [name for each in parts for name in self._variables_of(each)]
        values = self._types.values_of(root_of(target))
        is_new = all(
            isinstance(each, ast.List | ast.Set | ast.Dict | ast.ListComp | ast.SetComp | ast.DictComp | ast.BinOp)
            or (type(each) is ast.Call and last_name_of(each) in _NEW_CONTAINERS)
            for each in values
        )
        return [root_of(target) if values and is_new else ""]

    def _is_read_after(self, loop: ast.For, variables: set[str]) -> bool:
        """The variable of a later loop is another one, whatever its name."""
        apart = set(walk([loop])) | self._harmless()
        for node in self._nodes:
            loops = [node] if type(node) is ast.For else getattr(node, "generators", ())
            if bound := _names_in(walk(each.target for each in loops)):
                apart |= {each for each in walk([node]) if type(each) is ast.Name and each.id in bound}
        names = (each for each in self._nodes if type(each) is ast.Name and each not in apart)
        return any(each.id in variables and type(each.ctx) is ast.Load and each.lineno > loop.lineno for each in names)
