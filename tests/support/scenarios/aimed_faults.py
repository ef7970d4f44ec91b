"""Faults that services cause at the moments which a random fault rarely meets. They do nothing after the storm."""

from __future__ import annotations

from raftfast.messages import Message, Propose
from raftfast.testing.world.network import End, Network
from raftfast.testing.world.process import SimulatedNode

__all__ = ["deafen", "delay_proposals"]


def deafen(node: SimulatedNode) -> None:
    """Keeps all answers from a node for a while, so that its commands take effect without its knowledge."""
    simulation = node.simulation
    storm = simulation.storm
    if storm.is_active:
        pairs = {(other.number, node.number) for other in simulation.nodes if other is not node}
        node.note("deafened")
        simulation.network.block(pairs)
        storm._end_in(storm._time(2.0, 6.0), simulation.network.unblock, pairs)


def delay_proposals(node: SimulatedNode, seconds: float) -> None:
    """Holds back the proposals of a node, so that they can arrive after its leases have ended.

    Its other messages pass, so its links stay open.
    """
    simulation = node.simulation
    network = simulation.network
    if simulation.storm.is_active:
        node.note("delayed", f"its proposals for {seconds:.2f} s")
        if not isinstance(network.send, _DelayingSend):
            network.send = _DelayingSend(network)
        if node.number not in network.send.held:
            network.send.held[node.number] = []
            simulation.timeline.at(simulation.timeline.now + seconds, network.send.release, node.number)


class _DelayingSend:
    """Takes the place of a network's `send`."""

    def __init__(self, network: Network) -> None:
        self._send = network.send
        self.held: dict[int, list[tuple[End, Propose]]] = {}
        """The proposals that are held back, by the number of their sender."""

    def __call__(self, end: End, messages: list[Message]) -> None:
        if not end.swallows and end.site.number in self.held:
            self.held[end.site.number] += [(end, each) for each in messages if isinstance(each, Propose)]
            messages = [each for each in messages if not isinstance(each, Propose)]
            if not messages:
                return
        self._send(end, messages)

    def release(self, number: int) -> None:
        for end, proposal in self.held.pop(number):
            if not end.closed:
                self._send(end, [proposal])
