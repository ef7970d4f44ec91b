"""What a group does in particular situations, with simulated servers."""

from __future__ import annotations

import asyncio

import pytest
from simulated_group import World, simulate
from simulated_server import SimulatedServer, Snapshot

from raftfast.valkey.governor.reports import NOWHERE

pytestmark = pytest.mark.medium


async def is_replaced(world: World, old: SimulatedServer, seconds: float = 10) -> bool:
    """Waits until another server has taken a write."""
    return await world.until(lambda: world.primary is not old and world.written in world.primary.unconfirmed, seconds)


async def fill(world: World) -> None:
    """Gives each server a snapshot, and then writes that it lacks."""
    await world.settle()
    world.has_snapshots = False
    for server in world.servers.values():
        server.save()
    await asyncio.sleep(2)


@pytest.mark.parametrize("servers", [2, 3, 5])
def test_new_primary_that_crashes_after_its_first_confirmed_write_is_replaced(servers: int) -> None:
    async def story(world: World) -> None:
        await fill(world)
        new = world.replicas[0]
        world.switch(new)
        await world.until(lambda: not new.follows)
        before = world.written
        assert await world.until(lambda: max(world.confirmed) > before)
        new.kill()
        assert await is_replaced(world, new)
        new.start()
        await world.settle()
        assert world.confirmed <= world.primary.writes

    simulate(story, servers=servers)


@pytest.mark.parametrize("seed", range(4))
def test_switch_goes_on_although_the_paused_primary_no_longer_pings(seed: int) -> None:
    async def story(world: World) -> None:
        await world.settle()
        old, new = world.primary, world.replicas[0]
        process = world.processes[old.number]
        world.on_step = lambda: setattr(process, "hangs", old.paused_until > 0)
        world.switch(new)
        assert await world.until(lambda: process.hangs and not new.describe().is_linked, 3)
        await asyncio.sleep(0.2)
        world.on_step = lambda: None
        process.hangs = False
        assert await is_replaced(world, old)
        assert world.primary is new

    simulate(story, seed)


def test_replicas_that_always_lag_count_and_take_over() -> None:
    async def story(world: World) -> None:
        for server in world.servers.values():
            server.lag = 0.4
        assert await world.until(world.is_settled, 10)
        old = world.primary
        old.kill()
        assert await is_replaced(world, old)

    simulate(story)


def test_group_waits_for_servers_that_load_a_newer_snapshot(caplog: pytest.LogCaptureFixture) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        for server in world.replicas:
            server.save()
            server.load_seconds = 8
        for server in world.servers.values():
            server.start()
        assert await is_replaced(world, old, 15)

    simulate(story)
    assert "waiting for the data that 10.0.0.1:6379 is loading and the data that 10.0.0.2:6379" in caplog.text


def test_new_primary_is_not_replaced_by_a_replica_that_has_not_caught_up() -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        new, slow = world.replicas
        slow.lag = 1.5
        await asyncio.sleep(3)
        old.start()
        await world.until(lambda: world.primary is new)
        new.is_frozen = True
        assert not await world.until(lambda: world.primary is not new, 20)
        new.is_frozen = False
        await world.settle()

    simulate(story)


def test_replica_that_is_promoted_by_hand_loses_to_one_with_more_confirmed_writes() -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        promoted, other = world.replicas
        world.processes[promoted.number].hangs = True
        await asyncio.sleep(0.1)
        promoted.obey(("REPLICAOF", "NO", "ONE"))
        for _ in range(100):
            promoted.write()
        await asyncio.sleep(0.5)
        old.kill()
        world.processes[promoted.number].hangs = False
        assert await is_replaced(world, old)
        assert world.primary is other

    simulate(story)


def test_server_that_returns_with_writes_that_no_election_saw_is_kept_apart(caplog: pytest.LogCaptureFixture) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        ahead, *others = world.replicas
        for server in others:
            server.lag = 1
        await asyncio.sleep(2)
        ahead.is_frozen = True
        old.kill()
        assert await is_replaced(world, old)
        own = ahead.writes - world.primary.writes
        ahead.is_frozen = False
        old.start()
        assert not await world.until(world.is_settled, 10)
        assert own
        assert own <= ahead.writes
        host, port = world.primary.address.split(":")
        assert f"then send it `REPLICAOF {host} {port}`" in caplog.text
        ahead.received.clear()
        ahead.obey(("REPLICAOF", host, port))
        await world.settle()

    simulate(story, servers=5)


@pytest.mark.parametrize(("files", "needs_operator"), [("always", False), ("everysec", True), ("snapshot", False)])
def test_two_of_three_servers_restart(files: str, needs_operator: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def story(world: World) -> None:
        await fill(world)
        restarted = (world.primary, world.replicas[0])
        for server in restarted:
            server.kill()
            server.start()
        await asyncio.sleep(10)
        assert ("SENTINEL PROMOTE" in caplog.text) is needs_operator
        if needs_operator:
            fullest = max(world.servers.values(), key=lambda each: len(each.writes))
            await world.processes[0].governor.promote(fullest.address)
        await world.settle()

    simulate(story, files=files)


@pytest.mark.parametrize("servers", [2, 3, 5])
def test_newer_file_of_a_replica_is_kept_if_all_servers_crash(servers: int) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        newest = world.replicas[-1]
        everything = frozenset(old.writes)
        for server in world.servers.values():
            server.snapshot = Snapshot(everything if server is newest else everything - {max(world.confirmed)}, "", 0)
            server.start()
        assert not await world.until(world.is_settled, 5)
        await world.processes[0].governor.promote(newest.address)
        await world.settle()
        assert everything <= old.writes

    simulate(story, servers=servers, files="everysec")


@pytest.mark.parametrize("servers", [2, 3, 5])
def test_servers_with_equal_files_need_no_operator(servers: int) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        world.has_clients = False
        await asyncio.sleep(0.5)
        for server in world.servers.values():
            server.kill()
            server.start()
        await world.settle()
        assert world.primary is old

    simulate(story, servers=servers, files="everysec")


@pytest.mark.parametrize("servers", [3, 5])
@pytest.mark.parametrize("has_restarted", [False, True])
def test_group_waits_for_replicas_that_confirmed_a_write_before_they_counted(servers: int, has_restarted: bool) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        returning = world.replicas[: servers // 2]
        for server in returning:
            server.save()
            server.is_frozen = True
            server.is_alive = not has_restarted
        await asyncio.sleep(8)
        for server in world.replicas:
            server.lag = 0 if server in returning else 1
        await asyncio.sleep(1)
        for server in returning:
            server.is_frozen = False
            if has_restarted:
                server.start()
        assert await world.until(lambda: all(each.offset > world.replicas[-1].offset for each in returning))
        assert await world.until(lambda: max(world.confirmed) not in world.replicas[-1].writes)
        assert len(world.log[-1].synced) < servers
        old.kill()
        for server in returning:
            server.is_frozen = True
        assert not await is_replaced(world, old)
        old.start()
        for server in returning:
            server.is_frozen = False
        await world.settle()
        assert world.confirmed <= world.primary.writes

    simulate(story, servers=servers)


@pytest.mark.parametrize("absence", ["server ends", "server and process end", "machine is silent"])
def test_last_replica_takes_over_by_itself_if_the_other_is_known_to_have_ended(
    absence: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        last, absent = world.replicas
        if absence != "server ends":
            world.processes[absent.number].stop()
        absent.is_frozen = absence == "machine is silent"
        is_known = absence == "server ends"
        absent.is_alive = absent.is_frozen
        await asyncio.sleep(9)
        assert (f"while {absent.address} may return unseen" in caplog.text) is not is_known
        old.kill()
        assert await world.until(lambda: world.primary is last, 5) is is_known
        if not is_known:
            await world.processes[last.number].governor.promote(last.address)
            assert await is_replaced(world, old)

    simulate(story)


def test_replica_behind_a_firewall_that_rejects_connections_is_not_taken_for_ended() -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        slow, hidden = world.replicas
        world.rejects = True
        world.closed = {frozenset((hidden.number, each.number)) for each in (old, slow)}
        await asyncio.sleep(8)
        world.processes[hidden.number].hangs = True
        slow.lag = 1
        await asyncio.sleep(1)
        world.closed.remove(frozenset((hidden.number, old.number)))
        assert await world.until(lambda: max(world.confirmed) not in slow.writes)
        world.closed.add(frozenset((hidden.number, old.number)))
        old.kill()
        assert not await is_replaced(world, old)
        world.closed.clear()
        world.processes[hidden.number].hangs = False
        assert await is_replaced(world, old)
        assert world.confirmed <= world.primary.writes

    simulate(story)


@pytest.mark.parametrize("has_replica_user", [False, True])
def test_replicas_do_not_copy_a_restarted_primary_that_is_promoted_by_hand(has_replica_user: bool) -> None:
    """Without the user, the processes must run, but they need no leader."""

    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        world.has_majority = lambda _number: False  # type: ignore[method-assign]
        for process in world.processes:
            process.hangs = has_replica_user
        old.start()
        await asyncio.sleep(0.5)
        assert all((each.follows == NOWHERE) is not has_replica_user for each in world.replicas)
        old.obey(("REPLICAOF", "NO", "ONE"))
        await asyncio.sleep(3)
        del world.has_majority
        for process in world.processes:
            process.hangs = False
        await world.settle()
        assert world.confirmed <= world.primary.writes

    simulate(story, has_replica_user=has_replica_user)


def test_first_primary_is_named_only_once_it_is_promoted() -> None:
    async def story(world: World) -> None:
        for server in world.servers.values():
            server.start()
        named = set()
        while not world.is_settled():
            named |= {
                (name, world.servers[name].follows) for each in world.processes if (name := each.governor.announced)
            }
            await asyncio.sleep(0.005)
        assert named == {(world.primary.address, "")}

    simulate(story)


def test_incomplete_file_of_a_lone_primary_does_not_replace_the_copy_of_a_replica_that_just_returned() -> None:
    async def story(world: World) -> None:
        await world.settle()
        old = world.primary
        (replica,) = world.replicas
        replica.is_frozen = True
        assert await world.until(lambda: len(world.log[-1].synced) == 1)
        before = world.written
        replica.is_frozen = False
        await world.until(lambda: max(world.confirmed) > before)
        assert len(world.log[-1].synced) == 1
        old.kill()
        old.snapshot = Snapshot(frozenset(range(1, before)), "", 0)
        old.start()
        assert not await world.until(world.is_settled, 10)

    simulate(story, servers=2, files="everysec")


def test_old_primary_takes_no_writes_if_the_other_processes_hang_after_a_planned_switch() -> None:
    async def story(world: World) -> None:
        await fill(world)
        new = world.replicas[0]
        world.switch(new)
        await world.until(lambda: not new.follows)
        for process in world.processes:
            process.hangs = True
        written = set(world.servers["10.0.0.0:6379"].writes)
        await asyncio.sleep(30)
        assert world.servers["10.0.0.0:6379"].writes == written

    simulate(story)


@pytest.mark.parametrize("fault", ["cannot_save", "priority"])
@pytest.mark.parametrize("is_ahead", [False, True])
def test_unfit_replica_serves_no_clients_but_passes_on_its_data(fault: str, is_ahead: bool) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        unfit, fit = world.replicas
        setattr(unfit, fault, fault == "cannot_save")
        (fit if is_ahead else unfit).lag = 0.5
        await asyncio.sleep(2)
        old.kill()
        written = world.written
        await world.until(lambda: world.written > written)
        assert world.primary is fit
        assert world.confirmed <= fit.writes
        assert any(group.primary == unfit.address for group in world.log) is is_ahead

    world = simulate(story)
    assert fault == "cannot_save" or all(group.announced != "10.0.0.1:6379" for group in world.log)


def test_primary_that_cannot_save_hands_over_to_the_replica_with_the_best_priority() -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        preferred = world.replicas[1]
        preferred.priority = 10
        await asyncio.sleep(1)
        old.cannot_save = True
        assert await is_replaced(world, old)
        assert world.primary is preferred
        assert old.writes <= preferred.writes

    simulate(story)


@pytest.mark.parametrize(("down_after", "stays"), [(0.5, False), (30, True)])
def test_busy_primary_stays_for_the_time_that_is_set(down_after: float, stays: bool) -> None:
    async def story(world: World) -> None:
        await fill(world)
        old = world.primary
        for process in world.processes:
            process.governor.down_after = down_after
        old.is_frozen = True
        assert await is_replaced(world, old, 20) is not stays

    simulate(story)


def test_log_names_a_lone_primary_and_a_replica_that_cannot_link(caplog: pytest.LogCaptureFixture) -> None:
    async def story(world: World) -> None:
        await fill(world)
        assert not caplog.records
        world.replicas[0].copy = lambda: None  # type: ignore[method-assign]
        await asyncio.sleep(20)

    simulate(story, servers=2)
    assert caplog.text.count("the replica 10.0.0.1:6379 can't link to 10.0.0.0:6379") == 3, "once for each process"
    assert caplog.text.count("only the primary 10.0.0.0:6379 has all data") == 3
