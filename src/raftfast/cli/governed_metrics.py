"""The metrics of `raftfast govern` about the servers of its group."""

from collections.abc import Callable, Iterator

from prometheus_client import Metric
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from raftfast.valkey.governor import Governor
from raftfast.valkey.governor.reports import ServerInfo

_OF_SERVERS: dict[str, tuple[str, Callable[[ServerInfo], float]]] = {
    "linked": ("1 if the server is a replica that hears its primary", lambda server: server.is_linked),
    "offset_bytes": ("position in the replication stream", lambda server: server.offset),
    "keys": ("number of keys", lambda server: server.keys),
    "disk_error": ("1 if the server refuses writes because it can't save", lambda server: server.cannot_save),
}


class GovernedCollector(Collector):
    """Exports what the members of a group say of their servers."""

    def __init__(self, governor: Governor) -> None:
        self._governor = governor

    def collect(self) -> Iterator[Metric]:
        group = self._governor.group
        servers = self._governor.servers
        yield GaugeMetricFamily("raftfast_governed_epoch", "number of decisions of the group", group.epoch)
        up = GaugeMetricFamily("raftfast_governed_up", "1 if the server answers", labels=["server"])
        primary = GaugeMetricFamily("raftfast_governed_primary", "1 if the server is the primary", labels=["server"])
        counted = GaugeMetricFamily("raftfast_governed_counted", "1 if the server's data counts", labels=["server"])
        for address in group.servers:
            up.add_metric([address], address in servers)
            primary.add_metric([address], address == group.primary and group.is_serving)
            counted.add_metric([address], address in servers and group.counts(address, servers[address]))
        yield from (up, primary, counted)
        for name, (text, value) in _OF_SERVERS.items():
            gauge = GaugeMetricFamily(f"raftfast_governed_{name}", text, labels=["server"])
            for address, server in servers.items():
                gauge.add_metric([address], value(server))
            yield gauge
