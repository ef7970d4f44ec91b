"""Decides what a digest of a typed state covers, which is only what all sound members have alike.

Members compare `Compared.state` (PROTOCOL 14). It is cheap for a large state, but an update may suspend it.
`Node.state_digest` and the simulator need a result at each index, so they take `Compared.part_of` a snapshot.
"""

import copy
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain

from raftfast.machine_calls import LiveSnapshot, Pieces, pieces_of
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.state.capture import DigestCapture, without_details
from raftfast.typed.state.plan import ClusterSchema
from raftfast.typed.state.program import Program, as_read_by, without_fields_set
from raftfast.typed.state.state import State
from raftfast.typed.values.pieces import Part, finished
from raftfast.version import DIGEST_FORM, since

from .own_state import OwnState
from .program_tables import all_store_fields_set
from .snapshot_layout import split_snapshot


class Compared:
    def __init__(self, own: OwnState, tables: Tables) -> None:
        self._own = own
        self._tables = tables
        self._layout: tuple[object, str] = (None, "")
        """The last result of `Plan.layout`, after its arguments."""

    def state(self, is_loose: bool, is_brief: bool) -> tuple[str, Iterable[bytes]] | None:
        """Returns what a digest covers, with the name of its form. `Code.compared_state` explains the arguments.

        A class with its own `snapshot` is not compared during an update that may bring new attributes, which may
        differ. A new enum member brings none, and is an edit that can't start without a comparison.
        """
        own = self._own.state
        form = f"{DIGEST_FORM} {is_brief}"
        tables = tuple if is_brief else self._tables.compared_lines
        if own is None:
            return (
                None if self._own.is_skipped and self._own.agreed is not None else (form, Pieces([]).prepend(tables()))
            )
        agreed = own._inner.schema.agreed
        if agreed is None:
            return None
        if agreed.is_first and not self._own.runs_agreed_program:
            return None
        if not self._own.has_user_snapshot():
            # No command has come since an upgrade. A user's snapshot does not keep that level.
            form += " unchanged" * (own._inner.schema.level < since.CALLS)
            schema = None
            if not all_store_fields_set(self._tables):
                agreed = without_fields_set(agreed)
                schema = copy.copy(own._inner.schema)
                schema.use(agreed)
            # The update to a `TypedDict` edits each command that uses the record, and an edit needs a comparison.
            marks_dicts = not is_brief or own._inner.schema.level < since.COMPARED_SHARING
            if self._layout[0] != (agreed, marks_dicts):
                read = as_read_by(own._inner.schema.program, agreed)
                self._layout = (agreed, marks_dicts), own._inner.plan.layout(read, marks_dicts=marks_dicts)
            digest = partial(DigestCapture, is_loose=is_loose, covers_sharing=is_brief)
            return f"{form} {self._layout[1]}", self._fields(own, schema, digest).prepend(tables())
        if _outline_of(own._inner.schema.program) != _outline_of(agreed):
            return None
        compared = getattr(own, "compared_state", lambda: None)()
        if compared is None:
            return None
        return f"{form} {compared[0]}", pieces_of(own, compared[1], "compared_state").prepend(tables())

    def _fields(self, own: State, schema: ClusterSchema | None, digest: Callable[..., DigestCapture]) -> Pieces:
        """`schema` writes the fields in place of the state's own. The rows of a `LargeDict` need no pause here."""

        def parts() -> Iterator[Part]:
            self._own.convert()
            yield from (schema or own._inner.schema).parts(vars(own), digest)

        finish = partial(ClusterSchema.finish, texts=finished)
        kept_pages = (vars(own)[name]._pages.kept_pages for name in own._inner.plan.large)
        if self._own.may_pause_long() or (any(kept_pages) and self._own.needs_pause()):
            return LiveSnapshot((), parts(), finish)
        return Pieces(finish(list(parts())))

    def part_of(self, snapshot: Iterable[bytes]) -> Iterator[bytes]:
        """Leaves out which objects the fields share."""
        rest = iter(snapshot)
        if self._own.state is not None and not self._own.has_user_snapshot():
            head = b""
            while b"\n" not in head and (piece := next(rest, None)) is not None:
                head += piece
            yield b"".join(head.partition(b"\n")[:2])
            tables, rest = split_snapshot(chain([head], rest))
            yield from tables
            rest = without_details(rest)
        yield from rest


def _outline_of(program: Program) -> object:
    """Leaves out the types, and the names of arguments."""
    return program.version, set(program.fields), {verb: len(each) for verb, each in program.commands.items()}
