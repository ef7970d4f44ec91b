"""Commands for the built-in store and their results, for tests that propose them without a client port."""

from __future__ import annotations

from io import BytesIO

from raftfast.valkey.resp.replies import ReplyError, Value, read_reply
from raftfast.valkey.store import now_ms, pack


def encode_command(*arguments: bytes | str | int, now: int | None = None) -> bytes:
    """Encodes a command for `node.propose`, as in `encode_command("SET", "key", b"value")`.

    Text is encoded as UTF-8, and integers as decimal digits. `now` is the time of the command in milliseconds since
    1970, by default the clock of this process. Raises TypeError for any other argument. The command itself is checked
    only when it is applied: an invalid one gets an error reply.
    """
    return pack(list(map(_as_bytes, arguments)), now_ms() if now is None else now)


def _as_bytes(argument: bytes | str | int) -> bytes:
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, str):
        return argument.encode()
    if isinstance(argument, int) and not isinstance(argument, bool):
        return b"%d" % argument
    raise TypeError(f"an argument must be bytes, str or int, not {type(argument).__name__}")


def decode_result(result: bytes | None) -> Value:
    """Decodes what the built-in store returns for a command: to bytes, an int, `OK`, None or a list.

    Raises ReplyError if the store refused the command, and ValueError if this is no valid result. Within a list, a
    refusal is returned as a ReplyError.
    """
    stream = BytesIO(result or b"")
    try:
        value = read_reply(stream)
        if stream.read(1):
            raise ValueError("there are extra bytes after it")
    except ValueError as error:
        raise ValueError(f"not a valid result of the key-value store: {error}") from None
    if isinstance(value, ReplyError):
        raise value
    return value
