"""How much memory, disk space and traffic snapshots take if they wait, become outdated, or follow each other."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Any

import pytest

from raftfast.core.consensus import Standing
from raftfast.core.member import Capture, Orders
from raftfast.core.metadata.entries import NodeForget
from raftfast.errors import StorageError
from raftfast.messages import AppendEntries, Message, SnapshotPiece
from raftfast.runtime.snapshots.transfers import SnapshotIO
from wiring import Host, Wiring

pytestmark = pytest.mark.medium

PIECE = 50
LIMITS: dict[str, Any] = {
    "snapshot_piece_bytes": PIECE,
    "snapshot_inflight": 2,
    "trim_keep": 0,
    "trim_keep_time": 0.0,
    "max_log_bytes": 500,
}


def left_behind(world: Wiring, count: int = 40) -> Host:
    """Forms a cluster. Returns `c`, which is isolated, and needs a snapshot after `heal`."""
    world.form("abc")
    world.isolate("c")
    tokens = [world["a"].propose(b"x" * 20) for _ in range(count)]
    world.until(lambda: all(token.ok for token in tokens))
    return world["c"]


def held_writes(host: Host) -> deque[Any]:
    """Makes the disk of a host hang. Returns the pieces that it should write."""
    orders: deque[Any] = deque()
    host.driver.transfers._write_piece = orders.append  # type: ignore[method-assign]
    return orders


def write_one(host: Host, orders: deque[Any]) -> None:
    SnapshotIO._write_piece(host.driver.transfers, orders.popleft())
    host.do_jobs()


# ---------------------------------------------------------------------- a receiver whose disk hangs


@pytest.mark.parametrize("log_hangs", [False, True])
def test_receiver_that_cannot_write_holds_only_two_windows_of_a_snapshot(log_hangs: bool) -> None:
    """Its answers to the sender's questions, every T/4, must not bring the whole snapshot into memory."""
    world = Wiring("abc", **LIMITS)
    c = left_behind(world)
    before = c.member.counters["snapshots_installed"]
    orders = held_writes(c)
    c.disk_held = log_hangs
    world.heal()
    world.until(lambda: len(orders) == 4)
    assert orders[0].name.total > 20 * PIECE
    world.passed.clear()
    world.run(20.0)
    assert len(orders) == 4
    # One window was refused; from then on only questions are sent, and no link is closed meanwhile.
    assert sum(isinstance(message, SnapshotPiece) and bool(message.data) for _, _, message in world.passed) <= 4
    assert world["a"].member.counters.get("links_silent", 0) == 0
    c.disk_held = False
    for _ in range(100):
        if orders:
            write_one(c, orders)
        world.run(0.1)
        assert len(orders) <= 4
    assert c.member.counters["snapshots_installed"] == before + 1
    world.until(lambda: c.member.raft.last_applied == world["a"].member.raft.last_applied)
    assert c.member.counters.get("snapshots_refused", 0) == 0


def test_piece_that_is_larger_than_both_windows_is_accepted_if_nothing_waits() -> None:
    """The sender may have other settings."""
    world = Wiring("abc", **LIMITS)
    c = left_behind(world)
    before = c.member.counters["snapshots_installed"]
    context = c.member.snapshot_receiver._context
    context.config = replace(context.config, snapshot_inflight=1, snapshot_piece_bytes=PIECE // 4)
    world.heal()
    world.until(lambda: c.member.counters["snapshots_installed"] > before)


# ---------------------------------------------------------------------- members with unequal settings


def behind_with(sender: tuple[int, int], receiver: tuple[int, int], state_bytes: int) -> tuple[Wiring, Host]:
    """Returns a cluster and its member that needs a snapshot. The pairs are the size and the number of pieces."""
    world = Wiring("abc", **LIMITS | {"snapshot_piece_bytes": sender[0], "snapshot_inflight": sender[1]})
    c = left_behind(world)
    world["a"].machine.applied.append(bytes(state_bytes))
    c.crash()
    c.config = replace(c.config, snapshot_piece_bytes=receiver[0], snapshot_inflight=receiver[1])
    c.start()
    return world, c


def pieces_to(world: Wiring, host: Host) -> list[SnapshotPiece]:
    return [piece for _, to, piece in world.passed if to == host.name and isinstance(piece, SnapshotPiece)]


@pytest.mark.parametrize(
    ("sender", "receiver"),
    [((4000, 4), (100, 4)), ((4000, 16), (4000, 1)), ((4000, 16), (100, 1)), ((1000, 1), (8 << 20, 1024))],
    ids=["smaller pieces", "fewer pieces", "both", "larger window"],
)
def test_receiver_with_other_settings_gets_each_byte_once(sender: tuple[int, int], receiver: tuple[int, int]) -> None:
    world, c = behind_with(sender, receiver, 200_000)
    world.passed.clear()
    world.heal()
    world.until(lambda: c.member.counters.get("snapshots_installed", 0) == 1)
    question, *pieces = pieces_to(world, c)
    assert all(piece.data for piece in pieces)
    assert sum(len(piece.data) for piece in pieces) == question.total


@pytest.mark.parametrize("receiver", [(1 << 20, 4), (32 << 10, 1024)], ids=["default", "many small pieces"])
def test_receiver_that_cannot_write_bounds_its_memory_whatever_the_sender_uses(receiver: tuple[int, int]) -> None:
    world, c = behind_with((50, 2), receiver, 0)
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece)
    world.heal()
    world.until(lambda: world.is_kept(SnapshotPiece, "c"))
    question = world.kept[0][1]
    assert isinstance(question, SnapshotPiece)
    data = bytes(15 << 20)
    pieces = [replace(question, offset=at * len(data), total=1 << 40, data=data) for at in range(100)]
    c.member.on_messages(c.member.links.inbound[question.leader_id].link, pieces, world.now)
    held_bytes = sum(len(order.data) for order in c.member.orders.piece_writes)
    assert 0 < held_bytes <= max(32 << 20, 2 * receiver[0] * receiver[1])


# ---------------------------------------------------------------------- snapshots that follow each other


class Handles:
    """The snapshots that a host has written for sending, and those that it still keeps."""

    def __init__(self, host: Host) -> None:
        self.written: list[Any] = []
        self.kept = host.driver.transfers._in_use
        write = host.driver.transfers.write_snapshot

        def writing(capture: Capture) -> Any:
            self.written.append(write(capture))
            return self.written[-1]

        host.driver.transfers.write_snapshot = writing  # type: ignore[method-assign]


def test_new_joiner_does_not_end_the_transfer_to_another_member() -> None:
    """Each joiner needs a snapshot that names it. If slow members started again with it, they would never finish."""
    world = Wiring("abcdef", **LIMITS)
    a, handles = world["a"], Handles(world["a"])
    c = left_behind(world)
    before = c.member.counters["snapshots_installed"]
    handles.written.clear()
    orders, taken = held_writes(c), 0
    world.heal()
    world.until(lambda: bool(orders))
    name = orders[0].name
    for joiner in "def":
        world.done(a.meet(world[joiner]))
        world.until(lambda: world[joiner].member.raft.standing is Standing.MEMBER)  # noqa: B023
        assert orders[0].name == name
        taken += len(orders[0].data)
        write_one(c, orders)
    assert len(handles.written) == 4
    assert taken < name[4] / 2
    while c.member.counters["snapshots_installed"] == before:
        world.until(lambda: bool(orders))
        assert orders[0].name == name
        write_one(c, orders)
        world.settle()
    del c.driver.transfers._write_piece
    world.until(lambda: c.member.raft.last_applied == a.member.raft.last_applied)
    world.run(1.0)
    assert len(handles.kept) <= 1
    assert world.leader is a
    write(world, 250)  # the newest snapshot is kept until the log passes it
    world.isolate("a")
    world.until(lambda: not a.member.raft.is_leader)
    assert handles.kept == []


def test_transfer_starts_again_with_the_newest_snapshot_after_a_lost_link() -> None:
    world = Wiring("abcd", **LIMITS)
    a, handles = world["a"], Handles(world["a"])
    c = left_behind(world)
    orders = held_writes(c)
    world.heal()
    world.until(lambda: bool(orders))
    name = orders[0].name
    world.done(a.meet(world["d"]))
    world.until(lambda: world["d"].member.raft.standing is Standing.MEMBER)
    assert len(handles.kept) == 2
    world.cut_all(a, c)
    world.until(lambda: any(not order.offset and order.name != name for order in orders))
    assert len(handles.kept) == 1
    while orders:
        write_one(c, orders)
        world.settle()
    world.until(lambda: c.member.raft.last_applied == a.member.raft.last_applied)


def write(world: Wiring, nbytes: int) -> None:
    for _ in range(nbytes // 250):
        world.done(world["a"].propose(b"x" * 200))


def is_transfer_enough(world: Wiring, nbytes: int) -> bool:
    """Commits about `nbytes` during the next transfer to `c`, and one more entry while `c` gets these.

    Returns whether the leader's log then still has all that `c` lacks.
    """
    a, c = world["a"].member, world["c"].member
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece)
    world.until(lambda: world.is_kept(SnapshotPiece, "c"))
    write(world, nbytes)
    world.release()
    world.held = lambda sender, to, message: to.member is c and bool(getattr(message, "lines", ()))
    world.until(lambda: not a.snapshot_sender.running)
    write(world, 250)
    world.run(0.1)
    is_enough = a.raft.log.boundary_index <= c.raft.log.last_index
    world.release()
    return is_enough


def short_log(names: str = "abc", **knobs: int) -> Wiring:
    return Wiring(names, **LIMITS | {"max_log_bytes": 2000, "max_append_bytes": 300, "max_inflight": 1} | knobs)


def log_limit(world: Wiring) -> int:
    return world["a"].member.raft._trimming.max_bytes


@pytest.mark.parametrize("cuts", [False, True], ids=["stable link", "link is cut between transfers"])
def test_log_limit_doubles_until_a_transfer_is_enough(*, cuts: bool) -> None:
    world = short_log()
    left_behind(world, 200)
    for is_enough in (False, False, True):
        world.heal()
        assert is_transfer_enough(world, 6000) is is_enough
        if cuts:
            world.isolate("c")
            world.run(0.2)


def test_leader_warns_of_each_snapshot_that_the_writes_have_outrun() -> None:
    world = short_log()
    c = left_behind(world, 200)
    world.heal()
    assert [is_transfer_enough(world, 6000) for _ in range(3)] == [False, False, True]
    world.until(lambda: c.machine.applied == world["a"].machine.applied)
    assert [line.split(":")[0] for line in world["a"].warnings if "outrun" in line] == [
        f"the writes have outrun the snapshot for {c.id}, so the log in memory may grow to {limit} bytes"
        for limit in (4000, 8000)
    ]


def test_longer_log_stays_while_the_receiver_lacks_it_and_the_limit_then_returns() -> None:
    world = short_log(trim_keep=100)  # `trim_keep` keeps the log itself above the setting
    c = left_behind(world, 200)
    world.heal()
    assert [is_transfer_enough(world, 3000) for _ in range(2)] == [False, True]
    c.disk_held = True
    world.run(6.0)
    assert log_limit(world) == 4000
    c.disk_held = False
    world.until(lambda: c.machine.applied == world["a"].machine.applied)
    world.run(0.5)
    assert log_limit(world) == 2000


def test_log_limit_of_a_former_leader_returns() -> None:
    world = short_log()
    left_behind(world, 200)
    world.heal()
    assert not is_transfer_enough(world, 3000)
    assert log_limit(world) == 4000
    world.isolate("a")
    world.run(8.0)
    assert log_limit(world) == 2000


def test_log_limit_doubles_if_the_log_passes_a_snapshot_that_is_being_written() -> None:
    world = short_log()
    a, c = world["a"], left_behind(world, 200)
    snapshots = a.member.outgoing_snapshots
    a.install_held = True
    world.heal()
    for _ in range(2):
        world.until(lambda: snapshots.building is not None)
        write(world, 3000)
        a.do_job("state")
        world.run(0.2)
    world.until(lambda: c.machine.applied == a.machine.applied)


def test_log_limit_doubles_once_for_all_receivers_of_a_snapshot() -> None:
    world = short_log("abcde")
    world.form("abcde")
    sender = world["a"].member.snapshot_sender
    world.run(5.0)
    for name in "de":
        world.isolate(name)
    write(world, 8000)
    world.heal()
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece)
    world.until(lambda: len(sender.running) == 2)
    write(world, 3000)
    world.release()
    world.until(lambda: not sender.running)
    assert log_limit(world) == 4000


def test_leader_drops_the_snapshot_of_a_forgotten_receiver() -> None:
    world = Wiring("abc", **LIMITS | {"trim_keep": 100})
    c = left_behind(world)
    orders = held_writes(c)
    world.heal()
    world.until(lambda: bool(orders))
    leader = world["a"]
    assert leader.driver.transfers._in_use
    world.done(leader.entry(NodeForget(c.id, 0)))
    world.run(0.5)
    assert not leader.driver.transfers._in_use


def test_member_that_refuses_each_snapshot_does_not_raise_the_log_limit_further() -> None:
    world = short_log(snapshot_piece_bytes=1 << 16)
    c = left_behind(world, 200)
    refused = c.member.snapshot_receiver.on_refused
    c.driver.transfers._install = lambda name, app: refused(name, "its disk is full")  # type: ignore[method-assign]
    world.heal()
    for _ in range(60):
        write(world, 1500)
        world.run(0.1)
    assert c.member.counters["snapshots_refused"] >= 4
    assert log_limit(world) <= 4000


def install_in_silence(world: Wiring, seconds: int, bytes_per_second: int) -> None:
    """Lets `c` install the next snapshot while it has no link, as if its `restore` kept the GIL."""
    c = world["c"]
    installed = c.member.counters["snapshots_installed"]
    c.install_held = True
    world.heal()
    world.until(lambda: c.member.installing)
    world.isolate("c")
    for _ in range(seconds):
        write(world, bytes_per_second)
        world.run(1.0)
    c.install_held = False
    world.until(lambda: c.member.counters["snapshots_installed"] > installed)


@pytest.mark.parametrize(
    ("seconds", "bytes_per_second", "snapshots"),
    [(1, 10_000, 4), (10, 1000, 4), (3, 500, 1)],
    ids=["many writes", "long silence", "few writes"],
)
def test_member_catches_up_although_the_answer_to_each_snapshot_is_lost(
    seconds: int, bytes_per_second: int, snapshots: int
) -> None:
    world = short_log()
    a, c = world["a"], left_behind(world, 200)
    for _ in range(snapshots):
        assert c.member.raft.last_applied < a.member.raft.log.boundary_index
        install_in_silence(world, seconds, bytes_per_second)
    assert c.member.raft.last_applied >= a.member.raft.log.boundary_index
    world.heal()
    world.until(lambda: c.machine.applied == a.machine.applied)


def test_log_limit_returns_if_a_member_dies_during_an_install() -> None:
    world = short_log()
    c = left_behind(world, 200)
    install_in_silence(world, 1, 10_000)
    install_in_silence(world, 1, 1000)
    assert log_limit(world) > 2000
    c.crash()
    write(world, 10_000)
    world.run(6.0)
    assert log_limit(world) == 2000


def test_entries_between_an_older_snapshot_and_its_transfer_leave_room_for_later_ones() -> None:
    world = short_log(trim_keep=100)
    left_behind(world, 200)
    world["a"].compact()
    write(world, 1500)
    world.heal()
    assert is_transfer_enough(world, 1500)


def test_leader_deletes_a_snapshot_that_no_transfer_can_use() -> None:
    """Otherwise its file, as large as the whole state, would stay until the next snapshot is needed."""
    world = Wiring("abc", **LIMITS)
    a, handles = world["a"], Handles(world["a"])
    c = left_behind(world)
    world.heal()
    world.until(lambda: c.member.raft.last_applied == a.member.raft.last_applied)
    assert handles.written
    tokens = [a.propose(b"x" * 20) for _ in range(40)]
    world.until(lambda: all(token.ok for token in tokens))
    world.run(5.0)
    assert world.leader is a
    assert handles.kept == []


def test_snapshot_that_cannot_be_read_is_deleted_and_replaced() -> None:
    def unreadable(offset: int, size: int) -> bytes:
        raise StorageError("input/output error")

    world = Wiring("abc", **LIMITS)
    a, handles = world["a"], Handles(world["a"])
    c = left_behind(world)
    handles.written.clear()
    orders = held_writes(c)
    world.heal()
    world.until(lambda: bool(orders))
    (broken,) = handles.kept
    broken.read = unreadable
    while handles.kept:
        world.until(lambda: bool(orders) or not handles.kept)
        if orders:
            write_one(c, orders)
            world.settle()
    world.until(lambda: len(handles.written) == 2)
    while orders:
        write_one(c, orders)
        world.settle()
    del c.driver.transfers._write_piece
    world.until(lambda: c.member.raft.last_applied == a.member.raft.last_applied)


# ---------------------------------------------------------------------- outdated snapshots at the receiver


def half_taken(world: Wiring) -> tuple[Host, list[bool]]:
    """Returns `c`, which has a part of a snapshot of `a`, and a list that is not empty once `c` has given it up."""
    world["b"].member.raft._trim = lambda: None  # type: ignore[method-assign]
    c = left_behind(world)
    gave_up: list[bool] = []
    carry_out = c.driver._carry_out

    def carrying_out(orders: Orders) -> None:
        if orders.abandon_incoming:
            gave_up.append(True)
        carry_out(orders)

    c.driver._carry_out = carrying_out  # type: ignore[method-assign]
    pieces = 0

    def after_some(sender: Host, to: Host, message: Message) -> bool:
        nonlocal pieces
        pieces += isinstance(message, SnapshotPiece) and bool(message.data)
        return isinstance(message, SnapshotPiece) and pieces > 5

    world.held = after_some
    world.heal()
    world.until(lambda: pieces > 5)
    incoming = c.member.snapshot_receiver
    assert incoming.name is not None
    assert 0 < incoming.written < incoming.name.total
    assert not gave_up
    return c, gave_up


def test_partial_snapshot_is_dropped_when_the_term_of_its_leader_ends() -> None:
    """It is useless then, because a snapshot of the next leader has another name."""
    world = Wiring("abc", **LIMITS)
    c, gave_up = half_taken(world)
    world["a"].crash()
    world.until(lambda: world["b"].member.raft.is_leader)
    world.done(world["b"].propose(b"y"))
    world.until(lambda: c.member.raft.last_applied == world["b"].member.raft.last_applied)
    world.until(lambda: gave_up == [True])
    assert c.member.snapshot_receiver.name is None


def test_partial_snapshot_is_dropped_when_its_entries_have_arrived() -> None:
    """This happens in the same term, if the leader still has these entries and sends them again."""
    world = Wiring("abc", **LIMITS)
    c, gave_up = half_taken(world)
    raft, name = c.member.raft, c.member.snapshot_receiver.name
    assert name is not None
    log = world["b"].member.raft.log
    terms, lines = log.entries(raft.log.last_index + 1, log.last_index + 1, 1 << 20)
    commit, prev = world["b"].member.raft.commit_index, raft.log.last_index
    message = AppendEntries(name[0], name[1], prev, raft.log.term_at(prev), commit, terms, lines)
    info = c.member.links.inbound[name[0]]
    c.member.on_messages(info.link, [message], world.now)
    c.member.tick(world.now)
    world.settle()
    assert raft.commit_index >= name[2]
    assert raft.current_term == name[1]
    assert gave_up == [True]
    assert c.member.snapshot_receiver.name is None


@pytest.mark.parametrize("wait", ["its last write", "its install"])
def test_complete_snapshot_is_not_dropped_because_of_a_new_term(wait: str) -> None:
    world = Wiring("abc", **LIMITS)
    c = left_behind(world)
    before = c.member.counters["snapshots_installed"]
    orders = held_writes(c)
    c.install_held = True
    world.heal()
    world.until(lambda: bool(orders))
    while not orders[0].is_last:
        write_one(c, orders)
        world.until(lambda: bool(orders))
    if wait == "its install":
        write_one(c, orders)
        assert c.member.installing
    world["a"].crash()
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece)  # that of the next leader
    world.until(lambda: world["b"].member.raft.is_leader and c.member.raft.leader_id == world["b"].id)
    world.run(0.1)
    name = c.member.snapshot_receiver.name
    assert name is not None
    assert name[1] < c.member.raft.current_term
    while orders:
        write_one(c, orders)
    c.install_held = False
    world.until(lambda: c.member.counters["snapshots_installed"] > before)
    assert c.member.raft.last_applied >= name[2]
    world.release()
    del c.driver.transfers._write_piece
    world.until(lambda: c.member.raft.last_applied == world["b"].member.raft.last_applied)


def test_piece_is_not_written_if_its_snapshot_is_dropped_in_the_same_turn() -> None:
    """Otherwise it would begin a new file that is never finished."""
    world = Wiring("abc", **LIMITS)
    c = left_behind(world)
    world.held = lambda sender, to, message: isinstance(message, SnapshotPiece) and to is c
    world.heal()
    world.until(lambda: bool(world.kept))
    asked = world.kept[0][1]
    assert isinstance(asked, SnapshotPiece)
    info = c.member.links.inbound[asked.leader_id]
    raft = c.member.raft
    c.member.on_messages(info.link, [replace(asked, data=b"x" * PIECE)], world.now)
    assert len(c.member.orders.piece_writes) == 1
    raft.current_term += 1
    c.member.tick(world.now)
    assert c.member.orders.abandon_incoming
    assert c.member.orders.piece_writes == []
