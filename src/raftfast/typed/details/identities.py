"""Sums up which mutable objects are shared, so that a comparison notices an edit that changes only that.

The sum leaves out two things in which sound members differ:

- **Constants.** One member has a constant of the program in many places. Another has a restored copy in the older
  places, and the constant in the newer ones. So snapshots mark constants, and their copies count as constants too.
- **Immutable values.** A restore may split a tuple, and only the mutable objects in it stay shared.
"""

from collections import Counter
from collections.abc import Collection, Generator, Iterable, Iterator
from itertools import batched, chain, repeat
from typing import Any

from raftfast.typed.values.library_types import SECRET
from raftfast.typed.values.singles import is_plain_value
from raftfast.typed.values.walk_kinds import Path

from .checksums import LISTS, checksum, compared_fields
from .classes import Classes
from .describing import IS_CONSTANT, Describer

type Roots = Iterable[tuple[Path, Any]]
"""The descriptions of values, each after its place."""

_MUTABLE = frozenset(("list", "deque", "dict", "set"))

_STEP = 500
"""The places or objects between two pieces, at which the thread may wait for the event loop."""


class Identities:
    """Needs only the findings of a walk and descriptions, so commands may go on meanwhile."""

    def __init__(self, shared: list[tuple[Path, Path]], constants: Collection[Path], *, is_loose: bool) -> None:
        """`shared` is that of a walk that `splits_immutable`. `constants` has the first place of each one in the text.

        If it `is_loose`, the sums depend on no order of keys.
        """
        self._shared = shared
        self._constants = constants
        self._is_loose = is_loose
        self._firsts: set[Path] = set()

    def checksum(
        self, classes: Classes, describer: Describer, left_out: Roots, keys: Roots
    ) -> Generator[bytes, None, int]:
        """Takes the values that the text leaves out, and the described keys. Yields no bytes at each step."""
        total = 0
        groups = Counter[Path]()
        for pairs in batched(self._shared, _STEP, strict=False):
            self._firsts.update(first for _, first in pairs)
            yield b""
        for pairs in batched(self._shared, _STEP, strict=False):
            for path, first in pairs:
                groups[first] += self._term(path)
            yield b""
        for items in batched(groups.items(), _STEP, strict=False):
            total += sum((self._term(first) + rest) ** 2 for first, rest in items if first not in self._constants)
            yield b""
        for terms in batched(self._described(classes, describer, left_out, keys), _STEP, strict=False):
            total += sum(terms)
            yield b""
        return total

    def _term(self, path: Path) -> int:
        """The order of keys decides the position of a key, and which place of a shared object has its parts."""
        if self._is_loose:
            start = max((at for at in range(2, len(path)) if path[:at] in self._firsts), default=1)
            path = (path[0], start > 1, *(None if type(step) is tuple else step for step in path[start:]))
        return checksum(path)

    def _described(self, classes: Classes, describer: Describer, left_out: Roots, keys: Roots) -> Iterator[int]:
        """Yields a term or 0 for each part. A term names only the root, because the members of a set have no order.

        In the values that the text leaves out, each different mutable object counts. Keys are described only if one of
        them has a second reference, which may be a reader's. So there, each further place of an object counts.
        """
        names = {name: compared_fields(classes, kind) for name, kind in describer.kinds.items()}
        mutable = {name for name, kind in describer.kinds.items() if not is_plain_value(kind)}
        seen: set[int | Path] = set()
        for (place, root), is_key in chain(zip(left_out, repeat(False)), zip(keys, repeat(True))):
            term = checksum(place[:1] if self._is_loose else place)
            left = [root]
            while left:
                each = _unwrapped(left.pop(), describer)
                if type(each) is not dict:
                    yield 0
                    continue
                identity = each.get("at") or id(each)
                is_new = identity not in seen
                seen.add(identity)
                if "at" in each:
                    counts = (is_new or is_key) and identity not in self._constants
                    yield counts * term * self._term(each["at"])
                    continue
                is_mutable = each.get("record") in mutable or not _MUTABLE.isdisjoint(each)
                yield (is_mutable and is_new != is_key and IS_CONSTANT not in each) * term
                if not (is_new or (is_key and not is_mutable)):
                    continue
                if "record" in each:
                    left += map(each["fields"].get, names[each["record"]])
                else:
                    left += chain.from_iterable(each.get(name, ()) for name in LISTS)


def _unwrapped(description: Any, describer: Describer) -> Any:
    """Returns the description that has the content of a value, or its place in the text."""
    while type(description) is dict:
        if "again" in description:
            description = describer.numbered[description["again"]]
        elif SECRET in description or "first" in description:
            description = description.get(SECRET, description.get("first"))
        else:
            break
    return description
