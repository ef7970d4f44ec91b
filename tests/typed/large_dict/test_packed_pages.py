"""The compiled index and pages survive foreign code, threads and failed allocations, and are freed in steps."""

from __future__ import annotations

import gc
import json
import subprocess
import sys
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from queue import SimpleQueue
from random import Random
from typing import Any, ClassVar
from uuid import UUID

import pytest

from raftfast import LargeDict
from raftfast.typed.large_dict.form import LargeForm
from twins import IMPLEMENTATIONS, load_twin

pytestmark = pytest.mark.skipif("c" not in IMPLEMENTATIONS, reason="RAFTFAST_PURE_TESTS: there is no compiled module")

SIZES = (0, 5, 100, 600)


def new_rows(hint: Any = int) -> Any:
    rows = load_twin("c", "rows").Rows(LargeForm(LargeDict[hint, str]).row_format)
    rows.is_detached = True
    return rows


def items_at(rows: Any, moment: Any) -> list[tuple[Any, Any]]:
    return [pair for number in rows.numbers(moment) for pair in zip(*rows.read_page(moment, number), strict=True)]


def whole_keys(rows: Any) -> list[Any]:
    """Checks that the index, the pages and the counters agree, and returns the keys."""
    rows.close()
    items = items_at(rows, rows.moment)
    keys = [key for key, _ in items]
    assert keys == list(rows.index) == list(reversed(rows.index))[::-1]
    assert items == list(rows.read_rows(rows.moment)) == list(rows.read_rows(rows.moment, reverse=True))[::-1]
    assert len(set(keys)) == len(keys) == len(rows.index)
    assert all(rows.row(key) == row for key, row in items)
    assert rows.size == sum(len(row) for _, row in items)
    return keys


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load_twin("c", "rows"), "PAGE_ROWS", 4)


# ---------------------------------------------------------------------- foreign code


class Meddler:
    """Calls `meddle` whenever a dict hashes, compares or frees it. It can't be written, as a key or as a value."""

    meddle: ClassVar[Callable[[], None]] = staticmethod(lambda: None)

    def __init__(self, number: int) -> None:
        self.number = number

    def __hash__(self) -> int:
        Meddler.meddle()
        return self.number % 7

    def __eq__(self, other: object) -> bool:
        Meddler.meddle()
        return isinstance(other, Meddler) and other.number == self.number

    def __del__(self) -> None:
        Meddler.meddle()


@pytest.mark.medium
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(4))
def test_keys_and_values_may_change_the_dict_from_inside(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    chance = Random(seed)
    rows = new_rows()
    loops = [iter(rows.index), reversed(rows.index)]
    moments = [rows.moment]
    running: list[Callable[[], object]] = []
    inner_steps = 0

    def key() -> object:
        return chance.choice([Meddler, Meddler, int])(chance.randrange(40))

    def clear() -> None:
        if chance.random() < 0.4 and not set(running) & set(inserting):  # that would break CPython's own dict `live`
            rows.clear()

    inserting: list[Callable[[], object]] = [
        *[lambda: rows.put(key(), chance.choice([Meddler(0), "v" * chance.choice(SIZES)]))] * 8,
        lambda: rows.get(key()),
        lambda: rows.pop_last(),
    ]
    steps: list[Callable[[], object]] = [
        *inserting,
        *[lambda: rows.delete(key())] * 3,
        *[lambda: next(chance.choice(loops), None)] * 3,
        lambda: rows.row(key()),
        lambda: rows.close() if len(running) == 1 else None,
        clear,
        lambda: loops.__setitem__(chance.randrange(2), chance.choice([iter, reversed])(rows.index)),
        lambda: moments.__setitem__(0, rows.moment),
        lambda: items_at(rows, moments[0]),
    ]

    def step() -> None:
        running.append(chance.choice(steps))
        with suppress(KeyError, RuntimeError):  # as a dict raises them
            running[-1]()
        running.pop()

    def meddle() -> None:
        nonlocal inner_steps
        if len(running) < 3 and chance.random() < 0.1:
            inner_steps += 1
            step()

    for _ in range(30):
        with monkeypatch.context() as patch:
            patch.setattr(Meddler, "meddle", meddle)
            for _ in range(100):
                step()
        for stray in [each for each in rows.live if each not in rows.index]:  # it was deleted while it was assigned
            del rows.live[stray]
        for each in [each for each in rows.index if not rows.row(each)]:
            rows.put(each, "")
        whole_keys(rows)
    assert inner_steps > 300


def test_comparison_that_always_changes_other_keys_ends() -> None:
    class Key(int):
        __hash__ = int.__hash__

        def __eq__(self, other: object) -> bool:
            assert next(numbers) < 10
            rows.put(-7, "")
            rows.delete(-7)
            return int(self) == other

    numbers = count(1)
    rows = new_rows()
    rows.put(Key(5), "")
    assert 5 in rows.index
    assert 5 + 2**61 - 1 not in rows.index


@pytest.mark.usefixtures("small_pages")
def test_loop_takes_its_key_before_a_finalizer_can_delete_it(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = new_rows()
    rows.put(Meddler(0), "")
    rows.put(1, "")
    loop = iter(rows.index)
    next(loop)
    rows.clear()
    rows.put(2, "")
    rows.put(3, "")
    rows.close()  # only the loop now holds the first page
    monkeypatch.setattr(Meddler, "meddle", lambda: rows.delete(3))
    assert next(loop) == 3
    assert whole_keys(rows) == [2]


@pytest.mark.medium
def test_keys_of_different_hashes_are_never_compared() -> None:
    """The index keeps 32 bits of each hash. About ten pairs of these keys agree in them."""

    class Key(int):
        __hash__ = int.__hash__

        def __eq__(self, other: object) -> bool:
            raise AssertionError

    chance = Random(0)
    rows = new_rows()
    for _ in range(200_000):
        rows.put(chance.getrandbits(60), "")
    assert not any(Key(chance.getrandbits(60)) in rows.index for _ in range(200_000))


# ---------------------------------------------------------------------- keys that their rows spell


class Name(str):
    __slots__ = ()


ODD_KEYS = ["", "a", "ab", 'a"', "a\\", "a\n", "é", "k" * 600, Name("name"), ..., 7]


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(3))
def test_key_stays_the_same_through_short_long_and_unwritable_rows(seed: int) -> None:
    chance, rows, model = Random(seed), new_rows(str), {}
    for _ in range(20):
        moment, earlier = rows.moment, items_at(rows, rows.moment)
        for key in chance.choices(ODD_KEYS, k=15):
            if key in model and chance.random() < 0.3:
                rows.delete(key)
                del model[key]
            else:
                model[key] = chance.choice([None, *("v" * size for size in SIZES)])
                rows.put(key, model[key])
            assert [(type(each), each) for each in whole_keys(rows)] == [(type(each), each) for each in model]
        assert items_at(rows, moment) == earlier


def test_restored_keys_are_found_and_a_repeated_one_keeps_its_place() -> None:
    keys = [key for key in ODD_KEYS if type(key) is str] + [f"{number}" for number in range(200)]
    text = json.dumps(dict.fromkeys(keys, "old"), ensure_ascii=False, separators=(",", ":")).encode()
    large = LargeForm(LargeDict[str, str]).decode_pieces([text[:-1] + b',"ab":"new"}'])
    assert {key: large[key] for key in keys} == dict.fromkeys(keys, "old") | {"ab": "new"}
    assert whole_keys(large._pages) == keys


@pytest.mark.parametrize("is_restored", [False, True])
def test_ascii_key_is_no_object(is_restored: bool) -> None:
    form = LargeForm(LargeDict[str, int])
    text = form.encode(form.of((f"user:{number}", 0) for number in range(5000)))
    before = sys.getallocatedblocks()
    large = form.decode_pieces([text]) if is_restored else form.of(json.loads(text))
    assert sys.getallocatedblocks() - before < len(large) // 5


# ---------------------------------------------------------------------- readers


def test_snapshot_joins_the_rows_of_almost_empty_pages() -> None:
    """Each text costs a pass through Python, so one for each page would make such a dict many times as slow."""
    form, rows = LargeForm(LargeDict[int, str]), new_rows()
    for key in range(20_000):
        rows.put(key, "")
        if key % 500:
            rows.delete(key)
    rows.close()
    assert len(rows.numbers(rows.moment)) > 10
    text = b",".join(b'%d,""' % key for key in range(0, 20_000, 500))
    assert list(form._draft(rows, rows.moment, {}, {}, 10_000)) == [b"[", b"", text, b"]"]


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("page_rows", [1, 1024])
def test_first_item_of_a_loop_copies_little(monkeypatch: pytest.MonkeyPatch, page_rows: int, reverse: bool) -> None:
    monkeypatch.setattr(load_twin("c", "rows"), "PAGE_ROWS", page_rows)
    rows = new_rows()
    for key in range(4096):
        rows.put(key, "v" * 100)
    rows.close()
    tracemalloc.start()
    try:
        assert next(rows.read_rows(rows.moment, reverse=reverse))[0] == (4095 if reverse else 0)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 10_000


@pytest.mark.medium
@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("page_rows", [1, 3, 50, 1024])
def test_loop_keeps_its_moment_between_batches(monkeypatch: pytest.MonkeyPatch, page_rows: int, reverse: bool) -> None:
    monkeypatch.setattr(load_twin("c", "rows"), "PAGE_ROWS", page_rows)
    chance, rows, new_keys = Random(page_rows), new_rows(), count()
    for _ in range(8):
        for _ in range(chance.choice([30, 300, 2500])):
            rows.put(next(new_keys), "v" * chance.choice(SIZES))
        rows.close()
        expected, found = items_at(rows, rows.moment), []
        for item in rows.read_rows(rows.moment, reverse=reverse):
            found.append(item)
            if chance.random() < 20 / len(expected):
                keys = list(rows.index)
                start = chance.randint(0, len(keys))
                for key in keys[start : start + chance.choice([1, 20, 1100])]:
                    if key % 7 == len(found) % 14:
                        rows.put(key, "changed")
                    else:
                        rows.delete(key)
                if chance.random() < 0.02:
                    rows.clear()
                rows.put(next(new_keys), "added")
                rows.close()
        assert found == (expected[::-1] if reverse else expected)


# ---------------------------------------------------------------------- threads


@pytest.fixture
def frequent_switches() -> Iterator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(before)


@pytest.mark.medium
@pytest.mark.usefixtures("small_pages", "frequent_switches")
def test_threads_read_their_moments_beside_commands() -> None:
    """Each command keeps the number of keys and the total length of the values. A UUID runs Python code as a key."""
    rows = new_rows(UUID)
    rows.is_detached = False
    chance = Random(0)
    model = {UUID(int=n): "v" * 300 for n in range(60)}
    seen: list[tuple[int, int]] = []
    is_over = threading.Event()

    def command(*keys: UUID) -> None:
        for key in keys:
            rows.put(key, model[key])
        rows.close()

    def read() -> None:
        while not is_over.is_set():
            moment = rows.moment
            texts = rows.read_texts(moment, rows.numbers(moment), 2000)
            values = json.loads(b"[%b]" % b",".join(texts))[1::2]
            seen.append((len(values), sum(map(len, values))))
            with suppress(KeyError):
                rows.get(UUID(int=len(seen) % 60))

    rows.open()
    command(*model)
    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    try:
        while len(seen) < 300 and all(reader.is_alive() for reader in readers):
            first, second = chance.sample(list(model), 2)
            both = model.pop(first) + model[second]
            cut = chance.randint(0, len(both))
            model[first], model[second] = both[:cut], both[cut:]
            rows.open()
            rows.delete(first)
            if chance.random() < 0.02:
                rows.clear()
                command(*model)
            else:
                command(first, second)
    finally:
        is_over.set()
        for reader in readers:
            reader.join()
    assert set(seen) == {(60, 18_000)}
    assert whole_keys(rows) == list(model)


# ---------------------------------------------------------------------- failed allocations

_FAILING_ALLOCATIONS = """
from _testcapi import remove_mem_hooks, set_nomemory

def failed(nth, call, *arguments):
    set_nomemory(nth, nth + 1)
    try:
        call(*arguments)
    except MemoryError:
        return True
    finally:
        remove_mem_hooks()
    return False

load_twin("c", "rows").PAGE_ROWS = 12
chance, rows, model, failures = Random(0), new_rows(), {}, 0
for step in range(2000):
    if step % 50 == 0:
        moment, earlier = rows.moment, items_at(rows, rows.moment)
    key, value, nth = chance.randrange(1000, 1080), "v" * chance.choice(SIZES), chance.randrange(12)
    if step % 500 == 499:
        has_failed = failed(nth, rows.clear)
        model = model if rows.index else {}
    elif key in model and chance.random() < 0.6:
        has_failed = failed(nth, rows.delete, key)
        if not has_failed or key not in rows.index:
            del model[key]
    elif not (has_failed := failed(nth % 7, rows.put, key, value)):
        model[key] = value
        has_failed = failed(nth, rows.close)
    failures += has_failed
    assert whole_keys(rows) == list(model)
    assert rows.row(key) == (b'%d,"%b"' % (key, model[key].encode()) if key in model else None)
    assert items_at(rows, moment) == earlier
assert failures > 250
"""

_FAILING_MAPPINGS = """
import resource

rows, failures = new_rows(), 0
limits = resource.getrlimit(resource.RLIMIT_AS)
for key in range(3000):
    rows.put(key, "v" * 400)
    resource.setrlimit(resource.RLIMIT_AS, (0, limits[1]))
    try:
        rows.close()
    except MemoryError:
        failures += 1
    finally:
        resource.setrlimit(resource.RLIMIT_AS, limits)
    rows.close()
assert whole_keys(rows) == list(range(3000)) and all(rows.get(key) == "v" * 400 for key in range(3000))
assert failures > 5
"""


def run_in_a_process(program: str) -> None:
    """The program may use the names of this module."""
    start = f"import runpy, sys; sys.path = {sys.path!r}; globals().update(runpy.run_path({__file__!r}))\n"
    done = subprocess.run([sys.executable, "-c", start + program], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_failed_allocation_leaves_the_dict_whole() -> None:
    run_in_a_process(_FAILING_ALLOCATIONS)


@pytest.mark.slow
def test_full_address_space_leaves_the_dict_whole() -> None:
    run_in_a_process(_FAILING_MAPPINGS)


_SMALL_STACK = """
from concurrent.futures import ThreadPoolExecutor

form, plain = LargeForm(LargeDict[int, str]), dict.fromkeys(range(3000), "a")
large = form.of(plain)
text = form.encode(large)
for kib in (256, 128, 64, 32):  # the minimum depends on the platform
    with suppress(ValueError):
        threading.stack_size(kib * 1024)
with ThreadPoolExecutor(1) as pool:
    assert pool.submit(dict, large.items()).result() == plain
    assert pool.submit(form.encode, large).result() == text
"""


@pytest.mark.slow
def test_thread_with_a_small_stack_reads_all_rows() -> None:
    run_in_a_process(_SMALL_STACK)


# ---------------------------------------------------------------------- memory


def loaded_rows(keys: int, size: int) -> tuple[Any, SimpleQueue[int]]:
    """Returns rows, and a queue that gets the thread which frees the first key."""

    class First(int):
        def __del__(self) -> None:
            freed_by.put(threading.get_ident())

    freed_by: SimpleQueue[int] = SimpleQueue()
    rows = new_rows()
    rows.load({First(-1): b'-1,""'} | dict.fromkeys(range(keys), b'0,"%b"' % (b"v" * size)))
    return rows, freed_by


def _clear(held: list[Any]) -> None:
    held[0].clear()
    held[0].close()


def _drop_in_a_cycle(held: list[Any]) -> None:
    held[0].on_live = held[0]
    held.clear()
    gc.collect()


@pytest.mark.medium
@pytest.mark.parametrize("drop", [list.clear, _clear, _drop_in_a_cycle])
@pytest.mark.parametrize(("keys", "size", "is_large"), [(70_000, 1, True), (100, 200_000, True), (1000, 100, False)])
def test_only_a_large_dict_is_freed_in_a_thread(drop: Any, keys: int, size: int, is_large: bool) -> None:
    *held, freed_by = loaded_rows(keys, size)
    drop(held)
    assert (freed_by.get(timeout=60) != threading.get_ident()) == is_large


@pytest.mark.parametrize(("keys", "size", "is_large"), [(5000, 1, True), (100, 200_000, True), (1000, 100, False)])
def test_only_many_rows_of_a_moment_are_freed_in_a_thread(keys: int, size: int, is_large: bool) -> None:
    rows, freed_by = loaded_rows(keys, size)
    moment = rows.moment
    for _ in range(keys + 1):
        rows.delete(next(iter(rows.index)))
    rows.close()
    assert freed_by.empty()
    del moment
    assert (freed_by.get(timeout=60) != threading.get_ident()) == is_large


@pytest.mark.medium
def test_memory_follows_the_rows() -> None:
    rows = new_rows()
    rows.load(dict.fromkeys(range(20_000), b'0,"%b"' % (b"v" * 96)))
    assert sys.getsizeof(rows.index) < 200 * 20_000
    for key in range(20_000):
        if key % 50:
            rows.delete(key)
    assert sys.getsizeof(rows.index) < 300 * 400


@pytest.mark.parametrize("empty", [lambda rows: rows.delete(0), lambda rows: rows.clear()])
def test_reader_keeps_nothing_of_keys_that_came_and_went(empty: Callable[[Any], None]) -> None:
    """Each key that is added to an empty dict gets a new page, as in a queue that is mostly idle."""
    rows = new_rows()
    moment = rows.moment
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        for _ in range(2000):
            rows.put(0, "")
            rows.close()
            empty(rows)
            rows.close()
        growth = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert growth < 40_000
    assert items_at(rows, moment) == []


def test_one_key_after_a_full_page_takes_little_memory() -> None:
    rows = new_rows()
    rows.load(dict.fromkeys(range(1024), b'0,"%b"' % (b"v" * 96)))
    before = sys.getsizeof(rows.index)
    rows.put(-1, "")
    assert sys.getsizeof(rows.index) < before + 1000
