"""Three members on small disks and two clients write through a full disk, a snapshot and a restore."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from real_cluster import PATIENCE
from service_process import Process

from raftfast.cli.node_process import HOST, poll, unused_ports

SCRIPT = Path(__file__).with_name("ledger_service.py")
RESERVE = 4 << 20
SETTINGS = {"RAFTFAST_DISK_RESERVE_BYTES": str(RESERVE), "RAFTFAST_MAX_LOG_BYTES": "256KiB"}


def all_write(processes: list[Process], count: int = 10) -> None:
    for process, before in [(each, len(each.said("read"))) for each in processes]:
        process.until_it_says("read", before + count)


def raftfast(*arguments: object) -> None:
    subprocess.run([sys.executable, "-m", "raftfast", *map(str, arguments)], check=True, capture_output=True)


def test_no_write_fails_and_no_client_returns_a_wrong_value(
    tmp_path: Path, mount_disk: Callable[[str, int], Path], started: list[Process]
) -> None:
    secret = tmp_path / "cluster.secret"
    backup = tmp_path / "backup"
    raftfast("secret", secret)
    peers = [f"{HOST}:{port}" for port in unused_ports(3)]
    common = SETTINGS | {"RAFTFAST_PEERS": ",".join(peers), "RAFTFAST_SECRET_FILE": str(secret)}
    disks = [mount_disk(f"disk-{number}", 24 << 20) for number in range(3)]
    for disk, peer in zip(disks, peers, strict=True):
        place = {"RAFTFAST_DIR": str(disk / "data"), "RAFTFAST_LISTEN": peer}
        started.append(Process(SCRIPT, tmp_path / f"member-{disk.name}.out", common | place))
    started += [Process(SCRIPT, tmp_path / f"client-{n}.out", common | {"RAFTFAST_MODE": "client"}) for n in range(2)]
    members = started[:3]
    clients = started[3:]
    all_write(started)

    leader = next(member for member in members if member.status()["leads"])
    full = disks[members.index(leader)]

    def hands_over() -> bool:
        """Fills the disk again each time: if the log is long already, its compaction ends the first shortage."""
        with (full / "other").open("ab") as other:
            other.write(bytes(max(0, shutil.disk_usage(full).free - RESERVE * 3 // 4)))
        return not leader.status()["leads"]

    poll(hands_over, within=PATIENCE, what="the leader hands over")
    all_write(started, 20)
    (full / "other").unlink()  # the majority will need this voter

    def has_space() -> bool:
        return "the disk has enough space again" in leader.log.read_text().rpartition("are needed")[2]

    poll(has_space, within=PATIENCE, what="the shortage ends")

    away = next(member for member in members if member is not leader and not member.status()["leads"])
    away.kill()
    all_write([each for each in started if each is not away], 30)
    away.start()
    all_write(started)
    assert away.status()["caught_up_by"] == "snapshot"

    raftfast("backup", peers[members.index(away)], "--out", backup, "--secret-file", secret)
    all_write(started)
    assert [each.said("failed") for each in started] == [[]] * 5

    for member in members:
        member.kill()
    for client in clients:
        client.until_it_says("failed", 1)  # nothing of the old cluster is on its way any more
    written_before = [len(each.said("wrote")) for each in started]
    old_places = sorted(place for each in started for _, place in each.said("wrote"))
    assert len(set(old_places)) == len(old_places)
    for disk in disks:
        shutil.rmtree(disk / "data")
    raftfast("restore", backup, "--dir", disks[0] / "data")
    for member in members:
        member.start()
    all_write(members)
    for client in clients:
        assert client.process.wait(PATIENCE) == 1
        assert "restored" in client.log.read_text().splitlines()[-1]
        client.kill()
        client.start()
    all_write(started)

    new = [
        written for each, before in zip(started, written_before, strict=True) for written in each.said("wrote")[before:]
    ]
    labels = members[0].status()["labels"]
    assert [label for label, place in new if labels[place] != label] == []
    assert min(place for _, place in new) < old_places[-1], "the old cluster had gone on after the backup"
    assert [pair for each in started for pair in each.said("read") if pair[0] != pair[1]] == []
