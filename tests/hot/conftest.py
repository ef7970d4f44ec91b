"""Fixtures for the modules `batch`, `log`, `wire` and `nodesconf`. Each runs a test with both twins, compiled (`c`) and
pure (`py`), or with those that `twins` selects.
"""

from __future__ import annotations

from types import ModuleType

import pytest

from twins import load_twin


@pytest.fixture
def batch(impl: str) -> ModuleType:
    return load_twin(impl, "batch")


@pytest.fixture
def log(impl: str) -> ModuleType:
    return load_twin(impl, "log")


@pytest.fixture
def wire(impl: str) -> ModuleType:
    return load_twin(impl, "wire")


@pytest.fixture
def nodesconf(impl: str) -> ModuleType:
    return load_twin(impl, "nodesconf")
