"""The CLUSTER subcommands that assign slots, primaries and replicas, for nodes without the built-in store.

`cluster_one_shard_commands` has the same subcommands for nodes with the store. `cluster_checks` says how changes are
checked.
"""

from raftfast.records import SLOTS
from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import OK, ReplyError, Value, text

from .cluster_checks import check_state, checked_change
from .command import Client, commands

COMMANDS, command = commands("cluster")


def parse_slot(raw: bytes) -> int:
    """Returns the slot that `raw` names. Raises ReplyError if it is not a valid slot."""
    refusal = "ERR Invalid or out of range slot"
    slot = integer(raw, refusal)
    if not 0 <= slot < SLOTS:
        raise ReplyError(refusal)
    return slot


def parse_node_id(client: Client, raw: bytes) -> str:
    """Returns the member id that `raw` names. Raises ReplyError if there is no such member."""
    wanted = text(raw)
    if wanted not in client.node.cluster.nodes:
        raise ReplyError(f"ERR Unknown node {wanted}")
    return wanted


def parse_slot_ranges(command: str, *pairs: bytes) -> list[int]:
    """Returns the slots of the ranges `first last first last …` in order, with repeated ones. Raises ReplyError."""
    if len(pairs) % 2:
        raise ReplyError(f"ERR wrong number of arguments for 'cluster|{command}' command")
    named: list[int] = []
    for first, last in zip(map(parse_slot, pairs[::2]), map(parse_slot, pairs[1::2]), strict=True):
        if first > last:
            raise ReplyError(f"ERR start slot number {first} is greater than end slot number {last}")
        if len(named) <= SLOTS:  # a longer list must contain a repeated slot, which is refused anyway
            named += range(first, last + 1)
    return named


# -- slots ---------------------------------------------------------------------------------------------------------


def _check_slots(client: Client, named: list[int], *, owned: bool) -> None:
    """Raises ReplyError if a slot is repeated, or if it has an owner and `owned` is false, or the reverse."""
    assigned = client.node.cluster.assigned_bits()
    seen = 0
    for slot in named:
        if bool(assigned >> slot & 1) != owned:
            raise ReplyError(f"ERR Slot {slot} is already {'unassigned' if owned else 'busy'}")
        if seen >> slot & 1:
            raise ReplyError(f"ERR Slot {slot} specified multiple times")
        seen |= 1 << slot


async def _change_slots(client: Client, named: list[int], *, add: bool) -> Value:
    async with checked_change(client, lambda: _check_slots(client, named, owned=not add)):
        if add:
            await client.node.valkey.add_slots(named)
        else:
            await client.node.valkey.del_slots(named)
    return OK


@command("admin")
async def cluster_addslots(client: Client, slot: bytes, *slots: bytes) -> Value:
    """Assigns slots to this node."""
    return await _change_slots(client, [*map(parse_slot, (slot, *slots))], add=True)


@command("admin")
async def cluster_delslots(client: Client, slot: bytes, *slots: bytes) -> Value:
    """Removes slots from their owners."""
    return await _change_slots(client, [*map(parse_slot, (slot, *slots))], add=False)


@command("admin")
async def cluster_addslotsrange(client: Client, start_slot: bytes, end_slot: bytes, *pairs: bytes) -> Value:
    """Assigns ranges of slots to this node."""
    return await _change_slots(client, parse_slot_ranges("addslotsrange", start_slot, end_slot, *pairs), add=True)


@command("admin")
async def cluster_delslotsrange(client: Client, start_slot: bytes, end_slot: bytes, *pairs: bytes) -> Value:
    """Removes ranges of slots from their owners."""
    return await _change_slots(client, parse_slot_ranges("delslotsrange", start_slot, end_slot, *pairs), add=False)


@command("admin")
async def cluster_flushslots(client: Client) -> Value:
    """Removes all slots from this node."""
    await client.node.barrier()  # another member may have confirmed a move to this node
    ranges = client.node.cluster.slots_of(client.node.node_id)
    owned = [slot for first, last in ranges for slot in range(first, last + 1)]
    if owned:
        await client.node.valkey.del_slots(owned)
    return OK


# -- replicas ------------------------------------------------------------------------------------------------------


def failover_option(given: tuple[bytes, ...]) -> bytes:
    """Returns the option of FAILOVER: FORCE, TAKEOVER or an empty string. Raises ReplyError for any other."""
    option = given[0].upper() if given else b""
    if len(given) > 1 or option not in (b"", b"FORCE", b"TAKEOVER"):
        raise ReplyError("ERR syntax error")
    return option


@command("admin")
async def cluster_failover(client: Client, *option: bytes) -> Value:
    """Turns this replica into the primary: [FORCE|TAKEOVER]."""
    # FORCE and TAKEOVER do the same, because every change here needs a majority
    is_forced = bool(failover_option(option))
    node = client.node

    def check() -> None:
        primary_id = node.cluster.primary_of(node.node_id)
        if primary_id is None:
            raise ReplyError("ERR You should send CLUSTER FAILOVER to a replica")
        if not is_forced and node.cluster.nodes[primary_id].failed:
            raise ReplyError("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")

    async with checked_change(client, check):
        await node.valkey.failover(force=is_forced)
    return OK


@command("admin")
async def cluster_replicate(client: Client, node_id: bytes, *rest: bytes) -> Value:
    """Turns this node into a replica of another node, or into a primary: (node-id|NO ONE)."""
    node = client.node
    if [word.upper() for word in (node_id, *rest)] == [b"NO", b"ONE"]:
        await node.valkey.replicate(None)
        return OK
    if rest:
        raise ReplyError("ERR unknown subcommand or wrong number of arguments for 'REPLICATE'. Try CLUSTER HELP.")
    wanted = text(node_id)
    if wanted == node.node_id:
        raise ReplyError("ERR Can't replicate myself")

    def check() -> None:
        if not node.cluster.is_primary(parse_node_id(client, node_id)):
            raise ReplyError("ERR I can only replicate a master, not a replica.")
        if any(node.cluster.slots_of(node.node_id)):
            raise ReplyError("ERR To set a master the node must be empty and without assigned slots.")

    async with checked_change(client, check):
        await node.valkey.replicate(wanted)
    return OK


# -- moving slots --------------------------------------------------------------------------------------------------


@command("admin")
async def cluster_setslot(client: Client, slot: bytes, action: bytes, *rest: bytes) -> Value:
    """Moves a slot, or marks it as migrating, importing or stable:
    slot (MIGRATING node-id|IMPORTING node-id|NODE node-id|STABLE) [TIMEOUT milliseconds].
    """
    node = client.node
    await check_state(client, lambda: _check_is_primary(client))
    number = parse_slot(slot)
    action = action.upper()
    _check_timeout(rest[action != b"STABLE" :])
    if action == b"STABLE":
        await node.valkey.open_slot(number)
        return OK
    if action not in (b"MIGRATING", b"IMPORTING", b"NODE") or not rest:
        raise ReplyError("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP")
    wanted = text(rest[0])
    async with checked_change(client, lambda: _check_move(client, number, action, wanted)):
        if action == b"NODE":
            await node.valkey.move_slots([number], wanted)
        elif action == b"MIGRATING":
            await node.valkey.open_slot(number, to=wanted)
        else:
            await node.valkey.open_slot(number, source=wanted)
    return OK


def _check_is_primary(client: Client) -> None:
    if client.node.cluster.primary_of(client.node.node_id) is not None:
        raise ReplyError("ERR Please use SETSLOT only with masters.")


def _check_move(client: Client, slot: int, action: bytes, wanted: str) -> None:
    """Raises ReplyError if SETSLOT with MIGRATING, IMPORTING or NODE does not fit this node's state."""
    _check_is_primary(client)
    cluster = client.node.cluster
    owned = cluster.owner_of(slot) == client.node.node_id
    if action == b"MIGRATING" and not owned:
        raise ReplyError(f"ERR I'm not the owner of hash slot {slot}")
    if action == b"IMPORTING" and owned:
        raise ReplyError(f"ERR I'm already the owner of hash slot {slot}")
    if wanted not in cluster.nodes:
        unknown = "Unknown" if action == b"NODE" else "I don't know about"
        raise ReplyError(f"ERR {unknown} node {wanted}")
    if not cluster.is_primary(wanted):
        raise ReplyError("ERR Target node is not a master")


def _check_timeout(option: tuple[bytes, ...]) -> None:
    """Checks the option TIMEOUT, which has no effect: replicas learn of the change through the log.

    Raises ReplyError if the option is not valid.
    """
    if not option:
        return
    if option[0].upper() != b"TIMEOUT" or len(option) > 2:
        raise ReplyError("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP")
    if len(option) < 2:
        raise ReplyError("ERR Missing timeout value")
    if integer(option[1], "ERR timeout is not an integer or out of range") < 0:
        raise ReplyError("ERR timeout is negative")
