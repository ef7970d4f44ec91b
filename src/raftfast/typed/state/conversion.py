"""Gives the fields of a state the values that a restore would give them, on all members at the same command."""

import logging
import threading
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from raftfast.typed.details.classes import Classes
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.large_dict.mapping import LargeDict
from raftfast.typed.large_dict.pending import may_fail
from raftfast.typed.values import codec
from raftfast.typed.values.encoding import Form, parsed
from raftfast.typed.values.pieces import PIECE_BYTES, Part, PieceWriter
from raftfast.version import since

from .capture import DETAILS, FieldCapture, apply_details, texts_of, without_mark
from .collector import only_young_collections

_log = logging.getLogger("raftfast.node")


class Context(NamedTuple):
    """What a conversion needs of the state's schema."""

    classes_for: Callable[..., Classes]
    constants: dict[int, Any]
    constant_copies: dict[int, Any]
    """The conversion adds those that it makes."""


class Conversion:
    """Writes fields for the old program, and reads them again for the new one."""

    def __init__(
        self,
        values: dict[str, Any],
        changed: dict[str, tuple[Form, Form]],
        level: int,
        forms: dict[str, Form],
        context: Context,
        *,
        splits: bool = False,
    ) -> None:
        """`changed` has the old and the new form of each field to convert, and `forms` the new form of all.

        If it `splits`, the fields lose their details first, as in a snapshot below `since.KEPT_OBJECTS`.
        """
        self._values = values
        self._changed = changed
        self._level = level
        self._forms = forms
        self._classes_for, self._constants, self._copies = context
        self._splits = splits
        self._large_to_split = [each for each in values.values() if splits and type(each) is LargeDict]
        self._lock = threading.Lock()

    def finish(self) -> None:
        """Converts the fields in short steps, or waits while another thread does. Idempotent."""
        with self._lock, only_young_collections():
            while self._large_to_split:  # a row that had a wrong type may have stayed an object
                self._large_to_split.pop()._pages.write_kept()
            if self._changed and self._level >= since.KEPT_OBJECTS:
                self._convert_with_details()
            for name, (old, new) in list(self._changed.items()):
                held = [self._values[name]]
                try:
                    self._values[name] = new.at(self._level).converted(held[0], partial(self._convert, old, new))
                except (TypeError, ValueError) as error:  # a wrong value stays until a command replaces it
                    _log_failed_conversion(name, old, error)
                del self._changed[name]
                old.free(held)

    def _convert(self, old: Form, new: Form, value: Any) -> Any:
        return decoded(new, self._level, partial(old.at(self._level).pieces, value))

    def _convert_with_details(self) -> None:
        """Converts the fields that have details or share an object. They replace the present ones together."""
        old = self._forms | {name: form for name, (form, _) in self._changed.items()}
        classes = self._classes_for(old.values(), self._level, prefers_known=self._level >= since.RESET_DETAILS)
        capture = FieldCapture(old, self._values, classes, self._level, self._copies)
        try:
            texts = {name: None if (parts := capture.parts(name)) is None else list(parts) for name in sorted(old)}
            details = capture.details(self._constants, only_wrong=self._splits)
            # These are the details as a reader of a snapshot gets them.
            stored = parsed(b"{%b}" % b"".join(without_mark(texts_of(details, b"")))).get(DETAILS, [])
            names = _fields_in(stored) & old.keys()
            if names.isdisjoint(self._changed):
                return
            new = {
                name: self._read(name, old[name], text, capture)
                for name in names
                if (text := texts.pop(name)) is not None
            }
            forms = {name: self._forms[name] for name in names}
            self._copies.update(apply_details(forms, new, stored, self._classes_for(self._forms.values())))
        except (TypeError, ValueError) as error:  # a value of no supported type stays until a command replaces it
            _log.warning("a schema migration can't keep the shared objects of the state: %s", error)
            return
        held = {name: [self._values[name]] for name in new}
        self._values.update({name: self._forms[name].in_place_of(held[name][0], new[name]) for name in new})
        for name in new:
            self._changed.pop(name, None)
            old[name].free(held[name])

    def _read(self, name: str, old: Form, parts: list[Part], capture: FieldCapture) -> Any:
        form = self._forms[name]
        if isinstance(form, LargeForm):
            editor = form.editor_for_conversion(self._values[name], old, capture.skipped_rows(old))
            if editor is not None:
                return editor
        # A dict whose keys change between `str` and `str | None` has a text that only the old form reads.
        return (old if may_fail(old) else form).decode_pieces(PieceWriter(codec, PIECE_BYTES).joined(parts))


def _fields_in(details: list[Any]) -> set[str]:
    """Returns the names of the fields that have details, or to which details refer."""
    names = {detail[1][0] for detail in details} | {detail[2][0] for detail in details if detail[0] == "same"}
    left = [detail[2:] for detail in details if detail[0] != "same"]
    while left:
        each = left.pop()
        if type(each) is dict and each.keys() == {"at"} and type(each["at"]) is list:
            names.add(each["at"][0])
        elif type(each) is dict:
            left += each.values()
        elif type(each) is list:
            left += each
    return names


def _log_failed_conversion(name: str, old: Form, error: Exception) -> None:
    """Warns if the field keeps values that members may have set differently. Other failures do no harm."""
    if old.has_additions:
        _log.warning("the agreement can't reset the new fields in %s, so the members can differ: %s", name, error)
    else:
        _log.info("the agreement leaves %s as it is: %s", name, error)


def decoded(form: Form, level: int, pieces: Callable[[], Iterable[bytes]]) -> Any:
    """Returns the value of a text, as a cluster at this level reads it."""
    try:
        return form.at(level).decode_pieces(pieces())
    except MemoryError, RecursionError:
        raise
    except Exception:  # below `since.EXACT_VALUES` constructors run, but they can't refuse what is stored
        return form.decode_pieces(pieces())
