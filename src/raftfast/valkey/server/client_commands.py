"""Commands about the connection itself, such as PING, HELLO, AUTH, CLIENT, SELECT, QUIT and RESET."""

import time

from raftfast.valkey.resp.numbers import integer, parse_int
from raftfast.valkey.resp.replies import OK, ReplyError, StatusReply, Text, Value, text

from .command import Client, commands
from .info import COMPATIBLE_VERSION, role_of
from .pubsub_commands import unsubscribe_all
from .users import User

_NO_PASSWORD = (
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)
_HELLO_FIRST = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> "
    "option can be used to authenticate the client and select the RESP protocol version at the same time"
)
_WRONG_PASSWORD = "WRONGPASS invalid username-password pair or user is disabled."

COMMANDS, command = commands("connection")


@command("connection", "fast")
def ping(client: Client, message: bytes | None = None) -> Value:
    """Returns PONG or the given message: [message]."""
    if client.subscription_bytes and not client.resp3:
        return [b"pong", message or b""]
    return StatusReply(b"PONG") if message is None else message


@command("connection", "fast")
def echo(client: Client, message: bytes) -> Value:
    """Returns the given message."""
    return message


@command("connection", "fast", "no_auth")
def hello(client: Client, protover: bytes | None = None, *options: bytes) -> Value:
    """Selects the protocol version: [protover [AUTH username password] [SETNAME clientname]]."""
    # check all options before any of them takes effect
    resp3 = client.resp3
    name = client.name
    user = client.user
    if protover is not None:
        version = integer(protover, "ERR Protocol version is not an integer or out of range")
        if version not in (2, 3):
            raise ReplyError("NOPROTO unsupported protocol version")
        resp3 = version == 3
    words = list(options)
    while words:
        match words[0].upper(), len(words):
            case b"AUTH", left if left >= 3:
                user = _user(client, words[1], words[2])
                del words[:3]
            case b"SETNAME", left if left >= 2:
                name = _printable(words[1], "Client names")
                del words[:2]
            case _:
                raise ReplyError(f"ERR Syntax error in HELLO option '{text(words[0])}'")
    if not user.name:
        raise ReplyError(_HELLO_FIRST)
    client.resp3 = resp3
    client.name = name
    client.user = user
    zone = client.availability_zone
    return {
        "server": "raftfast",
        "version": COMPATIBLE_VERSION,
        "proto": 3 if resp3 else 2,
        "id": client.id,
        "mode": client.port.mode,
        **({"role": role_of(client)} if client.port.mode == "cluster" else {}),
        "modules": [],
        **({"availability_zone": zone} if zone else {}),
    }


def _user(client: Client, name: bytes, password: bytes) -> User:
    """Authenticates a user. Raises ReplyError if the name or the password is wrong."""
    found = client.port.users.find(text(name), password)
    if found is None:
        client.port.report("a wrong user or password", client.address)
        raise ReplyError(_WRONG_PASSWORD)
    return found


@command("connection", "fast", "no_auth")
def auth(client: Client, name: bytes, *password: bytes) -> Value:
    """Authenticates the connection: [username] password."""
    if len(password) > 1:
        raise ReplyError("ERR syntax error")
    if not password and client.port.users.all["default"].nopass:
        raise ReplyError(_NO_PASSWORD)
    client.user = _user(client, name, *password) if password else _user(client, b"default", name)
    return OK


@command("connection", "fast")
def select(client: Client, index: bytes) -> Value:
    """Accepts only database 0."""
    if integer(index):
        raise ReplyError("ERR SELECT is not allowed in cluster mode")
    return OK


@command("connection", "fast", "no_auth", in_transaction="at once")
def quit(client: Client, *anything: bytes) -> Value:
    """Closes the connection."""
    client.closing = True
    return OK


@command("connection", "fast", "no_auth", in_transaction="at once")
def reset(client: Client) -> Value:
    """Resets the connection to the state of a new one."""
    client.end_transaction()
    unsubscribe_all(client)
    client.resp3 = False
    client.name = ""
    client.user = client.port.users.at_connection()
    return StatusReply(b"RESET")


@command("connection", "fast")
def asking(client: Client) -> Value:
    """Accepted without effect, because no client is ever redirected with ASK."""
    return OK


@command("connection", "fast")
def readonly(client: Client) -> Value:
    """Accepted without effect, because every member serves reads."""
    return OK


@command("connection", "fast")
def readwrite(client: Client) -> Value:
    """Accepted without effect."""
    return OK


# -- CLIENT --------------------------------------------------------------------------------------------------------


def _printable(raw: bytes, what: str) -> str:
    if any(not 33 <= byte <= 126 for byte in raw):
        raise ReplyError(f"ERR {what} cannot contain spaces, newlines or special characters.")
    return raw.decode("ascii")


@command("connection")
def client_setname(client: Client, name: bytes) -> Value:
    """Sets the name of this connection."""
    client.name = _printable(name, "Client names")
    return OK


@command("connection")
def client_getname(client: Client) -> Value:
    """Returns the name of this connection."""
    return client.name or None


@command("connection")
def client_setinfo(client: Client, option: bytes, value: bytes) -> Value:
    """Sets the name or the version of the client library."""
    match option.upper():
        case b"LIB-NAME":
            client.library_name = _printable(value, "lib-name")
        case b"LIB-VER":
            client.library_version = _printable(value, "lib-ver")
        case _:
            raise ReplyError(f"ERR Unrecognized option '{text(option)}'")
    return OK


@command("connection")
def client_id(client: Client) -> Value:
    """Returns the id of this connection."""
    return client.id


@command("connection")
def client_info(client: Client) -> Value:
    """Returns information about this connection."""
    return Text(f"{_describe(client, time.monotonic())}\n")


@command("admin")
def client_list(client: Client, *options: bytes) -> Value:
    """Returns information about all connections: [TYPE type|ID id [id ...]]."""
    # clients with subscriptions have the type `pubsub`, all others `normal`
    chosen = set(client.port.clients)
    match [option.upper() for option in options]:
        case []:
            pass
        case [b"TYPE", kind]:
            if kind not in (b"NORMAL", b"MASTER", b"PRIMARY", b"REPLICA", b"SLAVE", b"PUBSUB"):
                raise ReplyError(f"ERR Unknown client type '{text(options[1])}'")
            subscribers = {number for number, each in client.port.clients.items() if each.subscription_bytes}
            chosen = {b"NORMAL": chosen - subscribers, b"PUBSUB": subscribers}.get(kind, set())
        case [b"ID", _, *_]:
            numbers = [parse_int(raw) or 0 for raw in options[1:]]
            if min(numbers) < 1:
                raise ReplyError("ERR Invalid client ID")
            chosen &= set(numbers)
        case _:
            raise ReplyError("ERR syntax error")
    now = time.monotonic()
    return Text("".join(f"{_describe(client.port.clients[number], now)}\n" for number in sorted(chosen)))


def _describe(client: Client, now: float) -> str:
    multi = -1 if client.transaction is None else len(client.transaction)
    flags = ("P" if client.subscription_bytes else "") + ("x" if multi >= 0 else "") or "N"
    channels, patterns, shard_channels = map(len, client.subscribed.values())
    return (
        f"id={client.id} addr={client.address} laddr={client.local_address} fd=-1 name={client.name} "
        f"age={int(now - client.connected_at)} idle={int(now - client.last_at)} flags={flags} db=0 "
        f"sub={channels} psub={patterns} ssub={shard_channels} multi={multi} watch={len(client.watched)} "
        f"qbuf=0 qbuf-free=0 argv-mem=0 multi-mem={client.transaction_bytes} "
        f"rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={client.last_command} user={client.user.name} redir=-1 "
        f"resp={3 if client.resp3 else 2} lib-name={client.library_name} lib-ver={client.library_version}"
    )


@command("connection", alias="client|no-touch")
def client_no_evict(client: Client, switch: bytes) -> Value:
    """Accepted without effect: (ON|OFF)."""
    if switch.upper() not in (b"ON", b"OFF"):
        raise ReplyError("ERR syntax error")
    return OK


@command("connection", in_transaction="refused")
def client_reply(client: Client, switch: bytes) -> Value:
    """Accepts only ON, because replies are always sent: ON."""
    if switch.upper() != b"ON":
        raise ReplyError("ERR only CLIENT REPLY ON is supported")
    return OK
