"""A disk on which one call hangs, for the files of some nodes, until the test releases it.

The call waits for an event that the test sets, not for a time. If the event loop waited for the disk, nothing would set
the event, and the test would fail.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from node_fixtures import use_python_writer
from platforms import path_of
from raftfast import Node
from raftfast.runtime.storage import Disk

__all__ = ["Hang", "hanging"]


class Hang:
    """Makes one disk call hang, for those files of some nodes whose path below the node's folder contains `part`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, longest: float) -> None:
        use_python_writer(monkeypatch)
        self._monkeypatch = monkeypatch
        self._longest = longest
        self._released = threading.Event()
        self._began = threading.Event()
        self.timed_out = False

    def begin(self, nodes: list[Node], call: str, part: str) -> None:
        working = getattr(Disk, call)
        folders = [str(node.directory) for node in nodes]

        def hang(disk: Disk, target, *args):
            path = path_of(target)
            meant = any(path.startswith(folder) and part in path[len(folder) :] for folder in folders)
            if meant and not self._released.is_set():
                self._began.set()
                if not self._released.wait(self._longest):
                    self.timed_out = True
            return working(disk, target, *args)

        self._monkeypatch.setattr(Disk, call, hang)

    @property
    def began(self) -> bool:
        return self._began.is_set()

    def release(self) -> None:
        self._released.set()


def hanging(monkeypatch: pytest.MonkeyPatch, longest: float) -> Iterator[Hang]:
    """The body of a fixture. A call that hangs for `longest` seconds fails the test."""
    made = Hang(monkeypatch, longest)
    yield made
    made.release()
    assert not made.timed_out, "the loop waited for the disk"
