"""The replication of one member's log: links, proposals, reads and snapshots, without any I/O.

It has the data that all parts of a member share, and never imports `membership`.
"""
