"""The port of `raftfast govern` beside that of a real Sentinel, and what users of Sentinel rely on."""

from __future__ import annotations

import re
import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import redis
from real_group import HOST, PATIENCE, Process, RealGroup, documented_user, server_binary, until

from raftfast.cli.node_process import unused_ports

pytestmark = pytest.mark.processes

OF_ONE_PROCESS = {"config-epoch", "num-other-sentinels", "quorum", "slave-repl-offset"}
"""Fields whose values differ between two Sentinels too, or depend on their number."""


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealGroup]:
    """A group whose processes use the ACL user of the documentation, and a password on their port."""
    folder = tmp_path_factory.mktemp("three")
    options = documented_user("raftfast")
    flags = ["--server-user", "raftfast", "--down-after", "1s", "--node-timeout", "1500"]
    with RealGroup(folder, options=options, flags=flags, password="secret") as made:
        yield made


@pytest.fixture
def group(three: RealGroup) -> RealGroup:
    three.wait_settled()
    return three


@pytest.fixture
def sentinel(group: RealGroup, tmp_path: Path) -> Iterator[int]:
    """The port of a real Sentinel that watches the group. Its quorum is too high for a failover."""
    (port,) = unused_ports(1)
    lines = [f"port {port}", f"bind {HOST}", f"dir {tmp_path}"]
    lines += [f"sentinel monitor mymaster {HOST} {group.link_ports[group.primary()]} 9"]
    lines += ["sentinel auth-pass mymaster secret", "sentinel down-after-milliseconds mymaster 1000"]
    (tmp_path / "conf").write_text("\n".join(lines) + "\n")
    process = Process([server_binary(), str(tmp_path / "conf"), "--sentinel"], tmp_path / "log")
    try:
        until(lambda: str(ask(port, "SENTINEL REPLICAS mymaster")).count("'ok'") == 2, "it has asked the replicas")
        yield port
    finally:
        process.kill()


def ask(port: int, line: str) -> Any:
    """Returns the reply as it is sent, in RESP2."""
    connection = redis.Connection(host=HOST, port=port, socket_timeout=5, decode_responses=True, protocol=2)
    try:
        connection.send_command(*line.split())
        return connection.read_response()
    finally:
        connection.disconnect()


def fields(reply: list[Any]) -> dict[str, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def info(port: int, section: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in ask(port, f"INFO {section}").splitlines() if ":" in line)


def subscriber(port: int, **access: Any) -> redis.client.PubSub:
    listener = redis.Redis(HOST, port, decode_responses=True, retry=None, **access).pubsub()
    listener.psubscribe("*")
    assert listener.get_message(timeout=PATIENCE)["type"] == "psubscribe"
    return listener


def eventually(check: Callable[..., None], *arguments: object) -> None:
    """Repeats a check until it passes. On a busy machine, either port may show a server as silent for a moment."""
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with suppress(AssertionError):
            return check(*arguments)
        time.sleep(0.05)
    return check(*arguments)


def assert_same_servers(line: str, *ports: int) -> None:
    replies = [ask(port, line) for port in ports]
    lists = [sorted(reply) if isinstance(reply[0], list) else [reply] for reply in replies]
    for own, real in zip(map(fields, lists[0]), map(fields, lists[1]), strict=True):
        assert own.keys() <= real.keys(), line
        assert own.keys() >= real.keys() & {"ip", "port", "flags", "master-host", "master-port", "slave-priority"}
        compared = own.keys() - OF_ONE_PROCESS
        assert {name: own[name] for name in compared} == {name: real[name] for name in compared}, line


def test_port_answers_as_a_sentinel_does(group: RealGroup, sentinel: int) -> None:
    ours = group.member_ports[0]
    spellings = ["MASTER", "PRIMARY"] if "PRIMARY <" in str(ask(sentinel, "SENTINEL HELP")) else ["MASTER"]
    same = ["ROLE", "PING", "SENTINEL GET-MASTER-ADDR-BY-NAME other"]
    for line in same + [f"SENTINEL GET-{each}-ADDR-BY-NAME mymaster" for each in spellings]:
        assert ask(ours, line) == ask(sentinel, line), line

    for line in [f"SENTINEL {each} mymaster" for each in ("REPLICAS", "SLAVES", *spellings)] + ["SENTINEL MASTERS"]:
        eventually(assert_same_servers, line, ours, sentinel)
    until(lambda: ask(ours, "SENTINEL PRIMARIES") == ask(ours, "SENTINEL MASTERS"), "both come from one epoch")

    own, real = (fields(ask(port, "HELLO")) for port in (ours, sentinel))
    assert (own.keys(), own["mode"]) == (real.keys(), real["mode"])
    own, real = (info(port, "") for port in (ours, sentinel))
    assert own["redis_mode"] == own["server_mode"] == real.get("server_mode", real.get("redis_mode"))
    assert "role" not in own.keys() | real.keys()
    own, real = (info(port, "sentinel") for port in (ours, sentinel))
    line = own.pop("master0")
    until(lambda: info(sentinel, "sentinel")["master0"].replace("sentinels=1", "sentinels=3") == line, line)
    assert own.items() <= real.items()
    assert len(ask(ours, "SENTINEL MYID")) == len(ask(sentinel, "SENTINEL MYID"))
    assert re.match(r"OK \d usable Sentinels", ask(ours, "SENTINEL CKQUORUM mymaster"))
    for port in (ours, sentinel):
        with pytest.raises(redis.ResponseError, match="No such master with that name"):
            ask(port, "SENTINEL CKQUORUM other")


def test_subscribers_get_the_events_of_a_sentinel_and_nothing_else(group: RealGroup, sentinel: int) -> None:
    ours, real = subscriber(group.member_ports[0]), subscriber(sentinel)
    number = (group.primary() + 1) % 3

    def next_event(listener: redis.client.PubSub, channel: str) -> str:
        """Skips the events about other servers, which a busy machine can cause."""
        while True:
            message = listener.get_message(timeout=PATIENCE)
            assert listener is real or message["channel"] in ("+sdown", "-sdown")
            if message["channel"] == channel and f"{HOST}:{group.link_ports[number]} " in message["data"]:
                return message["data"]

    group.servers[number].kill()
    assert next_event(ours, "+sdown") == next_event(real, "+sdown")
    group.servers[number].start()
    assert next_event(ours, "-sdown") == next_event(real, "-sdown")


def test_switch_disconnects_the_clients_of_both_servers_and_names_the_replicas_again(group: RealGroup) -> None:
    old = group.primary()
    new, never = (old + 1) % 3, (old + 2) % 3
    group.client(never).config_set("replica-priority", 0)
    until(lambda: "'slave-priority', '0'" in str(ask(group.member_ports[0], "SENTINEL REPLICAS mymaster")), "known")
    events = subscriber(group.member_ports[0])
    listeners = [subscriber(group.ports[each], password="secret") for each in (old, new)]
    admin = redis.Redis(HOST, group.member_ports[0], username="admin", password="secret")
    until(lambda: admin.execute_command("SENTINEL", "FAILOVER", "mymaster"), "the switch begins")
    while events.get_message(timeout=PATIENCE)["channel"] != "+switch-master":
        pass
    assert group.info(new)["role"] == "master", "it is named only once it is promoted"
    assert [events.get_message(timeout=PATIENCE)["channel"] for _ in range(2)] == ["+slave"] * 2
    for listener in listeners:
        with pytest.raises(redis.ConnectionError):
            listener.connection.can_read(PATIENCE)
    group.client(never).config_set("replica-priority", 100)


def test_primary_that_cannot_save_is_replaced(group: RealGroup) -> None:
    old = group.primary()
    server = group.client(old)
    server.set("kept", 1)
    server.config_set("save", "3600 1")
    shutil.rmtree(group.folder / f"server{old}")
    server.bgsave()
    until(lambda: group.primary() != old, "the switch")
    assert group.client(group.primary()).get("kept") == b"1"
    group.servers[old].kill()
    (group.folder / f"server{old}").mkdir()
    group.servers[old].start()


def test_process_waits_for_a_bus_port_that_an_outgoing_connection_has(tmp_path: Path) -> None:
    (port,) = unused_ports(1)
    command = [sys.executable, "-m", "raftfast", "govern", "--dir", str(tmp_path / "data"), "--port", str(port)]
    with socket.socket() as outgoing:
        outgoing.bind((HOST, 0))
        bus_port = outgoing.getsockname()[1]
        command += ["--bus-port", str(bus_port), "--peers", f"{HOST}:{bus_port}"]
        process = Process(command, tmp_path / "log")
        try:
            until(lambda: f"port {bus_port}: waiting for it" in process.log.read_text(), "the process waits")
            outgoing.close()
            until(lambda: "ready: answering" in process.log.read_text(), "the process starts")
        finally:
            process.kill()
