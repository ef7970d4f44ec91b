"""Reads the source of a command, and of the user's functions and records that it names.

That gives a digest of each part, and finds the usual causes of nondeterminism. It misses what it can't reach by name,
such as the code of a library. Without source files it finds nothing.
"""

from .reader import Source, Sources

__all__ = ["Source", "Sources"]
