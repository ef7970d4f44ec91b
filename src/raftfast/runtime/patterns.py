"""Glob patterns for keys and channels, as in KEYS, SCAN and PSUBSCRIBE.

Supports `*`, `?`, `[a-z]`, `[^a]` and a backslash before a literal character.
"""

import re
from collections.abc import Callable

MAX_PATTERN_BYTES = 256
"""Maximum length of a client's pattern. Longer ones take long to compile and to match."""


def glob(pattern: bytes) -> Callable[[bytes], object]:
    """Returns a function that tests whether a name matches.

    **Cost** of one test: at most the length of the name times the length of the pattern.
    """
    if pattern == b"*":
        return lambda name: True
    segments = [b""]
    position = 0
    while position < len(pattern):
        if pattern[position] == 42:  # *
            segments.append(b"")
            position += 1
        else:
            part, position = _glob_atom(pattern, position)
            segments[-1] += part
    first, *rest = segments
    if rest:
        # Between two stars the leftmost match is always sufficient, so backtracking is never needed. Atomic groups
        # prevent it, and no pattern can make the search take exponential time.
        first += b"".join(b"(?>.*?" + segment + b")" for segment in rest[:-1] if segment) + b".*" + rest[-1]
    return re.compile(first, re.DOTALL).fullmatch


def _glob_atom(pattern: bytes, position: int) -> tuple[bytes, int]:
    """Returns the regular expression for one element that is not a star, and where the next element begins."""
    byte = pattern[position : position + 1]
    if byte == b"?":
        return b".", position + 1
    if byte == b"[":
        return _glob_class(pattern, position + 1)
    if byte == b"\\" and position + 1 < len(pattern):
        return re.escape(pattern[position + 1 : position + 2]), position + 2
    return re.escape(byte), position + 1


def _glob_class(pattern: bytes, position: int) -> tuple[bytes, int]:
    """Translates a character class, starting after its `[`. As in Redis, an unclosed class ends with the pattern."""
    negated = pattern[position : position + 1] == b"^"
    position += negated
    ranges = b""
    while position < len(pattern) and pattern[position] != 93:  # ]
        if pattern[position] == 92 and position + 1 < len(pattern):  # backslash
            ranges += b"\\x%02x" % pattern[position + 1]
            position += 2
        elif pattern[position + 1 : position + 2] == b"-" and position + 2 < len(pattern):
            first, last = sorted((pattern[position], pattern[position + 2]))
            ranges += b"\\x%02x-\\x%02x" % (first, last)
            position += 3
        else:
            ranges += b"\\x%02x" % pattern[position]
            position += 1
    if not ranges:
        return b"." if negated else b"(?!)", position + 1
    return b"[%b%b]" % (b"^" if negated else b"", ranges), position + 1
