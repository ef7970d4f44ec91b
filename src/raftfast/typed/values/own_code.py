"""Tells the modules of the user's program from those of libraries."""

import os
import sys
import sysconfig
from functools import cache


def is_library(module: str | None, *own: type, path: str | None = None) -> bool:
    """Returns whether a module is part of Python, of raftfast, or of a package that an installer has put in place.

    The packages of the classes in `own` are the program's, wherever they are: pass the `State`. A module that is not
    imported needs its `path`.
    """
    module = module or ""
    package = module.partition(".")[0]
    if package == "raftfast":
        return True
    names = [each.__module__ for each in own]
    names += [getattr(sys.modules.get(each), "__package__", None) or each for each in names]  # for `python -m`
    if any(package == each.partition(".")[0] for each in names):
        return False
    path = path or getattr(sys.modules.get(module), "__file__", None)
    if not isinstance(path, str) or has_only_libraries(path):
        return True
    is_package = os.path.basename(path).startswith("__init__.")
    folder, *rest = path.rsplit(os.sep, module.count(".") + 1 + is_package)
    return "/".join(rest) in _installed_in(folder)


def read_installed_files() -> None:
    """Does the part of `is_library` that reads files and imports modules, so that no running node needs to."""
    for folder in map(os.path.abspath, sys.path):
        if not has_only_libraries(os.path.join(folder, "")):
            _installed_in(folder)


def has_only_libraries(path: str) -> bool:
    """Returns whether a path lies in the folders of Python, or in those of its installed packages."""
    return path.startswith(_python_folders()) or "-packages" + os.sep in path


@cache
def _python_folders() -> tuple[str, ...]:
    return tuple(os.path.join(sysconfig.get_path(name), "") for name in ("stdlib", "purelib", "platlib"))


@cache
def _installed_in(folder: str) -> frozenset[str]:
    """Returns the files that an installer has listed in a folder or a zip file, as `pip install --target` does."""
    try:
        if not os.path.isfile(folder) and not any(each.endswith(".dist-info") for each in os.listdir(folder)):
            return frozenset()
    except OSError:  # the folder of a release may be gone, and a frozen program has none
        return frozenset()
    from importlib.metadata import distributions  # its import is slow

    lines = (line for each in distributions(path=[folder]) for line in (each.read_text("RECORD") or "").splitlines())
    return frozenset(line.partition(",")[0] for line in lines)
