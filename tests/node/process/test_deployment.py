"""Nodes that are configured by environment variables, and nodes that live as long as a web server."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from node_cluster import CONFIG, HOST, Journal
from raftfast import Config, ConfigError, Node
from raftfast.cli import serve
from raftfast.cli.serve import load_config


@pytest.fixture
def environment(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Sets environment variables, whose names are given without RAFTFAST_."""

    def set_all(**variables: str) -> None:
        for name, value in variables.items():
            monkeypatch.setenv(f"RAFTFAST_{name}", value)

    return set_all


def test_environment_sets_what_the_arguments_leave_out(environment: Any, tmp_path: Path) -> None:
    environment(DIR=str(tmp_path / "n"), PEERS="a:1, b:1,c:1", LISTEN="127.0.0.1:7001", INSECURE="1", MAX_VOTERS="5")
    environment(SERVICE_HOST="10.0.0.1", PORT_7000_TCP="tcp://10.0.0.1:7000", NO_EXTENSIONS="")  # not for raftfast
    node = Node.from_env()
    assert (node.directory, node.host, node.bus_port) == (str(tmp_path / "n"), "127.0.0.1", 7001)
    assert node.config == Config(node_timeout=1.5, max_voters=5)
    assert node._names.listed == ("a:1", "b:1", "c:1")
    node = Node.from_env(tmp_path / "other", listen="127.0.0.1:7002", config=CONFIG)
    assert (node.directory, node.bus_port, node.config) == (str(tmp_path / "other"), 7002, CONFIG)
    environment(NODE_TIMEOUT="2.5")
    assert load_config(None, None, kv=True) == Config(node_timeout=2.5, max_voters=5), "`raftfast serve` takes the same"
    assert load_config(None, 3000, kv=True).node_timeout == 3


@pytest.mark.parametrize("service", ["", "BUS_", "ANNOUNCE_", "ANNOUNCE_BUS_", "DB_", "HTTP_"])
def test_the_variables_of_a_kubernetes_service_are_ignored(service: str, environment: Any, tmp_path: Path) -> None:
    """Kubernetes sets them in each container of the namespace, here for services such as `raftfast-bus`."""
    link = "tcp://10.0.0.1:80"
    host, port = {f"{service}SERVICE_HOST": "10.0.0.1"}, {f"{service}SERVICE_PORT": "80"}
    details = {"": link, "_PROTO": "tcp", "_PORT": "80", "_ADDR": "10.0.0.1"}
    environment(**host, **port, **{f"{service}PORT": link})
    environment(**{f"{service}PORT_80_TCP{name}": text for name, text in details.items()})
    assert Node.from_env(tmp_path / "n").bus_port == Node(tmp_path / "n").bus_port
    with serve.command.make_context("serve", ["--dir", str(tmp_path / "n")]) as context:
        assert (context.params["port"], context.params["bus_port"], context.params["http_port"]) == (7000, None, None)


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({}, "RAFTFAST_DIR is not set: set it to the node's data directory"),
        ({"PEER": "a:1"}, "RAFTFAST_PEER is not a setting: did you mean RAFTFAST_PEERS?"),
        ({"PEERS": ""}, "RAFTFAST_PEERS must be a comma-separated list, not ''"),
        ({"PORT": "7000x"}, "RAFTFAST_PORT must be a whole number, not '7000x'"),
        ({"INSECURE": "perhaps"}, "RAFTFAST_INSECURE must be 1 or 0, not 'perhaps'"),
        ({"DIR": "d", "MAX_VOTERS": "0"}, "max_voters must be from 1 to 1024, not 0"),
    ],
)
def test_missing_or_wrong_variable_is_named_in_the_error(
    variables: dict[str, str], reason: str, environment: Any
) -> None:
    environment(**variables)
    with pytest.raises(ConfigError) as told:
        Node.from_env()
    assert str(told.value) == reason


async def test_node_is_ready_only_during_its_lifespan(tmp_path: Path) -> None:
    node = Node(tmp_path / "n", host=HOST, bus_port=0, state_machine=Journal())
    async with node.lifespan("the application") as state:
        assert state is None, "a framework would keep it for each request"
        assert node.ready
    assert not node.ready


@pytest.mark.medium
def test_one_node_can_have_several_lifespans(new_loop, tmp_path: Path) -> None:
    """A test suite starts its application again and again, each time on another event loop."""
    file = tmp_path / "secret"
    node = Node(tmp_path / "n", host=HOST, port=1, bus_port=0, secret_file=file)
    visits, sessions = node.counter("visits"), node.dict("sessions", int)

    async def serve(expected: int) -> None:
        async with node.lifespan():
            assert await visits.add() == expected
            assert node._engine is not None
            assert node._engine.auth is not None, "it asks for the secret each time"
            await sessions.set("a", expected)
            changes = sessions.watch()
            await anext(changes)  # a watch reports nothing of a key that came and went before it looked
            await sessions.set("a", expected, ttl=0.01)
            async for change in changes:
                if change.value is None:
                    break

    with asyncio.Runner(loop_factory=new_loop) as runner, pytest.raises(ConfigError, match="No such file"):
        runner.run(serve(1))
    file.write_text("a secret of the cluster")
    file.chmod(0o600)
    for expected in (1, 2, 3):
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(serve(expected))


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Gives the list of SIGTERM signals that the server has received."""
    heard: list[int] = []
    before = signal.signal(signal.SIGTERM, lambda number, _: heard.append(number))
    yield heard
    signal.signal(signal.SIGTERM, before)


def test_sigterm_cancels_a_start_that_waits_for_peers(run, tmp_path: Path, asked: list[int]) -> None:
    async def main() -> None:
        node = Node(tmp_path / "n", peers=["127.0.0.1:1"], host=HOST, bus_port=0, state_machine=Journal())
        starting = asyncio.create_task(node.lifespan().__aenter__())
        while node._engine is None:
            await asyncio.sleep(0)
        signal.raise_signal(signal.SIGTERM)
        await asyncio.wait([starting])
        assert starting.cancelled()

    run(main())
    assert asked == [signal.SIGTERM]


SERVICE = """
import sys
import uvicorn
from raftfast import Node

node = Node(sys.argv[1])

async def app(scope, receive, send):
    await receive()
    async with node.lifespan():
        await send({"type": "lifespan.startup.complete"})
        node._engine.driver.fail(ZeroDivisionError())
        await receive()

import atexit
atexit.register(print, "an exit handler of the service")
print("begins")
uvicorn.run(app, port=0, log_level="critical")
"""


@pytest.mark.medium
def test_web_server_exits_with_1_if_its_node_has_failed(tmp_path: Path) -> None:
    """systemd's `Restart=on-failure` does not restart a service that ends by SIGTERM or with 0."""
    ended = subprocess.run([sys.executable, "-c", SERVICE, tmp_path / "n"], capture_output=True, text=True, timeout=60)
    assert (ended.returncode, ended.stdout) == (1, "begins\nan exit handler of the service\n"), ended.stderr


def test_lifespan_in_a_test_only_raises_the_error_of_its_node(run, tmp_path: Path, asked: list[int]) -> None:
    async def main() -> None:
        node = Node(tmp_path / "n", host=HOST, bus_port=0, state_machine=Journal())
        async with node.lifespan():
            assert node._engine is not None
            node._engine.driver.fail(ZeroDivisionError())
            await asyncio.get_running_loop().create_future()

    with pytest.raises(ZeroDivisionError):
        run(main())
    assert asked == []
