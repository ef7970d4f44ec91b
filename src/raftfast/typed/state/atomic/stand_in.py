"""The object that an atomic command gets as `self`. It has the methods of the state, and the fields of the command."""

import copy
import copyreg
from collections.abc import Iterable
from functools import cached_property, partial
from inspect import getattr_static
from types import MappingProxyType
from typing import Any, NoReturn

from raftfast.runtime.stale import Unregistered
from raftfast.typed.state.plan import Plan

from . import steps


def new_stand_in(plan: Plan, changes: steps.Changes) -> Any:
    """Returns an instance of a subclass of the state's class. That subclass hides itself where Python allows it."""
    kind: Any = plan.kind
    inner = changes.state._inner

    def new(_: type, *args: Any, **kwargs: Any) -> Any:
        return kind(*args, **kwargs)

    def fields(_: object) -> MappingProxyType[str, Any]:
        return MappingProxyType({name: changes.value_of(name) for name in plan.fields})

    def reduced(self: Any, _: int) -> tuple[Any, ...]:
        given = self.__getstate__()
        return copyreg.__newobj__, (kind,), dict(given) if type(given) is MappingProxyType else given  # type: ignore[attr-defined]

    def snapshot(self: Any) -> Iterable[bytes]:
        return list(inner.schema.write(vars(copy.copy(self))))

    def refuse(*_: object) -> NoReturn:
        raise TypeError(f"a command of the atomic class {plan.name} can't call restore() or apply(): assign its fields")

    members: dict[str, Any] = {
        "__slots__": (),
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
        "__class__": property(lambda _: kind),
        "__dict__": property(fields),
        "__new__": new,
        "snapshot": snapshot,
        "restore": refuse,
        "apply": refuse,
    }
    if kind.__reduce_ex__ is object.__reduce_ex__ and kind.__reduce__ is object.__reduce__:
        members["__reduce_ex__"] = reduced
    for name in dir(kind):  # it has the hint ClassVar, so it reads nothing that commands change
        if isinstance(getattr_static(kind, name, None), cached_property):
            members[name] = property(lambda _, name=name: getattr(changes.state, name))  # type: ignore[misc]
    if hasattr(kind, "__del__"):
        members["__del__"] = lambda _: None
    setter = next(each for each in kind.__mro__ if "__setattr__" in vars(each))
    if "_inner" in vars(setter):  # it is `State`, whose method would only pass the value on
        members["__setattr__"] = staticmethod(changes.assign)
    members |= {name: steps.Field(changes, kind, name) for name in plan.fields}
    for name, outbox in plan.outboxes.items():
        bound: Any = outbox.bound_to(changes.state, partial(changes.value_of, name))
        members[name] = staticmethod(bound)  # so that Python does not bind it again
    stand_in = object.__new__(type(kind)(plan.name, (Unregistered, kind), members))
    object.__setattr__(stand_in, "_inner", inner)
    return stand_in
