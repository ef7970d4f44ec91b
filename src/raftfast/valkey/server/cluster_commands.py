"""The CLUSTER subcommands that change the members, and some simple queries (NODESCONF 3.2, 3.3).

The functions check their arguments in the same order as Redis, so that clients get the same error texts. The node and
its cluster state then check each change by their own rules.
"""

import ipaddress

from raftfast.config import BUS_PORT_OFFSET
from raftfast.core.metadata.keyslot import key_slot
from raftfast.records import SLOTS
from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import OK, ReplyError, Value, text

from .cluster_checks import checked_change
from .cluster_slot_commands import parse_node_id
from .command import Client, commands
from .kv.key_commands import indexed
from .request_parser import Reply

COMMANDS, command = commands("cluster")


# -- queries -------------------------------------------------------------------------------------------------------


@command("connection")
def cluster_myid(client: Client) -> Value:
    """Returns the id of this node."""
    return client.node.node_id


@command("connection")
def cluster_myshardid(client: Client) -> Value:
    """Returns the id of this node's shard."""
    return client.topology.cluster.shard_of(client.node.node_id) or client.node.status().shard_id


@command("connection")
def cluster_keyslot(client: Client, key: bytes) -> Value:
    """Returns the slot of a key."""
    return key_slot(key)


@command("readonly")
def cluster_countkeysinslot(client: Client, slot: bytes) -> Reply:
    """Returns the number of keys in a slot."""
    number = integer(slot)
    if not 0 <= number < SLOTS:
        raise ReplyError("ERR Invalid slot")
    return indexed(client, number, len)


@command("readonly")
def cluster_getkeysinslot(client: Client, slot: bytes, count: bytes) -> Reply:
    """Returns keys in a slot."""
    number = integer(slot)
    most = integer(count)
    if not 0 <= number < SLOTS or most < 0:
        raise ReplyError("ERR Invalid slot or number of keys")
    return indexed(client, number, lambda keys: keys[:most])


@command("connection")
def cluster_count_failure_reports(client: Client, node_id: bytes) -> Value:
    """Returns 0, because the leader detects failures without reports from others."""
    parse_node_id(client, node_id)
    return 0


@command("admin")
def cluster_saveconfig(client: Client) -> Value:
    """Accepted without effect, because every change is already stored."""
    return OK


@command("admin", alias="cluster|set-config-epoch")
def cluster_bumpepoch(client: Client, *anything: bytes) -> Value:
    """Accepted without effect, because epochs belong to shards."""
    return OK


@command("connection")
def cluster_getslotmigrations(client: Client) -> Value:
    """Returns an empty list, because this node runs no slot migrations."""
    return []


@command("admin")
def cluster_slot_stats(client: Client, order: bytes, by: bytes, *more: bytes) -> Value:
    """Not implemented yet."""
    raise ReplyError("ERR Cluster subcommand not implemented for the current protocol: SLOT-STATS")


# -- members -------------------------------------------------------------------------------------------------------


@command("admin")
async def cluster_meet(client: Client, ip: bytes, port: bytes, bus_port: bytes | None = None) -> Value:
    """Brings this node and another one into the same cluster: ip port [bus-port]."""
    base = integer(port, f"ERR Invalid base port specified: {text(port)}")
    if not 0 < base <= 65535:
        raise ReplyError("ERR Port number is out of range")
    bus = base + BUS_PORT_OFFSET
    if bus_port is not None:
        bus = integer(bus_port, f"ERR Invalid bus port specified: {text(bus_port)}")
    if not 0 < bus <= 65535:
        raise ReplyError("ERR Cluster bus port number is out of range")
    try:
        host = str(ipaddress.ip_address(text(ip)))
    except ValueError:
        raise ReplyError("ERR Invalid node address specified") from None
    await client.node.meet(host, base, bus)
    return OK


@command("admin")
async def cluster_forget(client: Client, node_id: bytes) -> Value:
    """Removes a node from the cluster."""
    node = client.node
    wanted = text(node_id)
    if wanted == node.node_id:
        raise ReplyError("ERR I tried hard but I can't forget myself...")

    def check() -> None:
        if node.cluster.primary_of(node.node_id) == wanted:
            raise ReplyError("ERR Can't forget my master!")

    if ":" not in wanted:  # not a name; an unknown id is a success, because tools send FORGET to every node
        async with checked_change(client, check):
            await node.forget(wanted)
    return OK


def _check_is_member(client: Client, node_id: bytes) -> None:
    if text(node_id) not in client.node.cluster.nodes:
        raise ReplyError("ERR invalid node id")


@command("admin")
async def cluster_addvoter(client: Client, node_id: bytes) -> Value:
    """Turns a learner into a voter."""
    async with checked_change(client, lambda: _check_is_member(client, node_id)):
        await client.node.add_voter(text(node_id))
    return OK


@command("admin")
async def cluster_delvoter(client: Client, node_id: bytes) -> Value:
    """Turns a voter into a learner."""
    async with checked_change(client, lambda: _check_is_member(client, node_id)):
        await client.node.del_voter(text(node_id))
    return OK


@command("admin")
async def cluster_raft(client: Client, change: bytes, node_id: bytes) -> Value:
    """Adds or removes a voter: (ADD-VOTER|DEL-VOTER) node-id."""
    match change.upper():
        case b"ADD-VOTER":
            return await cluster_addvoter(client, node_id)
        case b"DEL-VOTER":
            return await cluster_delvoter(client, node_id)
    raise ReplyError("ERR unknown subcommand or wrong number of arguments for 'RAFT'. Try CLUSTER HELP.")


@command("admin")
async def cluster_reset(client: Client, *how: bytes) -> Value:
    """Resets this node, which then has a new id and no cluster: [HARD|SOFT]."""
    # HARD and SOFT do the same; a node never keeps its keys
    if len(how) > 1 or (how and how[0].upper() not in (b"HARD", b"SOFT")):
        raise ReplyError("ERR syntax error")
    node = client.node
    is_alone = not set(node.cluster.nodes) - {node.node_id}  # otherwise other members still have all keys
    if is_alone and client.port.store is not None and client.port.store.size:
        raise ReplyError("ERR CLUSTER RESET can't be called with master nodes containing keys")
    await node.reset()
    client.node_id = node.node_id
    return OK
