"""Describes a value as JSON that needs no hint. `reading` builds the value again.

A string, number, bool or None describes itself. docs/internals/nodesconf.md lists the other descriptions.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable
from enum import Enum, Flag
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, NamedTuple, cast

from raftfast.typed.values import walk
from raftfast.typed.values.builtin_types import HOOKS
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.library_types import SECRET
from raftfast.typed.values.losses import other_attributes
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.shapes import ABSENT, DictLike, parsed, shown
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.undeclared import code_of
from raftfast.typed.values.walk_kinds import SCALARS, Path

from .classes import Classes, can_make, name_of
from .outlines import attributes_function, outline_of, part_of, possible

BASES: dict[str, Any] = {
    each.__name__: each for each in (dict, frozendict, list, tuple, set, frozenset, deque, str, int, float, bytes)
}
"""The built-in classes whose subclasses are kept."""

_PLAIN_CONTAINERS = frozenset((dict, list, tuple, set, frozenset))

MAX_NESTING = 100
"""The depth of a described value. Each level takes two of JSON."""

IS_CONSTANT = "is_constant"
"""The key that marks the description of a constant of the program, or of a restored copy of one."""

NO_DATA: Any = object()
"""Stands for an attribute that can't be described, such as a lock."""


class Undescribable(ValueError):
    """Raised for a value of no supported type."""


class Factory(NamedTuple):
    """The factory of a restored `defaultdict`."""

    build: Any
    description: Any

    def __call__(self) -> Any:
        return self.build(self.description)


def base_of(value: Any) -> Any:
    """Returns the class in `BASES` of a value, or None."""
    return _base_of(cast(Hashable, type(value)))


@lru_cache(maxsize=1024)
def _base_of(kind: type) -> Any:
    return next((each for each in BASES.values() if issubclass(kind, each)), None)


class _Place(NamedTuple):
    """What a hint says about the records of one class."""

    name: str
    is_hinted: bool
    is_plain: bool
    values: Callable[[Any], dict[str, Any]]
    attributes: Callable[[Any], dict[str, Any]]
    parts: dict[str, walk.Outline | None]
    omitted: list[str]
    has_secret: bool
    skips_code: bool
    """Whether a restore does not run its `__post_init__` or the like, because no hint leads to the class."""


class Describer:
    """Describes values that may share parts with each other, and with the text."""

    def __init__(self, classes: Classes, places: dict[int, Path], *, step: int = 1) -> None:
        """`places` has by `id` the values that the text has. Shared values outside it are numbered in this `step`."""
        self._classes = classes
        self._places = places
        self._seen: dict[int, tuple[Any, dict[str, Any]]] = {}
        """The mutable values so far, each with its description. That gets a number when the value comes again."""
        self._step = step
        self._records: dict[tuple[type, walk.Outline | None], _Place | None] = {}
        self._secrets = _Answers(_is_secret)
        self._secret_items = _Answers(_has_secret_items)
        self.numbered: dict[int, dict[str, Any]] = {}
        """The descriptions that have a number."""
        self.kinds: dict[str, type] = {}
        """The classes of the described records, by their stored names."""
        self.in_text: dict[Path, Any] = {}
        """The values of the text to which the descriptions refer."""

    def attribute(self, value: Any) -> Any:
        """Returns the description of an attribute, or NO_DATA. Such a value must not stop snapshots."""
        count = len(self._seen)
        try:
            return self.whole(value)
        except Undescribable, RuntimeError:  # a local read may fill a cache meanwhile
            self._forget(count)
            return NO_DATA

    def mark(self, constants: dict[int, Any]) -> None:
        """Marks the descriptions so far of these objects, which are given by their `id`."""
        for key in self._seen.keys() & constants.keys():
            self._seen[key][1][IS_CONSTANT] = True

    def _forget(self, count: int) -> None:
        """Keeps so many of the values that it has seen."""
        while len(self._seen) > count:
            self._seen.popitem()

    def whole(self, value: Any, outline: walk.Outline | None = None) -> Any:
        """Returns the description of a value. `outline` is the hint of its place. Raises Undescribable."""
        return self.described(value, outline)

    def described(self, value: Any, outline: walk.Outline | None = None, depth: int = MAX_NESTING) -> Any:
        """Does that for a part of a value."""
        if outline is not None and self._secrets[outline] and value is not None:
            return self._secret(value, outline, depth)
        return value if type(value) in SCALARS else self._shared(value, outline, depth)

    def _secret(self, value: Any, outline: walk.Outline, depth: int) -> Any:
        return {SECRET: value if type(value) in SCALARS else self._shared(value, outline, depth)}

    def _shared(self, value: Any, outline: walk.Outline | None, depth: int) -> Any:
        key = id(value)
        if key in self._places:
            self.in_text[self._places[key]] = value
            return {"at": self._places[key]}
        if key in self._seen:
            return self._again(self._seen[key][1])
        if (
            type(value) is list
            and depth > 0
            and SCALARS.issuperset(map(type, value))
            and not self._secret_items[outline]
        ):
            description = {"list": value.copy()}  # the usual list, which needs no call for each item
            self._seen[key] = value, description
            return description
        return self._fill({}, value, outline, depth)

    def _again(self, first: dict[str, Any]) -> dict[str, Any]:
        if "number" not in first:
            first["number"] = self._step * (len(self.numbered) + 1)
            self.numbered[first["number"]] = first
        return {"again": first["number"]}

    def _fill(self, description: dict[str, Any], value: Any, outline: walk.Outline | None, depth: int) -> Any:
        """Describes a value in its first place."""
        if depth <= 0:
            raise Undescribable("is nested too deeply")
        kind = type(value)
        if kind in _PLAIN_CONTAINERS:
            self._built_in(description, value, outline, depth - 1)
        elif place := self._records.get((kind, outline)) or self._place(kind, outline):
            self._record(description, value, place, depth - 1)
        elif isinstance(value, Enum) or self._is_single(kind):
            hints = possible(outline)
            if not isinstance(value, Enum):
                if kind.__hash__ in (None, object.__hash__):  # type: ignore[comparison-overlap]
                    self._seen[id(value)] = value, description
                description |= self._single(value)
            else:
                description |= self._member(value)
                if any(each.cls in (str, int, float) and isinstance(value, each.cls) for each in hints):
                    description["plain"] = self._plain(value)
            if any(each.cls is kind for each in hints):
                description["is_hinted"] = True
        else:
            self._built_in(description, value, outline, depth - 1)
        return description

    def _is_single(self, kind: type) -> bool:
        if kind is frozendict:
            return kind in HOOKS
        return kind not in (OrderedDict, Counter) and self._classes.is_single(kind)

    def _place(self, kind: type, outline: walk.Outline | None) -> _Place | None:
        """Returns None unless the class is described as one of records."""
        if (kind, outline) not in self._records:
            shape = None if issubclass(kind, Enum) or self._is_single(kind) else self._classes.record_of(kind)
            self._records[kind, outline] = None if shape is None else self._place_of(shape, kind, outline)
        return self._records[kind, outline]

    def _place_of(self, shape: RecordShape, kind: type, outline: walk.Outline | None) -> _Place:
        own = next((each for each in possible(outline) if each.cls is kind), None)
        hints = own or outline_of(shape)
        parts = dict(zip(hints.names, hints.parts, strict=True))
        self.kinds[name_of(kind)] = kind
        return _Place(
            name_of(kind),
            own is not None,
            is_plain_value(kind),
            shape.adapter.values,
            attributes_function(shape),
            dict.fromkeys(shape.fields) | parts,
            [name for name in shape.fields if self._classes.is_omitted(kind, name)],
            any(map(self._secrets.__getitem__, parts.values())),
            shape.adapter.derive is not None and not self._classes.is_hinted(kind),
        )

    @staticmethod
    def _member(value: Enum) -> dict[str, Any]:
        kind = type(value)
        if kind.__members__.get(value.name) is value:
            return {"enum": name_of(kind), "name": value.name}
        if isinstance(value, Flag):
            return {"enum": name_of(kind), "bits": value.value}
        raise Undescribable(f"holds a {shown(kind.__name__)} that is no member of its enum")

    @staticmethod
    def _plain(value: Any) -> Any:
        """Takes a value of a subclass of `str`, `int`, `float` or `bytes`."""
        base = base_of(value)
        return getattr(base, f"__{base.__name__}__")(value)

    @staticmethod
    def _single(value: Any) -> dict[str, Any]:
        try:
            return {"type": name_of(type(value)), "text": parsed(form_of(type(value)).write(value))}
        except TypeError, ValueError:  # its text may show the value
            raise Undescribable(f"holds a {shown(type(value).__name__)} that can't be stored") from None

    def _record(self, description: dict[str, Any], value: Any, place: _Place, depth: int) -> None:
        kind, is_hinted, is_plain, values, attributes_of, parts, omitted, has_secret, skips_code = place
        if skips_code:
            self._check_without_code(value, frozenset(parts))
        attributes = attributes_of(value)
        if attributes or not is_plain:
            self._seen[id(value)] = value, description
        fields = description["fields"] = values(value)
        description["record"] = kind
        for name in omitted:
            del fields[name]
        for name, item in fields.items():
            if type(item) not in SCALARS or has_secret:
                if item is ABSENT:
                    raise Undescribable(f"holds a {shown(type(value).__name__)} whose field {name} is missing")
                fields[name] = self.described(item, parts[name], depth)
        if attributes:
            self._add_attributes(description, value, attributes, depth)
        if is_hinted:
            description["is_hinted"] = True

    def _check_without_code(self, record: Any, fields: frozenset[str]) -> None:
        """Raises Undescribable if the constructor of a record has set an attribute that no description has."""
        code = code_of(cast(Hashable, type(record)), fields)
        for name, item in other_attributes(record, fields).items():
            kind = type(item)
            is_data = (
                kind in SCALARS
                or base_of(item)
                or isinstance(item, Enum)
                or self._classes.is_single(kind)
                or self._classes.record_of(kind)
            )
            if code.has_first_value(name) and (name[0] == "_" or not is_data):
                raise Undescribable(f"holds a {shown(type(record).__name__)}, whose class no hint names")

    def _add_attributes(self, description: dict[str, Any], value: Any, attributes: dict[str, Any], depth: int) -> None:
        for name, item in attributes.items():
            count = len(self._seen)
            try:
                description.setdefault("attributes", {})[name] = self.described(item, None, depth)
            except Undescribable:  # it is no data
                self._forget(count)

    def _built_in(self, description: dict[str, Any], value: Any, outline: walk.Outline | None, depth: int) -> None:
        base = dict if isinstance(value, DictLike) else base_of(value)
        if base is None:
            raise Undescribable(f"holds a value of the class {shown(type(value).__name__)}, which is not supported")
        if base is frozendict and not self._classes.are_whole:
            raise Undescribable("holds a frozendict, which needs level 7: upgrade all members, and remove max_level")
        if base in (dict, list, set, deque):
            self._seen[id(value)] = value, description
        if base in (dict, frozendict):
            key_hint = part_of(outline, value, None, is_key=True)
            items = description[base.__name__] = []
            for key, item in list(value.items()):
                items.append(self.described(key, key_hint, depth))
                items.append(self.described(item, part_of(outline, value, key), depth))
        elif base in (set, frozenset):
            hint = part_of(outline, value, None)
            description[base.__name__] = [
                self.described(each, hint, depth) for each in self.ordered(value, hint, depth)
            ]
        elif base in (list, tuple, deque):
            parts = enumerate(list(value))
            description[base.__name__] = [
                self.described(each, part_of(outline, value, at), depth) for at, each in parts
            ]
        else:
            description[base.__name__] = self.described(self._plain(value))
        if base is deque:
            description["maxlen"] = value.maxlen
        if subclass := self.subclass(value):
            description |= subclass
            self._add_attributes(description, value, attributes_of_subclass(value), depth)

    def ordered(self, members: Iterable[Any], outline: walk.Outline | None, depth: int = MAX_NESTING) -> list[Any]:
        """Returns the members of a set in an order that is the same in each process."""
        ordered = list(members)
        if len(ordered) > 1:
            ordered.sort(key=lambda each: repr(Describer(self._classes, self._places).described(each, outline, depth)))
        return ordered

    def subclass(self, value: Any) -> dict[str, Any]:
        """Describes the class of a built-in value. Returns nothing for a base, and for a class that can't be kept."""
        base = base_of(value)
        if base is None or type(value) is base or not can_make(base, type(value)):
            return {}
        description = {"class": name_of(type(value)), **self._classes.fields_of(type(value))}
        factory = value.default_factory if isinstance(value, defaultdict) else None
        return description if factory is None else description | {"default": self._default(factory)}

    def _default(self, factory: Any) -> Any:
        """Describes what the factory of a `defaultdict` gives."""
        if isinstance(factory, Factory):
            return factory.description
        if self._is_fixed(factory):
            try:
                first, second = (Describer(self._classes, {}).described(factory()) for _ in range(2))
            except Exception as error:
                raise Undescribable(f"holds a defaultdict whose factory fails with {type(error).__name__}") from None
            if repr(first) == repr(second):
                return first
        raise Undescribable("holds a defaultdict whose factory may use a variable: use a dict and `setdefault`")

    def _is_fixed(self, factory: Any) -> bool:
        """Returns whether a function holds nothing that a command could change."""
        if type(factory) is not partial:
            return isinstance(factory, type) or (type(factory) is FunctionType and factory.__closure__ is None)
        describer = Describer(self._classes, {})
        values = [each for each in (*factory.args, *factory.keywords.values()) if not self._is_fixed(each)]
        are_immutable = describer.attribute(tuple(values)) is not NO_DATA and not describer._seen
        return are_immutable and self._is_fixed(factory.func)


class _Answers(dict[walk.Outline | None, bool]):
    """Caches a question about hints. It is quicker to make than a cached function."""

    def __init__(self, ask: Callable[[walk.Outline | None], bool]) -> None:
        self._ask = ask

    def __missing__(self, outline: walk.Outline | None) -> bool:
        return self.setdefault(outline, self._ask(outline))


def _is_secret(outline: walk.Outline | None) -> bool:
    return any(hasattr(each.cls, "get_secret_value") for each in possible(outline))


def _has_secret_items(outline: walk.Outline | None) -> bool:
    return any(_is_secret(part) for each in possible(outline) for part in (each.item, *each.parts))


def attributes_of_subclass(value: Any) -> dict[str, Any]:
    """Returns the attributes of a subclass of a built-in class. No constructor runs, so all of them count."""
    return dict(sorted(other_attributes(value, ("default_factory",)).items()))
