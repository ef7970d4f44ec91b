"""The pieces of a snapshot reuse each other's memory."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import resource, sys
from raftfast.runtime.storage import Storage
from raftfast.runtime.storage.snapshot_files import app_line

storage, _ = Storage.open(sys.argv[1])
head = app_line(2 << 20, 0)
storage.incoming(1, len(head) + (2 << 20)).write(0, head)
for _ in range(3):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    window = [b"x" * (1 << 20) for _ in range(4)]
    del window
print(resource.getpagesize() * (resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before))
"""


@pytest.mark.medium
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc" or "LD_PRELOAD" in os.environ, reason="needs glibc's allocator")
def test_window_of_pieces_gets_no_fresh_memory(tmp_path: Path) -> None:
    fresh_bytes = int(subprocess.check_output([sys.executable, "-c", PROGRAM, str(tmp_path)]))
    assert fresh_bytes < 1 << 19
