"""The node that a service embeds: an asyncio object with the public calls.

`node.py` defines it. The other modules check its arguments and connect it to the process: signals, threads,
environment.
"""

from .cluster_calls import ValkeyCluster
from .node import Node
from .session import Session

__all__ = ["Node", "Session", "ValkeyCluster"]
