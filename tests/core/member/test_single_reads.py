"""The messages that one read takes, and the cases in which a leader must not save any (PROTOCOL 5.6)."""

from __future__ import annotations

import pytest

from client_wiring import cluster_with_client
from raftfast.core.member.leader_path import MAX_STALL
from raftfast.errors import ClusterRestored
from raftfast.messages import AppendEntries, AppendEntriesAck, ReadIndex, ReadIndexOk
from wiring import Host, Token, Wiring, handing_over


def cluster(names: str = "abc", *, steady: bool = True) -> Wiring:
    world = Wiring(names, steady=steady)
    world.form(names)
    world.done(world["a"].propose(b"first"))
    world.run(0.1)
    world.passed.clear()
    return world


def kinds(world: Wiring) -> list[type]:
    return [type(message) for _, _, message in world.passed]


def wait_for_notice(world: Wiring) -> None:
    """Moves the clock much less than a heartbeat."""
    world.now += MAX_STALL
    assert world["a"].wakes_at <= world.now
    world["a"].driver.tick()
    world.flow()


@pytest.mark.parametrize("steady", [True, False])
def test_read_of_a_follower_takes_two_messages(steady: bool) -> None:
    world = cluster(steady=steady)
    read = world["b"].barrier()
    world.flow()
    assert read.ok
    assert kinds(world) == [ReadIndex, ReadIndexOk]


def test_read_of_the_leader_takes_two_messages() -> None:
    world = cluster()
    read = world["a"].barrier()
    world.flow()
    assert read.ok
    wait_for_notice(world)
    assert kinds(world) == [AppendEntries, AppendEntriesAck]


@pytest.mark.parametrize("member", "ab")
def test_reads_and_commands_need_no_whole_turn(member: str) -> None:
    world, client = cluster_with_client(member)
    world.done(client.propose(b"opens the session"))
    world.run(0.1)
    paths = [host.driver._path for host in world.hosts.values()]
    assert None not in paths
    for host in world.hosts.values():
        tokens = [client.propose(b"x"), host.barrier()]
        world.flow()
        tokens.append(host.barrier())
        world.flow()
        assert all(token.ok for token in tokens)
        assert host.machine.applied == client.machine.applied
    assert [host.driver._path for host in world.hosts.values()] == paths


@pytest.mark.parametrize("hanging", "bc")
def test_follower_that_hangs_delays_at_most_one_read_of_the_leader(hanging: str) -> None:
    world = cluster()
    world.held = lambda sender, to, message: to.name == hanging
    first = world["a"].barrier()
    world.flow()
    wait_for_notice(world)
    assert first.ok
    for _ in range(3):
        read = world["a"].barrier()
        world.flow()
        assert read.ok


def test_disks_that_hang_delay_no_read() -> None:
    world = cluster()
    for host in world.hosts.values():
        host.disk_held = True
        host.offload_after = 1000
    world["a"].propose(b"x")
    world.flow()
    reads = [host.barrier() for host in world.hosts.values()]
    world.flow()
    assert all(read.ok for read in reads)


@pytest.mark.medium
@pytest.mark.parametrize("steady", [True, False])
def test_leader_and_one_of_five_voters_confirm_no_read(steady: bool) -> None:
    world = cluster("abcde", steady=steady)
    world.held = lambda sender, to, message: sender.name in "cde"
    reads = [world["a"].barrier(), world["b"].barrier()]
    world.run(0.2)
    assert not any(read.answered for read in reads)
    world.release()
    world.flow()
    assert all(read.ok for read in reads)


@pytest.mark.medium
@pytest.mark.parametrize("steady", [True, False])
def test_leader_and_a_learner_confirm_no_read(steady: bool) -> None:
    world = Wiring("abcd", steady=steady, max_voters=3)
    world.form("abc")
    world.done(world["a"].meet(world["d"]))
    world.run(1.0)
    assert not world["a"].member.is_voter(world["d"].id)
    world.held = lambda sender, to, message: sender.name in "bc"
    read = world["d"].barrier()
    world.run(0.2)
    assert not read.answered
    world.release()
    world.flow()
    assert read.ok


def test_new_leader_confirms_no_read_before_its_first_commit() -> None:
    """It may not know what the leader before it has committed."""
    world = handing_over("b")
    world.release()
    world.held = lambda sender, to, message: to.name == "b" and isinstance(message, AppendEntriesAck) and (
        message.index > world["b"].member.raft.commit_index
    )  # fmt: skip
    world.until(lambda: world["c"].member.raft.leader_id == world["b"].id)
    leadership = world["b"].member.raft.leadership
    assert leadership is not None
    leadership.peers[world["c"].id].answered_link = True  # as after a refusal
    read = world["c"].barrier()
    world.flow()
    assert not read.answered
    world.release()
    world.done(read)


@pytest.mark.parametrize(("field", "value"), [("lost_log", True), ("answered_link", False)])
def test_request_of_a_member_that_may_have_lost_its_log_confirms_nothing(field: str, value: bool) -> None:
    """It may have forgotten a vote too."""
    world = cluster()
    leadership = world["a"].member.raft.leadership
    assert leadership is not None
    setattr(leadership.peers[world["b"].id], field, value)
    world.held = lambda sender, to, message: isinstance(message, AppendEntriesAck)
    read = world["b"].barrier()
    world.settle()
    assert not read.answered


def test_client_whose_machine_was_suspended_sends_nothing_before_it_has_caught_up() -> None:
    world, client = cluster_with_client("b")
    world.run(0.1)
    assert client.driver._path is not None
    world.held = lambda sender, to, message: to is client
    client.slept = 10.0
    world.now += 10.0
    world.passed.clear()
    client.barrier()
    client.turn()
    assert not any(isinstance(message, ReadIndex) for _, message in world.queue)


def start_reads(world: Wiring, host: Host, count: int) -> list[Token]:
    """Starts each read in a turn of its own, and holds back the answers to this host."""
    world.held = lambda sender, to, message: to is host and isinstance(message, ReadIndexOk)
    reads = []
    for _ in range(count):
        reads.append(host.barrier())
        world.flow()
    return reads


def deliver_first_answer(world: Wiring) -> None:
    world.queue.append(world.kept.popleft())
    world.held = lambda sender, to, message: False
    world.flow()


@pytest.mark.parametrize("steady", [True, False])
def test_four_requests_are_outstanding_and_each_answer_confirms_only_its_own_reads(steady: bool) -> None:
    world = cluster(steady=steady)
    reads = start_reads(world, world["b"], 6)
    assert kinds(world) == [ReadIndex] * 4
    deliver_first_answer(world)
    assert kinds(world).count(ReadIndex) == 5
    assert [read.ok for read in reads] == [True, False, False, False, True, True]
    world.cut_all(world["b"])
    world.until(lambda: all(read.ok for read in reads))


@pytest.mark.parametrize("steady", [True, False])
def test_link_that_goes_silent_between_two_answers_is_replaced(steady: bool) -> None:
    world = cluster(steady=steady)
    first, second = start_reads(world, world["b"], 2)
    deliver_first_answer(world)
    assert (first.ok, second.ok) == (True, False)
    world.run(world.config.node_timeout)
    assert second.ok


def test_client_notices_a_restore_in_the_answer_to_an_earlier_request() -> None:
    world, client = cluster_with_client("a")
    start_reads(world, client, 2)
    first, _ = client.member.barriers.asked
    with pytest.raises(ClusterRestored, match="log ends at 1"):
        client.member._on_read_confirmed(ReadIndexOk(first, 1))
