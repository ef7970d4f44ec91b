"""The applications for Valkey and Redis. Only the command line imports them.

`server` is the client port, `store` the replicated keyspace, and `resp` has what both share. `governor` is the failover
of stock servers.
"""
