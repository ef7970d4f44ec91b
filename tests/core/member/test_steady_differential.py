"""Compares two clusters that get the same events, and of which only one uses the steady path.

Both have the same virtual time, and the random numbers of a node depend on the time. So everything that Raft knows must
be equal, except for a few moments after an event: the timer that checks links and proposals has another phase, and
messages of one moment are answered together or one by one. There are no elections here, because a lost answer may
decide them. The simulator tests elections.
"""

from __future__ import annotations

import itertools
import os
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from raftfast.core.metadata.entries import SlotChange
from raftfast.errors import RaftError
from raftfast.messages import AppendEntries
from steady_events import count_steady_events
from wiring import Host, Token, Wiring

SEEDS = int(os.environ.get("RAFTFAST_DIFFERENTIAL_SEEDS", "6"))
FIRST = int(os.environ.get("RAFTFAST_SIM_SEED") or 0)


def of_raft(host: Host) -> dict[str, Any]:
    """Returns what a node knows, durable or not."""
    member = host.member
    raft, proposals = member.raft, member.proposals
    known: dict[str, Any] = {
        name: getattr(raft, name)
        for name in [
            "standing",
            "role",
            "current_term",
            "voted_for",
            "leader_id",
            "commit_index",
            "last_applied",
            "verified_index",
            "durable_index",
            "voters",
            "members",
            "disk_stalled",
            "_leader_contact_at",
            "_election_deadline",
            "_old_leader",
            "_leader_round",
            "_round",
            "_linked",
        ]
    }
    log = raft.log
    known["log"] = log.boundary_index, log.boundary_term, log.lines(log.first_index, log.last_index + 1)
    known["applied"] = host.machine.applied, member.state.nodes, member.sessions.encode()
    known["disk"] = host.disk.hard, host.disk.last_index
    known["handed"] = raft.writes.issued_index
    promised = raft.writes.awaited.values()
    known["owed"] = sum(len(each.held) for each in promised), {link for each in promised for link in each.owed}
    known["proposals"] = [(each.key, each.sent_term) for each in proposals.pending if each.sent_count]
    known["pending"] = proposals.intake.count
    if raft.leadership is not None:
        known["heartbeat"] = raft.leadership.heartbeat_at
        known["first"] = raft.leadership.first_index
        for peer, of_peer in raft.leadership.peers.items():
            known[peer] = {
                name: getattr(of_peer, name)
                for name in [
                    "match_index",
                    "next_index",
                    "state",
                    "linked",
                    "sent_index",
                    "refusals",
                    "unanswered",
                    "answered_link",
                    "is_server",
                    "acked_round",
                    "fresh_at",
                    "lost_log",
                    "snapshot_index",
                    "hold_index",
                    "inflight_bytes",
                ]
            }
    known["waits"] = {(info.node_id, info.outbound): info.waits for info in member.links.infos.values()}
    return known


class Moments:
    """Random numbers that depend on the host and the time, and not on how many were drawn before."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def random(self) -> float:
        return random.Random(f"{self._host.id} {self._host.wiring.now:.6f}").random()


class Pair:
    """Two clusters that get the same events."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        # How many messages carry the same entries, and when the log is trimmed, may differ: neither may matter here.
        knobs = {"trim_keep": 100_000, "max_inflight": 1000}
        self.worlds = [Wiring("abc", steady=steady, chance=Moments, **knobs) for steady in (True, False)]
        for world in self.worlds:
            world.form("abc")
        self.tokens: list[list[Token]] = [[], []]
        self.numbers = itertools.count()
        self.did = "nothing"

    def both(self, call: Callable[[Wiring], Token | None]) -> None:
        for world, tokens in zip(self.worlds, self.tokens, strict=True):
            token = None
            with suppress(RaftError):
                token = call(world)
            if token is not None:
                tokens.append(token)

    def one_event(self) -> None:
        """Causes one random event in both clusters. Time may pass."""
        rng = self.rng
        name, other = rng.sample("abc", 2)
        kinds = ("commands", "entry", "read", "cut", "disk", "hold", "compact", "time")
        kind = rng.choices(kinds, (30, 3, 5, 2, 6, 3, 1, 12))[0]
        number = next(self.numbers)
        self.did = f"event {number}, {kind} {name} {other}"
        if kind == "commands":
            for part in range(rng.choice((1, 1, 3))):
                self.both(lambda world: world[name].propose(b"%d.%d" % (number, part)))  # noqa: B023
        elif kind == "entry":
            change = SlotChange(None, 0, self.worlds[0][name].id, 0, ((number, number),))
            self.both(lambda world: world[name].entry(change))
        elif kind == "read":
            self.both(lambda world: world[name].barrier())
        elif kind == "time":
            seconds = rng.choice((0.02, 0.06, 0.3))
            self.both(lambda world: world.run(seconds))
        else:
            self.both(lambda world: getattr(self, f"_{kind}")(world, name, other))
        if rng.random() < 0.8:
            self.both(lambda world: world.flow())

    def _cut(self, world: Wiring, name: str, other: str) -> None:
        """Replaces the links immediately. Otherwise the batches of commands would depend on the timer's phase."""
        world.cut_all(world[name], world[other])
        world.run(0.1)

    def _disk(self, world: Wiring, name: str, _: str) -> None:
        world[name].disk_held = not world[name].disk_held

    def _hold(self, world: Wiring, name: str, _: str) -> None:
        world.held = lambda sender, to, message: to.name == name and isinstance(message, AppendEntries)

    def _compact(self, world: Wiring, name: str, _: str) -> None:
        world[name].compact()

    def _ease(self, world: Wiring) -> None:
        world.release()
        for host in world.hosts.values():
            host.disk_held = False

    def compare(self) -> None:
        """Releases everything that is held back. Then both clusters must become equal within a node timeout."""
        self.both(self._ease)
        for _ in range(50):
            self.both(lambda world: world.run(0.02))
            differs = self._differences()
            if not differs:
                break
        assert not differs, self.did
        assert self.tokens[0] == self.tokens[1]

    def _differences(self) -> list[tuple[str, str, Any, Any]]:
        one, other = self.worlds
        found = []
        for name in "abc":
            here, there = of_raft(one[name]), of_raft(other[name])
            found += [(name, key, here[key], there.get(key)) for key in here if here[key] != there.get(key)]
        return found


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(FIRST, FIRST + SEEDS))
def test_steady_path_gives_the_same_results_as_whole_turns(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    print(f"seed {seed}")
    steps = count_steady_events(monkeypatch)
    pair = Pair(seed)
    for _ in range(30):
        for _ in range(pair.rng.randrange(1, 10)):
            pair.one_event()
        pair.compare()
    pair.both(lambda world: world.run(1.0))
    assert all(token.ok for token in pair.tokens[0])
    assert len({tuple(host.machine.applied) for host in pair.worlds[0].hosts.values()}) == 1
    assert steps.total() > 300
