"""A large cluster in which only two members are real. Measures how much they work; the others only answer."""

from __future__ import annotations

import itertools
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from raftfast.core.metadata.view import ClusterView
from raftfast.hot import nodesconf
from raftfast.messages import AddMe, AppendEntries, AppendEntriesAck, Hello, Hi, Meet, Message
from raftfast.node.observe import unjoined_at
from raftfast.records import Address, NodeRecord
from raftfast.valkey import server
from raftfast.valkey.server.command import Client, PortState
from wiring import End, Host, Wiring

_STEPS = ("link_opened", "link_closed", "link_messages", "tick", "guard", "on_appended", "_turn")
"""The methods of a driver that its world calls."""


class Other:
    """A node that acknowledges all entries immediately. It is its own driver."""

    up = True

    def __init__(self, wiring: Wiring, number: int) -> None:
        self.wiring = wiring
        self.id = f"{number:040x}"
        self.name = f"n{number}"
        self.address = Address(
            f"10.1.{number >> 8}.{number & 255}", 7000, 17000, "", {"tls-port": "0", "shard-id": f"{number:x>40x}"}
        )
        self.driver = self
        self.cluster = "-"

    def hello(self, kind: type[Hello] | type[Hi]) -> Message:
        return kind(self.id, nodesconf.format_address(self.address), self.cluster)

    def link_opened(self, end: End) -> None: ...

    def link_closed(self, end: End, reason: str) -> None: ...

    def came(self, end: End, message: Message) -> None:
        self.link_messages(end, [message])

    def link_messages(self, end: End, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, Hello):
                end.send(self.hello(Hi))
            elif isinstance(message, Meet):
                self.cluster = "joining"
                end.send(AddMe())
            elif isinstance(message, AppendEntries):
                index = message.prev_log_index + len(message.lines)
                end.send(AppendEntriesAck(message.term, True, index, 0, message.round))


class Line(End):
    """A connection that is closed later, so that closing it is not part of a measured step."""

    def close(self, reason: str) -> None:
        self.before_close()
        self.host.wiring.closing.append((self.id, reason))


class Gauge:
    """Measures how long a real member works. `longest` has the processor time and the name of its longest step."""

    def __init__(self, host: Host) -> None:
        self.worked, self.longest, self._depth, self._looked = 0.0, (0.0, ""), 0, 0.0
        self._host = host
        host.is_time_up, host.clock = self._is_time_up, self._clock  # type: ignore[method-assign]
        for name in _STEPS:
            setattr(host.driver, name, self._timed(name, getattr(host.driver, name)))

    def _is_time_up(self, began: float) -> bool:
        """Works as in a real node, but counts processor time since the last call of `clock`."""
        return time.thread_time() - self._looked > 0.002

    def _clock(self) -> float:
        self._looked = time.thread_time()
        return self._host.wiring.now

    def _timed(self, name: str, step: Callable[..., Any]) -> Callable[..., Any]:
        def timed(*args: Any) -> Any:
            if self._depth:
                return step(*args)
            self._depth, began = 1, time.thread_time()
            try:
                return step(*args)
            finally:
                self._depth, took = 0, time.thread_time() - began
                self.worked += took
                self.longest = max(self.longest, (took, name))

        return timed


class Crowd(Wiring):
    """A cluster that `a` leads. `a`, also named `real`, and the follower `b` are real members, `others` are not."""

    def __init__(self, size: int, **knobs: Any) -> None:
        others = [Other(self, 0x1000 + number) for number in range(size - 2)]
        self.others = {other.address.ip: other for other in others}
        self._open: dict[tuple[str, str], int] = {}
        """The links that real members have dialled, by the member's name and what it dialled."""
        self._looked_at: list[object] = []
        super().__init__("ab", machine=lambda: None, **knobs)
        self.passed = deque(maxlen=0)  # otherwise its memory would be measured too
        self.real = self["a"]
        self.gauges = [Gauge(host) for host in self.hosts.values()]

    def dial(self) -> bool:
        wanted = [host.wanted for host in self.hosts.values()]
        if all(one is other for one, other in itertools.zip_longest(wanted, self._looked_at)):
            return False
        self._looked_at = [*wanted]
        places: dict[str, Any] = {host.address.ip: host for host in self.hosts.values()} | self.others
        for host in self.hosts.values():
            for name, key in [each for each in self._open if each[0] == host.name and each[1] not in host.wanted]:
                self.cut(self._open.pop((name, key)), "not wanted")
            for key, (ip, _) in host.wanted.items():
                if self._open.get((host.name, key)) not in self.ends:
                    self._open[host.name, key] = self._link(host, places[ip], key)
                    if ip in self.others and key == places[ip].id:  # the other member dials back
                        self.post(self._link(places[ip], host, host.id), places[ip].hello(Hello))
        return True

    def _link(self, host: Any, other: Any, key: str) -> int:
        mine, theirs = next(self._links), next(self._links)
        here, there = host.address.ip, other.address.ip
        self.ends[mine] = Line(host, mine, theirs, key, here, there)
        self.ends[theirs] = Line(other, theirs, mine, None, there, here)
        host.driver.link_opened(self.ends[mine])
        other.driver.link_opened(self.ends[theirs])
        return mine

    def cut(self, link: int, reason: str = "cut") -> None:
        self._looked_at = []
        super().cut(link, reason)

    def form(self, names: str = "") -> None:
        """Invites all others, ten at a time."""
        others = [self["b"], *self.others.values()]
        for first in range(0, len(others), 10):
            for token in [self.real.meet(other) for other in others[first : first + 10]]:
                self.done(token)
        self.run(2.0)


class Served:
    """The real member as its client port sees it."""

    def __init__(self, crowd: Crowd) -> None:
        self.member = crowd.real.member
        self.node_id, self.config, self.open_slots = self.member.node_id, self.member.config, self.member.open_slots

    @property
    def cluster(self) -> ClusterView:
        return self.member.state.view()

    @property
    def repl_offsets(self) -> dict[str, int]:
        return self.member.repl_offsets

    @property
    def linked(self) -> frozenset[str]:
        return frozenset(self.member.links.outbound)

    def known_unjoined(self) -> list[NodeRecord]:
        return unjoined_at(self.member)


def client_of(crowd: Crowd) -> Client:
    """Returns a client that may run every command."""
    users = server.users_of()
    port = PortState(Served(crowd), None, server.Limits(), {}, users)  # type: ignore[arg-type]
    return Client(1, port, users.all["default"], end=print, on_delivery=print)
