"""The cluster of the C library raft (github.com/cowsql/raft) that `builds.py --peer` compares with raftfast.

You need a C compiler and Debian's packages libraft-dev and libuv1-dev. If you have only unpacked them, with libraft2
and libuv1, `--prefix` names the folder with their `include` and `lib`.

Both sides do the same work. The callers run in the leader's own process, and each waits for an answer before its next
call. A command is synced on a majority before it is answered. The state machine counts the commands. The C library
treats all bytes alike, so its commands need not be random.
"One by one" is one `raft_apply` or `submit` for each command. "In batches" is one `raft_apply` or `propose_many` for
all outstanding commands. The C library gets larger log segments and writes fewer snapshots than by default, because its
defaults make it slower. On both sides, the election timeout is 5 seconds, so that the leaders keep their role. All
other settings of raftfast are its defaults. It runs on uvloop if that is installed.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cluster import Cluster

SOURCE = Path(__file__).with_suffix(".c")


def options(prefix: Path | None) -> list[str]:
    """Returns the options with which the compiler finds the library. Without a prefix, it needs none."""
    if prefix is None:
        return []
    folders = {file.parent.resolve() for file in prefix.glob("lib/**/libraft.so")}
    return [f"-I{prefix}/include", *(f"{option}{folder}" for folder in folders for option in ("-L", "-Wl,-rpath,"))]


def is_installed(prefix: Path | None = None) -> bool:
    """Returns whether there is a C compiler that finds the headers of the library."""
    command = ["cc", *options(prefix), "-fsyntax-only", "-include", "raft/uv.h", "-x", "c", os.devnull]
    try:
        return subprocess.run(command, stderr=subprocess.DEVNULL).returncode == 0
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def c_cluster(prefix: Path | None = None, payload: int = 64) -> Iterator[Cluster]:
    """Compiles the program of the C library, and runs a cluster of it for commands of `payload` bytes."""
    with tempfile.TemporaryDirectory(prefix="raftfast-") as folder:
        program = f"{folder}/peer"
        command = ["cc", "-O2", f"-DPAYLOAD={payload}", "-o", program, SOURCE, *options(prefix), "-lraft", "-luv"]
        subprocess.run(command, check=True)
        with Cluster(program=[program]) as cluster:
            yield cluster
