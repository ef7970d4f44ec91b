"""The version of raftfast. `pyproject.toml` repeats it, and a test compares the two."""

from __future__ import annotations

from typing import Final

__all__ = ["LEVEL", "LEVELS", "VERSION"]

VERSION: Final = "0.3.0"

LEVELS: Final = {2: "0.2", 3: "0.3"}
"""The first release that knows a level. Every release knows level 1."""

LEVEL: Final = max(LEVELS)
"""The highest level that this release knows. A release that changes what members store or replicate raises it."""
