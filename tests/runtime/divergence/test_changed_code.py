"""No changed command replays calls that may have been answered."""

from __future__ import annotations

import asyncio
import json
import re
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from client_cluster import site, until
from node_cluster import PATIENCE
from raftfast import Config, Node, RaftError, Rejected, StorageError, cli
from raftfast.core.calls.flow_control import FlowControl
from raftfast.core.member import Need
from raftfast.core.member.doubt import Doubt
from raftfast.node.internals import run_of
from raftfast.runtime.divergence.changed_code import CodeWatch
from raftfast.runtime.divergence.digests import Digests
from raftfast.runtime.snapshots.compaction import Compaction, Reason
from raftfast.testing import Cluster
from raftfast.typed.edits import command_code
from written_releases import Releases

pytestmark = pytest.mark.medium

SHOP = """
import raftfast

class Shop(raftfast.State):
    balance: int = 0

    @raftfast.command
    def pay(self, amount: int) -> None:
        self.balance += {}

    @raftfast.command
    def clear(self) -> None:
        self.balance = 0
"""


@pytest.fixture
def shops(tmp_path, monkeypatch) -> dict[str, Any]:
    releases = Releases(tmp_path, monkeypatch)
    bodies = {"first": "amount", "rewritten": "0 + amount", "changed": "amount - 1"}
    return {name: releases.load(SHOP.format(body)).Shop for name, body in bodies.items()}


def counted(nodes: list[Node[Any]], name: str) -> int:
    return sum(node.status().counters.get(name, 0) for node in nodes)


def permit_in(refusal: Exception) -> str:
    return str(refusal).partition("RAFTFAST_REPLAY=")[2].split()[0]


async def pay_and_die(folder: Any, kind: Any) -> None:
    node = Node(folder, state=kind())
    await node.start()
    await node.state.pay(100)
    await node.abort()


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("mode", ["member", "auto"])
@pytest.mark.parametrize(("way_out", "balance"), [("the previous release", 100), ("the variable", 99)])
async def test_killed_lone_node_refuses_and_names_both_ways_out(shops, tmp_path, monkeypatch, mode, way_out, balance):
    folder = tmp_path / "data"
    await pay_and_die(folder, shops["first"])
    for _ in range(2):
        with pytest.raises(
            StorageError,
            match=r"calls of pay, .* its body\. If .* crashes .*RAFTFAST_REPLAY=pay@.*start the previous",
        ) as refusal:
            await Node(folder, state=shops["changed"](), mode=mode).start()
    if way_out == "the variable":
        monkeypatch.setenv("RAFTFAST_REPLAY", permit_in(refusal.value))
    else:
        async with Node(folder, state=shops["first"]()):
            pass
    async with Node(folder, state=shops["changed"](), mode=mode) as node:
        assert node.state.balance == balance


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("body", ["amount - {}", "amount - FEE"], ids=["source", "environment"])
async def test_variable_holds_for_one_release(tmp_path, monkeypatch, body: str) -> None:
    releases, folder = Releases(tmp_path, monkeypatch), tmp_path / "data"

    def shop(fee: int) -> Any:
        monkeypatch.setenv("TEST_FEE", str(fee))
        return releases.load("import os\nFEE = int(os.environ['TEST_FEE'])" + SHOP.format(body.format(fee))).Shop

    async def asked_by(fee: int) -> str:
        with pytest.raises(StorageError, match="calls of pay") as refusal:
            await Node(folder, state=shop(fee)()).start()
        return permit_in(refusal.value)

    await pay_and_die(folder, shop(0))
    monkeypatch.setenv("RAFTFAST_REPLAY", "pay")
    permit = await asked_by(1)
    assert (await asked_by(2) == permit) == ("FEE" in body)  # it tells nothing about a value from the environment
    monkeypatch.setenv("RAFTFAST_REPLAY", permit)
    await pay_and_die(folder, shop(1))
    monkeypatch.setenv("RAFTFAST_REPLAY", await asked_by(2))
    async with Node(folder, state=shop(2)()) as node:
        assert node.state.balance == 196


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("way_out", ["the previous Python", "the variable"])
async def test_killed_lone_node_refuses_another_python(shops, tmp_path, monkeypatch, way_out: str) -> None:
    folder = tmp_path / "data"
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.15")
    await pay_and_die(folder, shops["first"])
    monkeypatch.setattr(command_code, "PYTHON_VERSION", "3.16")
    with pytest.raises(
        StorageError, match=r"calls of pay, .* Python from 3\.15 to 3\.16\. .*RAFTFAST_REPLAY=pay@"
    ) as refusal:
        await Node(folder, state=shops["first"]()).start()
    if way_out == "the variable":
        monkeypatch.setenv("RAFTFAST_REPLAY", permit_in(refusal.value))
    else:
        with monkeypatch.context() as patch:
            patch.setattr(command_code, "PYTHON_VERSION", "3.15")
            async with Node(folder, state=shops["first"]()):
                pass
    async with Node(folder, state=shops["first"]()) as node:
        assert node.state.balance == 100


@pytest.mark.usefixtures("quick_comparisons", "never_quiet")
@pytest.mark.parametrize(("end", "snapshots"), [("stop", 0), ("abort", 1)])
async def test_member_with_another_python_has_the_code_of_the_others(shops, monkeypatch, end, snapshots) -> None:
    codes = set()
    initialize = Digests.__init__

    def note_code(digests: Digests, *args: Any) -> None:
        initialize(digests, *args)
        codes.add(digests._code_digest)

    monkeypatch.setattr(Digests, "__init__", note_code)
    async with Cluster(3, state=shops["first"]) as cluster:
        await paid_and_killed(cluster, [0] if end == "abort" else [])
        monkeypatch.setattr(command_code, "PYTHON_VERSION", "4.0")
        await deployed(cluster, [], shops["first"], [0])
        await cluster.nodes[0].state.pay(1)
        await until(lambda: [node.state.balance for node in cluster.nodes] == [101] * 3)
        assert counted(cluster.nodes, "snapshots_installed") == snapshots
        assert [node._member().sessions.unconfirmed for node in cluster.nodes] == [(0, 0)] * 3
        assert len(codes) == 1


@pytest.mark.usefixtures("never_quiet")
async def test_graceful_stop_does_not_vouch_for_the_next_run(shops, tmp_path) -> None:
    async with Node(tmp_path / "data", state=shops["first"]()) as node:
        await node.state.pay(1)
    await pay_and_die(tmp_path / "data", shops["first"])
    with pytest.raises(StorageError, match="calls of pay"):
        await Node(tmp_path / "data", state=shops["changed"]()).start()


@pytest.mark.usefixtures("never_quiet")
async def test_calls_of_other_commands_are_replayed(shops, tmp_path) -> None:
    node = Node(tmp_path / "data", state=shops["first"](balance=5))
    await node.start()
    await node.state.clear()
    await node.abort()
    async with Node(tmp_path / "data", state=shops["changed"](balance=5)) as node:
        assert node.state.balance == 0


@pytest.mark.usefixtures("quick_comparisons")
async def test_quiet_lone_node_can_be_killed_and_edited(shops, tmp_path) -> None:
    node = Node(tmp_path / "data", state=shops["first"]())
    await node.start()
    await node.state.pay(100)
    applied = node.status().last_applied
    await until(lambda: node._known().driver.storage.stored_index >= applied)
    await node.abort()
    async with Node(tmp_path / "data", state=shops["changed"]()) as node:
        assert node.state.balance == 100


BAD_TRIAL = '{"code": "", "since": 0, "has_stopped": true, "trials": [["", "1"]]}'


@pytest.mark.parametrize("text", ["{", "[]", '{"code": 1, "since": 0, "has_stopped": true}', BAD_TRIAL])
async def test_damaged_record_names_its_cure(shops, tmp_path, text: str) -> None:
    await pay_and_die(tmp_path / "data", shops["first"])
    (tmp_path / "data" / "raftfast.code").write_text(text)
    with pytest.raises(StorageError, match=r"raftfast\.code is damaged: remove that file"):
        await Node(tmp_path / "data", state=shops["first"]()).start()


@pytest.mark.usefixtures("never_quiet")
async def test_worker_with_other_code_does_not_make_its_copy_the_state(shops, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("raftfast.runtime.divergence.comparison.Comparison.tick", lambda self: None)
    old, new = (Node(tmp_path / "data", state=shops[name](), mode="auto") for name in ("first", "changed"))
    async with old, new:
        await old.state.pay(100)
        await until(lambda: new.state.balance == 99)
        await old.close()
        await until(lambda: new.status().standing == "member" and new.ready)
        assert new.state.balance == 100


async def deployed(cluster: Cluster, kinds: list[Any], kind: Any, places: list[int]) -> None:
    kinds.append(kind)
    for at in places:
        await cluster.restart(cluster.nodes[at])


@pytest.mark.usefixtures("quick_comparisons")
async def test_graceful_rolling_deploy_needs_no_snapshot(shops) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await cluster.nodes[0].state.pay(100)
        for at in range(3):
            await deployed(cluster, kinds, shops["rewritten"], [at])
            await cluster.nodes[at].state.pay(1)
        await until(lambda: [node.state.balance for node in cluster.nodes] == [103] * 3)
        assert counted(cluster.nodes, "snapshots_installed") == 0


async def paid_and_killed(cluster: Cluster, places: list[int]) -> None:
    for node in cluster.nodes:
        await node.barrier()
    await cluster.nodes[0].state.pay(100)
    await until(lambda: all(node.state.balance == 100 for node in cluster.nodes))
    await until(lambda: all(node.status().durable_index >= node.status().last_applied for node in cluster.nodes))
    await asyncio.gather(*(cluster.kill(cluster.nodes[at]) for at in places))


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons", "never_quiet")
@pytest.mark.parametrize("killed", [[0, 1], [0, 1, 2]], ids=["two", "all"])
async def test_killed_members_get_the_state_from_one_with_the_previous_release(shops, killed, capsys) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await paid_and_killed(cluster, killed)
        await deployed(cluster, kinds, shops["changed"], killed)
        if len(killed) == 3:
            await cluster.leader()
            assert await asyncio.to_thread(cli.run, ["status", f"127.0.0.1:{cluster.nodes[0].bus_port}"]) == 1
            status = capsys.readouterr().out
            assert re.search("calls of pay.*RAFTFAST_REPLAY=pay@.*start the previous release", status)
            assert not any(node.ready for node in cluster.nodes)
            with pytest.raises(Rejected, match="keeps its log"):
                await cluster.nodes[1].compact()
            await deployed(cluster, kinds, shops["first"], [1])
        await until(lambda: all(node.ready for node in cluster.nodes))
        assert [node.state.balance for node in cluster.nodes] == [100] * 3
        assert counted(cluster.nodes, "states_repaired") == 0


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons", "never_quiet")
async def test_graceful_stop_before_the_replay_does_not_vouch_for_the_killed_run(shops) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await paid_and_killed(cluster, [0, 1, 2])
        for at in range(3):  # without a quorum, it can't know that the call is committed
            await deployed(cluster, kinds, shops["first"], [at])
            await cluster.nodes[at].close()
        await deployed(cluster, kinds, shops["changed"], [0, 1, 2])
        assert [node._member().doubt.need for node in cluster.nodes] == [Need.SNAPSHOT] * 3
        await deployed(cluster, kinds, shops["first"], [1])
        await until(lambda: all(node.ready for node in cluster.nodes))
        assert [node.state.balance for node in cluster.nodes] == [100] * 3


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons")
async def test_quiet_members_store_one_after_the_other_and_can_be_killed_and_edited(shops, monkeypatch) -> None:
    start = Compaction.start
    waits: list[tuple[int, float]] = []

    def noted(self: Compaction, reason: Reason = Reason.REQUEST) -> bool:
        member = self._member
        if reason is Reason.QUIET:
            waits.append((sorted(member.state.nodes).index(member.node_id), member.now - since[self]))
        return start(self, reason)

    store = CodeWatch._store
    since: dict[Compaction, float] = {}

    def ordered(self: CodeWatch) -> None:
        since.setdefault(self._driver.compaction, self._member.now)
        store(self)

    monkeypatch.setattr(Compaction, "start", noted)
    monkeypatch.setattr(CodeWatch, "_store", ordered)
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await cluster.nodes[0].state.pay(100)
        applied = cluster.nodes[0].status().last_applied
        await until(lambda: all(node._known().driver.storage.stored_index >= applied for node in cluster.nodes))
        heartbeat = cluster.nodes[0].config.heartbeat_interval
        assert all(waited >= rank * heartbeat for rank, waited in waits)
        await asyncio.gather(*map(cluster.kill, cluster.nodes))
        await deployed(cluster, kinds, shops["changed"], [0, 1, 2])
        await until(lambda: all(node.ready for node in cluster.nodes))
        assert [node.state.balance for node in cluster.nodes] == [100] * 3


@pytest.mark.slow
@pytest.mark.parametrize("start", ["together", "one by one"])
async def test_crash_just_after_a_deploy_and_a_rollback_change_no_answer(shops, monkeypatch, start: str) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await cluster.nodes[0].state.clear()
        monkeypatch.setattr(CodeWatch, "tick", lambda self: None)  # the crash comes before the next one
        if start == "together":
            await asyncio.gather(*(node.close() for node in cluster.nodes))
        for at in range(3):
            await deployed(cluster, kinds, shops["changed"], [at])
            if start == "one by one":
                await until(lambda: all(node.ready for node in cluster.nodes))
        await until(lambda: cluster.nodes[2].ready)
        await cluster.nodes[2].state.pay(100)
        await until(lambda: all(node.status().durable_index >= node.status().commit_index for node in cluster.nodes))
        await asyncio.gather(*map(cluster.kill, cluster.nodes))
        await deployed(cluster, kinds, shops["first"], [0, 1, 2])
        assert all(node._member().raft.doubt for node in cluster.nodes)
        await deployed(cluster, kinds, shops["changed"], [0, 1, 2])  # one that has got a snapshot has only a trial
        await until(lambda: all(node.ready for node in cluster.nodes))
        assert [node.state.balance for node in cluster.nodes] == [99] * 3


@pytest.mark.slow
@pytest.mark.usefixtures("never_quiet")
async def test_member_that_has_only_stored_a_call_of_new_code_does_not_replay_it_after_a_rollback(shops, monkeypatch):
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        await cluster.nodes[0].state.clear()
        await until(lambda: len({node.status().last_applied for node in cluster.nodes}) == 1)
        await asyncio.gather(*map(cluster.kill, cluster.nodes[:2]))
        # As after a hand-over that a stop has cut short, its term is not below that in which the others will answer.
        inner = cluster.nodes[2]._member()
        inner.raft.observe_term(inner.raft.current_term + 5, inner.now, None)
        cluster.nodes[2]._known().schedule()
        await cluster.nodes[2].close()
        await deployed(cluster, kinds, shops["changed"], [0, 1])
        await until(lambda: all(node.ready and not node._member().applier.on_commands for node in cluster.nodes[:2]))
        with monkeypatch.context() as patch:
            patch.setattr(Doubt, "_tell", lambda self, need: None)  # so it stays in doubt
            await deployed(cluster, kinds, shops["changed"], [2])
            await cluster.nodes[0].state.pay(100)
            await until(lambda: cluster.nodes[2].status().durable_index >= cluster.nodes[0].status().last_applied)
            await asyncio.gather(*map(cluster.kill, cluster.nodes))
        await deployed(cluster, kinds, shops["first"], [2])
        assert cluster.nodes[2]._member().doubt.need is Need.SNAPSHOT


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons")
async def test_member_with_a_changed_constant_stops_at_its_third_repair(tmp_path, monkeypatch) -> None:
    releases = Releases(tmp_path, monkeypatch)
    text = "import os\nFEE = int(os.getenv('TEST_FEE', '0'))" + SHOP.format("amount - FEE")
    first = releases.load(text).Shop
    monkeypatch.setenv("TEST_FEE", "1")
    changed = releases.load(text).Shop
    async with site(tmp_path, 3, each=lambda: {"state": first()}) as made:
        sound = made.members[1]
        await made.members[0].close()
        odd = await made.server(0, state=changed())
        paid = 0
        while odd.failure is None:
            await sound.state.pay(1)
            paid += 1
            await asyncio.sleep(0.01)
        assert "in spite of 2 repairs" in str(odd.failure)
        assert sorted(path.name for path in (tmp_path / "server-0").glob("differed-*")) == [
            "differed-first.backup",
            "differed-last.backup",
        ]
        await sound.state.pay(1)
        assert sound.state.balance == paid + 1


@pytest.mark.slow
@pytest.mark.usefixtures("quick_comparisons")
async def test_repairs_under_the_previous_release_do_not_stop_the_next_one(shops) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        odd, sound = await cluster.followers()
        await odd.state.pay(100)
        await until(lambda: all(node.status().agreed_program for node in cluster.nodes))
        for count in (1, 2):
            vars(odd.state)["balance"] = 0
            await until(lambda count=count: counted([odd], "states_repaired") == count and odd.ready)
        at = cluster.nodes.index(odd)
        await deployed(cluster, kinds, shops["rewritten"], [at])
        odd = cluster.nodes[at]
        await odd.state.pay(1)
        vars(odd.state)["balance"] = 0
        await until(lambda: odd.failure or counted([odd], "states_repaired"))
        assert odd.failure is None
        assert odd.state.balance == sound.state.balance == 101


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("caller", ["client", "follower"])
async def test_last_snapshot_has_all_answered_calls(shops, tmp_path, monkeypatch, caller: str) -> None:
    write = Compaction._write_state
    size = 1 if caller == "client" else 3
    async with site(tmp_path, size, settings={"node_timeout": 4.0}, each=lambda: {"state": shops["first"]()}) as made:
        member = next(node for node in made.members if size == 1 or not node.is_leader)
        node = await made.client(state=shops["first"]()) if caller == "client" else member
        await node.state.pay(100)
        answered = [100]

        async def pay() -> None:
            with suppress(RaftError):
                while True:
                    await node.state.pay(100)
                    answered.append(100)

        paying = asyncio.create_task(pay())
        await until(lambda: len(answered) > 3, pause=0)
        monkeypatch.setattr(Compaction, "_write_state", lambda *args: time.sleep(0.2) or write(*args))
        if caller == "follower":  # its last answer is late
            inner = member._member()
            inner.begin_pause(inner.now)
            asyncio.get_running_loop().call_later(0.05, lambda: inner.end_pause(inner.now))
        await member.close()
        paid = sum(answered)
        paying.cancel()
        await asyncio.gather(*(each.abort() for each in made.nodes))
        state = shops["changed"]()
        starting = asyncio.create_task(made.server(made.members.index(member), state=state))  # it may lack a quorum
        await until(lambda: vars(state)["balance"])
        starting.cancel()
        await asyncio.wait([starting])
        assert vars(state)["balance"] - paid in (0, 99, 100)  # one call may have got no answer


@asynccontextmanager
async def slow_stop(members: list[Node[Any]]) -> AsyncIterator[None]:
    """Closes members whose last snapshots take as long as the body."""
    write = Compaction._write_state
    writers, may_end = [], threading.Event()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Compaction, "_write_state", lambda *it: writers.append(0) or (may_end.wait() and write(*it)))
        closing = asyncio.gather(*(member.close() for member in members))
        try:
            await until(lambda: len(writers) >= len(members))
            yield
        finally:
            may_end.set()
            await closing


def has_stopped(folder: Path) -> bool:
    return json.loads((folder / "raftfast.code").read_text())["has_stopped"]


@pytest.mark.slow
@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("size", [1, 3])
async def test_slow_stop_of_all_members_with_a_busy_client_needs_no_operator(shops, tmp_path, size: int) -> None:
    async with site(tmp_path, size, settings={"node_timeout": 0.5}, each=lambda: {"state": shops["first"]()}) as made:
        client = await made.client(state=shops["first"]())
        await client.state.pay(100)
        async with slow_stop(made.members):
            with pytest.raises((TimeoutError, RaftError)):
                await asyncio.wait_for(client.state.pay(100), 1.3)
        await client.abort()
        members = await asyncio.gather(*(made.server(at, state=shops["changed"]()) for at in range(size)))
        assert {member.state.balance for member in members} <= {100, 199}  # the second call has got no answer


@pytest.mark.usefixtures("never_quiet")
async def test_stop_in_a_long_pause_stores_the_calls_that_a_client_has_answered(shops, tmp_path) -> None:
    settings = {"node_timeout": 0.5, "shutdown_timeout": 0.2}
    async with site(tmp_path, 1, settings=settings, each=lambda: {"state": shops["first"]()}) as made:
        client = await made.client(state=shops["first"]())
        await client.state.pay(100)
        inner = made.members[0]._member()
        inner.begin_pause(inner.now)
        await client.state.pay(100)
        asyncio.get_running_loop().call_later(0.5, lambda: inner.end_pause(inner.now))
        await made.members[0].close()
        assert (await made.server(0, state=shops["changed"]())).state.balance == 200


@pytest.mark.usefixtures("never_quiet")
async def test_client_of_a_member_that_stops_slowly_goes_to_another_one(shops, tmp_path) -> None:
    async with site(tmp_path, 3, each=lambda: {"state": shops["first"]()}) as made:
        client = await made.client(state=shops["first"]())
        await client.state.pay(100)
        member = made.member_of(client)
        async with slow_stop([member]):
            await client.state.pay(100)
        assert has_stopped(tmp_path / f"server-{made.members.index(member)}")


@pytest.mark.slow
@pytest.mark.usefixtures("never_quiet")
async def test_slow_stop_of_a_lone_worker_is_graceful_while_another_one_calls(shops, tmp_path) -> None:
    settings = {"node_timeout": 0.5}
    async with site(tmp_path, 1, settings=settings, each=lambda: {"state": shops["first"](), "mode": "auto"}) as made:
        client = await made.client(state=shops["first"]())
        await client.state.pay(100)
        async with slow_stop(made.members):
            with pytest.raises((TimeoutError, RaftError)):
                await asyncio.wait_for(client.state.pay(100), 1.3)
        await client.abort()
        assert has_stopped(tmp_path / "server-0")
        assert (await made.server(0, state=shops["changed"]())).state.balance in (100, 199)


@pytest.mark.slow
@pytest.mark.usefixtures("never_quiet")
async def test_calls_of_other_workers_outlast_the_slow_stop_of_a_lone_one(shops, tmp_path) -> None:
    def options() -> dict[str, Any]:
        return {"state": shops["first"](), "mode": "auto"}

    async with site(tmp_path, 1, settings={"patience": 2.5}, each=options) as made:
        workers = [await made.server(0, **options()) for _ in range(2)]  # only one of them will get the folder
        await workers[0].state.pay(100)
        async with slow_stop(made.members[:1]):
            calls = asyncio.gather(*(call for each in workers for call in (each.state.pay(100), each.barrier())))
            await asyncio.sleep(3.0)
            assert not calls.done()
        await calls
        await workers[0].barrier()
        assert workers[0].state.balance == 300


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("voters", [1, 3])
async def test_learner_answers_no_call_that_the_last_snapshots_lack(shops, voters: int) -> None:
    config = Config(node_timeout=1.0, max_voters=voters)
    async with Cluster(voters + 1, state=shops["first"], config=config) as cluster:
        (learner,) = (node for node in cluster.nodes if node.node_id not in node._member().raft.voters)
        others = [node for node in cluster.nodes if node is not learner]
        await learner.state.pay(100)
        async with slow_stop(others):
            paying = asyncio.ensure_future(learner.state.pay(100))
            await until(lambda: paying.done() or any(vars(node.state)["balance"] == 200 for node in others))
            await asyncio.sleep(0.3)  # some heartbeats
            assert (paying.done(), learner.state.balance) == (False, 100)
            paying.cancel()
        await learner.abort()


@pytest.mark.usefixtures("never_quiet")
async def test_call_that_ends_during_the_last_snapshot_is_stored_too(shops, tmp_path, monkeypatch) -> None:
    async with site(tmp_path, 3, each=lambda: {"state": shops["first"]()}) as made:
        member = next(node for node in made.members if not node.is_leader)
        await member.state.pay(100)
        with monkeypatch.context() as patch:
            patch.setattr("raftfast.runtime.driver.steady_path", lambda member: None)
            patch.setattr(FlowControl, "may_send", lambda *args, **named: False)
            patch.setattr("raftfast.runtime.procedures.send_calls", lambda *args: (_ for _ in ()))
            member._known().schedule()
            paying = asyncio.ensure_future(member.state.pay(100))
            await asyncio.sleep(0)
            async with slow_stop([member]):
                assert not paying.done()
                patch.undo()
                await paying
        assert has_stopped(tmp_path / f"server-{made.members.index(member)}")


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("trouble", ["a change of leader", "no link to a majority"])
async def test_stop_waits_for_its_open_call(shops, monkeypatch, trouble: str) -> None:
    async with Cluster(3, state=shops["first"], config=Config(node_timeout=20)) as cluster:
        leader, (stopping, heir) = await cluster.leader(), await cluster.followers()
        await stopping.state.pay(100)
        proposals = []
        with monkeypatch.context() as patch:
            patch.setattr("raftfast.runtime.driver.steady_path", lambda member: None)
            patch.setattr("raftfast.core.membership.leader.LeaderWork.on_propose", lambda *it: proposals.append(it))
            leader._known().schedule()
            paying = asyncio.ensure_future(stopping.state.pay(100))
            await until(lambda: proposals)
            if trouble == "no link to a majority":
                patch.setattr(type(stopping._member().raft), "reaches_majority", False)
            closing = asyncio.ensure_future(stopping.close())
            await until(lambda: stopping._member().raft.is_stopping)
            if trouble == "a change of leader":
                await leader.transfer_leadership(heir.node_id)
                leader, heir = heir, leader
            assert not (await asyncio.wait([closing], timeout=0.5))[0]
        await leader.transfer_leadership(heir.node_id)  # a new leader gets the call again
        await asyncio.gather(paying, closing)
        assert stopping.state.balance == 200


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("all_stop", [True, False])
async def test_voters_that_stop_together_store_the_last_calls_of_each_other(shops, all_stop: bool) -> None:
    """Otherwise they would wait for the leader after an edit. A member that stops alone takes only one snapshot."""
    async with Cluster(3, state=shops["first"], config=Config(node_timeout=20)) as cluster:
        leader, followers = await cluster.leader(), await cluster.followers()
        drivers = [node._known().driver for node in followers]
        await until(lambda: all(len(node._member().links.outbound) == 2 for node in cluster.nodes))
        await leader.state.pay(100)
        await until(lambda: all(node.state.balance == 100 for node in followers))
        async with slow_stop(followers):
            await leader.state.pay(100)
            paid_at = leader.status().last_applied
            await until(lambda: all(each.member.raft.last_applied >= paid_at for each in drivers))
            closing = asyncio.ensure_future(leader.close() if all_stop else asyncio.sleep(0))
            await until(lambda: all(len(each.member.raft.stopping_peers) == 1 + all_stop for each in drivers))
        await closing
        assert [each.storage.stored_index >= paid_at for each in drivers] == [all_stop] * 2


@pytest.mark.usefixtures("never_quiet")
@pytest.mark.parametrize("end", [Node.close, Node.abort])
async def test_last_call_of_a_dropped_node_is_not_replayed_with_other_code(shops, tmp_path, end) -> None:
    async with Node(tmp_path / "data", state=shops["first"]()) as node:
        await run_of(node).store_last_state(PATIENCE)
        await node.state.pay(100)
        await end(node)
    with pytest.raises(StorageError, match="calls of pay"):
        await Node(tmp_path / "data", state=shops["changed"]()).start()


async def test_dropped_node_stops_gracefully_while_other_members_are_called(shops) -> None:
    kinds = [shops["first"]]
    async with Cluster(3, state=lambda: kinds[-1]()) as cluster:
        dropped, other = await cluster.followers()
        # Publishing its program is a call too, and one that ends after the last snapshot makes the stop a kill.
        await until(lambda: dropped._machine._versions._is_done())
        await dropped.state.pay(50)
        await asyncio.gather(dropped.state.pay(50), run_of(dropped).store_last_state(PATIENCE))
        await other.state.pay(100)
        await until(lambda: dropped.state.balance == 200)
        await dropped.close()
        await deployed(cluster, kinds, shops["rewritten"], [cluster.nodes.index(dropped)])
        await until(lambda: all(node.ready and node.state.balance == 200 for node in cluster.nodes))
        assert counted(cluster.nodes, "snapshots_installed") == 0
