"""A client port whose node lags answers CLUSTER commands as one that has caught up (NODESCONF 3.3)."""

from __future__ import annotations

import pytest
from server_site import ME, FakeNode, open_site, record

from raftfast.errors import NotLinearizable, Rejected
from raftfast.records import NodeRecord
from raftfast.status import PeerStatus

OTHER, THIRD = "b" * 40, "c" * 40
SHARD2 = "6" * 40

ALONE = [record(ME)]
EMPTY = [record(ME), record(OTHER, 7001, shard=SHARD2)]
MY_SLOT = [record(ME, slots=((5, 5),)), record(OTHER, 7001, shard=SHARD2)]
OTHER_SLOT = [record(ME), record(OTHER, 7001, shard=SHARD2, slots=((5, 5),))]
AS_REPLICA = [record(ME, flags=("slave",), primary_id=OTHER), record(OTHER, 7001)]
PRIMARY_FAILED = [AS_REPLICA[0], record(OTHER, 7001, flags=("master", "fail"))]
OTHER_IS_REPLICA = [record(ME), record(OTHER, 7001, flags=("slave",), primary_id=THIRD), record(THIRD, 7002)]

CASES = [  # the command, a state that refuses it, the error, and a state that allows it
    ("ADDSLOTS 5", OTHER_SLOT, "Slot 5 is already busy", EMPTY),
    ("ADDSLOTSRANGE 4 6", OTHER_SLOT, "Slot 5 is already busy", EMPTY),
    ("DELSLOTS 5", EMPTY, "Slot 5 is already unassigned", OTHER_SLOT),
    ("DELSLOTSRANGE 5 5", EMPTY, "Slot 5 is already unassigned", OTHER_SLOT),
    ("FAILOVER", EMPTY, "You should send CLUSTER FAILOVER to a replica", AS_REPLICA),
    ("FAILOVER", PRIMARY_FAILED, "Master is down or failed, please use CLUSTER FAILOVER FORCE", AS_REPLICA),
    (f"REPLICATE {OTHER}", ALONE, f"Unknown node {OTHER}", EMPTY),
    (f"REPLICATE {OTHER}", OTHER_IS_REPLICA, "I can only replicate a master, not a replica.", EMPTY),
    (f"REPLICATE {OTHER}", MY_SLOT, "To set a master the node must be empty and without assigned slots.", EMPTY),
    (f"SETSLOT 5 NODE {OTHER}", AS_REPLICA, "Please use SETSLOT only with masters.", EMPTY),
    (f"SETSLOT 5 NODE {OTHER}", ALONE, f"Unknown node {OTHER}", EMPTY),
    (f"SETSLOT 5 NODE {OTHER}", OTHER_IS_REPLICA, "Target node is not a master", EMPTY),
    (f"SETSLOT 5 MIGRATING {OTHER}", OTHER_SLOT, "I'm not the owner of hash slot 5", MY_SLOT),
    (f"SETSLOT 5 IMPORTING {OTHER}", MY_SLOT, "I'm already the owner of hash slot 5", OTHER_SLOT),
    (f"SETSLOT 5 IMPORTING {OTHER}", ALONE, f"I don't know about node {OTHER}", OTHER_SLOT),
    (f"FORGET {OTHER}", AS_REPLICA, "Can't forget my master!", EMPTY),
    (f"ADDVOTER {OTHER}", ALONE, "invalid node id", EMPTY),
    (f"RAFT DEL-VOTER {OTHER}", ALONE, "invalid node id", EMPTY),
]
each_case = pytest.mark.parametrize(("command", "refusing", "error", "allowing"), CASES)


def request(command: str) -> bytes:
    return f"CLUSTER {command}\r\n".encode()


def catches_up_to(node: FakeNode, records: list[NodeRecord]) -> None:
    async def barrier() -> None:
        node.set_records(records)

    node.barrier = barrier


@pytest.mark.medium
@each_case
async def test_old_state_refuses_no_valid_command(command, refusing, error, allowing):
    async with open_site(*refusing, kv=False) as site:
        raw = await site.connect()
        await raw.ask(request(command), f"-ERR {error}\r\n".encode())
        catches_up_to(site.node, allowing)
        await raw.ask(request(command), b"+OK\r\n")
        assert len(site.node.calls) == 1


@pytest.mark.medium
@each_case
async def test_refusal_by_the_newer_state_has_its_exact_text(command, refusing, error, allowing):
    async with open_site(*allowing, kv=False) as site:

        async def catch_up_and_refuse(*call: object) -> None:
            site.node.set_records(refusing)
            raise Rejected("no")

        site.node._called = catch_up_and_refuse
        await (await site.connect()).ask(request(command), f"-ERR {error}\r\n".encode())
        assert site.node.barriers == 0


async def test_without_a_leader_only_malformed_commands_are_refused():
    async with open_site(*EMPTY, kv=False) as site:
        raw = await site.connect()
        site.node.fault = NotLinearizable("no leader")
        await raw.ask(request("DELSLOTS 5"), b"-TIMEOUT Cluster consensus not reached in time\r\n")
        await raw.ask(request("DELSLOTS x"), b"-ERR Invalid or out of range slot\r\n")
        await raw.ask(request("FAILOVER NOW"), b"-ERR syntax error\r\n")


async def test_node_with_the_store_can_replicate_a_member_that_has_just_joined():
    async with open_site(*ALONE) as site:
        catches_up_to(site.node, EMPTY)
        await (await site.connect()).ask(request(f"REPLICATE {OTHER}"), b"+OK\r\n")


async def test_former_leader_with_the_store_accepts_failover():
    async with open_site(*EMPTY) as site:
        node = site.node

        async def hear_of_the_new_leader() -> None:
            node.status_changes["leader_id"] = OTHER
            node.peers = (PeerStatus(OTHER, voter=True, connected=True),)

        node.barrier = hear_of_the_new_leader
        await (await site.connect()).ask(request("FAILOVER"), b"+OK\r\n")
        assert node.calls == [("transfer_leadership",)]
