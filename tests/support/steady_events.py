"""Counts the events that nodes handle on the steady path."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from raftfast.core.member import steady

__all__ = ["count_steady_events"]


def count_steady_events(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Returns a counter that grows with each event of a later turn, by the path and the kind of event."""
    done: Counter[str] = Counter()

    def count(path: type, name: str) -> None:
        real = getattr(path, name)

        def counted(*args: Any) -> Any:
            step = real(*args)
            done[f"{path.__name__}.{name}"] += step is not None
            return step

        monkeypatch.setattr(path, name, counted)

    for path in (steady.LeaderPath, steady.FollowerPath):
        for name in ("on_commands", "on_message", "on_stored"):
            count(path, name)
    return done
