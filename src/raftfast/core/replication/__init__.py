"""The replication of one member's log: links, proposals, reads and snapshots, without any I/O."""
