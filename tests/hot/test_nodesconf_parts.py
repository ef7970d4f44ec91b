"""A `nodes.conf` that is read in parts gives the same content, or the same error, as one that is read whole."""

from __future__ import annotations

import errno
from pathlib import Path
from random import Random

import pytest
from nodesconf_cases import crashed_file, written_file

from raftfast.errors import ParseError
from raftfast.hot.nodesconf_entries import LogEntries
from raftfast.hot.nodesconf_parts import FileParts

VECTORS = sorted((Path(__file__).parents[1] / "vectors" / "nodesconf").glob("*.conf"))


def answer(parse, source) -> str:
    try:
        return repr(parse(source))
    except ParseError as error:
        return f"line {error.lineno}: {error.reason}"


def in_parts(data: bytes, part_bytes: int) -> FileParts:
    """Returns a file that refuses reads beyond its ends, as the storage does."""

    def read(start: int, stop: int) -> bytes:
        assert 0 <= start <= stop <= len(data)
        return data[start:stop]

    return FileParts(read, len(data), part_bytes)


@pytest.mark.medium
@pytest.mark.parametrize("count", [100, pytest.param(5000, marks=pytest.mark.slow)])
def test_parts_of_any_size_give_the_same_answer_for_crashed_and_damaged_files(nodesconf, count):
    answers = []
    for seed in range(count):
        rng = Random(seed)
        data = crashed_file(rng)
        answers.append(answer(nodesconf.parse, data))
        first_line = data.find(b"\n") + 1 or 1
        for part_bytes in (rng.randint(1, 9), first_line, 512, rng.randint(10, 2000), max(1, len(data) - 1)):
            assert answer(nodesconf.parse_parts, in_parts(data, part_bytes)) == answers[-1], (seed, part_bytes)
    for kind in ("warnings=()", "bytes were dropped", "no interrupted write explains it", "snapshot CRC mismatch"):
        assert any(kind in each for each in answers), kind


@pytest.mark.medium
@pytest.mark.parametrize("path", VECTORS, ids=lambda path: path.stem)
def test_parts_give_the_same_answer_for_the_vectors(nodesconf, path):
    data = path.read_bytes()
    whole = answer(nodesconf.parse, data)
    for part_bytes in (1, 100, 333) if len(data) < 5000 else (4096,):
        assert answer(nodesconf.parse_parts, in_parts(data, part_bytes)) == whole


@pytest.mark.parametrize("seed", range(6))
def test_error_of_any_read_is_not_taken_for_the_end_of_the_file(nodesconf, seed):
    _, data = written_file(Random(seed))

    def file_that_fails_after(count: int) -> FileParts:
        reads = iter(range(count))

        def read(start: int, stop: int) -> bytes:
            if next(reads, None) is None:
                raise OSError(errno.EIO, "unreadable")
            return data[start:stop]

        return FileParts(read, len(data), 400)

    for count in range(100):
        try:
            conf = nodesconf.parse_parts(file_that_fails_after(count))
        except OSError:
            continue
        assert count > 0
        assert conf == nodesconf.parse(data)
        return
    pytest.fail("the file was never read")


def test_programs_get_the_entries_as_a_tuple(nodesconf):
    assert type(nodesconf.parse(written_file(Random(0))[1]).entries) is tuple


def test_entries_are_read_like_a_tuple():
    first = (1 << 64) - 3
    triples = ((first, 1, b"1 NOOP"), (first + 1, 1, b"1 APP - a"), (first + 2, 5, b"5 NOOP"))
    entries = LogEntries(first, [term for _, term, _ in triples], [line for _, _, line in triples])
    assert entries == triples
    assert entries != triples[:2]
    assert tuple(reversed(entries)) == triples[::-1]
    for at in (0, 2, -1, slice(1), slice(1, 9), slice(3, 9), slice(-2, None)):
        assert entries[at] == triples[at]
    assert not LogEntries(1, [], [])
