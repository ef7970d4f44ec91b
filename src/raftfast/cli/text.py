"""Makes untrusted text safe to print, on one line and without control characters, and figures easy to read."""

import json
import sys

import click

# Made once, because `dump` prints millions of values.
_IN_ASCII = json.JSONEncoder(check_circular=False)
_IN_UTF8 = json.JSONEncoder(check_circular=False, ensure_ascii=False)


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
    text = (_IN_UTF8 if (sys.stdout.encoding or "").lower() == "utf-8" else _IN_ASCII).encode(value)
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else json.dumps(character)[1:-1] for character in text)


def short_size(nbytes: int) -> str:
    """Returns a size such as `912 bytes` or `96.4 MiB`."""
    for power, unit in ((30, "GiB"), (20, "MiB"), (10, "KiB")):
        if nbytes >> power:
            return f"{nbytes / (1 << power):.1f} {unit}"
    return f"{nbytes} bytes"


def short_time(seconds: float) -> str:
    """Returns a duration such as `40 ms`, `2.5 s` or `17 min`."""
    for length, unit in ((86400, "days"), (3600, "h"), (60, "min")):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.1f} s" if seconds >= 1 else f"{1000 * seconds:.0f} ms"


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    return character.encode("ascii", "backslashreplace").decode() if code > 0x7F else f"\\x{code:02x}"


def warn(text: str) -> None:
    """Prints a warning as one line on standard error."""
    click.echo(one_line(f"raftfast: {text}"), err=True)
