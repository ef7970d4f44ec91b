"""The arguments that COMMAND DOCS describes, compared with those that the commands take."""

from __future__ import annotations

import math

import pytest

from raftfast.valkey.server import usage
from raftfast.valkey.server.client_listener import command_table

TABLE = command_table(with_store=True)
TAKE_ANYTHING = {"quit", "cluster|bumpepoch", "cluster|set-config-epoch", "cluster|slot-stats"}
ROWS = [each for row in TABLE.values() for each in row.subcommands.values() or [row] if each.name not in TAKE_ANYTHING]


def shown(argument: usage._Argument) -> str:
    """Returns the argument as redis-cli writes it."""
    parts = ("|" if argument.oneof else " ").join(map(shown, argument.parts)) or argument.name
    text = " ".join(filter(None, (argument.token, parts)))
    text = f"{text} [{text} ...]" if argument.multiple else text
    return f"[{text}]" if argument.optional else text


def counts(argument: usage._Argument) -> tuple[float, float]:
    """Returns how many words the argument takes, at least and at most."""
    inner = [counts(part) for part in argument.parts] or [(bool(argument.name),) * 2]
    low, high = map(min if argument.oneof else sum, zip(*inner, strict=True))
    high = max(high for _, high in inner) if argument.oneof else high
    low, high = low + bool(argument.token), high + bool(argument.token)
    return 0 if argument.optional else low, math.inf if argument.multiple else high


def read(line: str) -> list[usage._Argument]:
    (found,) = usage._read(usage._words(line), "")
    return found


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_described_arguments_match_the_arity_of_the_command(row):
    found = [(1 + ("|" in row.name),) * 2, *map(counts, read(row.usage))]
    least, most = map(sum, zip(*found, strict=True))
    assert least == abs(row.arity)
    assert (least == most) == (row.arity > 0)


@pytest.mark.parametrize(
    "line",
    [
        "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|KEEPTTL]",
        "key [key ...] timeout",
        "key [NX|XX] score member [score member ...]",
        "key min max [WITHSCORES] [LIMIT offset count]",
        "key [count [WITHVALUES]]",
        "[COUNT count] STREAMS key [key ...] id [id ...]",
        "key BEFORE|AFTER pivot item",
    ],
)
def test_usage_line_is_the_same_after_parsing_and_printing(line):
    assert " ".join(map(shown, read(line))) == line


def test_options_are_parsed_with_their_keywords():
    limit, seconds = read("[LIMIT offset count] [EX seconds|PERSIST]")
    assert (limit.token, [part.name for part in limit.parts]) == ("LIMIT", ["offset", "count"])
    assert seconds.oneof
    assert [(part.token, part.name) for part in seconds.parts] == [("EX", "seconds"), ("PERSIST", "")]
