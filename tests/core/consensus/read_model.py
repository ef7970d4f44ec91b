"""Searches all executions of a small Raft for a stale read that a leader has answered without a round.

    python tests/core/consensus/read_model.py [--without RULE]

The model has the rules of PROTOCOL 4, 5 and 8 that decide who leads and what is committed. It shares no code with the
package. One read begins at any moment on any node. Its READ_INDEX has no term, and may arrive at any later moment, also
more than once. The read is stale if the leader's answer is below an index that was committed when the read began.

The model has no time and no leases, so it covers each pause, partition, transfer and quick failover:

- A node may campaign at any moment. TIMEOUT_NOW and closed links only make it do so earlier. A leader also answers
  while it hands over, although the real one refuses.
- A voter grants its vote whenever term and log allow it.
- A leader that restarts or steps down does nothing more in its term, which is one of the executions anyway.
- A node that loses its folder returns under another id. Its old id does nothing more, but its messages still arrive.
  That is an execution too. The new id is a node with an empty log, which a leader may make a voter.

The real nodes do more things in steps that are single here. A vote is granted and counted in one step: a vote that
arrives later leads to the same leader, only later. A follower takes the leader's whole log in one step, and the leader
may count any copy that it has ever made.
"""

from __future__ import annotations

import argparse
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

RULES = {
    "majority": "the leader and the asking node are a majority of the leader's voters",
    "voter": "only voters count for that majority",
    "own-term": "the leader has committed an entry of its term",
    "asks-leader": "a node asks only the leader of its current term",
    "asks-after": "the request leaves after the read has begun",
    "new-id": "a node that has lost its folder does not return under its id",
}
"""The conditions of the argument. Without any one of them, the search finds a stale read."""


class Bounds(NamedTuple):
    """The size of a search. The nodes from `voters` on begin as learners."""

    nodes: int
    voters: int
    terms: int
    changes: int


class Entry(NamedTuple):
    """A log entry, with the voters that are in force from there on."""

    term: int
    voters: frozenset[int]


class Node(NamedTuple):
    """`leader` is the node that it follows in `term`, which may be itself. `matched` has a leader's match indexes."""

    term: int
    log: tuple[Entry, ...]
    leader: int | None = None
    votes: frozenset[int] = frozenset()
    has_voted: bool = False
    commit: int = 0
    matched: tuple[int, ...] = ()


class Read(NamedTuple):
    """A request that has left. `least` is the highest index that was committed when its read began."""

    sender: int
    to: int
    least: int


class World(NamedTuple):
    nodes: tuple[Node, ...]
    committed: int
    changes: int = 0
    read: Read | None = None

    def having(self, changed: dict[int, Node]) -> World:
        return self._replace(nodes=tuple(changed.get(at, node) for at, node in enumerate(self.nodes)))


Step = tuple[str, World]


def is_majority(voters: frozenset[int], yes: set[int] | frozenset[int]) -> bool:
    return 2 * len(voters & yes) > len(voters)


def has_own_commit(node: Node) -> bool:
    return node.commit > 0 and node.log[node.commit - 1].term == node.term


class Model:
    """The steps of the model, without the rule `without` if that is given."""

    def __init__(self, bounds: Bounds, without: str = "") -> None:
        self.bounds = bounds
        self.without = without
        self.states = 0
        self.answers = 0
        """In how many states a leader could answer without a round."""

    def search(self) -> list[str] | None:
        """Returns the shortest execution with a stale read, or None if there is none."""
        log = (Entry(1, frozenset(range(self.bounds.voters))),)
        follower = Node(1, log, leader=0, has_voted=True)
        leader = follower._replace(commit=1, matched=(1,) * self.bounds.nodes)
        start = World((leader, *[follower] * (self.bounds.nodes - 1)), committed=1)
        came_from: dict[World, Step | None] = {start: None}
        queue = deque([start])
        while queue:
            world = queue.popleft()
            self.states += 1
            if self._is_stale(world):
                steps = ["the answer is stale"]
                while (step := came_from[world]) is not None:
                    steps.append(step[0])
                    world = step[1]
                return steps[::-1]
            for name, following in self._steps(world):
                if following not in came_from:
                    came_from[following] = (name, world)
                    queue.append(following)
        return None

    def _is_stale(self, world: World) -> bool:
        """Returns whether the request, if it arrives now, gets an index that is too low."""
        if world.read is None:
            return False
        sender, to, least = world.read
        leader = world.nodes[to]
        if leader.leader != to or not (has_own_commit(leader) or self.without == "own-term"):
            return False
        voters = leader.log[-1].voters
        count = 2 if self.without == "voter" else len(voters & {sender, to})
        if 2 * count <= len(voters) and self.without != "majority":
            return False
        self.answers += 1
        return leader.commit < (world.committed if self.without == "asks-after" else least)

    def _steps(self, world: World) -> Iterator[Step]:
        for at, node in enumerate(world.nodes):
            if node.leader == at:
                yield from self._lead(world, at, node)
            else:
                yield from self._campaign(world, at, node)
                yield from self._ask(world, at, node)
            if self.without == "new-id" and node.term:
                yield f"{at} loses its folder", world.having({at: Node(0, ())})

    def _ask(self, world: World, at: int, node: Node) -> Iterator[Step]:
        if world.read is None:
            for to in range(self.bounds.nodes):
                if to == node.leader or (self.without == "asks-leader" and to != at):
                    yield f"{at} asks {to}", world._replace(read=Read(at, to, world.committed))

    def _campaign(self, world: World, at: int, node: Node) -> Iterator[Step]:
        if not node.log:
            return
        if node.term < self.bounds.terms:  # learners too: real ones may, for a while
            candidate = Node(node.term + 1, node.log, votes=frozenset({at}), has_voted=True)
            yield f"{at} campaigns in term {candidate.term}", world.having({at: candidate})
        if not node.votes:
            return
        voters = node.log[-1].voters
        if is_majority(voters, node.votes):
            log = (*node.log, Entry(node.term, voters))
            leader = Node(node.term, log, leader=at, has_voted=True, matched=(0,) * self.bounds.nodes)
            yield f"{at} leads", world.having({at: leader})
            return
        for other in voters - node.votes:
            voter = world.nodes[other]
            is_free = voter.term < node.term or (voter.term == node.term and not voter.has_voted)
            if is_free and _position(voter) <= _position(node):
                changed = {
                    at: node._replace(votes=node.votes | {other}),
                    other: Node(node.term, voter.log, has_voted=True),
                }
                yield f"{other} votes for {at}", world.having(changed)

    def _lead(self, world: World, at: int, node: Node) -> Iterator[Step]:
        last = len(node.log)
        voters = node.log[-1].voters
        for other, follower in enumerate(world.nodes):
            if other != at and follower.term <= node.term:
                has_voted = follower.has_voted and follower.term == node.term
                matched = (*node.matched[:other], last, *node.matched[other + 1 :])
                changed = {
                    at: node._replace(matched=matched),
                    other: Node(node.term, node.log, leader=at, has_voted=has_voted),
                }
                yield f"{other} takes the log of {at}", world.having(changed)
        if node.commit < last:
            if is_majority(voters, {at} | {other for other, index in enumerate(node.matched) if index == last}):
                committed = world._replace(committed=max(world.committed, last))
                yield f"{at} commits {last}", committed.having({at: node._replace(commit=last)})
        elif world.changes < self.bounds.changes:  # one at a time, and after an entry of its own term
            for other in range(self.bounds.nodes):
                if voters != {other}:
                    entry = Entry(node.term, voters ^ {other})
                    grown = world._replace(changes=world.changes + 1).having(
                        {at: node._replace(log=(*node.log, entry))}
                    )
                    yield f"{at} changes the voters to {sorted(entry.voters)}", grown


def _position(node: Node) -> tuple[int, int]:
    return (node.log[-1].term if node.log else 0), len(node.log)


_LARGE = (Bounds(5, 5, 2, 0), Bounds(4, 3, 2, 1), Bounds(4, 4, 2, 1), Bounds(3, 3, 4, 1), Bounds(3, 3, 3, 3))
"""The first one has no answers without a round, unless the rule `majority` is taken out."""


def main() -> int:
    parser = argparse.ArgumentParser(description="Searches a model of Raft for a stale read.")
    parser.add_argument("--without", choices=RULES, default="", help="take this rule out")
    without = parser.parse_args().without
    for bounds in _LARGE:
        model = Model(bounds, without)
        steps = model.search()
        print(
            f"{bounds}: {model.states:,} states, {model.answers:,} with an answer", *steps or (), sep="\n  ", flush=True
        )
        if steps:
            return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
