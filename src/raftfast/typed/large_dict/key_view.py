"""The view of a `LargeDict`'s keys in a command. Both twins use it, so they give the same sets in the same order."""

from collections.abc import Iterable, Iterator, KeysView, Set
from typing import Any, NoReturn


class dict_keys[K](KeysView[K]):
    """A view of the index. It has the name of a dict's view, because the text of an error is the result of a command.

    It has no `mapping`, because the index has no values.
    """

    __module__ = "builtins"
    __slots__ = ()
    _mapping: dict[K, int]

    def __iter__(self) -> Iterator[K]:
        return iter(self._mapping)

    def __reversed__(self) -> Iterator[K]:
        return reversed(self._mapping)

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle 'dict_keys' object")

    def __repr__(self) -> str:
        return f"dict_keys({list(self)})"

    # The order of a set depends on how it was filled. These fill it as a dict does, and `Set` would not.

    def __and__(self, other: Iterable[Any]) -> set[Any]:
        return _shared(self, other)

    def __rand__(self, other: Iterable[Any]) -> set[Any]:
        return _shared(other, self) if isinstance(other, _VIEWS) else _shared(self, other)

    def __sub__(self, other: Iterable[Any]) -> set[Any]:
        return dict.fromkeys(self).keys() - other

    def __rsub__(self, other: Iterable[Any]) -> set[Any]:
        return other - dict.fromkeys(self).keys()

    def __or__(self, other: Iterable[Any]) -> set[Any]:
        return dict.fromkeys(self).keys() | other

    def __ror__(self, other: Iterable[Any]) -> set[Any]:
        return other | dict.fromkeys(self).keys()

    def __xor__(self, other: Iterable[Any]) -> set[Any]:
        return dict.fromkeys(self).keys() ^ other

    def __rxor__(self, other: Iterable[Any]) -> set[Any]:
        return other ^ dict.fromkeys(self).keys()


_VIEWS: tuple[type[Set[Any]], ...] = (type({}.keys()), type({}.items()), dict_keys)


def _shared(view: Set[Any], other: Iterable[Any]) -> set[Any]:
    """Walks the same side as a dict does, so it takes the same one of two equal keys."""
    if type(other) is set and len(view) <= len(other):
        return other.intersection(view)
    if isinstance(other, _VIEWS) and len(other) > len(view):
        view, other = other, view
    return {key for key in other if key in view}
