"""Objects by name, each for as long as something else refers to it.

A `WeakValueDictionary` runs Python code in the thread that frees a value. If a signal arrives just then, Python drops
the SystemExit of its handler, and the process runs on. So the callbacks here consist of built-ins.
"""

from functools import partial
from weakref import ref


class WeakValues[V]:
    """Any thread may use it. The values must be hashable."""

    def __init__(self) -> None:
        self._by_name: dict[str, ref[V]] = {}
        self._all: dict[ref[V], None] = {}

    def get(self, name: str) -> V | None:
        """Returns a value, or None. It may miss one that was added while another thread freed its predecessor."""
        found = self._by_name.get(name)
        return None if found is None else found()

    def add(self, name: str, value: V) -> V:
        """Gives a value its name, and returns it."""
        self._by_name[name] = ref(value, partial(self._by_name.pop, name))
        self._all[ref(value, self._all.pop)] = None
        return value

    def values(self) -> list[V]:
        """Returns all values that are alive, the oldest first. It misses none."""
        return [value for each in self._all.copy() if (value := each()) is not None]
