"""Clients in a `Wiring`."""

from __future__ import annotations

from collections import deque
from typing import Any

from raftfast.config import Config
from raftfast.core.member import Event, FeedClient, Member, PeerNames
from raftfast.messages import Message
from raftfast.runtime.client_driver import ClientDriver
from raftfast.runtime.ready import is_ready
from wiring import End, Host, Wiring


class ClientHost(Host):
    """A client that knows the members in its `names`."""

    parent: Member | None = None
    slept = 0.0
    """Seconds of the wiring's time that its own clock has missed."""

    def start(self) -> None:
        wiring = self.wiring
        self.machine = wiring.machine()
        self.due = None
        self.workers = {"disk": deque(), "state": deque(), "pieces": deque()}
        self.wanted = {}
        self.wakes_at = 0.0
        self.has_news = False
        self.given_back = []
        self.events: dict[str, int] = {}
        """The index of the last event of each kind."""
        self.member = FeedClient(
            self.config,
            wiring.chance(self),
            lambda: next(self.ids),
            self.machine,
            self.names,
            now=wiring.now,
            parent=self.parent,
        )
        self.driver = ClientDriver(self.member, self)
        self.member.proposals.intake.serve(lambda: None, self.driver.request_turn)
        self.member.barriers.intake.serve(lambda: None, self.driver.request_reads)
        self.up = True

    def clock(self) -> float:
        return self.wiring.now - self.slept

    def lease_clock(self) -> float:
        return self.wiring.now

    def tell(self, event: Event) -> None:
        self.events[event.kind] = event.index

    def came(self, link: End, message: Message) -> None:
        self.driver.link_messages(link, [message])

    def turn_is_over(self) -> bool:
        return False


def add_client(world: Wiring, peers: str, *, parent: Member | None = None, config: Config | None = None) -> ClientHost:
    client = world.hosts["x"] = ClientHost(world, "x", 9)
    client.names = PeerNames(tuple(f"{name}:17000" for name in sorted(peers)))
    client.parent = parent
    client.config = config or world.config
    client.start()
    return client


def cluster_with_client(member: str, later: str = "", **knobs: Any) -> tuple[Wiring, ClientHost]:
    """Returns a cluster that `a` leads, and a ready client of `member`. It may change to those in `later`."""
    world = Wiring("abc", **knobs)
    world.form("abc")
    world.done(world["a"].propose(b"first"))
    world.run(0.1)
    client = add_client(world, member + later)
    for name in later:
        world.part("x", name)
    world.until(lambda: is_ready(client.member))
    world.heal()
    return world, client
