"""A snapshot replaces the state in one step of the event loop."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

import raftfast
from client_cluster import Ledger, site
from raftfast.statemachine import prepare_restore
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.containers.tables.watchers import Watcher
from raftfast.typed.machine.router import Router


class OwnFormat(raftfast.State):
    """Stores itself, and sets its attributes one by one."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.entries: list[str] = []
        self.count = 0
        self.last: Callable[[], str] = str
        self.local = "not replicated"

    @raftfast.command
    def add(self, entry: str) -> int:
        self.entries = [*self.entries, entry]
        self.count += 1
        return self.count

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps(self.entries).encode()]

    def restore(self, pieces: Iterable[bytes]) -> None:
        self.entries = json.loads(b"".join(pieces) or b"[]")
        self.count = len(self.entries)
        self.last = lambda: self.entries[-1]


def filled(kind: Callable[[], Any], *entries: str) -> Router:
    router = Router(kind())
    for number, entry in enumerate(entries, 1):
        router.apply(2 * number, b'state add ["%s"]' % entry.encode())
        router.tables.apply(2 * number + 1, b'write ["t",{},{"last":"%s"},0.0]' % entry.encode())
    return router


def seen(router: Any) -> tuple[list[str], str]:
    return router.own.entries, router.tables.table("t")["last"].text


@pytest.mark.parametrize("kind", [Ledger, OwnFormat])
def test_reading_a_snapshot_changes_nothing_until_the_swap(kind: Callable[[], Any]) -> None:
    router = filled(kind, "old")
    replacement = prepare_restore(router, filled(kind, "a", "b").snapshot())
    assert seen(router) == (["old"], "old")
    replacement.swap()
    assert seen(router) == (["a", "b"], "b")
    replacement.free()
    assert seen(router) == (["a", "b"], "b")


def test_own_restore_keeps_other_attributes_and_what_it_has_bound_to_self() -> None:
    router: Any = filled(OwnFormat, "old")
    replacement = prepare_restore(router, filled(OwnFormat, "a", "b").snapshot())
    router.own.local = "set meanwhile"
    replacement.complete()
    router.apply(100, b'state add ["c"]')
    assert (router.own.count, router.own.last(), router.own.local) == (3, "c", "set meanwhile")


@pytest.mark.parametrize("role", ["client", "take-over"])
async def test_node_swaps_on_its_event_loop(tmp_path: Path, role: str, monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    all_changed = Watcher.all_changed

    def note(watcher: Watcher) -> None:
        threads.append(threading.current_thread())
        all_changed(watcher)

    monkeypatch.setattr(Watcher, "all_changed", note)
    async with site(tmp_path, 1) as s:
        await s.members[0].state.add("a")
        if role == "client":
            node = s._make(None, mode="client")
        else:
            await s.members[0].close()
            node = s._make(tmp_path / "server-0", mode="auto", listen=s.peers[0])
        tables: Tables = node._machine._router.tables
        with tables.watching("t"):
            await node.start()
            await asyncio.sleep(0)
        assert node.state.entries == ["a"]
        assert set(threads) == {threading.current_thread()}
