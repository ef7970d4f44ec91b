"""Puts the arguments of a generic base class, as in `class Orders(Repository[Order])`, into the hints that it has."""

from typing import Any, TypeVar, get_args, get_origin

type Arguments = dict[TypeVar, Any]


def arguments_for(kind: type, owner: type) -> Arguments:
    """Returns what the type variables stand for in a member that `kind` has from the class `owner`."""
    by_base: dict[Any, Arguments] = {kind: {}}
    for each in kind.__mro__:
        for hint in vars(each).get("__orig_bases__", ()):
            base = get_origin(hint)
            given = (applied(argument, by_base.get(each, {})) for argument in get_args(hint))
            by_base.setdefault(base, dict(zip(getattr(base, "__parameters__", ()), given, strict=False)))
    # `owner` may only have another name for a command of its base.
    others = {variable: hint for arguments in by_base.values() for variable, hint in arguments.items()}
    own = getattr(owner, "__parameters__", ())
    return {variable: hint for variable, hint in others.items() if variable not in own} | by_base.get(owner, {})


def applied(hint: Any, arguments: Arguments) -> Any:
    """Returns a hint with these arguments in place of its type variables. Other variables stay."""
    if isinstance(hint, TypeVar):
        return arguments.get(hint, hint)
    of_model = getattr(hint, "__pydantic_generic_metadata__", None) if isinstance(hint, type) else None
    origin, old = (hint, of_model["parameters"]) if of_model else (get_origin(hint), get_args(hint))
    new = tuple(applied(each, arguments) for each in old)
    if all(one is other for one, other in zip(old, new, strict=True)):
        return hint
    return origin[new if len(new) > 1 else new[0]]
