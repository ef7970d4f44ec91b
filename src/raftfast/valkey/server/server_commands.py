"""Commands about the server: COMMAND, DEBUG, TIME and SHUTDOWN.

INFO is in `info`, CONFIG in `config_commands`.
"""

import time

from raftfast.valkey.resp.replies import Encoded, Members, ReplyError, StatusReply, Value, encode_reply
from raftfast.valkey.resp.table import Row, find

from .command import Client, commands
from .request_parser import Parts, Reply
from .usage import arguments_of

COMMANDS, command = commands("server")


@command("admin", in_transaction="refused")
def shutdown(client: Client, *options: bytes) -> Value:
    """Stops the node: [NOSAVE|SAVE] [NOW] [FORCE]."""
    # the options have no effect, because everything is already stored
    given = {option.upper() for option in options}
    if not given <= {b"NOSAVE", b"SAVE", b"NOW", b"FORCE"} or {b"NOSAVE", b"SAVE"} <= given:
        raise ReplyError("ERR syntax error")
    if client.port.shutdown is None:
        raise ReplyError("ERR SHUTDOWN is not available: stop the program that runs this node")
    client.closing = True
    client.port.shutdown()
    return Encoded()


@command("connection", "fast")
def time_(client: Client) -> Value:
    """Returns the time of this node's clock."""
    seconds, nanoseconds = divmod(time.time_ns(), 1_000_000_000)
    return [f"{seconds}", f"{nanoseconds // 1000}"]


@command("admin")
def debug_digest(client: Client) -> Reply:
    """Returns 40 hex digits that are the same for the same state."""
    steps = client.node.digest_steps()
    return Parts(encode_reply(StatusReply(digits.encode())) if digits else b"" for digits in steps)


# -- COMMAND -------------------------------------------------------------------------------------------------------


@command("connection")
def command_(client: Client) -> Value:
    """Returns details about all commands."""
    return [*map(_entry, client.port.commands.values())]


@command("connection")
def command_count(client: Client) -> Value:
    """Returns the number of commands."""
    return len(client.port.commands)


@command("connection")
def command_list(client: Client) -> Value:
    """Returns the names of all commands."""
    return [row.name for row in client.port.commands.values()]


@command("connection")
def command_info(client: Client, *names: bytes) -> Value:
    """Returns details about the given commands, or about all: [name ...]."""
    return [None if row is None else _entry(row) for row in _named(client, names)]


@command("connection")
def command_docs(client: Client, *names: bytes) -> Value:
    """Returns documentation for the given commands, or for all: [name ...]."""
    return {row.name: _docs(row) for row in _named(client, names) if row is not None}


def _docs(row: Row) -> Value:
    found: dict[str, Value] = {"summary": row.summary, "since": "0.1.0", "group": row.group}
    if row.usage:
        found["arguments"] = arguments_of(row.usage)
    if row.subcommands:
        found["subcommands"] = {each.name: _docs(each) for each in row.subcommands.values()}
    return found


def _named(client: Client, names: tuple[bytes, ...]) -> list[Row | None]:
    """Returns the row of each given command, None for an unknown one. Returns all rows if no name is given."""
    if not names:
        return list(client.port.commands.values())
    rows: list[Row | None] = []
    for name in names:
        head, _, tail = name.upper().partition(b"|")
        row = client.port.commands.get(head)
        rows.append(row.subcommands.get(tail) if row is not None and tail else row)
    return rows


def _entry(row: Row) -> Value:
    """Returns a row in the format of COMMAND, a list of ten elements."""
    is_movable = row.keys[0] > 0 >= row.keys[2]
    flags = (*row.flags, "movablekeys") if is_movable else row.flags
    return [
        row.name,
        row.arity,
        Members(StatusReply(flag.encode()) for flag in flags),
        *((0, 0, 0) if is_movable else row.keys),
        Members(StatusReply(b"@" + name.encode()) for name in sorted(row.categories)),
        [],
        [],
        [*map(_entry, row.subcommands.values())],
    ]


@command("connection")
def command_getkeys(client: Client, command: bytes, *arguments: bytes) -> Value:
    """Returns the keys in a command line: command [argument ...]."""
    line = [command, *arguments]
    try:
        row = find(client.port.commands, line)
    except ReplyError:
        raise ReplyError("ERR Invalid command specified") from None
    if not row.least <= len(line) <= row.most:
        raise ReplyError("ERR Invalid number of arguments specified for command")
    if not row.keys[0]:
        raise ReplyError("ERR The command has no key arguments")
    return row.keys_of(line)
