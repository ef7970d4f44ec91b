"""A hint may name a hashable subclass of a container, so that it can be a key."""

from __future__ import annotations

from typing import Any

import pytest

from raftfast.typed.values.encoding import Form
from raftfast.typed.values.unhashable import has_unhashable_keys


class Labels(dict):
    def __hash__(self) -> int:
        return hash(frozenset(self.items()))


class Route(list):
    def __hash__(self) -> int:
        return hash(tuple(self))


@pytest.mark.parametrize(
    ("base", "named", "value"),
    [
        (dict[dict[str, int], int], dict[Labels[str, int], int], {Labels(a=1): 2}),
        (set[list[bytes]], set[Route[bytes]], {Route([b"a"]), Route()}),
        (frozenset[tuple[int, dict | None]], frozenset[tuple[int, Labels | None]], frozenset({(1, Labels(b=2))})),
    ],
)
def test_subclass_reads_what_was_stored_under_its_base(base: Any, named: Any, value: Any) -> None:
    old, new = Form(base), Form(named)
    assert (has_unhashable_keys(old.shape), has_unhashable_keys(new.shape)) == (True, False)
    assert new.tree == old.tree
    assert new.write(value) == old.write(value)
    assert new.decode(old.write(value)) == value


def test_subclass_without_a_hash_is_no_supported_type() -> None:
    class Plain(dict):
        pass

    with pytest.raises(TypeError, match="store_as"):
        Form(Plain)
