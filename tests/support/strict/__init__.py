"""The simulator with the checks that judge only raftfast. All of raftfast's own runs use it."""

from .checks import StrictChecks
from .node import StrictNode
from .simulation import StrictSimulation

__all__ = ["StrictChecks", "StrictNode", "StrictSimulation"]
