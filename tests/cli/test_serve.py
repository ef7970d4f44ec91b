"""`raftfast serve` before the node starts: each wrong flag or setting gives one line, and no file is created."""

from __future__ import annotations

import asyncio
import codecs
import gc
import logging
import os
import re
import signal
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftfast import ConfigError, Node
from raftfast.cli import client_port, run, serve
from raftfast.cli.foreground import stop_on_signals
from raftfast.cli.node_process import unused_ports
from raftfast.cli.serve import load_config
from raftfast.config import Config
from raftfast.node.settings.arguments import NodeOptions
from raftfast.valkey import server


@pytest.fixture(autouse=True)
def _logging_as_it_was():
    """Restores the root logger, because the command points it at a standard error that ends with the test."""
    handlers, level = list(logging.root.handlers), logging.root.level
    yield
    logging.root.handlers[:] = handlers
    logging.root.setLevel(level)


@pytest.mark.parametrize(
    ("flags", "line"),
    [
        ([], "Missing option '--dir'."),
        (["--dir", "d", "--port", "0"], "Invalid value for '--port'"),
        (
            ["--dir", "d", "--port", "60000"],
            "--port 60000 needs --bus-port, because the default peer port 70000 is too high",
        ),
        (
            ["--dir", "d", "--port", "7000", "--bus-port", "7000"],
            "--port and --bus-port must differ, but both are 7000",
        ),
        (
            ["--dir", "d", "--peers", "a:7000,b:7000"],
            "--peers needs peer ports, but 7000 is the client port; the peer port is 17000",
        ),
        (["--dir", "d", "--node-timeout", "99"], "Invalid value for '--node-timeout'"),
        (["--dir", "d", "--announce-port", "x"], "Invalid value for '--announce-port'"),
        (["--dir", "d", "--log-format", "xml"], "Invalid value for '--log-format'"),
        (["--dir", ""], "Invalid value for '--dir': must not be empty"),
        (["--dir", "d", "--node-timeout", "9" * 400], "Invalid value for '--node-timeout'"),
        (["--dir", "d", "--announce-ip", "1.2.3.4:5"], "--announce-ip must be an IP address or a host name"),
        (["--dir", "d", "--announce-ip", "[::1]"], "--announce-ip must be an IP address or a host name"),
        (["--dir", "d", "--announce-ip", "fe80::1%eth0"], "--announce-ip must be an IP address or a host name"),
        (["--dir", "d", "--announce-ip", "300.1.1.1"], "--announce-ip must be an IP address or a host name"),
        (["--dir", "d", "--tls-cert", "c"], "TLS on the client port needs both --tls-cert and --tls-key"),
        (
            ["--dir", "d", "--acl-file", "a", "--password-file", "p"],
            "--acl-file and --password-file cannot be combined",
        ),
        (["--dir", "d", "--announce-ip", "a b\n"], "--announce-ip must be an IP address or a host name"),
    ],
)
def test_bad_flag_gives_one_line_and_exit_code_2(flags, line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["serve", *flags]) == 2
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert err.startswith(f"raftfast serve: {line}")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("node_timeout = ", "not valid TOML: "),
        ("max_voter = 3\nnodes = 2", "unknown setting max_voter, nodes"),
        ("max_voters = 0", "max_voters must be from 1 to 1024, not 0"),
        ("max_voters = true", "max_voters must be an int, not True"),
        ("node_timeout = 'long'", "node_timeout must be a time such as 1.5s, not 'long'"),
        ("[node_timeout]", "node_timeout must be a number, not {}"),
        ("a = " + "[" * 100_000, "nested too deeply"),
    ],
)
def test_bad_config_file_gives_one_line_and_exit_code_1(text, reason, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "raftfast.toml"
    file.write_text(text)
    gc.collect()  # or leftovers of other tests are finalized at the recursion limit, and print errors
    assert run(["serve", "--dir", "d", "--config", str(file)]) == 1
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert err.startswith(f"{file}: {reason}")
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize(
    ("flag", "text", "reason"),
    [
        ("--acl-file", "user al on ~x*\n", ":1: '~x*': only the patterns ~* and &* are supported"),
        ("--password-file", " \n", ": must contain a password on a single line"),
        ("--password-file", "a\nb\n", ": must contain a password on a single line"),
    ],
)
def test_bad_acl_or_password_file_gives_one_line_and_exit_code_1(flag, text, reason, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "users"
    file.write_text(text)
    assert run(["serve", "--dir", "d", flag, str(file)]) == 1
    assert capsys.readouterr().err.removeprefix("raftfast: ") == f"{file}{reason}\n"
    assert list(tmp_path.iterdir()) == [file]


def test_unreadable_config_file_gives_one_line(tmp_path, capsys):
    assert run(["serve", "--dir", str(tmp_path / "d"), "--config", str(tmp_path / "none")]) == 1
    assert capsys.readouterr().err == f"{tmp_path}/none: No such file or directory\n"
    tmp_path.joinpath("binary").write_bytes(b"\xff")
    with pytest.raises(ConfigError, match="binary is not UTF-8"):
        load_config(tmp_path / "binary", None, kv=True)


def test_node_timeout_flag_overrides_the_config_file(tmp_path):
    file = tmp_path / "raftfast.toml"
    file.write_text("node_timeout = 2\nmax_voters = 5\nrequire_full_coverage = false\n")
    assert load_config(file, None, kv=False) == Config(node_timeout=2, max_voters=5, require_full_coverage=False)
    assert load_config(file, 1500, kv=False).node_timeout == 1.5
    assert load_config(None, None, kv=True) == Config()
    assert load_config(None, None, kv=False) == Config(node_timeout=15), "as the servers that it governs"


FOR_EVERYBODY = (
    "the peer port on 0.0.0.0:17000 would accept anybody: create a secret (raftfast secret FILE) and give it to all "
    "members (--secret-file FILE), or use --insecure"
)


@pytest.mark.parametrize(
    ("flags", "variable", "line"),
    [
        (["--host", "0.0.0.0"], None, FOR_EVERYBODY),
        (["--secret-file", "secret"], "a secret of sixteen letters", "give a secret or a secret file, not both"),
        (["--secret-file", "secret", "--bus-ca", "ca"], None, "use --bus-ca or --secret-file, not both"),
        (["--bus-ca", "ca"], None, "--bus-cert, --bus-key and --bus-ca must be used together"),
        (
            ["--secret-file", "none"],
            None,
            "{folder}/none: No such file or directory: create it with `raftfast secret FILE`, once for all members",
        ),
        ([], "too short", "secret must have 1 or 2 lines of 16 to 1024 bytes: create it with `raftfast secret FILE`"),
    ],
)
def test_serve_refuses_missing_or_conflicting_access_options(flags, variable, line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["secret", "secret"]) == 0
    capsys.readouterr()
    if variable is not None:
        monkeypatch.setenv("RAFTFAST_SECRET", variable)
    assert run(["serve", "--dir", "d", *flags]) == 1
    assert capsys.readouterr() == ("", f"raftfast: {line.replace('{folder}', str(tmp_path))}\n")
    assert "RAFTFAST_SECRET" not in os.environ, "it is taken out once it is read"
    assert os.listdir(tmp_path) == ["secret"]


@pytest.fixture
def shown(monkeypatch):
    """Gives a list of the arguments with which nodes would be started, as text. No node is started."""

    async def started(directory: Path, options: NodeOptions, *more: Any) -> int:
        options_shown.append(f"{directory!r} {SimpleNamespace(**options)!r} {more!r}")
        return 0

    options_shown: list[str] = []
    monkeypatch.setattr(serve, "_serve", started)
    return options_shown


def test_flags_can_be_given_as_environment_variables(shown, monkeypatch, capsys):
    for name, value in {"DIR": "d", "PORT": "7005", "PEERS": "a:1,b:1", "NODE_TIMEOUT": "2.5", "KV": "1"}.items():
        monkeypatch.setenv(f"RAFTFAST_{name}", value)
    assert run(["serve", "--port", "7006"]) == 0
    for told in ("PosixPath('d')", "port=7006", "peers=('a:1', 'b:1')", "node_timeout=2.5", "KeyValueStore"):
        assert told in shown[0]
    monkeypatch.setenv("RAFTFAST_PEER", "a:1")
    assert run(["serve"]) == 1
    assert capsys.readouterr().err == "raftfast: RAFTFAST_PEER is not a setting: did you mean RAFTFAST_PEERS?\n"


def test_settings_of_config_rewrite_apply_unless_file_or_flag_overrides_them(shown, tmp_path):
    kept, config = tmp_path / "settings.toml", tmp_path / "config.toml"
    kept.write_text("node_timeout = 2.5\n")
    config.write_text("node_timeout = 3\n")
    for more in ([], ["--config", str(config)], ["--config", str(config), "--node-timeout", "4000"]):
        assert run(["serve", "--dir", str(tmp_path), *more]) == 0
    assert [re.findall("node_timeout=([0-9.]+)", each) for each in shown] == [["2.5"], ["3"], ["4.0"]]


def test_arguments_of_a_node_do_not_show_its_secret(shown, monkeypatch):
    monkeypatch.setenv("RAFTFAST_SECRET", "a secret of sixteen letters")
    assert run(["serve", "--dir", "d"]) == 0
    assert "bus_port=17000" in shown[0]
    assert "sixteen" not in shown[0]


def test_secret_command_creates_a_private_file_and_replaces_none(tmp_path, capsys):
    one, other = tmp_path / "one", tmp_path / "other"
    assert [run(["secret", str(file)]) for file in (one, other)] == [0, 0]
    text = one.read_text()
    assert len(text) == 44
    assert text != other.read_text()
    assert one.stat().st_mode & 0o777 == 0o600
    assert text.strip() not in capsys.readouterr().out
    assert run(["secret", str(one)]) == 1
    assert capsys.readouterr().err == f"raftfast: {one}: File exists\n"
    assert one.read_text() == text


def test_files_with_a_byte_order_mark_and_crlf_are_accepted(tmp_path):
    """Some Windows editors write such files."""
    file = tmp_path / "file"
    file.write_bytes(codecs.BOM_UTF8 + b"max_voters = 5\r\nnode_timeout = 3.0\r\n")
    config = load_config(file, None, kv=True)
    assert (config.max_voters, config.node_timeout) == (5, 3.0)
    file.write_bytes(codecs.BOM_UTF8 + b"a password\r\n")
    assert client_port.read_password(file) == b"a password"
    file.write_bytes(codecs.BOM_UTF8 + b"user al on >pw ~* +@all\r\n")
    assert set(server.users_of(str(file)).all) == {"default", "al"}


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_first_signal_stops_gracefully_and_second_ends_the_process(number, monkeypatch):
    """A handler has to end it, because process 1 of a container ignores signals that have no handler."""
    usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
    before = signal.signal(number, usual)  # the tests may run with the signal ignored, as under nohup
    ended: list[int] = []
    monkeypatch.setattr("raftfast.cli.foreground.os._exit", ended.append)

    async def waits() -> None:
        stop = stop_on_signals()
        os.kill(os.getpid(), number)
        await stop.wait()
        if number == signal.SIGINT:
            assert signal.getsignal(number) == usual
        else:
            signal.raise_signal(number)
            assert ended == [128 + number]

    try:
        asyncio.run(waits())
    finally:
        signal.signal(number, before)


def test_node_started_with_nohup_ignores_sighup():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)

    async def stays() -> None:
        stop = stop_on_signals()
        os.kill(os.getpid(), signal.SIGHUP)
        os.kill(os.getpid(), signal.SIGTERM)
        await stop.wait()
        assert signal.getsignal(signal.SIGHUP) == signal.SIG_IGN

    try:
        asyncio.run(stays())
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("what", ["client", "bus"])
@pytest.mark.parametrize("made", [False, True], ids=["new", "used"])
def test_serve_on_a_port_in_use_gives_one_line_and_changes_no_file(what, made, tmp_path, capsys):
    """It must neither leave a new folder with a lock file, nor rewrite an existing file."""
    folder = tmp_path / "node"
    if made:
        asyncio.run(_start_and_stop(folder))
    before = _contents(folder)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port, (free,) = taken.getsockname()[1], unused_ports(1)
        ports = (port, free) if what == "client" else (free, port)
        flags = ["--dir", str(folder), "--port", str(ports[0]), "--bus-port", str(ports[1])]
        assert run(["serve", *flags]) == 1
    out, err = capsys.readouterr()
    assert (out, err) == ("", f"raftfast: cannot listen on 127.0.0.1:{port}: Address already in use\n")
    assert _contents(folder) == before


async def _start_and_stop(folder: Path) -> None:
    async with Node(folder, port=1, bus_port=0):
        pass


def _contents(folder: Path) -> dict[str, tuple[int, bytes]]:
    return {file.name: (file.stat().st_ino, file.read_bytes()) for file in folder.iterdir()} if folder.exists() else {}


@pytest.mark.parametrize(
    ("host", "line"),
    [
        ("::g", "cannot listen on [::g]:7000: Name or service not known"),
        ("a..b", "cannot listen on a..b:7000: "),
        ("x" * 70, "cannot listen on " + "x" * 70 + ":7000: "),
        ("192.0.2.1", "cannot listen on 192.0.2.1:7000: Cannot assign requested address"),
    ],
)
def test_serve_on_an_invalid_or_foreign_host_gives_one_line(host, line, tmp_path, capsys):
    assert run(["serve", "--dir", str(tmp_path / "d"), "--host", host, "--announce-ip", "127.0.0.1", "--insecure"]) == 1
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert err.startswith(f"raftfast: {line}")
    assert "attempting" not in err
    assert list(tmp_path.iterdir()) == []


def test_client_port_can_listen_on_a_name_that_only_has_an_ipv6_address(monkeypatch):
    """The look-up must not be limited to IPv4."""
    asked = []

    def resolve(host, port, **options):
        asked.append(host)
        return [(socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", port, 0, 0))]

    monkeypatch.setattr("raftfast.valkey.server.client_listener.socket.getaddrinfo", resolve)
    with server.bind("six.example", 0) as sock:
        assert (sock.family, sock.getsockname()[0]) == (socket.AF_INET6, "::1")
    assert asked == ["six.example"]
