"""Tells whoever lacks a package of the tests how to install it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

__all__ = ["advice_for", "naming_the_extra"]

_MISSING = re.compile(r"No module named '(?!raftfast)(\w+)|'(xdist)_group' not found in `markers`")


def advice_for(errors: Iterable[str]) -> str:
    """Returns one line about the packages that these error texts miss, or an empty string if they miss none."""
    names = sorted({found[1] or found[2] for error in errors for found in _MISSING.finditer(error)})
    if not names:
        return ""
    return f"Not installed: {', '.join(names)}. These tests need the extra `test`: pip install '.[test]'"


@contextmanager
def naming_the_extra() -> Iterator[None]:
    """Adds that line to the error of an import in a conftest.py. pytest prints no summary after such an error."""
    try:
        yield
    except ModuleNotFoundError as error:
        error.add_note(advice_for([str(error)]))
        raise
