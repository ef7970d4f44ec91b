"""The option `--rewrite` for the stories, and a fixture with the compiled and the pure log."""

from __future__ import annotations

import pytest

from raftfast.core.consensus import leading
from twins import IMPLEMENTATIONS, load_twin


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write what the stories give into their files")


@pytest.fixture(autouse=True)
def commits_are_reported_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets leaders report commits without a delay, which keeps stories short. tests/core/member tests the delay."""
    monkeypatch.setattr(leading, "LATE_NOTICE", 0.0)


@pytest.fixture(params=IMPLEMENTATIONS)
def log_class(request: pytest.FixtureRequest) -> type:
    """Returns `RaftLog`, compiled (id `c`) and pure (id `py`). If the compiled one is missing, the tests fail."""
    found = load_twin(request.param, "log").RaftLog
    assert isinstance(found, type)
    return found
