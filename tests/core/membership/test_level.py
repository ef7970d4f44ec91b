"""The level that a cluster agrees on (PROTOCOL 13), among members of different releases."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

import pytest

from raftfast.config import Config
from raftfast.core.consensus import Standing
from raftfast.core.metadata.entries import DelVoter, Entry, Level, NodeForget, NodeJoin, SlotChange
from raftfast.errors import MeetError, Rejected
from raftfast.messages import AppendEntries, InstallSnapshot, Propose, SnapshotPiece
from raftfast.runtime.ready import holding_back
from raftfast.statemachine import LeveledMachine
from raftfast.version import LEVEL, LEVELS, since
from wiring import Host, Wiring

pytestmark = pytest.mark.medium

T = 1.0


class FormerConfig(Config):
    """The settings of a member of the first release, which knows no levels."""

    known_level = 1


class NextConfig(Config):
    """The settings of a member of a release to come."""

    known_level = LEVEL + 1


FORMER, NOW, NEXT = (kind(node_timeout=T) for kind in (FormerConfig, Config, NextConfig))


@pytest.fixture(autouse=True)
def any_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a cluster begin at level 1, so that there is a level to agree on."""
    monkeypatch.setattr(since, "CALLS", 1)


def update(host: Host, config: Config) -> None:
    """Starts the host again with another release or other settings."""
    if host.up:
        host.crash()
    host.config = config
    host.start()


def levels(world: Wiring) -> list[int]:
    return [host.member.state.level for host in world.hosts.values() if host.up]


def cluster(**configs: Config) -> Wiring:
    """A cluster that took a command at level 1. Then each member was started again with its own settings."""
    world = Wiring("".join(configs), max_level=1)
    world.form("".join(configs))
    world.done(world["a"].propose(b"x"))
    for name, config in configs.items():
        update(world[name], config)
    world.until(lambda: all(host.member.raft.leader_id for host in world.hosts.values()))
    return world


def test_a_cluster_waits_until_all_members_know_a_level_and_then_for_ten_timeouts() -> None:
    world = cluster(a=NOW, b=NOW, c=FORMER)
    world.run(15.0)
    assert levels(world) == [1, 1, 1]
    assert all(host.disk.stored.level == 1 for host in world.hosts.values())
    update(world["c"], NOW)
    world.run(9.5)
    assert levels(world) == [1, 1, 1]
    world.run(2.5)
    assert levels(world) == [LEVEL] * 3
    for host in world.hosts.values():
        conf = host.disk.load()
        assert conf is not None
        assert conf.vars["level"] == LEVEL
        assert [node.id for node in conf.nodes if f"needs-raftfast-{LEVELS[LEVEL]}" in node.flags] == [host.id]


def test_old_members_with_different_logs_raise_the_level_before_any_new_command(monkeypatch) -> None:
    world = Wiring("abc", max_level=1)
    world.form("abc")
    old = world.leader
    world.done(old.propose(b"committed"))
    world.isolate(old.name)
    old.propose(b"only on the old leader")
    world.run(0.1)
    for host in world.hosts.values():
        host.crash()
    world.heal()
    monkeypatch.setattr(since, "CALLS", LEVEL)
    others = [host for host in world.hosts.values() if host is not old]
    for host in others:
        update(host, NOW)
    world.done(others[0].propose(b"new"))
    assert levels(world) == [LEVEL] * 2  # although a member is away
    update(old, NOW)
    world.until(lambda: old.machine.applied == [b"committed", b"new"])
    lines = old.member.raft.log.lines(1, old.member.raft.log.last_index + 1)
    assert [b" LEVEL " in line for line in lines if b" LEVEL " in line or b"new" in line] == [True, False]


def test_wait_for_a_level_starts_again_if_a_member_goes_back_to_an_older_release() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world.run(8.0)
    update(world["c"], FORMER)
    world.run(3.0)
    update(world["c"], NOW)
    world.run(8.0)
    assert levels(world) == [1, 1, 1]
    world.run(4.0)
    assert levels(world) == [LEVEL] * 3


def test_member_that_does_not_run_holds_the_level_back() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world["c"].crash()
    world.run(20.0)
    assert levels(world) == [1, 1]
    world["c"].start()
    world.run(12.0)
    assert levels(world) == [LEVEL] * 3


def with_fourth_node(*, is_reached: bool) -> Wiring:
    """Returns a cluster at level 1 whose three voters were updated after `d` was invited and went down."""
    world = Wiring("abcd", max_level=1, max_voters=3)
    world.form("abc")
    world.done(world["a"].propose(b"x"))
    world.held = lambda sender, to, message: not is_reached and to.name == "d" and isinstance(message, AppendEntries)
    world["d"].meet(world["a"])
    world.run(0.5)
    world["d"].crash()
    for name in "abc":
        update(world[name], Config(node_timeout=T, max_voters=3))
    world.run(20.0)
    assert world.leader.member.state.nodes[world["d"].id].failed
    return world


def test_id_that_never_joined_holds_no_level_back_under_a_later_leader() -> None:
    world = with_fourth_node(is_reached=False)
    assert levels(world) == [LEVEL] * 3


def test_learner_that_has_joined_holds_the_level_back_while_it_is_down() -> None:
    world = with_fourth_node(is_reached=True)
    assert levels(world) == [1, 1, 1]
    assert list(holding_back(world.leader.member)) == ["10.0.0.4:17000"]


def test_new_leader_waits_for_ten_timeouts_again() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world.run(8.0)
    leader = world.leader
    leader.member.transfer(None, world.now)
    leader.driver.schedule()
    world.until(lambda: world.leader is not leader)
    world.run(8.0)
    assert levels(world) == [1, 1, 1]
    world.run(4.0)
    assert levels(world) == [LEVEL] * 3


def due_with(world: Wiring, entry: Entry) -> Host:
    """Sends a proposal to the leader right before the tick in which the next level is due. Returns the leader."""
    leader = world.leader
    leadership = leader.member.raft.leadership
    assert leadership is not None
    began = leader.member.leader_work._common_level[1]
    while leadership.heartbeat_at < began + 10 * T:
        world.run(0.02)
    assert leader.member.state.level == 1
    link = next(iter(leader.member.links.inbound.values())).link
    world.now = leadership.heartbeat_at
    leader.member.on_messages(link, [Propose(entry.encode())], world.now)
    leader.member.tick(world.now)
    world.settle()
    return leader


def test_a_leader_that_hands_over_raises_no_level() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world.run(1.0)
    leader = due_with(world, DelVoter(world.leader.id))
    world.until(lambda: world.leader is not leader)
    assert levels(world) == [1, 1, 1]


def test_a_node_that_was_invited_just_now_holds_the_level_back() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world.run(1.0)
    leader = due_with(world, NodeJoin(f"{9:040x}", f"10.0.0.9:7000@17000,,tls-port=0,shard-id={9:040x}", False))
    assert f"{9:040x}" in leader.member.state.nodes
    assert levels(world) == [1, 1, 1]


def test_a_setting_holds_the_level_back() -> None:
    world = cluster(a=NOW, b=NOW, c=Config(node_timeout=T, max_level=1))
    world.run(15.0)
    assert levels(world) == [1, 1, 1]
    assert list(holding_back(world["a"].member)) == ["10.0.0.3:17000"]
    assert list(holding_back(world["c"].member)) == []  # it does not want more itself


def test_without_a_state_machine_an_operator_raises_the_level() -> None:
    """Valkey servers can join such a cluster while it is at level 1."""
    world = Wiring("abc", machine=lambda: None)
    world.form("abc")
    world.run(15.0)
    assert levels(world) == [1, 1, 1]
    for host in world.hosts.values():
        update(host, Config(node_timeout=T, max_level=2))
    world.run(15.0)
    assert levels(world) == [2, 2, 2]
    update(world["a"], NOW)  # the setting is no longer needed
    world.run(3.0)
    assert levels(world) == [2, 2, 2]


def test_a_member_restarts_at_the_level_that_it_has_applied() -> None:
    world = cluster(a=NOW, b=NOW, c=NOW)
    world.run(12.0)
    for host in world.hosts.values():
        host.crash()
    world["a"].start()
    assert world["a"].member.state.level == LEVEL


def test_a_snapshot_carries_the_level() -> None:
    config = Config(node_timeout=T, trim_keep=2, trim_keep_time=0.0, max_log_bytes=500)
    world = cluster(a=config, b=config, c=config)
    away = next(host for host in world.hosts.values() if host is not world.leader)
    entry = b" LEVEL %d" % LEVEL
    world.held = lambda sender, to, message: to is away and entry in b"".join(getattr(message, "lines", ()))
    world.until(lambda: sorted(levels(world)) == [1, LEVEL, LEVEL])
    world.isolate(away.name)
    for _ in range(20):
        world.done(world.leader.propose(b"x"))
    world.release()
    world.heal()
    world.until(lambda: levels(world) == [LEVEL] * 3)
    assert away.member.caught_up_by == "snapshot"


@pytest.mark.parametrize(("config", "level"), [(NOW, LEVEL), (FORMER, 1)])
def test_a_cluster_founded_by_names_begins_at_the_common_level(config: Config, level: int) -> None:
    world = Wiring("abc", peers="abc")
    world["c"].config = config
    world.start("abc")
    world.until(lambda: all(host.member.raft.standing is Standing.MEMBER for host in world.hosts.values()))
    world.done(world["b"].propose(b"x"))
    assert levels(world) == [level] * 3


def test_new_cluster_does_not_wait_although_it_has_trimmed_its_log() -> None:
    world = Wiring("abc", trim_keep=0, trim_keep_time=0.0)
    world.run(2.0)
    assert world["a"].member.raft.log.boundary_index
    world.form("abc")
    world.done(world["b"].propose(b"x"))
    assert levels(world) == [LEVEL] * 3


def test_cluster_waits_although_all_its_commands_were_trimmed() -> None:
    world = Wiring("abc", max_level=1, trim_keep=0, trim_keep_time=0.0)
    world.form("abc")
    world.done(world["a"].propose(b"x"))
    world.run(2.0)
    for host in world.hosts.values():
        assert host.member.raft.log.boundary_index == host.member.raft.log.last_index
        update(host, replace(host.config, max_level=LEVEL))
    world.run(9.0)
    assert levels(world) == [1] * 3
    world.until(lambda: levels(world) == [LEVEL] * 3)


def test_single_node_raises_its_level_with_its_first_command() -> None:
    """Until then it can join any cluster, and go back to the first release."""
    world = Wiring("a")
    a = world["a"]
    world.run(15.0)
    assert (a.member.state.level, a.member.next_level) == (1, LEVEL)
    a.propose(b"x")
    a.driver.request_turn()  # as a node does it, without asking for a whole turn
    world.run(0.1)
    assert (a.member.state.level, a.member.next_level) == (LEVEL, LEVEL)


def test_a_fresh_node_joins_a_cluster_of_the_first_release() -> None:
    world = Wiring("abc")
    for name in "ab":
        update(world[name], FORMER)
    world.form("ab")
    world.done(world["a"].propose(b"x"))
    world.done(world["c"].meet(world["a"]))
    world.done(world["c"].propose(b"y"))
    assert levels(world) == [1, 1, 1]


def test_a_node_of_a_former_release_cannot_join_any_more() -> None:
    world = Wiring("abc")
    update(world["c"], FORMER)
    world.form("ab")
    world.done(world["a"].propose(b"x"))
    world.run(1.0)
    assert levels(world) == [LEVEL, LEVEL, 1]
    for asked in (world["a"].meet(world["c"]), world["c"].meet(world["b"])):
        world.until(lambda: asked.answered)  # noqa: B023
        assert isinstance(asked.error, MeetError)
    assert any(f"install raftfast {LEVELS[LEVEL]} or newer" in text for text in world["a"].warnings)


def test_forgotten_member_of_an_older_release_learns_that_it_was_forgotten() -> None:
    world = cluster(a=NOW, b=NOW, c=FORMER)
    a, c = world["a"], world["c"]
    c.crash()
    world.done(a.entry(NodeForget(c.id, a.member.state.shard_epoch(c.shard))))
    world.until(lambda: levels(world) == [LEVEL, LEVEL])
    c.start()
    world.until(lambda: c.member.raft.standing is Standing.REMOVED)


def test_members_cannot_propose_a_level() -> None:
    world = cluster(a=NOW, b=NOW, c=FORMER)
    for host in world.hosts.values():
        asked = host.entry(Level(2))
        world.until(lambda: asked.answered)  # noqa: B023
        assert isinstance(asked.error, Rejected)
    assert levels(world) == [1, 1, 1]


def test_a_new_type_of_entry_is_refused_until_all_members_can_read_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SlotChange, "since", 2)
    world = cluster(a=NOW, b=NOW, c=FORMER)
    world.run(3.0)
    change = SlotChange(None, 0, world["a"].id, 0, ((0, 9),))
    asked = world["b"].entry(change)
    world.until(lambda: asked.answered)
    assert "SLOT_CHANGE needs level 2" in str(asked.error) or world.leader is not world["b"]
    assert isinstance(asked.error, Rejected)
    update(world["c"], NOW)
    world.run(12.0)
    world.done(world["b"].entry(change))


class Sum(LeveledMachine):
    """Adds numbers. Its next release corrects `add`, and gives snapshots another form."""

    def __init__(self) -> None:
        self.sum = 0

    def apply(self, index: int, command: bytes) -> bytes:
        self.sum += int(command) * (1 if self.cluster_level() <= LEVEL else 2)
        return b"%d" % self.sum

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.sum if self.cluster_level() <= LEVEL else b"sum 2: %d" % self.sum]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.sum = int(b"".join(pieces).removeprefix(b"sum 2: ") or 0)


def test_cluster_under_load_changes_to_the_next_level_with_equal_data() -> None:
    """All members always have equal data, and members of an older release get nothing that they do not know."""
    world = Wiring("abc", machine=Sum, trim_keep=2, trim_keep_time=0.0)
    world.form("abc")
    config = partial(NextConfig, node_timeout=T, trim_keep=2, trim_keep_time=0.0)
    sums: dict[int, int] = {}
    seen = set()

    def load(seconds: float) -> None:
        for _ in range(round(seconds / 0.1)):
            for host in world.hosts.values():
                if host.up:
                    host.propose(b"1")
            world.run(0.1)
            for host in world.hosts.values():
                if host.up:
                    member = host.member
                    assert sums.setdefault(member.raft.last_applied, host.machine.sum) == host.machine.sum
                    seen.add((member.state.level, member.config.known_level))

    load(2.0)
    for name in "abca":  # `a` goes back before the last one is updated
        host = world[name]
        host.crash()
        load(3.0)  # the others trim what it lacks
        host.config = world.config if name == "a" and host.config is not world.config else config()
        host.start()
        load(3.0)
    load(12.0)
    assert levels(world) == [LEVEL] * 3
    update(world["a"], config())
    load(12.0)
    assert levels(world) == [LEVEL + 1] * 3
    for name in "abc":
        world[name].crash()
        load(3.0)
        world[name].start()
        load(2.0)
    world.run(1.0)
    assert len({host.machine.sum for host in world.hosts.values()}) == 1
    assert seen == {(LEVEL, LEVEL), (LEVEL, LEVEL + 1), (LEVEL + 1, LEVEL + 1)}
    entry = b" LEVEL %d" % (LEVEL + 1)
    for _, to, message in world.passed:
        is_new = isinstance(message, AppendEntries) and any(entry in line for line in message.lines)
        is_new |= isinstance(message, (InstallSnapshot, SnapshotPiece)) and b"sum 2" in message.data
        assert not is_new or world[to].config.known_level == LEVEL + 1
    assert any(isinstance(message, SnapshotPiece) and b"sum 2" in message.data for _, _, message in world.passed)
