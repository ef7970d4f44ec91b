"""Log lines about trouble that lasts."""

from __future__ import annotations

import logging
from collections.abc import Iterable

_log = logging.getLogger("raftfast.governor")


class Trouble:
    """Trouble of one kind. It is logged when it begins or changes, not each time that it is noticed."""

    def __init__(self) -> None:
        self._last = ""

    def note(self, text: str) -> None:
        """Logs the trouble if `text` is new."""
        if text != self._last:
            _log.warning("%s", text)
        self._last = text

    def end(self) -> None:
        """Notes that the trouble is over, so that the next one is logged even if it is the same."""
        self._last = ""


class LastingTroubles:
    """Troubles that are normal for a moment. Each is logged once it has lasted for `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._due: dict[str, float] = {}

    def update(self, texts: Iterable[str], now: float) -> None:
        """Takes all troubles that exist now."""
        self._due = {text: self._due.get(text, now + self._seconds) for text in texts}
        for text, due in self._due.items():
            if due <= now:
                _log.warning("%s", text)
                self._due[text] = float("inf")
