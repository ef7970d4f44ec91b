"""Runs the fuzzer's targets (fuzz/targets.py) on the first inputs of a corpus, and on random changes of them."""

from __future__ import annotations

import importlib
import random
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from twins import IMPLEMENTATIONS

pytestmark = pytest.mark.skipif(IMPLEMENTATIONS != ("c", "py"), reason="RAFTFAST_PURE_TESTS: there is one twin")
MODULES = ("batch", "codec", "wire", "log", "nodesconf", "dispatch", "details", "cursors", "entries")
SEED = 20_261_124


@pytest.fixture(scope="module")
def targets() -> Any:
    folder = str(Path(__file__).resolve().parents[2] / "fuzz")
    sys.path.insert(0, folder)
    try:
        return importlib.import_module("targets")
    finally:
        sys.path.remove(folder)


@pytest.mark.medium
@pytest.mark.parametrize("module", [*MODULES, "canonical", "rows"])
def test_twins_agree_on_all_fuzz_seeds(targets: Any, module: str) -> None:
    seeds = list(targets.seeds(module))
    assert len(seeds) >= 12
    for data in seeds:
        targets.TARGETS[module](data)


@pytest.mark.medium
@pytest.mark.parametrize("module", MODULES)
def test_twins_agree_on_mutated_fuzz_seeds(targets: Any, module: str) -> None:
    print(f"seed {SEED}")
    source, seeds = random.Random(SEED), list(targets.seeds(module))
    for _ in range(300):
        data = bytearray(source.choice(seeds))
        for _ in range(source.randint(1, 5)):
            at = source.randrange(len(data) + 1)
            data[at : at + source.randint(0, 2)] = source.randbytes(source.randint(0, 2))
        targets.TARGETS[module](bytes(data))


@pytest.mark.medium
def test_usual_commands_of_tables_do_what_their_methods_do_also_with_one_wrong_byte(targets: Any) -> None:
    rng = random.Random(SEED)
    for _ in range(20):
        targets.dispatch(b"c" + b"\xff".join(targets.table_commands(rng, 40)))
    seeds = [data for data in targets.seeds("dispatch") if len(data) < 150]
    for _ in range(1500):
        data = bytearray(rng.choice(seeds))
        at = rng.randrange(1, len(data) + 1)
        data[at : at + rng.randrange(2)] = bytes(rng.sample(b'\0\n "\\,:.-0019eEu[]{}\xc3\xed', rng.randrange(2)))
        targets.dispatch(bytes(data))


@pytest.mark.parametrize(
    ("module", "verb", "data"),
    [
        ("wire", "decode", b"dWELCOME"),
        ("wire", "encode", b"dWELCOME"),
        ("nodesconf", "parse", b"p"),
        ("nodesconf", "parse_parts", b"p"),
        ("nodesconf", "crc64", b"lx"),
        ("nodesconf", "parse_node_line", b"nx"),
    ],
)
def test_fuzz_target_reports_a_difference_between_twins(
    targets: Any, monkeypatch: pytest.MonkeyPatch, module: str, verb: str, data: bytes
) -> None:
    name = "WIRE" if module == "wire" else "CONF"
    compiled, pure = getattr(targets, name)
    changed = SimpleNamespace(**vars(pure))
    setattr(changed, verb, lambda *_: "another")
    targets.TARGETS[module](data)
    monkeypatch.setattr(targets, name, (compiled, changed))
    with pytest.raises(targets.Difference):
        targets.TARGETS[module](data)


def test_fuzz_target_reports_a_difference_between_logs(targets: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    class Other(targets.log_py.RaftLog):  # type: ignore[misc]
        def trim_to(self, index: int) -> int:
            return int(super().trim_to(index + 1))

    monkeypatch.setattr(targets, "log_py", SimpleNamespace(**{**vars(targets.log_py), "RaftLog": Other}))
    trimming = bytes([0, *(1, 9, 2, 2), *(6, 4, 0, 0)])
    with pytest.raises(targets.Difference):
        targets.log(trimming)
