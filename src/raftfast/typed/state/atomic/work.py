"""The changes of an atomic command, until its end publishes them or drops them."""

from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

from raftfast.typed.details.derived import LiveRecords
from raftfast.typed.large_dict.mapping import LargeDict
from raftfast.typed.large_dict.row_types import MAX_DECODED, MAX_DECODED_BYTES
from raftfast.typed.state.assignments import Assignments
from raftfast.typed.state.plan import Plan
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.typed.values.shapes import ABSENT, Refused

from . import steps
from .attributes import AtomicAttributes
from .drafts import RowDraft, RowRules
from .old_values import Place, shared_places
from .stand_in import new_stand_in
from .stored import Stored, copy_of_single, is_immutable

_QUICK_BYTES = 5000
"""A larger field gets a warning, because its copy costs many times as much as a usual command."""


def work_of(state: Any) -> Work:
    """Returns the `Work` of a state. Its first atomic command makes that."""
    inner = state._inner
    if inner.work is None:
        inner.work = Work(inner.state)
        inner.is_special = True
    return inner.work  # type: ignore[no-any-return]


class _Records(LiveRecords):
    """Has the end of the command forget what it has seen."""

    def __init__(self, plan: Plan, work: Work) -> None:
        super().__init__(AtomicAttributes(plan, counts_unsupported=True))
        self._work = work

    def remember(self, outline: Any, value: Any, is_decoded: bool) -> None:
        self._work.is_usual = False
        super().remember(outline, value, is_decoded)


class Work(steps.Changes):
    """Serves one state, until a restore or an agreement."""

    def __init__(self, state: Any) -> None:
        self._inner = state._inner
        plan: Plan = state._inner.plan
        self._plan = plan
        self._records = _Records(plan, self)
        self._whole = {name: Stored(plan, name, self._records) for name in plan.outlines}
        """Also has each `LargeDict`, for an assignment of the whole field."""
        self._stored = {name: each for name, each in self._whole.items() if name not in plan.large}
        self._immutable = {name for name, each in self._stored.items() if is_immutable(each.outline)}
        self._texts: dict[str, bytes] = {}
        """The texts from which the command has its copies of fields."""
        self._left: list[RowDraft] = []
        """The drafts whose fields the command has assigned."""
        self._shared: dict[Place, str] | None = None
        """Has at least the places that share an object. Atomic commands add none."""
        self._assignments = Assignments(plan)
        self._holder = SimpleNamespace()
        self._executor: Any = SimpleNamespace(schema=self._inner.schema, after=None)
        """These stand for the state and its executor before `Assignments`."""
        self._copies = {name: copy_of_single(form) for name, form in plan.fields.items() if name not in plan.outlines}
        super().__init__(
            state,
            vars(self._holder),
            self._copies,
            {name: RowRules(plan, name, self._records, self._check_alone) for name in plan.large},
            (RowDraft, partial(object.__new__, LargeDict)),
            (MAX_STORED_DEPTH, MAX_DECODED, MAX_DECODED_BYTES),
        )
        self.stand_in = new_stand_in(plan, self)

    # ------------------------------------------------------------------ reads

    def _outside(self, name: str) -> Any:
        value = getattr(self.state, name)  # not through `vars`, because a forked child guards its copy
        return vars(self.state)[name] if name in self._plan.outboxes else value

    def _first_use(self, name: str) -> Any:
        value = vars(self.state)[name]
        if name in self._immutable:
            return value
        self._check_alone(name, ABSENT)
        self.is_usual = False
        self.used[name], self._texts[name] = self._stored[name].copy_of_stored(value)
        if len(self._texts[name]) > _QUICK_BYTES:
            self._plan.warn(
                (self._plan, name, Work),
                f"{self._stored[name].where} has over {_QUICK_BYTES / 1000:g} kB, and each atomic command that reads "
                "or changes it copies all of it: make it a raftfast.LargeDict, or give it an immutable type; see "
                "docs/embedding.md",
            )
        return self.used[name]

    def _check_alone(self, name: str, key: Any) -> None:
        """Raises ValueError if a stored value shares an object. A command may have replaced the other place since."""
        if self._shared is None or (name, key) in self._shared:
            self._shared = shared_places(self._plan, vars(self.state))
        if (name, key) in self._shared:
            raise ValueError(
                f"{self._shared[name, key]}, which an atomic command would split: replace or delete one of them "
                "without reading it; see docs/updating.md"
            )

    # ------------------------------------------------------------------ assignments

    def _assign(self, name: str, value: Any) -> None:
        plan = self._plan
        if name not in plan.fields or name in plan.outboxes or not self.is_running():
            setattr(self.state, name, value)  # it raises, unless a test assigns between two commands
            return
        form = plan.fields[name]
        if name not in plan.outlines:
            try:
                self.new[name] = self._copies[name](value, MAX_STORED_DEPTH)
            except Refused as refused:
                raise form.error(refused, f"{plan.name}.{name}") from None
            return
        used = self.used
        if value is used.get(name, ABSENT):
            return
        self.is_usual = False
        is_first = name not in used
        used.setdefault(name, None)  # the command can't have a part of a value that it has not read
        try:
            if self._assignments.originals or not self._assignments.can_assign(plan.outlines[name], value, used):
                self._whole[name].check_assigned(value)
                value = self._assignments.assigned(name, value, used, self._executor)
        except Refused as refused:
            raise form.error(refused, f"{plan.name}.{name}") from None
        finally:
            if is_first:
                del used[name]
        if name in plan.large:
            self._replace(name, value)
            return
        used[name] = value
        if self._stored[name].derives:
            self._stored[name].remember(value, False)

    def _replace(self, name: str, items: dict[Any, Any]) -> None:
        """Gives a field a new `LargeDict`. The command may go on to use the old one, as in a swap."""
        for draft in [each for each in self.drafts if each.rules.name == name]:
            self.drafts.remove(draft)
            self._left.append(draft)
            draft.leave()
        large = self.new[name] = self._plan.large[name].of(())
        large._pages.is_detached = bool(self._inner.writable)
        large._pages.on_blocking = vars(self.state)[name]._pages.on_blocking
        self.open(name, large).update(items)

    # ------------------------------------------------------------------ the end

    def _end_assignments(self) -> None:
        after, self._executor.after = self._executor.after, None
        if after is not None:
            after(self._holder)

    def _prepare(self) -> None:
        self._end_assignments()
        for name, value in self.used.items():
            if (stored := self._stored.get(name)) is not None:
                text = self._text_of(name, value)
                if text != self._texts.get(name):
                    self.new[name] = stored.decode(text)

    def _text_of(self, name: str, value: Any) -> bytes:
        stored = self._stored[name]
        with suppress(Refused):
            return stored.text_of(value)
        try:  # a field that has been too large may shrink
            return stored.text_of(value, stored.size_of_stored(vars(self.state)[name]))
        except Refused as refused:
            raise stored.error(refused) from None

    def _forget(self) -> None:
        if self._executor.after is not None:  # the command has failed, and its moves must not raise another error
            self._executor.after = None
            self._assignments = Assignments(self._plan)
        for draft in self._left:
            draft.close()
        self._left.clear()
        self._texts.clear()
        self._records.seen.clear()
