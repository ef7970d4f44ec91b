"""Evaluates the type hints of classes and functions, and says which one is at fault if that fails."""

import functools
import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterable
from typing import Any, ClassVar, get_origin, get_type_hints

_CLASS_VAR = re.compile(r"""(ForwardRef\()?['"]?(\w+\.)?ClassVar\b""")


class UndefinedHint(TypeError):
    """Raised if a hint names something that does not exist at run time."""

    def __init__(self, place: str, error: NameError) -> None:
        name = error.name or error
        super().__init__(f"{place}: its hint names {name}, which is not defined: import it outside of TYPE_CHECKING")


def own_annotations(kind: Callable[..., Any]) -> dict[str, Any]:
    """Returns the annotations of a function, or in the body of a class. A name that is not defined does not raise."""
    return get_annotations(kind, format=Format.FORWARDREF)


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Does what `inspect.signature` does. A hint with a name that is not defined does not raise."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def wraps(function: Callable[..., Any]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Does what `functools.wraps` does. That one misses hints that a decorator has assigned."""

    def update(wrapper: Callable[..., Any]) -> Callable[..., Any]:
        functools.update_wrapper(wrapper, function).__annotations__ = own_annotations(function)
        return wrapper

    return update


def method_hints(method: Callable[..., Any], names: list[str], place: str) -> dict[str, Any]:
    """Returns the hints of a method for these names only: that of `self` is not needed. Raises UndefinedHint."""
    holder = wraps(method)(lambda: None)
    holder.__annotations__ = {name: hint for name, hint in holder.__annotations__.items() if name in names}
    try:
        return get_type_hints(holder)
    except NameError as error:
        raise UndefinedHint(place, error) from None


def class_variables(kind: type) -> set[str]:
    """Returns the names that have the hint `ClassVar`. It evaluates no hint."""
    declared = {name: hint for base in kind.__mro__[::-1] for name, hint in own_annotations(base).items()}
    return {name for name, hint in declared.items() if _CLASS_VAR.match(str(hint))}


def class_hints(kind: type) -> dict[str, Any]:
    """Returns all hints of a class. The type inside a `ClassVar` need not be defined. Raises UndefinedHint."""
    declared = {name: ClassVar[Any] for base in kind.__mro__[::-1] for name in own_annotations(base)}
    variables = class_variables(kind)
    return declared | hints_of(kind, [name for name in declared if name not in variables], ())


def hints_of(kind: Any, fields: Iterable[str], others: tuple[type, ...], *, extras: bool = False) -> dict[str, Any]:
    """Returns the hints of a class, at least those of its `fields` that have one. Raises UndefinedHint.

    A hint may name the classes in `others`. With `extras`, `Annotated` and `NotRequired` stay in the hints.
    """
    names = {other.__name__: other for other in others}
    try:
        return get_type_hints(kind, localns=names or None, include_extras=extras)
    except NameError:
        pass  # perhaps in a `ClassVar`, which is no field
    hints: dict[str, Any] = {}
    declared = {name: (base, hint) for base in kind.__mro__[::-1] for name, hint in own_annotations(base).items()}
    for name in filter(declared.__contains__, fields):
        base, hint = declared[name]
        alone = type(base.__name__, (), {"__annotations__": {name: hint}, "__module__": base.__module__})
        inner = {key: value for key, value in vars(base).items() if key not in declared}
        try:
            hints |= get_type_hints(alone, localns=inner | names | _parameters(base), include_extras=extras)
        except NameError as error:
            raise UndefinedHint(f"{kind.__name__}.{name}", error) from None
    return hints


def _parameters(kind: Any) -> dict[str, Any]:
    """Returns the `T` of `class Box[T]` by its name. A `TypedDict` has the hints of its bases, and so needs theirs."""
    found = {}
    for base in getattr(kind, "__orig_bases__", ()) if hasattr(kind, "__optional_keys__") else ():
        found.update(_parameters(get_origin(base) or base))
    return found | {each.__name__: each for each in getattr(kind, "__type_params__", ())}
