"""The state machine of a typed node: it routes commands, and writes the snapshots and digests of all typed state."""
