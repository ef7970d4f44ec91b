"""The classes that exist only after a command has imported or made them. A snapshot may need one before that."""

import logging
import sys
from collections import namedtuple
from importlib import import_module
from typing import Any, NamedTuple, cast

from raftfast.errors import describe

_log = logging.getLogger("raftfast.node")


class Recipe(NamedTuple):
    """The statements by which a function makes a class from no variable. The last one binds the class to `target`."""

    name: str
    """The name of the class. Empty if it is computed."""
    statements: tuple[str, ...]
    target: str
    module: str
    names: dict[str, Any]
    """The globals of the module. Empty if it was not imported."""


class LateClasses:
    """What the source of one state's commands imports and makes. A snapshot only chooses among that."""

    def __init__(self, state: type) -> None:
        self.state = state
        self.modules: set[str] = set()
        self.recipes: list[Recipe] = []
        self._made: dict[tuple[Any, ...], Any] = {}

    def load(self, module: str | None = None) -> None:
        """Imports one of the modules, or all of them."""
        for each in sorted(self.modules - sys.modules.keys()):
            if module in (None, each):
                try:
                    import_module(each)
                except Exception as error:  # the command may catch that, and the snapshot may not need the module
                    _log.info("a command imports %s, which raises %s", each, describe(error))

    def made(self, base: type, name: str, *, is_computed: bool = False) -> type | None:
        """Returns a subclass of `base` with a stored name, if the recipes give just one."""
        qualified = name.partition(":")[2]
        last = qualified.rpartition(".")[2]
        recipes = {each[:4]: each for each in self.recipes if each.name == ("" if is_computed else last)}
        for key, recipe in recipes.items():
            if key not in self._made:
                self._made[key] = self._run(recipe)
        kinds = (self._made[key] for key in recipes)
        found = [each for each in kinds if isinstance(each, type) and each.__name__ == last and issubclass(each, base)]
        if len(found) != 1:
            return None
        found[0].__qualname__ = qualified  # the next snapshot must equal that of a member which has run the command
        return found[0]

    @staticmethod
    def _run(recipe: Recipe) -> Any:
        try:
            names = dict(recipe.names or vars(import_module(recipe.module)))
            for each in recipe.statements:
                exec(compile(each, f"<{recipe.module}>", "exec", dont_inherit=True), names)
        except Exception as error:  # it may be on a branch that no call has taken
            _log.info("a command makes the class %s, which raises %s", recipe.name or recipe.target, describe(error))
            return None
        return names[recipe.target]

    def named_tuple(self, name: str, fields: tuple[str, ...]) -> type:
        """Returns a class of plain named tuples with a stored name."""
        if (name, fields) not in self._made:
            module, _, last = name.partition(":")
            kind = self._made[name, fields] = cast(Any, namedtuple)("Made", fields, rename=True, module=module)
            kind.__name__ = kind.__qualname__ = last
        return cast(type, self._made[name, fields])
