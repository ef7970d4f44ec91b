"""Failover of real servers, with unmodified clients."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
import redis
import valkey
import valkey.sentinel
from real_group import HOST, PATIENCE, RealGroup, SentinelGroup, documented_user, server_binary, until

from raftfast.cli import run

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module", autouse=True)
def _disconnect_clients() -> Iterator[None]:
    """Closes what the clients leave open. The collector may find a socket before its owner, and would warn of it."""
    connections = []
    with pytest.MonkeyPatch.context() as patch:
        for kind in (redis.connection.AbstractConnection, valkey.connection.AbstractConnection):

            def noting(self, *args, init=kind.__init__, **kwargs) -> None:
                init(self, *args, **kwargs)
                connections.append(self)

            patch.setattr(kind, "__init__", noting)
        yield
    for each in connections:
        each.disconnect()


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealGroup]:
    with RealGroup(tmp_path_factory.mktemp("three")) as made:
        yield made


@pytest.fixture
def group(three: RealGroup) -> RealGroup:
    """Three servers, which all tests share. The number of the primary differs."""
    three.wait_settled()
    return three


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[RealGroup]:
    """Two servers and a process that only votes."""
    with RealGroup(tmp_path, 2, 1) as made:
        made.wait_settled()
        yield made


class Writer(threading.Thread):
    """Adds the numbers 1, 2, 3, … to a set and keeps those that were acknowledged, each with its time."""

    def __init__(self, client: redis.Redis) -> None:
        super().__init__(daemon=True)
        self.client = client
        self.done: dict[int, float] = {}
        self.is_over = False
        self.start()

    def run(self) -> None:
        number = 0
        while not self.is_over:
            number += 1
            try:
                self.client.sadd("numbers", number)
                self.done[number] = time.monotonic()
            except redis.RedisError, OSError:
                time.sleep(0.01)

    def stop(self) -> dict[int, float]:
        self.is_over = True
        self.join(PATIENCE)
        return self.done


def test_clients_go_on_after_the_primary_is_killed_and_returns_empty(group: RealGroup) -> None:
    old = group.primary()
    client = group.sentinel().master_for("mymaster")
    client.set("confirmed", 1)
    assert client.wait(2, 5000) == 2
    group.servers[old].kill()
    group.servers[old].start()  # at once, and without data
    until(lambda: group.primary() != old and client.set("more", 1), "the client writes again")
    assert group.wait_settled() != old
    assert [group.client(each).get("confirmed") for each in range(3)] == [b"1"] * 3


def test_a_server_takes_no_writes_until_it_is_told_its_role(group: RealGroup) -> None:
    old = group.primary()
    for member in group.members:
        member.freeze()
    group.servers[old].kill()
    group.servers[old].start()
    until(group.client(old).ping, "the server answers")
    with pytest.raises(redis.ReadOnlyError):
        group.client(old).set("early", 1)
    for member in group.members:
        member.thaw()
    group.wait_settled()


def test_a_primary_that_is_cut_off_stops_taking_writes_before_another_is_promoted(group: RealGroup) -> None:
    old = group.primary()
    writer = Writer(group.client(old))  # beside the old primary
    time.sleep(0.5)
    group.cut(old)
    until(lambda: any(group.info(each)["role"] == "master" for each in range(3) if each != old), "another is promoted")
    promoted = time.monotonic()
    time.sleep(0.5)
    mended = time.monotonic()
    group.mend(old)
    assert group.wait_settled() != old
    assert not [at for at in writer.stop().values() if promoted < at < mended]


def test_a_frozen_primary_is_replaced_and_follows_when_it_wakes(group: RealGroup) -> None:
    old = group.primary()
    client = group.sentinel().master_for("mymaster")
    client.set("confirmed", 1)
    assert client.wait(1, 5000) >= 1
    group.servers[old].freeze()
    group.members[old].freeze()
    until(lambda: client.set("more", 1), "the client writes again")
    group.servers[old].thaw()
    group.members[old].thaw()
    assert group.wait_settled() != old
    assert group.client(old).mget("confirmed", "more") == [b"1", b"1"]


def test_the_primary_stays_if_its_member_restarts(group: RealGroup) -> None:
    old = group.primary()
    writer = Writer(group.client(old))
    group.members[old].kill()
    time.sleep(3)
    group.members[old].start()
    assert group.wait_settled() == old
    times = list(writer.stop().values())
    assert max(after - before for before, after in pairwise(times)) < 1


def test_replica_takes_over_while_the_member_of_the_other_replica_is_down(group: RealGroup) -> None:
    old = group.primary()
    down = (old + 1) % 3
    client = group.sentinel().master_for("mymaster")
    client.set("confirmed", 1)
    assert client.wait(2, 5000) == 2
    group.members[down].kill()
    time.sleep(2)
    group.servers[old].kill()
    until(lambda: client.set("more", 1), "the client writes again")
    assert client.get("confirmed") == b"1"
    assert group.primary() not in (old, down)
    group.servers[old].start()
    group.members[down].start()
    group.wait_settled()


def test_a_planned_switch_loses_no_write(group: RealGroup) -> None:
    old = group.primary()
    writer = Writer(group.sentinel().master_for("mymaster"))
    time.sleep(0.5)
    member = redis.Redis(HOST, group.member_ports[old])
    until(lambda: member.execute_command("SENTINEL", "FAILOVER", "mymaster"), "a replica has caught up")
    until(lambda: group.primary() != old, "the switch")
    new = group.wait_settled()
    time.sleep(0.5)
    done = writer.stop()
    stored = {int(each) for each in group.client(new).smembers("numbers")}
    assert set(done) <= stored


def test_metrics_show_the_state_of_each_server(group: RealGroup) -> None:
    expected = set()
    for number, port in enumerate(group.link_ports):
        server = f'{{server="{HOST}:{port}"}}'
        expected.add(f"raftfast_governed_up{server} 1.0")
        expected.add(f"raftfast_governed_primary{server} {float(number == group.primary())}")
    until(lambda: expected <= set(group.metrics()), f"the metrics have {expected}")


def test_a_server_that_was_changed_by_hand_is_put_back(group: RealGroup) -> None:
    old = group.primary()
    replica = (old + 1) % 3
    group.client(replica).replicaof("NO", "ONE")
    until(lambda: group.info(replica)["role"] == "slave", "the replica follows again")
    assert "changed by hand" in (group.folder / f"member{replica}.log").read_text()


def test_subscribers_get_a_message_about_a_switch(group: RealGroup) -> None:
    """Jedis leaves a primary only after this message."""
    old = group.primary()
    listener = valkey.Valkey(HOST, group.member_ports[1]).pubsub()
    listener.subscribe("+switch-master")
    assert listener.get_message(timeout=5)["type"] == "subscribe"
    group.servers[old].kill()
    message = listener.get_message(timeout=PATIENCE)
    new = group.link_ports[group.primary()]
    assert message["data"].decode() == f"mymaster {HOST} {group.link_ports[old]} {HOST} {new}"


def test_last_of_two_servers_takes_writes_and_is_not_replaced(pair: RealGroup) -> None:
    client = pair.sentinel().master_for("mymaster")
    pair.servers[1].kill()
    until(lambda: client.set("alone", 1), "the lone primary takes writes")
    until(lambda: pair.min_replicas(0) == 0, "the setting is lowered")
    pair.members[0].kill()
    time.sleep(3)
    assert pair.client(0).set("alone", 1), "the lone primary does not need the process beside it"
    pair.members[0].start()
    pair.servers[0].freeze()
    pair.servers[1].start()
    time.sleep(8)
    assert pair.info(1)["role"] == "slave"
    pair.servers[0].thaw()
    assert pair.wait_settled() == 0
    assert pair.client(1).get("alone") == b"1"


def test_lone_primary_that_deleted_all_keys_wins_over_an_older_replica(tmp_path: Path) -> None:
    """Without its history, the primary's empty snapshot would look like a server that has never had data."""
    with RealGroup(tmp_path, 2, 1, options=["--repl-backlog-ttl", "1"]) as pair:
        pair.wait_settled()
        client = pair.client(0)
        client.set("deleted", 1)
        assert client.wait(1, 5000) == 1
        pair.client(1).save()
        pair.servers[1].kill()
        until(lambda: pair.min_replicas(0) == 0, "the primary goes on alone")
        time.sleep(3)
        assert client.delete("deleted") == 1
        client.save()
        pair.servers[0].kill()
        pair.servers[0].start()
        pair.servers[1].start()
        assert pair.wait_settled() == 0
        assert pair.client(1).get("deleted") is None


def test_replica_takes_over_in_a_group_of_two_servers(pair: RealGroup) -> None:
    sentinels = [(HOST, port) for port in pair.member_ports]
    client = valkey.sentinel.Sentinel(sentinels, socket_timeout=0.5).master_for("mymaster")
    client.set("confirmed", 1)
    assert client.wait(1, 5000) == 1
    # If the replica was silent for a moment, the primary goes on alone, and is not replaced.
    until(lambda: pair.min_replicas(0) == 1, "the primary needs its replica")
    pair.servers[0].kill()
    until(lambda: client.set("more", 1), "the client writes again")
    pair.servers[0].start()
    assert pair.wait_settled() == 1
    assert pair.client(0).mget("confirmed", "more") == [b"1", b"1"]


def test_servers_with_a_password_are_added_and_removed(tmp_path: Path) -> None:
    with RealGroup(tmp_path, password="secret") as group:
        group.wait_settled()
        client = group.sentinel().master_for("mymaster", password="secret")
        client.set("confirmed", 1)
        with pytest.raises(redis.exceptions.NoPermissionError):
            redis.Redis(HOST, group.member_ports[0]).execute_command("SENTINEL", "FAILOVER", "mymaster")
        admin = redis.Redis(HOST, group.member_ports[0], username="admin", password="secret")
        assert admin.acl_whoami() == "admin"
        group.add()
        until(lambda: group.client(3).get("confirmed") == b"1" and group.min_replicas(0) == 2, "the fourth counts")
        group.servers[3].kill()
        group.members[3].kill()
        names = [f"{HOST}:{port}" for port in group.bus_ports]
        until(lambda: run(["forget", names[0], names[3]]) == 0, "the fourth is removed")
        until(lambda: group.min_replicas(0) == 1, "the others are enough")
        group.servers[0].kill()
        until(lambda: client.set("more", 1), "the client writes again")
        replicas = group.sentinel().discover_slaves("mymaster")
        assert (HOST, group.link_ports[3]) not in replicas
        assert len(group.sentinel().sentinels[1].sentinel_slaves("mymaster")) == 2


def test_clients_continue_after_a_failover_of_servers_with_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    programs = (server_binary(), shutil.which("valkey-server"), shutil.which("redis-server"))
    with_tls = [program for program in programs if program and b"libssl" in Path(program).read_bytes()]
    if not with_tls:
        pytest.skip("no server has TLS")
    monkeypatch.setenv("GOVERNED_SERVER", with_tls[0])
    with RealGroup(tmp_path, tls=True) as group:
        group.wait_settled()
        client = group.sentinel().master_for("mymaster", **group.access())
        client.set("confirmed", 1)
        assert client.wait(2, 5000) == 2
        group.servers[0].kill()
        until(lambda: client.set("more", 1), "the client writes again")
        group.servers[0].start()
        assert group.wait_settled() != 0
        assert group.client(0).mget("confirmed", "more") == [b"1", b"1"]


def test_primary_and_its_data_stay_if_all_processes_restart(tmp_path: Path) -> None:
    with RealGroup(tmp_path, options=["--appendonly", "yes"]) as group:
        group.wait_settled()
        client = group.sentinel().master_for("mymaster")
        client.set("confirmed", 1)
        assert client.wait(2, 5000) == 2
        group.wait_for_files()
        for process in (*group.members, *group.servers):
            process.kill()
        for process in (*group.servers, *group.members):
            process.start()
        assert group.wait_settled() == 0
        assert [group.client(each).get("confirmed") for each in range(3)] == [b"1"] * 3


def test_newer_file_of_a_replica_survives_a_crash_of_all_and_a_promotion_by_hand(tmp_path: Path) -> None:
    options = ["--appendonly", "yes", *documented_user("raftfast"), "+acl|setuser"]
    options += [*documented_user("raftfast-replica"), "--masteruser", "raftfast-replica"]
    with RealGroup(tmp_path, options=options, flags=["--server-user", "raftfast"], password="secret") as group:
        group.wait_settled()
        client = group.client(0)
        client.mset({"first": 1, "last": 1})
        client.set("last", "confirmed")
        assert client.wait(2, 5000) == 2
        group.wait_for_files()
        for server in group.servers:
            server.kill()
        (file,) = (tmp_path / "server0").glob("*/*.incr.aof")
        file.write_bytes(file.read_bytes()[:-5])
        for server in group.servers:
            server.start()
        until(lambda: any("differ in the key 'last'" in each.log.read_text() for each in group.members), "the log")

        for member in group.members:
            member.freeze()
        group.client(1).replicaof(HOST, group.link_ports[0])
        group.client(0).replicaof("NO", "ONE")
        until(lambda: "WRONGPASS" in group.servers[1].log.read_text(), "the replica is refused")
        for member in group.members:
            member.thaw()

        promotion = ("SENTINEL", "PROMOTE", "mymaster", f"{HOST}:{group.link_ports[1]}")
        with pytest.raises(redis.exceptions.NoPermissionError):
            redis.Redis(HOST, group.member_ports[2]).execute_command(*promotion)
        admin = redis.Redis(HOST, group.member_ports[2], username="admin", password="secret")
        until(lambda: admin.execute_command("SENTINEL", "CKQUORUM", "mymaster"), "the members have a leader again")
        for address in (b"", b"1", b"\xff\r\n"):
            with pytest.raises(redis.ResponseError, match="not promoted: the servers of the group are"):
                admin.execute_command("SENTINEL", "PROMOTE", "mymaster", address)
        until(lambda: admin.execute_command(*promotion), "the group accepts the choice")
        assert group.wait_settled() == 1
        assert [group.client(each).get("last") for each in range(3)] == [b"confirmed"] * 3


def test_deletion_of_all_keys_survives_a_rewrite_and_a_crash_of_all(tmp_path: Path) -> None:
    with RealGroup(tmp_path, 2, 1, options=["--appendonly", "yes"]) as group:
        group.wait_settled()
        client = group.client(0)
        client.set("deleted", 1)
        client.delete("deleted")
        assert client.wait(1, 5000) == 1
        group.wait_for_files()
        group.client(1).bgrewriteaof()
        group.wait_for_files()
        for server in group.servers:
            server.kill()
        (file,) = (tmp_path / "server0").glob("*/*.incr.aof")
        file.write_bytes(file.read_bytes()[:-5])
        for server in group.servers:
            server.start()
        until(lambda: any("differ in the key 'deleted'" in each.log.read_text() for each in group.members), "the log")

        member = redis.Redis(HOST, group.member_ports[2])
        until(lambda: member.execute_command("SENTINEL", "PROMOTE", "mymaster", f"{HOST}:{group.link_ports[1]}"), "OK")
        assert group.wait_settled() == 1
        assert client.dbsize() == 0


def test_group_can_replace_its_sentinels_with_raftfast(tmp_path: Path) -> None:
    with SentinelGroup(tmp_path) as group:
        group.wait_settled()
        client = group.sentinel().master_for("mymaster")
        client.set("before", 1)
        for sentinel in group.members:
            sentinel.kill()
        group.members = [RealGroup._member(group, number) for number in range(3)]
        group.wait_settled()
        group.servers[0].kill()
        until(lambda: client.set("after", 1), "the client writes again")
        assert client.mget("before", "after") == [b"1", b"1"]
