"""Lets a test patch the methods of a class that may be compiled."""

from __future__ import annotations

from types import ModuleType

import pytest

__all__ = ["patchable"]


def patchable(monkeypatch: pytest.MonkeyPatch, module: ModuleType, name: str) -> type:
    """Replaces the class `name` by an empty subclass, and returns that. `module` is the one that makes the objects."""
    subclass = type(name, (getattr(module, name),), {})
    monkeypatch.setattr(module, name, subclass)
    return subclass
