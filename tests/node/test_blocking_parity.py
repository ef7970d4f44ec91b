"""Compares `raftfast.blocking` with the API for asyncio, so that both get each new call and argument."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

import pytest

import raftfast
from raftfast import blocking
from raftfast.blocking import containers, wrappers
from raftfast.node import ValkeyCluster
from raftfast.node.settings.arguments import NodeOptions
from raftfast.typed.containers.locks import Lock

ORIGINALS: dict[str, type] = {**dict(inspect.getmembers(raftfast)), "Lock": Lock, "ValkeyCluster": ValkeyCluster}
MODULES = (blocking.node.__name__, containers.__name__)
WRAPPED = sorted(kind.__name__ for kind in wrappers.Wrapper.__subclasses__() if kind.__module__ in MODULES)

INTERNAL = {
    "Job": {"finish", "renew"},
    "Lease": {"renew"},
    "Node": {"in_child"},
    "SharedQueue": {"claim"},
}
"""Methods that only other modules of raftfast call."""

PROTOCOLS = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    **{name: name for name in ("__contains__", "__getitem__", "__iter__", "__len__")},
}


def documented_gaps() -> set[str]:
    reference = (Path(__file__).parents[2] / "docs" / "reference" / "blocking.md").read_text(encoding="utf-8")
    (sentence,) = re.findall(r"`blocking\.Node`\s+lacks(.*?)\.\s", reference, re.DOTALL)
    return set(re.findall(r"`(\w+)`", sentence))


def public_names(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


def parameters(function: Any) -> list[tuple[str, Any, Any]]:
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


def test_each_shared_type_has_a_wrapper() -> None:
    assert {name for name in raftfast.__all__ if name.startswith("Shared")} < set(WRAPPED)


@pytest.mark.parametrize("name", WRAPPED)
def test_wrapper_lacks_only_what_the_reference_says(name: str) -> None:
    missing = public_names(ORIGINALS[name]) - public_names(getattr(blocking, name)) - INTERNAL.get(name, set())
    assert missing == (documented_gaps() if name == "Node" else set())


@pytest.mark.parametrize("name", sorted(set(WRAPPED) - {"Job"}))  # only `take` enters a job
def test_wrapper_supports_the_same_statements_and_operators(name: str) -> None:
    for theirs, ours in PROTOCOLS.items():
        assert hasattr(getattr(blocking, name), ours) == hasattr(ORIGINALS[name], theirs), ours


@pytest.mark.parametrize("name", WRAPPED)
def test_methods_take_the_same_arguments_and_defaults(name: str) -> None:
    wrapper = getattr(blocking, name)
    for member in public_names(ORIGINALS[name]) & public_names(wrapper):
        theirs = getattr(ORIGINALS[name], member)
        ours = getattr(wrapper, member)
        assert callable(ours) == callable(theirs), member
        if callable(theirs):
            assert parameters(ours) == parameters(theirs), member


def test_both_nodes_take_the_same_options() -> None:
    options = set(inspect.signature(raftfast.Node).parameters) - {"directory", "state"}
    assert options == NodeOptions.__optional_keys__
