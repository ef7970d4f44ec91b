"""Checks each command of a test for what a `LargeDict` loses when the command ends."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from raftfast.typed.state.large_fields import pages_of, report_losses
from raftfast.typed.state.state import State
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.typed.values.losses import LossCheck, differs, other_attributes
from raftfast.typed.values.shapes import ABSENT, Refused, SizeBudget, parsed, shown

__all__ = ["CommandCheck"]


class CommandCheck:
    """Is created before a command, and called after it. It only warns.

    An attribute that is no field is lost if its class derives another value, both before and after the command.
    """

    def __init__(self, state: State, verb: str) -> None:
        self._plan = state._inner.plan
        self._fields = vars(state)
        self._verb = verb
        self._first: dict[int, tuple[Any, dict[str, Any]]] = {}
        """Each record by its `id`, with the attributes that a restore gave it when the command first saw it."""
        for name, pages in pages_of(self._plan, self._fields).items():
            pages.on_live = partial(self._attempt, self._remember, name)

    def __call__(self) -> None:
        report_losses(self._plan, self._fields, None)
        for name, pages in pages_of(self._plan, self._fields).items():
            for value in list(pages.live.values()):
                self._attempt(self._compare, name, value)

    def _attempt(self, step: Callable[..., None], name: str, value: Any) -> None:
        """Passes each record in a value to `step`, with its attributes and those of two restored copies."""
        form = self._plan.large[name]
        try:
            if any(attributes for _, attributes in _records(form, value)):
                stored = parsed(form.shape.item.write(value, MAX_STORED_DEPTH, SizeBudget()))
                values = [value, *(form.shape.item.read(stored, MAX_STORED_DEPTH) for _ in range(2))]
                ordered = [_records(form, each, by_text=True) for each in values]
                for (record, own), (_, restored), (_, again) in zip(*ordered, strict=True):
                    step(name, record, own, restored, again)
        except Refused:
            pass  # a wrong value stays an object, so it loses nothing
        except Exception as error:  # the check must not change the outcome of the command
            self._plan.warn((self._plan, name, type(error)), f"{self._plan.name}.{name} can't be checked: {error!r}")

    def _remember(self, name: str, record: Any, own: Any, restored: Any, again: Any) -> None:
        self._first.setdefault(id(record), (record, restored))

    def _compare(self, name: str, record: Any, own: Any, restored: Any, again: Any) -> None:
        first = self._first.get(id(record), (record, restored))[1]
        for attribute, value in own.items():
            default = getattr(type(record), attribute, ABSENT)
            before, after, other = (each.get(attribute, default) for each in (first, restored, again))
            is_changed = after is ABSENT or differs(value, before)  # `__post_init__` may now raise before it is set
            if is_changed and differs(value, after) and not differs(after, other):  # a clock always differs
                self._plan.warn(
                    (self._plan, name, type(record), attribute),
                    f"the command {self._verb} loses {shown(type(record).__name__)}.{shown(attribute)} in "
                    f"{self._plan.name}.{name}. That attribute is no field, and a LargeDict keeps only fields when a "
                    "command ends: make it a field",
                )


def _records(form: Any, value: Any, *, by_text: bool = False) -> list[tuple[Any, dict[str, Any]]]:
    """Returns the records in a value, each with its attributes that are no fields. Raises Refused."""
    found = []

    def collect(shape: Any, record: Any, _: object) -> str:
        found.append((shape, record))
        return ""

    form.shape.item.write(value, MAX_STORED_DEPTH, SizeBudget())
    collectors: Any = {shape: partial(collect, shape) for shape in form.builder.records}
    LossCheck(collectors, MAX_STORED_DEPTH).check(form.shape.item, value)
    if by_text:  # the copy of a set may have another order
        found.sort(key=lambda pair: (pair[0].name, pair[0].write(pair[1], MAX_STORED_DEPTH, SizeBudget())))
    return [(record, other_attributes(record, shape.fields)) for shape, record in found]
