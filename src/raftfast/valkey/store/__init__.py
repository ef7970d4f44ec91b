"""The built-in replicated store: Redis keys and values as an ordinary `StateMachine`. It also serves as an example.

The store does no I/O and knows nothing about nodes or sockets. Applying a command must not use a clock, randomness or
anything else that could make two members differ. `table.py` explains how to add a command.
"""

from .builtin_scripts import SCRIPTS, digest_of
from .command_encoding import decode_command, now_ms, pack
from .common import MAX_KEY_BYTES, check_keys, check_pattern
from .key_value_machine import COMMANDS, KeyValueStore
from .keyspace import Over
from .view import View

__all__ = [
    "COMMANDS",
    "MAX_KEY_BYTES",
    "SCRIPTS",
    "KeyValueStore",
    "Over",
    "View",
    "check_keys",
    "check_pattern",
    "decode_command",
    "digest_of",
    "now_ms",
    "pack",
]
