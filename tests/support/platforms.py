"""What tests need from the operating system, on Linux and on macOS."""

from __future__ import annotations

import errno
import fcntl
import os

import pytest

__all__ = ["IS_LINUX", "linux_only", "open_files", "path_of"]

IS_LINUX = hasattr(os, "eventfd")
"""This asks for a name, because `like_macos` can remove names but can't change `sys.platform`."""

linux_only = pytest.mark.skipif(not IS_LINUX, reason="needs Linux")

_MAXPATHLEN = 1024


def path_of(target: str | int) -> str:
    """Returns the path of the file that a disk call is for: `target` is a path or a descriptor."""
    if isinstance(target, str):
        return target
    if IS_LINUX:
        return os.readlink(f"/proc/self/fd/{target}")
    return os.fsdecode(fcntl.fcntl(target, fcntl.F_GETPATH, bytes(_MAXPATHLEN)).partition(b"\0")[0])


def open_files() -> list[str]:
    """Returns the path of each file that this process has open, once for each descriptor."""
    paths = []
    for fd in os.listdir("/dev/fd"):
        try:
            paths.append(path_of(int(fd)))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EBADF):  # it was closed meanwhile, or is not a file
                raise
    return paths
