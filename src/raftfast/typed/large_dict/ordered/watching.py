"""Notices assignments to the records that a command has stored, so that its queries need not look at all of them.

A command may change a record through any reference, and Python tells nobody. So a query compares each live record with
what the index has. If a command stores many records and queries after each, that work would grow with the square. For
the rest of such a command, the class of the records gets a `__setattr__` and a `__delattr__` that report to the index.
"""

import threading
from abc import ABCMeta
from collections.abc import Callable, Iterable
from typing import Any

from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.singles import is_frozen, is_stored

_METHODS = ("__setattr__", "__delattr__")

_lock = threading.Lock()
_reporters: dict[type, _Reporter] = {}
"""The classes that report. The commands of several nodes may run at once."""


class Watch:
    """Serves one command and one `LargeDict`."""

    def __init__(self, records: Iterable[RecordShape], names: tuple[str, ...], used: dict[Any, bool]) -> None:
        """`used` gets the keys of a record once that has changed. It then counts as read, and is not watched."""
        kinds = [each.kind for each in records if _has_plain_fields(each.kind, names)]
        self._frozen = set(filter(is_frozen, kinds))
        self._kinds = set(filter(_can_report, kinds)) - self._frozen
        self._used = used
        self._watched: dict[int, tuple[object, list[Any]]] = {}
        """Each record with its keys, by its `id`."""
        with _lock:
            for kind in self._kinds:
                if kind not in _reporters:
                    _reporters[kind] = _Reporter(kind)
                _reporters[kind].watches += (self,)

    def add(self, key: object, record: object) -> bool:
        """Returns whether the record is watched from now on, or needs no watch."""
        if type(record) in self._kinds:
            self._watched.setdefault(id(record), (record, []))[1].append(key)
            return True
        return type(record) in self._frozen

    def report(self, record: object) -> None:
        """Takes any object whose attributes have changed."""
        if (found := self._watched.pop(id(record), None)) is not None:
            for key in found[1]:
                self._used[key] = True

    def close(self) -> None:
        """Drops the records, and gives the classes their own methods back."""
        self._watched.clear()
        with _lock:
            for kind in self._kinds:
                reporter = _reporters[kind]
                reporter.watches = tuple(each for each in reporter.watches if each is not self)
                if not reporter.watches:
                    _reporters.pop(kind).close()


class _Reporter:
    """Wraps the methods of one class."""

    def __init__(self, kind: type) -> None:
        self.watches: tuple[Watch, ...] = ()
        self._kind = kind
        self._own = {name: vars(kind).get(name) for name in _METHODS}
        for name in _METHODS:
            type.__setattr__(kind, name, self._wrapped(name))

    def _wrapped(self, name: str) -> Callable[..., None]:
        own = self._own[name]

        def method(record: Any, *args: Any) -> None:
            try:
                if own is None:
                    getattr(super(self._kind, record), name)(*args)
                else:
                    own.__get__(record, type(record))(*args)
            finally:
                for watch in self.watches:
                    watch.report(record)

        return method

    def close(self) -> None:
        for name, own in self._own.items():
            if own is None:
                type.__delattr__(self._kind, name)
            else:
                type.__setattr__(self._kind, name, own)


def _has_plain_fields(kind: Any, names: tuple[str, ...]) -> bool:
    """Returns whether only an assignment changes what a record has under these names. That excludes a dict."""
    is_plain = kind.__getattribute__ is object.__getattribute__ and not issubclass(kind, dict)
    return is_plain and all(is_stored(kind, name) for name in names)


def _can_report(kind: type) -> bool:
    """Returns whether a class is the same again after a `_Reporter`, and is not taken for a frozen one meanwhile.

    A compiled metaclass, such as that of msgspec, may give a class a way to set attributes that Python can't restore.
    """
    is_usual = type(kind) is type or isinstance(kind, ABCMeta)
    return is_usual and (kind.__hash__ is None or not hasattr(kind, "__attrs_attrs__"))
