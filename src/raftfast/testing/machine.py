"""`Registers`, the small state machine that the simulator runs by default."""

from collections.abc import Iterable

from raftfast.errors import SnapshotError
from raftfast.statemachine import StateMachine


class Registers(StateMachine):
    """Named registers. The command `<name> <value>` writes one, and returns its old value (empty if it had none)."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def apply(self, index: int, command: bytes) -> bytes | None:
        """Writes a register and returns its old value."""
        name, _, value = command.partition(b" ")
        before = self.values.get(name, b"")
        self.values[name] = value
        return before

    def snapshot(self) -> Iterable[bytes]:
        """Returns the registers, sorted by name. Each is `<name> <length>`, LF and the value."""
        return [b"%s %d\n%s" % (name, len(value), value) for name, value in sorted(self.values.items())]

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replaces the registers with those of a snapshot."""
        rest = b"".join(pieces)
        values = {}
        while rest:
            head, _, rest = rest.partition(b"\n")
            name, _, length = head.partition(b" ")
            if len(rest) < int(length):
                raise SnapshotError("the last register is cut off")
            values[name] = rest[: int(length)]
            rest = rest[int(length) :]
        self.values = values
