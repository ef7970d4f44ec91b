"""Large typed state without nodes: its snapshots, its replacement, its conversion and the warning about its size."""

from __future__ import annotations

import copy
import gc
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice, pairwise
from typing import Any

import pytest
from test_updates import agree

import raftfast
from allocations import blocks_at_each_line
from raftfast.typed.containers.tables.fifo import keys_now
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine import sizes, snapshots
from raftfast.typed.machine.router import OWN, TABLES, Router
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.freeing import free

pytestmark = pytest.mark.medium


def with_dict(count: int, text: str) -> Router:
    router = Router(None, longest=60)
    for number in range(count):
        router.apply(number + 1, TABLES + Tables.write.encode("dict:a", {}, {str(number): text}, 0.0))
    return router


def test_tables_are_not_held_twice_while_they_are_written_and_read() -> None:
    router = with_dict(1600, "x" * 20_000)  # far more than the buffers, which take about 6 MB
    other = Router(None)
    tracemalloc.start()
    try:
        other.restore(router.snapshot())
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held > 32_000_000
    assert peak < 1.4 * held
    assert b"".join(other.snapshot()) == b"".join(router.snapshot())


@pytest.mark.parametrize("size", [1, 7, 64])
def test_tables_are_read_from_pieces_that_are_cut_anywhere(size: int) -> None:
    data = b"".join(with_dict(5, 'a "line"\n,é').snapshot())
    other = Router(None)
    other.restore(data[at : at + size] for at in range(0, len(data), size))
    assert b"".join(other.snapshot()) == data


@pytest.mark.skipif(not raftfast.COMPILED, reason="the pure twin has ordinary objects")
def test_garbage_collector_does_not_visit_the_items_of_tables() -> None:
    assert not gc.is_tracked(with_dict(1, "").tables.table("dict:a")["0"])


@pytest.mark.parametrize("has_reader", [False, True])
def test_replaced_table_is_freed_in_steps(has_reader: bool) -> None:
    tables = Tables()
    tables._rows.write("dict:a", dict.fromkeys(map(str, range(20_000)), ""), 1, 0.0, 0.0)
    reader = keys_now(tables.table("dict:a") if has_reader and raftfast.COMPILED else {})
    replacement = tables.replacement(tables.read([]))
    replacement.swap()
    blocks = blocks_at_each_line(replacement.free)
    blocks.extend(sys.getallocatedblocks() for _ in islice(reader, 0, None, 500))
    del reader
    blocks.append(sys.getallocatedblocks())
    assert blocks[0] - blocks[-1] > 19_000
    assert max(before - after for before, after in pairwise(blocks)) < 5000


@pytest.mark.parametrize("damage", [lambda data: data[:-5], lambda data: data + b"{}"], ids=["cut", "other state"])
def test_refused_snapshot_leaves_no_table_to_be_freed_with_its_error(damage: Callable[[bytes], bytes]) -> None:
    data = damage(b"".join(with_dict(10_000, "x" * 100).snapshot()))
    router = with_dict(1, "kept")
    gc.collect()
    before = sys.getallocatedblocks()
    with pytest.raises((ValueError, raftfast.SnapshotError)) as refusal:
        router.restore([data])
    assert sys.getallocatedblocks() - before < 3000, refusal.value
    assert router.tables.table("dict:a")["0"].text == "kept"


@dataclass
class Leaf:
    number: int

    def __del__(self) -> None:
        caller = sys._getframe(1)
        STEPS.append((id(caller), len(caller.f_locals.get("values", ()))))


@dataclass
class Box:
    leaves: dict[int, tuple[str, list[Leaf]]] | None


STEPS: list[tuple[int, int]] = []
"""For each leaf that was freed, the frame that did it and the length of its list."""


def test_large_container_inside_others_is_freed_in_steps_and_never_changed() -> None:
    kept = [Leaf(-1)]
    held = [[Box({1: ("", [Leaf(number) for number in range(5000)]), 2: ("", kept)}), Box(None), "wrong"]]
    STEPS.clear()
    free(form_of(list[Box]).shape, held)
    assert len(STEPS) == 5000
    assert max(map(STEPS.count, set(STEPS))) <= 1000
    assert len(kept) == 1


def test_node_warns_once_before_its_state_reaches_the_limit(monkeypatch, caplog) -> None:
    monkeypatch.setattr(snapshots, "MAX_STATE_BYTES", 400_000)
    monkeypatch.setattr(snapshots, "MAX_TABLES_BYTES", 1000)
    monkeypatch.setattr(sizes, "MAX_RECORDS", 250_000)  # the pure package would warn of the records too

    def warnings(work: Callable[[], object]) -> list[str]:
        caplog.clear()
        work()
        return [record.getMessage().partition(" is ")[0] for record in caplog.records]

    router = Router(shop(1)(), longest=60)
    router.apply(1, OWN + b"fill [12000]")
    assert not warnings(lambda: list(router.snapshot()))
    router.apply(2, OWN + b"fill [8000]")
    assert warnings(lambda: list(router.snapshot())) == ["the size of the State"]
    assert not warnings(lambda: list(router.snapshot()))
    assert warnings(lambda: Router(shop(1)()).restore(router.snapshot())) == ["the size of the State"]
    assert warnings(lambda: list(with_dict(1, "x" * 800).snapshot())) == [
        "the size of the shared dicts, sets and queues"
    ]


@pytest.mark.parametrize(("name", "warns"), [("queue:a", True), ("set:a", True), ("dict:a", not raftfast.COMPILED)])
def test_node_warns_of_many_items_unless_they_are_packed(monkeypatch, caplog, name: str, warns: bool) -> None:
    monkeypatch.setattr(snapshots, "MAX_PLAIN_ITEMS", 4000)
    router = Router(None)
    router.tables._rows.write(name, dict.fromkeys(map(str, range(3000)), ""), 1, 0.0, 0.0)
    Router(None).restore(router.snapshot())
    assert ["million items" in record.getMessage() for record in caplog.records] == [True, True] * warns


def shop(release: int) -> Any:
    """Returns a class whose records have a further field in release 2, which `fill` sets to 5."""

    @dataclass
    class Order:
        number: int
        if release > 1:
            discount: int = 0

    def fill(self: Any, count: int) -> None:
        self.orders.extend(Order(1000 + number, *[5][: release - 1]) for number in range(count))

    def discounts(self: Any) -> int:
        return sum(getattr(order, "discount", 0) for order in self.orders)

    body = {"fill": raftfast.command(fill), "discounts": raftfast.command(discounts)}
    return type("Shop", (raftfast.State,), {"__annotations__": {"orders": list[Order]}, **body})


@pytest.mark.parametrize("first", ["work", "command", "snapshot"])
def test_agreement_defers_the_conversion_of_a_large_state_and_nothing_sees_the_old_values(first: str) -> None:
    router = Router(shop(2)(), longest=60)
    deferred: list[Callable[[], None]] = []
    router.defer = deferred.append
    for index, command in enumerate([agree(shop(1)), OWN + b"fill [10000]", agree(shop(2))], 1):
        router.apply(index, command)
    (work,) = deferred
    assert router.own.orders[0].discount == 5
    if first == "work":
        work()
        assert router.own.orders[0].discount == 0
    elif first == "snapshot":
        assert b'"discount":5' not in b"".join(router.snapshot())
    assert router.apply(4, OWN + b"discounts []") == b"0"
    router.apply(5, OWN + b"fill [1]")
    work()
    assert router.apply(6, OWN + b"discounts []") == b"5"


def test_copy_of_a_state_has_its_own_fields() -> None:
    state = shop(1)()
    state.apply(1, b"fill [1]")
    other = copy.deepcopy(state)
    other.apply(2, b"fill [1]")
    assert (len(state.orders), len(other.orders)) == (1, 2)


def test_state_with_its_own_apply_gets_each_command() -> None:
    seen = []

    class Logged(shop(1)):
        def apply(self, index: int, command: bytes) -> bytes | None:
            seen.append(command)
            return super().apply(index, command)

    assert Router(Logged()).apply(1, OWN + b"discounts []") == b"0"
    assert seen == [b"discounts []"]


@pytest.mark.parametrize("ending", ["done", "error", "own threshold", "doubled"])
def test_restore_puts_off_collections_and_leaves_the_thresholds_as_they_were(ending: str) -> None:
    state = shop(1)()
    usual = gc.get_threshold()
    expected = {"own threshold": (500, 7, usual[2]), "doubled": tuple(2 * each for each in usual)}.get(ending, usual)
    seen = []

    def pieces() -> Iterator[bytes]:
        seen.append(gc.get_threshold())
        if ending == "error":
            raise OSError
        if ending == "own threshold":
            gc.set_threshold(*expected)
        if ending == "doubled":
            gc.set_threshold(*(2 * each for each in gc.get_threshold()))
        yield from state.snapshot()

    try:
        with suppress(OSError):
            state.restore(pieces())
        assert gc.get_threshold() == expected
    finally:
        gc.set_threshold(*usual)
    assert seen[0][::2] == usual[::2]
    assert seen[0][1] > 1000 or not usual[2]  # the incremental collector is left alone


COLLECTIONS = """
import gc, raftfast

class Lists(raftfast.State):
    lists: list[list[int]]

state = Lists()
text = b'{"lists":[' + b"[1]," * 500_000 + b"[]]}"
gc.set_threshold(100, 10, 10)
%s
gc.collect()
before = gc.get_stats()[2]["collections"]
state.restore([text])
print(gc.get_stats()[2]["collections"] - before)
"""


@pytest.mark.skipif(not (gc.get_threshold()[2] and sys.getallocatedblocks()), reason="another collector or allocator")
@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        ("", 1),
        ("gc.set_threshold(50_000)", 1),  # few young collections
        ("gc.disable()", 0),
        ("gc.set_threshold(0)", 0),
        ("gc.set_threshold(100, 1, 5000)", 0),
        ("heap = list(range(500_000))", 0),
        ("text = b'{}'", 0),
    ],
)
def test_large_restore_has_one_full_collection_unless_the_program_would_suffer(setup: str, expected: int) -> None:
    assert int(subprocess.check_output([sys.executable, "-c", COLLECTIONS % setup])) == expected
