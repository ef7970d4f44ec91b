"""A setting is understood, refused or named in a warning, in each form in which people type it."""

from __future__ import annotations

import os
from dataclasses import fields
from pathlib import Path
from typing import Any

import click
import pytest

from raftfast import Config, ConfigError, Node
from raftfast.cli import logs, run, serve
from raftfast.node.settings.environment import with_environment

PEERS = ["a:1", "b:1", "[::1]:1"]


@pytest.fixture(autouse=True)
def _no_settings_from_outside(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("RAFTFAST_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Any:
    """Runs `raftfast serve` with some flags, and gives the arguments of its node. No node is started."""
    found: dict[str, Any] = {}

    async def started(directory: Path, options: dict[str, Any], clients: Any, http_port: int | None) -> int:
        found.update(options, clients=clients)
        return 0

    def with_flags(*flags: str) -> dict[str, Any]:
        assert run(["serve", "--dir", str(tmp_path / "n"), *flags]) == 0
        return found

    monkeypatch.setattr(serve, "_serve", started)
    monkeypatch.setattr(logs, "configure", lambda kind, level: found.update(log=(kind, level)))
    return with_flags


SPELLINGS = [
    *[("node_timeout", text, 2.5) for text in ("2.5", "2.5s", "2500ms", " 2.5 S\r", '"2.5"', "2.5 # seconds")],
    *[("replace_after", text, 120) for text in ("120", "2m", "2 min")],
    *[("max_frame", text, 32 << 20) for text in ("33554432", "32MiB", "32 mb", "32Mi", "0.03125GiB")],
    ("max_log_bytes", "32M", 32_000_000),
    *[("max_pending", text, 10_000) for text in ("10000", "10_000", "1e4")],
    *[("require_full_coverage", text, False) for text in ("0", "False", "no", "OFF")],
    *[("require_full_coverage", text, True) for text in ("1", "true", "Yes", "on")],
]


@pytest.mark.parametrize(("name", "text", "value"), SPELLINGS)
def test_variable_and_file_accept_the_same_spellings(name, text, value, monkeypatch, tmp_path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text(f"# tuning\n{name.replace('_', '-')} = '{text.strip()}'\n")
    assert serve.load_config(file, None, kv=True) == Config(**{name: value})
    monkeypatch.setenv(f"RAFTFAST_{name.upper()}", text)
    assert Node.from_env(tmp_path).config == serve.load_config(None, None, kv=True) == Config(**{name: value})


@pytest.mark.parametrize("name", [field.name for field in fields(Config)])
@pytest.mark.parametrize("text", ["", "1,5", "5 parsecs", "# 5"])
def test_each_setting_refuses_what_it_does_not_understand(name, text, monkeypatch, tmp_path) -> None:
    monkeypatch.setenv(f"RAFTFAST_{name.upper()}", text)
    with pytest.raises(ConfigError, match=f"^RAFTFAST_{name.upper()} must be "):
        Node.from_env(tmp_path)


@pytest.mark.parametrize("line", ["max_voters = '5s'", "node_timeout = '5mb'", "max_log_bytes = '1.5'"])
def test_unit_of_another_kind_is_refused(line, tmp_path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text(line)
    with pytest.raises(click.ClickException, match=f"settings.toml: {line.split()[0]} must be "):
        serve.load_config(file, None, kv=True)


def test_setting_in_two_spellings_is_refused(monkeypatch, tmp_path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text("max_voters = 3\nmax-voters = 5\n")
    with pytest.raises(click.ClickException, match="max_voters is set twice"):
        serve.load_config(file, None, kv=True)
    monkeypatch.setenv("raftfast_max_voters", "3")
    assert Node.from_env(tmp_path).config.max_voters == 3
    monkeypatch.setenv("RAFTFAST_MAX_VOTERS", "5")
    with pytest.raises(ConfigError, match="RAFTFAST_MAX_VOTERS is set twice"):
        Node.from_env(tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        "a:1,b:1,[::1]:1,",
        "a:1 b:1 [::1]:1",
        "a:1; b:1; [::1]:1",
        "a:1  # first\r\n# c:1\r\nb:1\r\n[::1]:1\r\n",
        '"a:1,b:1,[::1]:1"',
        '["a:1", "b:1", "[::1]:1"]',
    ],
)
def test_peers_may_have_any_usual_separator(text, served, monkeypatch) -> None:
    assert list(served("--peers", text)["peers"]) == PEERS
    monkeypatch.setenv("RAFTFAST_PEERS", text)
    assert list(served()["peers"]) == with_environment("n", {})["peers"] == PEERS


def test_repeated_flag_adds_peers_and_flag_overrides_variable(served, monkeypatch) -> None:
    monkeypatch.setenv("RAFTFAST_PEERS", "c:1")
    assert list(served("--peers", "a:1", "--peers", "b:1,[::1]:1")["peers"]) == PEERS


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("PEERS", "tcp://127.0.0.1:7001,tcp://127.0.0.1:7002"),
        ("PEERS", "tcp://127.0.0.1:7001"),
        ("PEERS", " , "),
        ("LISTEN", "tcp://127.0.0.1:7001"),
        ("BUS_PORT", "tcp://localhost:7001"),
    ],
)
def test_url_or_empty_list_does_not_give_a_cluster_of_one(name, text, monkeypatch, tmp_path) -> None:
    monkeypatch.setenv(f"RAFTFAST_{name}", text)
    with pytest.raises(ConfigError, match=f"(?i){name} must be "):
        Node.from_env(tmp_path)


@pytest.mark.parametrize("form", ["{} ", "{}\r", "{}  # the volume", '"{}"', "'{}' # see /docs\r"], ids=repr)
def test_texts_are_cleaned_as_other_values_are(form: str, served, monkeypatch, tmp_path) -> None:
    monkeypatch.chdir(tmp_path)
    for name, text in {"DIR": "data", "MODE": "Auto", "HOST": "::1", "SECRET": "s" * 16}.items():
        monkeypatch.setenv(f"RAFTFAST_{name}", form.format(text))
    found = with_environment(None, {})
    assert (found["directory"], found["mode"], found["host"]) == ("data", "auto", "::1")
    assert found["secret"] == form.format("s" * 16)
    assert served()["host"] == "::1"


@pytest.mark.parametrize(("existing", "text"), [("data ", "data "), ("app #2", "app #2/data")])
def test_a_folder_that_exists_is_taken_as_it_is_written(existing, text, monkeypatch, tmp_path, caplog) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("data", existing):
        Path(name).mkdir()
    monkeypatch.setenv("RAFTFAST_DIR", text)
    assert with_environment(None, {})["directory"] == text
    assert "RAFTFAST_DIR is taken as it is written" in caplog.text
    monkeypatch.setenv("RAFTFAST_DIR", '"new #3"')
    assert with_environment(None, {})["directory"] == "new #3"


def test_listen_may_be_only_a_port(tmp_path) -> None:
    node = Node(tmp_path, listen=":7001")
    assert (node.host, node.bus_port) == ("127.0.0.1", 7001)
    assert Node(tmp_path, listen=":7001", secret="s" * 16).host == "0.0.0.0"
    assert Node(tmp_path, listen=":7001", host="::1").host == "::1"


def test_text_in_place_of_an_argument_is_not_misread(tmp_path) -> None:
    assert Node(tmp_path, insecure="false").host == "127.0.0.1"
    with pytest.raises(ConfigError, match="insecure must be True or False"):
        Node(tmp_path, insecure="perhaps")
    with pytest.raises(TypeError, match="ready_timeout must be a number of seconds"):
        Node(tmp_path, ready_timeout="30")


def test_settings_without_effect_are_named_in_warnings(served, monkeypatch, tmp_path, caplog) -> None:
    for name, text in {"NODES": "a:1", "KV": "1", "LISTEN": "127.0.0.1:1", "MAX_VOTERS": "3", "SKIP": "5"}.items():
        monkeypatch.setenv(f"RAFTFAST_{name}", text)
    monkeypatch.setenv("RAFTFAST_PORT", "tcp://10.0.0.1:80")
    monkeypatch.setenv("RAFTFAST_SERVICE_HOST", "10.0.0.1")
    Node.from_env(tmp_path, host="::1", config=Config(node_timeout=1500))
    served("--peers", "")
    assert caplog.messages == [
        "RAFTFAST_NODES is ignored: it is not a setting of Node.from_env()",
        "RAFTFAST_KV is ignored: it is not a setting of Node.from_env()",
        "RAFTFAST_MAX_VOTERS is ignored: the program passes config= to from_env()",
        "node_timeout is 1500 seconds, not milliseconds: replacing a failed leader takes that long",
        "host='::1' is ignored, because listen='127.0.0.1:1' names the host too",
        "--peers is empty, so it has no effect",
        "RAFTFAST_NODES is ignored: it is not a setting of raftfast serve",
        "RAFTFAST_LISTEN is ignored: it is not a setting of raftfast serve",
    ]


def test_flags_take_units_and_bare_numbers_keep_theirs(served) -> None:
    for timeout, memory in (("2500", "1024"), ("2.5s", "1GiB")):
        found = served("--node-timeout", timeout, "--client-memory", memory, "--log-level", "DEBUG")
        assert (found["config"].node_timeout, found["clients"].limits.max_held_bytes) == (2.5, 1 << 30)
        assert found["log"] == ("plain", "debug")


@pytest.mark.parametrize(("text", "value"), [("yes", True), ("on", True), ("0", False), ("false", False)])
def test_switches_of_serve_come_from_variables(text, value, served, monkeypatch) -> None:
    monkeypatch.setenv("RAFTFAST_INSECURE", text)
    assert served()["insecure"] is value
    assert served("--insecure")["insecure"] is True


@pytest.mark.parametrize("variable", ["RAFTFAST_CONFIG", "RAFTFAST_CONFIG_FILE"])
def test_config_file_of_serve_comes_from_a_variable(variable, served, monkeypatch, tmp_path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text("max_voters = 3\r\n", encoding="utf-8-sig")
    monkeypatch.setenv(variable, str(file))
    assert served()["config"].max_voters == 3


def test_misspelt_variable_of_a_flag_is_an_error(served, monkeypatch, capsys) -> None:
    monkeypatch.setenv("RAFTFAST_PASSWORDFILE", "password")
    assert run(["serve", "--dir", "n"]) == 1
    assert "did you mean RAFTFAST_PASSWORD_FILE?" in capsys.readouterr().err
