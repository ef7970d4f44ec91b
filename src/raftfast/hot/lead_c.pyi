# The surface of the compiled twin. The docstrings are in lead_py.

from collections.abc import Callable, Sequence, Set
from typing import Any

from raftfast.messages import AppendEntries, AppendEntriesAck, Message

from .lead_py import NO_ORDERS, ProgressState

__all__ = ["NO_ORDERS", "LeadershipBase", "ProgressBase", "ProgressState", "SteadyLeader", "Writes", "extend"]

class ProgressBase:
    match_index: int
    next_index: int
    state: ProgressState
    linked: bool
    is_streamed: bool
    unanswered: bool
    answered_link: bool
    applies_voters: bool
    takes_pieces: bool
    lost_log: bool
    echoes_rounds: bool | None
    sent_index: int
    sent_commit: int
    refusals: int
    sent_round: int
    newest_end: int
    acked_round: int
    told_commit: int
    knew_commit: int
    repl_offset: int
    fresh_at: float
    heard_at: float | None
    silent_since: float
    inflight_bytes: int
    def __init__(self, next_index: int, now: float) -> None: ...
    def has_window(self, max_count: int, max_bytes: int) -> bool: ...
    def drop_inflight(self) -> None: ...
    def sent(self, prev_index: int, count: int, nbytes: int, commit_index: int) -> None: ...
    def acknowledged(self, index: int) -> None: ...

class Writes:
    index: int
    issued_index: int
    last_ticket: int
    progressed_at: float
    def __init__(self, index: int) -> None: ...
    def __len__(self) -> int: ...
    def begin(self, last_index: int, now: float) -> int: ...
    def end(self, ticket: int, now: float) -> None: ...
    def truncate_to(self, index: int) -> None: ...
    def is_slow(self, now: float, limit: float) -> bool: ...
    def is_stalled(self, now: float, limit: float) -> bool: ...

class LeadershipBase:
    first_index: int
    peers: dict[str, Any]
    round: int
    elected_at: float
    newest_change: int
    newest_awaited: int
    notice_at: float
    committed_at: float
    def __init__(
        self,
        node_id: str,
        term: int,
        log: Any,
        max_inflight: int,
        max_inflight_bytes: int,
        late_notice: float,
        now: float,
    ) -> None: ...
    def enter_round(self, number: int, now: float, commit_index: int, oldest: float) -> None: ...
    def has_window(self) -> bool: ...
    def replicate(self, entries: Sequence[bytes], commit_index: int) -> AppendEntries: ...
    def message(
        self, prev: int, prev_term: int, commit_index: int, terms: tuple[int, ...], lines: tuple[bytes, ...]
    ) -> AppendEntries: ...
    def record_ack(self, peer: ProgressBase, ack: AppendEntriesAck, now: float) -> None: ...
    def maybe_commit(self, voters: Set[str], own_durable: int, commit_index: int, now: float) -> int: ...

class SteadyLeader:
    def __init__(
        self,
        raft: Any,
        leading: LeadershipBase,
        writes: Writes,
        voters: Set[str],
        answering: dict[int, tuple[dict[str, float], Any]],
        next_entry: Callable[[int, float], bytes | None],
        new_job: Callable[[int, int, tuple[bytes, ...]], Any],
    ) -> None: ...
    @property
    def notice_at(self) -> float: ...
    def on_commands(self, now: float) -> Any: ...
    def append(self, entries: Sequence[bytes], now: float) -> Any: ...
    def on_message(self, link: int, message: Message, now: float) -> Any: ...
    def on_stored(self, ticket: int, now: float) -> Any: ...
    def on_batches(self, now: float) -> Any: ...
    def on_request(self, link: int, message: Message, now: float) -> Any: ...
    def notices(self) -> Any: ...

def extend(log: Any, term: int, entries: Sequence[bytes]) -> tuple[tuple[int, ...], tuple[bytes, ...]]: ...
