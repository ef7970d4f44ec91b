"""Raft and the rules of a cluster, without any I/O. Time and randomness are arguments, so a simulator can drive it.

`consensus` is Raft, and `metadata` says what entries mean. `replication` has proposals, reads and InstallSnapshot.
`membership` decides who belongs to the cluster. `member` combines them, and `context` is the data that they share.
"""
