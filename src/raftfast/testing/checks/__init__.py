"""The checks of what Raft and raftfast promise, and the simulated callers whose answers they judge."""
