"""Tells an operator what to do if a command finds a running node in its folder."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftfast.errors import StorageError
from raftfast.runtime.storage import FolderInUse


@contextmanager
def advice_if_in_use(directory: Path, advice: str) -> Iterator[None]:
    """Raises a StorageError with `advice` in place of a FolderInUse, whose advice is for a program that starts."""
    try:
        yield
    except FolderInUse as error:
        who = f" (pid {error.pid})" if error.pid else ""
        raise StorageError(f"{directory} is in use by another process{who}: {advice}") from error
