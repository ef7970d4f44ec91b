"""JSON values whose items exist only group by group, so that a large one takes no more memory than its text."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from raftfast.typed.values import codec
from raftfast.typed.values.encoding import parsed

_GROUP_BYTES = 1 << 15
_GROUP_ITEMS = 16


@dataclass(frozen=True)
class LongJson:
    """An object or an array. `groups()` yields its items in dicts or in lists, none of which is empty."""

    is_object: bool
    groups: Callable[[], Iterator[Any]]

    @classmethod
    def of(cls, kind: type[dict[str, Any] | list[Any]], items: Callable[[], Iterable[Any]]) -> LongJson:
        """Returns the array of `items()`, or the object of these pairs. There must be at least one."""

        def groups() -> Iterator[Any]:
            rest = iter(items())
            while group := kind(islice(rest, _GROUP_ITEMS)):
                yield group

        return cls(kind is dict, groups)


def parsed_lazily(data: bytes) -> Any:
    """Does what `parsed` does, but a long object or array is a `LongJson`. Raises ValueError now, not later."""
    value = _value(data, 0, len(data))
    try:
        _check(value)
    except RecursionError:
        raise ValueError("the JSON value is nested too deeply") from None
    return value


def _check(value: Any) -> None:
    for group in value.groups() if isinstance(value, LongJson) else ():
        if len(group) == 1:  # a long item is alone in its group
            _check(*(group.values() if value.is_object else group))


def _value(data: bytes, start: int, stop: int) -> Any:
    """Returns the value between two positions, which may have white space around it. Raises ValueError."""
    while data[start : start + 1].isspace():
        start += 1
    while stop > start and data[stop - 1 : stop].isspace():
        stop -= 1
    if stop - start > _GROUP_BYTES and data[start : start + 1] + data[stop - 1 : stop] in (b"{}", b"[]"):
        return LongJson(data.startswith(b"{", start), partial(_groups, data, start, stop))
    return parsed(data[start:stop])


def _groups(data: bytes, start: int, stop: int) -> Iterator[Any]:
    """Parses the items between the brackets at `start` and before `stop`. Raises ValueError."""
    opening, closing = data[start : start + 1], data[stop - 1 : stop]
    at = start + 1
    while at < stop:
        end = codec.cut(data, at, min(at + _GROUP_BYTES, stop), 1)
        if end >= 0:
            group = parsed(b"".join((opening, data[at:end], closing)))
        elif opening == b"[":
            end = _end_of(data, at, stop)
            group = [_value(data, at, end)]
        else:
            colon = _end_of(data, at, stop)
            end = _end_of(data, colon + 1, stop)
            (key,) = parsed(b"{%b0}" % data[at : colon + 1])
            group = {key: _value(data, colon + 1, end)}
        if not group or not (end == stop - 1 or data.startswith(b",", end)):
            raise ValueError(f"no JSON at byte {end}")
        yield group
        at = end + 1


def _end_of(data: bytes, start: int, stop: int) -> int:
    """Returns the position of the comma, colon or bracket after the value at `start`."""
    end: int = codec.cut(data, start, stop, 0)
    if end < 0:
        raise ValueError(f"the JSON value at byte {start} has no end")
    return end
