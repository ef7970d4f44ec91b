"""The node of this process. The import starts nothing, so `migrate` and other commands need no running cluster."""

from raftfast import blocking

node = blocking.Node.from_env()
visits = node.counter("visits")
