"""A digest runs on the event loop, so it waits for a worker only if its call would replace what that worker reads."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from raftfast.node import state_digest
from wiring import Commands, Wiring


class LocalCopy(Commands):
    snapshot_is_copy = True

    def snapshot(self) -> Iterator[bytes]:
        commands = list(self.applied)
        return (command + b"\n" for command in commands)


class Yielding(Commands):
    def snapshot(self) -> Iterator[bytes]:
        for command in self.applied:
            yield command + b"\n"


@pytest.mark.parametrize("machine", [LocalCopy, Yielding])
def test_digest_does_not_wait_for_a_compaction(machine: type[Commands], monkeypatch: pytest.MonkeyPatch) -> None:
    world = Wiring("a", machine=machine)
    world.run(0.1)
    host = world["a"]
    world.done(host.propose(b"1"))
    *_, expected = state_digest.digest_steps(host.member)
    host.install_held = True
    host.compact()
    assert host.member.snapshot_calls.is_busy
    sleep = lambda seconds: pytest.fail("the digest has blocked the event loop")  # noqa: E731
    monkeypatch.setattr(state_digest, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=sleep))
    assert list(state_digest.digest_steps(host.member))[-1] == expected
