"""`raftfast.nodesconf` for type checkers. It never runs, because the package gives this name to the twin in use.

A stub would not do: pyright warns of a stub that has no source.
"""

from raftfast.hot.nodesconf_py import *  # noqa: F403
