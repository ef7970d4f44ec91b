"""Writes the module of a release, and compares its objects with the values of the model."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Iterator
from fractions import Fraction
from types import ModuleType
from typing import Any

from raftfast import LargeDict
from raftfast.typed.values.builtin_types import HOOKS

from .schema import Choice, Container, Fields, NoDefault, Record, Release, Type, Use, Value, having_use

_HEAD = """\
import copy, dataclasses, enum, fractions
from collections.abc import Sequence
from typing import Literal, NamedTuple, NotRequired
from typing import TypedDict
import attrs, msgspec, pydantic, raftfast
class Fraction(fractions.Fraction): pass
raftfast.store_as(Fraction, str, encode=str, decode=Fraction)"""

_CUSTOM_CLASS = """\
class {name}:
    def __init__(self, content): self.content = content
    def __eq__(self, other): return type(other) is {name} and self.content == other.content
raftfast.store_as({name}, {hint}, encode=lambda each: each.content, decode={name})"""

_LIBRARIES = {
    "dataclass": ("@dataclasses.dataclass\nclass {}:", "dataclasses.field(default_factory=lambda: {})"),
    "slots": ("@dataclasses.dataclass(slots=True)\nclass {}:", "dataclasses.field(default_factory=lambda: {})"),
    "pydantic": (
        "class {}(pydantic.BaseModel, arbitrary_types_allowed=True, strict=True):",
        "pydantic.Field(default_factory=lambda: {})",
    ),
    "attrs": ("@attrs.define\nclass {}:", "attrs.Factory(lambda: {})"),
    "msgspec": ("class {}(msgspec.Struct):", "msgspec.field(default_factory=lambda: {})"),
    "NamedTuple": ("class {}(NamedTuple):", "{}"),
    "TypedDict": ("class {}(TypedDict):", ""),
}
"""How each library begins a class, and how it declares a mutable default."""

_HINTS = {"list": "list[{}]", "tuple": "tuple[{}, ...]", "Sequence": "Sequence[{}]", "dict": "dict[str, {}]"}
_numbers = itertools.count()


class Source:
    """The imported module of a release. Close it after use."""

    def __init__(self, release: Release, zone: int = 0) -> None:
        self._release = release
        self._zone = zone
        self.text = "\n".join(self._lines())
        self.module = ModuleType(f"drawn_release_{next(_numbers)}")
        sys.modules[self.module.__name__] = self.module
        exec(compile(self.text, str(release), "exec", dont_inherit=True), vars(self.module))

    def close(self) -> None:
        del sys.modules[self.module.__name__]
        for kind in [kind for kind in HOOKS if kind.__module__ == self.module.__name__]:
            del HOOKS[kind]

    def object_of(self, value: Value) -> Any:
        return eval(self._literal(value), vars(self.module))

    def differences(self, found: Any, wanted: Value, path: str) -> Iterator[str]:
        """Yields where an object differs from a value. Skips the fields that only one of the two can have."""
        if type(found) is LargeDict:
            found = dict(found.items())
        if isinstance(wanted, Record):
            names = [name for name in self._release.records[wanted.kind] if name in wanted.fields]
            if self._release.libraries[wanted.kind] == "TypedDict":
                is_alike = type(found) is dict and found.keys() == set(names)
            else:
                is_alike = type(found) is self._class_of(wanted.kind)
            for name in names if is_alike else ():
                inner = found[name] if type(found) is dict else getattr(found, name)
                yield from self.differences(inner, wanted.fields[name], f"{path}.{name}")
        elif isinstance(wanted, dict | list | tuple):
            is_alike = type(found) is type(wanted) and _keys(found) == _keys(wanted)
            for key in _keys(wanted) if is_alike else ():
                yield from self.differences(found[key], wanted[key], f"{path}[{key!r:.9}]")
        elif isinstance(wanted, Choice):
            is_alike = found == (wanted.name if wanted.kind == "Size" else self._class_of("Color")[wanted.name])
        else:
            kind = self.module.Fraction if isinstance(wanted, Fraction) else type(wanted)
            is_alike = type(found) is kind and found == wanted
        if not is_alike:
            yield f"{path} is {found!r:.300}, not {wanted!r:.300}"

    def _class_of(self, first_name: str) -> Any:
        return getattr(self.module, self._release.name_of(first_name))

    # ------------------------------------------------------------------ the text

    def _hint(self, kind: Type) -> str:
        return " | ".join(
            _HINTS[each.name].format(self._hint(each.item))
            if isinstance(each, Container)
            else self._release.name_of(each)
            for each in kind
        )

    def _literal(self, value: Value) -> str:
        name_of = self._release.name_of
        if isinstance(value, Record):
            fields = (f"{name}={self._literal(each)}" for name, each in value.fields.items())
            return f"{name_of(value.kind)}({', '.join(fields)})"
        if isinstance(value, Choice):
            return repr(value.name) if value.kind == "Size" else f"{name_of('Color')}.{value.name}"
        if isinstance(value, dict):
            return "{" + ", ".join(f"{key!r}: {self._literal(each)}" for key, each in value.items()) + "}"
        if isinstance(value, list | tuple):
            items = "".join(f"{self._literal(each)}," for each in value)
            return f"[{items}]" if isinstance(value, list) else f"({items})"
        return repr(value)

    def _lines(self) -> Iterator[str]:
        release = self._release
        yield _HEAD
        yield f"Size = Literal{list(release.choices['Size'])}"
        yield f"class {release.name_of('Color')}(enum.Enum):"
        yield from (f"    {each} = {each.lower()!r}" for each in release.choices["Color"])
        used = release.names_in([*release.fields.values(), *release.shared.values()])
        for name, fields in release.records.items():
            if name in used:
                yield from self._record(release.name_of(name), release.libraries[name], fields)
            if name == "Item" and release.has_zone:
                yield f"    zone: int = {self._zone}"
        yield "SHARED = {}"
        yield from (f"SHARED[{name!r}] = {self._hint(each.type)}" for name, each in release.shared.items())
        yield f"class Shop(raftfast.State, version={release.version}):"
        for name, each in release.fields.items():
            if name == "items" and release.is_large:
                yield f"    items: raftfast.LargeDict[str, {release.name_of('Item')}]"
            else:
                yield f"    {name}: {self._hint(each.type)} = {self._literal(each.default)}"
        versions = sorted(release.prices)
        for verb in release.commands:
            yield from self._method("raftfast.command", verb, verb, versions[-1])
        for version, later in itertools.pairwise(versions):
            yield from self._method(f"book.before({later})", f"_book_{version}", "book", version)

    def _record(self, name: str, library: str, fields: Fields) -> Iterator[str]:
        if library == "store_as":
            yield _CUSTOM_CLASS.format(name=name, hint=self._hint(fields["content"].type))
            return
        head, factory = _LIBRARIES[library]
        yield head.format(name) + ("" if fields else " pass")
        for field, each in fields.items():
            hint = self._hint(each.type)
            if each.default is NoDefault.REQUIRED:
                yield f"    {field}: {hint}"
            elif each.default is NoDefault.NOT_REQUIRED:
                yield f"    {field}: NotRequired[{hint}]"
            elif isinstance(each.default, Record | dict | list | tuple):
                yield f"    {field}: {hint} = {factory.format(self._literal(each.default))}"
            else:
                yield f"    {field}: {hint} = {self._literal(each.default)}"

    def _method(self, decorator: str, name: str, verb: str, version: int) -> Iterator[str]:
        release = self._release
        parameters = [
            f"{release.name_of(argument)}: {self._hint(each.type)}"
            + ("" if each.default is NoDefault.REQUIRED else f" = {self._literal(each.default)}")
            for argument, each in release.commands[verb].items()
        ]
        if verb == "book" and release.marker and (release.arguments or release.marker == "/"):
            parameters.insert(1, release.marker)
        yield f"    @{decorator}"
        yield f"    def {name}({', '.join(['self', *parameters])}) -> int:"
        yield from (f"        {line}" for line in self._body(verb, version))
        yield "        return self.total"

    def _body(self, verb: str, version: int) -> Iterator[str]:
        release = self._release
        key = release.name_of("key")
        match verb.split("_"):
            case ["put"]:
                yield f"self.items[{key}] = item"
                for name, each in having_use(release.records["Item"], Use.COUNTED).items():
                    yield f"self.total += item.{name} - {each.base}"
            case ["book"]:
                yield f"self.total += {release.prices[version]}"
                for name, each in having_use(release.arguments, Use.COUNTED).items():
                    yield f"self.total += {release.name_of(name)} - {each.base}"
                for name in having_use(release.arguments, Use.WRITTEN):
                    yield f"self.{name} = {release.name_of(name)}"
                yield f"if {key} in self.items:"
                yield f"    self.items[{key}].item_id += 1"
                for name in having_use(release.records["Item"], Use.WRITTEN):
                    yield f"    self.items[{key}].{name} = self.total"
            case ["drop"]:
                yield f"self.items.pop({key}, None)"
            case ["rebuild"]:
                yield "self.items = {name: item for name, item in self.items.items() if item.item_id}"
            case ["create"]:
                yield f"self.items[{key}] = {release.name_of('Item')}(item_id=1)"
            case ["set", name]:
                yield f"self.{name} = value"
            case ["edit", name]:
                yield f"if {key} in self.items: self.items[{key}].{name} = value"
            case ["backfill", name]:
                yield f"self.{name} = [copy.deepcopy(self.{release.backfills[name]})]"


def _keys(container: Any) -> list[Any]:
    return list(container if isinstance(container, dict) else range(len(container)))
