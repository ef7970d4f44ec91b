"""Transactions: several commands in one log entry. An entry is applied as a whole, so no client sees a part of it.

WATCH is a log entry, too. It makes all members record when the key changes. For other keys this is not recorded.
"""

from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import MAX_REPLY_BYTES, NO_LIST, TOO_LARGE, ReplyError, Value, size_of
from raftfast.valkey.resp.table import Key

from .keyspace import Keyspace
from .table import COMMANDS, commands, execute

ROWS, command = commands("log")


@command("write", "fast")
def watch(db: Keyspace, key: Key, *keys: Key) -> Value:
    """Records changes of keys from now on. Returns a number that EXEC needs to detect them."""
    for each in (key, *keys):
        db.watch(each)
    return db.index or 0


@command("write")
def exec_(db: Keyspace, watched: bytes, *rest: bytes) -> Value:
    """Runs commands, unless a watched key was changed.

    `watched` is the number of watched keys. Then follow these keys, each with the number that WATCH returned for it,
    and the commands, each preceded by the number of its words. Once the replies exceed 64 MiB, commands that only read
    are refused.
    """
    start = 2 * integer(watched)
    if not 0 <= start <= len(rest):
        raise ReplyError("ERR not a transaction")
    lines = _lines(rest[start:])
    if any(db.has_changed(key, integer(since)) for key, since in zip(rest[:start:2], rest[1:start:2], strict=True)):
        return NO_LIST
    replies: list[Value] = []
    error = size_of(TOO_LARGE)
    left = MAX_REPLY_BYTES - error * (len(lines) + 1)  # leaves room for an error in place of each reply
    made = 0
    for line in lines:
        row = COMMANDS.get(line[0].upper())
        # also count replies that were dropped as too large: otherwise a short line could block all members for long
        is_run = made <= MAX_REPLY_BYTES or row is None or row.writes
        reply = execute(db, line) if is_run else TOO_LARGE
        size = size_of(reply)
        made += size
        if size > left + error:
            reply = TOO_LARGE
            size = error
        left -= size - error
        replies.append(reply)
    return replies


@command("write")
def execif(db: Keyspace, length: bytes, *rest: bytes) -> Value:
    """Runs EXEC, unless one of some reads has another result than a script has seen.

    `length` is the number of words that have the reads. Each read is preceded by the number of its words, and its last
    word is the integer that it must return. The arguments of EXEC follow.
    """
    start = integer(length)
    if not 0 <= start < len(rest):
        raise ReplyError("ERR not a transaction")
    for *line, expected in _lines(rest[:start]):
        if not line or line[0] not in (b"DBSIZE", b"KEYSUM"):
            raise ReplyError("ERR not a transaction")
        if execute(db, line) != integer(expected):
            return NO_LIST
    return exec_(db, *rest[start:])


def _lines(rest: tuple[bytes, ...]) -> list[list[bytes]]:
    """Splits the words into commands. Raises ReplyError if they are malformed, or if one is EXEC or WATCH."""
    lines = []
    start = 0
    while start < len(rest):
        end = start + 1 + integer(rest[start])
        line = list(rest[start + 1 : end])
        if not start < end - 1 < len(rest) or line[0].upper() in (b"EXEC", b"EXECIF", b"WATCH"):
            raise ReplyError("ERR not a transaction")
        lines.append(line)
        start = end
    return lines
