"""Decides which records the compiled codec may hide from Python's garbage collector.

A full collection visits each record and blocks the event loop meanwhile, only to look for cycles. So the codec hides
the *flat* records of a `State` and of the arguments of its commands. Their hints allow only numbers, strings, times,
enums, tuples and other flat records, and they really hold nothing else. A hidden record is still freed with its last
reference.

A program may later give a hidden record a reference that its hints don't have. The next snapshot reveals such a record.
If it has left the state before that as a part of a cycle, the cycle is never freed. So a class is never hidden if it
is likely to get such references: see `expose`.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from functools import cached_property
from pathlib import PurePath
from uuid import UUID

from .records import RecordShape

__all__ = ["EXPOSED", "LASTING", "expose"]

LASTING = (Enum, UUID, PurePath)
"""The classes of values that the collector knows, but that never refer to a record."""

EXPOSED: set[type] = set()
"""The classes whose records are never hidden."""


def expose(records: Iterable[RecordShape]) -> None:
    """Notes the classes that the program's code may give further attributes. Takes those of a type, innermost first.

    A `cached_property` may keep an object that refers to its record. A `__post_init__` or the like may give the
    records inside its own a reference to their parent.
    """
    inner: list[type] = []
    for record in records:
        caches = any(isinstance(each, cached_property) for base in record.kind.__mro__ for each in vars(base).values())
        if caches:
            EXPOSED.add(record.kind)
        if record.adapter.derive is not None:
            EXPOSED.update(inner)
        inner.append(record.kind)
