"""Gives the details back to values that were just read.

It imports nothing. Only records in the hints, their subclasses, and the functions of `store_as` run their own code.
"""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterator
from enum import Enum, Flag
from functools import cached_property, partial
from inspect import getattr_static, ismemberdescriptor
from itertools import chain
from typing import Any

from raftfast.typed.values import walk
from raftfast.typed.values.encoding import form_of
from raftfast.typed.values.generics import with_arguments
from raftfast.typed.values.library_types import SECRET
from raftfast.typed.values.records import RecordShape
from raftfast.typed.values.shapes import ABSENT, DictLike, Malformed, Unreadable, shown
from raftfast.typed.values.walk_kinds import SCALARS, Kind

from .classes import Classes, can_make
from .describing import BASES, IS_CONSTANT, Factory, base_of
from .linking import Linker, Pending, refill, with_content
from .outlines import attributes_of, outline_of, part_of, possible
from .parts import with_parts
from .record_code import RecordCode

_ORDER = {"value": 0, "class": 0, "same": 1}
"""These kinds replace objects, so they come before all that refer to objects."""

_CONTAINERS = (dict, frozendict, list, tuple, set, frozenset, deque)


class DetailReader:
    """Changes fields that nobody else reads yet."""

    def __init__(self, classes: Classes, fields: dict[str, Any], outlines: dict[str, walk.Outline]) -> None:
        self._classes = classes
        self._fields = fields
        self._outlines = outlines
        self._keys: dict[int, tuple[Any, list[Any]]] = {}
        self._generics: dict[str, type] = {}
        self._code = RecordCode(classes, self._keep_attributes)
        self._linker = Linker()
        self._numbered: dict[int, Any] = {}
        self._open: set[int] = set()
        """The numbers of the values that still lack their parts."""
        self._promised: dict[int, tuple[Pending, walk.Outline | None]] = {}
        """By its number, the stand-in and the hint of each value that was needed before it existed."""
        self._underived: set[int] = set()
        """The records whose code must wait for the linker."""
        self._moved: dict[str, Any] = {}
        """The new first place of each shared value whose first place was in a field that this program has deleted."""
        self._shared: list[Any] = []
        self._shared_ids: set[int] = set()
        """The ids of the values that were in `_shared`. Only records with code need them, so they are added late."""
        self._sharing: list[Any] = []
        """The details of the kind "same"."""
        self._outdated: dict[int, tuple[int, Any]] = {}
        """The records with code of their own in which a part was replaced, each with the depth of that part."""
        self._kept: list[tuple[Any, str, Any]] = []
        """The attributes that records get back after their code has run again.

        If one is listed twice, the first entry counts. `_attributes` overrides both.
        """
        self._attributes: list[tuple[Any, str, Any]] = []
        self._hashed_attributes: list[tuple[Any, str, Any]] = []
        """Those in the present description that a hash may read. They are set before the linker hashes."""
        self.items: dict[str, list[list[Any]]] = {}
        """The position, the key if any, and the value of each item that the caller must still add to its field."""
        self._constants: list[Any] = []

    def constants(self) -> dict[int, Any]:
        """Returns by `id` the values that stand for a constant of the program that has written them."""
        return {id(each): each for each in map(_final, self._constants)}

    def apply(self, details: list[Any]) -> None:
        """Applies stored details, once. Raises Unreadable."""
        try:
            replacing, _, others = stages = list[Any](), self._sharing, list[Any]()
            for detail in details:
                stages[_ORDER.get(detail[0], -1)].append(detail)
            for kind, path, *data in chain(replacing, self._share_items(), others):
                self._share(path, *data) if kind == "same" else self._apply(kind, path, data)
            for _, record in sorted(self._outdated.values(), key=lambda each: each[0]):
                self._code.run(record)
            self._code.undo()
            self._set_attributes([*reversed(self._kept), *self._attributes])
        except Unreadable:
            raise
        except (LookupError, TypeError, ValueError, AttributeError, OverflowError, RecursionError) as error:
            raise Malformed(f"has a detail that does not fit ({type(error).__name__})") from None
        finally:
            del self._code  # it refers back to this reader, which would keep all details until a full collection

    def _apply(self, kind: str, path: list[Any], data: list[Any]) -> None:
        if kind in ("field", "item"):
            self._add(kind, *path, *data)
            return
        value = self._at(path)
        if kind == "attribute":
            name, description = data
            self._attributes.append((value, name, self._whole(description)))
        elif kind == "no attribute":
            # The writer looks at a shared record only in its first place, so it misses the attributes in the others.
            if self._later_places.isdisjoint(repr(path[: at + 1]) for at in range(len(path))):
                self._attributes.append((value, *data, ABSENT))
        elif kind == "constant":
            self._constants.append(value)
        elif kind == "keys":
            outline = self._outline_at(path)
            hint = part_of(outline, value, None, is_key=isinstance(value, dict | frozendict | DictLike))
            self._replace_keys(path, value, [self._whole(each, hint) for each in data[0]])
        elif kind not in _ORDER:
            raise Malformed("has a detail of an unknown kind")
        elif value is ABSENT or isinstance(value, DictLike):  # a release has changed the field
            pass
        elif kind == "value":
            self._put(self._fields, path, self._whole(*data))
        else:
            new = self._empty(base_of(value), *data)
            self._put(self._fields, path, with_content(new, base_of(value), value))

    @cached_property
    def _later_places(self) -> set[str]:
        """The paths at which a shared value comes again."""
        return {repr(path) for _, path, _ in self._sharing}

    @cached_property
    def _places_by_first(self) -> dict[str, list[Any]]:
        """Has those paths by the first place of their value."""
        places = defaultdict(list)
        for _, path, first in self._sharing:
            places[repr(first)].append(path)
        return places

    def _add(self, kind: str, name: str, *data: Any) -> None:
        outline = self._outlines.get(name)
        if outline is None:
            raise Unreadable(f"has the field {shown(name)}, which this version of the program lacks")
        if kind == "field":
            (description,) = data
            if name in self.items:
                raise Malformed("has an item that does not fit")
            if isinstance(self._fields.get(name), DictLike):
                raise Unreadable(f"has a value in {name} that can't be a LargeDict")
            self._fields[name] = self._whole(description, outline)
            return
        position, *item = data
        field = self._fields[name]
        is_dict = isinstance(field, dict | DictLike)
        if type(position) is not int or len(item) != 1 + is_dict or not (is_dict or type(field) is list):
            raise Malformed("has an item that does not fit")
        hints = [part_of(outline, {}, None, is_key=True), part_of(outline, {} if is_dict else [], None)]
        built = list(map(self._whole, item, hints[-len(item) :], strict=False))
        hash(built[0] if is_dict else None)
        self.items.setdefault(name, []).append([position, *built])

    def _share_items(self) -> Iterator[Any]:
        """Does quickly what `_share` does if both places are items of plain lists or dicts. Yields the other ones."""
        plain = self._plain_fields()
        for detail in self._sharing:
            is_pair = len(detail) == 3 and len(path := detail[1]) == 2 and len(first := detail[2]) == 2
            if is_pair and path[0] in plain and first[0] in plain:
                items = plain[path[0]]
                try:
                    if type(items[path[1]]) is type(shared := plain[first[0]][first[1]]):
                        items[path[1]] = shared
                        self._shared.append(shared)
                        continue
                except LookupError, TypeError:  # the step is the position of a key, or does not fit
                    pass
            yield detail
            if len(detail[1]) == 1:  # it has replaced a whole field
                plain = self._plain_fields()

    def _plain_fields(self) -> dict[str, Any]:
        """Returns each field by its name. One that is no plain list or dict is None, which has no items."""
        return {name: each if type(each := self._fields.get(name)) in (list, dict) else None for name in self._outlines}

    def _share(self, path: list[Any], first: list[Any]) -> None:
        if (value := self._at(path)) is ABSENT:
            return
        shared = self._at(first)
        if shared is ABSENT:
            shared = self._moved.setdefault(repr(first), value)
        if isinstance(shared, DictLike) or isinstance(value, DictLike):
            raise Unreadable("has a dict that is in another place too, so it can't be a LargeDict")
        if base_of(shared) is not base_of(value) or (base_of(value) is None and type(shared) is not type(value)):
            raise Unreadable("has one object in two places, and the type of one has changed")
        self._shared.append(shared)
        self._put(self._fields, path, shared)

    def _replace_keys(self, path: list[Any], value: Any, keys: list[Any]) -> None:
        self._keys.pop(id(value), None)
        self._code.undo()
        if isinstance(value, dict):
            base: Any = OrderedDict if isinstance(value, OrderedDict) else dict
            items = dict(zip(keys, base.values(value), strict=True))
            base.clear(value)
            with_content(value, dict, items)
        elif isinstance(value, set):
            set.clear(value)
            set.update(value, keys)
        elif isinstance(value, frozenset):
            value = frozenset.__new__(type(value), keys)
        elif isinstance(value, frozendict):
            value = frozendict(zip(keys, value.values(), strict=True))
            for later in self._places_by_first.get(repr(path), ()):
                self._put(self._fields, later, value)
        else:  # this program has deleted the field, or has made it a `LargeDict`, whose keys have their hint's class
            return
        self._put(self._fields, path, value)

    # ------------------------------------------------------------------ paths

    def _at(self, path: list[Any]) -> Any:
        """Returns the value at a path, or ABSENT if this program has deleted a field on the way."""
        name, *steps = path
        value = self._fields.get(name, ABSENT) if name in self._outlines else ABSENT
        for step in steps:
            value = self._part(value, step)
        return value

    def _outline_at(self, path: list[Any]) -> walk.Outline | None:
        outline = self._outlines.get(path[0])
        for at in range(1, len(path)):
            outline = part_of(outline, self._at(path[:at]), path[at])
        return outline

    def _part(self, value: Any, step: Any) -> Any:
        if type(value) is list:
            return value[step]
        if (record := self._record_at(value, step)) is not None:
            return record.adapter.values(value).get(step, ABSENT)
        if isinstance(value, DictLike):
            return value[self._key(value, step)]  # type: ignore[index]
        if isinstance(value, dict):
            return dict.get(value, self._key(value, step), ABSENT)
        if type(value) is frozendict:
            return value.get(self._key(value, step), ABSENT)
        if value is ABSENT:
            return ABSENT
        if (base := base_of(value)) not in (list, tuple, deque):
            raise Malformed("has a detail for a part that does not exist")
        return base.__getitem__(value, step)

    def _record_at(self, value: Any, step: Any) -> RecordShape | None:
        """Returns None unless a step leads to a field. A `NamedTuple` under the hint `tuple` has indexes instead."""
        record = None if type(value) in (dict, list) or type(step) is not str else self._classes.record_of(type(value))
        return None if record is None or (isinstance(value, dict) and step not in record.fields) else record

    def _key(self, items: Any, step: Any) -> Any:
        if type(step) is not list:
            return step
        if isinstance(items, DictLike):
            return items.key_at(step[0])  # type: ignore[attr-defined]
        if id(items) not in self._keys:
            self._keys[id(items)] = items, list(items)
        return self._keys[id(items)][1][step[0]]

    def _put(self, value: Any, path: list[Any], new: Any) -> Any:
        """Returns the value with `new` at a path in it. An immutable container becomes another object."""
        step, *rest = path
        record = self._record_at(value, step)
        if record is not None and record.adapter.derive is not None:
            if id(value) not in self._outdated:  # the writer has left out the scalars that the text alone gives
                attributes = attributes_of(record, value).items()
                self._kept += [(value, name, each) for name, each in attributes if type(each) in SCALARS]
            self._outdated[id(value)] = len(path), value
        if rest:
            part = self._part(value, step)
            if (new := self._put(part, rest, new)) is part:
                return value
        is_keyed = record is None and isinstance(value, DictLike | dict | frozendict)
        return with_parts(value, record, {self._key(value, step) if is_keyed else step: new}, _put_item)

    # ------------------------------------------------------------------ attributes

    def _set_attributes(self, attributes: list[tuple[Any, str, Any]]) -> None:
        for value, name, attribute in attributes:
            self._set_attribute(_final(value), name, _final(attribute))

    def _set_attribute(self, value: Any, name: str, attribute: Any) -> None:
        """Sets it past any code of the class, or deletes it."""
        kind = type(value)
        if value is ABSENT or kind in BASES.values() or isinstance(value, DictLike):  # a release has changed the hint
            return
        is_own = self._classes.record_of(kind) is not None or (base_of(value) and not isinstance(value, Enum))
        if not is_own or name.startswith("__"):
            raise Malformed("has an attribute that can't be set")
        if self._classes.is_omitted(kind, name):
            if attribute is ABSENT:
                return
            raise Unreadable(
                f"has data in the attribute {kind.__name__}.{name}, which the agreement would reset, because it is a "
                "new field (give the field another name)"
            )
        found = getattr_static(kind, name, None)
        if name in getattr(kind, "__private_attributes__", ()):
            if attribute is ABSENT:
                value.__pydantic_private__.pop(name, None)
            else:
                value.__pydantic_private__[name] = attribute
        elif not (ismemberdescriptor(found) or (kind.__dictoffset__ and not hasattr(type(found), "__get__"))):
            return  # a release has made it a property, or has given the class slots
        elif ismemberdescriptor(found):
            found.__delete__(value) if attribute is ABSENT else found.__set__(value, attribute)
        elif attribute is ABSENT:
            vars(value).pop(name, None)
        else:
            vars(value)[name] = attribute

    def _keep_attributes(self, shape: RecordShape, record: Any) -> None:
        self._shared_ids.update(map(id, self._shared))
        self._shared.clear()
        if id(record) in self._shared_ids:  # its first place has given it its attributes
            self._kept += [(record, *each) for each in attributes_of(shape, record).items()]

    # ------------------------------------------------------------------ descriptions

    def _whole(self, description: Any, outline: walk.Outline | None = None) -> Any:
        """Returns the value that a `Describer` has described."""
        value = self._built(description, outline)
        if self._linker.waits:
            if self._promised:
                raise Malformed("refers to a value that it lacks")
            self._linker.finish(self._derive_linked)
            self._underived.clear()
            self._hashed_attributes.clear()
        return _final(value)

    def _derive_linked(self, values: list[Any]) -> None:
        self._code.run_linked([each for each in values if id(each) in self._underived])
        self._code.undo(values)  # the linker may fill them again
        self._set_attributes(self._hashed_attributes)

    def _built(self, description: Any, outline: walk.Outline | None = None) -> Any:
        """Returns a value or a `Pending`. Neither is complete while the linker waits."""
        if type(description) in SCALARS:
            return description
        if type(description) is not dict:
            raise Malformed("has a value that does not fit")
        if SECRET in description:
            return self._built(description[SECRET], outline)
        if "rest" in description:
            self._linker.waits = True  # the rest may have the attributes of a key
            value = self._built(description["first"], outline)
            for each in description["rest"]:
                if "again" in each:
                    self._note_attributes(self._numbered[each["again"]], each)
                else:
                    self._built(each, self._promised[each["number"]][1])
            return value
        if "again" in description:
            return self._again(description["again"], outline)
        if "at" in description:
            value = self._at(description["at"])
            if value is ABSENT or isinstance(value, DictLike):
                raise Unreadable("refers to an object in a field that this version of the program has changed")
            return value
        if "enum" in description:
            try:
                return self._member(description, outline)
            except Unreadable:
                if "plain" not in description:
                    raise
                return self._built(description["plain"])  # no hint names the enum, so a release may change it
        if "type" in description:
            kind = self._class(description, "type", object, outline)
            if not self._classes.is_single(kind):
                raise Unreadable(f"has a {shown(kind.__name__)}, which is no supported type")
            return self._closed(description, form_of(kind).read(description["text"]))
        value = self._record(description, outline) if "record" in description else self._built_in(description, outline)
        self._note_attributes(value, description)
        return value

    def _note_attributes(self, value: Any, description: dict[str, Any]) -> None:
        for name, each in description.get("attributes", {}).items():
            self._attributes.append((value, name, self._built(each)))
            if type(value).__hash__ not in (None, object.__hash__):  # type: ignore[comparison-overlap]
                self._hashed_attributes.append(self._attributes[-1])
                self._linker.waits = True

    def _again(self, number: int, outline: walk.Outline | None) -> Any:
        if number not in self._numbered:
            self._numbered[number] = self._linker.promise()
            self._promised[number] = self._numbered[number], outline
        self._linker.waits |= number in self._open
        value = self._numbered[number]
        return value if self._linker.waits else _final(value)

    def _member(self, description: dict[str, Any], outline: walk.Outline | None) -> Any:
        kind = self._class(description, "enum", Enum, outline)
        if "bits" in description and issubclass(kind, Flag):
            return kind(description["bits"])
        if description["name"] not in kind.__members__:
            raise Unreadable(f"has {kind.__name__}.{shown(description['name'])}, which this program lacks")
        return kind.__members__[description["name"]]

    def _opened(self, description: dict[str, Any], empty: Any) -> None:
        """Notes a value before its parts, which may refer to it. An immutable one does not exist yet, and is None."""
        if "number" in description and empty is not None:
            self._numbered[description["number"]] = empty
            self._open.add(description["number"])

    def _closed(self, description: dict[str, Any], value: Any) -> Any:
        if IS_CONSTANT in description:
            self._constants.append(value)
        if "number" in description:
            number = description["number"]
            self._numbered[number] = value
            self._open.discard(number)
            if number in self._promised:
                self._linker.keep(self._promised.pop(number)[0], value)
        return value

    def _class(self, description: dict[str, Any], key: str, base: type, outline: walk.Outline | None) -> Any:
        """Returns the class of a value. A release may have renamed the one that the hint of its place names."""
        kinds = (Kind.RECORD,) if key == "record" else (Kind.SINGLE, Kind.TIME, Kind.CHOICE, Kind.CLOSED)
        hinted = [each.cls for each in possible(outline) if each.kind in kinds and issubclass(each.cls, base)]
        if len(hinted) > 1:
            hinted = [each for each in hinted if description[key].endswith((f":{each.__name__}", f".{each.__name__}"))]
        if description.get("is_hinted") and len(hinted) == 1:
            return hinted[0]
        return self._named(base, description[key])

    def _named(self, base: type, name: str) -> Any:
        if name not in self._generics:
            try:
                return self._classes.named(base, name)
            except Unreadable:
                start, bracket, rest = name.partition("[")
                if not bracket or self._classes.record_of(generic := self._classes.named(base, start)) is None:
                    raise
                if (kind := with_arguments(generic, f"{generic.__name__}[{rest}")) is None:
                    raise
                self._generics[name] = kind
        return self._generics[name]

    def _record(self, description: dict[str, Any], outline: walk.Outline | None) -> Any:
        """`RecordShape.make` would take each field for what its hint says."""
        kind = self._class(description, "record", object, outline)
        own = next((each for each in possible(outline) if each.cls is kind and each.kind == Kind.RECORD), None)
        shape: RecordShape | None = self._classes.record_of(kind) if own is None else own.shape
        stored = description["fields"]
        if shape is None or not (self._classes.is_hinted(kind) or stored.keys() == shape.fields.keys()):
            raise Unreadable(f"has a {shown(kind.__name__)} that this version of the program can't read")
        own = own or outline_of(shape)
        empty = shape.adapter.new()
        self._opened(description, empty)
        values = {}
        for name, each in stored.items():
            if name in shape.fields:
                values[name] = self._built(each, own.parts[own.names.index(name)] if name in own.names else None)
            else:
                shape.skip(name, _as_text(each))
        parts = [values[name] if name in values else each.missing() for name, each in shape.fields.items()]
        record = self._linker.filled(empty, partial(_with_fields, shape, empty), parts)
        if shape.adapter.derive is not None and self._classes.is_hinted(kind):
            self._underived.add(id(record)) if self._linker.waits else self._code.run(record)
        return self._closed(description, record)

    def _built_in(self, description: dict[str, Any], outline: walk.Outline | None) -> Any:
        (name,) = BASES.keys() & description.keys()
        base, stored = BASES[name], description[name]
        value = self._empty(base, description)
        if base is deque:
            deque.__init__(value, (), description["maxlen"])
        if base not in _CONTAINERS:
            if type(plain := self._built(stored)) is not base:
                raise Malformed("has a value that does not fit")
            return self._closed(description, with_content(value, base, plain))
        empty = None if base in (tuple, frozenset, frozendict) else value
        self._opened(description, empty)
        if base in (dict, frozendict):
            keys, items = [], []
            key_hint = part_of(outline, value, None, is_key=True)
            for described_key, item in zip(stored[::2], stored[1::2], strict=True):
                keys.append(key := self._built(described_key, key_hint))
                items.append(self._built(item, part_of(outline, value, key if isinstance(key, str) else None)))
            parts, hashed = keys + items, len(keys)
        else:
            parts = [self._built(each, part_of(outline, value, at)) for at, each in enumerate(list.__iter__(stored))]
            hashed = len(parts) if base in (set, frozenset) else 0
        return self._closed(description, self._linker.filled(empty, partial(_with_parts, value, base), parts, hashed))

    def _empty(self, base: Any, description: dict[str, Any]) -> Any:
        """Returns an empty value of a built-in class, or of the subclass that is described. It runs no constructor."""
        names = tuple(description.get("names", ()))
        kind = self._classes.named(base, description["class"], names) if "class" in description else base
        if not can_make(base, kind):
            raise Unreadable(f"has a {shown(kind.__name__)}, which is no supported type")
        value = base.__new__(kind)
        if "default" in description and isinstance(value, defaultdict):
            factory = Factory(partial(_default, self._classes), description["default"])
            factory()  # a command must not be the first to fail
            vars(defaultdict)["default_factory"].__set__(value, factory)
        return value


def _default(classes: Classes, description: Any) -> Any:
    fields: dict[str, Any] = {}
    reader = DetailReader(classes, fields, {"": outline_of(form_of(Any).shape)})
    reader.apply([["field", [""], description]])
    return fields[""]


def _put_item(value: Any, key: Any, new: Any) -> None:
    """Runs no method of a subclass."""
    base: Any = type(value) if isinstance(value, DictLike) else dict if isinstance(value, dict) else base_of(value)
    base.__setitem__(value, key, new)


def _final(value: Any) -> Any:
    return value.value if type(value) is Pending else value


def _with_fields(shape: RecordShape, record: Any, parts: list[Any]) -> Any:
    return shape.adapter.fill(record, dict(zip(shape.fields, parts, strict=True)))


def _with_parts(value: Any, base: Any, parts: list[Any]) -> Any:
    """Takes the keys of a dict, and then its items."""
    half = len(parts) // 2
    content = dict(zip(parts[:half], parts[half:], strict=True)) if base in (dict, frozendict) else parts
    if base in (tuple, frozenset, frozendict):
        return base.__new__(type(value), content)
    refill(value, base, set(content) if base is set else content)
    return value


def _as_text(description: Any) -> Any:
    """Returns the parsed text of a usual default, so that a release may delete such a field."""
    if type(description) is not dict:
        return description
    if "dict" in description or "frozendict" in description:
        return description.get("dict") or description.get("frozendict") or {}
    found = [description[key] for key in ("list", "tuple", "set", "frozenset", "text", "name") if key in description]
    return found[0] if found else description
