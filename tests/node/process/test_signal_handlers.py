"""A signal may come at any place of a blocking call. Its handler can use the node, and its exception is not lost."""

from __future__ import annotations

import gc
import itertools
import sys
import threading
import types
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from node_cluster import PATIENCE
from raftfast import CommandFailed, NodeClosed, TimedOut, blocking, command
from raftfast.node.threads import loop_thread
from raftfast.node.threads.loop_thread import LoopThread
from raftfast.typed.values.encoding import form_of

pytestmark = pytest.mark.medium


class Shop(blocking.State):
    sold: int = 0

    @command
    def sell(self) -> None:
        self.sold += 1

    @command
    def refuse(self) -> None:
        raise ValueError("sold out")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[blocking.Node[Shop]]:
    with blocking.Node(tmp_path, bus_port=0, state=Shop()) as node:
        yield node


def with_signal_at(place: int, handler: Callable[[], object], call: Callable[[], object]) -> bool:
    """Makes a call, and runs `handler` at one of the places at which CPython may. Returns whether it has so many."""
    places = itertools.count()
    has_come = False

    def profile(frame: types.FrameType, event: str, _: object) -> None:
        nonlocal has_come
        if event in ("call", "c_return") and frame.f_code.co_filename != __file__ and next(places) == place:
            has_come = True
            handler()

    sys.setprofile(profile)
    try:
        call()
    finally:
        sys.setprofile(None)
    return has_come


def ends(steps: Callable[[], object]) -> None:
    """Runs `steps` in a thread, so that a deadlock fails the test."""
    errors: list[BaseException] = []

    def main() -> None:
        try:
            steps()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=main, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    assert not thread.is_alive(), "deadlock"
    if errors:
        raise errors[0]


async def nothing() -> None:
    pass


def test_handler_can_make_a_call_at_any_place_of_another(node: blocking.Node[Shop]) -> None:
    def steps() -> None:
        place = 0
        while with_signal_at(place, node.state.sell, node.state.sell):
            place += 1
        assert place > 10
        assert node.state.sold == 2 * place + 1

    ends(steps)


@pytest.mark.parametrize("what", ["start", "call", "stop"])
def test_handler_can_stop_the_thread_at_any_place(what: str) -> None:
    """The interrupted call then ends too, and leaves no coroutine that Python would warn of."""

    def attempt(place: int) -> bool:
        thread = LoopThread(None, nothing, nothing)
        has_come = False

        def close() -> None:
            nonlocal has_come
            has_come = True
            if what == "start":
                threading.Event().wait(0.005)  # the new thread may get further meanwhile
            if thread.running:
                with suppress(NodeClosed):
                    thread.run(nothing())
                thread.stop()

        if what != "start":
            thread.start()
        with suppress(NodeClosed):
            with_signal_at(
                place, close, {"start": thread.start, "call": lambda: thread.call(int)}.get(what, thread.stop)
            )
        thread.stop()
        return has_come

    def steps() -> None:
        assert len(list(itertools.takewhile(attempt, itertools.count()))) > 10
        gc.collect()

    ends(steps)


def test_handler_can_wait_for_the_node_while_its_thread_describes_a_type(node: blocking.Node[Shop]) -> None:
    def handler() -> list[int]:
        node.call(lambda: form_of(Other).tree)
        return []

    @dataclass
    class Other:
        count: int = 0

    @dataclass
    class Interrupted:
        counts: list[int] = field(default_factory=handler)

    ends(lambda: form_of(Interrupted).tree)


def fail(node: blocking.Node[Shop]) -> None:
    with suppress(CommandFailed):
        node.state.refuse()


def time_out(node: blocking.Node[Shop]) -> None:
    with suppress(TimedOut), blocking.timeout(0.001):
        node.wait_for(bool)


def do_a_job(node: blocking.Node[Shop]) -> None:
    node.queue("jobs", int).put(1)
    with node.queue("jobs", int).take():
        pass


def hold_a_lock(node: blocking.Node[Shop]) -> None:
    with node.lock("turn"):
        pass


def transact(node: blocking.Node[Shop]) -> None:
    with node.dict("stock", int).transaction() as stock:
        stock["tea"] = 1


CALLS: dict[str, Callable[[blocking.Node[Shop]], object]] = {
    "read": lambda node: node.dict("stock", int).get("tea"),
    "write": lambda node: node.state.sell(),
    "error": fail,
    "timeout": time_out,
    "put": lambda node: node.queue("mail", int).put(1),
    "job": do_a_job,
    "lock": hold_a_lock,
    "transaction": transact,
    "subscription": lambda node: node.subscribe("news"),
    "watch": lambda node: node.dict("stock", int).watch(),
}


@pytest.mark.parametrize("name", CALLS)
def test_call_runs_no_finalizer_in_its_thread(node: blocking.Node[Shop], name: str) -> None:
    """Python drops the exception of a handler that runs inside a finalizer, or the callback of a weak reference."""
    finalizers: list[str] = []

    def profile(frame: types.FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name in ("__del__", "remove", "_remove", "call_soon"):
            finalizers.append(frame.f_code.co_qualname)

    gc.disable()  # a collection runs the finalizers of other tests
    sys.setprofile(profile)
    try:
        for _ in range(30):
            CALLS[name](node)
    finally:
        sys.setprofile(None)
        gc.enable()
    assert finalizers == []


def test_dropped_subscription_ends_before_the_next_call(node: blocking.Node[Shop]) -> None:
    for _ in range(30):
        messages = node.subscribe("news")
        assert node.publish("news", "a") == 1
        del messages
        assert node.publish("news", "b") == 0


def test_finalizer_runs_without_a_further_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop_thread, "_FINALIZE_SECONDS", 0.01)
    thread = LoopThread(None, nothing, nothing)
    thread.start()
    ran = threading.Event()
    thread.when_freed(threading.Event(), ran.set)
    assert ran.wait(PATIENCE)
    thread.stop()
