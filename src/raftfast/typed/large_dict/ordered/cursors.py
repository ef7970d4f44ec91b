"""Turns the last entry of a page into a text for URLs, and back.

A cursor is Base64 of a checksum and the entry. The checksum also covers the query, so it finds damage and mistakes.
Anyone can compute it. But an entry only narrows a range, so no cursor leads to rows that its query would not return.
"""

import base64
import zlib
from contextlib import suppress

_CHECKSUM_BYTES = 4


def cursor_for(entry: bytes, query: bytes) -> str:
    """`query` identifies the index, the direction and the fixed values."""
    checksum = zlib.crc32(entry, zlib.crc32(query)).to_bytes(_CHECKSUM_BYTES)
    return base64.urlsafe_b64encode(checksum + entry).rstrip(b"=").decode()


def entry_in(cursor: str, query: bytes, fixed: bytes) -> bytes:
    """Returns the entry of a cursor, which must begin with `fixed`. Raises ValueError for any other text."""
    if not isinstance(cursor, str):
        raise TypeError(f"after must be the cursor of the page before, not {type(cursor).__name__}")
    with suppress(ValueError):
        entry = base64.urlsafe_b64decode(cursor + "==")[_CHECKSUM_BYTES:]
        if entry and entry.startswith(fixed) and 0 not in entry and cursor_for(entry, query) == cursor:
            return entry
    raise ValueError("after is no cursor of this query: it is damaged, or has another index, direction or fixed value")
