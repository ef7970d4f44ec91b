"""What raftfast knows about a class of records, whichever library has made it."""

from collections.abc import Callable
from typing import Any, NamedTuple

from .losses import Loss
from .records import Adapter
from .shapes import ABSENT


class Declared(NamedTuple):
    """A field, as its class declares it."""

    name: str
    hint: Any
    default: Any = ABSENT
    factory: Callable[[], Any] | None = None
    is_optional: bool = False
    """Whether a record may lack the field."""


class RecordFacts(NamedTuple):
    """A class of records."""

    fields: list[Declared]
    adapter: Adapter
    construct: Callable[[dict[str, Any]], Any]
    """Makes a record from its fields as a user would, with the conversions and checks of its class."""
    was_constructed: bool = False
    """Whether commands below level 3 get these records from the constructor, which may change or refuse them."""
    has_enum_values: bool = False
    """Whether a field with the hint of an enum is a union with the `value`s of its members."""
    takes_enum_values: bool = False
    """Whether such a field may hold a `value`, but is stored as an enum."""
    earlier: Adapter | None = None
    """The adapter for commands below level 4, if it gives records fewer attributes."""
    loss: Loss | None = None
    """Checks a record that may hold data beside its fields."""


def attempt(function: Callable[..., object], /, *args: Any, **kwargs: Any) -> bool:
    """Tries a constructor that may take other values than it stores. Returns False if it raises, as it then may."""
    try:
        function(*args, **kwargs)
    except MemoryError, RecursionError:
        raise
    except Exception:
        return False
    return True
