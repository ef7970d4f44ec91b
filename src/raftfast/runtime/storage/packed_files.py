"""Recognizes a compressed file or an archive by its first bytes, so that an error can name the cause."""

from __future__ import annotations

import re

__all__ = ["START_BYTES", "refusal_of_packed"]

START_BYTES = 512
"""How much of a file `refusal_of_packed` needs."""

_COMPRESSORS = {
    "gzip": rb"\x1f\x8b",
    "bzip2": rb"BZh[1-9]",
    "xz": rb"\xfd7zXZ\x00",
    "lzma": rb"\x5d\x00\x00",
    "zstd": rb"(?:\x50\x2a\x4d\x18.{8})?\x28\xb5\x2f\xfd",  # pzstd puts the frame's size first
    "lz4": rb"\x04\x22\x4d\x18|\x02\x21\x4c\x18",
}
_ARCHIVES = {"zip": rb"PK\x03\x04", "7z": rb"7z\xbc\xaf\x27\x1c", "tar": rb".{257}ustar(?:  )?\x00"}


def refusal_of_packed(start: bytes) -> str:
    """Returns what to do with a file that begins with these bytes, or an empty string if it is not packed.

    Ask only about a file that was refused: the user's data in a valid one may look like a tar header.
    """
    for name, signature in _COMPRESSORS.items():
        if re.match(signature, start, re.DOTALL):
            return f"the file is compressed with {name}: decompress it first"
    for name, signature in _ARCHIVES.items():
        if re.match(signature, start, re.DOTALL):
            return f"the file is a {name} archive: extract it first"
    return ""
