"""Estimates how long commands take to apply (PROTOCOL 6.8).

Every node applies every command, so each one can measure the cluster's work by itself.
"""

import math
from itertools import repeat

RAW_KIND = b""

SLOW_COMMAND = 0.0002
"""Seconds from which a command counts as slow. A full window of cheaper ones is harmless."""

_RECENT_MEMORY = 0.05
_SLOW_MEMORY = 3.0
"""Seconds of applying over which the time of a command is averaged. Idle time does not count."""

_CHEAP_PER_SLOW = 3
_MAX_CHEAP_NEEDED = 128
"""After so many cheap commands of a slow kind, it no longer narrows the window. Its entries stay small."""

_MAX_FORGOTTEN = 512
"""The limit for `forget_cheap_commands`. It keeps the average low if commands are nearly always cheap."""


class _Average:
    def __init__(self, memory: float) -> None:
        self._memory = memory
        self._commands = 0.0
        self._seconds = 0.0
        self.each = 0.0
        """The seconds of one command; 0 if none was measured."""

    def add(self, count: float, seconds: float, elapsed: float) -> float:
        """Adds commands, or removes them if `count` is negative. Returns the factor by which earlier ones fade."""
        kept = math.exp(-elapsed / self._memory)
        self._commands = self._commands * kept + count
        self._seconds = self._seconds * kept + seconds
        self.each = self._seconds / max(self._commands, 1.0)
        return kept


class _SlowKind(_Average):
    def __init__(self) -> None:
        super().__init__(_SLOW_MEMORY)
        self.cheap_needed = 0
        """How many cheap commands must come until the kind no longer narrows the window."""
        self.forgettable = 0.0
        """The cheap commands in the average that came after `cheap_needed` had reached 0."""

    def on_commands(self, count: int, seconds: float) -> None:
        """Takes commands of this kind and their time. Typed ones come in two calls: the time, then the count."""
        kept = self.add(count, seconds, seconds)
        self.forgettable *= kept
        change = _CHEAP_PER_SLOW * max(count, 1) if seconds > count * SLOW_COMMAND else -count
        needed = self.cheap_needed + change
        self.cheap_needed = max(0, min(needed, _MAX_CHEAP_NEEDED))
        if needed < 0:
            self.forgettable = min(self.forgettable - needed, _MAX_FORGOTTEN)


class Cost:
    """The time of the last commands, and that of each slow kind, which cheap commands of other kinds don't change.

    A kind is the beginning of a typed command, up to its arguments. All raw commands have the empty kind.
    """

    def __init__(self) -> None:
        self.recent = _Average(_RECENT_MEMORY)
        self.processor = _Average(_RECENT_MEMORY)
        """The same by processor time."""
        self.slow: dict[bytes, _SlowKind] = {}
        self.has_kinds = False
        """Whether the state machine times each command, and calls `on_slow`."""

    def on_sample(self, count: int, seconds: float, processor_seconds: float) -> None:
        self.recent.add(count, seconds, seconds)
        self.processor.add(count, processor_seconds, seconds)
        if not self.has_kinds and (self.slow or seconds > count * SLOW_COMMAND):
            self._add(RAW_KIND, count, seconds)

    def forget_cheap_commands(self) -> None:
        """Takes the earlier cheap commands out of the average of raw ones, if a long run of slow ones has followed.

        An average fades only with the time spent applying. So the cheap commands would hide that run for seconds.
        """
        average = self.slow.get(RAW_KIND)
        if average and average.cheap_needed == _MAX_CHEAP_NEEDED:
            average.add(-average.forgettable, 0.0, 0.0)
            average.forgettable = 0.0

    def on_slow(self, kind: bytes, seconds: float) -> None:
        """Takes the time of a typed command that was slow. `on_entry` counts it."""
        self._add(kind, 0, seconds)

    def on_entry(self, commands: list[bytes]) -> None:
        """Counts the slow kinds in an entry of typed commands. So a kind that was slow by chance is forgotten."""
        for kind in self._slow_kinds_in(commands):
            self._add(kind, sum(map(bytes.startswith, commands, repeat(kind))), 0.0)

    def fitting(self, commands: list[bytes], allowed: float) -> tuple[int, float]:
        """Returns how many of the first commands use up `allowed` seconds, and their time. Only slow kinds count."""
        kinds = self._slow_kinds_in(commands) if self.slow else []
        if (total := self._seconds_of(kinds, commands)) <= allowed:  # far cheaper than the loop
            return len(commands), total
        seconds = 0.0
        for count, command in enumerate(commands if kinds else ()):
            own = sum(self.slow[kind].each for kind in kinds if command.startswith(kind))
            if count and seconds + own > allowed:
                return count, seconds
            seconds += own
        return len(commands), seconds

    def slow_seconds(self, commands: list[bytes]) -> float:
        """Returns the time of those commands whose kind was slow lately."""
        kinds = [kind for kind in self._slow_kinds_in(commands) if self.slow[kind].cheap_needed]
        return self._seconds_of(kinds, commands)

    def _seconds_of(self, kinds: list[bytes], commands: list[bytes]) -> float:
        return sum(self.slow[kind].each * sum(map(bytes.startswith, commands, repeat(kind))) for kind in kinds)

    def _slow_kinds_in(self, commands: list[bytes]) -> list[bytes]:
        # Two passes without a call for each command. They are enough to rule out most kinds.
        lowest = min(commands, default=b"")
        highest = max(commands, default=b"")
        return [kind for kind in self.slow if lowest[: len(kind)] <= kind <= highest]

    def _add(self, kind: bytes, count: int, seconds: float) -> None:
        average = self.slow.pop(kind, None) or _SlowKind()
        average.on_commands(count, seconds)
        if average.each > SLOW_COMMAND:
            self.slow[kind] = average
