"""Gives `promtool` the alerts of `deploy/`, and the metrics of running members and a client."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from client_cluster import site, until
from node_cluster import running
from raftfast import Node
from raftfast.metrics import NodeCollector

pytestmark = [pytest.mark.slow, pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool")]

RULES = Path(__file__).resolve().parents[2] / "deploy" / "prometheus-alerts.yaml"

MINUTES = 7
"""How long each situation lasts for Prometheus. That is longer than any `for` of the rules."""

SILENT_SECONDS = 10
"""The limit of RaftfastMemberSilent. Nodes measure silence themselves, so this time must really pass."""


def series(name: str = "", **labels: str) -> str:
    return name + "{" + ",".join(f"{label}={json.dumps(value)}" for label, value in labels.items()) + "}"


class Prometheus:
    """Records scrapes, each of which counts as a minute, and the alerts that are expected."""

    def __init__(self, targets: dict[tuple[str, str], Node[Any]]) -> None:
        self.targets = targets
        """The nodes by job and instance."""
        self._scrapes: list[dict[str, float]] = []
        self._checks: list[dict[str, object]] = []

    def scrape(self) -> None:
        values: dict[str, float] = {}
        for (job, instance), node in self.targets.items():
            values[series("up", job=job, instance=instance)] = int(running(node))
            for metric in NodeCollector(node).collect() if running(node) else ():
                for sample in metric.samples:
                    values[series(sample.name, job=job, instance=instance, **sample.labels)] = sample.value
        self._scrapes.append(values)

    def expect(self, *alerts: str, severity: str = ".*") -> None:
        """Expects that exactly these alerts fire after the last scrape."""
        query = f'group by (alertname, instance, peer) (ALERTS{{alertstate="firing", severity=~"{severity}"}})'
        samples = [{"labels": alert, "value": 1} for alert in alerts]
        self._checks.append({"expr": query, "eval_time": f"{len(self._scrapes) - 1}m", "exp_samples": samples})

    def check(self, file: Path) -> None:
        inputs = [
            {"series": name, "values": " ".join(str(scrape.get(name, "stale")) for scrape in self._scrapes)}
            for name in sorted(set().union(*self._scrapes))
        ]
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": self._checks}
        file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
        checked = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
        assert checked.returncode == 0, checked.stdout + checked.stderr


async def test_alerts_fire_only_while_members_are_dead(tmp_path: Path) -> None:
    async with site(tmp_path, settings={"node_timeout": 4.0}) as s:
        client = await s.client()
        members = {("shop", name): node for name, node in zip(s.peers, s.members, strict=True)}
        # A Kubernetes service for the clients gives them a job of their own.
        prometheus = Prometheus({**members, ("shop", "client"): client, ("clients", "client"): client})

        def silent_members() -> list[str] | None:
            """Returns those that the leader misses. None while the machine is so slow that a node is not ready."""
            live = list(filter(running, s.nodes))
            leaders = [node for node in live if node.is_leader]
            if len(leaders) != 1 or not all(node.ready for node in live):
                return None
            return [peer.name for peer in leaders[0].status().peers if (peer.silent_for or 0) > SILENT_SECONDS]

        async def work_for_a_minute(silent: list[str]) -> None:
            await asyncio.gather(*(node.state.add("x") for node in filter(running, s.nodes)))
            await until(lambda: silent_members() == silent, pause=0.1)
            prometheus.scrape()

        for _ in range(MINUTES):
            await work_for_a_minute([])
            prometheus.expect()

        # The client keeps its link, so that its own figures grow old too.
        feeder = s.member_of(client)
        number = next(at for at, node in enumerate(s.members) if not node.is_leader and node is not feeder)
        dead = s.peers[number]
        await s.members[number].abort()
        for _ in range(MINUTES):
            await work_for_a_minute([dead])
        prometheus.expect(
            series(alertname="RaftfastProcessDown", instance=dead), series(alertname="RaftfastMemberSilent", peer=dead)
        )

        s.members[number] = await s.server(number)
        prometheus.targets["shop", dead] = s.members[number]
        for _ in range(MINUTES):
            await work_for_a_minute([])
            prometheus.expect()

        await asyncio.gather(*(node.abort() for node in s.members if node is not feeder))
        await until(lambda: not (feeder.is_leader or feeder.ready or client.ready), pause=0.1)
        for _ in range(MINUTES):
            prometheus.scrape()
        prometheus.expect(series(alertname="RaftfastNoLeader"), severity="critical")
    prometheus.check(tmp_path / "alerts.json")
