"""Checks the values that a query gives for a field or for a part of the key."""

from raftfast.typed.values.builtin_types import Flags
from raftfast.typed.values.encoding import MAX_STORED_DEPTH
from raftfast.typed.values.shapes import ChoiceShape, Refused, SizeBudget, must_be

from . import parts
from .paths import Path, Step


class Column:
    """A field of the records, the whole value, or a part of the key."""

    def __init__(self, name: str, ends: list[Path]) -> None:
        """`ends` has a path for each type that the column may have."""
        self.name = name
        self.type_name = " or ".join({each.shape.name: None for each in ends})
        self.has_order = any(each.step is not Step.UNORDERED for each in ends)
        """Whether some of its types have one. More is not asked, because an update may add any type to a union."""
        self._choices = [each.shape for each in ends if each.step is Step.CHOICE]
        self._tags = {each.tag for each in ends} - {parts.UNORDERED}
        self._tags |= {parts.RIVALS[tag] for tag in self._tags & parts.RIVALS.keys()}
        if parts.NUMBER in self._tags:
            self._tags.add(parts.UNORDERED)  # NaN
        self.has_texts = parts.TEXT in self._tags or any(
            parts.open_part(value).startswith(parts.TEXT) for value in self.choices()
        )

    def choices(self) -> list[object]:
        """Returns the members of its enums, and its literals."""
        shapes = [each.members if isinstance(each, Flags) else each for each in self._choices]
        return [value for each in shapes if isinstance(each, ChoiceShape) for value, _ in each.choices]

    def part_of(self, value: object) -> bytes:
        """Returns the `open_part` of an argument. Raises TypeError or ValueError if it does not fit the column."""
        part = parts.open_part(value)
        if value is None or (part[:1] in self._tags and parts.ordered_class(value) is not None):
            return part
        refused = Refused(must_be(self.type_name, value))
        for shape in self._choices:
            try:
                shape.write(value, MAX_STORED_DEPTH, SizeBudget())
            except Refused as error:
                refused = refused if self._tags else error
            else:
                return part
        raise refused.kind(f"{self.name} {refused}")
