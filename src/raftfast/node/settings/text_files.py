"""Reads the files that people edit by hand: secrets, passwords, users and settings."""

import codecs
import re
from contextlib import suppress
from pathlib import Path

from raftfast.errors import ConfigError

# Text that was pasted or concatenated may have a no-break space, a byte order mark or a colour code in front.
_COMMENT = re.compile(rb"(?:\s|\xc2\xa0|\xef\xbb\xbf|\x1b\[[0-9;]*m)*(?:#|(?://|;+|--)\s)")


def read_utf8(file: Path) -> bytes:
    """Returns the content of a file without a byte order mark. Raises OSError and ConfigError."""
    content = file.read_bytes()
    with suppress(UnicodeDecodeError):  # its text would show a byte of a secret
        if b"\0" not in content:  # UTF-16 without a mark would pass for UTF-8, and give another secret
            return content.decode("utf-8-sig").encode()
    raise ConfigError(f"{file} is not UTF-8: save it in that encoding")


def is_comment(line: bytes) -> bool:
    """Returns whether a line begins with `#`, or with `//`, `;` or `--` and a blank."""
    return _COMMENT.match(line) is not None


def secret_lines(content: bytes) -> list[bytes]:
    """Returns the secrets or passwords in a file: its lines without comments, empty lines and surrounding blanks.

    A file of a single word has no comment, because a generated password may begin with `#`.
    """
    text = content.removeprefix(codecs.BOM_UTF8)
    words = text.split()
    if len(words) == 1:
        return words
    return [line.strip() for line in text.splitlines() if line.strip() and not is_comment(line)]
