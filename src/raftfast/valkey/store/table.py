"""The table of the store's commands. To add one, write a function with `@command(...)` in the module of its type.

A function takes the keyspace and its arguments. It returns a value for `resp.replies`, or raises ReplyError before
it has changed anything. The time of the command is `db.now`. A function must not use a clock, randomness (except
`db.random`) or anything else that could make two members differ. While it runs, it blocks the event loop of every
member.

`resp.table` says how the function's name, parameters and docstring become a row.
"""

from collections.abc import Callable

from raftfast.valkey.resp.replies import ReplyError, Value
from raftfast.valkey.resp.table import Row, find

from .keyspace import Keyspace

COMMANDS: dict[bytes, Row] = {}
"""All commands of the store by name, in capitals. `key_value_machine` puts the rows of the other modules into it."""


def commands[Run: Callable[..., Value]](group: str) -> tuple[list[Row], Callable[..., Callable[[Run], Run]]]:
    """Returns an empty list of rows, and the decorator that adds functions to it. `group` is a word like `string`."""
    rows: list[Row] = []

    def command(*marks: str, frees: bool = False) -> Callable[[Run], Run]:
        def add(run: Run) -> Run:
            rows.append(Row.of(run, marks, group=group, frees=frees))
            return run

        return add

    return rows, command


def execute(db: Keyspace, line: list[bytes]) -> Value:
    """Runs a command. Returns its value, or the ReplyError if it was refused."""
    try:
        value: Value = find(COMMANDS, line).call(db, line)
        return value
    except ReplyError as refusal:
        return refusal
