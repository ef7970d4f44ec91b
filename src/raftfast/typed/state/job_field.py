"""What a `State` knows of an `Outbox`, which is part of the layer above."""

from collections.abc import Callable
from typing import Any, Self


class JobField:
    """An attribute of the class that stands for a field, which holds the jobs that are not in their queue yet."""

    hint: Any
    """The type of that field, a `LargeDict`."""
    queue: str
    field = ""

    def __set_name__(self, owner: type, name: str) -> None:
        self.field = self.field or name

    def bound_to(self, state: Any, jobs: Callable[[], Any]) -> Self:
        """Returns what the attribute of a state gives. `jobs` returns the field."""
        raise NotImplementedError


def job_fields(owner: str, attributes: dict[str, Any]) -> dict[str, JobField]:
    """Returns those among the attributes of a class. Raises TypeError if one has two names, or two share a queue."""
    found = {name: each for name, each in attributes.items() if isinstance(each, JobField)}
    queues: dict[str, str] = {}
    for name, each in found.items():
        if queues.setdefault(each.queue, name) != name:
            raise TypeError(f"{owner}.{queues[each.queue]} and {owner}.{name} feed the same queue: keep one Outbox")
        if each.field != name:
            raise TypeError(f"{owner}.{name} needs an Outbox of its own, made in the body of the class")
    return found
