"""Opens the `LargeDict`s of a state for each command, and warns of what that command costs or loses."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from raftfast.typed.values.annotations import wraps
from raftfast.typed.values.retyped import watched

from .mapping import LargeDict

MAX_DECODED = 10_000
MAX_DECODED_BYTES = 10_000_000

_SAMPLE = 100
"""The values of one command and field that a node checks."""


def adopt(inner: Any, fields: dict[str, Any]) -> None:
    """Prepares the `LargeDict`s among these fields for the state with the internals `inner`."""
    for name in inner.plan.large:
        fields[name]._pages.close()
        fields[name]._pages.is_free = bool(inner.writable)


def set_fields(state: Any, fields: dict[str, Any]) -> None:
    """Fills the copy of a state. It gets `LargeDict`s of its own, although `copy` and `pickle` may pass dicts."""
    vars(state).update(fields, **{name: assigned(state, name, fields[name].copy()) for name in state._inner.plan.large})


def assigned(state: Any, name: str, items: dict[Any, Any]) -> Any:
    """Returns the new value of a field. The old one acts as a dict from now on, because another field may hold it."""
    old = vars(state)[name]
    new = state._inner.plan.fields[name].of(items)
    for each in ("thread", "is_free", "on_live", "decoded"):
        setattr(new._pages, each, getattr(old._pages, each))
    old._pages.is_free = True
    old._pages.on_live = None
    return new


def called_in_test(state: Any) -> bool:
    """Returns whether a state belongs to no node, and runs no command."""
    return bool(state._inner.writable) and vars(state)[state._inner.plan.large[0]]._pages.thread is None


def with_large_dicts(verb: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns the function of a command for a state that has a `LargeDict`."""
    runs = 0

    @wraps(function)
    def run(state: Any, *args: Any) -> Any:
        nonlocal runs
        runs += 1
        inner = state._inner
        fields = state.__dict__
        names = inner.plan.large
        for name in names:
            fields[name]._pages.open()
        check = inner.check_command and inner.check_command(state, verb)
        try:
            result = function(state, *args)
            return result.copy() if type(result) is LargeDict else result
        finally:
            if check:
                check()
            elif not runs & (runs - 1):  # the first run, the second, the fourth and so on
                report_losses(inner.plan, fields, _SAMPLE)
            count = 0
            size = 0
            for name in names:
                pages = fields[name]._pages
                count += pages.decoded[0]
                size += pages.decoded[1]
                pages.close()
            if count > MAX_DECODED or size > MAX_DECODED_BYTES:
                inner.plan.warn(
                    (inner.plan, verb),
                    f"the command {inner.plan.name}.{verb} has decoded {count:,} values of a LargeDict, with "
                    f"{size / 1e6:.1f} MB. That blocks every member, and can cause an election: find the keys outside "
                    "the command, and pass them in batches; see docs/embedding.md",
                )

    return run


def report_losses(plan: Any, fields: dict[str, Any], count: int | None) -> None:
    """Gives the warnings of a snapshot for `count` live values of each field. No snapshot will see these objects."""

    def warn(key: object, text: str) -> None:
        is_about_one = any(f"{plan.name}.{name}" in text for name in plan.large)
        plan.warn(key, text + ". In a LargeDict, this happens as soon as the command ends" * is_about_one)

    live = {name: fields[name]._pages.live for name in plan.large}
    if any(live.values()):
        plan.report_shared(warn, fields)
    for name, values in live.items():
        for key, value in list(islice(values.items(), count)):
            texts = map(plan.fields[name].write, [{key: value}])
            with suppress(Exception):  # a wrong value stays an object, and the next snapshot reports it
                next(watched(texts, partial(plan.report_retyped, warn, name)))
