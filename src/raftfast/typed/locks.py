"""The import path that the reference gives for `Lock`. The code is in `containers/locks.py`."""

from .containers.locks import Lease, Lock

__all__ = ["Lease", "Lock"]
