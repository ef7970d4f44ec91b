"""The interfaces through which this package reaches a state machine's commands, and its own files."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from raftfast.runtime.storage import BackupHead, SnapshotFile
from raftfast.statemachine import Replacement, StateMachine

ComparedState = Callable[[bool, bool], tuple[str, Iterable[bytes]] | None]


class CodeChange(NamedTuple):
    """A command whose source has changed. Its calls begin with `prefix`, and `part` says for people what is new."""

    name: str
    prefix: bytes
    part: str
    permit: str = ""
    """The word in `Code.way_out` with which this change does not count."""


class Spare(NamedTuple):
    """A new machine like that of a node, on which any thread may replay the log."""

    machine: StateMachine
    compared_state: ComparedState
    replacement: Callable[[], Replacement]
    """Returns what gives the node's machine the state that this one has then. Blocking."""


class CodeInForce:
    """The source that gives calls their meaning, as the log names it (PROTOCOL 14.4). This class stands for none."""

    source = ""
    """A digest of this process's source alone, without blanks and colons."""

    on_change: Callable[[bool], None] = staticmethod(lambda is_switch: None)
    """Is called when the log may have changed the code or `absent`. It gets True while a command switches the code."""

    def exists(self) -> bool:
        """Returns whether the log names any code."""
        return False

    def other_commands(self) -> Sequence[str]:
        """Returns the names of the commands for which this process has other code."""
        return ()

    def has_same_effects(self) -> bool:
        """Returns whether the source proves that `other_commands` differ at most in what they return."""
        return not self.other_commands()

    def has_other_calls(self, commands: Sequence[bytes]) -> bool:
        """Returns whether these have a call of `other_commands`."""
        return False

    def may_have_calls(self, entry: bytes) -> bool:
        """Returns False if no edit can change the answers to an entry."""
        return True

    def outcome_of(self, answer: bytes, *, as_agreed: bool = False) -> bytes:
        """Returns the part of an answer that no rewrite changes. `as_agreed` leaves out the new fields of records."""
        return answer

    def put(self) -> None:
        """Begins to switch to the code of this process. Like the other writes, it may fail in silence."""

    def complete(self) -> None:
        """Begins to write this code if the log names none, or lacks some of its commands. That is no switch."""

    def has_differed(self) -> bool:
        """Returns whether the log says that other code has given a voter another state."""
        return False

    def note_difference(self, has_differed: bool) -> None:
        """Begins to write the result of `has_differed`."""

    def absent(self) -> Mapping[str, int]:
        """Returns the voters that answer nothing unchecked, each with an index since which that holds, or 0."""
        return {}

    def note_absent(self, absent: Mapping[str, int]) -> None:
        """Begins to write the result of `absent`, unless another write of it comes first."""


class Code:
    """The commands of a state machine. This class stands for those whose source is unknown."""

    text = ""
    """Describes the source and the Python that runs it, to be stored. Empty if the source is unknown."""

    refusals: Sequence[str] = ()
    """The error for each command that may not be called, because it is nondeterministic."""

    way_out = ""
    """The environment variable that lists the `CodeChange.permit` of each change that does not count."""

    in_force = CodeInForce()

    compared_state: ComparedState | None = None
    """Takes the place of the machine's method, with two flags. A *loose* state has no order of keys. A *brief* one may
    lack what these commands can't change, and has what only an edit should change: which objects are shared.
    """

    make_spare: Callable[[], Spare] | None = None
    """None if a second machine might share files or other resources with the first."""

    def compared_text(self) -> str:
        """Returns `text` without the version of Python, in which the members of a sound cluster may differ."""
        return self.text

    def changes_since(self, text: str) -> list[CodeChange]:
        """Returns the commands that would replay the log otherwise than those which `text` describes."""
        return []

    def is_unchanged_since(self, text: str) -> bool:
        """Returns whether a replay does what it did under that `text`. A change that an operator permits counts too.

        The same commands may have another text, as after an upgrade of raftfast or with a new secret.
        """
        return text == self.text

    def last_call(self) -> int:
        """Returns a number that changes whenever one of these commands is applied."""
        return 0

    def is_agreed(self) -> bool:
        """Returns whether this process runs the program on which its cluster has agreed."""
        return True


class Files(Protocol):
    """The files in a member's folder. The calls block, and raise OSError or StorageError."""

    def read_code(self) -> bytes:
        """Returns what `write_code` has written, or no bytes."""

    def write_code(self, data: bytes, /) -> None:
        """Replaces the file durably, in one step."""

    def backup_bytes(self, name: str, /) -> int:
        """Returns the size of the backup of this name, or 0 if there is none."""

    def save_backup(self, name: str, head: BackupHead, snapshot: SnapshotFile, /) -> str:
        """Replaces the backup of this name durably, in one step. Returns its path."""
