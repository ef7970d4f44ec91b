"""The encoding of commands in the log: the time of the command, the protocol of its reply, and its arguments.

The format is `<milliseconds>,<2 or 3>,<length>,…:<bytes>`: one list of numbers, then the arguments unchanged. The
numbers contain no newline, so most commands need no escaping in the log.
"""

import time
from collections.abc import Sequence


def now_ms() -> int:
    """Returns the clock of this process, in milliseconds since 1970. Must never be called when a command is applied."""
    return time.time_ns() // 1_000_000


def pack(arguments: Sequence[bytes], now: int, *, resp3: bool = False) -> bytes:
    """Encodes a command for `node.propose`, with its time. The reply uses RESP3 if `resp3` is set, else RESP2."""
    lengths = b",".join([b"%d" % len(argument) for argument in arguments])
    return b"%d,%d,%b:%b" % (now, 3 if resp3 else 2, lengths, b"".join(arguments))


def decode_command(command: bytes) -> tuple[int, bool, list[bytes]]:
    """Returns a command's time, whether its reply uses RESP3, and its arguments. Raises ValueError if it is invalid."""
    start = command.find(b":") + 1
    head = command[: max(start - 1, 0)]
    if head.translate(None, b"0123456789,"):
        raise ValueError("it does not begin with numbers")
    now, protocol, *lengths = map(int, head.split(b","))
    arguments = []
    for length in lengths:
        end = start + length
        arguments.append(command[start:end])
        start = end
    if now >> 63 or protocol not in (2, 3) or not arguments or start != len(command):
        raise ValueError("its numbers are invalid")
    return now, protocol == 3, arguments


def verb_of(command: bytes) -> bytes:
    """Returns the name of a command in capitals, very quickly. For an invalid command the result is undefined."""
    head, _, start = command[:64].partition(b":")
    length = head.split(b",", 3)[2:3]
    return start[: int(length[0])].upper() if length and length[0].isdigit() else b""
