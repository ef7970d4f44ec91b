"""The reports of the servers, and how members pass them on to each other."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields

NOWHERE = "127.0.0.1:1"
"""An address that refuses every connection. A server that follows it takes no writes and gets no data."""

MAX_LAG = 2
"""`min-replicas-max-lag` in seconds: a replica that has been silent for longer does not count."""

REPORT_SECONDS = 1.0
"""Seconds for which a report counts."""

DataId = tuple[str, str, int]


@dataclass(frozen=True, slots=True)
class ServerInfo:
    """A server's report on itself."""

    run_id: str
    follows: str = ""
    """The address of its primary. Empty if it is a primary itself."""
    is_linked: bool = False
    """Whether it is a replica that has a copy and hears its primary."""
    history: str = ""
    """The replication id. Servers with the same one differ only in `offset`, which is how far they have copied."""
    offset: int = 0
    keys: int = 0
    replicas: int = 0
    """The number of its replicas that have confirmed data within `MAX_LAG`."""
    settings: Mapping[str, str] | None = None
    """The settings that the members may change."""
    parent: str = ""
    """The history that `history` continues. Empty if the server knows of none."""
    fork: int = 0
    """The offset up to which both histories are the same."""
    is_loading: bool = False
    """Whether it is loading data. Its history and keys are not final then, and it takes no orders."""
    is_syncing: bool = False
    """Whether it is receiving a full copy from its primary."""
    cannot_save: bool = False
    """Whether it refuses writes because it can't write to its disk."""
    priority: int = 100
    """`replica-priority`: a lower number is preferred, and 0 means that it must not become the primary."""
    has_log: bool = False
    """Whether it has an append-only file."""
    syncs_each_write: bool = False
    """Whether it syncs each write to that file before a client or a replica hears of it."""
    is_rewriting: bool = False
    """Whether it is rewriting that file. After a full copy, the file has the former data until then."""
    has_logged_writes: bool = False
    """Whether that file has writes after its base."""

    @property
    def is_blank(self) -> bool:
        """Whether it shows no sign of a write. A server without keys may have got the writes that deleted them."""
        return not self.keys and not self.has_logged_writes and self.offset <= 1

    @property
    def data_id(self) -> DataId:
        """Changes if the data of a server that is not a primary changes."""
        return self.run_id, self.history, self.offset

    @property
    def is_fit(self) -> bool:
        """Whether it may serve clients as the next primary."""
        return self.priority > 0 and not self.cannot_save


@dataclass(frozen=True, slots=True)
class Report:
    """A member's report on its server."""

    epoch: int
    """The latest epoch whose orders the server has carried out. With `is_gone`, the epoch in which it was asked."""
    server: ServerInfo | None
    """None if the server does not answer."""
    is_gone: bool = False
    """Whether the server's port refuses connections, so that no process is left that could take writes."""
    is_visited: bool = False
    """Whether the leader has asked the server itself, because the process beside it is down."""


def encode_report(address: str, report: Report) -> bytes:
    """Returns the message that tells the other members about the server at `address`."""
    return json.dumps([address, asdict(report)]).encode()


def decode_report(message: bytes) -> tuple[str, Report]:
    """Returns the address and the report in a message. The sender's release may know more fields, or fewer.

    Raises LookupError, TypeError or ValueError if the message is no report.
    """
    address, raw = json.loads(message)
    server = raw["server"]
    if server is not None:
        server = ServerInfo(**{each.name: server[each.name] for each in fields(ServerInfo) if each.name in server})
    return address, Report(raw["epoch"], server, raw["is_gone"])
