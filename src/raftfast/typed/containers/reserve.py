"""Which commands of the shared containers are still accepted while the disks are short of space.

The rule: a command may use the reserve unless it adds data of the user. So deletions may, and so may all steps of
workers and of the holders of locks, because they lead to deletions. Each command of `JobTables` needs a row here.
"""

from collections.abc import Callable
from typing import Any

from raftfast.typed.values.encoding import parsed

_USER_TABLES = ("dict:", "set:", "counter:")
"""The tables to which a write adds data. Writes to the others renew a lease, move a job, or keep a small record."""


def _adds_nothing(*writes: Any) -> bool:
    return all(
        not name.startswith(_USER_TABLES) or all(text is None for text in changes.values())
        for name, _, changes, _ in writes
    )


def _last_adds_nothing(arguments: Any) -> bool:
    return _adds_nothing(*arguments[-1])


RULES: dict[str, bool | Callable[[Any], bool]] = {
    "add": False,
    "increase": False,
    "update": False,
    "push": False,
    "push_later": False,
    "put_job": False,
    "new_job_id": False,
    "write_with_jobs": False,
    "write": _adds_nothing,
    "write_all": _last_adds_nothing,
    "write_counted": _last_adds_nothing,
    "write_unchanged": _last_adds_nothing,
    "renew": True,
    "end": True,
    "take": True,
    "give_back": True,
    "take_jobs": True,
    "pop_jobs": True,
    "lease_jobs": True,
    "hand_out_jobs": True,
    "undo_fetch": True,
    "confirm_job": True,
    "confirm_jobs": True,
    "excuse_attempts": True,
    "cancel_job": True,
    "fail_job": True,
    "return_jobs": True,
    "retry_job": True,
    "delete_job": True,
}
"""By command: whether it may use the reserve, or a function that tells that from the list of its arguments."""


def may_use_reserve(command: bytes) -> bool:
    """Returns whether a command of the tables is accepted during a shortage. A malformed one is not."""
    verb, _, text = command.partition(b" ")
    rule = RULES.get(verb.decode("ascii", "replace"), False)
    if isinstance(rule, bool):
        return rule
    try:
        return rule(parsed(text))
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        return False
