"""Raft without I/O: time, messages, proposals and completed writes go in, and orders come out."""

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
