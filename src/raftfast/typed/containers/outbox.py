"""The public class `Outbox`. A job rests in a field of the state, until `outbox_moves` has taken it to its queue.

A command must not write to the tables itself: a client without `state` skips it, and members may run other code.
"""

from collections.abc import Callable
from functools import partial
from types import GenericAlias
from typing import Any, Never, Self, TypeForm
from uuid import UUID

from raftfast.durations import Duration, checked_seconds
from raftfast.typed.large_dict.mapping import LargeDict
from raftfast.typed.state.job_field import JobField

from .job_puts import checked_key
from .names import stored_name
from .texts import Values, values_of

MAX_CHARACTERS = 1_000_000
"""The size of a job, and of one move. A job that is too large for a command would hold back all later ones."""

JOBS_PER_COMMAND = 1 << 20
"""The key of a job is this multiple of the number of its command, plus the number of that command's earlier jobs."""

_SINGLE = (int, str, UUID)
"""An item of another class is copied, because the command may go on to change it."""


class Outbox[T](JobField):
    """Lets the commands of a `State` add jobs to a queue, as one of their changes::

        class Shop(raftfast.State, atomic=True):
            payments = raftfast.Outbox("payments", int)  # feeds node.queue("payments", int)

            @raftfast.command
            def checkout(self, number: int) -> None:
                self.payments.put(number)

    The leader moves each job to the queue once and in order, shortly after the command. `barrier` does not wait for
    that. If the jobs fall behind, the calls of all commands wait.

    It is a field, so keep the name of the attribute. docs/updating.md says how a release adds or removes one.
    """

    _inner: Any

    def __init__(self, name: str, kind: TypeForm[T]) -> None:
        """Takes the arguments of `Node.queue`."""
        self.queue = stored_name(name)
        self._kind = kind
        self._values: Values | None = None
        self.hint = LargeDict[int, GenericAlias(tuple, (kind, float, str | None))]  # type: ignore[misc]

    def __repr__(self) -> str:
        return f"Outbox({self.queue!r})"

    @property
    def values(self) -> Values:
        """Writes the items as the queue has them. It is made late, because their hints may name later classes."""
        if self._values is None:
            self._values = values_of(self._kind)
        return self._values

    def __get__(self, state: object, owner: object = None) -> Self:
        if state is None:
            return self
        return self.bound_to(state, partial(vars(state).__getitem__, self.field))

    def bound_to(self, state: Any, jobs: Callable[[], Any]) -> Self:
        bound = object.__new__(type(self))
        bound.queue, bound.field, bound._values = self.queue, self.field, self.values
        bound._inner, bound._jobs = state._inner, jobs  # type: ignore[method-assign]
        return bound

    def __set__(self, state: object, value: Never) -> None:
        raise AttributeError(f"{type(state).__name__}.{self.field} is an Outbox, and can't be assigned: use put()")

    def _jobs(self) -> LargeDict[int, tuple[T, float, str | None]]:
        raise TypeError(f"{self!r} must stand in the class of a State, and be used as in self.jobs.put(item)")

    def put(self, item: T, *, delay: Duration = 0.0, key: str | None = None) -> None:
        """Adds a job. Only a command may call it. Raises TypeError or ValueError for a wrong argument.

        The arguments work as in `SharedQueue.put`. The delay begins, and the key is compared, when the job reaches the
        queue. So the job has no id yet. Its text and its key may have a million characters together.
        """
        jobs = self._jobs()._pages
        inner = self._inner
        if not jobs.is_open():
            raise TypeError(f"only a command can add a job to an Outbox: use node.queue({self.queue!r}, ...).put()")
        agreed = inner.schema.agreed
        if agreed is not None and self.field not in agreed.fields:  # the agreement would discard the job
            raise RuntimeError(
                f"{inner.plan.name}.{self.field} can't take a job until the cluster has agreed on this schema; see "
                "docs/updating.md"
            )
        values = self._values or self.values
        text = values.write(item)
        if type(delay) is not float or delay:
            delay = checked_seconds("delay", delay, allow_zero=True)
        if len(text) + (0 if key is None else len(checked_key(key))) > MAX_CHARACTERS:
            raise ValueError(
                f"a job of an Outbox may have at most {MAX_CHARACTERS:,} characters: pass a key to its data"
            )
        number = inner.index * JOBS_PER_COMMAND
        if jobs.has(number):
            number = next(reversed(jobs.index)) + 1
            if inner.index and number % JOBS_PER_COMMAND == 0:  # a test without a node numbers no commands
                raise ValueError(f"a command may add at most {JOBS_PER_COMMAND:,} jobs to an Outbox")
        jobs.put(number, (item if type(item) in _SINGLE else values.read(text), delay, key))
        inner.on_job()

    def pending(self) -> list[tuple[T, float, str | None]]:
        """Returns the item, the delay and the key of each job that is not in the queue yet. Without a node, all."""
        return list(self._jobs().values())
