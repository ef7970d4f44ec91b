"""A service that `test_drawn_stops.py` stops. Its argument is a `Plan` as JSON.

It prints "starting" and "ready", and then the key of each acknowledged write. A line on standard input asks for the
stops that need no signal. SIGUSR1 prints all stacks, and kills it.
"""

from __future__ import annotations

import asyncio
import atexit
import faulthandler
import itertools
import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import raftfast
from raftfast import Config, NodeClosed, RaftError, blocking

CONFIG = Config(node_timeout=0.5, shutdown_timeout=0.5, snapshot_piece_bytes=1 << 16)

LAST_WRITERS = ("pool", "thread", "handler")
"""Each of these writes the key `last-NAME-0` after the main thread has ended, if the service has dropped its node."""


@dataclass
class Plan:
    situation: str
    way: str
    call: str
    """What the main thread of a blocking node does again and again."""
    folder: str
    peers: list[str]
    """The last one is the service."""
    is_dropped: bool = False
    """Whether the service keeps only containers of its blocking node, and makes last calls."""
    shutdown_timeout: float = CONFIG.shutdown_timeout

    @property
    def has_time_for_handlers(self) -> bool:
        return self.shutdown_timeout > CONFIG.shutdown_timeout

    @property
    def options(self) -> dict[str, Any]:
        config = replace(CONFIG, shutdown_timeout=self.shutdown_timeout)
        return {"peers": self.peers, "listen": self.peers[-1], "config": config}


is_asked_to_stop = False
kept: list[blocking.Node[None]] = []


def say(text: str) -> None:
    os.write(1, f"{text}\n".encode())


def note_request(*_: object) -> None:
    global is_asked_to_stop
    is_asked_to_stop = True


# ---------------------------------------------------------------------- threads


def until_closed(step: Callable[[int], object]) -> None:
    """Runs in a thread that Python's exit joins."""
    for number in itertools.count():
        try:
            step(number)
        except NodeClosed:
            return
        except RaftError:
            time.sleep(0.01)


def write(values: blocking.SharedDict[int], writer: str, number: int) -> None:
    values.set(f"{writer}-{number}", number)
    say(f"{writer}-{number}")


def compact(node: blocking.Node[None], folder: str, number: int) -> None:
    node.compact()
    node.save_backup(f"{folder}.backup-{number}")
    os.unlink(f"{folder}.backup-{number}")


def call_in_main(node: blocking.Node[None], call: str, number: int) -> None:
    if call == "write":
        write(node.dict("values", int), "main", number)
    elif call == "read":
        node.dict("values", int).get("first")
    elif call == "job":
        node.queue("jobs", int).put(number)
        with node.queue("jobs", int).take(ttl=1):
            pass
    elif call == "compact":
        node.compact()
    elif call == "lock":
        with node.lock("turn", ttl=1):
            pass
    else:
        node.queue("nothing", int).get()


def arrange_stop(way: str) -> None:
    def close_and_exit(*_: object) -> None:
        kept[0].close()
        sys.exit()

    def await_request() -> None:
        os.read(0, 1)
        if way == "another thread":
            kept[0].close()
        note_request()

    handlers = {"handler closes": close_and_exit, "handler exits": lambda *_: sys.exit(), "handler notes": note_request}
    if way in handlers:
        signal.signal(signal.SIGTERM, handlers[way])
    elif way in ("another thread", "end of main"):
        threading.Thread(target=await_request, daemon=True).start()


def arrange_last_calls(values: blocking.SharedDict[int], nothing: blocking.SharedQueue[int]) -> None:
    def write_last(writer: str) -> None:
        if writer != "handler":  # after a second signal, Python may run it without the hook that ends `get`
            with suppress(NodeClosed):
                nothing.get()  # ends with the main thread
        while True:
            try:
                return write(values, f"last-{writer}", 0)
            except NodeClosed:
                return
            except RaftError:  # there is no leader
                time.sleep(0.01)

    ThreadPoolExecutor().submit(write_last, "pool")
    threading.Thread(target=write_last, args=["thread"]).start()
    atexit.register(write_last, "handler")


def serve_in_threads(plan: Plan) -> None:
    """Never closes the node."""
    node = blocking.Node(plan.folder, **plan.options)
    if not plan.is_dropped:
        kept.append(node)
    arrange_stop(plan.way)
    say("starting")
    with suppress(NodeClosed):
        node.start()
        values = node.dict("values", int)
        mail = node.queue("mail", int)
        steps: list[Callable[[int], object]] = [lambda _: mail.get()]
        if plan.situation != "idle":
            steps += [partial(write, values, writer) for writer in ("one", "two")]
        if plan.situation == "compacting" and not plan.is_dropped:  # the thread refers to the node
            steps.append(partial(compact, node, plan.folder))
        for step in steps:
            # Python runs the exit handlers only after it has joined the threads, and these would use up their time.
            threading.Thread(target=until_closed, args=[step], daemon=plan.has_time_for_handlers).start()
        if plan.is_dropped:
            arrange_last_calls(values, node.queue("nothing", int))
        say("ready")
        for number in itertools.count():
            if is_asked_to_stop:
                return
            # With a limit, because Python handles no signal that arrives just before a wait until that has ended.
            with suppress(RaftError), blocking.timeout(0.3):
                call_in_main(node, plan.call, number)


# ---------------------------------------------------------------------- asyncio


async def work(node: raftfast.Node[None], plan: Plan) -> None:
    async def write_all(writer: str) -> None:
        for number in itertools.count():
            with suppress(RaftError):
                await node.dict("values", int).set(f"{writer}-{number}", number)
                say(f"{writer}-{number}")
            await asyncio.sleep(0)

    async def compact_all() -> None:
        for number in itertools.count():
            with suppress(RaftError):
                await node.compact()
                await node.save_backup(f"{plan.folder}.backup-{number}")
                os.unlink(f"{plan.folder}.backup-{number}")
            await asyncio.sleep(0)

    async with asyncio.TaskGroup() as tasks:
        if plan.situation != "idle":
            tasks.create_task(write_all("one"))
            tasks.create_task(write_all("two"))
        if plan.situation == "compacting":
            tasks.create_task(compact_all())
        say("ready")
        await node.queue("mail", int).get()


async def serve_in_a_block(plan: Plan) -> None:
    say("starting")
    async with raftfast.Node(plan.folder, **plan.options) as node:
        await work(node, plan)


def serve_until_the_loop_stops(plan: Plan) -> None:
    async def serve() -> None:
        node = raftfast.Node(plan.folder, **plan.options)
        say("starting")
        await node.start()
        await work(node, plan)

    loop = asyncio.new_event_loop()
    loop.add_signal_handler(signal.SIGTERM, loop.stop)
    serving = loop.create_task(serve())
    loop.run_forever()
    assert not serving.done()


def main(plan: Plan) -> None:
    faulthandler.enable()
    faulthandler.register(signal.SIGUSR1, chain=True)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a test in the background of a shell ignores it
    logging.basicConfig(level=logging.INFO)
    if plan.way == "async with":
        asyncio.run(serve_in_a_block(plan))
    elif plan.way == "loop stops":
        serve_until_the_loop_stops(plan)
    else:
        serve_in_threads(plan)


if __name__ == "__main__":
    main(Plan(**json.loads(sys.argv[1])))
