"""The exact replies of the CLUSTER commands on a node without the store (NODESCONF 2 and 3)."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest
import server_site
from server_site import ME, SHARD, ServerSite, record

from raftfast.errors import MeetError, Rejected
from raftfast.messages import Role
from raftfast.records import NodeRecord
from raftfast.status import LinkStatus, PeerStatus

open_site = partial(server_site.open_site, kv=False)
OTHER, REPLICA, NEW = "b" * 40, "c" * 40, "d" * 40
SHARD2 = "6" * 40

THREE = (
    record(ME, 7000, slots=((0, 99), (101, 101), (200, 300)), epoch=4, hostname="me.example"),
    record(
        OTHER, 7001, slots=((100, 100),), shard=SHARD2, epoch=2, aux={"availability-zone": "z1", "tls-port": "7443"}
    ),
    record(REPLICA, 7002, ip="2001:db8::2", flags=("slave", "nofailover", "learner"), primary_id=ME),
)


def b(text: str) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(text.encode()), text.encode())


INVALID_SLOT = b"-ERR Invalid or out of range slot\r\n"
WRONG_ACTION = b"-ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP\r\n"
EXACT = [
    (b"CLUSTER\r\n", b"-ERR wrong number of arguments for 'cluster' command\r\n"),
    (b"CLUSTER FOO\r\n", b"-ERR unknown subcommand 'FOO'. Try CLUSTER HELP.\r\n"),
    (b"CLUSTER " + b"F" * 200 + b"\r\n", b"-ERR unknown subcommand '" + b"F" * 128 + b"'. Try CLUSTER HELP.\r\n"),
    (
        b"CLUSTER SLOT-STATS 1 2\r\n",
        b"-ERR Cluster subcommand not implemented for the current protocol: SLOT-STATS\r\n",
    ),
    (b"CLUSTER NODES x\r\n", b"-ERR wrong number of arguments for 'cluster|nodes' command\r\n"),
    (b"cluster myid\r\nCLUSTER MYSHARDID\r\n", b(ME) + b(SHARD)),
    (b"CLUSTER KEYSLOT foo{bar}\r\nCLUSTER KEYSLOT bar\r\n", b":5061\r\n:5061\r\n"),
    (b"CLUSTER KEYSLOT 123456789\r\nCLUSTER KEYSLOT ''\r\n", b":12739\r\n:0\r\n"),
    (
        b"CLUSTER KEYSLOT {}foo\r\nCLUSTER KEYSLOT foo{}{bar}\r\nCLUSTER KEYSLOT foo{{bar}}zap\r\n",
        b":9500\r\n:8363\r\n:4015\r\n",
    ),
    (b"CLUSTER COUNTKEYSINSLOT x\r\n", b"-ERR value is not an integer or out of range\r\n"),
    (b"CLUSTER COUNTKEYSINSLOT 16384\r\n", b"-ERR Invalid slot\r\n"),
    (b"CLUSTER GETKEYSINSLOT 1 x\r\n", b"-ERR value is not an integer or out of range\r\n"),
    (b"CLUSTER GETKEYSINSLOT 1 -1\r\n", b"-ERR Invalid slot or number of keys\r\n"),
    (b"CLUSTER GETKEYSINSLOT -1 1\r\n", b"-ERR Invalid slot or number of keys\r\n"),
    (f"CLUSTER COUNT-FAILURE-REPORTS {OTHER}\r\n".encode(), b":0\r\n"),
    (f"CLUSTER COUNT-FAILURE-REPORTS {NEW}\r\n".encode(), f"-ERR Unknown node {NEW}\r\n".encode()),
    (f"CLUSTER REPLICAS {NEW}\r\n".encode(), f"-ERR Unknown node {NEW}\r\n".encode()),
    (f"CLUSTER SLAVES {REPLICA}\r\n".encode(), b"-ERR The specified node is not a master\r\n"),
    (f"CLUSTER REPLICAS {OTHER}\r\n".encode(), b"*0\r\n"),
    (b"CLUSTER SAVECONFIG\r\nCLUSTER BUMPEPOCH\r\nCLUSTER SET-CONFIG-EPOCH x\r\n", b"+OK\r\n" * 3),
    (b"CLUSTER GETSLOTMIGRATIONS\r\nCLUSTER LINKS\r\n", b"*0\r\n*0\r\n"),
    (b"CLUSTER RESET SOMEHOW\r\nCLUSTER RESET SOFT HARD\r\n", b"-ERR syntax error\r\n-ERR syntax error\r\n"),
    (b"CLUSTER failover FORCE\r\n", b"-ERR You should send CLUSTER FAILOVER to a replica\r\n"),
    (b"CLUSTER FAILOVER FORCE TAKEOVER\r\nCLUSTER FAILOVER NOW\r\n", b"-ERR syntax error\r\n" * 2),
    (b"CLUSTER REPLICATE x\r\n", b"-ERR Unknown node x\r\n"),
    (f"CLUSTER REPLICATE {ME}\r\n".encode(), b"-ERR Can't replicate myself\r\n"),
    (f"CLUSTER REPLICATE {REPLICA}\r\n".encode(), b"-ERR I can only replicate a master, not a replica.\r\n"),
    (
        f"CLUSTER REPLICATE {OTHER}\r\n".encode(),
        b"-ERR To set a master the node must be empty and without assigned slots.\r\n",
    ),
    (f"CLUSTER SETSLOT 16384 NODE {ME}\r\n".encode(), INVALID_SLOT),
    (f"CLUSTER SETSLOT 100 MIGRATING {ME}\r\n".encode(), b"-ERR I'm not the owner of hash slot 100\r\n"),
    (f"CLUSTER SETSLOT 5 IMPORTING {OTHER}\r\n".encode(), b"-ERR I'm already the owner of hash slot 5\r\n"),
    (b"CLUSTER SETSLOT 5 MIGRATING x\r\n", b"-ERR I don't know about node x\r\n"),
    (b"CLUSTER SETSLOT 5 NODE x\r\n", b"-ERR Unknown node x\r\n"),
    (f"CLUSTER SETSLOT 5 NODE {REPLICA}\r\n".encode(), b"-ERR Target node is not a master\r\n"),
    (b"CLUSTER SETSLOT 5 NODE\r\nCLUSTER SETSLOT 5 GONE x\r\nCLUSTER SETSLOT 5 STABLE x\r\n", WRONG_ACTION * 3),
    (b"CLUSTER SETSLOT 5 STABLE TIMEOUT\r\n", b"-ERR Missing timeout value\r\n"),
    (b"CLUSTER SETSLOT 5 STABLE TIMEOUT -1\r\n", b"-ERR timeout is negative\r\n"),
    (b"CLUSTER SETSLOT 5 NODE x TIMEOUT x\r\n", b"-ERR timeout is not an integer or out of range\r\n"),
    (b"CLUSTER MEET 127.0.0.1 x\r\n", b"-ERR Invalid base port specified: x\r\n"),
    (b"CLUSTER MEET 127.0.0.1 0\r\n", b"-ERR Port number is out of range\r\n"),
    (b"CLUSTER MEET 127.0.0.1 65536\r\n", b"-ERR Port number is out of range\r\n"),
    (b"CLUSTER MEET 127.0.0.1 60000\r\n", b"-ERR Cluster bus port number is out of range\r\n"),
    (b"CLUSTER MEET 127.0.0.1 7000 x\r\n", b"-ERR Invalid bus port specified: x\r\n"),
    (b"CLUSTER MEET 127.0.0.1 7000 0\r\n", b"-ERR Cluster bus port number is out of range\r\n"),
    (b"CLUSTER MEET nowhere 7000\r\n", b"-ERR Invalid node address specified\r\n"),
    (
        b"CLUSTER MEET 127.0.0.1 7000 17000 x\r\n",
        b"-ERR unknown subcommand or wrong number of arguments for 'MEET'. Try CLUSTER HELP.\r\n",
    ),
    (f"CLUSTER FORGET {ME}\r\n".encode(), b"-ERR I tried hard but I can't forget myself...\r\n"),
    (b"CLUSTER FORGET host:7000\r\n", b"+OK\r\n"),
    (b"CLUSTER ADDVOTER x\r\n", b"-ERR invalid node id\r\n"),
    (f"CLUSTER DELVOTER {NEW}\r\n".encode(), b"-ERR invalid node id\r\n"),
    (b"CLUSTER RAFT ADD-VOTER x\r\n", b"-ERR invalid node id\r\n"),
    (
        f"CLUSTER RAFT FOO {ME}\r\n".encode(),
        b"-ERR unknown subcommand or wrong number of arguments for 'RAFT'. Try CLUSTER HELP.\r\n",
    ),
    (b"CLUSTER ADDSLOTS 400 x\r\n", INVALID_SLOT),
    (b"CLUSTER ADDSLOTS 16384\r\nCLUSTER ADDSLOTS -1\r\nCLUSTER DELSLOTS 1_0\r\n", INVALID_SLOT * 3),
    (b"CLUSTER ADDSLOTS 400 100\r\n", b"-ERR Slot 100 is already busy\r\n"),
    (b"CLUSTER ADDSLOTS 400 401 400\r\n", b"-ERR Slot 400 specified multiple times\r\n"),
    (b"CLUSTER DELSLOTS 100 400\r\n", b"-ERR Slot 400 is already unassigned\r\n"),
    (b"CLUSTER DELSLOTS 100 100\r\n", b"-ERR Slot 100 specified multiple times\r\n"),
    (
        b"CLUSTER ADDSLOTSRANGE 400 401 402\r\n",
        b"-ERR wrong number of arguments for 'cluster|addslotsrange' command\r\n",
    ),
    (b"CLUSTER DELSLOTSRANGE 1 2 3\r\n", b"-ERR wrong number of arguments for 'cluster|delslotsrange' command\r\n"),
    (b"CLUSTER ADDSLOTSRANGE 500 400\r\n", b"-ERR start slot number 500 is greater than end slot number 400\r\n"),
    (b"CLUSTER ADDSLOTSRANGE 100 100 x 5\r\n", INVALID_SLOT),
    (b"CLUSTER ADDSLOTSRANGE 400 410 405 406\r\n", b"-ERR Slot 405 specified multiple times\r\n"),
    (b"CLUSTER ADDSLOTSRANGE" + b" 0 16383" * 500 + b"\r\n", b"-ERR Slot 0 is already busy\r\n"),
]


@pytest.mark.medium
@pytest.mark.parametrize(("request_", "reply"), EXACT, ids=[repr(each[0])[2:60] for each in EXACT])
async def test_cluster_commands_that_change_nothing_have_exact_replies(request_, reply):
    async with open_site(*THREE) as site:
        await (await site.connect()).ask(request_, reply)
        assert site.node.calls == []


async def test_cluster_commands_that_change_something_call_the_node():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        await raw.ask(b"CLUSTER ADDSLOTS 400 402\r\nCLUSTER ADDSLOTSRANGE 403 404 410 410\r\n", b"+OK\r\n" * 2)
        await raw.ask(b"CLUSTER DELSLOTS 402\r\nCLUSTER DELSLOTSRANGE 403 403\r\n", b"+OK\r\n" * 2)
        await raw.ask(b"CLUSTER MEET 127.0.0.1 7001\r\nCLUSTER MEET ::1 7001 7002\r\n", b"+OK\r\n" * 2)
        await raw.ask(f"CLUSTER FORGET {OTHER}\r\nCLUSTER ADDVOTER {REPLICA}\r\n".encode(), b"+OK\r\n" * 2)
        await raw.ask(f"CLUSTER RAFT DEL-VOTER {OTHER}\r\nCLUSTER DELVOTER {OTHER}\r\n".encode(), b"+OK\r\n" * 2)
        await raw.ask(f"CLUSTER RAFT ADD-VOTER {OTHER}\r\nCLUSTER FLUSHSLOTS\r\n".encode(), b"+OK\r\n" * 2)
        await raw.ask(b"CLUSTER FLUSHSLOTS\r\n", b"+OK\r\n")
        mine = [*range(100), 101, *range(200, 301), 400, 404, 410]
        assert site.node.calls == [
            ("add_slots", [400, 402]),
            ("add_slots", [403, 404, 410]),
            ("del_slots", [402]),
            ("del_slots", [403]),
            ("meet", "127.0.0.1", 7001, 17001),
            ("meet", "::1", 7001, 7002),
            ("forget", OTHER),
            ("add_voter", REPLICA),
            ("del_voter", OTHER),
            ("del_voter", OTHER),
            ("add_voter", OTHER),
            ("del_slots", mine),
        ]


async def test_cluster_commands_do_not_succeed_by_a_state_that_may_be_old():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        await raw.ask(f"CLUSTER REPLICATE NO ONE\r\nCLUSTER FORGET {NEW}\r\n".encode(), b"+OK\r\n" * 2)
        assert site.node.calls == [("replicate", None), ("forget", NEW)]
        await raw.ask(b"CLUSTER FLUSHSLOTS\r\n", b"+OK\r\n")
        assert site.node.barriers == 1


async def test_one_command_can_add_all_slots_as_redis_cli_sends_it():
    async with open_site() as site:
        raw = await site.connect()
        slots = b"".join(b"$%d\r\n%d\r\n" % (len(str(slot)), slot) for slot in range(16384))
        await raw.ask(b"*16386\r\n$7\r\ncluster\r\n$8\r\nADDSLOTS\r\n" + slots, b"+OK\r\n")
        assert site.node.calls == [("add_slots", list(range(16384)))]
        assert b"cluster_state:ok\r\ncluster_slots_assigned:16384\r\n" in await raw.bulk(b"CLUSTER INFO\r\n")


async def test_transaction_of_redis_cli_cluster_fix_gets_a_reply_for_each_command():
    async with open_site() as site:
        raw = await site.connect()
        changes = b"CLUSTER DELSLOTS 400\r\nCLUSTER ADDSLOTS 400\r\n"
        await raw.ask(
            b"MULTI\r\n" + changes + b"CLUSTER SETSLOT 400 STABLE\r\nCLUSTER BUMPEPOCH\r\n",
            b"+OK\r\n" + b"+QUEUED\r\n" * 4,
        )
        await raw.ask(
            b"EXEC\r\n",
            b"*4\r\n-ERR Slot 400 is already unassigned\r\n+OK\r\n+OK\r\n+OK\r\n",
        )


async def test_refusals_of_the_node_become_error_replies():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        site.node.fault = Rejected("a primary with slots")
        await raw.ask(f"CLUSTER FORGET {OTHER}\r\n".encode(), b"-ERR proposal rejected by raft leader\r\n")
        site.node.fault = MeetError("Cannot merge two existing clusters")
        await raw.ask(b"CLUSTER MEET 127.0.0.1 1\r\n", b"-ERR Cannot merge two existing clusters\r\n")


async def test_replica_cannot_forget_its_primary():
    async with open_site(record(ME, flags=("slave",), primary_id=OTHER), record(OTHER, 7001)) as site:
        raw = await site.connect()
        await raw.ask(f"CLUSTER FORGET {OTHER}\r\n".encode(), b"-ERR Can't forget my master!\r\n")


async def test_slot_moves_by_the_commands_of_redis_cli_reshard():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        await raw.ask(f"CLUSTER SETSLOT 5 MIGRATING {OTHER}\r\n".encode(), b"+OK\r\n")
        await raw.ask(f"CLUSTER SETSLOT 100 IMPORTING {OTHER} TIMEOUT 5\r\n".encode(), b"+OK\r\n")
        mine = (await raw.bulk(b"CLUSTER NODES\r\n")).splitlines()[0].decode()
        assert mine.endswith(f" connected 0-99 101 200-300 [5->-{OTHER}] [100-<-{OTHER}]")
        await raw.ask(f"CLUSTER SETSLOT 5 NODE {OTHER}\r\nCLUSTER SETSLOT 100 STABLE\r\n".encode(), b"+OK\r\n+OK\r\n")
        assert site.node.calls == [
            ("open_slot", 5, OTHER, None),
            ("open_slot", 100, None, OTHER),
            ("move_slots", [5], OTHER),
            ("open_slot", 100, None, None),
        ]


async def test_cluster_replicate_and_failover_change_the_role_of_a_node():
    shown = record(ME, flags=("slave",), primary_id=OTHER), record(OTHER, 7001)
    async with open_site(*shown) as site:
        raw = await site.connect()
        await raw.ask(b"CLUSTER FAILOVER\r\nCLUSTER FAILOVER TAKEOVER\r\nCLUSTER REPLICATE no one\r\n", b"+OK\r\n" * 3)
        await raw.ask(b"CLUSTER SETSLOT 5 STABLE\r\n", b"-ERR Please use SETSLOT only with masters.\r\n")
        assert site.node.calls == [("failover", False), ("failover", True), ("replicate", None)]
        site.node.set_records([shown[0], replace(shown[1], flags=("master", "fail"))])
        refused = b"-ERR Master is down or failed, please use CLUSTER FAILOVER FORCE\r\n"
        await raw.ask(b"CLUSTER FAILOVER\r\nCLUSTER FAILOVER FORCE\r\n", refused + b"+OK\r\n")
        site.node.set_records([record(ME), record(OTHER, 7001)])
        await raw.ask(f"CLUSTER REPLICATE {OTHER}\r\n".encode(), b"+OK\r\n")
        assert site.node.calls[-1] == ("replicate", OTHER)


NODES = (
    f"{ME} 127.0.0.1:7000@17000,me.example myself,master - 0 0 4 connected 0-99 101 200-300\n"
    f"{OTHER} 127.0.0.1:7001@17001 master - 0 0 2 connected 100\n"
    f"{REPLICA} 2001:db8::2:7002@17002 slave,nofailover,learner {ME} 0 0 4 disconnected\n"
)


async def test_cluster_nodes_and_replicas_list_the_members():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        site.node.peers = (PeerStatus(OTHER, True, True), PeerStatus(REPLICA, False, False))
        assert (await raw.bulk(b"CLUSTER NODES\r\n")).decode() == NODES
        line = NODES.splitlines()[2].encode()
        await raw.ask(f"CLUSTER REPLICAS {ME}\r\n".encode(), b"*1\r\n$%d\r\n%b\r\n" % (len(line), line))
        await raw.line(b"HELLO 3\r\n")
        await raw.reader.readuntil(b"modules\r\n*0\r\n")
        await raw.ask(b"CLUSTER NODES\r\n", b"=%d\r\ntxt:%b\r\n" % (len(NODES) + 4, NODES.encode()))


async def test_cluster_nodes_also_lists_nodes_that_have_not_joined_yet():
    async with open_site() as site:
        raw = await site.connect()
        site.node.unjoined = [
            NodeRecord(id=NEW, ip="127.0.0.1", port=7009, cport=17009, flags=("handshake",)),
            record(ME),  # also a member, so it is shown only once
        ]
        lines = (await raw.bulk(b"CLUSTER NODES\r\n")).decode().splitlines()
        assert lines == [
            f"{ME} 127.0.0.1:7000@17000 myself,master - 0 0 0 connected",
            f"{NEW} 127.0.0.1:7009@17009 handshake - 0 0 0 disconnected",
        ]
        assert b"cluster_known_nodes:2\r\n" in await raw.bulk(b"CLUSTER INFO\r\n")


async def test_node_without_an_address_shows_the_one_that_the_client_used():
    async with open_site(record(ip="", slots=((5, 5),))) as site:
        raw = await site.connect()
        text = await raw.bulk(b"CLUSTER NODES\r\n")
        assert text.decode() == f"{ME} 127.0.0.1:7000@17000 myself,master - 0 0 0 connected 5\n"
        await raw.ask(b"CLUSTER SLOTS\r\n", b"*1\r\n*3\r\n:5\r\n:5\r\n" + slots_node("127.0.0.1", 7000, ME, b"*0\r\n"))


async def test_remote_client_sees_the_address_it_used_instead_of_a_loopback_address():
    async with open_site(record(ip="127.0.0.2"), record("b" * 40, 7001, ip="10.9.9.9", shard="6" * 40)) as site:
        raw = await site.connect()
        for came_to, told in (("127.0.0.1:7000", "127.0.0.2"), ("10.1.2.3:7000", "10.1.2.3")):
            (client,) = site.port._port.clients.values()
            client.local_address = came_to
            text = (await raw.bulk(b"CLUSTER NODES\r\n")).decode()
            assert [line.split()[1] for line in text.splitlines()] == [f"{told}:7000@17000", "10.9.9.9:7001@17001"]


async def test_clients_see_the_announced_address_and_port():
    async def body(site: ServerSite) -> None:
        raw = await site.connect()
        text = (await raw.bulk(b"CLUSTER NODES\r\n")).decode()
        assert text.startswith(f"{ME} 198.51.100.7:8000@17000 ")
        await raw.ask(
            b"CLUSTER SLOTS\r\n", b"*1\r\n*3\r\n:0\r\n:0\r\n*4\r\n$12\r\n198.51.100.7\r\n:8000\r\n" + b(ME) + b"*0\r\n"
        )

    aux = {"client-ipv4": "198.51.100.7", "client-ipv6": "2001:db8::7", "client-tcp-port": "8000"}
    async with open_site(record(aux=aux, slots=((0, 0),))) as site:
        await body(site)


async def test_joiner_shows_only_itself():
    """The cluster state does not contain a joiner. Its record is among those of nodes that have not joined yet."""
    async with open_site() as site:
        site.node.set_records([])
        site.node.unjoined = [record(flags=("myself", "master", "learner"))]
        site.node.status_changes = {"standing": "joiner", "leader_id": None, "role": Role.JOINER}
        raw = await site.connect()
        text = (await raw.bulk(b"CLUSTER NODES\r\n")).decode()
        assert text == f"{ME} 127.0.0.1:7000@17000 myself,master,learner - 0 0 0 connected\n"
        assert await raw.line(b"CLUSTER SHARDS\r\n") == b"*1\r\n"
        other = await site.connect()
        info = await other.bulk(b"CLUSTER INFO\r\n")
        assert b"cluster_raft_role:joiner\r\n" in info
        assert b"cluster_raft_leader:\r\n" in info
        await other.ask(b"CLUSTER SLOTS\r\nCONFIG GET cluster-announce-hostname\r\n",
                        b"*0\r\n*2\r\n$25\r\ncluster-announce-hostname\r\n$0\r\n\r\n")  # fmt: skip


INFO = f"""cluster_state:fail
cluster_slots_assigned:203
cluster_slots_ok:203
cluster_slots_pfail:0
cluster_slots_fail:0
cluster_known_nodes:3
cluster_size:2
cluster_raft_role:leader
cluster_raft_current_term:7
cluster_raft_commit_index:42
cluster_raft_last_applied:41
cluster_raft_log_entries:33
cluster_raft_leader:{ME}
cluster_links_by_old_secret:0
cluster_stats_messages_module_sent:0
cluster_stats_messages_module_received:0
cluster_stats_messages_publish_sent:3
cluster_stats_messages_publish_received:0
cluster_stats_bytes_sent:11
cluster_stats_bytes_received:12
cluster_stats_pubsub_bytes_sent:0
cluster_stats_pubsub_bytes_received:0
cluster_stats_module_bytes_sent:0
cluster_stats_module_bytes_received:0
total_cluster_links_buffer_limit_exceeded:0
"""


async def test_cluster_info_has_all_fields_in_order():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        assert await raw.bulk(b"CLUSTER INFO\r\n") == INFO.replace("\n", "\r\n").encode()


@pytest.mark.parametrize(
    ("slots", "flags", "leader", "coverage", "state"),
    [
        (((0, 16383),), ("master",), ME, True, b"ok"),
        (((0, 16382),), ("master",), ME, True, b"fail"),
        (((0, 16383),), ("master", "fail"), ME, True, b"fail"),
        (((0, 16383),), ("master",), None, True, b"fail"),
        ((), ("master",), ME, False, b"ok"),
        ((), ("master",), None, False, b"fail"),
    ],
)
async def test_cluster_state_depends_on_slots_failed_nodes_and_leader(slots, flags, leader, coverage, state):
    async with open_site(record(slots=slots, flags=flags), config={"require_full_coverage": coverage}) as site:
        site.node.status_changes = {"leader_id": leader}
        text = await (await site.connect()).bulk(b"CLUSTER INFO\r\n")
        assert text.startswith(b"cluster_state:" + state + b"\r\n")


@pytest.mark.parametrize(
    ("changes", "lines"),
    [
        ({"learner": True, "role": Role.FOLLOWER}, [b"cluster_raft_role:learner"]),
        (
            {"role": Role.PRE_CANDIDATE, "leader_id": None},
            [b"cluster_raft_role:pre-candidate", b"cluster_raft_leader:"],
        ),
    ],
)
async def test_cluster_info_shows_the_raft_role(changes, lines):
    async with open_site() as site:
        site.node.status_changes = changes
        text = await (await site.connect()).bulk(b"CLUSTER INFO\r\n")
        assert set(lines) <= set(text.split(b"\r\n"))


def slots_node(ip: str, port: int, node_id: str, metadata: bytes) -> bytes:
    return b"*4\r\n" + b(ip) + b":%d\r\n" % port + b(node_id) + metadata


async def test_cluster_slots_lists_primaries_and_loaded_replicas():
    async with open_site(*THREE) as site:
        raw = await site.connect()
        for resp3 in (False, True):
            name, zone = b("hostname") + b("me.example"), b("availability-zone") + b("z1")
            one, none = (b"%1\r\n", b"%0\r\n") if resp3 else (b"*2\r\n", b"*0\r\n")
            me = slots_node("127.0.0.1", 7000, ME, one + name)
            other = slots_node("127.0.0.1", 7001, OTHER, one + zone)
            replica = slots_node("2001:db8::2", 7002, REPLICA, none)
            site.node.repl_offsets = {ME: 5}  # a replica at offset 0 is loading, and hidden
            await raw.ask(
                b"CLUSTER SLOTS\r\n",
                b"*4\r\n*3\r\n:0\r\n:99\r\n" + me + b"*3\r\n:100\r\n:100\r\n" + other
                + b"*3\r\n:101\r\n:101\r\n" + me + b"*3\r\n:200\r\n:300\r\n" + me,
            )  # fmt: skip
            site.node.repl_offsets = {ME: 5, REPLICA: 5}
            await raw.ask(b"CLUSTER SLOTS\r\n", b"*4\r\n*4\r\n:0\r\n:99\r\n" + me + replica)
            await raw.expect(b"*3\r\n:100\r\n:100\r\n" + other + b"*4\r\n:101\r\n:101\r\n" + me + replica)
            await raw.expect(b"*4\r\n:200\r\n:300\r\n" + me + replica)
            await raw.line(b"HELLO 3\r\n")
            await raw.reader.readuntil(b"modules\r\n*0\r\n")


async def test_cluster_slots_hides_failed_replicas_but_no_primary():
    failed = (
        record(ME, slots=((0, 0),), flags=("master", "fail")),
        record(REPLICA, 7002, flags=("slave", "fail"), primary_id=ME),
    )
    async with open_site(*failed) as site:
        site.node.repl_offsets = {REPLICA: 5}
        node = slots_node("127.0.0.1", 7000, ME, b"*0\r\n")
        await (await site.connect()).ask(b"CLUSTER SLOTS\r\n", b"*1\r\n*3\r\n:0\r\n:0\r\n" + node)


async def test_cluster_shards_lists_each_shard_with_its_nodes():
    def node(map_head: bytes, node_id: str, port: int, ip: str, *more: tuple[str, str]) -> bytes:
        fields = b("id") + b(node_id) + b("port") + b":%d\r\n" % port
        tls = [value for name, value in more if name == "tls-port"]
        if tls:
            fields += b("tls-port") + b":%d\r\n" % int(tls[0])
        fields += b("ip") + b(ip) + b("endpoint") + b(ip)
        for name, value in more:
            if name == "replication-offset":
                fields += b(name) + b":%d\r\n" % int(value)
            elif name != "tls-port":
                fields += b(name) + b(value)
        return map_head + fields

    def offset(number: int, health: str, role: str) -> tuple[tuple[str, str], ...]:
        return ("role", role), ("replication-offset", str(number)), ("health", health)

    async with open_site(*THREE) as site:
        site.node.repl_offsets = {ME: 9}
        raw = await site.connect()
        for resp3 in (False, True):

            def head(fields: int, resp3: bool = resp3) -> bytes:
                return b"%%%d\r\n" % fields if resp3 else b"*%d\r\n" % (2 * fields)

            me = node(head(8), ME, 7000, "127.0.0.1", ("hostname", "me.example"), *offset(9, "online", "master"))
            replica = node(head(7), REPLICA, 7002, "2001:db8::2", *offset(0, "loading", "replica"))
            other = node(
                head(9), OTHER, 7001, "127.0.0.1", ("tls-port", "7443"), *offset(0, "online", "master"),
                ("availability-zone", "z1"),
            )  # fmt: skip
            first = b("slots") + b"*6\r\n:0\r\n:99\r\n:101\r\n:101\r\n:200\r\n:300\r\n" + b("nodes") + b"*2\r\n"
            second = b("slots") + b"*2\r\n:100\r\n:100\r\n" + b("nodes") + b"*1\r\n"
            await raw.ask(b"CLUSTER SHARDS\r\n", b"*2\r\n" + head(3) + first + me + replica + b("id") + b(SHARD))
            await raw.expect(head(3) + second + other + b("id") + b(SHARD2))
            await raw.line(b"HELLO 3\r\n")
            await raw.reader.readuntil(b"modules\r\n*0\r\n")


async def test_cluster_links_lists_links_to_known_nodes():
    async with open_site(*THREE) as site:
        site.node.links = (
            LinkStatus(REPLICA, False, 3, True, 0, 100),
            LinkStatus(OTHER, False, 2, True, 0, 100),
            LinkStatus("", False, 9, True, 0, 100),  # its node is not known yet, so it is not shown
            LinkStatus(OTHER, True, 1, False, 7, 100),
        )
        raw = await site.connect()

        def link(direction: str, node: str, created: int, events: str, buffered: int) -> bytes:
            fields = b("direction") + b(direction) + b("node") + b(node)
            fields += b("create-time") + b":%d\r\n" % created + b("events") + b(events)
            sizes = b("send-buffer-allocated") + b":%d\r\n" % buffered + b("send-buffer-used") + b":%d\r\n" % buffered
            return b"*12\r\n" + fields + sizes

        expected = link("to", OTHER, 1, "r", 7) + link("from", OTHER, 2, "rw", 0) + link("from", REPLICA, 3, "rw", 0)
        await raw.ask(b"CLUSTER LINKS\r\n", b"*3\r\n" + expected)


async def test_single_node_with_keys_refuses_cluster_reset():
    """A new node has no slots, but its store can have keys that no other node has."""
    refused = b"-ERR CLUSTER RESET can't be called with master nodes containing keys\r\n"

    async def alone(site: ServerSite) -> None:
        raw = await site.connect()
        await raw.ask(b"SET a 1\r\nCLUSTER RESET\r\nCLUSTER RESET HARD\r\n", b"+OK\r\n" + refused + refused)
        assert site.node.calls == []
        await raw.ask(b"FLUSHALL\r\nCLUSTER RESET\r\n", b"+OK\r\n+OK\r\n")
        assert site.node.calls == [("reset", "soft")]

    async def among_others(site: ServerSite) -> None:
        raw = await site.connect()
        await raw.ask(b"SET a 1\r\nCLUSTER RESET\r\n", b"+OK\r\n+OK\r\n")

    async with server_site.open_site() as site:
        await alone(site)
    async with server_site.open_site(record(), record(OTHER, 7001)) as site:
        await among_others(site)
