"""A cluster that serves the store is one shard. All replies say so, and assigning slots by hand changes nothing."""

from __future__ import annotations

from dataclasses import replace

import pytest
from server_site import ME, ServerSite, open_site, record

from raftfast.core.member import Event
from raftfast.status import PeerStatus

LEADER, OTHER, NEW, CLUSTER = "b" * 40, "e" * 40, "d" * 40, "c" * 40
THREE = (
    record(ME, 7000, slots=((0, 99),)),
    record(LEADER, 7001, shard="6" * 40, flags=("master", "fail")),
    record(OTHER, 7002, shard="7" * 40, flags=("master", "learner")),
)
"""The slots and shards in these records must not affect the replies."""


def follows(site: ServerSite, *, linked: bool = True) -> None:
    """Makes the site's node a follower of LEADER."""
    site.node.status_changes = {"leader_id": LEADER, "term": 9}
    site.node.peers = (PeerStatus(LEADER, True, linked), PeerStatus(OTHER, False, True))


def lines(primary: str, *, term: int) -> str:
    """Returns the expected reply to CLUSTER NODES."""
    shown = []
    for node_id, port, flags in ((ME, 7000, ""), (LEADER, 7001, ",fail"), (OTHER, 7002, ",learner")):
        myself = "myself," if node_id == ME else ""
        up = "connected" if node_id == ME or term == 9 else "disconnected"
        role = f"master{flags.replace(',fail', '')} -" if node_id == primary else f"slave{flags} {primary}"
        slots = " 0-16383" if node_id == primary else ""
        shown.append(f"{node_id} 127.0.0.1:{port}@{port + 10000} {myself}{role} 0 0 {term} {up}{slots}\n")
    return "".join(shown)


async def test_leader_is_shown_as_the_primary_of_all_slots():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        assert (await raw.bulk(b"CLUSTER NODES\r\n")).decode() == lines(ME, term=7)
        follows(site)
        assert (await raw.bulk(b"CLUSTER NODES\r\n")).decode() == lines(LEADER, term=9)
        await raw.ask(b"CLUSTER MYSHARDID\r\n", b"$40\r\n" + CLUSTER.encode() + b"\r\n")
        info = await raw.bulk(b"CLUSTER INFO\r\n")
        assert info.startswith(b"cluster_state:ok\r\ncluster_slots_assigned:16384\r\n")
        assert b"cluster_size:2\r\n" in info
        await raw.ask(f"CLUSTER REPLICAS {ME}\r\n".encode(), b"-ERR The specified node is not a master\r\n")
        assert await raw.line(f"CLUSTER REPLICAS {LEADER}\r\n".encode()) == b"*2\r\n"


async def test_slots_shards_role_and_info_show_the_same_primary():
    async with open_site(*THREE) as site:
        follows(site)
        node = b"*4\r\n$9\r\n127.0.0.1\r\n:%d\r\n$40\r\n%b\r\n*0\r\n"
        served = node % (7001, LEADER.encode()) + node % (7000, ME.encode()) + node % (7002, OTHER.encode())
        await (await site.connect()).ask(b"CLUSTER SLOTS\r\n", b"*1\r\n*5\r\n:0\r\n:16383\r\n" + served)
        assert await (await site.connect()).line(b"CLUSTER SHARDS\r\n") == b"*1\r\n"
        raw = await site.connect()
        await raw.ask(b"ROLE\r\n", b"*5\r\n$5\r\nslave\r\n$9\r\n127.0.0.1\r\n:7001\r\n$9\r\nconnected\r\n:42\r\n")
        info = await raw.bulk(b"INFO replication\r\n")
        assert b"role:slave\r\nmaster_host:127.0.0.1\r\nmaster_port:7001\r\nmaster_link_status:up\r\n" in info
        site.node.status_changes, site.node.peers = {}, (PeerStatus(OTHER, False, True, match_index=30),)
        replicas = (
            b"*3\r\n$9\r\n127.0.0.1\r\n$4\r\n7001\r\n$2\r\n42\r\n*3\r\n$9\r\n127.0.0.1\r\n$4\r\n7002\r\n$2\r\n30\r\n"
        )
        await raw.ask(b"ROLE\r\n", b"*3\r\n$6\r\nmaster\r\n:42\r\n*2\r\n" + replicas)
        info = await raw.bulk(b"INFO replication\r\n")
        assert b"role:master\r\nconnected_slaves:2\r\n" in info
        assert b"slave1:ip=127.0.0.1,port=7002,state=online,offset=30,lag=0\r\n" in info


async def test_subscribers_get_switch_master_if_the_leader_changes():
    """Jedis leaves a failed primary only when it gets this message, which a Sentinel sends."""
    async with open_site(*THREE) as site:
        raw = await site.connect()
        await raw.ask(b"SUBSCRIBE +switch-master\r\n", b"*3\r\n$9\r\nsubscribe\r\n$14\r\n+switch-master\r\n:1\r\n")
        follows(site)
        site.node.listeners.tell(Event("leader", 9, 1, LEADER))
        text = b"mymaster 127.0.0.1 7000 127.0.0.1 7001"
        await raw.expect(b"*3\r\n$7\r\nmessage\r\n$14\r\n+switch-master\r\n$%d\r\n%b\r\n" % (len(text), text))


async def test_subscribers_hear_that_the_former_leader_is_a_replica():
    """node-redis listens for `+slave`, and not for `+switch-master`."""
    async with open_site(*THREE) as site:
        raw = await site.connect()
        await raw.ask(b"SUBSCRIBE +slave\r\n", b"*3\r\n$9\r\nsubscribe\r\n$6\r\n+slave\r\n:1\r\n")
        follows(site)
        site.node.listeners.tell(Event("leader", 9, 1, LEADER))
        text = b"slave 127.0.0.1:7000 127.0.0.1 7000 @ mymaster 127.0.0.1 7001"
        await raw.expect(b"*3\r\n$7\r\nmessage\r\n$6\r\n+slave\r\n$%d\r\n%b\r\n" % (len(text), text))


async def test_sentinel_replicas_names_the_primary_of_each_replica():
    """Redisson reads both fields."""
    async with open_site(*THREE) as site:
        follows(site)
        raw = await site.connect()
        raw.writer.write(b"SENTINEL REPLICAS mymaster\r\n")
        await raw.reader.readuntil(b"master-host\r\n$9\r\n127.0.0.1\r\n$11\r\nmaster-port\r\n$4\r\n7001\r\n")


@pytest.mark.parametrize("leader", [None, LEADER])
async def test_node_without_a_link_to_a_leader_shows_itself_as_primary(leader):
    """Such a node accepts commands and keeps them for the next leader."""
    async with open_site(*THREE) as site:
        follows(site, linked=False)
        site.node.status_changes["leader_id"] = leader
        text = (await (await site.connect()).bulk(b"CLUSTER NODES\r\n")).decode()
        assert f"{ME} 127.0.0.1:7000@17000 myself,master - 0 0 9 connected 0-16383\n" in text


async def test_node_that_is_not_a_member_shows_no_slots():
    async with open_site(replace(THREE[0], slots=())) as site:
        raw = await site.connect()
        for standing in ("joiner", "removed"):
            site.node.status_changes = {"standing": standing, "leader_id": None}
            await raw.ask(b"CLUSTER SLOTS\r\n", b"*0\r\n")


EXACT = [
    (b"CLUSTER ADDSLOTS 0 5 16383\r\nCLUSTER ADDSLOTSRANGE 0 16383\r\n", b"+OK\r\n+OK\r\n"),
    (b"CLUSTER ADDSLOTS 16384\r\n", b"-ERR Invalid or out of range slot\r\n"),
    (b"CLUSTER SETSLOT 5 STABLE\r\n", b"+OK\r\n"),
    (f"CLUSTER REPLICATE {LEADER}\r\nCLUSTER REPLICATE {OTHER}\r\n".encode(), b"+OK\r\n+OK\r\n"),
    (f"CLUSTER REPLICATE {NEW}\r\n".encode(), f"-ERR Unknown node {NEW}\r\n".encode()),
    (f"CLUSTER REPLICATE {ME}\r\n".encode(), b"-ERR Can't replicate myself\r\n"),
    (b"CLUSTER FAILOVER\r\n", b"-ERR You should send CLUSTER FAILOVER to a replica\r\n"),
    (b"CLUSTER FAILOVER NOW\r\n", b"-ERR syntax error\r\n"),
    (
        b"MSET bar 1 foo{bar} 2\r\nCLUSTER COUNTKEYSINSLOT 5061\r\nCLUSTER GETKEYSINSLOT 5061 1\r\n",
        b"+OK\r\n:2\r\n*1\r\n$3\r\nbar\r\n",
    ),
    (b"DEL bar\r\nSET bar 1\r\nDEL bar\r\nCLUSTER COUNTKEYSINSLOT 5061\r\n", b":0\r\n+OK\r\n:1\r\n:0\r\n"),
    *(
        (
            f"CLUSTER {command}\r\n".encode(),
            b"-ERR Every node has all keys, so slots cannot be removed or moved\r\n",
        )
        for command in ("DELSLOTS 5", "DELSLOTSRANGE 5 6", "FLUSHSLOTS", f"SETSLOT 5 NODE {OTHER}")
    ),
]


@pytest.mark.medium
@pytest.mark.parametrize(("request_", "reply"), EXACT, ids=[repr(each[0])[2:50] for each in EXACT])
async def test_cluster_commands_get_valid_replies_but_change_nothing(request_, reply):
    async with open_site(*THREE) as site:
        await (await site.connect()).ask(request_, reply)
        assert site.node.calls == []


async def test_cluster_failover_makes_the_replica_the_leader():
    async with open_site(*THREE) as site:
        follows(site)
        raw = await site.connect()
        await raw.ask(b"CLUSTER FAILOVER\r\n", b"+OK\r\n")
        assert site.node.calls == [("transfer_leadership",)]
        assert (await raw.bulk(b"CLUSTER NODES\r\n")).decode() == lines(ME, term=9)
