"""A replica takes no answer for a pause of its primary that may have ended (PROTOCOL 10)."""

from __future__ import annotations

from test_failover import Data, owner, shard

from raftfast.core.metadata.entries import Failover, NodeInfo
from raftfast.core.metadata.members import ClusterMember
from raftfast.messages import AppendEntries, FailoverPaused, FailoverPrepare, Module, Propose, ReplOffsets
from wiring import Host, Wiring


class Server(Data):
    """A data plane that knows whether it accepts writes."""

    def __init__(self, world: Wiring) -> None:
        super().__init__(100)
        self.world = world
        self.paused_until = 0.0
        self.leads = True

    def pause_writes(self, seconds: float) -> None:
        self.paused_until = self.world.now + seconds

    def follow(self, primary: ClusterMember) -> None:
        self.paused_until = 0.0
        self.leads = False

    def lead(self, myself: ClusterMember) -> None:
        self.leads = True

    @property
    def accepts_writes(self) -> bool:
        return self.leads and self.world.now >= self.paused_until


def served_shard() -> tuple[Wiring, Server]:
    world = shard()
    server = world["p"].member.roles.data_plane = Server(world)
    return world, server


def fail_over(world: Wiring, new: Host, old: Host) -> None:
    state = world.leader.member.state
    shard_id = state.nodes[old.id].shard_id
    world.done(world.leader.entry(Failover(new.id, old.id, shard_id, state.shard_epoch(shard_id))))


def deliver_one(world: Wiring, to: Host) -> None:
    """Passes on the leader's first message that is held back, on its present link and in a turn of its own."""
    inbound = (end for end in world.ends.values() if end.host is to and end.key is None)
    to.came(next(end for end in inbound if world.peer_of(end).name == "a"), world.kept.popleft()[1])
    world.flow()


def ask_for_pause(world: Wiring, name: str) -> None:
    roles = world[name].member.roles
    assert roles.ask_for_pause(world.now)
    world.until(lambda: roles.paused_at == 100)


def test_replica_asks_again_only_after_the_answer_to_its_last_request() -> None:
    world = shard()
    roles = world["q"].member.roles
    world.held = lambda sender, to, message: sender.name == "p" and isinstance(message, FailoverPaused | ReplOffsets)
    assert roles.ask_for_pause(world.now)
    world.until(lambda: world.is_kept(FailoverPaused, "q"))
    assert roles.awaits_pause
    assert not roles.ask_for_pause(world.now)
    world.release()
    world.flow()
    ask_for_pause(world, "q")


def test_late_copy_of_an_answer_does_not_count_for_the_next_request() -> None:
    """A primary repeats its answer in the form of release 0.1."""
    world, server = served_shard()
    roles = world["q"].member.roles
    world.held = lambda sender, to, message: sender.name == "p" and isinstance(message, ReplOffsets)
    ask_for_pause(world, "q")
    world.run(3.0)
    assert world.is_kept(ReplOffsets, "q")
    assert roles.ask_for_pause(world.now)
    world.release()
    world.held = lambda sender, to, message: isinstance(message, FailoverPrepare)
    world.settle()
    assert server.accepts_writes
    assert roles.paused_at is None
    assert roles.awaits_pause


def test_lagging_primary_keeps_its_pause_while_it_hears_that_it_was_replaced_and_has_returned() -> None:
    world, server = served_shard()
    leader, primary, asker, heir = (world[name] for name in "apqr")
    world.held = lambda sender, to, message: to is primary and isinstance(message, AppendEntries)
    fail_over(world, heir, primary)
    world.run(0.1)
    fail_over(world, primary, heir)
    world.until(lambda: asker.member.state == leader.member.state)
    ask_for_pause(world, "q")
    roles_seen = set()
    while world.kept:
        deliver_one(world, primary)
        roles_seen.add(server.leads)
    assert roles_seen == {False, True}
    assert primary.member.state == leader.member.state
    fail_over(world, asker, primary)
    assert owner(world) is asker
    assert server.leads, "it has not heard of the last failover"
    assert not server.accepts_writes


def test_marker_of_an_earlier_pause_does_not_end_a_new_one() -> None:
    world, server = served_shard()
    leader, primary, asker = (world[name] for name in "apq")
    for host in asker, world["r"]:  # otherwise the leader would replace the primary while that lags
        world.done(host.entry(NodeInfo(host.id, host.member.identity.info_text, True)))
    ask_for_pause(world, "q")  # no FAILOVER follows
    world.held = lambda sender, to, message: sender is primary and isinstance(message, Module | Propose)
    world.until(lambda: world.is_kept(Propose, "a"))
    world.release()
    world.held = lambda sender, to, message: to is primary and isinstance(message, AppendEntries)
    world.run(0.3)
    marker = leader.member.raft.commit_index
    assert marker == primary.member.raft.log.last_index + 1
    world.run(3.5)  # the primary gives that marker up
    ask_for_pause(world, "q")
    entry = Failover(asker.id, primary.id, primary.shard, asker.member.state.shard_epoch(primary.shard))
    world.done(asker.entry(entry))
    world.run(2.8)
    while primary.member.raft.last_applied < marker:
        deliver_one(world, primary)
    world.run(0.6)
    assert owner(world) is asker
    assert server.leads, "it has not heard of the failover"
    assert not server.accepts_writes
