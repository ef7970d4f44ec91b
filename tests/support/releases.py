"""Programs in several releases, for tests of updates. The usual one is a service with feature flags."""

from __future__ import annotations

import atexit
import importlib.util
import re
import shutil
import sys
import tempfile
import zlib
from functools import cache
from pathlib import Path
from typing import Any

SOURCE = """
from dataclasses import dataclass, field
from enum import Enum

import raftfast


class Stage(Enum):
    OFF = "off"
    BETA = "beta"  # since 3
    ON = "on"


@dataclass
class Flag:
    stage: Stage = Stage.OFF
    share: int = 50
    rules: dict[str, str] = field(default_factory=dict)
    owner: str = ""  # since 2


class Flags(raftfast.State):
    flags: dict[str, Flag]
    changes: int = 0
    notes: dict[str, str]  # since 4

    @raftfast.command
    def put(self, name: str, flag: Flag) -> int:  # until 0
    def put(self, name: str, flag: Flag, by: str = "") -> int:  # since 1
        self.flags[name] = flag
        self.changes += 1
        self.notes[name] = "changed"  # since 4
        return self.changes

    @raftfast.command
    def set_stage(self, name: str, stage: Stage) -> None:
        self.flags[name].stage = stage
"""


def _lines_of(source: str, number: int) -> str:
    """Returns the program of a release: without the lines that only later or earlier ones have."""
    lines = []
    for line in source.splitlines():
        mark = re.search(r"  # (since|until) (\d+)$", line)
        if mark is None or (number >= int(mark[2]) if mark[1] == "since" else number <= int(mark[2])):
            lines.append(line)
    return "\n".join(lines)


@cache
def release(number: int, source: str = SOURCE) -> Any:
    """Returns a release as a module. It has a file, so that the simulator's second process can import it too."""
    folder = tempfile.mkdtemp(prefix="raftfast-release-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    path = Path(folder, f"release_{number}_{zlib.crc32(source.encode())}.py")
    path.write_text(_lines_of(source, number))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)  # type hints are looked up there
    spec.loader.exec_module(module)
    return module
