"""The output of `Raft`: everything the core wants done, taken once per turn. This file holds only values."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from raftfast.messages import Message
from raftfast.records import HardState


class Send(NamedTuple):
    """A message for the peer `to`.

    If `link` is None, it leaves on our outbound link to the peer. Otherwise it is a reply on that inbound link. A reply
    is dropped if its link is gone; it is never sent elsewhere (PROTOCOL 5.3).
    """

    to: str
    message: Message
    link: int | None = None


@dataclass(frozen=True, slots=True)
class InstalledSnapshot:
    """An installed snapshot, which must be stored in one atomic rewrite of the file.

    The rewrite keeps the file's log lines above `keep_above`, or none if it is None.
    """

    index: int
    term: int
    keep_above: int | None


@dataclass(slots=True)
class RaftUpdate:
    """The orders of one turn, listed in the order in which the caller must carry them out.

    1. If `ticket` is not 0, hand one job to storage. It holds the snapshot if there is one, then `hard_state` if it
       changed, then the cut at `truncate_from` if it is set, then the log entries `store_from <= index < store_to`.
       Jobs are stored in the order of their tickets. When a job is durable, pass its ticket to `Raft.on_stored`.
    2. Send the messages in `send`. They may leave at once: the core holds back every message that promises something
       that is not durable yet.
    3. Close the links in `close`, which broke the protocol, for the given reason. Log the texts in `critical` for the
       operator.
    4. Apply entries up to `Raft.commit_index`, without waiting for the local disk.
    5. Start a snapshot transfer to each member in `needs_snapshot`: its next entry is compacted away.
    6. Serve each confirmed read in `reads` (token, index) once `index` is applied. Ask again for those in
       `reads_failed`.
    7. Call `tick` at `wake_at` at the latest.
    """

    ticket: int = 0
    hard_state: HardState | None = None
    snapshot: InstalledSnapshot | None = None
    truncate_from: int | None = None
    store_from: int = 0
    store_to: int = 0
    send: list[Send] = field(default_factory=list)
    close: list[tuple[int, str]] = field(default_factory=list)
    critical: list[str] = field(default_factory=list)
    needs_snapshot: list[str] = field(default_factory=list)
    reads: list[tuple[Any, int]] = field(default_factory=list)
    reads_failed: list[Any] = field(default_factory=list)
    wake_at: float = 0.0
