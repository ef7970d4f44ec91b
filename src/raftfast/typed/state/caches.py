"""Finds the *caches* in the values of a `LargeDict`: the attributes of records that no snapshot keeps."""

from collections.abc import Iterable
from inspect import getattr_static, ismemberdescriptor
from typing import Any

from raftfast.typed.details.classes import Classes
from raftfast.typed.details.outlines import attributes_of
from raftfast.typed.values.cache_rules import is_cache_descriptor
from raftfast.typed.values.inner_shapes import shapes_inside
from raftfast.typed.values.losses import other_attributes
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.singles import names_of_class


class Caches:
    """Serves the classes of some records."""

    def __init__(self, classes: Classes, records: Iterable[RecordShape]) -> None:
        self._classes = classes
        self._properties: dict[type, dict[str, object]] = {}
        """Descriptors such as `cached_property`, by the names under which they may keep a value in a record."""
        self._fields: dict[type, tuple[frozenset[str], set[str]]] = {}
        """For a class with no room for a cache outside `__dict__`: its fields, and those that may hold records."""
        for record in records:
            self._properties[record.kind] = _cached_properties(record)
            if not (record.adapter.is_dict or _has_other_slots(record)):
                _, holders = self._fields.setdefault(record.kind, (frozenset(record.fields), set()))
                for name, field in record.fields.items():
                    if any(isinstance(each, RecordShape) for each in (field.shape, *shapes_inside(field.shape))):
                        holders.add(name)

    def has_properties(self, record: RecordShape) -> bool:
        """Returns whether a class has a cached property."""
        return bool(self._properties[record.kind])

    def drop_properties(self, value: Any, level: int) -> None:
        """Empties the cached properties of all records in a value."""
        for each in self._classes.reachable(value):
            for name, part in self._properties.get(type(each), {}).items():
                if name in vars(each) and is_cache_descriptor(part, level):
                    del vars(each)[name]

    def are_in(self, value: Any) -> bool:
        """Returns whether a record in a value without cycles has a cache."""
        if (known := self._fields.get(type(value))) is None or not known[0].issuperset(getattr(value, "__dict__", ())):
            return any(map(self._has_cache, self._classes.reachable(value)))
        for name in known[1]:  # noqa: SIM110  # a generator would cost more than the test
            if self.are_in(getattr(value, name, None)):
                return True
        return False

    def _has_cache(self, part: Any) -> bool:
        if (shape := self._classes.record_of(type(part))) is None:
            return False
        names = set(getattr(part, "__dict__", ()))
        if type(part) not in self._fields:
            names.update(other_attributes(part, shape.fields))
        names -= shape.fields.keys()
        return bool(names and names - attributes_of(shape, part).keys())


def _cached_properties(record: RecordShape) -> dict[str, object]:
    usual, _ = names_of_class(record)
    parts = {name: getattr_static(record.kind, name) for name in (usual or set()) - record.fields.keys()}
    return {name: part for name, part in parts.items() if name[:2] != "__" and is_cache_descriptor(part)}


def _has_other_slots(record: RecordShape) -> bool:
    parts = (pair for base in record.kind.__mro__ for pair in vars(base).items())
    return any(ismemberdescriptor(part) and name[:2] != "__" and name not in record.fields for name, part in parts)
