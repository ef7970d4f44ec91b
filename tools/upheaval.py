"""Runs services of several real processes, and does everything to them that can happen to processes and folders.

    python tools/upheaval.py                   an hour
    python tools/upheaval.py --minutes 5       less
    python tools/upheaval.py --seed 7          a single run, with the random choices of this seed
    python tools/upheaval.py --default         with the default settings of a service
    python tools/upheaval.py --secret          with encrypted links in every run

A service has three or five processes, which know each other by name. The program plays the operator. In random order,
and often at the same time, it starts, kills, pauses, stops, isolates, adds and forgets processes. Processes come back
at other ports, and two processes get the same name. Folders are lost, copied, restored, removed under a running
process, and used twice. Only a minority of the folders is ever lost at the same time, but the next one may be lost as
soon as the process before it votes again.

Three clients use queues and locks from threads, with very short timeouts. All are paused, and one is also killed. They
also raise a count, which all processes read.

In the end all processes run. They must form one cluster and be ready. Each acknowledged command must be there exactly
once, and no refused command may be there. Each item and job must have reached a thread. No lock may have had two
holders, or be left to nobody. No read may have been stale. Otherwise the program prints a line for each fault, the exit
code is 1, and the output of the processes is kept.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import accumulate, pairwise
from pathlib import Path

from raftfast.cli.node_process import HOST, ProcessFailed, poll, unused_ports
from raftfast.cli.secret import make_secret
from raftfast.errors import StorageError
from raftfast.runtime.storage import CONF_NAME, app_of, inspect

SERVICE = Path(__file__).resolve().parent.parent / "tests" / "processes" / "named_service.py"
CLIENT = SERVICE.with_name("impatient_client.py")
COPIED = "is a copy of a node's data directory"
IN_USE = "is in use by another process"
REPLACED = ("was replaced by", "was replaced or forgotten")

MAX_NAMES = 6
"""Maximum number of names in one service."""

SOME = 30
"""A process takes part in the cluster if it gets this many commands acknowledged."""


class Life:
    """One process and its output."""

    def __init__(self, base: str, command: list[str], environment: dict[str, str]) -> None:
        self.output = Path(f"{base}.out")
        self.log = Path(f"{base}.log")
        with self.output.open("wb") as output, self.log.open("wb") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=log, env=environment, start_new_session=True
            )

    @property
    def runs(self) -> bool:
        return self.process.poll() is None

    def said(self, word: str) -> list[str]:
        """Returns the rest of each complete line that begins with this word."""
        lines = [line.partition(" ") for line in self.output.read_text().split("\n")[:-1]]
        return [rest for first, _, rest in lines if first == word]

    @property
    def is_ready(self) -> bool:
        return self.runs and self.said("ready")[-1:] == ["yes"]

    def tell(self, line: str) -> None:
        assert self.process.stdin is not None  # noqa: S101  (the process has a pipe)
        with suppress(OSError):
            self.process.stdin.write(f"{line}\n".encode())
            self.process.stdin.flush()

    def send(self, number: signal.Signals) -> None:
        if self.runs:
            self.process.send_signal(number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.process.communicate()


class Proxy:
    """A proxy for a name whose processes change their address. It forwards a fixed port to the current process."""

    def __init__(self, port: int) -> None:
        self.target_port = 0
        self.is_open = threading.Event()
        """While this is not set, the proxy holds all data back, and keeps the connections open."""
        self.is_open.set()
        self._server = socket.create_server((HOST, port))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            link, _ = self._server.accept()
            try:
                other = socket.create_connection((HOST, self.target_port))
            except OSError:
                link.close()
                continue
            for ends in ((link, other), (other, link)):
                threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, link: socket.socket, other: socket.socket) -> None:
        with suppress(OSError):
            while data := link.recv(1 << 16):
                self.is_open.wait()
                other.sendall(data)
        for end in (link, other):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Name:
    """One entry of `peers`, with its folder and the processes that use it one after the other."""

    def __init__(self, above: Path, peers: list[str], environment: dict[str, str], moves: bool) -> None:
        """Adds the name to `peers`.

        If `moves` is set, each process listens on another port and does not know its own name.
        """
        (port,) = unused_ports(1)
        self.name = f"{HOST}:{port}"
        self.folder = above / f"app-{port}"
        self.peers = peers
        peers.append(self.name)
        self.environment = environment
        self.proxy = Proxy(port) if moves else None
        self.lives: list[Life] = []
        self.copies: list[Path] = []
        """Old copies of the folder. No process may keep running with one of them."""
        self.aside: Path | None = None
        """The complete folder that was lost last."""
        self.asked_to_end = False
        self.may_end_by: tuple[str, ...] = ()
        """Texts of errors with which this process may end by itself."""
        self.changes_at = 0.0
        """When the process is started, or resumed after a pause."""
        self.paused = False
        self.opens_at = 0.0
        """When the proxy forwards data again."""
        self.double: Life | None = None
        """Another process that got this name by mistake."""
        self.is_found_out_at = 0.0
        self.may_be_replaced: tuple[str, ...] = ()
        """More texts of expected errors, once another process had this name."""

    @property
    def life(self) -> Life | None:
        return self.lives[-1] if self.lives and self.lives[-1].runs else None

    @property
    def is_ready(self) -> bool:
        return self.life is not None and not (self.asked_to_end or self.paused) and self.life.is_ready

    @property
    def has_folder(self) -> bool:
        """Whether a start would find all files. After a removal, the file can be back before its app state."""
        try:
            app = app_of(inspect(self.folder / CONF_NAME))
        except StorageError:  # it is missing
            return False
        return app is None or (self.folder / app.name).exists()

    def start(self) -> None:
        self.asked_to_end = self.paused = False
        port = self.port()
        if self.proxy is not None:
            self.proxy.target_port = port
        self.lives.append(self.new_life(port))

    def port(self) -> int:
        """Returns the port for the next process."""
        return int(self.name.rpartition(":")[2]) if self.proxy is None else unused_ports(1)[0]

    def new_life(self, port: int, folder: Path | None = None) -> Life:
        number = sum(1 for _ in self.folder.parent.glob(f"{self.folder.name}.*.log"))
        command = [sys.executable, str(SERVICE), str(folder or self.folder), f"{HOST}:{port}", *self.peers]
        return Life(f"{self.folder}.{number}", command, self.environment)

    def kill(self) -> None:
        self.asked_to_end = True
        if self.lives:
            self.lives[-1].kill()

    def new_place(self, what: str) -> Path:
        """Returns a free path for a folder that is not in use."""
        return Path(tempfile.mkdtemp(prefix=f"{self.folder.name}.{what}-", dir=self.folder.parent)) / "folder"


class Clients:
    """The clients of a service, and the accounts of their items, jobs and locks. The last one may be killed."""

    def __init__(self, folder: Path, peers: list[str], environment: dict[str, str]) -> None:
        self.every: list[Life] = []
        self._folder = folder
        self._peers = peers
        self._environment = environment
        self._resume_at: dict[Life, float] = {}
        self.lives = [self._start(role) for role in ("lasting", "lasting", "mortal")]

    def _start(self, role: str) -> Life:
        command = [sys.executable, str(CLIENT), role, *self._peers]
        self.every.append(Life(f"{self._folder}/client.{len(self.every)}", command, self._environment))
        return self.every[-1]

    def pause(self, life: Life, seconds: float) -> None:
        life.send(signal.SIGSTOP)
        self._resume_at[life] = time.monotonic() + seconds

    def resume(self, now: float) -> None:
        for life in [life for life, at in self._resume_at.items() if at <= now]:
            life.send(signal.SIGCONT)
            del self._resume_at[life]

    def replace_mortal(self) -> None:
        if self.lives[-1].runs:  # else the final check reports it
            self.lives[-1].kill()
            self.lives[-1] = self._start("mortal")

    def _said(self, word: str) -> Counter[str]:
        return Counter(rest for life in self.every for rest in life.said(word))

    def _ask(self, word: str, answer: str) -> None:
        for life in self.lives:
            life.tell(word)
        poll(lambda: all(life.said(answer) or not life.runs for life in self.lives), within=90, what=f"clients: {word}")

    def account(self) -> Iterator[str]:
        """Lets the clients finish their work, and yields the faults. Raises ProcessFailed if one does not answer."""
        self.resume(float("inf"))
        self._ask("stop", "stopped")
        put = self._said("put").keys()
        with suppress(ProcessFailed):
            poll(lambda: put <= self._said("got").keys(), within=90, what="all items arrive")
        self._ask("tell", "stuck")
        got = self._said("got")
        for what, wrong in (
            ("lost, or have failed without a start", put - got.keys()),
            ("refused, but delivered", self._said("refused").keys() & got.keys()),
            ("delivered twice", {item for item in got if got[item] > 1 and not item.startswith("retried ")}),
        ):
            if wrong:
                yield f"{len(wrong)} items are {what}: {sorted(wrong)[:5]}"
        yield from (f"these locks belong to nobody: {names}" for names in self._said("stuck") if names)
        yield from (f"{life.log}: the client has ended by itself" for life in self.lives if not life.runs)
        held = sorted(
            (lock, int(token), float(a), float(b)) for lock, token, a, b in map(str.split, self._said("held"))
        )
        for before, after in pairwise(held):
            if before[0] == after[0] and after[2] < before[3]:
                yield f"a lock had two holders, or their tokens are out of order: {before}, {after}"
        timeouts = 100 * self._said("timeout").total()
        print(f"  {len(got)} items and jobs, {len(held)} locks, about {timeouts} timeouts", flush=True)


def stale_reads(lives: list[Life]) -> Iterator[str]:
    """Yields a fault for each process that saw a lower count than a call which had ended before its own began."""
    seen = {life: [tuple(map(float, line.split())) for line in life.said("saw")] for life in lives}
    ended = sorted((end, count) for calls in seen.values() for count, _, end in calls)
    highest = [0.0, *accumulate((count for _, count in ended), max)]
    for life, calls in seen.items():
        if stale := [call for call in calls if call[0] < highest[bisect_left(ended, (call[1],))]]:
            yield f"{life.output}: {len(stale)} reads are stale, the first with count, begin and end {stale[0]}"
    if not highest[-1]:
        yield "the count was never raised"
    print(f"  {len(ended)} calls saw a count of up to {highest[-1]:.0f}", flush=True)


class Upheaval:
    """One run: a service, from its first start to its last command."""

    def __init__(self, folder: Path, seed: int, seconds: float, default: bool, secret: bool) -> None:
        self.rng = rng = random.Random(seed)
        size = rng.choice((3, 3, 5))
        self.timeout = 1.5 if default else rng.choice((0.3, 0.5, 1.0))
        self.replace_after = 10 * self.timeout if default else self.timeout * rng.choice((2, 4, 10))
        environment = {
            **os.environ,
            "READS": "1",
            "PAUSE": rng.choice(("0.002", "0.02")),
            "BALLAST": str(rng.choice((0, 1_000_000, 10_000_000))),
        }
        if not default:
            environment["RAFTFAST_NODE_TIMEOUT"] = str(self.timeout)
            environment["RAFTFAST_REPLACE_AFTER"] = str(self.replace_after)
            environment["RAFTFAST_REWRITE_MIN_BYTES"] = str(rng.choice((1000, 100_000)))
            environment["RAFTFAST_TRIM_KEEP"] = str(rng.choice((0, 64)))
            environment["RAFTFAST_SNAPSHOT_PIECE_BYTES"] = str(rng.choice((1 << 16, 1 << 20)))
        if rng.random() < 0.3 or secret:
            make_secret(folder / "secret")
            environment["RAFTFAST_SECRET_FILE"] = str(folder / "secret")
        self.peers: list[str] = []
        moves = rng.random() < 0.5
        self.new_name = partial(Name, folder, self.peers, environment, moves)
        self.names = [self.new_name() for _ in range(size)]
        self.clients = Clients(folder, self.peers, environment)
        self.gone: list[Name] = []
        self.lost: set[Name] = set()
        """Names that have lost their folder and do not vote again yet."""
        self.next_may_go = False
        self.faults: list[str] = []
        self.seconds = seconds
        self.began = time.monotonic()
        self.journal = (folder / "operator.log").open("w", buffering=1)
        self.steps: list[Callable[[Name], None]] = [
            *(self.crash, self.crash, self.crash_all, self.pause, self.pause, self.pause_all, self.stop),
            *(self.lose, self.lose, self.lose, self.copy, self.bring_copy_back, self.bring_lost_back, self.use_twice),
            *((self.cut_off, self.cut_off, self.mistake_name) if moves else ()),
            *(self.remove_folder, self.grow, self.shrink),
            *(self.pause_client, self.pause_client, self.crash_client),
        ]
        self.pace = rng.choice((2, 8, 30)) * self.timeout
        """Maximum time between two actions of the operator, in seconds."""
        settings = {name: value for name, value in environment.items() if name.startswith("RAFTFAST_")}
        self.note(
            f"{size} processes{' that move' if moves else ''}, at most {self.pace:g} s between actions, {settings}"
        )

    def note(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - self.began:7.2f} {text}", file=self.journal)

    # ------------------------------------------------------------------ the actions of the operator

    def later(self, name: Name, longest: float) -> None:
        name.changes_at = time.monotonic() + self.rng.choice((0, 0, 0.1, 1)) * longest * self.rng.random()

    def crash(self, name: Name) -> None:
        self.note(f"{name.folder.name}: killed")
        name.kill()
        self.later(name, 2 * self.replace_after)

    def crash_all(self, name: Name) -> None:
        for each in self.names:
            self.crash(each)

    def pause(self, name: Name) -> None:
        if name.life is None or name.paused:
            return
        seconds = self.rng.choice((0.5 * self.timeout, 3 * self.timeout, 1.2 * self.replace_after))
        self.note(f"{name.folder.name}: paused for {seconds:.1f} s")
        name.life.send(signal.SIGSTOP)
        name.paused = True
        name.changes_at = time.monotonic() + seconds

    def pause_all(self, name: Name) -> None:
        """Pauses all processes, like a suspended machine."""
        for each in self.names:
            self.pause(each)

    def pause_client(self, name: Name) -> None:
        life = self.rng.choice(self.clients.lives)
        seconds = self.rng.choice((0.5, 4, 20)) * self.timeout
        self.note(f"{life.log.stem}: paused for {seconds:.1f} s")
        self.clients.pause(life, seconds)

    def crash_client(self, name: Name) -> None:
        self.note(f"{self.clients.lives[-1].log.stem}: killed")
        self.clients.replace_mortal()

    def cut_off(self, name: Name) -> None:
        """Blocks all data to this process for a while. The process can still reach the others."""
        if name.proxy is not None and name.proxy.is_open.is_set():
            seconds = self.rng.choice((0.5 * self.timeout, 3 * self.timeout, 1.2 * self.replace_after))
            self.note(f"{name.folder.name}: isolated for {seconds:.1f} s")
            name.proxy.is_open.clear()
            name.opens_at = time.monotonic() + seconds

    def stop(self, name: Name) -> None:
        if name.life is not None and not name.paused:
            self.note(f"{name.folder.name}: stopped")
            name.asked_to_end = True
            name.life.send(signal.SIGTERM)
            self.later(name, self.replace_after)

    def may_lose(self, name: Name) -> bool:
        return len(self.lost | {name}) <= (len(self.names) - 1) // 2

    def lose(self, name: Name) -> None:
        if not self.may_lose(name):
            return
        self.note(f"{name.folder.name}: killed, and its folder is lost")
        name.kill()
        self.take_away(name)
        self.later(name, 2 * self.replace_after)

    def take_away(self, name: Name) -> None:
        self.lost.add(name)
        if COPIED in name.may_end_by:
            shutil.rmtree(name.folder)
        elif name.folder.exists():
            name.aside = name.new_place("lost")
            name.folder.rename(name.aside)
        name.may_end_by = ()

    def copy(self, name: Name) -> None:
        """Copies the folder, while the process runs or not. If a file disappears meanwhile, there is no copy."""
        copying: list[str | Path] = ["cp", "-a", name.folder, place := name.new_place("copy")]
        if not subprocess.run(copying, stderr=subprocess.DEVNULL, check=False).returncode:
            name.copies.append(place)

    def bring_copy_back(self, name: Name) -> None:
        """Restores an old copy of the folder, as from a backup."""
        if name.copies and self.may_lose(name):
            self.note(f"{name.folder.name}: killed, and an old copy of its folder is restored")
            name.kill()
            self.take_away(name)
            subprocess.run(["cp", "-a", name.copies.pop(), name.folder], check=True)
            name.may_end_by = (COPIED,)
            self.later(name, self.replace_after)

    def bring_lost_back(self, name: Name) -> None:
        """Brings a lost folder back."""
        if name.aside is not None and self.may_lose(name):
            self.note(f"{name.folder.name}: killed, and its lost folder is restored")
            name.kill()
            found = name.aside
            name.aside = None
            self.take_away(name)
            found.rename(name.folder)
            name.may_end_by = REPLACED
            self.later(name, self.replace_after)

    def use_twice(self, name: Name) -> None:
        if not name.is_ready:
            return
        self.note(f"{name.folder.name}: started twice")
        first = name.lives[-1]
        second = name.new_life(name.port())
        try:
            while second.runs and first.runs:
                time.sleep(0.02)
                self.look()
        finally:
            second.kill()  # it may have got the folder, if the first one has ended meanwhile
        if first.runs and IN_USE not in second.log.read_text():
            self.faults.append(f"{second.log}: it ended, but did not say that the folder {IN_USE}")

    def mistake_name(self, name: Name) -> None:
        """Gives this name to another process with its own folder. Half of the time, the proxy leads to that process."""
        if name.proxy is None or name.double is not None or not (name.is_ready and self.may_lose(name)):
            return
        seconds = self.rng.choice((0.5, 2)) * self.replace_after
        self.note(f"{name.folder.name}: another process has its name for {seconds:.1f} s")
        self.lost.add(name)  # the other process may take its place, and will be ended
        name.may_be_replaced = REPLACED
        port = name.port()
        name.double = name.new_life(port, name.new_place("double"))
        name.is_found_out_at = time.monotonic() + seconds
        if self.rng.random() < 0.5:
            name.proxy.target_port = port

    def find_out(self, name: Name) -> None:
        if name.double is not None:
            self.note(f"{name.folder.name}: the other process is killed, and this one starts again")
            name.double.kill()
            name.double = None
            name.changes_at = 0.0
            name.kill()

    def grow(self, name: Name) -> None:
        """Adds a process. The others get the longer list of peers at their next start."""
        if name.is_ready and not self.lost and len(self.names) < MAX_NAMES:
            self.names.append(self.new_name())
            self.lost.add(self.names[-1])
            self.note(f"{self.names[-1].folder.name}: added")

    def shrink(self, name: Name) -> None:
        """Removes a process for good, and tells another one to forget it."""
        others = [each for each in self.names if each is not name]
        if self.lost or len(others) < 3 or not all(each.is_ready for each in others):
            return
        self.note(f"{name.folder.name}: killed, and will be forgotten")
        name.kill()
        name.may_be_replaced = REPLACED
        life = others[0].lives[-1]
        before = len(life.said("forgot"))
        life.tell(f"forget {name.name}")
        while life.runs and len(life.said("forgot")) == before:
            time.sleep(0.02)
        answer = life.said("forgot")[before:]
        if answer == [""]:
            self.names.remove(name)
            self.peers.remove(name.name)
            self.gone.append(name)
        else:  # the process is started again
            self.note(f"{name.folder.name}: not forgotten: {answer}")

    def remove_folder(self, name: Name) -> None:
        """Removes the folder of a running process, which must create it again."""
        if name.is_ready and name.folder.exists() and self.may_lose(name):
            self.note(f"{name.folder.name}: its folder is removed while it runs")
            self.lost.add(name)
            gone = name.new_place("removed")
            name.folder.rename(gone)
            shutil.rmtree(gone)

    # ------------------------------------------------------------------ the checks during a run

    def look(self) -> None:
        """Starts and resumes the processes that are due, and handles those that have ended."""
        now = time.monotonic()
        self.clients.resume(now)
        for name in self.names:
            life = name.life
            if name.proxy is not None and now >= name.opens_at:
                name.proxy.is_open.set()
            if now >= name.is_found_out_at:
                self.find_out(name)
            if life is None and name.lives and not name.asked_to_end:
                self.ended(name, name.lives[-1])
            elif now < name.changes_at:
                continue
            elif life is None:
                self.note(f"{name.folder.name}: started")
                name.start()
            elif name.paused:
                self.note(f"{name.folder.name}: resumed")
                life.send(signal.SIGCONT)
                name.paused = False
            elif name in self.lost and name.is_ready and name.has_folder and name.double is None:
                self.note(f"{name.folder.name}: votes again")
                self.lost.discard(name)
                self.next_may_go = True

    def ended(self, name: Name, life: Life) -> None:
        """Handles a process that has ended by itself. Its last words tell the operator what to do."""
        last = life.log.read_text().splitlines()[-1:]
        self.note(f"{name.folder.name}: ended by itself with {last}")
        if not any(text in line for line in last for text in (*name.may_end_by, *name.may_be_replaced)):
            self.faults.append(f"{life.log}: it ended by itself with {last}")
        self.take_away(name)
        name.asked_to_end = True

    def run(self) -> None:
        for name in self.names:
            self.later(name, 3 * self.timeout)
        end = time.monotonic() + self.seconds
        while time.monotonic() < end and not self.faults:
            pause = time.monotonic() + self.rng.choice((0.01, 0.1, 1, 1)) * self.pace * self.rng.random()
            self.next_may_go = False
            while time.monotonic() < pause and not self.next_may_go:
                self.look()
                time.sleep(0.02)
            step = self.lose if self.next_may_go else self.rng.choice(self.steps)
            step(self.rng.choice(self.names))
        self.faults += self.calm()

    # ------------------------------------------------------------------ the checks at the end

    def calm(self) -> Iterator[str]:
        """Leaves all processes running without further actions, and yields the faults that it finds."""
        self.note("final check")
        began = time.monotonic()
        for name in self.names:
            name.changes_at = min(name.changes_at, began + self.timeout)
            name.opens_at = name.is_found_out_at = began

        def all_ready() -> bool:
            self.look()
            are_members = all(name.is_ready and name.lives[-1].said("members")[-1:] == [whole] for name in self.names)
            return not self.lost and are_members

        whole = f"{len(self.names)} {len(self.names)}"
        patience = 60 + 10 * self.replace_after
        try:
            poll(all_ready, within=patience, what="all processes are ready")
            lives = [name.lives[-1] for name in self.names]
            before = {life: len(life.said("done")) for life in lives}
            self.until_all(lives, lambda life: len(life.said("done")) >= before[life] + SOME, "commands are answered")
            for word, answer in (("stop", "stopped"), ("tell", "holds")):
                for life in lives:
                    life.tell(word)
                self.until_all(lives, partial(Life.said, word=answer), answer)
            yield from self.clients.account()
        except ProcessFailed as error:
            yield str(error)
            yield from (
                f"{name.folder.name}: {name.life.said('ready')[-1:] if name.life else 'down'}" for name in self.names
            )
            return
        self.note(f"all ready after {time.monotonic() - began:.1f} s")
        every = [life for name in (*self.names, *self.gone) for life in name.lives]
        done = {command for life in every for command in life.said("done")}
        refused = {command for life in every for command in life.said("refused")}
        for life in lives:
            held = life.said("holds")[-1].split()
            for what, wrong in (
                ("lost", done - set(held)),
                ("refused, but stored", refused & set(held)),
                (
                    "stored twice",
                    {command for command in held if held.count(command) > 1} if len(held) > len(set(held)) else (),
                ),
            ):
                if wrong:
                    yield f"{life.log}: {len(wrong)} commands are {what}: {sorted(wrong)[:5]}"
        if len(clusters := {cluster for life in every for cluster in life.said("cluster")}) != 1:
            yield f"there were {len(clusters)} clusters: {clusters}"
        print(f"  {len(done)} commands, {len(refused)} refused, {len(every)} processes", flush=True)
        if not any(life.said("saw") for life in every):
            yield "no member has completed a read"
        yield from stale_reads([*every, *self.clients.every])

    def until_all(self, lives: list[Life], condition: Callable[[Life], object], what: str) -> None:
        poll(lambda: all(map(condition, lives)), within=60, what=what)

    def end(self) -> None:
        for name in (*self.names, *self.gone):
            for life in (*name.lives, *([name.double] if name.double else [])):
                life.kill()
        for life in self.clients.every:
            life.kill()
        self.journal.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of one run before the final check (60)")
    parser.add_argument("--seed", type=int, help="run once, with this seed")
    parser.add_argument("--default", action="store_true", help="use the default settings of a service")
    parser.add_argument("--secret", action="store_true", help="give every service a secret, not only some")
    parser.add_argument("--keep", action="store_true", help="keep the output of the processes even without faults")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that `finally` ends all processes
    end = time.monotonic() + 60 * options.minutes
    while time.monotonic() < end:
        seed = random.SystemRandom().randrange(1 << 32) if options.seed is None else options.seed
        folder = Path(tempfile.mkdtemp(prefix="raftfast-upheaval-"))
        print(f"seed {seed} in {folder}", flush=True)
        upheaval = Upheaval(folder, seed, options.seconds, options.default, options.secret)
        try:
            upheaval.run()
        finally:
            upheaval.end()
        if upheaval.faults:
            print("\n".join(upheaval.faults))
            return 1
        if not options.keep:
            shutil.rmtree(folder)
        if options.seed is not None:
            break
    print("no faults")
    return 0


if __name__ == "__main__":
    sys.exit(main())
