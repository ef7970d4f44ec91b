"""The CONFIG command: the settings that clients can see, and the ones that they can change."""

from typing import Any

from raftfast.errors import ConfigError
from raftfast.node.settings.arguments import checked_label, labels_of
from raftfast.records import Address
from raftfast.runtime.patterns import glob
from raftfast.valkey.resp.numbers import parse_int
from raftfast.valkey.resp.replies import OK, ReplyError, Value, text
from raftfast.valkey.store import check_pattern

from .acl_commands import replace_file
from .command import ENDPOINT_TYPES, Client, commands

COMMANDS, command = commands("server")

_ANNOUNCED = {
    "cluster-announce-hostname": "hostname",
    "cluster-announce-human-nodename": "human_nodename",
    "availability-zone": "availability_zone",
    "cluster-announce-client-ipv4": "client_ipv4",
    "cluster-announce-client-ipv6": "client_ipv6",
}
"""Parameters that are announced to the cluster, each with the name of its argument in `node.valkey.announce`."""
_NO_FAILOVER = "cluster-replica-no-failover"
_ENDPOINT_TYPE = "cluster-preferred-endpoint-type"
_NODE_TIMEOUT = "cluster-node-timeout"
_MIN_TIMEOUT_MS = 100


def _parameters(client: Client) -> dict[str, str]:
    config = client.node.config
    myself = client.node.cluster.nodes.get(client.node.node_id)
    labels = labels_of(Address("", 0, 0) if myself is None else myself.address)
    return {
        "appendonly": "yes",
        "bind": client.port.host,
        **{name: labels[label] for name, label in _ANNOUNCED.items()},
        "cluster-databases": "1",  # valkey-cli 9.1 moves no slot without it
        "cluster-enabled": "yes",
        _NODE_TIMEOUT: str(round(config.node_timeout * 1000)),
        _ENDPOINT_TYPE: client.port.endpoint_type,
        _NO_FAILOVER: "yes" if myself is not None and myself.nofailover else "no",
        "cluster-require-full-coverage": "yes" if config.require_full_coverage else "no",
        "databases": "1",
        "maxclients": str(client.port.limits.max_clients),
        "port": str(client.port.port),
        "proto-max-bulk-len": str(client.port.limits.max_bulk_bytes),
        "save": "",
        "timeout": "0",
    }


@command("admin")
def config_get(client: Client, pattern: bytes, *patterns: bytes) -> Value:
    """Returns the parameters that match a pattern."""
    for each in (pattern, *patterns):
        check_pattern(each)
    wanted = [glob(each.lower()) for each in (pattern, *patterns)]
    return {
        name: value for name, value in _parameters(client).items() if any(matches(name.encode()) for matches in wanted)
    }


def _fault(name: str, raw: bytes) -> str | None:
    """Returns why a known parameter can't get this value, or None. An empty value removes what is announced."""
    if name in _ANNOUNCED:
        try:
            checked_label(_ANNOUNCED[name], text(raw))
        except ConfigError as fault:
            return str(fault)
    elif name == _NO_FAILOVER:
        if raw.lower() not in (b"yes", b"no"):
            return "argument must be 'yes' or 'no'"
    elif name == _ENDPOINT_TYPE:
        if text(raw).lower() not in ENDPOINT_TYPES:
            return f"argument(s) must be one of the following: {', '.join(ENDPOINT_TYPES)}"
    elif name == _NODE_TIMEOUT:
        milliseconds = parse_int(raw)
        if milliseconds is None:
            return "argument couldn't be parsed into an integer"
        if not _MIN_TIMEOUT_MS <= milliseconds < 1 << 31:
            return f"argument must be between {_MIN_TIMEOUT_MS} and {(1 << 31) - 1} inclusive"
    else:
        return "can't set immutable config"
    return None


@command("admin")
async def config_set(client: Client, directive: bytes, value: bytes, *pairs: bytes) -> Value:
    """Sets parameters; if one is wrong, none is changed: directive value [directive value ...]."""
    if len(pairs) % 2:
        raise ReplyError("ERR wrong number of arguments for 'config|set' command")
    known = _parameters(client)
    wanted = dict[str, bytes]()
    for raw, setting in zip((directive, *pairs[::2]), (value, *pairs[1::2]), strict=True):
        name = text(raw)
        if name.lower() not in known:
            raise ReplyError(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
        fault = "duplicate parameter" if name.lower() in wanted else _fault(name.lower(), setting)
        if fault is not None:
            raise ReplyError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {fault}")
        wanted[name.lower()] = setting
    announced: dict[str, Any] = {label: text(wanted[name]) for name, label in _ANNOUNCED.items() if name in wanted}
    if _NO_FAILOVER in wanted:
        announced["nofailover"] = wanted[_NO_FAILOVER].lower() == b"yes"
    if announced:
        await client.node.valkey.announce(**announced)
    if _ENDPOINT_TYPE in wanted:
        client.port.endpoint_type = text(wanted[_ENDPOINT_TYPE]).lower()
    if _NODE_TIMEOUT in wanted:
        client.node.set_node_timeout(int(wanted[_NODE_TIMEOUT]) / 1000)
    return OK


@command("admin")
async def config_rewrite(client: Client) -> Value:
    """Saves the node timeout for the next start.

    The announced parameters are already in the cluster's log. `cluster-preferred-endpoint-type` is not saved.
    """
    if not client.port.settings_file:
        raise ReplyError("ERR The server is running without a config file")
    await replace_file(client.port.settings_file, f"node_timeout = {client.node.config.node_timeout}\n")
    return OK


@command("admin")
def config_resetstat(client: Client) -> Value:
    """Resets the totals in the section `Stats` of INFO."""
    port = client.port
    port.connections_received = 0
    port.connections_rejected = 0
    port.commands_run = 0
    port.bytes_in = 0
    port.bytes_out = 0
    if port.store is not None:
        port.store.expired = 0
    return OK
