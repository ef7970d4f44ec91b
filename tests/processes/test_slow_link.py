"""A member returns through a slow link that is cut once, while clients write. All members use a secret."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from real_cluster import PATIENCE, Cluster, boundary, snapshots_installed
from slow_proxy import SlowProxy

from raftfast.cli import run
from raftfast.cli.node_process import HOST, serve_command
from served_node import ServedNode

VALUES = 300
VALUE_BYTES = 10_000
STATE_BYTES = VALUES * VALUE_BYTES


def fill(cluster: Cluster, node: ServedNode, seed: int) -> None:
    rng = Random(seed)
    for number in range(0, VALUES, 20):
        pairs = [part for key in range(number, number + 20) for part in (f"large:{key}", rng.randbytes(VALUE_BYTES))]
        cluster.ask(node, "MSET", *pairs)


@contextmanager
def writing(cluster: Cluster, node: ServedNode) -> Iterator[None]:
    """Writes a few keys 20 times a second, which takes a small part of the slow link."""
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.05):
            cluster.write(node, 3)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_member_gets_its_snapshot_through_a_slow_link_that_is_cut_and_is_ready_only_then(cluster: Cluster) -> None:
    secret = cluster.folder / "cluster.secret"
    assert run(["secret", str(secret)]) == 0
    first, second, behind = nodes = [cluster.new_node() for _ in range(3)]
    with SlowProxy(behind.bus_port) as proxy:
        peers = ",".join(f"{HOST}:{port}" for port in (first.bus_port, second.bus_port, proxy.port))
        for node in nodes:
            extra = ["--peers", peers, "--secret-file", str(secret)]
            extra += ["--announce-bus-port", str(proxy.port)] if node is behind else []
            node.command = serve_command(node.directory, node.port, node.bus_port, extra)
            node.start()
        for node in nodes:
            node.wait_ready(within=PATIENCE)

        with writing(cluster, first):
            assert behind.stop(within=PATIENCE) == 0
            stopped_at = cluster.leader().number("raft_last_index")
            for seed in range(2):  # the log is then larger than a snapshot
                fill(cluster, second, seed)
            cluster.until_all(lambda node: boundary(node) > stopped_at, "the log is trimmed")
            written_before = len(cluster.written)

            proxy.slow_down(rate=500_000, delay=0.05, cut_at=STATE_BYTES // 2)
            behind.start()
            behind.wait_ready(within=PATIENCE)
            carried = proxy.carried
            log = "\n".join(behind.log_lines())
            assert len(cluster.written) > written_before

        assert re.search(r"% of a snapshot.*Installed snapshot.*ready: client", log, re.DOTALL)
        assert proxy.cuts == 1
        assert STATE_BYTES < carried < 1.3 * STATE_BYTES  # a transfer that began again would need 1.5 times
        assert snapshots_installed(behind) == 1
        cluster.until_same()
        assert cluster.lost(cluster.written) == {}
        assert behind.call("DBSIZE") == VALUES + len(cluster.written)
