"""Members with a `LargeDict` send a snapshot to a new member under load.

Before that they compact and lose their leader, or all of them have busy event loops.
"""

from __future__ import annotations

import os
import secrets
from pathlib import Path

import pytest
from real_cluster import PATIENCE
from service_process import Process

from raftfast.cli.node_process import HOST, poll, unused_ports

SCRIPT = Path(__file__).with_name("shop_service.py")
RECORDS = int(os.environ.get("LARGE_RECORDS", "20000"))


def all_write(members: list[Process]) -> None:
    for member, before in [(each, len(each.said("wrote"))) for each in members]:
        member.until_it_says("wrote", before + 10)


class Shop:
    """Three members that are filled, and write. `members` has those that run."""

    def __init__(self, folder: Path, started: list[Process], records: int, pass_seconds: float = 0.0) -> None:
        self._folder = folder
        self._started = started
        self._records = records
        *self._peers, self.spare_address = (f"{HOST}:{port}" for port in unused_ports(4))
        self._environment = {
            "RAFTFAST_SECRET": secrets.token_hex(),
            "LARGE_RECORDS": str(records),
            "PASS_SECONDS": str(pass_seconds),
            **({"RAFTFAST_TRIM_KEEP": "8"} if pass_seconds else {}),  # busy members write few entries a second
        }
        self.members: list[Process] = []
        for peer in self._peers:
            self._start(peer)
        poll(lambda: all(each.status()["voters"] == 3 for each in self.members), within=PATIENCE, what="three voters")
        while self.members[0].ask("fill") < records:  # in steps, because each answer must come within PATIENCE
            pass
        for member in self.members:
            member.ask("write")

    def _start(self, address: str) -> Process:
        folder = self._folder / f"member-{len(self._started)}"
        peers = ",".join(sorted({*self._peers, address}))
        place = {"RAFTFAST_DIR": str(folder), "RAFTFAST_LISTEN": address, "RAFTFAST_PEERS": peers}
        member = Process(SCRIPT, folder.with_suffix(".out"), self._environment | place)
        self._started.append(member)
        self.members.append(member)
        return member

    def leader(self) -> Process:
        found: list[Process] = []

        def has_leader() -> bool:
            found.extend(each for each in self.members if each.status()["leads"])
            return bool(found)

        poll(has_leader, within=PATIENCE, what="a leader")
        return found[0]

    def add_member(self, address: str) -> None:
        """Starts a member with an empty folder while the others write. It must catch up by InstallSnapshot."""
        all_write(self.members)
        poll(lambda: all(each.status()["has_trimmed"] for each in self.members), within=PATIENCE, what="trimmed logs")
        new = self._start(address)
        new.ask("write")
        all_write(self.members)
        assert new.status()["caught_up_by"] == "snapshot"

    def check_newest_member(self) -> None:
        """Ends the writes. That member must have each acknowledged one once, and the digest of the others."""
        for member in self.members:
            member.ask("rest")
        contents = self.members[-1].ask("contents")
        acknowledged = {label for each in self._started for (labels,) in each.said("wrote") for label in labels}
        stored = set(contents["labels"])
        assert contents["records"] == self._records
        assert acknowledged - stored == set()
        assert len(stored) == len(contents["labels"]), "a command was applied twice"
        poll(lambda: len({each.ask("digest") for each in self.members}) == 1, within=PATIENCE, what="equal digests")
        assert [error for each in self._started for (error,) in each.said("failed") if "CommandFailed" in error] == []


@pytest.mark.slow
def test_new_member_gets_every_acknowledged_write(tmp_path: Path, started: list[Process]) -> None:
    shop = Shop(tmp_path, started, RECORDS)
    reader = shop.leader()
    reader.ask("read")
    for member in shop.members:
        all_write(shop.members)
        member.ask("compact")
    reader.until_it_says("scanned", 1)
    assert {count for (count,) in reader.said("scanned")} == {RECORDS}
    lost = shop.leader()
    lost.kill()
    shop.members.remove(lost)
    shop.add_member(lost.environment["RAFTFAST_LISTEN"])
    shop.check_newest_member()


@pytest.mark.slow
def test_busy_member_catches_up_with_a_busy_leader(tmp_path: Path, started: list[Process]) -> None:
    shop = Shop(tmp_path, started, 10_000, pass_seconds=0.025)
    for member in shop.members:
        member.ask("compact")
    shop.add_member(shop.spare_address)
    shop.check_newest_member()
