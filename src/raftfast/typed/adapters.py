"""Describes the records of each library in one way: dataclasses, pydantic, attrs, msgspec, NamedTuple and TypedDict.

No library is imported here. A class of one can only exist if the program has imported it.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple, NotRequired, Required, get_origin, get_type_hints

from raftfast.hot.codec_record import MARK, Adapter
from raftfast.hot.codec_shapes import ABSENT

__all__ = ["Declared", "Description", "describe"]

_set = object.__setattr__

_HEAP_TYPE = 1 << 9
"""The bit of `__flags__` that classes have which are defined in Python."""


class Declared(NamedTuple):
    """A field, as its class declares it."""

    name: str
    hint: Any
    default: Any = ABSENT
    factory: Callable[[], Any] | None = None
    is_optional: bool = False
    """Whether a record may lack the field."""


class Description(NamedTuple):
    """A class of records."""

    fields: list[Declared]
    adapter: Adapter
    construct: Callable[[dict[str, Any]], Any]
    """Makes a record from its fields as a user would, with the conversions and checks of its class."""
    was_constructed: bool = False
    """Whether commands below level 3 get these records from the constructor, which may change or refuse them."""
    has_enum_values: bool = False
    """Whether a field with the hint of an enum may hold the `value` of a member."""


@lru_cache(maxsize=1024)
def describe(kind: type, others: tuple[type, ...] = ()) -> Description | None:
    """Returns the description of a class, or None if its instances are no records.

    Raises NameError if a hint names a class that is neither in its module nor in `others`.
    """
    names = {other.__name__: other for other in others} or None
    if hasattr(kind, "__pydantic_post_init__") and hasattr(kind, "model_fields"):
        return _pydantic_model(kind)
    if dataclasses.is_dataclass(kind):
        return _dataclass(kind, get_type_hints(kind, localns=names))
    if hasattr(kind, "__attrs_attrs__"):
        return _attrs(kind, get_type_hints(kind, localns=names))
    if hasattr(kind, "__struct_fields__"):
        return _struct(kind, get_type_hints(kind, localns=names))
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return _named_tuple(kind, get_type_hints(kind, localns=names))
    if issubclass(kind, dict) and hasattr(kind, "__optional_keys__"):
        return _typed_dict(kind, get_type_hints(kind, localns=names, include_extras=True))
    return None


def _hint_of(kind: type, hints: dict[str, Any], name: str, otherwise: Any = None) -> Any:
    if name not in hints and otherwise is None:
        raise TypeError(f"{kind.__name__}.{name} needs a type hint")
    return hints.get(name, otherwise)


class _Attributes(Adapter):
    """The adapter of a class whose fields are attributes."""

    def __init__(self, kind: Any, fields: list[Declared], derive: Callable[..., object] | None = None) -> None:
        super().__init__(kind, [sys.intern(field.name) for field in fields])
        self.derive = derive
        self._base: Any = next(base for base in kind.__mro__ if not base.__flags__ & _HEAP_TYPE)
        self.is_plain = type(self) is _Attributes and derive is None and self._base is object

    def new(self) -> Any:
        return self._base.__new__(self.kind)


# -- dataclasses -------------------------------------------------------------------------------------------------------


class _OwnInit(_Attributes):
    """The adapter of a dataclass with its own `__init__`, whose fields may be properties that only it can set."""

    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        for name, value in values.items():
            with suppress(AttributeError):
                _set(record, name, value)
        return record


def _dataclass(kind: Any, hints: dict[str, Any]) -> Description:
    of_pydantic = getattr(kind, "__pydantic_fields__", {})
    fields = []
    keywords = {}
    for field in dataclasses.fields(kind):
        name = field.name
        info = of_pydantic.get(name)
        if info is None:
            default = ABSENT if field.default is dataclasses.MISSING else field.default
            factory = None if field.default_factory is dataclasses.MISSING else field.default_factory
            fields.append(Declared(name, hints[name], default, factory))
        else:
            fields.append(_pydantic_field(name, info)._replace(hint=hints[name]))
        if field.init:
            keywords[name] = name if info is None else _pydantic_keyword(name, info)

    def arguments(values: dict[str, Any]) -> dict[str, Any]:
        return {keyword: values[name] for name, keyword in keywords.items()}

    def derive(record: Any, values: dict[str, Any]) -> None:
        kind.__init__(record, **arguments(values))

    is_generated = getattr(getattr(kind.__init__, "__code__", None), "co_filename", "") == "<string>"
    sets_attributes = kind.__setattr__ is not _set and not kind.__dataclass_params__.frozen
    has_code = hasattr(kind, "__post_init__") or sets_attributes or not is_generated
    return Description(
        fields,
        (_Attributes if is_generated else _OwnInit)(kind, fields, derive if has_code else None),
        lambda values: kind(**arguments(values)),
        was_constructed=has_code and len(keywords) == len(fields),
    )


# -- pydantic ----------------------------------------------------------------------------------------------------------

_FIELDS_SET = "__fields_set__" + MARK
"""Stores which fields a caller has set, for `exclude_unset`. None means all of them.

Any reader may skip it, so that a model can take the place of a dataclass in an update.
"""
_EXTRA = "__extra__"


def _pydantic_field(name: str, info: Any) -> Declared:
    if info.is_required() or getattr(info, "default_factory_takes_validated_data", False):
        return Declared(name, info.annotation)
    if info.default_factory is not None:
        return Declared(name, info.annotation, factory=info.default_factory)
    return Declared(name, info.annotation, info.default)


def _pydantic_keyword(name: str, info: Any) -> str:
    return next((each for each in (info.validation_alias, info.alias) if isinstance(each, str)), name)


class _Model(Adapter):
    has_attributes = False
    is_plain = False

    def __init__(self, kind: Any) -> None:
        super().__init__(kind, list(kind.model_fields))
        self.has_extra = kind.model_config.get("extra") == "allow"
        if kind.__pydantic_post_init__:  # also gives private attributes their defaults
            self.derive = lambda record, _: record.model_post_init(None)

    def values(self, record: Any) -> dict[str, Any]:
        attributes = record.__dict__
        values = {name: attributes.get(name, ABSENT) for name in self.names}
        if self.has_extra:
            values[_EXTRA] = record.__pydantic_extra__ or {}
        values[_FIELDS_SET] = sorted(record.__pydantic_fields_set__)
        return values

    def new(self) -> Any:
        record = super().new()
        if not self.kind.__pydantic_root_model__:
            _set(record, "__pydantic_extra__", None)
            _set(record, "__pydantic_private__", None)
        return record

    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        record.__dict__.update({name: values[name] for name in self.names})
        if self.has_extra:
            _set(record, "__pydantic_extra__", values[_EXTRA])
        fields_set = values[_FIELDS_SET]
        _set(record, "__pydantic_fields_set__", set(self.names if fields_set is None else fields_set))
        return record


def _pydantic_model(kind: Any) -> Description:
    kind.model_rebuild()
    adapter = _Model(kind)
    fields = [_pydantic_field(name, info) for name, info in kind.model_fields.items()]
    if adapter.has_extra:
        fields.append(Declared(_EXTRA, dict[str, Any], factory=dict))
    fields.append(Declared(_FIELDS_SET, list[str] | None, None))

    def construct(values: dict[str, Any]) -> Any:
        return kind(**{_pydantic_keyword(name, info): values[name] for name, info in kind.model_fields.items()})

    return Description(fields, adapter, construct, has_enum_values=bool(kind.model_config.get("use_enum_values")))


# -- attrs -------------------------------------------------------------------------------------------------------------


class _CachedHash(_Attributes):
    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        _set(record, "_attrs_cached_hash", None)
        return super().fill(record, values)


def _attrs(kind: Any, hints: dict[str, Any]) -> Description:
    attr = sys.modules["attr"]
    fields = []
    for each in kind.__attrs_attrs__:
        field = Declared(each.name, _hint_of(kind, hints, each.name, each.type))
        if not isinstance(each.default, attr.Factory):
            field = field._replace(default=ABSENT if each.default is attr.NOTHING else each.default)
        elif not each.default.takes_self:
            field = field._replace(factory=each.default.factory)
        fields.append(field)

    def construct(values: dict[str, Any]) -> Any:
        return kind(**{each.alias: values[each.name] for each in kind.__attrs_attrs__ if each.init})

    derive = (lambda record, _: record.__attrs_post_init__()) if hasattr(kind, "__attrs_post_init__") else None
    caches_hash = "_attrs_cached_hash" in getattr(getattr(kind.__hash__, "__code__", None), "co_names", ())
    return Description(fields, (_CachedHash if caches_hash else _Attributes)(kind, fields, derive), construct)


# -- msgspec -----------------------------------------------------------------------------------------------------------


class _Struct(Adapter):
    is_plain = False

    def __init__(self, kind: Any) -> None:
        super().__init__(kind, list(kind.__struct_fields__))
        self._set = sys.modules["msgspec"].structs.force_setattr
        self._unchecked = kind
        if hasattr(kind, "__post_init__"):
            # Only its constructor can allocate a struct. That of this subclass runs no code of the user.
            self._unchecked = type(kind)(kind.__name__, (kind,), {"__post_init__": lambda _: None})
            self.derive = lambda record, _: record.__post_init__()

    def new(self) -> Any:
        record = self._unchecked(**{name: [] for name in self.names})  # lists make the garbage collector track it
        vars(object)["__class__"].__set__(record, self.kind)
        return record

    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        for name, value in values.items():
            self._set(record, name, value)
        return record


def _struct(kind: Any, hints: dict[str, Any]) -> Description:
    msgspec = sys.modules["msgspec"]
    names = kind.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(kind.__struct_defaults__), strict=False))
    fields = []
    for name in names:
        default = defaults.get(name, msgspec.NODEFAULT)
        if type(default).__module__ == "msgspec._core" and hasattr(default, "factory"):
            fields.append(Declared(name, hints[name], factory=default.factory))
        else:
            fields.append(Declared(name, hints[name], ABSENT if default is msgspec.NODEFAULT else default))
    return Description(fields, _Struct(kind), lambda values: kind(**values))


# -- typing ------------------------------------------------------------------------------------------------------------


class _NamedTuple(Adapter):
    is_plain = False

    def new(self) -> Any:
        return None

    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        return tuple.__new__(self.kind, values.values())


def _named_tuple(kind: Any, hints: dict[str, Any]) -> Description:
    names = list(kind._fields)
    fields = [Declared(name, _hint_of(kind, hints, name), kind._field_defaults.get(name, ABSENT)) for name in names]
    return Description(fields, _NamedTuple(kind, names), lambda values: kind(**values))


class _TypedDict(Adapter):
    has_attributes = False
    is_plain = False
    is_dict = True

    def values(self, record: Any) -> dict[str, Any]:
        return dict(record)

    def fill(self, record: Any, values: dict[str, Any]) -> Any:
        record.clear()
        record.update(values)
        return record


def _typed_dict(kind: Any, hints: dict[str, Any]) -> Description:
    fields = []
    for name, hint in hints.items():
        is_optional = name in kind.__optional_keys__  # which is wrong for `Required` and `NotRequired` in strings
        inner = hint
        while hasattr(inner, "__metadata__"):
            inner = inner.__origin__
        if get_origin(inner) in (Required, NotRequired):
            is_optional = get_origin(inner) is NotRequired
        fields.append(Declared(name, hint, is_optional=is_optional))
    return Description(fields, _TypedDict(kind, list(hints)), dict)
