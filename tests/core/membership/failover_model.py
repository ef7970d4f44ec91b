"""Searches all executions of a failover without force for one that loses a write.

    python tests/core/membership/failover_model.py [--without RULE]

The model has the rules of PROTOCOL 6.2 and 10 for one primary, one replica and the log. It shares no code with the
package. A write is lost if the FAILOVER is committed, and the primary has accepted a write that the replica lacks.

The model has no time, so it covers all node timeouts, equal or not:

- The primary may propose its marker at any moment, and may give up on it. The replica may give up at any moment, or
  wait for ever.
- Each message may arrive at any later moment, or never. A guard may arrive more than once.
- Each node applies the log, and the replica copies the writes, with any lag.
- A new leader may drop the entries that are not committed. It does not know what former leaders have appended.
- A restart ends the links of a node, and loses its memory and what it has applied. Its proposals still arrive.

Both servers keep their data in a restart. The shard changes only by this FAILOVER, because any other change raises the
epoch, which makes the entry void.
"""

from __future__ import annotations

import argparse
from collections import deque
from collections.abc import Collection, Iterator
from typing import NamedTuple

RULES = {
    "marker": "a pause ends only when the primary has applied a marker",
    "read-first": "the primary applies a read from after the request before it proposes that marker",
    "index-of-request": "the guard has the index that the replica had applied when it asked, not when the entry leaves",
    "term-of-request": "only the leader of that index's term may append the entry",
    "own-answer": "the replica asks again only after the answer to its last request",
    "pause-at-start": "a primary starts with a pause",
    "keeps-running": "the primary's process renews the pause of its data plane in time",
}
"""The conditions of the argument. Without any one of them, the search finds a lost write."""

TERM, MARKER, FAILOVER = "first entry of a term", "marker", "FAILOVER"


class Bounds(NamedTuple):
    """The size of a search. `entries` is the length of the log."""

    entries: int
    requests: int
    restarts: int
    elections: int
    writes: int = 1


class Guard(NamedTuple):
    term: int
    since: int


class Log(NamedTuple):
    """The leader's log, with a term for each entry. The entries from `first` on are those of this leader."""

    entries: tuple[tuple[int, str], ...] = ()
    commit: int = 0
    term: int = 0
    first: int = 0

    def term_at(self, index: int) -> int:
        return self.entries[index - 1][0] if index else 0

    def has(self, kind: str, after: int, until: int | None = None) -> bool:
        return any(each == kind for _, each in self.entries[after:until])

    def appended(self, kind: str) -> Log:
        return self._replace(entries=(*self.entries, (self.term, kind)))


class Primary(NamedTuple):
    """`read` is the index of the read of its pause. `awaits_marker` is whether it has proposed one for this pause."""

    applied: int = 0
    written: int = 0
    is_paused: bool = False
    read: int | None = None
    awaits_marker: bool = False


class Replica(NamedTuple):
    """`asked` is what it had applied at the request of the running call, and `paused_at` is the answer."""

    applied: int = 0
    copied: int = 0
    asked: Guard | None = None
    paused_at: int | None = None


class World(NamedTuple):
    """`requests`, `answers`, `guards` and `markers` are on their way. `left` says what may still happen."""

    left: Bounds
    log: Log = Log()
    primary: Primary = Primary()
    replica: Replica = Replica()
    requests: int = 0
    answers: tuple[int, ...] = ()
    guards: frozenset[Guard] = frozenset()
    markers: bool = False

    @property
    def has_failed_over(self) -> bool:
        return self.log.has(FAILOVER, 0, self.log.commit)


Step = tuple[str, World]


class Model:
    """The steps of the model, without the rules in `without`."""

    def __init__(self, bounds: Bounds, without: Collection[str] = ()) -> None:
        self.bounds = bounds
        self.rules = RULES.keys() - set(without)
        self.states = 0
        self.failovers = 0
        """In how many states the replica has taken over."""

    def search(self) -> list[str] | None:
        """Returns the shortest execution that loses a write, or None if there is none."""
        start = World(self.bounds)
        came_from: dict[World, Step | None] = {start: None}
        queue = deque([start])
        while queue:
            world = queue.popleft()
            self.states += 1
            self.failovers += world.has_failed_over
            if world.has_failed_over and world.primary.written > world.replica.copied:
                steps = ["a write is lost"]
                while (step := came_from[world]) is not None:
                    steps.append(step[0])
                    world = step[1]
                return steps[::-1]
            for actor in (self._leader, self._primary, self._replica, self._restarts):
                for name, following in actor(world):
                    if following not in came_from:
                        came_from[following] = (name, world)
                        queue.append(following)
        return None

    def _leader(self, world: World) -> Iterator[Step]:
        log = world.log
        if log.commit < len(log.entries):
            yield "the leader commits an entry", world._replace(log=log._replace(commit=log.commit + 1))
        if len(log.entries) == self.bounds.entries:
            return
        if world.markers:
            yield "the leader appends a marker", world._replace(log=log.appended(MARKER))
        for guard in world.guards:
            is_void = log.has(FAILOVER, 0) or log.has(MARKER, max(guard.since, log.first))
            if guard.term == log.term and not is_void:
                yield "the leader appends the FAILOVER", world._replace(log=log.appended(FAILOVER))
        if world.left.elections:
            left = world.left._replace(elections=world.left.elections - 1)
            for kept in range(log.commit, len(log.entries) + 1):
                new = Log(log.entries[:kept], log.commit, log.term + 1, kept).appended(TERM)
                yield "another leader is elected", world._replace(log=new, left=left)

    def _primary(self, world: World) -> Iterator[Step]:
        log = world.log
        primary = world.primary
        if log.has(FAILOVER, 0, primary.applied):
            return
        if primary.written < self.bounds.writes and not (primary.is_paused and "keeps-running" in self.rules):
            yield "the primary accepts a write", world._replace(primary=primary._replace(written=primary.written + 1))
        if world.requests:
            paused = Primary(primary.applied, primary.written, is_paused=True)
            answers = (*world.answers, primary.written)
            yield "the primary pauses", world._replace(primary=paused, requests=world.requests - 1, answers=answers)
        if primary.applied < log.commit:
            if primary.awaits_marker and log.has(MARKER, primary.applied, primary.applied + 1):
                yield "the primary resumes", world._replace(primary=Primary(primary.applied + 1, primary.written))
            yield "the primary applies an entry", world._replace(primary=primary._replace(applied=primary.applied + 1))
        if not primary.is_paused:
            return
        if "marker" not in self.rules:
            yield "the pause ends", world._replace(primary=Primary(primary.applied, primary.written))
        if primary.read is None:
            yield "the primary reads", world._replace(primary=primary._replace(read=log.commit))
        if "read-first" not in self.rules or (primary.read is not None and primary.applied >= primary.read):
            waiting = primary._replace(awaits_marker=True)
            yield "the primary proposes a marker", world._replace(primary=waiting, markers=True)

    def _replica(self, world: World) -> Iterator[Step]:
        log = world.log
        replica = world.replica
        if world.has_failed_over:
            return
        applied = Guard(log.term_at(replica.applied), replica.applied)
        if replica.applied < log.commit:
            yield "the replica applies an entry", world._replace(replica=replica._replace(applied=replica.applied + 1))
        if replica.copied < world.primary.written:
            yield "the replica copies a write", world._replace(replica=replica._replace(copied=replica.copied + 1))
        if world.left.requests and not ((world.requests or world.answers) and "own-answer" in self.rules):
            left = world.left._replace(requests=world.left.requests - 1)
            asking = replica._replace(asked=applied, paused_at=None)
            yield "the replica asks for a pause", world._replace(replica=asking, requests=world.requests + 1, left=left)
        if world.answers:
            answered = replica._replace(paused_at=world.answers[0])
            yield "the replica gets an answer", world._replace(replica=answered, answers=world.answers[1:])
        if replica.asked is not None and replica.paused_at is not None and replica.copied >= replica.paused_at:
            guard = Guard(
                (replica.asked if "term-of-request" in self.rules else applied).term,
                (replica.asked if "index-of-request" in self.rules else applied).since,
            )
            yield "the replica sends the FAILOVER", world._replace(guards=world.guards | {guard})

    def _restarts(self, world: World) -> Iterator[Step]:
        cut = world._replace(requests=0, answers=())
        yield "the link between the two ends", cut
        if world.left.restarts:
            cut = cut._replace(left=world.left._replace(restarts=world.left.restarts - 1))
            primary = Primary(written=world.primary.written, is_paused="pause-at-start" in self.rules)
            yield "the primary restarts", cut._replace(primary=primary)
            yield "the replica restarts", cut._replace(replica=Replica(copied=world.replica.copied))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--without", choices=RULES, action="append", default=[], help="leave this rule out")
    model = Model(Bounds(entries=4, requests=2, restarts=1, elections=1, writes=2), parser.parse_args().without)
    steps = model.search()
    print(f"{model.bounds}: {model.states} states", *steps or ["no write is lost"], sep="\n")
    raise SystemExit(steps is not None)


if __name__ == "__main__":
    main()
