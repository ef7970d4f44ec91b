"""Three members with a `LargeDict` compact under load, lose their leader, and send a snapshot to a new member.

The leader reads all values meanwhile.
"""

from __future__ import annotations

import os
import secrets
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast.cli.node_process import HOST, poll, unused_ports
from service_process import Process

SCRIPT = Path(__file__).with_name("shop_service.py")
RECORDS = int(os.environ.get("LARGE_RECORDS", "20000"))


def all_write(members: list[Process]) -> None:
    for member, before in [(each, len(each.said("wrote"))) for each in members]:
        member.until_it_says("wrote", before + 10)


@pytest.mark.slow
def test_new_member_gets_every_acknowledged_write(tmp_path: Path, started: list[Process]) -> None:
    peers = [f"{HOST}:{port}" for port in unused_ports(3)]
    common = {"RAFTFAST_PEERS": ",".join(peers), "RAFTFAST_SECRET": secrets.token_hex(), "LARGE_RECORDS": str(RECORDS)}

    def start(address: str) -> Process:
        folder = tmp_path / f"member-{len(started)}"
        place = {"RAFTFAST_DIR": str(folder), "RAFTFAST_LISTEN": address}
        started.append(Process(SCRIPT, folder.with_suffix(".out"), common | place))
        return started[-1]

    def leader() -> Process:
        found: list[Process] = []

        def has_leader() -> bool:
            found.extend(each for each in members if each.status()["leads"])
            return bool(found)

        poll(has_leader, within=PATIENCE, what="a leader")
        return found[0]

    members = [start(peer) for peer in peers]
    poll(lambda: all(each.status()["voters"] == 3 for each in members), within=PATIENCE, what="three voters")
    while members[0].ask("fill") < RECORDS:  # in steps, because each answer must come within PATIENCE
        pass
    for member in members:
        member.ask("write")
    reader = leader()
    reader.ask("read")
    for member in members:
        all_write(members)
        member.ask("compact")
    reader.until_it_says("scanned", 1)
    assert {count for (count,) in reader.said("scanned")} == {RECORDS}

    lost = leader()
    lost.kill()
    members.remove(lost)
    all_write(members)
    new = start(lost.environment["RAFTFAST_LISTEN"])
    members.append(new)
    new.ask("write")
    all_write(members)
    assert new.status()["caught_up_by"] == "snapshot"

    for member in members:
        member.ask("rest")
    contents = new.ask("contents")
    acknowledged = {label for each in started for (labels,) in each.said("wrote") for label in labels}
    stored = set(contents["labels"])
    assert contents["records"] == RECORDS
    assert acknowledged - stored == set()
    assert len(stored) == len(contents["labels"]), "a command was applied twice"
    poll(lambda: len({each.ask("digest") for each in members}) == 1, within=PATIENCE, what="equal digests")
    assert [error for each in started for (error,) in each.said("failed") if "CommandFailed" in error] == []
