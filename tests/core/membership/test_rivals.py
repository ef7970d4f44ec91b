"""When a node yields to another cluster among its `peers`, and when it keeps serving (PROTOCOL 8.1)."""

from __future__ import annotations

from dataclasses import replace

import pytest
from test_founding import is_one

from raftfast.core.metadata.entries import NodeForget
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import table_part
from raftfast.core.metadata.state import ClusterState
from raftfast.errors import StorageError
from raftfast.messages import Hello
from raftfast.node.restore import plan_recovery, renumbered, restored_state
from raftfast.records import Address, HardState
from raftfast.runtime.ready import is_ready, waits_for
from raftfast.runtime.storage import BackupHead
from wiring import Host, Wiring

pytestmark = pytest.mark.medium


def cluster(names: str = "abc") -> Wiring:
    world = Wiring(names, peers=names)
    world.start(names)
    world.until(lambda: is_one(world, names))
    world.done(world.leader.propose(b"x"))
    return world


def restore(host: Host) -> None:
    """Replaces the host's folder as `raftfast restore` does."""
    state: ClusterState = host.member.state
    app = b"".join([table_part(Sessions().encode()), *host.machine.snapshot()])
    host.lose()
    stored, hard_state = restored_state(
        replace(host.identity, address=Address("", 0, 0, "", {"tls-port": "0"})),
        BackupHead(9, 1, 1, None, len(app)),
        state,
        host.disk.write_app(9, renumbered([app], 9, 2e9)),
    )
    host.disk.rewrite(stored, None, hard_state=hard_state)


def recover(host: Host) -> None:
    """Stops the host, and changes its folder as `raftfast recover` does."""
    host.crash()
    disk = host.disk
    plan = plan_recovery(disk.load())
    term = disk.hard.current_term + 1
    stored = replace(disk.stored, cluster_id=next(host.ids), raft_leader=None)
    disk.rewrite(stored, stored.last_applied, hard_state=HardState(term, None))
    disk.append(None, None, disk.last_index + 1, [b"%d %s" % (term, entry.encode()) for entry in plan.entries])


def recovered(names: str, chosen: str) -> Wiring:
    """Returns a stopped cluster, of which the `chosen` members were recovered."""
    world = cluster(names)
    for name in names:
        world[name].crash()
    for name in chosen:
        recover(world[name])
    return world


def never_ready(world: Wiring, name: str) -> None:
    """Runs until the node stops, which must come before it is ready."""
    with pytest.raises(StorageError, match="is in another cluster than"):
        world.until(lambda: is_ready(world[name].member))
    world[name].crash()


def shrunk() -> Wiring:
    """Returns the founder `a` as the last member of three. The others have lost their folders."""
    world = cluster()
    assert world.leader is world["a"]
    for name in "bc":
        world.done(world["a"].entry(NodeForget(world[name].id, 0)))
        world[name].lose()
    world["a"].compact()
    world.run(0.5)
    return world


@pytest.mark.parametrize(("names", "down"), [("ab", ""), ("abc", ""), ("abc", "a"), ("abcde", "cde")])
def test_restored_member_refuses_each_start_beside_an_old_one(names: str, down: str) -> None:
    world = cluster(names)
    for name in down:
        world[name].crash()
    restore(world["b"])
    for _ in range(2):
        world.start("b")
        never_ready(world, "b")


@pytest.mark.parametrize("do_others_run", [True, False])
@pytest.mark.parametrize("make", [Host.barrier, lambda host: host.propose(b"early")], ids=["read", "write"])
def test_restored_member_answers_no_call_before_its_peers_have_answered(make, do_others_run: bool) -> None:
    world = cluster()
    restore(world["b"])
    world.held = lambda sender, to, message: isinstance(message, Hello) and sender.name == "b"
    world.start("b")
    world.run(0.1)
    call = make(world["b"])
    world.run(0.2)
    assert not call.answered
    assert world["b"].driver._path is None, "the steady path would serve calls without asking"
    assert world["b"].member.raft.is_leader
    assert not is_ready(world["b"].member)
    assert "whether the other `peers` have a cluster" in waits_for(world["b"].member)
    if do_others_run:
        world.release()
        never_ready(world, "b")
        assert not call.ok
    else:
        world["a"].crash()
        world["c"].crash()
        world.done(call)


def test_restored_member_that_was_cut_off_stops_when_it_finds_the_majority_and_stays_down() -> None:
    world = cluster()
    restore(world["b"])
    world.isolate("b")
    world.start("b")
    world.until(lambda: is_ready(world["b"].member))
    world.run(1.0)
    world["b"].compact()
    world.run(1.0)
    world.heal()
    with pytest.raises(StorageError, match="is in another cluster than a:17000, c:17000"):
        world.run(1.0)
    world["b"].crash()
    world.start("b")
    never_ready(world, "b")
    world.done(world.leader.propose(b"y"))


def test_restored_cluster_serves_and_grows_although_one_old_member_returns() -> None:
    world = cluster()
    world["a"].crash()
    world["c"].lose()
    restore(world["b"])
    world.start("b")
    world.until(lambda: is_ready(world["b"].member))
    world.start("a")
    world.run(3.0)
    assert world["b"].member.founding.rivals.names(world.now) == ["a:17000"]
    world.start("c")
    world.until(lambda: is_one(world, "bc"))
    world.done(world["b"].propose(b"y"))


def test_last_member_restarts_beside_unrelated_nodes_under_the_former_names() -> None:
    world = shrunk()
    for name in "bc":
        world[name].given(name, told=name)
    world["a"].crash()
    world.start("bc")
    world.run(3.0)
    world.start("a")
    world.run(3.0)
    assert world["a"].member.founding.rivals.names(world.now) == ["b:17000", "c:17000"]
    assert is_ready(world["a"].member)


def test_last_member_keeps_running_beside_a_cluster_that_does_not_dial_it() -> None:
    world = shrunk()
    for name in "bc":
        world[name].given("bc", told=name)
    world.isolate("a")
    world.start("bc")
    world.until(lambda: is_one(world, "bc"))
    world.heal()
    world.run(3.0)
    assert world["a"].member.founding.rivals.names(world.now) == ["b:17000", "c:17000"]
    assert is_ready(world["a"].member)


@pytest.mark.parametrize(("names", "joined"), [("ab", ""), ("abc", ""), ("abcde", "c")])
def test_first_of_two_recovered_members_goes_on_and_the_second_answers_no_call(names: str, joined: str) -> None:
    world = recovered(names, "ab")
    for name in joined:
        world[name].lose()
    world.start("a" + joined)
    world.until(lambda: is_ready(world["a"].member) and is_one(world, "a" + joined))
    for _ in range(2):
        world.start("b")
        call = world["b"].propose(b"y")
        never_ready(world, "b")
        assert not call.ok
        world.run(1.0)
    world.done(world["a"].propose(b"y"))


def test_recovered_member_does_not_yield_to_one_that_starts_later() -> None:
    world = recovered("abc", "ab")
    world.start("a")
    world.until(lambda: is_ready(world["a"].member))
    world.held = lambda sender, to, message: isinstance(message, Hello) and sender.name == "b"
    world.start("b")
    world.until(lambda: world["a"].member.founding.rivals.names(world.now) == ["b:17000"])
    world.done(world["a"].propose(b"y"))
    world.release()
    never_ready(world, "b")


def test_recovered_members_that_start_together_do_not_both_serve() -> None:
    world = recovered("abc", "ab")
    world.start("ab")
    calls = [world[name].propose(b"y") for name in "ab"]
    with pytest.raises(StorageError, match="is in another cluster than"):
        world.run(1.0)
    assert not all(call.ok for call in calls)


def test_recovered_member_that_was_cut_off_stops_when_it_finds_another_that_serves() -> None:
    world = recovered("abc", "ab")
    world.isolate("b")
    world.start("ab")
    world.until(lambda: all(is_ready(world[name].member) for name in "ab"))
    world.heal()
    with pytest.raises(StorageError, match="is in another cluster than"):
        world.run(3.0)


def test_recovery_works_while_an_old_member_keeps_restarting() -> None:
    world = recovered("abc", "b")
    world["c"].lose()
    for _ in range(2):
        world.start("a")
        world.run(0.5)
        world.start("b")
        world.until(lambda: is_ready(world["b"].member))
        assert world["b"].member.founding.rivals.names(world.now) == ["a:17000"]
        world.done(world["b"].propose(b"y"))
        world["a"].crash()
        world["b"].crash()
    world.start("abc")
    world.until(lambda: is_one(world, "bc"))
    world.done(world["c"].propose(b"z"))
