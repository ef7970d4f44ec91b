"""Searches all executions of a small model of voter changes among raftfast nodes and Valkey servers (PROTOCOL 19).

A server counts by the voters at its commit index, stores that index, and appends a change as soon as it has applied the
last one. A node counts by the voters at the end of its log, forgets its commit index in a restart, and appends a change
only after a commit in its own term. Two more rules of a node can be taken out with `--without`:

- `former`: it also needs a majority of each voter set since its commit index;
- `proven`: as a new leader, it takes the voter change before the newest one as committed.

A member gets its make when it is first elected, so one search covers each mixture. An election is one step, and so is
a commit with the copies that it needs. Leases and pre-votes only withhold steps, and are left out.
"""

import argparse
import sys
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import combinations
from typing import NamedTuple

RULES = ("former", "proven")
NOOP = -1

type Log = tuple[tuple[int, int], ...]
"""The term of each entry, and NOOP or the member that gains or loses its vote."""


class Member(NamedTuple):
    term: int = 0
    log: Log = ()
    commit: int = 0
    make: str = ""
    leads: bool = False


class State(NamedTuple):
    members: tuple[Member, ...]
    elections: int = 0
    changes: int = 0
    others: int = 0
    committed: Log = ()


class Unsafe(Exception):
    """A step has broken a guarantee of Raft."""


@cache
def quorums(sets: frozenset[frozenset[int]], own: int) -> list[frozenset[int]]:
    """Returns the smallest groups of other members that are, with `own`, a majority of each set."""
    others = sorted(frozenset().union(*sets) - {own})
    found: list[frozenset[int]] = []
    for size in range(len(others) + 1):
        for group in map(frozenset, combinations(others, size)):
            is_enough = all(2 * len(voters & (group | {own})) > len(voters) for voters in sets)
            if is_enough and not any(smaller <= group for smaller in found):
                found.append(group)
    return found


def position(log: Log) -> tuple[int, int]:
    return (log[-1][0], len(log)) if log else (0, 0)


def changed(members: tuple[Member, ...], new: dict[int, Member]) -> tuple[Member, ...]:
    return tuple(new.get(number, member) for number, member in enumerate(members))


def with_copy(member: Member, leader: Member, end: int) -> Member:
    """Returns a member after an AppendEntries with the leader's log up to `end`."""
    log = member.log if member.log[:end] == leader.log[:end] else leader.log[:end]
    return Member(leader.term, log, max(member.commit, min(leader.commit, end)), member.make)


@dataclass(frozen=True)
class Model:
    """The bounds of a search. The first `voters` of the `members` vote at first."""

    members: int = 4
    voters: int = 3
    elections: int = 2
    changes: int = 2
    others: int = 0
    """How many entries that change no voter the leaders append, beside their first ones."""
    makes: tuple[str, ...] = ("node", "server")
    without: str = ""

    @cache  # noqa: B019
    def voters_after(self, log: Log) -> frozenset[int]:
        return self.voters_after(log[:-1]) ^ ({log[-1][1]} - {NOOP}) if log else frozenset(range(self.voters))

    def voter_sets(self, member: Member) -> frozenset[frozenset[int]]:
        first = len(member.log) if member.make == "node" and self.without == "former" else member.commit
        last = len(member.log) if member.make == "node" else member.commit
        return frozenset(self.voters_after(member.log[:end]) for end in range(first, last + 1))

    def elect(self, state: State, own: int) -> Iterator[tuple[str, State]]:
        before = state.members[own]
        for make in (before.make,) if before.make else self.makes:
            for commit in {before.commit, 0 if make == "node" else before.commit}:
                member = before._replace(make=make, commit=commit)
                if make == "server" and own not in self.voters_after(member.log[:commit]):
                    continue
                for group in quorums(self.voter_sets(member), own):
                    if all(position(state.members[each].log) <= position(member.log) for each in group):
                        yield from self.win(state, own, member, group)

    def win(self, state: State, own: int, member: Member, group: frozenset[int]) -> Iterator[tuple[str, State]]:
        lowest = 1 + max(state.members[each].term for each in (own, *group))
        highest = max(each.term for each in state.members)
        step = f"{member.make} {own} with commit index {member.commit} is elected by {sorted(group)}"
        if lowest <= highest:  # it could take the term of an earlier leader
            raise Unsafe(f"{step}, none of which knows of term {highest}")
        if member.log[: len(state.committed)] != state.committed:
            raise Unsafe(f"{step}, and lacks a committed entry")
        changes = [index for index, (_, what) in enumerate(member.log, 1) if what != NOOP]
        if member.make == "node" and self.without != "proven" and len(changes) > 1:
            member = member._replace(commit=max(member.commit, changes[-2]))
        new = {each: state.members[each]._replace(term=lowest, leads=False) for each in group}
        new[own] = member._replace(term=lowest, log=(*member.log, (lowest, NOOP)), leads=True)
        yield step, state._replace(members=changed(state.members, new), elections=state.elections + 1)

    def lead(self, state: State, own: int) -> Iterator[tuple[str, State]]:
        members = state.members
        leader = members[own]
        reached = {each for each, member in enumerate(members) if each != own and member.term <= leader.term}
        for end in range(1, len(leader.log) + 1):
            for each in reached if state.elections < self.elections else ():  # a copy matters only in an election
                new = {each: with_copy(members[each], leader, end)}
                yield f"{own} copies {end} entries to {each}", state._replace(members=changed(members, new))
            if end > leader.commit and leader.log[end - 1][0] == leader.term:
                for group in quorums(self.voter_sets(leader), own):
                    if group <= reached:
                        yield self.commit(state, own, group, end)
        if state.others < self.others:
            new = {own: leader._replace(log=(*leader.log, (leader.term, NOOP)))}
            yield f"{own} appends another entry", state._replace(members=changed(members, new), others=state.others + 1)
        is_free = all(what == NOOP for _, what in leader.log[leader.commit :])
        has_own_commit = position(leader.log[: leader.commit])[0] == leader.term
        if state.changes < self.changes and is_free and (has_own_commit or leader.make == "server"):
            for each in set(range(self.members)) - {own}:
                new = {own: leader._replace(log=(*leader.log, (leader.term, each)))}
                after = state._replace(members=changed(members, new), changes=state.changes + 1)
                yield f"{own} appends a change of the vote of {each}", after

    def commit(self, state: State, own: int, group: frozenset[int], end: int) -> tuple[str, State]:
        leader = state.members[own]
        step = f"{own} commits {end} entries with {sorted(group)}"
        prefix = leader.log[:end]
        if prefix[: len(state.committed)] != state.committed[:end]:
            raise Unsafe(f"{step}, in place of other committed entries")
        if any(each.leads and each.term > leader.term and each.log[:end] != prefix for each in state.members):
            raise Unsafe(f"{step}, which a later leader lacks")
        new = {each: with_copy(state.members[each], leader, end) for each in group}
        new[own] = leader._replace(commit=end, leads=own in self.voters_after(prefix))
        return step, state._replace(
            members=changed(state.members, new), committed=max(prefix, state.committed, key=len)
        )

    def steps(self, state: State) -> Iterator[tuple[str, State]]:
        for own, member in enumerate(state.members):
            if state.elections < self.elections and (state.elections or own == 0):  # all voters begin alike
                yield from self.elect(state, own)
            # What the last leader does can only hinder former ones.
            if member.leads and not member.term == state.elections == self.elections:
                yield from self.lead(state, own)

    def key(self, state: State) -> tuple[object, ...]:
        """Returns the same for states that differ only in the numbers of members that no change names."""
        named = {what for member in state.members for _, what in member.log}
        places = (number if number in named else -1 - (number < self.voters) for number in range(self.members))
        return (*sorted(zip(places, state.members, strict=True)), *state[1:])

    def search(self) -> tuple[int, list[str]]:
        """Returns the number of states, and the steps of a shortest unsafe execution if there is one."""
        first = State((Member(),) * self.members)
        seen = {self.key(first)}
        queue: deque[tuple[State, tuple[str, ...]]] = deque([(first, ())])
        while queue:
            state, execution = queue.popleft()
            try:
                for step, after in self.steps(state):
                    if (key := self.key(after)) not in seen:
                        seen.add(key)
                        queue.append((after, (*execution, step)))
            except Unsafe as error:
                return len(seen), [*execution, str(error)]
        return len(seen), []


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("members", "voters", "elections", "changes", "others"):
        parser.add_argument(f"--{name}", type=int, default=getattr(Model, name))
    parser.add_argument("--makes", nargs="+", choices=Model.makes, default=Model.makes)
    parser.add_argument("--without", choices=RULES, default="")
    arguments = vars(parser.parse_args())
    count, execution = Model(**arguments | {"makes": tuple(arguments["makes"])}).search()
    print(f"{count} states: {'unsafe' if execution else 'safe'}", *execution, sep="\n")
    sys.exit(bool(execution))


if __name__ == "__main__":
    main()
