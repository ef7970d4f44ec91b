"""Clusters in virtual time whose members speak Valkey's dialect with each other.

A member with an upper-case name stands for a server: each message from or to it is written in a server's form and read
back, so both ends take the other for a server. Its rules are still ours. `tests/valkey/cluster` has real servers.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from raftfast.core.metadata.state import ClusterState
from raftfast.hot import wire
from raftfast.messages import Hello, Message
from raftfast.valkey_dialect import Translator
from wiring import Wiring


class Mixed(Wiring):
    """A cluster in which the members with upper-case names pass for Valkey servers."""

    def __init__(self, names: str, *, machine: Callable[[], Any] = lambda: None, **knobs: Any) -> None:
        self.frames: list[tuple[str, bytes]] = []
        """The receiver and the payload of each frame in a server's form."""
        super().__init__(names, machine=machine, **knobs)

    def post(self, link: int, message: Message) -> None:
        end = self.ends.get(link)
        if end is None or (end.host.name + self.peer_of(end).name).islower():
            super().post(link, message)
            return
        if isinstance(message, Hello):  # it leaves before the link knows the peer's make
            message = replace(message, cluster=end.host.member.cluster_for_servers)
        frame = Translator().write(wire.encode(message))
        self.frames.append((self.peer_of(end).name, frame[8:]))
        for translated in wire.FrameDecoder().feed(Translator().read(frame)):
            super().post(link, translated)

    def leads(self, name: str) -> bool:
        return self[name].up and self[name].member.raft.is_leader

    def agree(self, names: str = "", seconds: float = 20.0) -> ClusterState:
        """Moves the clock until these members, or all that run, have equal states. Returns that state."""
        members = [self[name].member for name in names or self.hosts if self[name].up]
        self.until(lambda: all(each.state.nodes and each.state == members[0].state for each in members), seconds)
        return members[0].state
