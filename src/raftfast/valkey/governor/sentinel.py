"""The commands and messages of a Sentinel for a governed group: clients ask any member for the primary.

Of the messages about the servers, Jedis follows `+switch-master`, Lettuce all of them.
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import NamedTuple

from raftfast.errors import RaftError
from raftfast.messages import Publish
from raftfast.runtime.pubsub import PubSub
from raftfast.valkey.resp.replies import NO_LIST, OK, ReplyError, StatusReply, Text, Value, text
from raftfast.valkey.server.command import Client, ClientCommand, commands
from raftfast.valkey.server.info import info_of

from .advice import awaited
from .election import choose_heir
from .governor import Governor

_log = logging.getLogger("raftfast.governor")

_POLL_SECONDS = 0.05


def sentinel_commands(governor: Governor, name: str) -> list[ClientCommand]:
    """Returns the commands that answer for the group of `governor`, which clients call `name`."""
    found, command = commands("sentinel")
    group = governor.group

    def check_name(master: bytes) -> None:
        if text(master) != name:
            raise ReplyError(f"ERR No such master with that name: use {name}")

    def check(master: bytes) -> None:
        check_name(master)
        if not governor.announced:
            raise ReplyError("ERR the group has no primary yet")

    def state(called: str, address: str, flags: str, **more: object) -> dict[str, str]:
        host, _, port = address.rpartition(":")
        server = governor.servers.get(address)
        fields = {
            "name": called,
            "ip": host,
            "port": port,
            "runid": "" if server is None else server.run_id,
            "flags": flags,
            "down_after_milliseconds": round(governor.down_after * 1000),
            "role_reported": flags.partition(",")[0] if server is None else "slave" if server.follows else "master",
            **more,
        }
        return {field.replace("_", "-"): str(value) for field, value in fields.items()}

    def replica_state(address: str) -> dict[str, str]:
        server = governor.servers.get(address)
        host, _, port = (server.follows if server is not None and server.follows else "?:0").rpartition(":")
        return state(
            address,
            address,
            "slave,s_down" if server is None else "slave",
            master_link_status="ok" if server is not None and server.is_linked else "err",
            master_host=host,
            master_port=port,
            slave_priority=100 if server is None else server.priority,
            slave_repl_offset=0 if server is None else server.offset,
        )

    @command("connection", alias="sentinel|primary")
    def sentinel_master(client: Client, master: bytes) -> Value:
        """Returns information about the primary."""
        check(master)
        members = len(group.members)
        return state(
            name,
            group.announced,
            "master" if group.is_serving else "master,s_down,o_down",
            config_epoch=group.epoch,
            num_slaves=len(group.replicas),
            num_other_sentinels=members - 1,
            quorum=members // 2 + 1,
        )

    @command("connection", alias="sentinel|primaries")
    def sentinel_masters(client: Client) -> Value:
        """Returns a list with information about the primary."""
        return [sentinel_master(client, name.encode())] if governor.announced else []

    @command("connection", alias="sentinel|get-primary-addr-by-name")
    def sentinel_get_master_addr_by_name(client: Client, master: bytes) -> Value:
        """Returns the address of the primary, or null for another name, as Sentinels do."""
        if text(master) != name or not governor.announced:
            return NO_LIST
        host, _, port = group.announced.rpartition(":")
        return [host, port]

    @command("connection", alias="sentinel|slaves")
    def sentinel_replicas(client: Client, master: bytes) -> Value:
        """Returns information about the replicas."""
        check(master)
        return [replica_state(address) for address in group.replicas]

    @command("connection")
    def sentinel_sentinels(client: Client, master: bytes) -> Value:
        """Returns the other members, because every member answers SENTINEL."""
        check(master)
        others = [each for each in client.node.cluster.nodes.values() if each.id != client.node.node_id]
        return [
            {
                "name": each.id,
                "ip": each.address.ip,
                "port": str(each.address.port),
                "runid": each.id,
                "flags": "sentinel,s_down" if each.failed else "sentinel",
            }
            for each in others
        ]

    @command("connection")
    def sentinel_myid(client: Client) -> Value:
        """Returns the id of this member."""
        return client.node.node_id

    @command("connection")
    async def sentinel_ckquorum(client: Client, master: bytes) -> Value:
        """Checks that enough members are up to replace the primary."""
        check(master)
        try:
            await client.node.barrier()
        except RaftError, TimeoutError:
            raise ReplyError("NOQUORUM Not enough available Sentinels to reach the majority") from None
        usable = sum(not each.failed for each in client.node.cluster.nodes.values())
        return StatusReply(b"OK %d usable Sentinels. Quorum and failover authorization can be reached" % usable)

    @command("admin")
    async def sentinel_failover(client: Client, master: bytes) -> Value:
        """Moves the primary to the replica with the best priority, without losing a write."""
        check(master)
        if reason := awaited(group, governor.reports, client.node.cluster.nodes):
            raise ReplyError(f"NOGOODSLAVE No suitable replica to promote: waiting for {reason}")
        if not group.is_serving:
            raise ReplyError("INPROG Failover already in progress")
        heir = choose_heir(group, governor.reports)
        if not heir:
            raise ReplyError("NOGOODSLAVE No suitable replica to promote")
        if not await group.depose(group.epoch, heir):
            raise ReplyError("INPROG Failover already in progress")
        return OK

    @command("admin")
    async def sentinel_promote(client: Client, master: bytes, address: bytes) -> Value:
        """Makes the server at HOST:PORT the primary of a group that waits. The others lose the writes that it lacks."""
        check_name(master)
        try:
            await governor.promote(text(address))
        except ValueError as error:
            raise ReplyError(f"ERR not promoted: {error}") from None
        return OK

    @command("connection", "fast")
    def role(client: Client) -> Value:
        """Returns `sentinel` and the name of the group."""
        return ["sentinel", [name]]

    @command("connection")
    def info(client: Client, *sections: bytes) -> Text:
        """Returns information about this member and the group: [section ...]."""
        lines: list[tuple[str, object]] = [("sentinel_masters", int(bool(governor.announced))), ("sentinel_tilt", 0)]
        if governor.announced:
            status = "ok" if group.is_serving else "odown"
            counts = f"slaves={len(group.replicas)},sentinels={len(group.members)}"
            lines.append(("master0", f"name={name},status={status},address={group.announced},{counts}"))
        return info_of(client, sections, sentinel=lines)

    return found


class _Announcement(NamedTuple):
    """The group as clients are told of it."""

    primary: str = ""
    replicas: frozenset[str] = frozenset()
    down: frozenset[str] = frozenset()


async def announce_switches(governor: Governor, name: str, pubsub: PubSub) -> None:
    """Tells the log when the primary changes, and the subscribers of `pubsub` about each change of a server.

    Runs until it is cancelled.
    """
    group = governor.group
    before = _Announcement()
    while True:
        if governor.announced:
            down = set(group.replicas) - governor.servers.keys()
            if group.is_vacant and not group.heir:
                down.add(group.announced)
            now = _Announcement(group.announced, frozenset(group.replicas), frozenset(down))
            if now.primary != before.primary:
                _log.info("the primary is %s", now.primary)
            for channel, words in _events(name, before, now):
                pubsub.receive(Publish(False, channel, words.encode()))
            before = now
        await asyncio.sleep(_POLL_SECONDS)


def _events(name: str, before: _Announcement, now: _Announcement) -> Iterator[tuple[bytes, str]]:
    """Yields the channel and the text of each message about a change."""

    def place(address: str) -> str:
        return " ".join(address.rsplit(":", 1))

    def instance(address: str) -> str:
        if address == now.primary:
            return f"master {name} {place(address)}"
        return f"slave {address} {place(address)} @ {name} {place(now.primary)}"

    if before.primary not in ("", now.primary):
        yield b"+switch-master", f"{name} {place(before.primary)} {place(now.primary)}"
        before = _Announcement()  # a Sentinel starts afresh, and finds all replicas again
    for address in sorted(now.replicas - before.replicas):
        yield b"+slave", instance(address)
    for address in sorted(now.down - before.down):
        yield b"+sdown", instance(address)
    for address in sorted((before.down - now.down) & {now.primary, *now.replicas}):
        yield b"-sdown", instance(address)
