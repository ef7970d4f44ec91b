"""More calls than the cluster can apply, members that don't keep up, and unused sessions (PROTOCOL 6.3, 6.8)."""

from __future__ import annotations

import math
from typing import Any

import pytest

from client_wiring import add_client, cluster_with_client
from raftfast.config import Config
from raftfast.core.calls.pending import ClientSession
from raftfast.core.metadata.entries import DelVoter
from raftfast.errors import Dropped, Expired, Rejected, StorageError
from raftfast.hot import batch
from raftfast.messages import Propose
from raftfast.runtime.procedures import send_calls
from wiring import Commands, Host, Token, Wiring


def cluster(**knobs: Any) -> Wiring:
    world = Wiring("abc", **knobs)
    world.form("abc")
    world.done(world["a"].propose(b"first"))
    return world


def wait(host: Host, *commands: bytes, timeout: float = math.inf) -> Token:
    """Proposes a list that waits for room."""
    token = Token()
    size = sum(map(batch.measure, commands))
    call = host.member.proposals.calls.enqueue(token, list(commands), size, host.wiring.now, as_list=True)
    call.gives_up_at = host.wiring.now + timeout
    return token


def slow_node(**knobs: Any) -> Host:
    """Returns a lone node whose commands take T / 100 of virtual time."""

    class Slow(Commands):
        def apply(self, index: int, command: bytes) -> bytes:
            world.now += 0 if command == b"cheap" else 0.01
            return super().apply(index, command)

    world = Wiring("a", machine=Slow, **knobs)
    world["a"].is_time_up = lambda began: world.now > began  # type: ignore[method-assign]
    return world["a"]


def work(host: Host, until: Token) -> None:
    """Runs a slow node and its timer until a call is answered."""
    for _ in range(5000):
        if until.answered:
            return
        if host.wiring.now >= host.wakes_at:
            host.driver.tick()
        host.turn()
        host.do_jobs()
    raise AssertionError("the call is never answered")


def stop_applying(host: Host) -> None:
    host.member.applier.run = lambda now, is_time_up: False  # type: ignore[method-assign]


def test_submitted_commands_are_answered_or_dropped_within_three_timeouts() -> None:
    host = slow_node()
    began = host.wiring.now
    tokens = [host.propose(b"%d" % number) for number in range(1000)]
    for token in tokens:
        work(host, token)
    assert host.wiring.now - began < 3
    count = sum(token.ok for token in tokens)
    assert count > 250
    assert host.machine.applied == [b"%d" % number for number in range(count)]
    assert all(isinstance(token.error, Dropped) and "overloaded" in str(token.error) for token in tokens[count:])


@pytest.mark.medium
@pytest.mark.parametrize("max_pending", [100_000, 300])
def test_lists_wait_for_as_long_as_the_cluster_answers(max_pending: int) -> None:
    host = slow_node(max_pending=max_pending)
    tokens = [wait(host, *[b"x"] * 250) for _ in range(4)]
    work(host, tokens[-1])
    assert [answer for token in tokens for answer in token.result] == [b"%d" % (each + 1) for each in range(1000)]
    (warning,) = host.warnings
    assert warning.startswith("overloaded for 2 s")
    assert "a command takes 10.000 ms" in warning


def test_renewals_reads_and_clients_do_not_wait_behind_unsent_commands() -> None:
    host = slow_node(max_pending=1000)
    proposals = host.member.proposals
    wait(host, *[b"x"] * 1000)
    wait(host, b"y")
    with proposals.calls.overtaking(host.wiring.now):
        renewal = host.propose(b"renewal")
    work(host, renewal)
    work(host, host.barrier())
    assert renewal.ok
    assert proposals.calls.may_overtake(100)
    assert len(host.machine.applied) < 50


LIMITS = [{"max_pending": 4}, {"max_pending_bytes": 4 * batch.measure(b"x" * 1000)}]


def member_and_client(member: str, limit: dict[str, int]) -> tuple[Wiring, Host, Host]:
    """Returns a member with these limits, and its client with the default ones. Both have opened their sessions."""
    world = cluster(**limit)
    client = add_client(world, member, config=Config(node_timeout=1.0))
    world.done(world[member].propose(b"member"))
    world.done(wait(client, b"client"))
    return world, world[member], client


@pytest.mark.medium
@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("name", ["a", "b"])
def test_client_does_not_wait_behind_the_import_of_its_member(name: str, limit: dict[str, int]) -> None:
    world, member, client = member_and_client(name, limit)
    parts = [wait(member, *[b"x" * 1000] * 4) for _ in range(30)]
    with client.member.proposals.calls.overtaking(world.now):
        renewal = client.propose(b"renewal")
    world.done(renewal)
    world.done(parts[-1])
    assert int(renewal.result) < 20


@pytest.mark.medium
@pytest.mark.parametrize("limit", LIMITS)
def test_waiting_entries_of_a_client_and_parts_of_an_import_both_get_on(limit: dict[str, int]) -> None:
    world, member, client = member_and_client("b", limit)
    calls = member.member.proposals.calls
    world.held = lambda sender, to, message: isinstance(message, Propose) and sender is member
    parts = [wait(member, *[b"x" * 1000] * 4) for _ in range(30)]
    writes = []
    for size in [3000, 1, 3000, 1] * 10:  # a small entry would fit before a large one
        with client.member.proposals.calls.overtaking(world.now):
            writes.append(client.propose(b"y" * size))
        world.settle()
    assert len(calls.waiting) > 60
    assert calls.forwarded.count <= world.config.max_pending
    assert calls.forwarded.nbytes <= world.config.max_pending_bytes
    world.release()
    world.done(writes[-1])
    world.done(parts[-1])
    numbers = [int(write.result) for write in writes]
    assert numbers == sorted(numbers)
    assert numbers[10] < int(parts[15].result[0])
    assert int(parts[2].result[0]) < numbers[-1]
    assert (calls.forwarded.count, calls.forwarded.nbytes, calls.intake.count) == (0, 0, 0)


def test_calls_that_are_given_up_while_they_wait_are_never_sent() -> None:
    host = slow_node()
    wait(host, *[b"x"] * 30)
    tokens = [host.propose(b"no"), host.propose(b"yes"), wait(host, b"no"), wait(host, b"last")]
    host.turn()
    tokens[0].given_up = tokens[2].given_up = True
    work(host, tokens[3])
    assert host.machine.applied[30:] == [b"yes", b"last"]
    assert host.member.proposals.intake.count == host.member.proposals.intake.nbytes == 0


@pytest.mark.medium
@pytest.mark.parametrize("is_known", [True, False])
def test_callers_with_a_timeout_get_answers_at_twice_the_capacity(is_known: bool) -> None:
    host = slow_node()
    world = host.wiring
    began = world.now
    tokens: list[Token] = []
    patient: list[Token] = []
    while world.now < began + 8:
        while len(tokens) <= 200 * (world.now - began):
            tokens.append(wait(host, b"x", timeout=1) if is_known else host.propose(b"x"))
            if len(tokens) % 200 == 0:
                patient.append(Token())
                host.member.proposals.calls.enqueue(patient[-1], [b"patient"], 15, world.now, as_list=False)
        for token in tokens[-250:-200]:
            token.given_up = not token.answered
        if world.now >= host.wakes_at:
            host.driver.tick()
        host.turn()
        host.do_jobs()
        world.now += 0.0001
    answered = sum(token.ok for token in tokens)
    assert answered > 680
    assert not is_known or answered == host.machine.applied.count(b"x")
    work(host, patient[-1])
    assert all(token.ok for token in patient), "a caller without a timeout must not pay for the others"


def test_long_list_with_a_timeout_is_not_judged_by_the_time_of_other_commands() -> None:
    host = slow_node()
    wait(host, *[b"x"] * 30)
    token = wait(host, *[b"cheap"] * 1000, timeout=2)
    work(host, token)
    assert token.ok


def test_all_calls_end_after_three_timeouts_without_a_majority_and_leave_nothing() -> None:
    world = cluster(max_pending=5)
    host = world["c"]
    world.held = lambda sender, to, message: True
    world.until(lambda: host.member.leader_link is None)
    host.member.proposals.add_forwarded(b"key", b"APP key x", None, world.now)
    tokens = [wait(host, b"x") for _ in range(50)]
    world.run(2.9)
    assert not any(token.answered for token in tokens)
    world.run(0.3)
    assert all(isinstance(token.error, Dropped) for token in tokens)
    assert not host.member.proposals.has_backlog
    assert host.member.proposals.intake.nbytes == 0


def test_expired_commands_count_while_they_are_in_the_log() -> None:
    world = Wiring("a")
    host = world["a"]
    host.disk_held = True
    first = wait(host, *[b"x"] * 100)
    world.run(3.2)
    assert isinstance(first.error, Expired)
    second = wait(host, b"y")
    world.run(3.2)
    assert isinstance(second.error, Dropped)
    host.disk_held = False
    world.done(host.propose(b"z"))


@pytest.mark.medium
def test_follower_that_does_not_apply_takes_no_more_than_it_can_hold() -> None:
    world = cluster(max_log_bytes=10_000, max_append_bytes=2000)
    leader = world["a"]
    slow = world["c"]
    stop_applying(slow)
    noticed = []
    for _ in range(100):
        world.done(leader.propose(b"x" * 1000))
        world.run(0.04)
        noticed.append(world.now < leader.member.proposals.pace.yields_until)
        assert slow.member.raft.log.nbytes < 15_000
    assert any(noticed)
    assert not noticed[-1]
    del slow.member.applier.run
    world.until(lambda: slow.machine.applied == leader.machine.applied)


def test_follower_limits_what_it_takes_before_it_has_trimmed() -> None:
    world = cluster(max_log_bytes=10_000, max_append_bytes=2000)
    slow = world["c"]
    world.run(0.2)
    stop_applying(slow)
    slow.member.raft._trim = lambda: None  # as if all messages came in one turn
    for _ in range(40):
        world.done(world["a"].propose(b"x" * 1000))
        assert slow.member.raft.log.nbytes < 25_000


@pytest.mark.medium
@pytest.mark.parametrize("compacts", [False, True])
def test_member_that_is_far_behind_sends_no_command(compacts: bool) -> None:
    world = cluster()
    stop_applying(world["c"])
    world.done(world["a"].propose(b"x"))
    world.run(1.5)
    world["c"].member.raft.lag.clear()  # as after a new link
    if compacts:
        world["c"].member.begin_pause(world.now)
        world["c"].member.end_pause(world.now)
    token = world["c"].propose(b"late")
    world.run(3.3)
    assert isinstance(token.error, Dropped)
    assert "too far behind" in str(token.error)
    assert b"late" not in world["a"].machine.applied


@pytest.mark.medium
@pytest.mark.parametrize("is_client", [False, True])
def test_process_that_catches_up_asks_for_time_renews_and_lets_patient_calls_wait(is_client: bool) -> None:
    world, client = cluster_with_client("b")
    leader = world["a"]
    late = client if is_client else world["b"]
    member = late.member
    world.done(late.propose(b"opens its session"))
    apply = member.applier.run
    steps: list[None] = []

    def apply_one_if_due(now: float, _: object) -> bool:
        while steps:
            steps.pop()
            apply(now, lambda _: True)
        return False

    def run(heartbeats: int) -> None:
        for _ in range(heartbeats):
            steps.append(None)
            world.run(0.1)

    member.applier.run = apply_one_if_due
    for _ in range(80):
        world.done(leader.propose(b"x"))
    run(15)
    if is_client:
        member.on_stood_still(3.0, world.now)
    call = wait(late, b"patient")
    with member.proposals.calls.overtaking(world.now):
        renewal = wait(late, b"renewal")
    run(50)
    assert world.now < leader.member.proposals.pace.yields_until
    assert leader.machine.applied[-1] == b"renewal"
    assert member.proposals.calls.is_overloaded
    run(40)
    assert call.ok
    assert renewal.ok
    assert world.now > leader.member.proposals.pace.yields_until


def test_node_is_overloaded_while_calls_wait_for_the_end_of_a_pause() -> None:
    world = cluster()
    host = world["c"]
    host.member.begin_pause(world.now)
    wait(host, *[b"x"] * 200)
    world.run(0.5)
    assert host.member.proposals.calls.is_overloaded


def with_full_follower() -> Wiring:
    world = cluster()
    world["c"].member.raft.has_space = lambda lines: False
    world["c"].driver.disk.space.shortage = "/data: 0 bytes are free"
    world["c"].driver.disk.update_limits()
    world.done(world["a"].propose(b"x"))
    return world


def test_calls_of_a_follower_without_space_name_its_disk() -> None:
    world = with_full_follower()
    token = world["c"].propose(b"late")
    world.settle()
    assert isinstance(token.error, StorageError)
    assert "/data" in str(token.error)
    assert not token.error.may_take_effect
    assert b"late" not in world["a"].machine.applied


def test_follower_sends_commands_again_once_it_has_given_up_a_snapshot_that_did_not_fit() -> None:
    world = cluster()
    receiver = world["c"].member.snapshot_receiver
    receiver.lacks_space = True
    token = world["c"].propose(b"early")
    world.settle()
    assert isinstance(token.error, StorageError)
    receiver.give_up()
    world.done(world["c"].propose(b"late"))


def test_change_of_voters_counts_only_members_that_store_the_log() -> None:
    world = with_full_follower()
    token = world["a"].entry(DelVoter(world["b"].id))
    world.until(lambda: token.answered)
    assert isinstance(token.error, Rejected)
    assert len(world["a"].member.raft.voters) == 3
    world.done(world["a"].entry(DelVoter(world["c"].id)))


@pytest.mark.parametrize("proposes_again", [True, False])
def test_member_closes_the_session_of_a_run_that_was_killed(proposes_again: bool) -> None:
    world = cluster()
    host = world["c"]
    sessions = world["a"].member.sessions
    world.done(host.propose(b"x"))
    kept, old = sessions
    host.crash()
    host.start()
    world.run(0.8)
    if proposes_again:
        world.done(host.propose(b"y"))
    else:
        world.run(4)
    assert old not in sessions
    assert kept in sessions


@pytest.mark.medium
def test_leader_closes_an_unused_session_of_no_member_and_ignores_its_late_entries() -> None:
    world = cluster()
    leader = world["a"]
    client = ClientSession("c" * 40)

    def send() -> None:
        leader.member.proposals.add_session(client, 0, b"", None, world.now)
        leader.member.proposals.add_session(client, 1, b"once", Token(), world.now)

    world.done(world["b"].propose(b"x"))
    kept = set(leader.member.sessions)
    send()
    world.run(39)
    assert client.client_id in leader.member.sessions
    world.run(4)
    send()
    world.run(1)
    assert set(leader.member.sessions) == kept
    assert leader.machine.applied.count(b"once") == 1


@pytest.mark.medium
def test_outage_does_not_count_as_time_in_which_a_session_is_unused() -> None:
    world = cluster()
    client = ClientSession("c" * 40)
    world["a"].member.proposals.add_session(client, 0, b"", None, world.now)
    world.run(2)
    usual = world.held
    world.held = lambda sender, to, message: True
    world.run(42)
    world.held = usual
    world.run(8)
    world.done(world["a"].propose(b"x"))
    assert client.client_id in world["a"].member.sessions


@pytest.mark.parametrize(("patience", "has_unsent"), [(8, False), (2, True)])
def test_stop_sends_waiting_calls_within_its_patience(patience: float, has_unsent: bool) -> None:
    host = slow_node()
    work(host, wait(host, b"first"))
    tokens = iter([wait(host, b"x") for _ in range(400)])
    for _ in send_calls(host.driver, patience):
        work(host, next(tokens))
    assert host.member.proposals.has_unsent == has_unsent
