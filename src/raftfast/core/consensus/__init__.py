"""Raft without I/O: time, messages, proposals and completed writes go in, and orders come out.

Nothing in this folder has a clock, sockets, files, threads, logging or randomness of its own.
"""

from .base import RandomSource, Standing
from .leading import Progress, ProgressState
from .raft import Raft
from .update import InstalledSnapshot, RaftUpdate, Send

__all__ = [
    "InstalledSnapshot",
    "Progress",
    "ProgressState",
    "Raft",
    "RaftUpdate",
    "RandomSource",
    "Send",
    "Standing",
]
