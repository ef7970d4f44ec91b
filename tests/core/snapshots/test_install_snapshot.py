"""Rules of sending and receiving snapshots (PROTOCOL 7)."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from lone_member import ME, SHARD, address, alone
from raftfast.core.metadata.entries import NodeJoin
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import node_lines
from raftfast.core.metadata.state import ClusterState
from raftfast.messages import (
    AppendEntries,
    AppendEntriesAck,
    InstallSnapshot,
    SnapshotAck,
    SnapshotPiece,
)
from wiring import Wiring


def formed(**knobs: Any) -> Wiring:
    world = Wiring("abc", **knobs)
    world.form("abc")
    return world


def snapshot_for_b(world: Wiring, leader: str, term: int, ahead: int) -> InstallSnapshot:
    """Returns a complete snapshot that is `ahead` entries ahead of the state of `b`."""
    a, b = world["a"].member, world["b"].member
    index = b.raft.last_applied + ahead
    return InstallSnapshot(world[leader].id, term, index, a.raft.current_term, node_lines(a.state))


def append_for_b(world: Wiring, count: int) -> AppendEntries:
    """Returns a message of the leader `a` with the next `count` entries for `b`, all committed."""
    raft = world["b"].member.raft
    index, term = raft.log.last_index, raft.current_term
    lines = (b"%d NOOP" % term,) * count
    return AppendEntries(world["a"].id, term, index, raft.log.last_term, index + count, (term,) * count, lines, 1)


# ---------------------------------------------------------------------- receiving


def test_snapshot_of_an_earlier_term_is_refused_with_the_current_term() -> None:
    """The rules for terms and ids are those of AppendEntries."""
    world = formed()
    a, b = world["a"], world["b"]
    raft, link = b.member.raft, b.member.links.inbound[a.id].link
    term = raft.current_term
    raft.observe_term(term + 1, world.now, None)
    b.turn()
    b.do_jobs()
    b.member.on_messages(link, [snapshot_for_b(world, "a", term, 5)], world.now)
    orders = b.member.take_orders(world.now)
    assert (orders.install, orders.closes) == (None, [])
    assert [message for _, message in orders.sends if isinstance(message, AppendEntriesAck)] == [
        AppendEntriesAck(term + 1, False, 0, 0)
    ]


def test_snapshot_in_the_name_of_another_node_closes_the_link() -> None:
    world = formed()
    a, b = world["a"], world["b"]
    link = b.member.links.inbound[a.id].link
    b.member.on_messages(link, [snapshot_for_b(world, "c", b.member.raft.current_term, 5)], world.now)
    orders = b.member.take_orders(world.now)
    assert orders.install is None
    assert [closed for closed, _ in orders.closes] == [link]
    assert not any(isinstance(message, AppendEntriesAck) for _, message in orders.sends)


@pytest.mark.parametrize("last_term", [0, 2])
def test_snapshot_with_an_impossible_last_term_only_closes_its_link(last_term: int) -> None:
    """The receiver could not store it, and would stop."""
    world = formed()
    a, b = world["a"], world["b"]
    link, before = b.member.links.inbound[a.id].link, b.member.raft.last_applied
    snapshot = snapshot_for_b(world, "a", b.member.raft.current_term, 5)
    world.ends[link].host.driver.link_messages(
        world.ends[link], [replace(snapshot, last_included_term=last_term and snapshot.term + 1)]
    )
    assert link not in b.member.links.infos
    assert b.member.raft.last_applied == before
    token = a.propose(b"x")
    world.until(lambda: token.answered and b.machine.applied == [b"x"])


def test_nothing_is_applied_while_a_snapshot_is_being_installed() -> None:
    """Another thread is replacing the state machine."""
    world = formed()
    a, b = world["a"], world["b"]
    raft, link = b.member.raft, b.member.links.inbound[a.id].link
    applied, append = raft.last_applied, append_for_b(world, 2)
    b.install_held = True
    b.member.on_messages(link, [snapshot_for_b(world, "a", raft.current_term, 2)], world.now)
    b.turn()
    assert b.member.installing
    b.member.on_messages(link, [append], world.now)
    b.turn()
    assert (raft.commit_index, raft.last_applied) == (applied + 2, applied)
    b.install_held = False
    b.do_jobs()
    assert raft.last_applied == applied + 2


def test_snapshot_that_became_stale_during_its_transfer_is_not_installed() -> None:
    """It is checked again when it is complete, because the state may be newer by then."""
    world = formed(snapshot_piece_bytes=50)
    a, b = world["a"], world["b"]
    raft, link = b.member.raft, b.member.links.inbound[a.id].link
    head = node_lines(a.member.state)
    piece = SnapshotPiece(a.id, raft.current_term, raft.last_applied + 1, raft.current_term, 0, len(head), head)
    b.member.on_messages(link, [piece], world.now)
    (write,) = b.member.take_orders(world.now).piece_writes
    b.member.on_messages(link, [append_for_b(world, 1)], world.now)
    assert not b.member.snapshot_receiver.on_complete(write.name, head, None)
    assert not b.member.installing
    assert b.member.take_orders(world.now).install is None


def test_pieces_of_a_resumed_snapshot_are_acknowledged_on_the_new_link() -> None:
    """Otherwise the sender would hear nothing until it asks."""
    world = formed(snapshot_piece_bytes=50)
    a, b = world["a"], world["b"]
    raft, snapshots = b.member.raft, b.member.snapshot_receiver
    index, term, head = raft.last_applied + 5, raft.current_term, node_lines(a.member.state)
    links = []
    for offset in (0, 50):
        link = b.member.links.inbound[a.id].link
        data = head[offset : offset + 50]
        b.member.on_messages(link, [SnapshotPiece(a.id, term, index, term, offset, len(head), data)], world.now)
        (write,) = b.member.take_orders(world.now).piece_writes
        snapshots.on_piece_written(write.name, offset + 50, world.now)
        sends = b.member.take_orders(world.now).sends
        links.append((link, [to for to, message in sends if isinstance(message, SnapshotAck)]))
        world.cut(link)
        world.settle()
    (first, answered), (second, answered_again) = links
    assert first != second
    assert (answered, answered_again) == ([first], [second])


# ---------------------------------------------------------------------- sending


def test_late_answer_to_another_snapshot_does_not_change_a_transfer() -> None:
    """The answer may belong to the previous snapshot, in which the same offset means other bytes."""
    world = formed(snapshot_piece_bytes=50, trim_keep=0, max_log_bytes=500)
    a, c = world["a"], world["c"]
    world.isolate("c")
    tokens = [a.propose(b"x" * 20) for _ in range(40)]
    world.until(lambda: all(token.ok for token in tokens))
    world.held = lambda sender, to, message: isinstance(message, SnapshotAck)
    world.passed.clear()
    world.heal()
    world.until(lambda: bool(world.kept))
    answer = world.kept[-1][1]
    assert isinstance(answer, SnapshotAck)
    a.member.snapshot_sender.on_ack(c.id, SnapshotAck(answer.term, answer.last_included_index - 1, 50))
    assert a.member.orders.piece_reads == []
    a.member.snapshot_sender.on_ack(c.id, answer)
    assert [read.offset for read in a.member.orders.piece_reads][:2] == [0, 50]


@pytest.mark.medium
def test_deposed_leader_keeps_its_written_snapshot_for_its_next_term() -> None:
    """If writing takes longer than T, the leader changes. If each leader started again, none would ever send one."""
    world = formed(trim_keep=5)
    a, b, c = world["a"], world["b"], world["c"]
    begun: list[str] = []
    for host in (a, b):
        snapshot = host.machine.snapshot
        host.machine.snapshot = lambda host=host, snapshot=snapshot: (begun.append(host.name), snapshot())[1]  # type: ignore[method-assign]
    world.isolate("c")
    for _ in range(4):
        for _ in range(10):
            world.done(a.propose(b"x"))
        world.run(1.5)
    assert a.member.raft.log.boundary_index > c.member.raft.log.last_index
    world.held = lambda sender, to, message: to is c and isinstance(message, (InstallSnapshot, SnapshotPiece))
    world.heal()
    for leader, next_one in ((a, b), (b, a), (a, b), (b, a)):
        world.run(1.0)
        leader.member.transfer(next_one.id, world.now)
        leader.driver.schedule()
        world.until(lambda next_one=next_one: next_one.member.raft.is_leader)
    assert begun == ["a", "b"]
    world.held = lambda sender, to, message: False
    world.release()
    world.until(lambda: c.machine.applied == a.machine.applied)
    assert begun == ["a", "b"]


def test_links_of_nodes_missing_in_a_snapshot_are_closed_in_sorted_order(monkeypatch: pytest.MonkeyPatch) -> None:
    member, ids = alone(), [f"{number * 7919 % 1009:040x}" for number in range(100, 120)]
    for index, node_id in enumerate(ids, 1):
        member.state.apply(index, NodeJoin(node_id, address(index, SHARD), False))
    closed: list[str] = []
    monkeypatch.setattr(member.links, "close_links_of", lambda node_id, reason: closed.append(node_id))
    member.installed_state(ClusterState(), Sessions())
    assert closed == sorted([*ids, ME])
