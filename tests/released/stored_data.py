"""Gives a test its own copy of recorded data."""

import shutil
from pathlib import Path

from raftfast.node.restore import restore


def directory_from(source: Path, folder: Path) -> Path:
    """Creates the data directory `folder` from a recorded directory or backup, and returns it."""
    if source.is_dir():
        shutil.copytree(source, folder)
    else:
        restore(str(source), str(folder))
    return folder
