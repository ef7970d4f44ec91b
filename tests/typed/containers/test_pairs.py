"""A list of strings and a value of a union are not taken for each other, whichever program reads them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any

import pytest

from raftfast.typed.containers.texts import values_of


class Color(Enum):
    RED = 1


@dataclass
class Old:
    tags: list[str]
    size: int | str = 0


@dataclass
class New:
    tags: list[str] | str
    size: int | str = 0


WIDENINGS = [
    (list[str], list[str] | str, ["str", "int"], "red"),
    (list[str], list[str] | Color, ["Color", "RED"], Color.RED),
    (list[str] | None, list[str] | bytes | None, ["bytes", "YQ=="], b"a"),
    (tuple[str, int], tuple[str, int] | int, ("int", 5), 5),
    (frozenset[str], frozenset[str] | str, frozenset({"str", "x"}), "x"),
    (list[Any], list[Any] | int, ["int", 1], 1),
    (list[Any], list[Any] | str, [["str", "x"], {"a": ["int", 1]}], "x"),
    (dict[str, list[str]], dict[str, list[str] | str], {'["str",': ["str", "[\t"]}, {"a": "b"}),
    (list[list[str]], list[list[str] | str], [["str", "x"], [], ["a"]], [["a"], "b"]),
]


@pytest.mark.parametrize(("old", "new", "common", "added"), WIDENINGS)
def test_each_program_reads_what_was_written_or_raises(old, new, common, added) -> None:
    old, new = values_of(old), values_of(new)
    for writer in (old, new):
        for reader in (old, new):
            assert reader.read(writer.write(common)) == common
    assert new.read(new.write(added)) == added
    with pytest.raises(TypeError, match="the stored value"):
        old.read(new.write(added))


def test_fields_of_records_are_told_apart() -> None:
    old, new = values_of(Old), values_of(New)
    assert new.read(old.write(Old(["str", "x"], "big"))) == New(["str", "x"], "big")
    assert old.read(new.write(New(["str", "x"], "big"))) == Old(["str", "x"], "big")
    with pytest.raises(TypeError, match=r"Old\.tags, which must be list, not str"):
        old.read(new.write(New("x")))


@pytest.mark.parametrize("old", [str, str | int])
def test_program_without_the_list_reads_its_own_types(old) -> None:
    old, new = values_of(old), values_of(str | int | list[str])
    assert old.read(new.write("red")) == new.read(old.write("red")) == "red"


def test_texts_of_earlier_releases_keep_their_meaning() -> None:
    read = values_of(list[str] | str).read
    assert [read('["str","red"]'), read('["list[str]",["a"]]'), read('["a","b"]')] == ["red", ["a"], ["a", "b"]]


def test_other_values_keep_their_text() -> None:
    assert values_of(str | int).write("red") == '["str","red"]'
    assert values_of(list[str]).write(["red", "green"]) == '["red","green"]'
    assert values_of(list[str]).write(["Ann", "Bob", "Cy"]) == '["Ann","Bob","Cy"]'
    assert values_of(Old).write(Old(["a"], "big")) == ' {"tags":["a"],"size":["str","big"]}'
