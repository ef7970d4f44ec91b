"""Runs a service that reads lines, and prints JSON lists that begin with a word."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from real_cluster import PATIENCE

from raftfast.cli.node_process import poll


class Process:
    """A member or a client. Its output is kept over all restarts."""

    def __init__(self, script: Path, output: Path, environment: dict[str, str]) -> None:
        self.script = script
        self.output = output
        self.log = output.with_suffix(".log")
        self.environment = {**os.environ, **environment}
        self.start()

    def start(self) -> None:
        with self.output.open("ab") as output, self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, self.script], stdin=subprocess.PIPE, stdout=output, stderr=log, env=self.environment
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdin is not None
        self.process.stdin.close()

    def said(self, word: str) -> list[Any]:
        lines = [json.loads(line) for line in self.output.read_text().splitlines(keepends=True) if line.endswith("\n")]
        return [line[1:] for line in lines if line[0] == word]

    def until_it_says(self, word: str, total: int) -> None:
        poll(lambda: len(self.said(word)) >= total, within=PATIENCE, what=f"{self.output.name} says {word}")

    def ask(self, word: str) -> Any:
        """Sends a word, and returns the value that the service then prints after that word."""
        before = len(self.said(word))
        assert self.process.stdin is not None
        self.process.stdin.write(f"{word}\n".encode())
        self.process.stdin.flush()
        self.until_it_says(word, before + 1)
        return self.said(word)[-1][0]

    def status(self) -> dict[str, Any]:
        return dict(self.ask("status"))
