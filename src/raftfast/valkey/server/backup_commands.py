"""RAFTFAST BACKUP: reads a consistent snapshot of the node piece by piece over the client port.

BEGIN writes the snapshot to a temporary file on the node. It returns a name, the size, and the head of the backup file.
READ returns one piece. END deletes the snapshot, and so does a minute without a READ. Only one backup can be open.
"""

import asyncio
import secrets
from dataclasses import dataclass

from raftfast.node.backup import Backup
from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import OK, ReplyError, Value

from .command import Client, PortState, commands

MAX_PIECE_BYTES = 1 << 20
"""Maximum number of bytes returned by one READ."""

IDLE_SECONDS = 60.0
"""Seconds without a READ after which a backup ends."""

COMMANDS, command = commands("server")


@dataclass(slots=True)
class OpenBackup:
    """The open backup of a client port. There is at most one."""

    name: bytes
    backup: Backup
    expiry: asyncio.TimerHandle


def _close_backup(port: PortState) -> None:
    opened = port.backup
    port.backup = None
    if isinstance(opened, OpenBackup):
        opened.expiry.cancel()
        opened.backup.close()


def _start_idle_timer(port: PortState) -> asyncio.TimerHandle:
    return asyncio.get_running_loop().call_later(IDLE_SECONDS, _close_backup, port)


async def _open_backup(client: Client) -> Value:
    port = client.port
    if port.backup is not None:
        raise ReplyError("ERR another backup is open: end it, or wait until it has not been read for a minute")
    port.backup = "being written"
    try:
        backup = await port.node.backup()
    except BaseException:
        port.backup = None
        raise
    if client.closing:  # the client has disconnected
        port.backup = None
        backup.close()
        return None
    port.backup = opened = OpenBackup(secrets.token_hex(8).encode(), backup, _start_idle_timer(port))
    return [opened.name, backup.head.total, backup.head.encode()]


def _find_backup(client: Client, name: bytes) -> OpenBackup:
    opened = client.port.backup
    if not isinstance(opened, OpenBackup) or opened.name != name:
        raise ReplyError("ERR no such backup: it has ended, or was not read for a minute")
    return opened


async def _read_piece(client: Client, name: bytes, *place: bytes) -> Value:
    opened = _find_backup(client, name)
    refusal = f"ERR offset and size must be numbers, and size may be at most {MAX_PIECE_BYTES}"
    offset, size = (integer(number, refusal) for number in place)
    if offset < 0 or not 0 < size <= MAX_PIECE_BYTES:
        raise ReplyError(refusal)
    opened.expiry.cancel()
    opened.expiry = _start_idle_timer(client.port)
    return await opened.backup.read(offset, size)


@command("admin", in_transaction="refused")
async def raftfast_backup(client: Client, verb: bytes, *arguments: bytes) -> Value:
    """Reads a consistent snapshot of the node: (BEGIN|READ name offset size|END name)."""
    match verb.upper(), arguments:
        case b"BEGIN", ():
            return await _open_backup(client)
        case b"READ", (name, offset, size):
            return await _read_piece(client, name, offset, size)
        case b"END", (name,):
            _find_backup(client, name)
            _close_backup(client.port)
            return OK
    raise ReplyError("ERR syntax error: BACKUP BEGIN, BACKUP READ <name> <offset> <size>, or BACKUP END <name>")
