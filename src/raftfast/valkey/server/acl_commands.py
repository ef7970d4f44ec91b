"""The ACL command: shows and changes the users of this node. Each node has its own users, as in Valkey.

`users` defines what the rules mean. AUTH is in `client_commands`.
"""

import asyncio
import logging
import os
import secrets
from pathlib import Path

from raftfast.runtime.storage.disk import Disk
from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import OK, Members, ReplyError, Value, text

from .command import CATEGORIES, Client, commands
from .users import AclError, User, Users, check_name

_MAX_GENPASS_BITS = 4096
_log = logging.getLogger("raftfast.server")

COMMANDS, command = commands("server")


@command("connection")
def acl_whoami(client: Client) -> Value:
    """Returns the user name of this connection."""
    return client.user.name


@command("admin")
def acl_list(client: Client) -> Value:
    """Returns all users as lines of an ACL file."""
    return client.port.users.text().splitlines()


@command("admin")
def acl_users(client: Client) -> Value:
    """Returns the names of all users."""
    return sorted(client.port.users.all)


@command("admin")
def acl_getuser(client: Client, username: bytes) -> Value:
    """Returns the rules of a user."""
    user = client.port.users.all.get(text(username))
    if user is None:
        return None
    return {
        "flags": Members([b"on" if user.on else b"off", *([b"nopass"] if user.nopass else [])]),
        "passwords": user.hashes,
        "commands": user.command_rules,
        "keys": "~*" if user.keys else "",
        "channels": "&*" if user.channels else "",
        "selectors": [],
    }


@command("admin")
def acl_setuser(client: Client, username: bytes, *attributes: bytes) -> Value:
    """Creates or changes a user; if one rule is wrong, none is applied: username [attribute ...]."""
    users = client.port.users
    name = text(username)
    try:
        check_name(name)
    except AclError as fault:
        raise ReplyError(f"ERR {fault}") from None
    try:
        user = users.changed(users.all.get(name, User(name)), map(text, attributes))
    except AclError as fault:
        raise ReplyError(f"ERR Error in ACL SETUSER modifier {fault}") from None
    client.port.change_users(users.all | {name: user})
    return OK


@command("admin")
def acl_deluser(client: Client, username: bytes, *usernames: bytes) -> Value:
    """Removes users."""
    users = client.port.users
    names = set(map(text, (username, *usernames)))
    if "default" in names:
        raise ReplyError("ERR The 'default' user cannot be removed")
    left = {name: user for name, user in users.all.items() if name not in names}
    removed = len(users.all) - len(left)
    client.port.change_users(left)
    return removed


def read_users(users: Users, path: str) -> dict[str, User]:
    """Returns the users in an ACL file, without changing `users`. Warns if `default` needs no password.

    Blocking. Raises AclError if the file can't be read or has an error.
    """
    try:
        found = users.parsed(Path(path).read_bytes().decode("utf-8-sig", "surrogateescape"))
    except OSError as error:
        raise AclError(f" {error.strerror or error}") from None
    if found["default"].is_open:
        _log.warning("%s: the user default needs no password; give it one, or delete its line", path)
    return found


def _acl_file(client: Client) -> str:
    if not client.port.acl_file:
        raise ReplyError("ERR this node has no ACL file: start it with --acl-file")
    return client.port.acl_file


@command("admin")
async def acl_load(client: Client) -> Value:
    """Replaces all users by those of the ACL file."""
    path = _acl_file(client)
    try:
        users = await asyncio.to_thread(read_users, client.port.users, path)
    except AclError as fault:  # the current users stay
        raise ReplyError(f"ERR {path}:{fault}") from None
    client.port.change_users(users)
    return OK


@command("admin")
async def acl_save(client: Client) -> Value:
    """Writes all users to the ACL file."""
    await replace_file(_acl_file(client), client.port.users.text())
    return OK


async def replace_file(path: str, text: str) -> None:
    """Replaces a file atomically: after a crash it has either the old text or the new one. Raises ReplyError."""
    try:
        await asyncio.to_thread(_replace, path, text)
    except OSError as error:
        raise ReplyError(f"ERR {path}: {error.strerror or error}") from None


def _replace(path: str, text: str) -> None:
    part = f"{path}.part-{secrets.token_hex(4)}"
    try:
        with open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(text.encode("utf-8", "surrogateescape"))
            file.flush()
            os.fsync(file.fileno())
        os.replace(part, path)
    except BaseException:
        Path(part).unlink(missing_ok=True)
        raise
    Disk().fsync_folder(os.path.dirname(os.path.abspath(path)))  # or a power cut could bring back the old file


@command("admin")
def acl_cat(client: Client, category: bytes | None = None) -> Value:
    """Returns all categories, or the commands in one category: [category]."""
    if category is None:
        return CATEGORIES
    wanted = text(category).lower()
    if wanted not in CATEGORIES:
        raise ReplyError(f"ERR Unknown category '{wanted}'")
    rows = [each for row in client.port.commands.values() for each in (row, *row.subcommands.values())]
    return [row.name for row in rows if wanted in row.categories]


@command("admin")
def acl_genpass(client: Client, bits: bytes | None = None) -> Value:
    """Generates a random password of hex digits: [bits]."""
    reason = f"a positive number up to {_MAX_GENPASS_BITS}"
    refusal = f"ERR ACL GENPASS argument must be the number of bits for the output password, {reason}"
    number = 256 if bits is None else integer(bits, refusal)
    if not 0 < number <= _MAX_GENPASS_BITS:
        raise ReplyError(refusal)
    digits = (number + 3) // 4
    return secrets.token_hex((digits + 1) // 2)[:digits]
