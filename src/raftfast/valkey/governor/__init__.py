"""Failover for stock Valkey and Redis servers: one member beside each server, and the members decide by Raft.

| file | content |
|---|---|
| `reports` | what the servers say of themselves |
| `lineage` | the histories of the primaries, by which the data of servers is compared |
| `group` | what the members have agreed on |
| `election` | which server becomes the primary |
| `decisions` | what the leader proposes |
| `orders` | what a member tells its server |
| `advice` | what the operator should know; logs lasting trouble once |
| `connection` | questions and orders for the server |
| `contents` | compares the data of two servers by reading it |
| `comparison` | lets the leader compare the rivals in an election |
| `keeper` | keeps one server in its role |
| `governor` | the member: exchanges reports with the others, and decides if it leads |
| `sentinel` | the commands and messages of a Sentinel, for clients |
"""

from .connection import ServerConnection
from .governor import Governor
from .group import Group
from .sentinel import announce_switches, sentinel_commands

__all__ = ["Governor", "Group", "ServerConnection", "announce_switches", "sentinel_commands"]
