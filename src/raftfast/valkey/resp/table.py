"""Tables of commands, which are built from functions.

The store and the client port have a table each:

- The function's name, without a trailing `_`, is the command's name.
- Its parameters are the arguments, so their number gives the arity. The annotations say which of them are keys: `Key`
  is a key, `*pairs: Pair` are keys with a value after each, and `KeysAndTimeout` are keys except for the last argument.
  A `KeyCount` says how many keys follow. Of `StreamKeys`, the first half after the word STREAMS are keys.
- The arguments of `@command` are the flags of COMMAND, which must include `write` or `readonly`, and the ACL categories
  that do not follow from a flag.
- The first paragraph of the docstring is what COMMAND DOCS shows: a sentence, then a colon and the arguments as
  redis-cli shows them. Leave out the colon and the arguments if the parameters already say it.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from sys import maxsize
from typing import Any, Self

from .replies import ReplyError, StatusReply, Value, text

Key = bytes
Pair = bytes
KeysAndTimeout = bytes
KeyCount = bytes
StreamKeys = bytes

_CATEGORY_OF = {"admin": "admin", "pubsub": "pubsub", "readonly": "read", "write": "write"}
_CATEGORIES = {"connection", "dangerous", "transaction"}
"""ACL categories that do not follow from a flag."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A command."""

    name: str
    """The name, such as `get`. A subcommand has the name `cluster|nodes` and the function `cluster_nodes`."""
    words: int
    """How many words the name has."""
    run: Callable[..., Any]
    least: int
    most: int
    """How many words a command line may have, including the name."""
    keys: tuple[int, int, int] = (0, 0, 0)
    """The places of the first and the last key, and the step between them, as in COMMAND.

    If the step is 0, the argument before the first key is the number of keys. If it is -1, the keys are the first half
    of the words after STREAMS.
    """
    flags: tuple[str, ...]
    categories: frozenset[str]
    """The ACL categories of the command, without `@`."""
    writes: bool
    waits: bool
    """Whether the command can wait for data. The client's connection waits, never the function."""
    group: str
    summary: str
    usage: str = ""
    """The arguments, as shown to people."""
    frees: bool = False
    """Whether the command can only make the state smaller. If so, it is allowed while the disk is nearly full."""
    subcommands: dict[bytes, Row] = field(default_factory=dict)
    """Subcommands by name, in capitals."""

    @classmethod
    def of(cls, run: Callable[..., Any], marks: tuple[str, ...], **more: Any) -> Self:
        """Builds the row of a function. `marks` are flags, and ACL categories that do not follow from them."""
        command, _, subcommand = run.__name__.rstrip("_").partition("_")
        words = 2 if subcommand else 1
        _, *parameters = inspect.signature(run, annotation_format=Format.STRING).parameters.values()
        needed = sum(each.kind is each.POSITIONAL_OR_KEYWORD and each.default is each.empty for each in parameters)
        is_open = bool(parameters) and parameters[-1].kind is inspect.Parameter.VAR_POSITIONAL
        summary, _, usage = " ".join((run.__doc__ or "").partition("\n\n")[0].split()).partition(": ")
        categories = {_CATEGORY_OF.get(mark, mark) for mark in marks if mark in _CATEGORIES or mark in _CATEGORY_OF}
        return cls(
            name=f"{command}|{subcommand.replace('_', '-')}" if subcommand else command,
            words=words,
            run=run,
            least=words + needed,
            most=maxsize if is_open else words + len(parameters),
            keys=_keys(parameters, words),
            flags=tuple(mark for mark in marks if mark not in _CATEGORIES),
            categories=frozenset(categories | {"dangerous"} if "admin" in categories else categories),
            writes="write" in marks,
            waits="blocking" in marks,
            summary=f"{summary.rstrip('.')}.",
            usage=usage.rstrip(".") or _usage(parameters),
            **more,
        )

    @property
    def arity(self) -> int:
        """The number of words in a command line, as in COMMAND. Negative means "at least"."""
        return self.least if self.least == self.most else -self.least

    def keys_of(self, line: list[bytes]) -> list[bytes]:
        first, last, step = self.keys
        if step < 0:
            words = [word.upper() for word in line]
            streams = line[words.index(b"STREAMS") + 1 :] if b"STREAMS" in words else []
            return streams[: len(streams) // 2]
        if first and not step:
            count = line[first - 1]
            return line[first : first + int(count)] if count.isdigit() and len(count) < 9 else []
        return line[first : last + 1 + (len(line) if last < 0 else 0) : step] if first else []

    def check_arity(self, line: list[bytes]) -> None:
        """Raises ReplyError if the number of words does not match the arity that COMMAND shows."""
        if len(line) < self.least or len(line) > self.least == self.most:
            raise ReplyError(f"ERR wrong number of arguments for '{self.name}' command")

    def call(self, subject: object, line: list[bytes]) -> Any:
        """Runs the command for a keyspace or a client. Raises ReplyError."""
        if not self.least <= len(line) <= self.most:
            raise ReplyError(self._wrong_number(line))
        return self.run(subject, *line[self.words :])

    def _wrong_number(self, line: list[bytes]) -> str:
        if self.words == 1:
            return f"ERR wrong number of arguments for '{self.name}' command"
        title = self.name.partition("|")[0].upper()
        return f"ERR unknown subcommand or wrong number of arguments for '{text(line[1])}'. Try {title} HELP."


def put(table: dict[bytes, Row], row: Row) -> None:
    """Adds a command to a table. A subcommand is added to its parent command, which also gets a HELP subcommand."""
    name, _, subcommand = row.name.upper().encode().partition(b"|")
    if not subcommand:
        table[name] = row
        return
    parent = table.get(name)
    if parent is None or not parent.subcommands:
        parent = table[name] = _with_help(type(row), row.name.partition("|")[0], row.group, parent)
    parent.subcommands[subcommand] = row


def _with_help(kind: type[Row], name: str, group: str, alone: Row | None) -> Row:
    """Returns the parent row for subcommands. `alone` is what the command does without a subcommand, if anything."""
    rows: dict[bytes, Row] = {}

    def show(subject: object) -> Value:
        """Print this help."""
        lines = [f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
        for subcommand, row in sorted(rows.items(), key=lambda each: (each[0] == b"HELP", each[0])):
            lines += [f"{subcommand.decode()} {row.usage}".rstrip(), f"    {row.summary}"]
        return [StatusReply(line.encode()) for line in lines]

    rows[b"HELP"] = replace(kind.of(show, ("connection",), group=group), name=f"{name}|help", words=2, least=2, most=2)
    if alone is not None:
        return replace(alone, most=maxsize, subcommands=rows)
    summary = f"A container for subcommands. See {name.upper()} HELP."
    return replace(rows[b"HELP"], name=name, words=1, most=maxsize, summary=summary, subcommands=rows)


def _keys(parameters: list[inspect.Parameter], words: int) -> tuple[int, int, int]:
    """Returns the places of the keys. The command's name takes the first `words` places."""
    places = {each.annotation: place for place, each in enumerate(parameters, words)}
    if "KeyCount" in places:
        return places["KeyCount"] + 1, 0, 0
    if "StreamKeys" in places:
        return 1, 0, -1
    keys = ("Key", "Pair", "KeysAndTimeout")
    at = [place for place, each in enumerate(parameters, words) if each.annotation in keys]
    if not at:
        return 0, 0, 0
    last = parameters[at[-1] - words]
    if last.kind is last.VAR_POSITIONAL:
        return at[0], -2 if last.annotation == "KeysAndTimeout" else -1, 2 if last.annotation == "Pair" else 1
    return at[0], at[-1], 1


def _usage(parameters: list[inspect.Parameter]) -> str:
    """Returns the usage text for the parameters. Only the last argument, or the last pair, may be repeated."""
    names = [each.name.strip("_").replace("_", "-") for each in parameters]
    if parameters and parameters[-1].kind is inspect.Parameter.VAR_POSITIONAL:
        last = names.pop()
        repeated = names[-2:] if last == "pairs" else names[-1:] or [last]
        names.append(f"[{' '.join(repeated)} ...]")
    return " ".join(names)


def find(table: dict[bytes, Row], line: list[bytes]) -> Row:
    """Returns the row for a command line. Raises ReplyError if there is none."""
    row = table.get(line[0]) or table.get(line[0].upper())
    if row is None:
        shown = ""
        left = 128
        for argument in line[1:]:
            if left <= 0:
                break
            part = f"'{text(argument[:left])}' "
            left -= len(part)
            shown += part
        raise ReplyError(f"ERR unknown command '{text(line[0][:128])}', with args beginning with: {shown}")
    if not row.subcommands or len(line) == 1:
        return row
    found = row.subcommands.get(line[1].upper())
    if found is None:
        raise ReplyError(f"ERR unknown subcommand '{text(line[1][:128])}'. Try {row.name.upper()} HELP.")
    return found
