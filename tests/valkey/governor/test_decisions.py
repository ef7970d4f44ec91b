"""The decisions about a governed group, without sockets: the proposals of the leader, and the orders to servers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftfast.valkey.governor.advice import awaited
from raftfast.valkey.governor.decisions import LEASE, PendingDecision, next_decision, unattended
from raftfast.valkey.governor.election import choose, choose_first, objection
from raftfast.valkey.governor.group import Group
from raftfast.valkey.governor.lineage import Lineage
from raftfast.valkey.governor.orders import orders
from raftfast.valkey.governor.reports import NOWHERE, Report, ServerInfo, decode_report

A, B, C = "10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379"
MEMBERS = {"a": A, "b": B, "c": C}
TWO = {"a": A, "b": B, "c": ""}
UNPAUSE = ("CLIENT", "UNPAUSE")
DISCONNECT = [("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub")]
LEADS = {
    "min-replicas-to-write": "1",
    "min-replicas-max-lag": "2",
    "repl-ping-replica-period": "1",
    "repl-backlog-ttl": "0",
}


def group(*synced: str, members: dict[str, str] = MEMBERS, enrolled: tuple[str, ...] = ()) -> Group:
    """A group whose first server is the primary, with the data of `synced` counted. By default all are enrolled."""
    made = Group()
    for member, address in members.items():
        Group.enter(made, member, address)
    if synced:
        Group.appoint(made, made.epoch, synced[0], f"run {synced[0]}")
        Group.record(made, made.epoch, Lineage().with_current(synced[0], server(synced[0])), synced[0])
        Group.enroll(made, made.epoch, {address: [f"run {address}"] for address in enrolled or made.servers})
    for address in synced[1:]:
        Group.admit(made, made.epoch, address, f"run {address}")
    return made


def server(address: str, follows: str = "", offset: int = 100, **more: object) -> ServerInfo:
    known = {"is_linked": bool(follows) and follows != NOWHERE, "keys": 5, "history": "first", **more}
    return ServerInfo(f"run {address}", follows, offset=offset, **known)  # type: ignore[arg-type]


def reports(of: Group, *servers: ServerInfo) -> dict[str, Report]:
    return {each.run_id.removeprefix("run "): Report(of.epoch, each) for each in servers}


def healthy(of: Group) -> dict[str, Report]:
    return reports(of, server(A, replicas=2), server(B, A), server(C, A))


def decide(of: Group, seen: dict[str, Report]) -> None:
    decision = next_decision(of, seen, of.members)
    assert decision is not None
    assert getattr(Group, decision.command)(of, of.epoch, *decision.arguments)


def is_due(of: Group, seen: dict[str, Report]) -> bool:
    """Returns whether the leader proposes a decision if the reports stay the same for long."""
    pending = PendingDecision()
    return [pending.is_due(next_decision(of, seen, of.members), of, seen, now) for now in (0, 100)][-1]


def test_report_of_another_release_is_read():
    message = b'["a:1", {"epoch": 3, "is_gone": false, "server": {"run_id": "run", "offset": 7, "unknown": 1}}]'
    assert decode_report(message) == ("a:1", Report(3, ServerInfo("run", offset=7)))


def test_healthy_group_gets_no_orders():
    made = group(A, B, C)
    assert next_decision(made, healthy(made), MEMBERS) is None
    assert orders(made, A, server(A, settings=LEADS), is_new=True) == []
    assert orders(made, B, server(B, A), is_new=True) == []


# -- the first primary -------------------------------------------------------------------------------------------------


def test_running_primary_is_adopted_once_all_members_are_present():
    made = group()
    seen = healthy(made)
    decision = next_decision(made, seen, MEMBERS)
    assert decision is not None
    assert (decision.command, decision.arguments) == ("appoint", (A, f"run {A}"))
    assert next_decision(made, {A: seen[A], B: seen[B]}, MEMBERS) is None
    assert next_decision(made, seen, {**MEMBERS, "d": ""}) is None
    assert orders(made, B, server(B), is_new=True) == []


@pytest.mark.parametrize(
    ("servers", "reason"),
    [
        ([server(A), server(B, A)], f"an answer from {C}"),
        ([server(A, replicas=1), server(B), server(C, A)], f"one set of data: make {B} a replica of {A}"),
        ([server(A, keys=0), server(B, NOWHERE), server(C, NOWHERE)], f"one set of data: make {B} a replica of {A}"),
        ([server(each, NOWHERE, history=each) for each in (A, B, C)], f"a choice between {A} and {B} and {C}"),
        ([server(each, "10.0.0.9:6379") for each in (A, B, C)], "a process beside 10.0.0.9:6379"),
    ],
)
def test_no_first_primary_is_chosen_while_the_right_data_is_unclear(servers: list[ServerInfo], reason: str):
    made = group()
    seen = reports(made, *servers)
    assert next_decision(made, seen, MEMBERS) is None
    assert awaited(made, seen, MEMBERS).startswith(reason)


def test_first_primary_has_the_latest_data_even_if_keys_were_deleted():
    made = group()
    seen = reports(made, server(A, NOWHERE, 50, keys=9), server(B, A, is_linked=False), server(C, NOWHERE, 70))
    assert choose_first(made, seen, MEMBERS).address == B


def test_processes_that_all_have_the_same_address_do_not_adopt_its_server():
    """Otherwise the group would seem to work, but could not replace the primary."""
    same = dict.fromkeys(MEMBERS, A)
    made = group(members=same)
    seen = reports(made, server(A, replicas=2))
    assert next_decision(made, seen, same) is None
    assert awaited(made, seen, same) == f"one process beside each server: 3 have the address {A}"


# -- deposing and electing ---------------------------------------------------------------------------------------------


def test_a_primary_stays_if_only_its_member_is_silent():
    made = group(A, B, C)
    seen = healthy(made)
    del seen[A]
    assert next_decision(made, seen, MEMBERS) is None


def test_lone_primary_stays_if_its_member_is_silent():
    made = group(A, members=TWO)
    assert next_decision(made, reports(made, server(B, A, is_linked=False)), TWO) is None
    Group.leave(made, made.epoch, "a")
    decision = next_decision(made, reports(made, server(B, A, is_linked=False)), {"b": B, "c": ""})
    assert decision is not None
    assert decision.command == "depose", "it was removed on purpose"


def test_primary_that_nobody_reaches_is_deposed():
    made = group(A, B, C)
    decision = next_decision(made, reports(made, server(B, A, is_linked=False), server(C, A, is_linked=False)), MEMBERS)
    assert decision is not None
    assert decision.command == "depose"
    assert decision.delay > 0


def test_restarted_primary_is_deposed_and_gets_no_replicas():
    made = group(A, B, C)
    restarted = replace(server(A, NOWHERE, offset=0, keys=0), run_id="another")
    decision = next_decision(made, {**healthy(made), A: Report(made.epoch, restarted)}, MEMBERS)
    assert decision is not None
    assert decision.command == "depose"
    assert orders(made, A, restarted, is_new=True) == []
    as_primary = replace(restarted, follows="")
    assert orders(made, A, as_primary, is_new=True)[0][0] == ("REPLICAOF", *NOWHERE.split(":"))


def deposed(*synced: str, members: dict[str, str] = MEMBERS) -> Group:
    made = group(*synced, members=members, enrolled=synced)
    Group.depose(made, made.epoch, "")
    return made


def test_every_server_stops_copying_before_another_is_promoted():
    made = deposed(A, B, C)
    stop = ("REPLICAOF", *NOWHERE.split(":"))
    assert orders(made, B, server(B, A), is_new=True) == [[stop, UNPAUSE]]
    with_clients = [stop, *DISCONNECT, UNPAUSE]
    assert orders(made, A, server(A), is_new=True) == [with_clients], "no other decision comes between them"
    assert next_decision(made, reports(made, server(B, A), server(C, A)), MEMBERS) is None
    old = {address: Report(made.epoch - 1, server(address, NOWHERE)) for address in (B, C)}
    assert next_decision(made, old, MEMBERS) is None


def test_the_replica_with_the_most_data_is_promoted():
    made = deposed(A, B, C)
    for offsets, best in (((7, 9), C), ((9, 7), B)):
        seen = reports(made, server(B, NOWHERE, offsets[0]), server(C, NOWHERE, offsets[1]))
        decision = next_decision(made, seen, MEMBERS)
        assert decision is not None
        assert decision.arguments[0] == best


def test_no_replica_is_promoted_before_the_other_has_answered():
    """The other may have the only copy of a confirmed write."""
    made = deposed(A, B, C)
    assert next_decision(made, reports(made, server(B, NOWHERE)), MEMBERS) is None


@pytest.mark.parametrize(("history", "best"), [("first", C), ("another", B)])
def test_returned_replica_is_promoted_if_it_has_more_data_of_the_same_history(history: str, best: str):
    """It may have the only copy of a confirmed write."""
    made = deposed(A, B)
    assert next_decision(made, reports(made, server(B, NOWHERE), server(C, A, 101)), MEMBERS) is None
    decision = next_decision(made, reports(made, server(B, NOWHERE), server(C, NOWHERE, 101, history=history)), MEMBERS)
    assert decision is not None
    assert decision.arguments[0] == best


@pytest.mark.parametrize("synced", [(A, B), (A, B, C)])
def test_replica_that_the_election_does_not_need_gets_time_to_answer(synced: tuple[str, ...]):
    made = deposed(*synced)
    ended = reports(made, server(A, NOWHERE))
    alone = next_decision(made, {**ended, **reports(made, server(B, NOWHERE))}, MEMBERS)
    both = next_decision(made, {**ended, **reports(made, server(B, NOWHERE), server(C, NOWHERE))}, MEMBERS)
    assert alone is not None
    assert both is not None
    assert 0 == both.delay < alone.delay < LEASE


@pytest.mark.parametrize("synced", [(A, B, C), (A, B), (A, C)])
def test_server_whose_process_is_down_counts_but_is_not_promoted(synced: tuple[str, ...]):
    made = deposed(*synced)
    for offset, best in ((100, C), (101, None)):
        seen = reports(made, server(B, NOWHERE, offset), server(C, NOWHERE))
        decision = next_decision(made, {**seen, B: replace(seen[B], is_visited=True)}, MEMBERS)
        assert (decision and decision.arguments[0]) == best


def test_leader_asks_the_servers_of_silent_processes_but_not_the_primary():
    """Its process may hang between the last check of the group and the order to take writes."""
    made = deposed(A, B, C)
    seen = reports(made, server(B, NOWHERE), server(C, NOWHERE))
    assert unattended(made, seen) == set()
    assert unattended(made, {C: replace(seen[C], is_visited=True)}) == {B, C}
    assert unattended(group(A, B, C), {}) == set()


def test_a_silent_primary_gets_time_to_stop_taking_writes():
    made = deposed(A, B, C)
    seen = reports(made, server(B, NOWHERE), server(C, NOWHERE))
    silent = next_decision(made, seen, MEMBERS)
    ended = next_decision(made, {**seen, A: Report(0, None, is_gone=True)}, MEMBERS)
    frozen = next_decision(made, {**seen, A: Report(0, None)}, MEMBERS)
    assert silent is not None
    assert ended is not None
    assert frozen is not None
    assert (silent.delay, ended.delay, frozen.delay) == (LEASE, 0, LEASE)


def test_an_empty_server_never_wins_over_one_with_data():
    made = deposed(A, B, C)
    empty = {each: replace(server(each, NOWHERE, 0, keys=0), run_id="another") for each in (A, B)}
    seen = {address: Report(made.epoch, each) for address, each in empty.items()}
    assert next_decision(made, seen, MEMBERS) is None  # C is missing
    decision = next_decision(made, {**seen, C: Report(made.epoch, server(C, NOWHERE))}, MEMBERS)
    assert decision is not None
    assert decision.arguments[0] == C


def test_server_with_an_old_snapshot_loses_to_one_that_continued_copying():
    made = deposed(A, B)
    loaded = {each: replace(server(each, NOWHERE, 50), run_id="another") for each in (A, B)}
    seen = {address: Report(made.epoch, each) for address, each in loaded.items()}
    for history, best in (("first", C), ("another", None)):
        copied = server(C, NOWHERE, history=history)
        decision = next_decision(made, {**seen, C: Report(made.epoch, copied)}, MEMBERS)
        assert (decision and decision.arguments[0]) == best


def test_later_history_beats_a_longer_earlier_one_once_it_has_passed_the_fork():
    lineage = group(A).lineage.after_election(B, server(B), [server(B)])
    lineage = lineage.with_current(B, server(B, history="second", parent="first", fork=100))
    ordered = [("first", 80), ("second", 90), ("first", 95), ("first", 500), ("second", 101)]
    positions = [lineage.position(server(C, history=history, offset=offset)) for history, offset in ordered]
    assert positions == sorted(set(positions))
    with_tail = server(A, offset=500)
    assert not lineage.has_unseen_writes(A, with_tail)
    assert lineage.has_unseen_writes(C, with_tail)


def test_replicas_follow_a_new_primary_only_once_its_history_is_recorded():
    made = deposed(A, B, C)
    stopped = server(C, NOWHERE, 90)
    promoted = server(B, history="second", parent="first", fork=100)
    for primary, followed, announced in ((server(B, NOWHERE), None, A), (promoted, "10.0.0.2", B)):
        decide(made, reports(made, primary, stopped))
        told = orders(made, C, stopped, is_new=True)
        assert (told[0][0][1] if told else None, made.announced) == (followed, announced)


def test_loser_that_started_from_an_append_only_file_does_not_block_the_next_election():
    made = deposed(A, B, C)
    restarted = replace(server(A, NOWHERE, 0, history="unknown"), run_id="another")
    for others, best in (((B, C), B), ((C,), C)):
        Group.depose(made, made.epoch, "")
        decide(made, {**reports(made, *(server(each, NOWHERE) for each in others)), A: Report(made.epoch, restarted)})
        assert made.primary == best


def test_server_that_is_kept_apart_stays_so_after_another_election():
    made = deposed(A, B)
    decide(made, reports(made, server(B, NOWHERE)))
    decide(made, reports(made, server(B, history="second", parent="first", fork=100)))
    Group.depose(made, made.epoch, "")
    ahead = server(C, NOWHERE, 120)
    decide(made, reports(made, server(B, NOWHERE, 110, history="second"), ahead))
    assert made.primary == B
    assert made.is_held_back(C, ahead)


# -- servers that started from append-only files -----------------------------------------------------------------------


def restarted(of: Group, **more: object) -> dict[str, Report]:
    """The reports after all servers have started from append-only files."""
    return {
        each: Report(of.epoch, replace(server(each, NOWHERE, 0, history=each, **more), run_id="2"))
        for each in of.servers
    }


def test_comparison_counts_only_for_the_data_that_was_compared():
    made = deposed(A, B, C)
    seen = restarted(made)
    equal = {report.server.data_id for report in seen.values()}
    assert (choose(made, seen).address, choose(made, seen, equal).address) == ("", A)
    seen[C] = Report(made.epoch, replace(seen[C].server, run_id="3"))
    assert choose(made, seen, equal).rivals == (A, B, C)


@pytest.mark.parametrize(("has_log", "best"), [(False, A), (True, "")])
def test_server_whose_keys_may_have_been_deleted_is_not_taken_for_a_new_one(has_log: bool, best: str):
    """After a rewrite, its append-only file is like that on a new disk. The operator may choose either server."""
    made = deposed(A, B, members=TWO)
    seen = {**restarted(made, keys=0, has_log=has_log), A: restarted(made)[A]}
    assert choose(made, seen).address == best
    assert objection(made, seen, TWO, A) == ""
    assert (objection(made, seen, TWO, B) == "") is has_log


@pytest.mark.parametrize(("has_logged_writes", "best"), [(False, A), (True, "")])
def test_empty_server_is_new_before_the_first_primary_unless_it_has_logged_writes(has_logged_writes: bool, best: str):
    made = group()
    seen = {**restarted(made, keys=0, has_log=True, has_logged_writes=has_logged_writes), A: restarted(made)[A]}
    assert choose_first(made, seen, MEMBERS).address == best


def test_empty_files_need_no_operator_if_all_are_empty_or_the_replicas_still_run():
    made = deposed(A, B, C)
    empty = restarted(made, keys=0, has_log=True)
    assert choose(made, empty).address == A
    assert choose(made, {**empty, **reports(made, server(B, NOWHERE), server(C, NOWHERE, 90))}).address == B


@pytest.mark.parametrize(
    ("before", "best"),
    [([(True, False)], A), ([(False, False)], ""), ([(True, True)], ""), ([(True, False), (True, True)], A)],
)
def test_file_of_the_primary_wins_only_if_it_had_each_write_before_the_crash(
    before: list[tuple[bool, bool]], best: str
):
    made = group(A, B, C)
    for syncs, is_rewriting in before:
        primary = server(A, replicas=2, syncs_each_write=syncs, is_rewriting=is_rewriting)
        seen = {**healthy(made), **reports(made, primary)}
        if next_decision(made, seen, MEMBERS):
            decide(made, seen)
    Group.depose(made, made.epoch, "")
    assert choose(made, restarted(made, syncs_each_write=True)).address == best


def test_operator_cannot_choose_a_server_that_is_known_to_be_wrong():
    made = deposed(A, B, C)
    seen = restarted(made)
    assert objection(made, seen, MEMBERS, B) == ""
    assert objection(made, seen, MEMBERS, "b").startswith(f"the servers of the group are {A}, ")
    assert objection(made, {**seen, B: restarted(made, keys=0)[B]}, MEMBERS, B) == f"{A} has newer data than {B}"
    assert objection(made, {A: seen[A]}, MEMBERS, B) == f"{B} or the process beside it is not ready"
    assert "may still take writes" in objection(made, {B: seen[B]}, MEMBERS, B)
    assert "to stop copying" in objection(made, {**seen, **reports(made, server(C, A))}, MEMBERS, B)
    assert "has a primary" in objection(group(A, B, C), seen, MEMBERS, B)


# -- enrollment --------------------------------------------------------------------------------------------------------


def test_server_is_told_to_follow_only_once_it_is_enrolled():
    made = group(A, B, enrolled=(A, B))
    returned = server(C, NOWHERE)
    assert orders(made, C, returned, is_new=True) == []
    decide(made, {**healthy(made), **reports(made, returned)})
    assert orders(made, C, returned, is_new=True)[0][0] == ("REPLICAOF", "10.0.0.1", "6379")


@pytest.mark.parametrize(("offset", "age", "is_released"), [(100, 0, True), (99, 0, False), (100, 1, False)])
def test_ended_server_stays_enrolled_until_the_others_have_its_writes(offset: int, age: int, is_released: bool):
    made = group(A, B)
    seen = {**reports(made, server(A, replicas=1), server(B, A, offset)), C: Report(made.epoch - age, None, True)}
    assert is_due(made, seen) is is_released


# -- two servers -------------------------------------------------------------------------------------------------------


def test_last_of_two_servers_may_be_alone_only_after_the_group_agreed():
    made = group(A, B, members=TWO)
    assert made.required == 1
    decision = next_decision(made, reports(made, server(A)), TWO)
    assert decision is not None
    assert (decision.command, decision.arguments) == ("keep", ([A],))
    Group.keep(made, made.epoch, [A])
    assert made.required == 0
    assert orders(made, A, server(A, settings=LEADS), is_new=True) == [
        [("CONFIG", "SET", "min-replicas-to-write", "0")]
    ]


def test_primary_that_may_be_alone_is_not_replaced():
    made = deposed(A, members=TWO)
    other = server(B, NOWHERE, 1000, history="another")
    assert next_decision(made, reports(made, other), TWO) is None
    decision = next_decision(made, reports(made, server(A, NOWHERE), other), TWO)
    assert decision is not None
    assert decision.arguments[0] == A


def test_replica_counts_only_after_the_lone_primary_requires_it():
    made = group(A, members=TWO)
    seen = reports(made, server(A, replicas=1), server(B, A))
    decision = next_decision(made, seen, TWO)
    assert decision is not None
    assert (decision.command, decision.arguments) == ("require", (1,))
    Group.require(made, made.epoch, 1)
    assert not is_due(made, seen)  # the server has not been told yet
    decision = next_decision(made, reports(made, server(A, replicas=1), server(B, A)), TWO)
    assert decision is not None
    assert (decision.command, decision.arguments) == ("admit", (B, f"run {B}"))


def test_a_replica_counts_only_once_it_has_caught_up():
    made = group(A, members=TWO)
    pending = PendingDecision()
    for primary, replica, is_expected in ((101, 100, False), (200, 100, False), (300, 101, True)):
        seen = reports(made, server(A, offset=primary), server(B, A, offset=replica))
        assert pending.is_due(next_decision(made, seen, TWO), made, seen, 0) is is_expected


def test_a_lost_replica_counts_until_the_others_have_all_data():
    made = group(A, B, C)
    for offset, replicas, is_ready in ((100, 1, True), (99, 1, False), (100, 2, False)):
        seen = reports(made, server(A, replicas=replicas), server(B, A, offset))
        decision = next_decision(made, seen, MEMBERS)
        assert decision is not None
        assert (decision.command, decision.arguments, is_due(made, seen)) == ("keep", ([A, B],), is_ready)


# -- changes on purpose ------------------------------------------------------------------------------------------------


def test_a_planned_switch_waits_for_the_last_write():
    made = group(A, B, C)
    Group.depose(made, made.epoch, B)
    assert orders(made, A, server(A), is_new=True)[0][0][:2] == ("CLIENT", "PAUSE")
    assert orders(made, A, server(A), is_new=False) == []
    assert orders(made, B, server(B, A), is_new=True) == []
    for offset, command in ((99, "depose"), (100, "elect")):
        decision = next_decision(made, reports(made, server(A), server(B, A, offset)), MEMBERS)
        assert decision is not None
        assert decision.command == command


def test_a_server_that_was_changed_by_hand_is_put_back():
    made = group(A, B, C)
    assert orders(made, B, server(B), is_new=False)[0][0] == ("REPLICAOF", "10.0.0.1", "6379")
    assert orders(made, A, server(A, B, settings=LEADS), is_new=False) == [
        [("REPLICAOF", "NO", "ONE"), *DISCONNECT, UNPAUSE]
    ]


def test_the_server_of_a_member_that_has_left_is_forgotten():
    made = group(A, B, C)
    decision = next_decision(made, healthy(made), {"a", "b"})
    assert decision is not None
    assert (decision.command, decision.arguments) == ("leave", ("c",))
    Group.leave(made, made.epoch, "c")
    assert list(made.synced) == [A, B]


@pytest.mark.parametrize("command", ["appoint", "admit"])
def test_a_decision_of_an_earlier_epoch_has_no_effect(command: str):
    made = group(A, B, C)
    before = made.epoch, dict(made.synced), made.primary
    assert getattr(Group, command)(made, made.epoch - 1, B, "another") is False
    assert (made.epoch, made.synced, made.primary) == before
