"""Clusters whose members change between releases, one of which knows another level (PROTOCOL 13)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields
from random import Random

import pytest

from raftfast.config import Config
from raftfast.errors import SnapshotError
from raftfast.statemachine import LeveledMachine


class NextConfig(Config):
    """The settings of a member of the next release."""

    known_level = Config.known_level + 1


class Sum(LeveledMachine):
    """Adds numbers. The next release corrects `apply`, and gives snapshots another form."""

    def __init__(self) -> None:
        self.sum = 0

    @property
    def is_new(self) -> bool:
        return self.cluster_level() == NextConfig.known_level

    def apply(self, index: int, command: bytes) -> bytes:
        self.sum += int(command) * (2 if self.is_new else 1)
        return b"%d" % self.sum

    def snapshot(self) -> Iterable[bytes]:
        return [b"%s %d" % (b"new" if self.is_new else b"old", self.sum)]

    def restore(self, pieces: Iterable[bytes]) -> None:
        form, _, number = b"".join(pieces).partition(b" ")
        if form not in (b"", b"old", b"new"):
            raise SnapshotError("neither form")
        self.sum = int(number or 0)


def number(rng: Random) -> bytes:
    return b"%d" % rng.randrange(100)


@pytest.mark.medium
@pytest.mark.raft_seeds(1)
def test_members_that_change_between_two_releases_have_equal_data(raft_sim) -> None:
    simulation = raft_sim(3, state_machine=Sum, command=number, digest=lambda machine: b"%d" % machine.sum)
    rng, timeout, now = simulation.rng, simulation.config.node_timeout, simulation.config
    later = NextConfig(**{field.name: getattr(now, field.name) for field in fields(now)})

    def has_begun() -> bool:
        """Returns whether some log has the next level, so that members can't go back any more."""
        members = [node.member for node in simulation.nodes if node.member is not None]
        rest = [
            member.raft.log.lines(member.raft.last_applied + 1, member.raft.log.last_index + 1) for member in members
        ]
        wanted = b" LEVEL %d" % later.known_level
        levels = {member.state.level for member in members}
        return later.known_level in levels or any(line.endswith(wanted) for lines in rest for line in lines)

    def restart_one() -> None:
        if not simulation.is_healed:  # the checks at the end of a run allow no further faults
            node = rng.choice(simulation.nodes)
            node.config = later if has_begun() else rng.choice((now, later))
            node.stop_gracefully(timeout * rng.random())
            simulation.timeline.at(simulation.timeline.now + 5 * timeout * rng.random(), restart_one)

    restart_one()
    simulation.run()
    for node in simulation.nodes:
        node.config = later
        life = node.life
        node.stop_gracefully(timeout * rng.random())
        assert simulation.run_until(lambda: node.life > life and node.is_up, 100 * timeout)  # noqa: B023
    for _ in range(3):
        # Members that are gone for good hold the level back. An operator forgets them, in up to three steps each.
        for gone in simulation.nodes[0].member.state.nodes.keys() - {node.node_id for node in simulation.nodes}:
            simulation.forget(gone)
        simulation.run_for(20 * timeout)
    assert {node.member.state.level for node in simulation.nodes} == {later.known_level}
    simulation.converge()
