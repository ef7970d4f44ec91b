"""Tools such as `help` and the wrappers of web frameworks evaluate type hints. That works for each public name."""

import inspect
import pydoc
import typing
from collections.abc import Iterator
from functools import cached_property
from importlib import import_module
from types import LazyImportType
from typing import Any

import pytest

from raftfast.blocking import ValkeyCluster as BlockingValkeyCluster
from raftfast.node import ValkeyCluster
from raftfast.typed.locks import Lock

pytestmark = pytest.mark.medium


def parts_of(value: Any) -> Iterator[Any]:
    """Yields a class or a function, and the functions behind the public members of a class."""
    if inspect.isclass(value):
        yield value
        for name in dir(value):
            if not name.startswith("_") or name.endswith("__"):
                member = inspect.getattr_static(value, name)
                for attribute in ("fget", "__func__"):
                    member = getattr(member, attribute, member)
                member = member.func if isinstance(member, cached_property) else member
                if inspect.isfunction(member):
                    yield member
    elif inspect.isfunction(value):
        yield value


def failures_of(values: list[Any]) -> list[str]:
    failures = []
    for part in {part: None for value in values for part in parts_of(value)}:
        try:
            hints = typing.get_type_hints(part)
            if inspect.isfunction(part):
                inspect.signature(part)
            assert LazyImportType not in map(type, hints.values())
        except Exception as error:
            failures.append(f"{part.__module__}.{part.__qualname__}: {error!r}")
    return failures


@pytest.mark.parametrize("name", ["", ".blocking", ".metrics", ".nodesconf", ".testing", ".wire"])
def test_hints_of_each_public_name_can_be_evaluated(name: str) -> None:
    module = import_module(f"raftfast{name}")
    values = [getattr(module, each) for each in module.__all__]
    assert failures_of(values) == []
    assert pydoc.render_doc(module)


def test_hints_of_the_classes_that_a_node_returns_can_be_evaluated() -> None:
    assert failures_of([Lock, ValkeyCluster, BlockingValkeyCluster]) == []


def test_name_that_only_type_checkers_know_is_found() -> None:
    class Example:
        @property
        def value(self) -> Unknown: ...  # noqa: F821

    (failure,) = failures_of([Example])
    assert "NameError" in failure
