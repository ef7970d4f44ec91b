"""The memory of RaftLog: bytes per entry, what is freed, and that no argument can cause a large allocation."""

from __future__ import annotations

import gc
import sys
import tracemalloc

import pytest

from raftfast.errors import Unavailable
from twins import IMPLEMENTATIONS, load_twin

PURE_ONLY = "c" not in IMPLEMENTATIONS
TOP = (1 << 64) - 1
MANY = 100_000
SMALL = 8_000
"""Maximum size of a log of 64 entries in bytes."""

LINE = b"1 APP - the same object in every slot, so that the log alone is counted"


def filled(log, terms):
    made = log.RaftLog()
    made.extend(terms, [LINE] * len(terms))
    return made


@pytest.mark.skipif(PURE_ONLY, reason="RAFTFAST_PURE_TESTS=1: the bound is the compiled twin's")
@pytest.mark.parametrize("step", [0, 1, 1 << 20], ids=["one term", "a term per entry", "terms far apart"])
def test_log_takes_at_most_16_bytes_per_entry(step):
    log_c = load_twin("c", "log")
    terms = [i * step for i in range(MANY)]
    made = filled(log_c, terms)
    assert sys.getsizeof(made) <= 16 * MANY
    one_by_one = log_c.RaftLog()
    worst = 0.0
    for i, term in enumerate(terms[:20_000], 1):
        one_by_one.append(term, LINE)
        if i >= 2_000:
            worst = max(worst, sys.getsizeof(one_by_one) / i) if i % 37 == 0 else worst
    assert 8 < worst <= 16


@pytest.mark.medium
def test_sizeof_agrees_with_the_allocated_memory(log):
    """Compares `__sizeof__` with the count of the allocator at every stage."""
    terms = [i // 3 << 31 for i in range(MANY)]
    lines = [LINE] * MANY
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        made = log.RaftLog()
        for verb, arguments in [
            (made.extend, (terms, lines)),
            (made.trim_to, (MANY // 3,)),
            (made.truncate_from, (MANY // 2,)),
            (made.trim_to, (MANY // 2 - 40,)),
            (made.reset, (0, 0)),
        ]:
            verb(*arguments)
            taken = tracemalloc.get_traced_memory()[0] - before
            # The count also has what the interpreter allocates for itself meanwhile.
            assert abs(taken - sys.getsizeof(made)) < 5_000, (verb, taken, sys.getsizeof(made))
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["trim", "truncate", "both", "one by one", "merge", "reset"])
def test_log_releases_the_memory_of_dropped_entries(log, how):
    count = 1_000_000 if how != "one by one" else 20_000
    made = filled(log, [1] * count)
    assert sys.getsizeof(made) > 8 * count
    if how == "trim":
        made.trim_to(count - 64)
    elif how == "truncate":
        made.truncate_from(65)
    elif how == "both":
        made.truncate_from(count // 2 + 1)
        made.trim_to(count // 2 - 64)
    elif how == "one by one":
        for index in range(1, count - 63):
            made.trim_to(index)
    elif how == "merge":
        assert made.merge(63, [2], [LINE], 0) == (64, count - 63)
    else:
        made.reset(0, 0)
        made.extend([1] * 64, [LINE] * 64)
    assert len(made) == 64
    assert sys.getsizeof(made) < SMALL
    assert made.lines(made.first_index, made.last_index + 1) == [LINE] * 64
    made.check()


def test_an_empty_log_is_small(log):
    made = filled(log, [1] * MANY)
    made.trim_to(MANY)
    assert sys.getsizeof(made) < 1_000
    made.append(1, LINE)
    assert made.line(MANY + 1) is LINE


def test_memory_stays_the_same_over_many_appends_and_trims(log):
    """The memory does not grow with the number of appends and trims, because the ring is reused."""
    made = filled(log, [1] * 128)
    for last in range(128, 30_000, 64):
        made.extend([1] * 64, [LINE] * 64)
        made.trim_to(last - 64)
        assert sys.getsizeof(made) < SMALL
    made.check()


def test_large_arguments_allocate_no_memory(log):
    made = filled(log, [1] * 10)
    tracemalloc.start()
    try:
        for ask in (
            lambda: made.lines(1, TOP),
            lambda: made.entries(1, TOP, TOP),
            lambda: made.cluster_lines(1, TOP),
            lambda: made.line(TOP),
            lambda: made.trim_to(TOP),
            lambda: made.merge(TOP, [1], [LINE], TOP),
        ):
            with pytest.raises(Unavailable):
                ask()
        made.lines(1, 11, TOP)
        made.truncate_from(TOP)
        made.hint(TOP, TOP)
        made.matches(TOP, TOP)
        made.reset(TOP, TOP)
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


def test_garbage_collector_does_not_track_a_compiled_log(log):
    """The compiled twin holds only bytes, so it can't be in a cycle. The pure twin has a list, which is tracked."""
    assert gc.is_tracked(log.RaftLog()) == log.__name__.endswith("_py")


@pytest.mark.skipif(PURE_ONLY, reason="RAFTFAST_PURE_TESTS=1: the compiled twin's own allocations")
@pytest.mark.parametrize("verb", ["append", "extend", "merge", "trim_to", "truncate_from", "reset", "lines", "entries"])
def test_failed_allocation_leaves_a_call_fully_done_or_not_done(verb):
    """Fails the first, second, third … allocation of a call. The log must be valid, and changed fully or not at all."""
    log_c = load_twin("c", "log")
    faults = pytest.importorskip("_testcapi", reason="this Python was built without its test modules")
    terms = [1] * 100 + [2] * 156
    lines = [b"%d NOOP" % term for term in terms]
    call = {
        "append": (1 << 40, b"x"),
        "extend": ([1 << 40] * 300, [b"x"] * 300),
        "merge": (50, [1 << 40] * 300, [b"x"] * 300, 0),
        "trim_to": (250,),
        "truncate_from": (3,),
        "reset": (1, 1),
        "lines": (1, 257),
        "entries": (1, 257),
    }[verb]

    def begun():
        made = log_c.RaftLog()
        made.extend(terms, lines)
        return made

    def state(made):
        made.check()
        return made.boundary_index, made.last_index, made.entries(made.first_index, made.last_index + 1)

    done = begun()
    getattr(done, verb)(*call)
    allowed = state(begun()), state(done)
    failed = 0
    for nth in range(40):
        made = begun()
        ask = getattr(made, verb)
        faults.set_nomemory(nth, nth + 1)
        try:
            ask(*call)
        except MemoryError:
            failed += 1
        finally:
            faults.remove_mem_hooks()
        assert state(made) in allowed
    assert failed or verb in ("trim_to", "truncate_from", "reset")
