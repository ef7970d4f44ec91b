"""Makes untrusted text safe to print: on one line, without control characters."""

from __future__ import annotations

import json
import sys

__all__ = ["json_line", "one_line", "printable"]


def printable(text: str) -> str:
    """Returns `text` with each unprintable character replaced by a backslash escape. Spaces stay.

    Bytes that were not valid UTF-8 (surrogate escapes) become `\\xNN`.
    """
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else _escape(character) for character in text)


def one_line(text: str) -> str:
    """Returns `text` on one line: each run of white space becomes one space, the rest is as in `printable`."""
    return printable(" ".join(text.split()))


def json_line(value: object) -> str:
    """Returns a value as JSON for standard output. Escapes what is unprintable, or missing in the output's encoding."""
    text = json.dumps(value, ensure_ascii=(sys.stdout.encoding or "").lower() != "utf-8")
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else json.dumps(character)[1:-1] for character in text)


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    return character.encode("ascii", "backslashreplace").decode() if code > 0x7F else f"\\x{code:02x}"
