"""Stores a node's data in its folder: `nodes.conf`, the lock file and the app state files.

`Storage` in `log_store` is the entry point. It builds on `conffile` and `folder`. `snapshot_files` reads and writes
snapshots, `backup_file` and `repair` serve the command line, `old_files` frees large files, and `disk` makes the system
calls.
"""

from .backup_file import BackupFile, BackupHead, BackupWriter, is_backup
from .conffile import app_of, inspect, refusal_of
from .disk import Disk
from .folder import CONF_NAME, LOCK_NAME, FolderInUse, check_app, refuse_if_in_use, refuse_if_lost
from .log_store import Loaded, Storage, check_stored
from .repair import copy_aside, repair_tail
from .snapshot_files import IncomingSnapshot, SnapshotCheck, SnapshotFile, SnapshotHead

__all__ = [
    "CONF_NAME",
    "LOCK_NAME",
    "BackupFile",
    "BackupHead",
    "BackupWriter",
    "Disk",
    "FolderInUse",
    "IncomingSnapshot",
    "Loaded",
    "SnapshotCheck",
    "SnapshotFile",
    "SnapshotHead",
    "Storage",
    "app_of",
    "check_app",
    "check_stored",
    "copy_aside",
    "inspect",
    "is_backup",
    "refusal_of",
    "refuse_if_in_use",
    "refuse_if_lost",
    "repair_tail",
]
