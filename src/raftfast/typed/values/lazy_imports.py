"""Carries out lazy imports, so that what raftfast finds under a name does not depend on what has run before."""

import sys
from collections.abc import Iterable
from importlib import import_module
from types import LazyImportType, ModuleType
from typing import Any


def resolve(names: dict[str, Any], path: Iterable[str]) -> bool:
    """Does to some globals what the first use of a path such as `prices.TAX` does. Raises what an import raises.

    Returns whether the path had a lazy import.
    """
    was_lazy = False
    package = ""
    for name in path:
        if type(names.get(name)) is LazyImportType:
            names[name] = names[name].resolve()
            was_lazy = True
        elif name not in names and f"{package}.{name}" in sys.lazy_modules:  # after `lazy import a.b`
            names[name] = import_module(f"{package}.{name}")
            was_lazy = True
        if type(names.get(name)) is not ModuleType:
            break
        names = vars(names[name])
        package = names.get("__name__", "")
    return was_lazy
