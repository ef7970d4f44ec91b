"""The CLUSTER subcommands about slots and replicas, for nodes with the built-in store.

Such a cluster is one shard (see `topology`): all members have all keys, the leader is the primary of all slots, and the
others are its replicas. A command that asks for this state succeeds and changes nothing, which common tools rely on. A
command that asks for another state is refused. FAILOVER hands over leadership.
"""

from raftfast.valkey.resp.replies import OK, ReplyError, Value, text
from raftfast.valkey.server.cluster_checks import check_state
from raftfast.valkey.server.cluster_slot_commands import (
    failover_option,
    parse_node_id,
    parse_slot,
    parse_slot_ranges,
)
from raftfast.valkey.server.command import Client, commands

_ONE_SHARD = "ERR Every node has all keys, so slots cannot be removed or moved"

COMMANDS, command = commands("cluster")


@command("admin")
def cluster_addslots(client: Client, slot: bytes, *slots: bytes) -> Value:
    """Accepted without effect, because all nodes have all slots."""
    for each in (slot, *slots):
        parse_slot(each)
    return OK


@command("admin")
def cluster_addslotsrange(client: Client, start_slot: bytes, end_slot: bytes, *pairs: bytes) -> Value:
    """Accepted without effect, because all nodes have all slots."""
    parse_slot_ranges("addslotsrange", start_slot, end_slot, *pairs)
    return OK


@command("admin")
def cluster_delslots(client: Client, slot: bytes, *slots: bytes) -> Value:
    """Refused, because all nodes have all slots."""
    raise ReplyError(_ONE_SHARD)


@command("admin")
def cluster_delslotsrange(client: Client, start_slot: bytes, end_slot: bytes, *pairs: bytes) -> Value:
    """Refused, because all nodes have all slots."""
    raise ReplyError(_ONE_SHARD)


@command("admin")
def cluster_flushslots(client: Client) -> Value:
    """Refused, because all nodes have all slots."""
    raise ReplyError(_ONE_SHARD)


@command("admin")
def cluster_setslot(client: Client, slot: bytes, action: bytes, *rest: bytes) -> Value:
    """Accepted without effect, because slots never move: slot STABLE [TIMEOUT milliseconds]."""
    parse_slot(slot)
    if action.upper() != b"STABLE":
        raise ReplyError(_ONE_SHARD)
    return OK


@command("admin")
async def cluster_replicate(client: Client, node_id: bytes, *rest: bytes) -> Value:
    """Accepted without effect, because every node already has all keys."""
    if text(node_id) == client.node.node_id:
        raise ReplyError("ERR Can't replicate myself")
    await check_state(client, lambda: parse_node_id(client, node_id))
    return OK


@command("admin")
async def cluster_failover(client: Client, *option: bytes) -> Value:
    """Hands leadership over to this node: [FORCE|TAKEOVER]."""
    failover_option(option)
    node = client.node

    def check() -> None:
        if client.topology.cluster.is_primary(node.node_id):
            raise ReplyError("ERR You should send CLUSTER FAILOVER to a replica")

    await check_state(client, check)
    if await node.transfer_leadership() != node.node_id:
        raise ReplyError("ERR manual failover aborted")
    return OK
