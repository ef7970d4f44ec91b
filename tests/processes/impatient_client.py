"""A client of `named_service.py`, whose threads use queues and locks with very short timeouts.

`impatient_client.py ROLE PEER...` has all other settings in the environment. A client with the role `mortal` may be
killed, so it uses only what survives that. It prints

- `put QUEUE ITEM` for each item that was accepted, and `refused QUEUE ITEM` for each that can't have been;
- `got QUEUE ITEM` when it gets an item or begins a job;
- `held LOCK TOKEN BEGIN END` for a time in which it certainly held a lock, by the machine's monotonic clock;
- `saw COUNT BEGIN END` for each call that has raised or read a shared count, by the same clock;
- `timeout` for one in a hundred calls that timed out.

It answers these lines on standard input:

- `stop` ends putting and locking, and is answered with `stopped`. The workers go on;
- `tell` is answered with `stuck` and the names of the locks that it can't get.
"""

from __future__ import annotations

import logging
import os
import random
import secrets
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

from raftfast import NodeClosed, RaftError, blocking

LOCKS = {"long": 10_000.0, "short": 2.0}
"""The time to live of each lock. The long one becomes free only if each holder and each waiter leaves properly."""

stopped = threading.Event()


def say(*words: object) -> None:
    os.write(1, f"{' '.join(map(str, words))}\n".encode())  # one write, so that threads don't mix their lines


def put(node: blocking.Node, queue: str) -> None:
    time.sleep(random.uniform(0, 0.06))
    item = secrets.token_hex(6)
    try:
        with short_timeout():
            node.queue(queue, str).put(item)
    except RaftError as error:
        if not error.may_take_effect:
            say("refused", queue, item)
        raise
    say("put", queue, item)


def get(node: blocking.Node) -> None:
    with short_timeout():
        item = node.queue("items", str).get()
    say("got", "items", item)


def take(node: blocking.Node, queue: str, max_attempts: int | None) -> None:
    with short_timeout(), node.queue(queue, str).take(1.0, max_attempts=max_attempts, pause=0.1) as job:
        say("got", queue, job.item)


def hold(node: blocking.Node, name: str) -> None:
    time.sleep(random.uniform(0, 0.04))
    with short_timeout(), node.lock(name, LOCKS[name]) as lease:
        began = time.monotonic()
        time.sleep(0.002)
        ended = time.monotonic()
        lease.check()
        say("held", name, lease.token, began, ended)


def count(node: blocking.Node) -> None:
    time.sleep(random.uniform(0, 0.03))
    counts = node.dict("counts", int)
    began = time.monotonic()
    with short_timeout():
        seen = counts.add("count") if random.random() < 0.5 else counts.get("count", 0)
    say("saw", seen, began, time.monotonic())


def short_timeout() -> AbstractContextManager[None]:
    return blocking.timeout(random.choice((0.002, 0.01, 0.05, 1.0)) * random.random())


def keep_doing(step: Callable[[], None], end: threading.Event) -> None:
    while not end.is_set():
        try:
            step()
        except NodeClosed:
            return
        except TimeoutError:
            if random.random() < 0.01:
                say("timeout")
        except RaftError:
            time.sleep(0.01)  # the next call may fail at once, too


def start(steps: list[Callable[[], None]], end: threading.Event) -> list[threading.Thread]:
    threads = [threading.Thread(target=keep_doing, args=(step, end), daemon=True) for step in steps]
    for thread in threads:
        thread.start()
    return threads


def is_stuck(node: blocking.Node, name: str) -> bool:
    try:
        with blocking.timeout(30), node.lock(name):
            return False
    except TimeoutError:
        return True


def main(role: str, *peers: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    threading.excepthook = lambda failure: (sys.excepthook(*failure[:3]), os._exit(1))
    with blocking.Node.from_env(mode="client", peers=peers) as node:
        sources = [partial(put, node, "retried"), partial(hold, node, "short"), partial(count, node)]
        workers = [partial(take, node, "retried", None)]
        if role != "mortal":
            sources += [partial(put, node, "items"), partial(put, node, "once"), partial(hold, node, "long")]
            workers += 2 * [partial(get, node), partial(take, node, "once", 1)]
        start(workers, threading.Event())
        threads = start(sources, stopped)
        for line in sys.stdin:
            if line == "stop\n":
                stopped.set()
                for thread in threads:
                    thread.join()
                say("stopped")
            else:
                say("stuck", *(name for name in LOCKS if is_stuck(node, name)))


main(*sys.argv[1:])
