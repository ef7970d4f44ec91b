"""`raftfast dump`, `get`, `set` and `delete`, and the variables of a service as defaults of all commands."""

from __future__ import annotations

import json
import logging
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from pydantic import SecretStr

import raftfast
from raftfast import blocking
from raftfast.cli import govern, run
from raftfast.cli.node_process import HOST, NodeProcess, unused_ports
from raftfast.cli.stored import Stored
from raftfast.core.member import Origin
from raftfast.errors import NotLinearizable
from raftfast.node.admin_requests import AdminRequests
from raftfast.records import Address
from raftfast.runtime import storage

NASTY = "\x1b]0;title\x07\x9b2J\u202e\n\x7f\udcff\U000e0001é"


@dataclass
class User:
    name: str
    age: int = 0
    answers: dict[str, int] = field(default_factory=dict)


class Stock(blocking.State):
    count: int = 0
    shelf: str = "A"

    @raftfast.command
    def add(self, n: int) -> None:
        self.count += n


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., blocking.Node[Any]]:
    """Sets the variables of a service, whose first peer is down. Gives a function that makes its node."""
    down, address = (f"{HOST}:{port}" for port in unused_ports(2))
    secret = tmp_path / "secret"
    secret.write_text("a secret of all members")
    secret.chmod(0o600)
    monkeypatch.setenv("RAFTFAST_SECRET_FILE", str(secret))
    monkeypatch.setenv("RAFTFAST_PEERS", f"{down},{address}")
    monkeypatch.chdir(tmp_path)
    return lambda **more: blocking.Node("data", peers=[address], listen=address, secret_file=secret, **more)


@pytest.fixture
def node(make: Callable[..., blocking.Node[Any]]) -> Iterator[blocking.Node[Stock]]:
    with make(state=Stock()) as node:
        yield node


@pytest.fixture
def cli(capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    """Gives a function that runs a command, and returns its output, or its one line of error."""

    def call(*arguments: str, code: int = 0) -> str:
        capsys.readouterr()
        found = run(arguments)
        out, err = capsys.readouterr()
        assert found == code, err
        assert err.count("\n") == bool(code)
        assert all(line.isprintable() for line in (out + err).split("\n"))
        return err if code else out

    return call


def test_cluster_backup_and_folder_give_the_same_dump(node, cli):
    node.state.add(5)
    node.dict("users", User).set("ann", User("Ann", 7, {"why?": 1}))
    node.set("tags", str).add("new")
    node.counter("runs").add(3)
    jobs = node.queue("mail", str)
    for name in ("bad", "busy", "next"):
        jobs.put(name)
    jobs.put("tomorrow", delay=86400)
    with pytest.raises(ZeroDivisionError), jobs.take(max_attempts=1):
        _ = 1 / 0
    with node.lock("report", ttl=60), jobs.take(ttl=60):
        live = json.loads(cli("dump"))
        cli("backup", "--out", "monday")
        folder = json.loads(cli("dump", "data"))
    backup = json.loads(cli("dump", "monday"))
    assert live["state"] == {"count": 5, "shelf": "A"}
    assert live["dicts"] == {"users": {"ann": {"name": "Ann", "age": 7, "answers": {"why?": 1}}}}
    assert (live["sets"], live["counters"]) == ({"tags": ["new"]}, {"runs": 3})
    assert live["locks"]["report"].items() >= {("ttl", 60), ("waiting", 0)}
    mail = live["queues"]["mail"]
    items = {state: [job["item"] for job in found] for state, found in mail.items()}
    assert items == {"waiting": ["next"], "delayed": ["tomorrow"], "taken": ["busy"], "failed": ["bad"]}
    assert "ZeroDivisionError" in mail["failed"][0]["error"]
    for part in ("dicts", "sets", "counters", "locks", "queues"):
        assert live[part] == backup[part] == folder[part]
    assert backup["state"] == live["state"]
    assert cli("get", "monday", "users", "ann") == cli("get", "data", "users", "ann") == cli("get", "users", "ann")


def test_dump_of_a_crashed_folder_applies_its_log_and_lists_the_commands_of_the_state(make, cli):
    with make(state=Stock()) as node:
        node.state.add(1)
        node.counter("runs").add(1)
    with make(state=Stock()) as node:
        node.state.add(2)
        node.counter("runs").add(10)
        shutil.copytree("data", "crashed")
    before = {file.name: file.read_bytes() for file in Path("crashed").iterdir()}
    found = json.loads(cli("dump", "crashed"))
    assert (found["state"]["count"], found["later_commands"], found["counters"]) == (1, ["add [2]"], {"runs": 11})
    assert before == {file.name: file.read_bytes() for file in Path("crashed").iterdir()}
    found = json.loads(cli("dump", "data"))
    assert (found["state"]["count"], found.get("later_commands")) == (3, None)


class Vault(raftfast.State):
    token: SecretStr = SecretStr("hunter0")

    @raftfast.command
    def put(self, token: SecretStr) -> None:
        self.token = token


def test_dump_masks_secrets_unless_it_is_asked_for_them(make, cli):
    with make(state=Vault()) as node:
        node.state.put(SecretStr("hunter1"))
        node.dict("tokens", list[SecretStr]).set("a", [SecretStr("hunter2")])
        node.set("tokens", SecretStr).add(SecretStr("hunter3"))
        node.queue("tokens", SecretStr).put(SecretStr("hunter4"))
        masked, shown = cli("dump", "data"), cli("dump", "data", "--show-secrets")
    assert "hunter" not in masked
    assert json.loads(masked)["dicts"] == {"tokens": {"a": ["**********"]}}
    assert all(f"hunter{number}" in shown for number in range(5))


def test_refusal_of_set_shows_no_stored_secret(node, cli):
    secret = str(UUID(int=0xFEED))
    node.dict("tokens", SecretStr).set("ann", SecretStr(secret))
    for key in ("ann", "bob"):
        refusal = cli("set", "tokens", key, '{"$secret": "hunter"}', code=1)
        assert "is no UUID" in refusal
        assert secret not in refusal
        assert "hunter" not in refusal


def test_command_that_the_log_has_twice_is_applied_once(node):
    node.counter("runs").add(1)
    conf = storage.inspect(Path("data", storage.CONF_NAME))
    index, term, line = conf.entries[-1]
    assert b"counter:runs" in line
    origin = Origin.of_file(conf, Address("", 0, 0, "", {}))
    object.__setattr__(origin, "entries", (*origin.entries, (index + 1, term, line)))
    stored = Stored(0, None)
    stored.apply_log(origin)
    assert stored.tables.table("counter:runs")[""].text == "1"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("stored", "wrong", "right"),
    [
        (date(2026, 12, 24), "24.12.2026", "2027-01-01"),
        (datetime(2026, 12, 24, 18, tzinfo=UTC), "2027-01-01 9am", "2027-01-01T09:00:00+00:00"),
        (time(18), "6 pm", "09:30:00"),
        (UUID(int=1), "7", str(UUID(int=7))),
    ],
    ids=lambda each: type(each).__name__,
)
def test_set_refuses_a_text_that_the_service_could_not_read(node, cli, stored, wrong, right):
    values = node.dict("values", list[type(stored)])
    values.set("a", [stored])
    assert "VALUE[0] is no " in cli("set", "values", "a", json.dumps([wrong]), code=1)
    cli("set", "values", "a", json.dumps([right]))
    assert str(values["a"][0]).replace(" ", "T") == right


@pytest.mark.medium
def test_service_reads_what_was_set_and_deleted(node, cli):
    users = node.dict("users", User)
    users.set("ann", User("Ann", 0, {"why?": 1}))
    cli("set", "users", "bob", cli("get", "users", "ann"))
    assert users["bob"] == users["ann"]
    rev = json.loads(cli("get", "users", "ann", "--rev"))["rev"]
    changed = '{"name": "Ann", "age": 8, "answers": {}}'
    assert (
        cli("set", node.members[0], "users", "ann", changed, "--if-rev", str(rev)) == f"revision {users.rev('ann')}\n"
    )
    assert users["ann"] == User("Ann", 8)
    assert "has the revision" in cli("delete", "users", "ann", "--if-rev", str(rev), code=1)
    cli("delete", "users", "ann")
    assert list(users) == ["bob"]
    for command in ("get", "delete"):
        assert "has no key 'ann'" in cli(command, "users", "ann", code=1)

    assert "--force" in cli("set", "limits", "low", "-5", code=1)
    cli("set", "limits", "low", "-5", "--force", "--ttl", "1h")
    assert node.dict("limits", int)["low"] == -5
    assert json.loads(cli("get", "limits", "low", "--rev"))["ttl"] == 3600
    node.dict("rates", float).set("tax", 0.5)
    cli("set", "rates", "tax", "1")
    assert node.dict("rates", float)["tax"] == 1.0


def test_value_that_the_service_could_not_read_is_refused(node, cli):
    users = node.dict("users", User)
    users.set("ann", User("Ann"))
    assert "VALUE is not JSON" in cli("set", "users", "bob", "Bob", code=2)
    assert "VALUE is a string, but the stored one is an object" in cli("set", "users", "bob", '"Bob"', code=1)
    assert "has the fields" in cli("set", "users", "bob", '{"nmae": "Bob", "age": 1, "answers": {}}', code=1)
    assert "VALUE.age is a number" in cli("set", "users", "ann", '{"name": "", "age": 1.5, "answers": {}}', code=1)
    assert "too many arguments" in cli("set", "users", "bob", "1", "--tll", "5", code=2)
    assert users.items() == [("ann", User("Ann"))]


def test_write_without_an_answer_says_that_it_may_take_effect(node, cli, monkeypatch):
    async def hang_up(requests, *details):
        for link in list(requests._engine.links.values()):
            link.close("as if the member had crashed")

    node.dict("limits", int).set("low", 1)
    monkeypatch.setattr(AdminRequests, "_write", hang_up)
    assert "may or may not take effect" in cli("set", "limits", "low", "2", code=1)


def test_text_from_users_stays_text(node, cli):
    node.dict(NASTY, str).set(NASTY, NASTY)
    node.state.add(1)
    for source in ((), ("data",)):
        assert json.loads(cli("dump", *source))["dicts"] == {NASTY: {NASTY: NASTY}}
    cli("set", NASTY, "copy", cli("get", NASTY, NASTY))
    assert node.dict(NASTY, str)["copy"] == NASTY
    assert "é" in cli("get", NASTY, "copy")
    cli("get", NASTY, NASTY * 2, code=1)


def test_commands_use_the_variables_of_the_service(node, cli, monkeypatch):
    name = node.members[0]
    assert cli("status").startswith(f"{name} leads 1 member")
    assert cli("transfer", "--to", name) == f"{name} leads already\n"
    cli("backup", name, "--out", "by-address")
    assert "still answers" in cli("forget", name, code=1)
    assert "no member is called gone:1" in cli("forget", "gone:1", code=1)
    assert "client port of `raftfast serve --kv`" in cli("bench", name, code=1)
    monkeypatch.setenv("RAFTFAST_PEERS", f"{HOST}:{unused_ports(1)[0]}")
    assert "no member in RAFTFAST_PEERS answers" in cli("transfer", code=1)
    monkeypatch.delenv("RAFTFAST_PEERS")
    assert "or set RAFTFAST_PEERS" in cli("dump", code=2)
    assert "No such file" in cli("dump", "mondey", code=1)


def test_govern_uses_the_variables_unless_it_has_flags(make, tmp_path):
    given = govern.command.make_context("govern", ["--dir", "data"]).params
    assert (len(given["peers"]), given["secret_file"]) == (2, tmp_path / "secret")
    assert govern.command.make_context("govern", ["--dir", "data", "--peers", "a:1"]).params["peers"] == ("a:1",)


def test_inspect_of_a_service_names_members_and_no_slots(make, cli):
    with make() as node:
        name = node.members[0]
    text = cli("inspect", "data")
    assert f" {name} voter, this node\n" in text
    assert "slot" not in text
    assert "master" not in text


@pytest.mark.processes
def test_store_is_no_typed_state_and_its_client_port_still_gives_backups(make, cli, tmp_path, monkeypatch):
    monkeypatch.delenv("RAFTFAST_PEERS")
    with NodeProcess(tmp_path / "store") as store:
        store.start()
        store.wait_ready(within=60)
        assert "has no shared dicts" in cli("delete", f"{HOST}:{store.bus_port}", "users", "ann", code=1)
        assert "not typed state" in cli("dump", f"{HOST}:{store.bus_port}", code=1)
        cli("backup", f"{HOST}:{store.port}", "--out", "by-client-port")


@pytest.mark.medium
def test_failed_jobs_are_shown_retried_and_deleted(node: blocking.Node[Stock], cli: Callable[..., str]) -> None:
    jobs = node.queue("mail", str)
    ids = [jobs.put(item, key=item) for item in "abcd"]
    for _ in ids:
        with pytest.raises(KeyError), jobs.take(max_attempts=1):
            raise KeyError
    again = jobs.put("b again", key="b")
    shown = json.loads(cli("dump"))["queues"]["mail"]
    assert shown["failed"][0] == {"id": ids[0], "item": "a", "key": "a", "attempts": 1, "error": "KeyError"}
    assert shown["waiting"] == [{"id": again, "item": "b again", "key": "b"}]

    assert cli("jobs", "delete", "mail", str(ids[0])) == "deleted 1\n"
    assert f"has no failed job {ids[0]}" in cli("jobs", "retry", "mail", str(ids[0]), code=1)
    assert f"has no failed job {again}" in cli("jobs", "delete", "mail", str(again), code=1)
    assert "name the id of a job, or all" in cli("jobs", "retry", "mail", "some", code=2)
    assert cli("jobs", "retry", "mail", str(ids[3])) == "retried 1\n"
    refusal = cli("jobs", "retry", "mail", "all", code=1)
    assert f"job {again} has the same key and waits or runs (retried 1, left 1)" in refusal
    assert cli("jobs", "delete", "mail", "all") == "deleted 1\n"
    assert (list(jobs), jobs.failed()) == (["b again", "d", "c"], [])


@pytest.mark.medium
def test_all_failed_jobs_are_retried_in_batches_and_in_order(node, cli, monkeypatch) -> None:
    jobs = node.queue("mail", int)
    for item in range(10):
        jobs.put(item)
        with pytest.raises(KeyError), jobs.take(max_attempts=1):
            raise KeyError
    asked = []
    dispatch = AdminRequests._dispatch

    async def noting(self, link, question):
        asked.append(question["ask"])
        return await dispatch(self, link, question)

    monkeypatch.setattr(AdminRequests, "_dispatch", noting)
    monkeypatch.setattr("raftfast.cli.jobs._BATCH_JOBS", 4)
    assert cli("jobs", "retry", "mail", "all") == "retried 10\n"
    assert (list(jobs), asked.count("retry")) == (list(range(10)), 3)


def test_backup_says_that_a_dash_is_not_standard_output(node, capsys) -> None:
    assert run(["backup", "--out", "-"]) == 0
    assert "not to standard output" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["inspect", "dump"])
def test_empty_file_is_no_backup(cli, tmp_path, name) -> None:
    (tmp_path / "monday.backup").touch()
    assert "the file is empty" in cli(name, str(tmp_path / "monday.backup"), code=1)


def test_member_that_ends_during_a_backup_is_not_called_old(node, cli, monkeypatch) -> None:
    async def end(self, link, offset):
        self._engine.links[link].close("the process ends")
        return b""

    monkeypatch.setattr(AdminRequests, "_read", end)
    assert "the connection has ended" in cli("backup", "--out", "monday", code=1)


def test_backup_without_a_majority_names_the_dump_of_a_folder(node, cli, monkeypatch) -> None:
    async def fail(self):
        raise NotLinearizable("no leader confirmed the read in time")

    monkeypatch.setattr("raftfast.Node.barrier", fail)
    assert "raftfast dump DIRECTORY" in cli("backup", "--out", "monday", code=1)


class Unstorable(raftfast.StateMachine):
    error: Exception | None = None

    def apply(self, index, command):
        return None

    def snapshot(self):
        if self.error is not None:
            raise self.error
        return [b"{}"]

    def restore(self, pieces):
        list(pieces)


@pytest.mark.medium
def test_failed_backup_names_the_error_of_the_snapshot(make, cli, monkeypatch, tmp_path) -> None:
    records = []  # not `caplog`, because xdist can't send a captured log that has a lone surrogate
    monkeypatch.setattr(logging.getLogger("raftfast.node"), "handle", records.append)
    machine = Unstorable()
    errors = [TypeError("a set"), KeyError("tag"), FileNotFoundError("schema"), RuntimeError(NASTY + "x" * 100_000)]
    with make(state_machine=machine):
        for machine.error in errors:
            text = cli("backup", "--out", "monday", code=1)
            assert f"{type(machine.error).__name__}: " in text
            assert "upgrade this node" not in text
            assert len(text) < 20_000
            assert machine.error in [each.exc_info[1] for each in records if each.exc_info]
            assert not (tmp_path / "monday").exists()
        machine.error = None
        cli("backup", "--out", "monday")


@pytest.mark.medium
@pytest.mark.parametrize("error", [ValueError("no luck"), OSError("no luck"), raftfast.Rejected("no luck \udcff")])
def test_each_failed_request_names_its_error(node, cli, monkeypatch, error) -> None:
    async def fail(*args, **kwargs):
        raise error

    for method in ("_get", "_failed_jobs", "_end_failures", "_read"):
        monkeypatch.setattr(AdminRequests, method, fail)
    monkeypatch.setattr("raftfast.typed.shared.TypedMachine.confirm_program", fail)
    for words in ("get users ann", "jobs retry mail all", "agree", "backup --out monday"):
        assert "no luck" in cli(*words.split(), code=1)


def test_unknown_question_is_answered_with_the_advice_to_update(node, cli, monkeypatch) -> None:
    dispatch = AdminRequests._dispatch

    async def renamed(self, link, question):
        return await dispatch(self, link, {"ask": "later"} if question["ask"] == "agree" else question)

    monkeypatch.setattr(AdminRequests, "_dispatch", renamed)
    assert "does not know this question: upgrade this node" in cli("agree", code=1)


def test_misspelt_queue_is_answered_with_the_queues_that_have_failed_jobs(node, cli, capsys) -> None:
    for name in ("mail", "new\nline", "mended"):
        jobs = node.queue(name, str)
        id = jobs.put("a")
        with pytest.raises(KeyError), jobs.take(max_attempts=1):
            raise KeyError
    jobs.retry(id)
    others = "; these queues have some: 'mail', 'new\\nline'\n"
    assert cli("jobs", "retry", "mails", "7", code=1).endswith(others)
    assert run(["jobs", "retry", "mails", "all"]) == 0
    assert capsys.readouterr() == ("retried 0\n", f"the queue 'mails' has no failed jobs{others}")
