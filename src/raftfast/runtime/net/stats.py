"""Counters of a node's links, and the log of their errors."""

import logging
from dataclasses import dataclass, field, fields

from raftfast.messages import AppendEntries, AppendEntriesAck, Message, Module, Publish

_logger = logging.getLogger("raftfast.net")

_MAX_PEERS = 1024


class FaultLog:
    """Logs errors of links, at most once in `interval` seconds for each peer (PROTOCOL 1).

    Suppressed lines are counted, and the peer's next line has their number. At most `_MAX_PEERS` peers are remembered,
    so that forged addresses need little memory. If there are more within one interval, their errors are not logged.
    """

    __slots__ = ("_interval", "_last_lines")

    def __init__(self, interval: float = 1.0) -> None:
        self._interval = interval
        # peer -> (time of its last line, number of lines suppressed since). The oldest is first, because each logged
        # peer is moved to the end.
        self._last_lines: dict[str, tuple[float, int]] = {}

    def warn(self, peer: str, text: str, now: float) -> bool:
        """Logs `text` for `peer` unless the peer had a line within the interval. Returns whether it did.

        `now` is in monotonic seconds. **Cost** O(1) amortised.
        """
        # control characters from a peer must not reach the terminal that shows the log
        text = text if text.isprintable() else ascii(text)
        return self.log(peer, f"{peer or 'unknown address'}: {text}", now)

    def log(self, peer: str, text: str, now: float) -> bool:
        """Logs like `warn`, but without the peer's address in front."""
        at, held = self._last_lines.get(peer, (float("-inf"), 0))
        if now - at < self._interval:
            self._last_lines[peer] = (at, held + 1)
            return False
        self._last_lines.pop(peer, None)
        self._forget(now)
        if len(self._last_lines) >= _MAX_PEERS:
            return False
        self._last_lines[peer] = (now, 0)
        more = f" ({held} more since the last line)" if held else ""
        _logger.warning("%s%s", text, more)
        return True

    def _forget(self, now: float) -> None:
        """Removes old entries. One with suppressed lines stays, unless the log is full."""
        full = len(self._last_lines) >= _MAX_PEERS
        while self._last_lines:
            peer = next(iter(self._last_lines))
            at, held = self._last_lines[peer]
            if now - at < self._interval or (held and not full):
                return
            del self._last_lines[peer]


@dataclass(eq=False, slots=True)
class LinkStats:
    """Totals of all links that a node has had. Counters never decrease.

    `messages_in` and `messages_out` are per message class; unknown verbs count as `Unknown`. The byte counters of
    `publish` (channel and message) and `module` (data) include payloads only, the others whole frames. `unsent` counts
    messages to closed links and those that exceeded the buffer limit. `publish_lost` counts Pub/Sub messages that a
    member did not take in time.
    """

    bytes_in: int = 0
    bytes_out: int = 0
    messages_in: dict[type[Message], int] = field(default_factory=dict)
    messages_out: dict[type[Message], int] = field(default_factory=dict)
    publish_bytes_in: int = 0
    publish_bytes_out: int = 0
    publish_lost: int = 0
    module_bytes_in: int = 0
    module_bytes_out: int = 0
    links_opened: int = 0
    links_closed: int = 0
    dials: int = 0
    dial_failures: int = 0
    protocol_errors: int = 0
    buffer_limit_exceeded: int = 0
    unsent: int = 0
    strangers_refused: int = 0
    faults: FaultLog = field(default_factory=FaultLog)
    refusals: FaultLog = field(default_factory=lambda: FaultLog(10.0))

    def refuse(self, ip: str, reason: str, now: float) -> None:
        """Counts a connection that did not authenticate itself. All such connections share one line in ten seconds."""
        self.strangers_refused += 1
        self.refusals.log("", f"refused {ip}: {reason}", now)

    def count_payload(self, message: Message) -> None:
        if isinstance(message, Publish):
            self.publish_bytes_in += len(message.channel) + len(message.message)
        elif isinstance(message, Module):
            self.module_bytes_in += len(message.data)

    def count_offloaded(self, messages_in: int, bytes_in: int, messages_out: int, bytes_out: int) -> None:
        """Counts the entries that another thread has taken from an offloaded link, and its answers."""
        self.bytes_in += bytes_in
        self.bytes_out += bytes_out
        self.messages_in[AppendEntries] = self.messages_in.get(AppendEntries, 0) + messages_in
        self.messages_out[AppendEntriesAck] = self.messages_out.get(AppendEntriesAck, 0) + messages_out

    def counters(self) -> dict[str, int]:
        """Returns all counters by name, for `Status.counters`: `messages_in_AppendEntries`, `bytes_out`, …"""
        totals = {each.name: value for each in fields(self) if isinstance(value := getattr(self, each.name), int)}
        for direction, counts in (("in", self.messages_in), ("out", self.messages_out)):
            totals[f"messages_{direction}"] = sum(counts.values())
            totals |= {f"messages_{direction}_{kind.__name__}": number for kind, number in counts.items()}
        return totals
