"""A simulated member of a Valkey cluster, which talks to real raftfast members on the bus.

It handles messages as text, which our codec encodes and decodes. Everything is in memory. Comments say how Valkey
differs from raftfast.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from raftfast.core.metadata.state import ClusterState
from raftfast.errors import Rejected
from raftfast.hot import wire
from raftfast.messages import Message
from raftfast.records import Address
from wiring import End, Host, Token, Wiring

KNOWN_FIELDS = {"shard-id", "nodename", "tls-port", "availability-zone"}
KEPT = 64
"""How many applied entries stay in the log."""

Entry = tuple[int, str, str]
"""Term, type and data."""


@dataclass
class Node:
    """A member, as the entries have made it."""

    address: str
    shard: str
    voter: bool = False
    primary: str = ""
    failed: bool = False


@dataclass
class State:
    """The state of the cluster after the log. Valkey checks an entry before it appends it, and then applies it."""

    nodes: dict[str, Node] = field(default_factory=dict)
    owners: dict[int, str] = field(default_factory=dict)
    epochs: dict[str, int] = field(default_factory=dict)

    def copy(self) -> State:
        nodes = {node_id: replace(node) for node_id, node in self.nodes.items()}
        return State(nodes, dict(self.owners), dict(self.epochs))

    def epoch(self, node_id: str) -> int:
        return self.epochs.get(self.nodes[node_id].shard, 0) if node_id in self.nodes else 0

    def slots(self, node_id: str) -> list[int]:
        return sorted(slot for slot, owner in self.owners.items() if owner == node_id)

    def replicas(self, node_id: str) -> list[str]:
        return sorted(each for each, node in self.nodes.items() if node.primary == node_id)

    def voters(self) -> set[str]:
        return {node_id for node_id, node in self.nodes.items() if node.voter}

    def refusal(self, kind: str, words: list[str]) -> str:
        """Returns why a leader refuses an entry, or "". `conflict` means that a shard has changed in the meantime."""
        named = {"SLOT_CHANGE": (0, 2), "SET_REPLICA_OF": (0, 3), "FAILOVER": (0, 1)}.get(kind, (0,))
        if kind not in ("NODE_JOIN", "NOOP") and not {words[at] for at in named} <= {*self.nodes, "-"}:
            return "rejected"
        epochs: list[tuple[str, str]] = []
        if kind == "SLOT_CHANGE":
            epochs = [(self.nodes[who].shard, epoch) for who, epoch in (words[:2], words[2:4]) if who != "-"]
        elif kind == "SET_REPLICA_OF":
            epochs = [(words[1], words[2]), (words[4], words[5])]
            if words[3] != "-" and words[0] in (words[3], self.nodes[words[3]].primary):
                return "rejected"
        elif kind == "FAILOVER":
            epochs = [(words[2], words[3])]
        elif kind == "NODE_FORGET":
            epochs = [(self.nodes[words[0]].shard, words[1])]
            if self.slots(words[0]) or self.replicas(words[0]):
                return "rejected"
        if any(self.epochs.get(shard, 0) != int(epoch) for shard, epoch in epochs):
            return "conflict"
        return "rejected" if kind == "FAILOVER" and self.nodes[words[0]].primary != words[1] else ""

    def apply(self, kind: str, words: list[str]) -> None:
        node = self.nodes.get(words[0])
        if kind == "NODE_JOIN":
            address, shard = read_address(words[1])
            self.nodes[words[0]] = replace(node, address=address) if node else Node(address, shard, words[2] == "voter")
        elif kind == "SLOT_CHANGE":
            for slot in numbers(words[4:]):  # also if another node has them
                self.owners.pop(slot, None)
                if words[2] != "-":
                    self.owners[slot] = words[2]
        elif node is None:
            return
        elif kind == "NODE_INFO":
            node.address = read_address(words[1])[0]
        elif kind in ("NODE_FAIL", "NODE_RECOVER"):
            node.failed = kind == "NODE_FAIL"
        elif kind in ("ADD_VOTER", "DEL_VOTER"):
            node.voter = kind == "ADD_VOTER"
        elif kind == "NODE_FORGET":
            del self.nodes[words[0]]
            self.epochs[node.shard] = self.epochs.get(node.shard, 0) + 1
        elif kind == "SET_REPLICA_OF":
            primary = "" if words[3] == "-" else self.nodes[words[3]].primary or words[3]
            for each in (words[0], *(self.replicas(words[0]) if primary else ())):
                self.nodes[each].primary = primary
                self.nodes[each].shard = words[4]
            self.epochs[words[1]] = int(words[2]) + 1
            self.epochs[words[4]] = int(words[5]) + 1
        elif kind == "FAILOVER":
            for slot in self.slots(words[1]):
                self.owners[slot] = words[0]
            for each in (*self.replicas(words[1]), words[1]):
                self.nodes[each].primary = words[0]
            node.primary = ""
            self.epochs[words[2]] = int(words[3]) + 1

    def lines(self) -> Iterable[str]:
        """Returns the node lines of a snapshot. A node that this one has met has no role."""
        for node_id, node in self.nodes.items():
            role = "slave" if node.primary else "" if node.voter else "master"
            flags = [role, "fail" if node.failed else "", "" if node.voter else "learner"]
            shown = ",".join(filter(None, flags)) or "noflags"
            place = f"{node.address},shard-id={node.shard} {shown} {node.primary or '-'}"
            yield " ".join(
                [node_id, place, "0 0", str(self.epoch(node_id)), "connected", *map(str, self.slots(node_id))]
            )

    @classmethod
    def read(cls, lines: Iterable[str]) -> State:
        state = cls()
        for words in (line.split(" ") for line in lines if line):
            address, shard = read_address(words[1])
            flags = words[2].split(",")
            state.nodes[words[0]] = Node(address, shard, "learner" not in flags, words[3].strip("-"), "fail" in flags)
            state.epochs[shard] = max(int(words[6]), state.epochs.get(shard, 0))
            state.owners |= dict.fromkeys(numbers(words[8:]), words[0])
        return state


def shown(state: State | ClusterState) -> dict[str, tuple[Any, ...]]:
    """Returns what must be equal on all members: each node's vote, primary, failure, shard epoch and slots."""
    if isinstance(state, State):
        return {
            node_id: (node.voter, node.primary, node.failed, state.epoch(node_id), state.slots(node_id))
            for node_id, node in state.nodes.items()
        }
    return {
        node.id: (
            *(node.voter, node.primary_id or "", node.failed, state.shard_epoch(node.shard_id)),
            [slot for first, last in node.slots for slot in range(first, last + 1)],
        )
        for node in state.nodes.values()
    }


def numbers(ranges: Iterable[str]) -> list[int]:
    """Returns the slots in ranges like `n` and `n-m`."""
    pairs = (each.partition("-") for each in ranges)
    return [slot for first, _, last in pairs for slot in range(int(first), int(last or first) + 1)]


def read_address(text: str) -> tuple[str, str]:
    """Returns an address without its shard-id, and the shard-id. Valkey can't read an address with an unknown field."""
    head, hostname, *fields = text.split(",")
    values = dict(each.split("=") for each in fields)
    assert values.keys() <= KNOWN_FIELDS, f"Valkey cannot read the address {text}"
    shard = values.pop("shard-id", "")
    return ",".join([head, hostname, *(f"{name}={value}" for name, value in values.items())]), shard


class Valkey:
    """A member, which is its own driver. It behaves like the version of mid-2026, or like the newest one if `newest`.

    If `early`, a leader sends its first entries before its HELLO, which can happen by chance.
    """

    up = True
    due = None
    wakes_at = 0.0

    def __init__(self, wiring: Wiring, name: str, number: int, *, newest: bool = False, early: bool = False) -> None:
        self.wiring = wiring
        self.name = name
        self.newest = newest
        self.early = early
        self.driver = self
        self.address = Address(f"10.0.1.{number}", 7000, 17000, "", {"tls-port": "0"})
        self.id = f"{number + 0xBB0000:040x}"
        self.shard = f"{number + 0xCC0000:040x}"
        self.random = random.Random(number)
        self.state = State()
        self.log: list[Entry] = []
        self.base = self.base_term = self.applied = self.term = 0
        self.vote = ""
        self.mine: list[int] = []  # slots from before it joined
        self.wishes: list[tuple[str, Token]] = []
        self.meets: dict[str, tuple[Host | Valkey, Token]] = {}
        self.heard: list[str] = []
        self.start()
        self.role = "leader"  # it leads itself, without a log

    # What a world asks of a host and its driver.

    def schedule(self) -> None: ...

    def do_jobs(self) -> bool:
        return False

    def dial_failed(self, key: str, reason: str) -> None: ...

    def crash(self) -> None:
        self.up = False
        self.wiring.cut_all(self)  # type: ignore[arg-type]

    def start(self) -> None:
        """Starts with the applied state and the log after it. Later it forgets the term before its log."""
        self.base_term = self.term_at(self.applied)
        self.log = self.log[self.applied - self.base :]
        self.base = self.applied
        self.forgets = True
        self.commit = self.applied
        self.up = True
        self.role = "follower"
        self.leader = ""
        self.links: dict[int, str] = {}  # the peer's id, or what was dialled
        self.outs: dict[str, End] = {}
        self.backs: dict[str, End] = {}
        self.addresses: dict[str, str] = {}
        self.next: dict[str, int] = {}
        self.match: dict[str, int] = {}
        self.acked: dict[str, float] = {}
        self.snapshot_at: dict[str, float] = {}
        self.yes: set[str] = set()
        self.forgetting: list[str] = []
        self.wait()

    @property
    def wanted(self) -> Mapping[str, tuple[str, int]]:
        """The nodes to dial: members, nodes that have sent HELLO, and nodes to meet."""
        places = self.addresses | {node_id: node.address for node_id, node in self.state.nodes.items()}
        targets = {node_id: place_of(address) for node_id, address in places.items() if node_id != self.id}
        met = {target: (other.address.ip, other.address.cport) for target, (other, _) in self.meets.items()}
        return {each: place for each, place in targets.items() if place not in met.values()} | met

    def link_opened(self, end: End) -> None:
        if end.key is None:
            return
        self.links[end.id] = end.key
        self.outs[end.key] = end
        if self.early and self.role == "leader" and end.key in self.state.nodes:
            self.send_entries(end.key)
        self.greet(end, "HELLO")
        if end.key in self.meets:  # it does not wait for HI
            self.say(end, "MEET " + ("cluster" if self.state.nodes else "singleton"))

    def link_closed(self, end: End, reason: str) -> None:
        self.links.pop(end.id, None)
        for table in (self.outs, self.backs):
            for node_id in [each for each, link in table.items() if link is end]:
                del table[node_id]

    def came(self, end: End, message: Message) -> None:
        self.link_messages(end, [message])

    def link_messages(self, end: End, messages: list[Message]) -> None:
        for message in messages:
            text = wire.encode(message)[8:].decode("utf-8", "surrogateescape")
            first, _, rest = text.partition("\n")
            verb, *words = first.split(" ")
            self.heard.append(first)
            take = getattr(self, "on_" + verb.lower(), None)
            if take is not None:  # Valkey logs and skips other messages
                take(end, words, rest)
        self.settle()

    def say(self, end: End | None, text: str) -> None:
        if end is not None:
            end.send(wire.decode(text.encode("utf-8", "surrogateescape")))

    # ---------------------------------------------------------------------- greetings and joining

    def greet(self, end: End, verb: str) -> None:
        place = f"{self.address.ip}:{self.address.port}@{self.address.cport}"
        self.say(end, f"{verb} {self.id} {place},,tls-port=0,shard-id={self.shard}")

    def on_hello(self, end: End, words: list[str], _: str) -> None:
        self.links[end.id] = words[0]
        self.addresses[words[0]] = words[1]
        self.backs[words[0]] = end
        self.greet(end, "HI")

    def on_hi(self, end: End, words: list[str], _: str) -> None:
        self.addresses[words[0]] = words[1]
        self.links[end.id] = words[0]
        self.outs[words[0]] = end
        self.send_wishes()

    def meet(self, other: Host | Valkey) -> Token:
        token = Token()
        self.meets[f"meet {other.name}"] = other, token
        return token

    def invite(self, node_id: str) -> None:
        if node_id not in self.state.nodes:
            self.wish(f"NODE_JOIN {node_id} {self.addresses[node_id]} learner")

    def on_meet(self, end: End, words: list[str], _: str) -> None:
        if self.state.nodes:
            self.say(end, "WELCOME" if words[0] == "singleton" else "MEET_REJECTED")
            if words[0] == "singleton":
                self.invite(self.links[end.id])
        else:
            self.step_aside()
            self.say(end, "ADD_ME")

    def on_add_me(self, end: End, words: list[str], _: str) -> None:
        self.invite(self.links[end.id])
        self.met(end)

    def on_welcome(self, end: End, words: list[str], _: str) -> None:
        self.step_aside()
        self.met(end)

    def on_meet_rejected(self, end: End, words: list[str], _: str) -> None:
        self.met(end, Rejected("both have a cluster"))

    def met(self, end: End, error: Exception | None = None) -> None:
        _, token = self.meets.pop(end.key or "")
        token.set_exception(error)

    def step_aside(self) -> None:
        self.role = "joiner"
        self.mine = self.state.slots(self.id)
        self.state = State()

    # ---------------------------------------------------------------------- the log

    @property
    def last(self) -> int:
        return self.base + len(self.log)

    def term_at(self, index: int) -> int:
        if index == self.base:
            return self.base_term
        return self.log[index - self.base - 1][0] if self.base < index <= self.last else 0

    def append(self, kind: str, data: str) -> None:
        self.log.append((self.term, kind, data))

    def whole(self) -> State:
        """Returns the state that the checks use. In the newest version, it includes entries that are not applied."""
        if not self.newest:
            return self.state
        state = self.state.copy()
        for _, kind, data in self.log[self.applied - self.base :]:
            state.apply(kind, data.split(" "))
        return state

    def apply(self) -> None:
        while self.applied < min(self.commit, self.last):
            _, kind, data = self.log[self.applied - self.base]
            self.applied += 1
            if self.forgets:  # from here on it says 0 for the term before its log
                self.base_term = 0
                self.forgets = False
            why = "" if self.newest else self.state.refusal(kind, data.split(" "))  # older versions check again
            if not why:
                self.state.apply(kind, data.split(" "))
            self.answer(f"{kind} {data}", Rejected(why) if why else None)
            if kind == "NODE_JOIN" and data.startswith(self.id) and self.role == "joiner":
                self.role = "follower"
                if self.mine:
                    self.wish(f"SLOT_CHANGE - 0 {self.id} 0 {' '.join(map(str, self.mine))}")
            if kind == "NODE_FORGET":
                self.drop(data.split(" ")[0])
        if self.applied - self.base > 2 * KEPT:
            gone = self.applied - KEPT
            self.base_term, self.log, self.base = self.term_at(gone), self.log[gone - self.base :], gone

    def drop(self, node_id: str) -> None:
        """Ends the contact with a forgotten node. Only the newest version tells it first."""
        if self.role == "leader" and self.newest and node_id in self.outs:
            self.send_entries(node_id)
        self.addresses.pop(node_id, None)

    # ---------------------------------------------------------------------- wishes

    def wish(self, entry: str) -> Token:
        """Proposes a change, like an operator on this member."""
        token = Token()
        self.wishes.append((entry, token))
        self.send_wishes()
        return token

    def send_wishes(self) -> None:
        for entry, _ in list(self.wishes):
            if self.role == "leader":
                self.take(entry, None)
            elif self.leader in self.outs:
                kind, data = entry.split(" ", 1)
                is_voter = kind == "NODE_FORGET" and data.split(" ")[0] in self.state.voters()
                verb = "FORGET_VOTER" if is_voter and self.newest else f"PROPOSE {kind}"
                self.say(self.outs[self.leader], f"{verb} {data}")

    def answer(self, entry: str, error: Exception | None) -> None:
        for wish in [each for each in self.wishes if each[0] == entry]:
            self.wishes.remove(wish)
            wish[1].set_exception(error)

    def take(self, entry: str, end: End | None, *, asked_to_forget: bool = False) -> None:
        """A leader appends an entry, or refuses it."""
        kind, data = entry.split(" ", 1)
        words = data.split(" ")
        if not self.last:  # a node that was alone has no log: it begins with its own join
            slots = self.state.slots(self.id)
            place = f"{self.address.ip}:{self.address.port}@{self.address.cport}"
            self.term = 1
            self.append("NODE_JOIN", f"{self.id} {place},,tls-port=0,shard-id={self.shard} voter")
            if slots:
                self.append("SLOT_CHANGE", f"- 0 {self.id} 0 {' '.join(map(str, slots))}")
        why = self.whole().refusal(kind, words)
        if not why and kind == "NODE_FORGET" and words[0] in self.whole().voters():
            if words[0] == self.id:
                why = "transfer"
                self.hand_over()
            elif self.newest and end is not None and not asked_to_forget:
                why = "rejected"
            elif self.newest:  # the vote is removed first
                self.forgetting.append(data)
                return
        if why and end is not None:
            self.say(end, f"REJECT {why} {entry}")
        elif why:
            self.answer(entry, Rejected(why))
        elif (kind, data) not in [each[1:] for each in self.log[self.applied - self.base :]]:
            self.append(kind, data)

    def on_propose(self, end: End, words: list[str], _: str) -> None:
        if self.role == "leader":
            self.take(" ".join(words), end)

    def on_forget_voter(self, end: End, words: list[str], _: str) -> None:
        if self.role == "leader" and self.newest:
            self.take(" ".join(["NODE_FORGET", *words]), end, asked_to_forget=True)

    def on_reject(self, end: End, words: list[str], _: str) -> None:
        if words[0] != "transfer":
            self.answer(" ".join(words[1:]), Rejected(words[0]))

    # ---------------------------------------------------------------------- following

    def hear(self, leader: str, term: int) -> None:
        self.see(term)
        self.wait()
        if self.role != "joiner":
            self.role = "follower"
        if self.leader != leader:
            self.leader = leader
            self.send_wishes()

    def on_ae(self, end: End, words: list[str], rest: str) -> None:
        """Stops at a line with less than three parts, without an error."""
        term, index, previous, commit, count = map(int, words[1:6])
        if term >= self.term:
            self.hear(words[0], term)
        if term < self.term or (index and self.term_at(index) != previous) or (index and not previous):
            self.say(end, f"AE_ACK {self.term} 0 {self.last} 0")
            return
        for line in rest.split("\n")[:count]:
            parts = line.split(" ", 2)
            if len(parts) < 3:
                break
            index += 1
            if index <= self.last and self.term_at(index) != int(parts[0]):
                del self.log[index - self.base - 1 :]
            if index == self.last + 1:
                self.log.append((int(parts[0]), parts[1], parts[2]))
        self.commit = max(self.commit, min(commit, index if self.newest else self.last))
        self.apply()
        self.say(end, f"AE_ACK {self.term} 1 {index if self.newest else self.last} 0")

    def on_install_snapshot(self, end: End, words: list[str], rest: str) -> None:
        term, index, last_term = map(int, words[1:4])
        if term < self.term:
            return
        self.hear(words[0], term)
        if index > self.applied:
            self.state = State.read(rest.split("\n"))
            self.log = []
            self.base = self.applied = self.commit = index
            self.base_term = last_term
            self.role = "follower"
            self.send_wishes()
        self.say(end, f"AE_ACK {self.term} 1 {self.last} 0")

    def on_failover_prepare(self, end: End, words: list[str], _: str) -> None:
        self.say(end, "FAILOVER_PAUSED 0")

    # ---------------------------------------------------------------------- elections

    def wait(self) -> None:
        """Restarts the election timer."""
        self.beat = self.wiring.now
        self.patience = self.wiring.config.node_timeout * (1 + self.random.random())

    def see(self, term: int) -> None:
        if term > self.term:
            self.term = term
            self.vote = self.leader = ""
            self.role = "joiner" if self.role == "joiner" else "follower"

    def may_vote(self, index: str, term: str) -> bool:
        has_established_leader = bool(self.leader) and self.wiring.now - self.beat < self.wiring.config.node_timeout
        is_new = (int(term), int(index)) >= (self.term_at(self.last), self.last)
        return self.id in self.whole().voters() and is_new and not has_established_leader and self.role != "leader"

    def ask(self, verb: str, term: int) -> None:
        self.yes = {self.id}
        for node_id in self.whole().voters() & self.outs.keys():
            self.say(self.outs[node_id], f"{verb} {self.id} {term} {self.last} {self.term_at(self.last)}")
        self.count()

    def elect(self) -> None:
        self.see(self.term + 1)
        self.wait()
        self.role = "candidate"
        self.vote = self.id
        self.ask("VOTE_REQ", self.term)

    def count(self) -> None:
        if not self.is_majority(self.yes):
            return
        if self.role == "pre-candidate":
            self.elect()
        elif self.role == "candidate":
            self.role = "leader"
            self.leader = self.id
            self.next = {}
            self.match = {}
            self.acked = {}
            self.forgetting = []
            self.append("NOOP", "")
            self.send_wishes()

    def is_majority(self, yes: Iterable[str]) -> bool:
        voters = self.whole().voters()
        return not voters or 2 * len(voters & set(yes)) > len(voters)

    def on_pre_vote_req(self, end: End, words: list[str], _: str) -> None:
        granted = int(words[1]) > self.term and self.may_vote(words[2], words[3])
        self.say(end, f"PRE_VOTE {words[1] if granted else self.term} {int(granted)}")

    def on_vote_req(self, end: End, words: list[str], _: str) -> None:
        """Adopts a higher term first, which also forgets the leader. So the leader does not prevent the vote."""
        self.see(int(words[1]))
        granted = int(words[1]) == self.term and self.vote in ("", words[0]) and self.may_vote(words[2], words[3])
        if granted:
            self.vote = words[0]
            self.wait()
        self.say(end, f"VOTE {self.term} {int(granted)}")

    def on_pre_vote(self, end: End, words: list[str], _: str) -> None:
        if words[1] == "0":
            self.see(int(words[0]))
        elif self.role == "pre-candidate" and int(words[0]) == self.term + 1:
            self.yes.add(self.links[end.id])
            self.count()

    def on_vote(self, end: End, words: list[str], _: str) -> None:
        self.see(int(words[0]))
        if self.role == "candidate" and words == [str(self.term), "1"]:
            self.yes.add(self.links[end.id])
            self.count()

    def on_timeout_now(self, end: End, words: list[str], _: str) -> None:
        if int(words[0]) >= self.term and self.id in self.whole().voters():
            self.elect()

    def hand_over(self) -> None:
        best = max(self.whole().voters() & self.outs.keys(), key=lambda each: self.match.get(each, 0))
        self.say(self.outs[best], f"TIMEOUT_NOW {self.term}")

    # ---------------------------------------------------------------------- leading

    def send_entries(self, node_id: str) -> None:
        """Sends all entries from `next` on in one AE, or the whole state in one frame, at most once in T / 2."""
        index = self.next.setdefault(node_id, self.last + 1)
        end = self.outs[node_id]
        if index > self.base:
            lines = [f"{term} {kind} {data}" for term, kind, data in self.log[index - self.base - 1 :]]
            place = f"{index - 1} {self.term_at(index - 1)} {self.commit} {len(lines)}"
            self.say(end, "\n".join([f"AE {self.id} {self.term} {place}", *lines]))
        elif self.wiring.now - self.snapshot_at.get(node_id, 0.0) > self.wiring.config.node_timeout / 2:
            self.snapshot_at[node_id] = self.wiring.now
            head = f"INSTALL_SNAPSHOT {self.id} {self.term} {self.applied} {self.term_at(self.applied)}"
            self.say(end, "\n".join([head, *self.state.lines(), ""]))

    def on_ae_ack(self, end: End, words: list[str], _: str) -> None:
        self.see(int(words[0]))
        node_id = self.links[end.id]
        if self.role != "leader":
            return
        self.acked[node_id] = self.wiring.now
        if words[1] == "1":
            self.match[node_id] = int(words[2])
            self.next[node_id] = int(words[2]) + 1
        else:  # one step back at a time
            self.next[node_id] = max(1, self.next[node_id] - 1)
            self.send_entries(node_id)

    def settle(self) -> None:
        """Commits what a majority has."""
        if self.role != "leader" or not self.last:
            return
        for index in range(self.last, self.commit, -1):
            have = {self.id} | {node_id for node_id, match in self.match.items() if match >= index}
            if self.term_at(index) == self.term and self.is_majority(have):
                self.commit = index
                self.apply()
                self.broadcast()
                break

    def broadcast(self) -> None:
        for node_id in self.state.nodes.keys() & self.outs.keys() - {self.id}:
            self.send_entries(node_id)

    def tick(self) -> None:
        now = self.wiring.now
        timeout = self.wiring.config.node_timeout
        if self.role == "leader" and self.state.nodes:
            if now - self.beat >= timeout / 10:
                self.beat = now
                self.broadcast()
                self.govern(now, timeout)
        elif self.id in self.whole().voters() and now - self.beat > self.patience:
            self.wait()
            self.role = "pre-candidate"
            self.ask("PRE_VOTE_REQ", self.term + 1)
        self.settle()

    def govern(self, now: float, timeout: float) -> None:
        """Does what a leader does on its own: marks failed nodes, changes voters, and steps down without a majority."""
        silent = set()
        for node_id, node in self.state.nodes.items():
            since = self.acked.setdefault(node_id, now)
            if node_id == self.id:
                continue
            if now - since > timeout:
                silent.add(node_id)
            if (now - since > timeout) != node.failed:
                self.take(f"NODE_{'RECOVER' if node.failed else 'FAIL'} {node_id}", None)
        if not self.is_majority(self.state.nodes.keys() - silent):
            self.role = "follower"
            self.leader = ""
            self.wait()
            return
        if any(kind.endswith("_VOTER") for _, kind, _ in self.log[self.commit - self.base :]):
            return
        for data in self.forgetting[:1]:
            if data.split(" ")[0] in self.whole().voters():
                self.append("DEL_VOTER", data.split(" ")[0])
            else:
                self.append("NODE_FORGET", self.forgetting.pop(0))
            return
        for node_id, node in self.state.nodes.items():
            if not node.voter and node_id not in silent and self.match.get(node_id, 0) >= self.commit:
                self.append("ADD_VOTER", node_id)
                return


def place_of(address: str) -> tuple[str, int]:
    """Returns the host and the bus port of an address."""
    ip, _, ports = address.split(",")[0].rpartition(":")
    return ip, int(ports.partition("@")[2])


class Mixed(Wiring):
    """A cluster of real members, with lower-case names, and simulated Valkey members, with upper-case names."""

    def __init__(self, names: str, *, machine: Callable[[], Any] = lambda: None, **knobs: Any) -> None:
        habits = {name: knobs.pop(name) for name in ("newest", "early") if name in knobs}
        super().__init__("".join(filter(str.islower, names)), machine=machine, **knobs)
        for number, name in enumerate(filter(str.isupper, names), 1):
            self.hosts[name] = Valkey(self, name, number, **habits)  # type: ignore[assignment]

    def state_of(self, host: Any) -> dict[str, tuple[Any, ...]]:
        return shown(host.state if isinstance(host, Valkey) else host.member.state)

    def leads(self, name: str) -> bool:
        host: Any = self[name]
        if isinstance(host, Valkey):
            return host.up and host.role == "leader"
        return host.up and host.member.raft.is_leader

    def agree(self, names: str = "", seconds: float = 20.0) -> dict[str, tuple[Any, ...]]:
        """Moves the clock until these members, or all that run, have equal states. Returns that state."""
        hosts = [self[name] for name in names or self.hosts if self[name].up]

        def equal() -> bool:
            views = [self.state_of(host) for host in hosts]
            return bool(views[0]) and all(view == views[0] for view in views)

        self.until(equal, seconds)
        return self.state_of(hosts[0])

    def form(self, names: str) -> None:
        """Forms a cluster of voters. The first one invites the others."""
        for name in names[1:]:
            self.done(self[names[0]].meet(self[name]))
            self.until(lambda: len(self.agree(names[: names.index(name) + 1])) == names.index(name) + 1)  # noqa: B023
        self.until(lambda: all(vote for vote, *_ in self.agree(names).values()))
