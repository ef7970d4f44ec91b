"""Clusters of real Valkey servers and nodes. `KILLS=100` and `PARTITIONS=20` make the runs with faults longer."""

import os
import random
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
import trustme

from mixed_processes import SERVER, Process, Processes, agree, compact, leader_of, server_tls_flags, until
from raftfast.cli.node_process import HOST
from raftfast.valkey.resp.replies import ReplyError

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(not SERVER, reason="RAFT_VALKEY_SERVER names no Valkey server with the Raft bus"),
]


@pytest.fixture
def world(tmp_path: Path) -> Iterator[Processes]:
    with Processes(tmp_path) as processes:
        yield processes


def all_write(members: Sequence[Process], first_slot: int = 0) -> None:
    for slot, member in enumerate(members, first_slot):
        until("a change", lambda: member.call("CLUSTER", "ADDSLOTS", slot) == "OK")  # noqa: B023
    agree(members)


def copy_a_key(primary: Process, replica: Process) -> None:
    until("a link", lambda: "master_link_status:up" in replica.text("INFO", "replication"))
    until("a write", lambda: primary.call("SET", "key", "value") == "OK")
    until("a copy", lambda: replica.call("DBSIZE") == 1)


def slots_in(words: list[str]) -> set[int]:
    ranges = (word.split("-") for word in words)
    return {slot for ends in ranges for slot in range(int(ends[0]), int(ends[-1]) + 1)}


@contextmanager
def changing_slots(members: Sequence[Process]) -> Iterator[dict[int, str]]:
    """Has each member take new slots. At the end, all must show each acknowledged slot at its owner."""
    acknowledged: dict[int, str] = {}
    slots = count()
    is_over = threading.Event()

    def take(member: Process) -> None:
        while not is_over.wait(0.1):
            with suppress(OSError, ReplyError), member.client() as client:  # the outcome is unknown
                slot = next(slots)
                if client.call("CLUSTER", "ADDSLOTS", slot) == "OK":
                    acknowledged[slot] = member.node_id

    threads = [threading.Thread(target=take, args=(member,)) for member in members]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    all_write(members, 16300)
    owners = {slot: row[0] for row in agree(members) for slot in slots_in(row[4])}
    assert {slot: owners.get(slot) for slot in acknowledged} == acknowledged
    print(f"{len(acknowledged)} acknowledged changes, none lost")


def wait_for_changes(acknowledged: dict[int, str], members: Sequence[Process]) -> None:
    """Waits until each of the members has acknowledged a further change."""
    before = len(acknowledged)
    wanted = {member.node_id for member in members}
    until("changes at each member", lambda: wanted <= set(list(acknowledged.values())[before:]))


@pytest.mark.parametrize(("makes", "new"), [("vvv", "r"), ("rrr", "v")])
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_each_make_joins_the_other(world: Processes, makes: str, new: str, by_snapshot: bool) -> None:
    members = world.form(makes)
    if by_snapshot:
        compact(members)
    joiner = world.start(new)
    joiner.meet(members[1]) if by_snapshot else members[1].meet(joiner)
    all_write([*members, joiner])
    assert any("nstalled snapshot" in line or "snapshot from" in line for line in joiner.log_lines()) is by_snapshot


@pytest.mark.parametrize("makes", ["vrr", "rvv"])
def test_no_change_is_lost_while_leaders_are_killed(world: Processes, makes: str) -> None:
    members = world.form(makes)
    killed: Counter[str] = Counter()
    with changing_slots(members) as acknowledged:
        for _ in range(int(os.environ.get("KILLS", "8")) // 2):
            wait_for_changes(acknowledged, members)
            leader = leader_of(members)
            leader.kill()
            killed[leader.make] += 1
            wait_for_changes(acknowledged, [each for each in members if each is not leader])
            leader.run()
    print(f"killed leaders by make: {dict(killed)}")


@pytest.mark.parametrize("makes", ["vrrvr", "rvvrv"])
def test_no_change_is_lost_in_partitions(world: Processes, makes: str) -> None:
    world.has_gates = True
    members = world.form(makes)
    source = random.Random(makes)
    parted: Counter[str] = Counter()
    with changing_slots(members) as acknowledged:
        for _ in range(int(os.environ.get("PARTITIONS", "4")) // 2):
            wait_for_changes(acknowledged, members)
            until("five voters", lambda: not any("learner" in row[1] for each in members for row in each.table()))
            leader = leader_of(members)
            parted[leader.make] += 1
            minority = {leader, source.choice(members)}
            majority = [each for each in members if each not in minority]
            world.apart.update(frozenset((one.node_id, other.node_id)) for one in minority for other in majority)
            leader_of(majority)
            wait_for_changes(acknowledged, majority)
            world.apart.clear()
    print(f"leaders that were cut off, by make: {dict(parted)}")


@pytest.mark.parametrize("makes", ["rvv", "vrr", "rvr", "rrv"])
def test_replica_takes_over_by_command(world: Processes, makes: str) -> None:
    _, primary, replica = members = world.form(makes)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    agree(members)
    replica.call("CLUSTER", "REPLICATE", primary.node_id)
    agree(members)
    has_keys = makes.endswith("vv")
    if has_keys:
        copy_a_key(primary, replica)
    # The two makes replicate no keys from each other, so a server's offset is never reached.
    assert replica.call("CLUSTER", "FAILOVER", *(["FORCE"] if primary.make != replica.make else [])) == "OK"
    until("the new primary", lambda: all(each.row_of(primary)[2] == replica.node_id for each in members))
    agree(members)
    if has_keys:
        until("the key", lambda: replica.call("GET", "key") == b"value")


@pytest.mark.parametrize("makes", ["rvr", "vvr"])
def test_node_without_the_keys_of_a_server_does_not_take_its_slots(world: Processes, makes: str) -> None:
    leader, primary, replica = members = world.form(makes)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    agree(members)
    replica.call("CLUSTER", "REPLICATE", primary.node_id)
    agree(members)
    until("a write", lambda: primary.call("SET", "key", "value") == "OK")
    with pytest.raises(ReplyError, match="TIMEOUT"):
        replica.call("CLUSTER", "FAILOVER")
    assert leader.row_of(primary)[4] == ["0-16383"]


@pytest.mark.parametrize("makes", ["vrr", "rvv"])
def test_replica_replaces_its_failed_primary(world: Processes, makes: str) -> None:
    leader, primary, replica = members = world.form(makes)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    agree(members)
    replica.call("CLUSTER", "REPLICATE", primary.node_id)
    agree(members)
    if replica.make == "v":
        copy_a_key(primary, replica)
    primary.kill()
    until("the slots at the replica", lambda: leader.row_of(replica)[4] == ["0-16383"])


def test_server_that_declines_its_vote_is_a_learner(world: Processes) -> None:
    leader, _, server = members = world.form("rrv")
    server.call("CONFIG", "SET", "cluster-voter", "no")
    until("no vote", lambda: "learner" in leader.row_of(server)[1])
    all_write(members)
    server.call("CONFIG", "SET", "cluster-voter", "auto")
    until("a vote", lambda: "learner" not in leader.row_of(server)[1])


@pytest.mark.parametrize("makes", ["vrr", "rvv"])
@pytest.mark.parametrize("gone", [0, 1])
def test_voter_or_leader_is_forgotten(world: Processes, makes: str, gone: int) -> None:
    members = world.form(makes)
    node_id = members.pop(gone).node_id
    assert members[-1].call("CLUSTER", "FORGET", node_id) == "OK"
    all_write(members)


@pytest.mark.parametrize("makes", ["vrr", "rvv"])
def test_members_with_certificates_form_a_cluster(world: Processes, tmp_path: Path, makes: str) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert(HOST)
    cert, key, ca = (tmp_path / name for name in ("cert", "key", "ca"))
    issued.cert_chain_pems[0].write_to_path(cert)
    issued.private_key_pem.write_to_path(key)
    authority.cert_pem.write_to_path(ca)
    world.flags = {
        "r": lambda: ["--bus-cert", str(cert), "--bus-key", str(key), "--bus-ca", str(ca)],
        "v": lambda: server_tls_flags(cert, key, ca),
    }
    members = world.form(makes)
    all_write(members)
    members[0].kill()
    leader_of(members)
    members[0].run()
    all_write(members, 10)
