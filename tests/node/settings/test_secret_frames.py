"""An error report with local variables, as Sentry makes it, has no secret in the frames of raftfast."""

from __future__ import annotations

import os
import traceback
from pathlib import Path

import pytest

from raftfast import ConfigError, Node, blocking
from raftfast.node.settings.access import Access

SECRET = "nobody may read this"

both_nodes = pytest.mark.parametrize("kind", [Node, blocking.Node], ids=["asyncio", "blocking"])


def frames_with_secret(error: BaseException | None) -> list[str]:
    """Returns the functions, except those of this file, whose variables show the secret in the error or its causes."""
    if error is None:
        return []
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename != __file__]
    found = [frame.f_code.co_qualname for frame in frames if SECRET in repr(dict(frame.f_locals))]
    return found + frames_with_secret(error.__cause__ or error.__context__)


@pytest.fixture
def three_lines(tmp_path: Path) -> Path:
    file = tmp_path / "cluster.secret"
    file.write_text(f"{SECRET}\n" * 3)
    return file


def test_refused_secret_file(three_lines: Path, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="1 or 2 lines") as raised:
        blocking.Node(tmp_path / "data", host="127.0.0.1", bus_port=0, secret_file=three_lines).start()
    assert frames_with_secret(raised.value) == []
    assert "secrets_of" in "".join(traceback.format_exception(raised.value)), "the traceback itself stays"


def test_refused_secret_file_in_a_forked_child(three_lines: Path) -> None:
    with pytest.raises(ConfigError, match="1 or 2 lines") as raised:
        Access(None, three_lines, (None, None, None), False).open_in_child()
    assert frames_with_secret(raised.value) == []


def test_refused_key_of_a_certificate(three_lines: Path) -> None:
    with pytest.raises(ConfigError, match="not a certificate") as raised:
        Access(None, None, (three_lines,) * 3, False).open_in_child()
    assert frames_with_secret(raised.value) == []


@both_nodes
@pytest.mark.parametrize(
    "options",
    [{"secret": [SECRET] * 3}, {"mode": "voter"}, {"secret_file": "both"}, {"state": 5}, {"unknown": 1}],
    ids=lambda options: next(iter(options)),
)
def test_refused_argument_beside_a_secret(kind: type[Node], options: dict[str, object], tmp_path: Path) -> None:
    for create in (kind, kind.from_env):
        with pytest.raises((ConfigError, TypeError)) as raised:
            create(tmp_path, **{"secret": SECRET, **options})
        assert frames_with_secret(raised.value) == []


@both_nodes
@pytest.mark.parametrize(
    "variable", ["RAFTFAST_PORT=x", "RAFTFAST_PEER=a:1", "RAFTFAST_MODE=voter", "raftfast_secret=other"]
)
def test_refused_variable_beside_a_secret(
    kind: type[Node], variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "environ", dict([("RAFTFAST_SECRET", SECRET), variable.split("=")]))
    with pytest.raises(ConfigError) as raised:
        kind.from_env(tmp_path)
    assert frames_with_secret(raised.value) == []
