"""`raftfast dump` prints a large value group by group, and gives the same text as for a small one."""

from __future__ import annotations

import json
import random
import sys
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from pydantic import Secret, SecretStr

import raftfast
from raftfast import blocking
from raftfast.cli import dump, long_json, run
from raftfast.cli.long_json import LongJson, parsed_lazily
from raftfast.cli.stored import Stored

TEXTS = ["", "a", 'quote " and , : ] }', "back\\", "Zürich\n\u202e", "long " * 20]


def drawn(rng: random.Random, depth: int) -> Any:
    kind = rng.randrange(3 if depth else 1)
    if kind == 0:
        return rng.choice([*TEXTS, None, True, 7, -1.5])
    items = [drawn(rng, depth - 1) for _ in range(rng.randrange(6))]
    return items if kind == 1 else dict(zip(rng.sample(TEXTS, len(items)), items, strict=True))


def whole(value: Any) -> Any:
    if isinstance(value, LongJson):
        groups = [whole(group) for group in value.groups()]
        assert all(groups)
        if value.is_object:
            return {key: item for group in groups for key, item in group.items()}
        return [item for group in groups for item in group]
    if isinstance(value, dict):
        return {key: whole(item) for key, item in value.items()}
    return [whole(item) for item in value] if isinstance(value, list) else value


@pytest.mark.parametrize("size", [2, 9, 60])
@pytest.mark.parametrize("separators", [(",", ":"), (", ", ": "), ("\n,", ":")])
def test_groups_add_up_to_the_value(monkeypatch, size: int, separators: tuple[str, str]) -> None:
    monkeypatch.setattr(long_json, "_GROUP_BYTES", size)
    rng = random.Random(size)
    for _ in range(60):
        value = drawn(rng, 4)
        assert whole(parsed_lazily(json.dumps(value, separators=separators, ensure_ascii=False).encode())) == value


def test_long_value_before_a_line_feed_stays_unparsed(monkeypatch) -> None:
    monkeypatch.setattr(long_json, "_GROUP_BYTES", 8)
    first, second = parsed_lazily(b'{"a":[1,2,3,4,5,6]\n,"=":1}').groups()
    assert isinstance(first["a"], LongJson)
    assert second == {"=": 1}


@pytest.mark.parametrize("size", [2, 9, 60])
@pytest.mark.parametrize(
    "text", ['{"a":1}\n{"b":2}', "{'a': 1}", '{"a":[1,[True]]}', '{"a":1,}', '{"a",1}', "[1:2]", '["a]', "[[1],,2]"]
)
def test_other_text_is_refused_before_anything_is_printed(monkeypatch, size: int, text: str) -> None:
    monkeypatch.setattr(long_json, "_GROUP_BYTES", size)
    with pytest.raises(ValueError, match=r"JSON|Expecting|Unterminated|trailing comma"):
        parsed_lazily(text.encode())


class Shop(raftfast.State):
    token: SecretStr = SecretStr("")
    keys: Secret[list[str]] = Secret([])
    nested: dict[str, list[dict[str, SecretStr]]]
    users: raftfast.LargeDict[str, list[str]]

    @raftfast.command
    def fill(self, count: int) -> None:
        self.token = SecretStr("hunter" * 20)
        self.keys = Secret(["hunter"] * 20)
        self.nested = {"a": [{text: SecretStr("hunter") for text in TEXTS}] * 3, "b": []}
        for number in range(count):
            self.users[f"user {number}"] = TEXTS


def backup_of(folder: Path, count: int) -> str:
    with blocking.Node(folder / "data", state=Shop()) as node:
        node.state.fill(count)
        node.save_backup(folder / "backup")
    return str(folder / "backup")


@pytest.mark.parametrize("flags", [[], ["--show-secrets"]])
def test_dump_is_the_same_for_any_size_of_a_group(tmp_path: Path, monkeypatch, capsys, flags: list[str]) -> None:
    backup = backup_of(tmp_path, 3)
    outputs = set()
    for size in (1 << 20, 200, 30, 2):
        monkeypatch.setattr(long_json, "_GROUP_BYTES", size)
        assert run(["dump", backup, *flags]) == 0
        outputs.add(capsys.readouterr().out)
    (output,) = outputs
    assert ("hunter" in output) == bool(flags)
    assert json.loads(output)["state"]["users"]["user 2"] == TEXTS


@pytest.mark.slow
def test_dump_needs_less_than_twice_the_size_of_its_file(tmp_path: Path, monkeypatch) -> None:
    backup = backup_of(tmp_path, 40_000)
    with (tmp_path / "output").open("w", encoding="utf-8") as output:
        monkeypatch.setattr(sys, "stdout", output)
        tracemalloc.start()
        try:
            assert run(["dump", backup]) == 0
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert peak < 2 * Path(backup).stat().st_size


@pytest.mark.medium
def test_dump_keeps_nothing_for_a_container_that_it_has_printed(monkeypatch) -> None:
    monkeypatch.setattr(dump, "names_of", dump.names_of.__wrapped__)  # its cache has a limit
    stored = Stored(0, None)
    lines = (f'["{kind}:user {number}","1",1,"1",0.0]\n' for kind in ("queue", "set") for number in range(2000))
    snapshot = "".join(lines).encode()
    stored.tables.restore([snapshot])
    tracemalloc.start()
    try:
        printed = sum(piece.count("user") for piece in dump._pieces(dump._contents(stored), "", 1, json.dumps))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert printed == 4000
    assert peak < 500 * 4000  # the generators of a queue take some thousand bytes
