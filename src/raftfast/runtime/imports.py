"""Imports beforehand what a running node would otherwise import at its first use.

A late import fails while no file descriptor is free, blocks the event loop, and may find the files of another release.
"""

import sys
from contextlib import suppress
from importlib import import_module
from types import LazyImportType

_OF_EACH_NODE = (
    # `traceback` formats an error
    "_colorize",
    "_suggestions",
    "importlib.resources.readers",
    "unicodedata",
    # `warnings` shows a ResourceWarning
    "tracemalloc",
    # `socket` encodes a host name
    "encodings.idna",
    "encodings.punycode",
    # a file of secrets or users is read again
    "encodings.utf_8_sig",
    # `Path.glob` finds what killed backups have left
    "glob",
    # `Disk.birth_time` runs when a client becomes the member
    "ctypes",
    "ctypes._layout",
    # `int` converts or divides a number of several thousand digits
    "_pylong",
)

_OF_TYPED_STATE = (
    "_ast_unparse",  # `ast.unparse`, also for the text of a hint
    "_strptime",  # `datetime.strptime`
    "importlib.resources._adapters",  # `zoneinfo` looks for a zone in the package `tzdata`
)


def import_ahead(*, is_typed: bool) -> None:
    """Call it when a node is created. A node with typed state gets all that raftfast imports lazily."""
    for name in _OF_EACH_NODE + _OF_TYPED_STATE * is_typed:
        with suppress(ImportError):  # some builds of Python lack a module, and a later release may drop a private one
            import_module(name)
    if sys.get_lazy_imports() == "all":
        _resolve_lazy_names({"raftfast", *sys.stdlib_module_names})
    elif is_typed:
        _resolve_lazy_names({"raftfast"})


def _resolve_lazy_names(packages: set[str]) -> None:
    """Carries out the lazy imports in the loaded modules of these packages, and in those that this loads."""
    done: set[str] = set()
    while names := [name for name in list(sys.modules) if name.partition(".")[0] in packages and name not in done]:
        done.update(names)
        for module in map(sys.modules.get, names):
            for name, value in list(getattr(module, "__dict__", {}).items()):
                if type(value) is LazyImportType:
                    with suppress(ImportError):  # the first use raises it again
                        getattr(module, name)
