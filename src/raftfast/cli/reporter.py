"""The demo's output: one line for each step that passed, and on a terminal the running step below them."""

from __future__ import annotations

import time

from rich.console import Console
from rich.text import Text


class Reporter:
    """Prints the steps of a run. A context manager: it restores the terminal however the run ends."""

    def __init__(self, console: Console, steps: int) -> None:
        self._console = console
        self._steps = steps
        self._number = 0
        self._title = ""
        self._start = time.monotonic()
        self._status = console.status("")

    def __enter__(self) -> Reporter:
        self._status.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._status.stop()

    def say(self, text: str) -> None:
        """Prints a line that belongs to no step."""
        self._console.print(text, markup=False, highlight=False, soft_wrap=True)

    def begin(self, title: str) -> None:
        """Begins the next step. Only a terminal shows it before it has held or failed."""
        self._number += 1
        self._title = title
        self.show("")

    def show(self, text: str) -> None:
        """Changes what a terminal shows below the title of the step that runs."""
        self._status.update(Text(f"{self._title}\n{text}"))

    def passed(self, result: str) -> None:
        """Ends the step: `result` says what has happened."""
        self._line(result)

    def failed(self) -> None:
        """Ends the step, whose title becomes the line."""
        self._line(f"DID NOT HOLD: {self._title}")

    def _line(self, text: str) -> None:
        self.say(f"{time.monotonic() - self._start:5.1f} s  {self._number}/{self._steps}  {text}")
