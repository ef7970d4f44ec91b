"""Command tables, replies and number formats, shared by the client port and the store."""

from __future__ import annotations

from .numbers import integer, parse_int
from .replies import (
    NO_LIST,
    OK,
    Encoded,
    Members,
    Push,
    ReplyError,
    StatusReply,
    Text,
    Value,
    decode_result,
    double,
    encode_reply,
    pieces_of,
    read_reply,
    size_of,
    split,
    text,
)
from .table import Key, KeyCount, Row, find, put

__all__ = [
    "NO_LIST",
    "OK",
    "Encoded",
    "Key",
    "KeyCount",
    "Members",
    "Push",
    "ReplyError",
    "Row",
    "StatusReply",
    "Text",
    "Value",
    "decode_result",
    "double",
    "encode_reply",
    "find",
    "integer",
    "parse_int",
    "pieces_of",
    "put",
    "read_reply",
    "size_of",
    "split",
    "text",
]
