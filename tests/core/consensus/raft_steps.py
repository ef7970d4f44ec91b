"""Steps that many tests of the core have in common."""

from __future__ import annotations

from typing import Any

from raft_world import Same, World

from raftfast.config import Config
from raftfast.core.consensus import Raft, RaftUpdate, Standing
from raftfast.core.consensus.leading import Leadership, Progress
from raftfast.messages import AppendEntries, AppendEntriesAck, Message, Role
from raftfast.records import HardState


def led(log_class: type, count: int = 3, **knobs: float) -> World:
    """Returns a cluster that node 1 has led for 300 ms in term 1. Its NOOP is committed on all nodes."""
    world = World(log_class, count, **knobs)
    world.elect("1")
    world.pass_time(300, deliver=True)
    return world


def append(prev: tuple[int, int], commit: int, *lines: bytes, term: int = 1, sender: str = "1") -> AppendEntries:
    terms = [int(line.split(b" ")[0]) for line in lines]
    return AppendEntries(sender, term, *prev, commit, tuple(terms), tuple(lines), 1)


def ask(world: World, sender: str, to: str, message: Message) -> list[Message]:
    """Delivers one message. Returns the receiver's answers to the sender, which are not delivered."""
    before = len(world.under_way(to, sender))
    world.send(sender, to, message)
    world.deliver(sender, to, last=True)
    answers = world.under_way(to, sender)[before:]
    world.bag = [flight for flight in world.bag if flight not in answers]
    return [flight.message for flight in answers]


def messages(world: World, sender: str, to: str) -> list[Message]:
    return [flight.message for flight in world.under_way(sender, to)]


def lines(world: World, node: str) -> list[bytes]:
    log = world[node].log
    found: list[bytes] = log.lines(log.first_index, log.last_index + 1)
    return found


def behind(log_class: type, terms: list[int] | None = None) -> World:
    """Returns a world in which node 1 leads and has trimmed its log up to 9, so that node 3 needs a snapshot."""
    world = led(log_class)
    world.crash("3")
    world.propose("1", *"abcdefgh")
    world.stabilize()
    world["1"].log.trim_to(9)
    world.put("3", voters="123", terms=terms or [])
    world.boot("3")
    world.stabilize()
    return world


def follower(log_class: type, **kwargs: Any) -> Raft:
    """Returns one core, a follower in a cluster of three. The test itself finishes the storage jobs."""
    raft = Raft(
        "1",
        kwargs.pop("log", log_class(0, 0)),
        kwargs.pop("config", Config(node_timeout=1.0)),
        Same(0.5),
        standing=Standing.MEMBER,
        hard_state=kwargs.pop("hard_state", HardState(1, None)),
        voters=kwargs.pop("voters", "123"),
        members=kwargs.pop("members", "123"),
        now=0.0,
    )
    assert not kwargs
    return raft


def pre_candidate(log_class: type) -> Raft:
    """Returns a node that followed 2 in term 1 until its election timeout ended."""
    raft = follower(log_class)
    raft.receive("2", AppendEntries("2", 1, 0, 0, 0, (), (), 1), 0.1, 7)
    for tenth in range(2, 20):
        raft.tick(tenth / 10)
    assert raft.role is Role.PRE_CANDIDATE
    raft.take_update()
    return raft


def acks(update: RaftUpdate) -> list[AppendEntriesAck]:
    return [send.message for send in update.send if isinstance(send.message, AppendEntriesAck)]


def leadership_of(world: World, node: str = "1") -> Leadership:
    leadership = world[node].leadership
    assert leadership is not None
    return leadership


def follower_with(log_class: type, count: int) -> Raft:
    """Returns a follower whose log has `count` entries of term 1, all durable."""
    log = log_class(0, 0)
    log.extend([1] * count, [b"1 APP - old"] * count)
    return follower(log_class, log=log)


def taken_out(log_class: type) -> World:
    """Returns a world in which 2 and 3 have just elected 1. All logs have an uncommitted entry that removes 1."""
    world = World(log_class)
    for number in "123":
        world.put(number, voters="123", members="123", lines=[b"1 APP - a", b"1 DEL_VOTER 1"])
    for number in "123":
        world.boot(number)
    world.campaign("1")
    for _ in range(2):
        for number in "23":
            world.deliver("1", number)
            world.deliver(number, "1")
    assert world["1"].is_leader
    return world


def refusing(log_class: type) -> tuple[Leadership, Progress]:
    """Returns a leader with the entries 11 to 20, and its progress for "2", which will refuse what follows 20."""
    log = log_class(10, 1)
    log.extend([1] * 10, [b"1 NOOP"] * 10)
    leadership = Leadership("1", 2, log, Config(node_timeout=1.0), 0.0, None)
    leadership.set_peers({"2"}, 0.0, {"2"})
    leadership.begin_round(1, 0.0, 0)
    return leadership, leadership.peers["2"]


def sent(leadership: Leadership, *, beat: int = 0) -> list[AppendEntries]:
    """Returns what the leader sends in a turn. If `beat` is given, a heartbeat with this round is due."""
    update = RaftUpdate()
    if beat:
        leadership.begin_round(beat, 0.0, 20)
    leadership.send_appends(update, 20, 20, 0.0)
    return [send.message for send in update.send if isinstance(send.message, AppendEntries)]
