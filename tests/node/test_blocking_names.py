"""`blocking` has the names of the asynchronous calls, and gives threads the same answers."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raftfast
from raftfast import CommandFailed, Conflict, LeaseLost, NodeClosed, TimedOut, blocking
from raftfast.testing import BlockingCluster
from real_nodes import no_thread_left


class Counter(blocking.State):
    value: int = 0

    @raftfast.command
    def add(self, n: int) -> int:
        if n < 0:
            raise ValueError("it only counts up")
        self.value += n
        return self.value


@pytest.fixture
def node(tmp_path: Path) -> Iterator[blocking.Node[Counter]]:
    with no_thread_left(), blocking.Node(tmp_path / "n", bus_port=0, state=Counter()) as node:
        yield node


def test_commands_of_a_state_return_their_answers(node: blocking.Node[Counter]) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(node.state.add, [1] * 20)) == list(range(1, 21))
    assert node.state.value == 20
    with pytest.raises(CommandFailed, match="it only counts up"):
        node.state.add(-1)
    with pytest.raises(TypeError, match="n must be int, not str"):
        node.state.add("x")  # type: ignore[arg-type]


def test_threads_can_change_and_read_the_ready_made_types(node: blocking.Node[Counter]) -> None:
    users = node.dict("users", int)
    rev = users.set("ann", 5)
    with pytest.raises(Conflict):
        users.set("ann", 6, if_rev=rev + 1)
    assert (users["ann"], users.get("ann"), users.get("bob"), users.get("bob", "none")) == (5, 5, None, "none")
    with users.transaction() as t:
        t["ann"] -= 1
        t["bob"] = 1
    with node.transaction() as both:
        both.dict("users", int).set("carl", 1, ttl=60)
        both.dict("others", int)["carl"] = both.dict("users", int)["carl"] + 1
    assert (users["carl"], node.dict("others", int)["carl"], users.delete("carl")) == (1, 2, True)
    with pytest.raises(ZeroDivisionError), users.transaction() as t:
        t["ann"] = 1 // 0
    with pytest.raises(Conflict), users.transaction() as t:
        users.set("bob", t["bob"] + 6)
    assert dict(users.items()) == {key: users[key] for key in users} == {"ann": 4, "bob": 7}
    assert ("ann" in users, len(users), users.keys(), users.rev("carl")) == (True, 2, ["ann", "bob"], 0)
    assert users.delete("ann")

    visits, tags, jobs = node.counter("visits"), node.set("tags", str), node.queue("jobs", str)
    assert (visits.add(2), visits.get(), visits.value) == (2, 2, 2)
    assert (tags.add("x"), tags.has("x"), "x" in tags, list(tags), len(tags), tags.discard("x")) == (
        (True, True, True, ["x"], 1, True)
    )
    with ThreadPoolExecutor(1) as pool:
        taken = pool.submit(jobs.get)
        jobs.put("a")
        assert taken.result() == "a"
    jobs.put("b")
    assert (list(jobs), len(jobs), jobs.get()) == (["b"], 1, "b")


def test_watch_gives_each_change_until_the_node_closes(tmp_path: Path) -> None:
    with no_thread_left(), ThreadPoolExecutor(1) as pool:
        node = blocking.Node(tmp_path / "n", bus_port=0)
        config = node.dict("config", str)
        with pytest.raises(NodeClosed):
            next(config.watch())
        told: list[tuple[str, str | None]] = []
        with node:
            seen = threading.Semaphore(0)

            def watch() -> None:
                for change in config.watch("log/"):
                    told.append((change.key, change.value))
                    seen.release()

            watching = pool.submit(watch)
            for value in ("debug", "info"):
                config.set("log/level", value)
                seen.acquire()
            watchers = node.call(lambda: node._inner._machine.access().tables._watchers["dict:config"])
            for _ in config.watch():
                assert len(list(watchers)) == 2
                break
            node.barrier()
            assert len(list(watchers)) == 1, "who does not look any more is forgotten"
            with pytest.raises(TimedOut), blocking.timeout(0.01):
                list(config.watch())
        assert watching.result() is None
        assert told == [("log/level", "debug"), ("log/level", "info")]


def test_lock_is_held_by_one_thread_at_a_time(node: blocking.Node[Counter]) -> None:
    lock, tokens = node.lock("x", ttl=60), list[int]()

    def work(_: int) -> None:
        with lock as lease:
            lease.check()
            assert node.lock("x").try_acquire() is None
            tokens.append(lease.token)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(8)))
    assert len(tokens) == 8
    assert tokens == sorted(set(tokens))
    free = lock.try_acquire()
    assert free is not None
    for wait in (lock.acquire, node.queue("jobs", str).get):
        with pytest.raises(TimedOut) as late, blocking.timeout(0.01):
            wait()
        assert not late.value.may_take_effect
    free.release()
    with pytest.raises(LeaseLost, match="the lock 'x' could not be renewed in time"):
        free.check()
    with pytest.raises(LeaseLost), lock as lease:
        lease.release()  # as if it had expired


def test_singleton_repeats_its_work_only_if_the_lease_was_lost(node: blocking.Node[Counter]) -> None:
    done: list[int] = []

    def work(lease: blocking.Lease) -> None:
        done.append(lease.token)
        if len(done) == 1:
            lease.release()
            lease.check()

    node.singleton("report", work)
    assert len(done) == 2
    for _ in range(2):
        node.singleton("report", work, once="monday")
    assert len(done) == 3


@pytest.mark.medium
def test_job_returns_to_the_queue_if_its_thread_fails(node: blocking.Node[Counter]) -> None:
    jobs = node.queue("work", str)
    for item in "ab":
        jobs.put(item)
    with pytest.raises(ZeroDivisionError), jobs.take() as failed:
        raise ZeroDivisionError
    assert (failed.item, list(jobs)) == ("a", ["b", "a"])
    with jobs.take(ttl=60) as job:
        job.check()
        assert (job.item, list(jobs)) == ("b", ["a"])
    with jobs.take() as again:
        assert again.id == failed.id
        assert again.token > job.token > failed.token
    with pytest.raises(TimedOut), blocking.timeout(0.01), jobs.take():
        raise AssertionError("the queue is empty")


def test_threads_can_limit_attempts_and_manage_failed_jobs(node: blocking.Node[Counter]) -> None:
    jobs = node.queue("limited", str)
    jobs.put("a", delay=0.01)
    for attempt in (1, 2, 1, 2):
        with pytest.raises(KeyError), jobs.take(max_attempts=2, pause=0) as job:
            raise KeyError
        assert job.attempt == attempt
        if attempt == 2:
            assert [(each.item, each.error) for each in jobs.failed()] == [("a", "KeyError")]
            assert jobs.retry(job.id)
    assert not jobs.delete(job.id)


def test_job_of_a_thread_is_given_back_when_the_node_closes(tmp_path: Path) -> None:
    with blocking.Node(tmp_path, bus_port=0) as node:
        node.queue("jobs", str).put("a")
        taking = node.queue("jobs", str).take(ttl=1000)
        job = taking.__enter__()
    with pytest.raises(NodeClosed):
        job.check()
    assert not taking.__exit__(KeyError, KeyError(), None), "the thread's own error is raised"
    with blocking.Node(tmp_path, bus_port=0) as node:
        held = node._inner._machine.access().tables.table("held:jobs")
        assert all(item.ttl <= 2 for item in held.values())


def test_blocking_cluster_for_tests_can_have_typed_state(tmp_path: Path) -> None:
    with BlockingCluster(1, state=Counter, directory=tmp_path) as cluster:
        assert cluster.nodes[0].state.add(5) == 5
