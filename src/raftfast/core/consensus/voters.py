"""The current voter set, derived from the log, committed or not (dissertation 4.1, PROTOCOL 8).

This is the only place where the core reads an entry's data, to learn which lines change the voters.
"""

from collections.abc import Iterable, Set
from itertools import pairwise

VOTER_CHANGES = (b"ADD_VOTER ", b"DEL_VOTER ", b"NODE_JOIN ")
"""The prefixes of entries that may change the voters."""


def voter_change(line: bytes, founds: bool) -> tuple[bool, str] | None:
    """Returns (added, node id) if the AE line changes the voters, else None.

    `founds` says whether a join at this place in the log is a founder's (see `founds_at`). Only ADD_VOTER, DEL_VOTER,
    NODE_FORGET and a founder's join change the voters. A later join adds a learner, even if its line says `voter`.
    **(stricter)** A line with too few or too many fields changes nothing: apply refuses it, and this set must agree
    with the applied state (PROTOCOL 8).
    """
    parts = line.split(b" ")
    if len(parts) < 3:
        return None
    # The id may be any bytes. Apply refuses an invalid one, and decoding it must not raise here.
    node_id = parts[2].decode("utf-8", "surrogateescape")
    if len(parts) == 3 and parts[1] == b"ADD_VOTER":
        return True, node_id
    if (len(parts), parts[1]) in ((3, b"DEL_VOTER"), (4, b"NODE_FORGET")):
        return False, node_id
    if len(parts) == 5 and parts[1] == b"NODE_JOIN" and parts[-1] == b"voter" and founds:
        return True, node_id
    return None


def founds_at(index: int, voters: Set[str]) -> bool:
    """Returns whether a join at `index` can be a founder's: every earlier line must have added one of `voters`."""
    return index == len(voters) + 1


def is_majority(voters: Set[str], yes: Set[str]) -> bool:
    """Returns whether more than half of `voters` are in `yes`. Other ids in `yes` do not count (PROTOCOL 4)."""
    return 2 * len(voters & yes) > len(voters)


class VoterHistory:
    """The voter set at a base index, and every later change in the log.

    Invariants:
    1. changes are in ascending order of index, all above the base;
    2. `current` is the set after the newest change;
    3. the lines from the log's first up to `last_founding_index` are all joins; it is 0 if the base is after them.
    """

    __slots__ = ("_changes", "current", "last_founding_index")

    def __init__(self, base: Iterable[str]) -> None:
        self._changes: list[tuple[int, frozenset[str]]] = []  # the index of each, and the voters before it
        self.current = frozenset(base)
        self.last_founding_index = 0

    def on_appended(self, index: int, line: bytes) -> None:
        if index == self.last_founding_index + 1 and line.split(b" ", 2)[1] == b"NODE_JOIN":
            self.last_founding_index = index
        before = self.current
        change = voter_change(line, founds_at(index, before))
        if change is None:
            return
        added, node_id = change
        if added is not (node_id in before):
            self.current = before | {node_id} if added else before - {node_id}
            self._changes.append((index, before))

    def on_truncated(self, index: int) -> None:
        while self._changes and self._changes[-1][0] >= index:
            self.current = self._changes.pop()[1]
        self.last_founding_index = min(self.last_founding_index, index - 1)

    def forget_to(self, index: int) -> None:
        """Forgets how to undo the changes up to `index`, which are committed."""
        self._changes = [change for change in self._changes if change[0] > index]

    def newest_change(self) -> int:
        return self._changes[-1][0] if self._changes else 0

    def sets_after(self, index: int) -> list[frozenset[str]]:
        """Returns the voters at `index`, and those after each later change."""
        return [*(before for at, before in self._changes if at > index and before), self.current]

    def proven_index(self) -> int:
        """Returns an index that the changes prove to be committed, or 0.

        A leader appends a change only when the one before is committed. The exceptions are the founders' joins, and a
        Valkey server that forgets a learner while it promotes it.
        """
        after = self.current
        for (index, before), (_, between) in reversed(list(pairwise(self._changes))):
            if index > self.last_founding_index and after != before:
                return index
            after = between
        return 0

    def removed_since(self, commit_index: int, node_id: str) -> bool:
        """Returns whether an uncommitted entry has removed `node_id` from the current voters (dissertation 4.2.2)."""
        if node_id in self.current:
            return False
        return any(index > commit_index and node_id in before for index, before in self._changes)

    def __contains__(self, node_id: object) -> bool:
        return node_id in self.current
