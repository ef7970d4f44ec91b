"""Log lines about trouble that lasts."""

from __future__ import annotations

import logging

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
