"""Decides whether the compiled modules are used.

All modules are compiled, or all are pure: `COMPILED` says which. The pure code is used if no compiled module is
installed, or if `RAFTFAST_NO_EXTENSIONS` is set to anything except the empty string or a word such as `0` or `no`. A
compiled module that is installed but can't be loaded raises an error: there is no silent fallback.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder
from importlib.util import spec_from_file_location

from .spelling import FALSE_WORDS

__all__ = ["COMPILED", "MODULES", "importing_compiled"]

MODULES = (
    "core.consensus.durability",
    "core.consensus.leading",
    "core.consensus.reads",
    "core.histogram",
    "core.member.follower_path",
    "core.member.leader_path",
    "core.metadata.session_table",
    "core.replication.pending",
    "core.replication.read_barriers",
    "hot.batch_c",
    "hot.disk_c",
    "hot.log_c",
    "hot.nodesconf_c",
    "hot.wire_c",
    "runtime.driver",
    "runtime.net.channel",
    "runtime.net.cipher",
    "typed.state.dispatch_c",
    "typed.values.codec_c",
)
"""The compiled modules. Those that end in `_c` are twins. The others are made from the `.py` file of the same name."""


def _path_of(module: str, suffix: str) -> str:
    return os.path.join(os.path.dirname(__file__), *module.split(".")) + suffix


def _is_built(module: str) -> bool:
    return any(os.path.exists(_path_of(module, suffix)) for suffix in EXTENSION_SUFFIXES)


class _SourceFinder:
    """An import hook that finds the source of a module although it is compiled. Python prefers the compiled file."""

    def __init__(self, modules: Sequence[str]) -> None:
        self._sources = {f"{__package__}.{module}": _path_of(module, ".py") for module in modules}

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        source = self._sources.get(name)
        return None if source is None else spec_from_file_location(name, source)


def _choose() -> bool:
    """Returns whether to use the compiled modules. Raises ImportError if only some of them were built."""
    built = [module for module in MODULES if _is_built(module)]
    if not built:
        return False
    if os.environ.get("RAFTFAST_NO_EXTENSIONS", "").lower() not in ("", *FALSE_WORDS):
        finder = _SourceFinder([module for module in built if not module.endswith("_c")])
        # The hooks of tools stay in front, such as that of `tools/mutations.py`.
        place = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
        sys.meta_path.insert(place, finder)
        return False
    if absent := [module for module in MODULES if module not in built]:
        raise ImportError(
            f"raftfast is only partly built: {', '.join(absent)} missing; reinstall it, or set RAFTFAST_NO_EXTENSIONS=1"
        )
    return True


@contextmanager
def importing_compiled() -> Iterator[None]:
    """Adds the usual cause to an ImportError of a compiled twin."""
    try:
        yield
    except ImportError as error:
        raise ImportError(
            f"{error}: the compiled modules do not match the sources; in a checkout, run "
            "`python setup.py build_ext --inplace`"
        ) from error


COMPILED: bool = _choose()
"""True if the compiled modules are in use."""
