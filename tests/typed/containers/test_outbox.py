"""Each job that a command adds to an `Outbox` reaches its queue once, and the jobs that wait stay few."""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from client_cluster import site, until
from raftfast import CommandFailed, Config, Dropped, Node, NodeClosed, Outbox, State, command
from raftfast.metrics import NodeCollector
from raftfast.node.restore import restore
from raftfast.runtime.storage import Disk
from raftfast.typed.containers import outbox_moves
from raftfast.typed.containers.tables.job_tables import JobTables
from raftfast.typed.machine.router import TABLES
from updated_members import Members


@dataclass
class Mail:
    to: str
    lines: list[str] = field(default_factory=list)


class Office(State, atomic=True):
    sold: int = 0
    payments = Outbox("payments", int)
    mails = Outbox("mails", Mail)

    @command
    def checkout(self, numbers: list[int]) -> None:
        for number in numbers:
            self.payments.put(number)
            self.sold += 1 + 0 // number

    @command
    def remind(self, to: str, delay: float, key: str | None) -> None:
        mail = Mail(to)
        self.mails.put(mail, delay=delay, key=key)
        mail.lines.append("after the put")

    @command
    def tidy(self) -> None:
        self.sold = 0

    def makes_room(self, command: bytes) -> bool:
        return command.startswith(b"tidy")


def metric(node: Node[Any], name: str, **labels: str) -> float:
    samples = (sample for family in NodeCollector(node).collect() for sample in family.samples)
    return next(sample.value for sample in samples if (sample.name, sample.labels) == (name, labels))


@pytest.fixture
def moves(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Jobs move only while this list is not empty. Calls wait if more than 4 have not moved."""
    allowed: list[bool] = []
    next_move = outbox_moves.next_move
    monkeypatch.setattr(outbox_moves, "next_move", lambda *args: next_move(*args) if allowed else None)
    monkeypatch.setattr(outbox_moves, "MAX_WAITING_JOBS", 4)
    return allowed


def test_state_without_a_node_keeps_the_jobs_of_successful_commands() -> None:
    office = Office()
    Office.checkout(office, [1, 2])
    with pytest.raises(ZeroDivisionError):
        Office.checkout(office, [3, 0])
    Office.checkout(office, [4])
    Office.remind(office, "ann", 2, "k")
    assert office.payments.pending() == [(1, 0, None), (2, 0, None), (4, 0, None)]
    assert office.mails.pending() == [(Mail("ann"), 2, "k")]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((5, 0, None), "must be str"),
        (("a", -1, None), "delay"),
        (("a", 0, ""), "key"),
        (("a" * 10**6, 0, None), "at most"),
    ],
)
def test_wrong_job_fails_its_command(arguments: tuple[Any, ...], error: str) -> None:
    with pytest.raises((TypeError, ValueError), match=error):
        Office.remind(Office(), *arguments)


def test_outbox_is_no_ordinary_field() -> None:
    with pytest.raises(AttributeError, match="is an Outbox"):
        Office().payments = {}
    with pytest.raises(TypeError, match="feed the same queue"):
        type("Two", (Office,), {"more": Outbox("payments", int)})()


@pytest.mark.medium
async def test_jobs_arrive_with_their_keys_delays_and_own_ids(tmp_path: Path) -> None:
    async with Node(tmp_path, state=Office()) as node:
        with pytest.raises(TypeError, match="only a command can add a job"):
            node.state.payments.put(1)
        payments, mails = node.queue("payments", int), node.queue("mails", Mail)
        calls = [Office.checkout.call(each) for each in ([1, 2, 3], [9, 0], [4])]
        calls += [Office.remind.call("a", 0, "k"), Office.remind.call("b", 0, "k"), Office.remind.call("c", 3600, None)]
        async with node.lock("fenced"):
            await node.call_many(calls, return_exceptions=True)
        await node.wait_for(lambda: not (node.state.payments.pending() or node.state.mails.pending()))
        jobs = [await payments.claim(30) for _ in range(4)]
        assert ([job.item for job in jobs], len({job.id for job in jobs}), len(payments)) == ([1, 2, 3, 4], 4, 0)
        assert list(mails) == [Mail("a"), Mail("c")]
        assert metric(node, "raftfast_queue_delayed_jobs", queue="mails") == 1


@pytest.mark.medium
async def test_calls_wait_in_order_while_too_many_jobs_have_not_moved(tmp_path: Path, moves: list[bool]) -> None:
    async with Node(tmp_path, state=Office()) as node:
        await node.state.checkout([1, 2, 3, 4, 5])
        calls = [asyncio.create_task(node.state.checkout([number])) for number in (6, 7, 8)]
        calls.append(asyncio.create_task(node.call_many([Office.checkout.call([9])])))
        await node.state.tidy()
        await node.counter("other").add()
        assert metric(node, "raftfast_outbox_jobs", queue="payments") == 5
        calls.pop(1).cancel()
        moves.append(True)
        await asyncio.gather(*calls)
        await node.wait_for(lambda: not node.state.payments.pending())
        assert list(node.queue("payments", int)) == [1, 2, 3, 4, 5, 6, 8, 9]


@pytest.mark.medium
async def test_waiting_call_ends_and_a_restart_moves_the_jobs(tmp_path: Path, moves: list[bool]) -> None:
    async with Node(tmp_path, state=Office(), config=Config(node_timeout=0.2)) as node:
        await node.state.checkout([1, 2, 3, 4, 5])
        with pytest.raises(Dropped, match="too many jobs"):
            await node.state.checkout([6])
    async with Node(tmp_path, state=Office()) as node:
        call = asyncio.create_task(node.state.checkout([7]))
        await asyncio.sleep(0)
    with pytest.raises(NodeClosed):
        await call
    moves.append(True)
    async with Node(tmp_path, state=Office()) as node:
        await node.wait_for(lambda: not node.state.payments.pending())
        assert list(node.queue("payments", int)) == [1, 2, 3, 4, 5]


@pytest.mark.medium
async def test_jobs_outlast_a_full_disk(tmp_path: Path, moves: list[bool], monkeypatch: Any, caplog: Any) -> None:
    free = [1 << 40]
    monkeypatch.setattr("raftfast.runtime.disk_space._CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(Disk, "free_bytes", lambda disk, path: free[0])
    async with Node(tmp_path, state=Office()) as node:
        await node.state.checkout([1, 2, 3, 4, 5])
        free[0] = 32 << 20
        await until(lambda: node._engine.member.proposals.calls.refusal)
        moves.append(True)
        await until(lambda: "can't move the jobs of commands for now" in caplog.text)
        await node.state.tidy()
        free[0] = 1 << 40
        await node.wait_for(lambda: not node.state.payments.pending())
        assert list(node.queue("payments", int)) == [1, 2, 3, 4, 5]


@pytest.mark.medium
async def test_restored_backup_has_each_job_once(tmp_path: Path, moves: list[bool]) -> None:
    async with Node(tmp_path / "old", state=Office()) as node:
        moves.append(True)
        await node.state.checkout([1, 2])
        await node.wait_for(lambda: not node.state.payments.pending())
        moves.clear()
        await node.state.checkout([3, 4])
        await node.save_backup(tmp_path / "backup")
    restore(str(tmp_path / "backup"), str(tmp_path / "new"))
    moves.append(True)
    async with Node(tmp_path / "new", state=Office()) as node:
        await node.call_many([Office.checkout.call([9, 0]), Office.checkout.call([5, 6])], return_exceptions=True)
        await node.wait_for(lambda: not node.state.payments.pending())
        jobs = [await node.queue("payments", int).claim(30) for _ in range(len(node.queue("payments", int)))]
        assert ([job.item for job in jobs], len({job.id for job in jobs})) == ([1, 2, 3, 4, 5, 6], 6)


def test_move_of_a_leader_that_lacks_a_job_leaves_it_for_after_the_repair() -> None:
    members = Members(Office)
    leader = members[0]
    for number in (1, 2, 3):
        members.call(leader, "checkout", [number])
    jobs = vars(leader.state)["payments"]
    jobs._pages.publish(list(jobs)[1:2], [])
    for _ in range(2):
        move = outbox_moves.next_move(leader.state, leader.router.tables, math.inf)
        for _ in range(2):  # as after a timeout
            members.commit(TABLES + JobTables.write_with_jobs.encode(*move.arguments([])))
        leader.router.restore([members[1].snapshot()])
    members.assert_equal()
    assert [item.text for item in leader.router.tables.table("queue:payments").values()] == ["1", "3", "2"]


@pytest.mark.slow
async def test_process_that_takes_over_the_member_moves_its_jobs(tmp_path: Path, moves: list[bool]) -> None:
    async with site(tmp_path, 1, each=lambda: {"state": Office(), "mode": "auto"}) as made:
        second = await made.server(0, state=Office(), mode="auto")
        await second.state.checkout([1, 2])
        await made.members[0].close()
        moves.append(True)
        await until(lambda: len(second.queue("payments", int)) == 2)
        assert second.is_leader


@pytest.mark.slow
async def test_next_leader_moves_the_jobs_of_a_client(tmp_path: Path, moves: list[bool]) -> None:
    async with site(tmp_path, each=lambda: {"state": Office()}) as made:
        client, worker = await made.client(state=Office()), await made.client(state=None)
        with pytest.raises(CommandFailed):
            await client.state.checkout([9, 0])
        await client.state.checkout([1, 2, 3, 4, 5])
        await next(node for node in made.members if node.is_leader).abort()
        await until(lambda: client.ready and any(node.ready and node.is_leader for node in made.members))
        call = asyncio.create_task(client.state.checkout([6]))
        moves.append(True)
        await call
        await until(lambda: len(worker.queue("payments", int)) == 6 and not client.state.payments.pending())
        assert (list(worker.queue("payments", int)), client.state.sold) == ([1, 2, 3, 4, 5, 6], 6)


@pytest.mark.medium
async def test_undeclared_error_is_counted_and_logged_once_without_arguments(tmp_path: Path, caplog: Any) -> None:
    class Door(State):
        @command(raises=KeyError)
        def open(self, password: str) -> None:
            if password == "declared":
                raise KeyError(password)
            if password == "denied":
                raise PermissionError(password)
            raise ValueError(password)

    async with Node(tmp_path, state=Door()) as node:
        await node.call_many(map(Door.open.call, ["declared", "denied", "secret", "secret"]), return_exceptions=True)
        assert metric(node, "raftfast_command_failures_total", command="open") == 3
    lines = [line for line in caplog.messages if line.startswith("the command Door.open has raised")]
    assert [line.split()[5] for line in lines] == ["PermissionError", "ValueError"]
    assert all(f"{__file__}, line " in line and "atomic=True" in line for line in lines)
    assert "secret" not in " ".join(lines)


@pytest.mark.slow
@pytest.mark.parametrize("checker", [["mypy", "--strict"], ["pyright", "--pythonpath", sys.executable]])
def test_type_checkers_know_the_items(checker: list[str], tmp_path: Path) -> None:
    pytest.importorskip(checker[0], reason="pyright comes with the extra `libraries`")
    (tmp_path / "typed.py").write_text("""
from typing import assert_type
import raftfast
class Shop(raftfast.State, atomic=True):
    payments = raftfast.Outbox("payments", int)
    @raftfast.command
    def pay(self) -> None:
        assert_type(self.payments.pending(), list[tuple[int, float, str | None]])
        self.payments.put(1, delay=5, key="a")
        self.payments.put("one")
""")
    done = subprocess.run([sys.executable, "-m", *checker, "typed.py"], cwd=tmp_path, capture_output=True, text=True)
    assert "typed.py:10" in done.stdout, done.stdout + done.stderr
    assert "1 error" in done.stdout, done.stdout
