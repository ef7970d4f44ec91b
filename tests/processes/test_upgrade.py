"""A busy service goes from raftfast 0.19 to level 7, and through deploys, a lost directory and a restore."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest
from real_cluster import NODE_TIMEOUT_MS, PATIENCE
from service_process import Process

from earlier_releases import unpack_release
from raftfast.cli.node_process import HOST, poll, unused_ports
from releases import release

SCRIPT = Path(__file__).with_name("upgraded_service.py")
LAST_OF_LEVEL_6 = "19c08ff"
KINDS = ("command", "key", "amount", "job", "delayed job", "turn")
PROGRAM = """
from dataclasses import dataclass, field

import raftfast


@dataclass
class Link:
    label: int
    back: "Link | None" = field(default=None, compare=False)


@dataclass
class Entry:
    label: int
    is_marked: bool = False
    note: str = ""  # since 2


class Ledger(raftfast.State):  # until 1
class Ledger(raftfast.State, version=2):  # since 2
    labels: list[int]
    entries: list[Entry]
    by_label: dict[int, Entry]
    rows: raftfast.LargeDict[int, Entry]
    links: dict[int, Link]
    tips: dict[int, int]
    additions: int = 0  # since 2
    in_order = raftfast.Index[int, Entry]("rows", "label")  # since 3

    @raftfast.command
    def add(self, label: int) -> None:
        self.additions += 1  # since 2
        self._add_1(label)  # since 2

    @add.before(2)  # since 2
    def _add_1(self, label: int) -> None:  # since 2
        entry = Entry(label)
        self.labels.append(label)  # until 1
        self.labels.extend([label])  # since 2
        self.entries.append(entry)
        self.by_label[label] = entry  # until 3
        self.by_label.update({label: entry})  # since 4
        self.rows[label] = entry
        if label % 10 == 0:
            link = self.links[label] = Link(label)
            link.back = Link(-label, link)

    @raftfast.command
    def tip(self, label: int) -> int:
        self.tips[label] = 1  # until 4
        self.tips[label] = 2  # since 5
        return self.tips[label]

    @raftfast.command
    def mark(self) -> None:
        for entry in self.entries:
            entry.is_marked = True
"""
VERSIONED, INDEXED, REWRITTEN, FIXED = 2, 3, 4, 5
"""The releases of `PROGRAM` after the first."""


class Service:
    """Three members and two clients, and what they have acknowledged."""

    def __init__(self, folder: Path, started: list[Process]) -> None:
        self.folder = folder
        self.processes = started
        (folder / "0.19").mkdir()
        self.old = unpack_release(LAST_OF_LEVEL_6, folder / "0.19")["PYTHONPATH"]
        for number in range(1, FIXED + 1):
            (folder / f"program-{number}").mkdir()
            shutil.copy(release(number, PROGRAM).__file__, folder / f"program-{number}/program.py")
        self.secret = folder / "cluster.secret"
        raftfast("secret", self.secret)
        self.peers = [f"{HOST}:{port}" for port in unused_ports(3)]
        common = self._code(is_old=True, program=1) | {
            "RAFTFAST_PEERS": ",".join(self.peers),
            "RAFTFAST_SECRET_FILE": str(self.secret),
            "RAFTFAST_NODE_TIMEOUT": f"{NODE_TIMEOUT_MS}ms",
            "RAFTFAST_REPLACE_AFTER": f"{3 * NODE_TIMEOUT_MS}ms",
            "RAFTFAST_MAX_LOG_BYTES": "256KiB",
        }
        for number, peer in enumerate(self.peers):
            place = {"RAFTFAST_DIR": str(folder / f"data-{number}"), "RAFTFAST_LISTEN": peer}
            started.append(Process(SCRIPT, folder / f"member-{number}.out", common | place))
        for number in range(2):
            started.append(Process(SCRIPT, folder / f"client-{number}.out", common | {"RAFTFAST_MODE": "client"}))
        self.members = started[:3]
        self.clients = started[3:]
        self.differences: Counter[Path] = Counter()
        """The signs of a repair that a real change of a command has caused."""
        self.all_write()

    def _code(self, *, is_old: bool, program: int) -> dict[str, str]:
        package = self.old if is_old else os.environ.get("PYTHONPATH")
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self.folder / f"program-{program}"), package]))}

    def restart(
        self, process: Process, *, kill: bool, is_old: bool = False, program: int = 1, max_level: int | None = None
    ) -> None:
        if not kill:
            process.process.stdin.close()
            assert process.process.wait(PATIENCE) == 0
        process.kill()
        process.environment |= self._code(is_old=is_old, program=program)
        process.environment.pop("RAFTFAST_MAX_LEVEL", None)
        if max_level:
            process.environment["RAFTFAST_MAX_LEVEL"] = str(max_level)
        process.start()
        assert process.status()["package"].startswith(str(self.folder)) == is_old
        self.all_write(("command", "key"))

    def until(self, condition: Callable[[], bool], what: str) -> None:
        def holds() -> bool:
            assert [each.output.name for each in self.processes if each.process.poll() is not None] == []
            return condition()

        poll(holds, within=PATIENCE, what=what)

    def all_write(self, kinds: tuple[str, ...] = KINDS) -> None:
        """Waits until each process has made a further write of each kind."""
        for process, before in [(each, len(each.said("wrote"))) for each in self.processes]:
            self.until(
                lambda process=process, before=before: {kind for kind, _ in process.said("wrote")[before:]} >= {*kinds},
                f"{process.output.name} writes",
            )

    def leader(self) -> Process:
        found: list[Process] = []

        def leads() -> bool:
            found.extend(each for each in self.members if each.status()["leads"])
            return bool(found)

        self.until(leads, "a member leads")
        return found[0]

    def until_all_vote(self) -> None:
        ids = sorted(each.status()["id"] for each in self.members)
        self.until(lambda: all(each.status()["voters"] == ids for each in self.members), "all members vote")

    def acknowledged(self, skipped: dict[Process, int] | None = None) -> dict[str, set[int]]:
        """Returns the labels of the writes by kind, without the first `skipped` writes of each process."""
        labels = defaultdict(set)
        for process in self.processes:
            for kind, label in process.said("wrote")[skipped[process] if skipped else 0 :]:
                labels[kind].add(label)
        return labels

    def check(self, *expected: dict[str, set[int]]) -> dict[str, list[int]]:
        """Checks that all processes have one state with these writes, and that none has differed. Returns it."""

        def comparisons() -> int:
            return sum(each.status()["comparisons"] for each in self.members)

        before = comparisons()
        self.until(lambda: comparisons() >= before + 2, "the leader compares the states")
        for process in self.processes:
            process.ask("pause")
        state: dict[str, list[int]] = {}
        written = {kind: set().union(*(each[kind] for each in expected)) for kind in KINDS}

        def has_settled() -> bool:
            state.update(self.members[0].ask("contents"))
            has_work = state["brief key"] or written["job"] - set(state["job"])
            return not has_work and all(each.ask("contents") == state for each in self.processes[1:])

        self.until(has_settled, "all jobs are done, the brief keys have expired, and all processes have one state")
        for kind in KINDS:
            assert written[kind] - set(state[kind]) == set(), f"lost: {kind}"
            assert len(set(state[kind])) == len(state[kind]), f"doubled: {kind}"
        for process in self.processes:
            assert not process.ask("migrate")
            assert not process.ask("is_lock_free")
            assert not any(process.ask("add_equal_amounts"))
            process.ask("resume")
        assert self.count_differences() - self.differences == Counter()
        assert state["linked"] == [label for label in state["command"] if label % 10 == 0]
        return state

    def count_differences(self) -> Counter[Path]:
        """Counts the warnings about different states in each log, and the backups of repairs."""
        warnings = {each.log: each.log.read_text().count("different states") for each in self.processes}
        return Counter(warnings) + Counter(self.folder.glob("data-*/differed-*"))


def raftfast(*arguments: object) -> None:
    subprocess.run([sys.executable, "-m", "raftfast", *map(str, arguments)], check=True, capture_output=True)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("cached_bytecode")
def test_no_write_is_lost_and_no_member_is_repaired(tmp_path: Path, started: list[Process]) -> None:
    service = Service(tmp_path, started)
    members, clients = service.members, service.clients
    service.until_all_vote()
    assert clients[0].ask("migrate")
    clients[0].ask("abandon_lock")
    service.restart(clients[0], kill=True, is_old=True)
    service.restart(service.leader(), kill=True, is_old=True)

    # An upgrade at level 6, in which a member goes back.
    for member, kill in zip(members, (False, True, False), strict=True):
        service.restart(member, kill=kill, max_level=6)
    back = service.leader()
    service.restart(back, kill=True, is_old=True)
    service.all_write()
    service.restart(back, kill=False, max_level=6)
    for client, kill in zip(clients, (True, False), strict=True):
        service.restart(client, kill=kill)
    service.check(service.acknowledged())

    # At the step to level 7, members have restored their snapshots at different times.
    for member in members:
        assert member.status()["level"] == 6
        service.restart(member, kill=member is members[1])
    service.until(lambda: all(each.status()["level"] == 7 for each in started), "level 7")
    service.all_write(("command",))
    service.restart(service.leader(), kill=True)
    service.check(service.acknowledged())

    # A deploy. The killed member has answered calls of a command that has changed.
    for process in started:
        service.restart(process, kill=process in (members[1], clients[0]), program=VERSIONED)
    service.until(lambda: all(each.status()["is_agreed"] for each in members), "the agreement on the program")
    service.all_write()

    # An index and a rewrite, without a version.
    for program in (INDEXED, REWRITTEN):
        for process in started:
            service.restart(process, kill=process is members[program % 3], program=program)
    state = service.check(service.acknowledged())
    assert state["in order"] == sorted(state["command"])

    # A real fix without a version. Calls on a process with other code may fail, but each answer holds.
    tips = []
    for process in started:
        service.restart(process, kill=process is members[1], program=FIXED)
        tips += filter(None, (each.ask("tip") for each in started))
        service.all_write(("command",))
    service.differences = service.count_differences()
    state = service.check(service.acknowledged())
    assert [tip for tip in tips if tip not in state["tips"]] == []
    assert {amount for _, amount in tips} == {1, 2}

    # A member loses its directory.
    lost = service.leader()
    lost.kill()
    shutil.rmtree(lost.environment["RAFTFAST_DIR"])
    service.restart(lost, kill=True, program=FIXED)
    service.until_all_vote()
    service.check(service.acknowledged())

    # All members lose theirs, some writes after a backup.
    backed_up = service.acknowledged()
    backup = tmp_path / "backup"
    raftfast("backup", service.peers[members.index(lost)], "--out", backup, "--secret-file", service.secret)
    service.all_write(("command",))
    for process in started:
        process.kill()
    written = {each: len(each.said("wrote")) for each in started}
    for member in members:
        shutil.rmtree(member.environment["RAFTFAST_DIR"])
    raftfast("restore", backup, "--dir", members[0].environment["RAFTFAST_DIR"])
    for process in started:
        process.start()
    service.all_write()
    service.until_all_vote()
    clients[0].ask("mark")
    state = service.check(backed_up, service.acknowledged(written))

    # Objects that either release has shared are still shared.
    assert state["marked"] == state["marked rows"]
    assert backed_up["command"] <= set(state["marked"])
