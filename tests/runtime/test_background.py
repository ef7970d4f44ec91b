"""Background work goes on after errors, and the log shows those that don't pass by themselves."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

import pytest

from raftfast.errors import CommandFailed, Dropped, EntryError, Expired, Forgotten, NodeClosed, StorageError
from raftfast.runtime import background
from raftfast.runtime.background import Errands, repeat, until_done


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background, "RETRY_PAUSE", 0.0)


def raising(*errors: BaseException | None) -> Callable[[], Awaitable[None]]:
    """Returns a step that raises the next of these errors at each call. None stands for a success."""
    left = iter(errors)

    async def step() -> None:
        if (error := next(left)) is not None:
            raise error

    return step


def test_loop_survives_every_error_and_logs_each_lasting_one_once(caplog: pytest.LogCaptureFixture) -> None:
    full = StorageError("the disk is full")
    errors = [Dropped(), Expired(), NodeClosed(), full, full, EntryError("too long"), KeyError("bug"), None, KeyError()]
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(repeat("sweep", raising(*errors, asyncio.CancelledError()), 0.0))
    assert [(record.levelno, record.message.splitlines()[-1]) for record in caplog.records] == [
        (logging.WARNING, "can't sweep for now: the disk is full"),
        (logging.ERROR, "raftfast.errors.EntryError: too long"),
        (logging.ERROR, "KeyError: 'bug'"),
        (logging.ERROR, "KeyError"),
    ]


@pytest.mark.parametrize("lasting", [NodeClosed, Forgotten, CommandFailed, EntryError, KeyError])
def test_call_is_repeated_only_after_errors_that_pass(lasting: type[Exception]) -> None:
    asyncio.run(until_done("write", raising(Dropped(), Expired(), StorageError(), None)))
    with pytest.raises(lasting):
        asyncio.run(until_done("write", raising(Dropped(), lasting())))


def test_errand_that_fails_for_good_is_logged_and_frees_its_key(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        errands = Errands()
        first = errands.start("release", raising(Expired(), CommandFailed("a bug")), "key")
        assert errands.start("release", raising(), "key") is first
        await first
        await errands.start("release", raising(None), "key")
        assert not errands.tasks

    asyncio.run(main())
    assert [record.message.splitlines()[-1] for record in caplog.records] == ["raftfast.errors.CommandFailed: a bug"]
