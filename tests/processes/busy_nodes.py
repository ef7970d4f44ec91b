"""Takes running nodes through many paths, and prints each module that is imported meanwhile.

python busy_nodes.py raw|typed|blocking-raw|blocking-typed PORT PORT PORT

It runs in an empty folder. It imports little itself, because that would hide the imports of raftfast. The last line of
its output is a list of the late imports, and the line before has all loaded modules.
"""

import asyncio
import json
import logging
import os
import socket
import sys
import time
import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import raftfast

KIND = sys.argv[1]
LATE = []
CONFIG = raftfast.Config(node_timeout=1.0)


class Watch:
    def find_spec(self, name, path, target=None):
        if name.partition(".")[0] not in ("absent", "tzdata"):  # the program asks for these
            frames, frame = [], sys._getframe()
            while frame := frame.f_back:
                frames.append(f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}")
            LATE.append(f"{name} by {' '.join([each for each in frames if '<' not in each][:6])}")


def fail(number):
    """Raises one of the errors for which `traceback` needs further modules."""
    if number % 3 == 0:
        return "größe".uper()
    if number % 3 == 1:
        __import__("absent")
    raise ExceptionGroup("several", [SyntaxError("wrong", ("x.py", 1, 1, "whille x:"))])


class Journal:
    def __init__(self):
        self.lines = []

    def apply(self, index, command):
        if command.isdigit():
            fail(int(command))
        self.lines.append(command)

    def snapshot(self):
        return [b"\n".join(self.lines)]

    def restore(self, pieces):
        self.lines = b"".join(pieces).split()


def new_state():
    @dataclass
    class Order:
        at: datetime
        tags: set[str] = field(default_factory=set)

    class Shop(raftfast.blocking.State if "blocking" in KIND else raftfast.State):
        orders: raftfast.LargeDict[str, Order] = raftfast.LargeDict()
        recent: list[Order] = []  # noqa: RUF012
        total: int = 0

        @raftfast.command
        def add(self, key: str, day: str) -> int:
            self.orders[key] = Order(datetime.strptime(day, "%Y-%m-%d"))
            self.recent += [Order(datetime.min)] * 2
            self.total = 10**9000 // 7**6000 % 5
            return len(self.orders)

        @raftfast.command
        def refuse(self, number: int) -> None:
            raise (KeyError, ValueError, AttributeError)[number]("größe")

    return Shop


def new_nodes(create):
    """Returns two members, a third one that starts late, and a process that takes over from the first."""
    Path("secret").write_bytes(b"\xef\xbb\xbf" + os.urandom(24).hex().encode())
    os.chmod("secret", 0o600)
    ports = list(map(int, sys.argv[2:]))
    peers = [f"localhost:{port}" for port in ports]
    shop = new_state() if "typed" in KIND else None

    def new(number, mode):
        state = {"state": shop()} if shop else {"state_machine": Journal()}
        options = {"peers": peers, "secret_file": "secret", "config": CONFIG, "listen": f"127.0.0.1:{ports[number]}"}
        return create(f"data{number}", mode=mode, **options, **state)

    return new(0, "auto"), new(1, "member"), new(2, "member"), new(2, "member"), new(0, "auto")


async def done(call, *args, **kwargs):
    """Makes a call of either kind of node."""
    if "blocking" in KIND:
        return await asyncio.to_thread(call, *args, **kwargs)
    return await call(*args, **kwargs)


async def use_bytes(node):
    await done(node.propose_many, [b"line"] * 2000)
    for number in b"0", b"2":  # an ImportError would stop the node
        with suppress(raftfast.CommandFailed):
            await done(node.propose, number, timeout=30)
    for call in (lambda: node.dict("d", int), lambda: node.set("s", int), lambda: node.queue("q", int)):
        with suppress(raftfast.ConfigError):
            call()
    for call in (lambda: node.counter("c"), lambda: node.lock("l"), lambda: node.every(1), node.transaction):
        with suppress(raftfast.ConfigError):
            call()
    with suppress(raftfast.ConfigError):
        await done(node.singleton, "s", print)


async def use_types(node):
    for number in range(3):
        await done(node.state.add, str(number), "2026-12-24")
        with suppress(raftfast.CommandFailed):
            await done(node.state.refuse, number)
    with suppress(TypeError):
        await done(node.state.add, 5, "")
    await done(node.dict("times", datetime).set_many, {str(n): datetime.now() for n in range(500)}, ttl=0.1)
    await done(node.counter("visits").add, 1)
    await done(node.set("tags", str).add, "größe")
    await done((await done(node.lock("report").acquire)).release)
    for zone in "Europe/Berlin", "Europe/Nowhere":
        with suppress(ValueError):
            node.every(at="03:00", tz=zone)
    jobs = node.queue(f"jobs {time.time()}", int)

    async def work(job):
        fail(job.item)

    jobs.worker(max_attempts=1)((lambda job: fail(job.item)) if "blocking" in KIND else work)
    for number in range(3):
        await done(jobs.put, number)
    await done(node.wait_for, lambda: len(list(jobs.failed())) == 3)


async def main():
    if "blocking" in KIND:
        from raftfast import blocking
    first, second, third, third_again, heir = new_nodes(blocking.Node if "blocking" in KIND else raftfast.Node)
    use = use_types if "typed" in KIND else use_bytes
    sys.meta_path.insert(0, Watch())
    await asyncio.gather(*(done(node.start) for node in (first, second, third)))
    await done(third.close)
    await done(heir.start)
    for node in first, heir:
        await use(node)
        node.publish("news", "größe")
        node.status()
        node.state_digest()
    await done(second.compact)
    await done(second.save_backup, "backup")
    await done(first.compact)
    await done(third_again.start)
    with socket.create_connection(("127.0.0.1", int(sys.argv[3]))) as stranger:
        stranger.sendall(b"GET / HTTP/1.1\r\n\r\n")
    warnings.warn("unclosed", ResourceWarning, stacklevel=1, source=first)
    Path("secret").write_bytes(Path("secret").read_bytes() + b"\n" + os.urandom(24).hex().encode())
    await done(first.close)
    while not heir.is_member:
        await asyncio.sleep(0.05)
    await done(heir.barrier)
    for node in heir, second, third_again:
        await done(node.close)


logging.basicConfig(level=logging.DEBUG)
warnings.simplefilter("always")
asyncio.run(main())
print(json.dumps(sorted(sys.modules)))
print(json.dumps(LATE))
