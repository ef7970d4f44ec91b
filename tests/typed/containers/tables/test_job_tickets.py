"""Undoing a fetch by its ticket, on the tables alone: late, twice, after a snapshot, and beside other workers."""

from __future__ import annotations

import json
from typing import Any

import pytest

from raftfast.typed.containers.tables.job_tables import JobTables


class Queue:
    """The queue "q" with the items a, b and c, whose keys are 1, 2 and 3."""

    def __init__(self, level: int = 4) -> None:
        self.index = 0
        self.tables = JobTables()
        self.tables.level = lambda: level
        for item in "abc":
            self.apply("push", "queue:q", item)

    def apply(self, verb: str, *args: object) -> Any:
        self.index += 1
        return json.loads(self.tables.apply(self.index, f"{verb} {json.dumps(args)}".encode()) or "null")

    def texts(self, table: str) -> str:
        return "".join(item.text for item in self.tables.copy_of(f"{table}:q"))

    def get(self, ticket: str, count: int, *received: str) -> str:
        return "".join(job[1] for job in self.apply("hand_out_jobs", "q", ticket, self.tables.fence, count, received))

    def take(self, ticket: str, max_attempts: int) -> int:
        return self.apply("lease_jobs", "q", ticket, self.tables.fence, 1, 10.0, max_attempts, 0.0, 0.0)[0]

    def undo(self, ticket: str, keys: list[str] | None = None) -> None:
        self.apply("undo_fetch", "q", ticket, keys, 0.0)

    def end_lease(self) -> None:
        self.apply("end", [["held:q", "1", self.tables.rev("held:q", "1")]])

    def to_front(self) -> None:
        self.apply("give_back", "queue:q", "1", "a")


def test_items_return_once_and_in_order_also_after_a_snapshot() -> None:
    queue = Queue()
    assert queue.get("first", 3) == "abc"
    queue.tables.restore(queue.tables.snapshot())
    queue.undo("first", ["2", "3"])
    assert queue.get("second", 1) == "b"
    queue.undo("first", ["2", "3"])
    assert queue.texts("queue") == "c"
    queue.undo("second")
    assert queue.get("third", 1, "first") == "b"
    queue.undo("second")
    queue.undo("first")
    assert queue.texts("queue") == "c"


def test_fetch_that_arrives_after_its_undoing_gets_nothing() -> None:
    queue = Queue()
    fence = queue.tables.fence
    queue.undo("late")
    assert queue.apply("hand_out_jobs", "q", "late", fence, 1, []) == []
    assert queue.apply("lease_jobs", "q", "late", fence, 1, 10.0, 0, 0.0, 0.0)[1] == []
    assert queue.get("next", 1) == "a"


def test_receipts_of_killed_processes_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftfast.typed.containers.tables.job_tables._MAX_RECEIPTS", 2)
    queue = Queue()
    for ticket in "xyz":
        queue.get(ticket, 1)
    assert list(queue.tables.table("receipts:q")) == ["y", "z"]


def test_job_that_has_failed_by_an_attempt_that_nobody_began_is_due_again() -> None:
    queue = Queue()
    queue.take("died", 2)
    queue.end_lease()
    queue.to_front()
    queue.take("unheard", 2)
    queue.end_lease()
    queue.undo("stranger")
    assert queue.texts("failed") == "a"
    for _ in range(2):
        queue.undo("unheard")
        assert (queue.texts("queue"), queue.texts("failed"), queue.texts("attempts")[:2]) == ("abc", "", "1 ")
    queue.apply("confirm_job", "q", "1", queue.take("last", 2))
    assert sorted(queue.tables.names()) == ["fence", "queue:q"]


def test_attempt_that_is_taken_back_while_another_worker_has_the_job_is_not_missing() -> None:
    queue = Queue()
    queue.take("unheard", 2)
    queue.end_lease()
    queue.to_front()
    token = queue.take("other", 2)
    queue.undo("unheard")
    queue.apply("fail_job", "q", "1", token, "last", "Error")
    assert (queue.texts("failed"), queue.texts("attempts")) == ("", "1 Error")
    queue.to_front()
    queue.apply("fail_job", "q", "1", queue.take("third", 2), "last", "Error")
    assert (queue.texts("failed"), queue.texts("attempts")) == ("a", "2 Error")


@pytest.mark.parametrize("pause", ["np.float64(0.1)", "nan", "-1"])
def test_job_stays_if_an_older_client_sends_a_pause_that_is_no_duration(pause: str) -> None:
    queue = Queue()
    queue.apply("fail_job", "q", "1", queue.take("old", 0), pause, "Error")
    assert queue.texts("later") == "a"


def test_commands_of_level_3_answer_as_release_0_3_does() -> None:
    queue = Queue(level=3)
    assert queue.apply("push_later", "q", "d", 5.0) is None
    assert queue.apply("take_jobs", "q", 2, 10.0, 1, 0.0, 0.0) == [5, ["1", "2"]]
    assert queue.apply("fail_job", "q", "1", 5, "last", "KeyError") is None
    assert queue.apply("retry_job", "q", "1") is True
    assert queue.apply("retry_job", "q", "1") is False
    assert queue.apply("delete_job", "q", "1") is False
    assert queue.apply("confirm_job", "q", "2", 5) is True
    assert queue.apply("pop_jobs", "q", 5) == [["3", "c"], ["1", "a"]]
    assert queue.tables.names() == ["later:q"]
