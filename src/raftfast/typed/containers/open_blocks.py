"""Finds the lease of a `with` block that ends, if several blocks use the same lock object."""

from __future__ import annotations

from types import FrameType
from typing import Generic, TypeVar

__all__ = ["OpenBlocks"]

_L = TypeVar("_L")


class OpenBlocks(Generic[_L]):
    """The blocks of one lock object that have begun and not ended. May be used from any thread.

    Several are open only if all but the last have lost the lock. A block may end in another task or thread than it
    began in, for example in a generator. So the frame of its `with` statement identifies it. If that differs too, as
    with an `ExitStack`, the task or thread decides. Otherwise the oldest block ends, which leaves the holder its lock.
    """

    def __init__(self) -> None:
        self._blocks: dict[_L, tuple[FrameType | None, object]] = {}

    def begin(self, lease: _L, frame: FrameType | None, runner: object) -> None:
        """Notes a block that a task or a thread, the `runner`, begins."""
        self._blocks[lease] = (frame, runner)

    def end(self, frame: FrameType | None, runner: object) -> _L:
        """Returns the lease of the block that ends, and forgets it. Raises RuntimeError if no block is open."""
        while blocks := self._blocks.copy():
            if len(blocks) == 1:
                (lease,) = blocks
            else:
                likeness = {each: (its[0] is frame, its[1] is runner) for each, its in blocks.items()}
                lease = max(reversed(likeness), key=likeness.__getitem__)  # of nested blocks the inner one ends
                if not any(likeness[lease]):
                    lease = next(iter(blocks))
            if self._blocks.pop(lease, None) is not None:  # else another thread has ended it meanwhile
                return lease
        raise RuntimeError("the block of a lock ends, but none has begun")
