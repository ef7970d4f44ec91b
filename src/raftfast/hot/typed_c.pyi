# The surface of the compiled twin. The docstrings are in typed_py.

from collections.abc import Callable, Container, Iterable
from typing import Any, final

__all__ = [
    "OWN",
    "STEP",
    "TABLES",
    "TIMERS",
    "Dispatcher",
    "Executor",
    "Item",
    "Spec",
    "TableSet",
    "item_lines",
    "rev_sum",
    "set_command",
]

OWN: bytes
TABLES: bytes
TIMERS: str
STEP: float

class Spec:
    function: Callable[..., Any]
    count: int
    first_level: int
    def __init__(
        self,
        function: Callable[..., Any],
        prefix: bytes,
        count: int,
        arguments: Any,
        result: Any,
        first_level: int,
        depths: tuple[int, int],
    ) -> None: ...
    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any], level: int | None = None) -> bytes: ...
    def run(self, state: object, text: bytes, level: int) -> bytes | None: ...
    def bound(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]: ...

class Executor:
    state: Any
    forms: Any
    level: Callable[[], int]
    index: int
    applying: int
    def __init__(self, state: Any, forms: Any, level: Callable[[], int], last_level: int) -> None: ...
    def apply(self, index: int, command: bytes) -> bytes | None: ...

class Dispatcher:
    def __init__(self, own: Executor | None, tables: Executor, skipped: Container[int], longest: float) -> None: ...
    def apply(self, index: int, command: bytes) -> bytes | None: ...

@final
class Item:
    rev: int
    text: str
    ttl: float
    end: float
    def __init__(self, rev: int, text: str, ttl: float = 0.0, end: float = 0.0) -> None: ...

@final
class TableSet:
    tables: dict[str, dict[str, Item]]
    lifetimes: Any
    nbytes: int
    queues: int
    newest_waiting: int
    def __init__(self, lifetimes: Any, watchers: dict[str, Any], queue_type: type) -> None: ...
    def place(self, name: str, key: str, item: Item) -> None: ...
    def put(self, name: str, key: str, item: Item) -> None: ...
    def drop(self, name: str, key: str) -> None: ...
    def discard(self, name: str, key: str) -> bool: ...
    def move(self, source: str, target: str, keys: Iterable[str], rev: int) -> None: ...
    def write(self, name: str, changes: dict[str, str | None], rev: int, ttl: float, end: float) -> int: ...
    def load(self, lines: bytes, decode: Callable[[bytes], Any], now: float) -> None: ...

def item_lines(name: str, items: Iterable[tuple[str, Item]], seconds: Any, size: int) -> bytes: ...
def rev_sum(items: Iterable[Item]) -> int: ...
def set_command(name: str, key: str, text: str) -> bytes: ...
