"""`Node.overloaded`, its metrics, and the web examples that refuse writes by it."""

from __future__ import annotations

import asyncio
import re
import runpy
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest

from node_cluster import CONFIG, PATIENCE, Journal
from raftfast import Busy, Node, blocking
from raftfast.metrics import NodeCollector

ROOT = Path(__file__).parents[2]
NARROW = replace(CONFIG, max_pending=1)


def counts(node: Any) -> tuple[float, float]:
    values = {sample.name: sample.value for each in NodeCollector(node).collect() for sample in each.samples}
    return values["raftfast_overloaded_checks_total"], values["raftfast_unsent_commands_total"]


async def test_node_is_overloaded_only_while_it_runs_and_has_no_room(tmp_path: Path) -> None:
    node = Node(tmp_path, state_machine=Journal(), config=NARROW)
    assert node.overloaded is False
    async with node:
        assert node.overloaded is False
        answer = node.submit(b"x")
        assert counts(node) == (0, 0)
        assert node.overloaded is True
        assert counts(node) == (1, 0)
        with pytest.raises(Busy):
            node.submit(b"y")
        await answer
        assert node.overloaded is False
        assert counts(node) == (1, 1)
    assert node.overloaded is False


def test_thread_reads_overloaded_while_the_event_loop_is_blocked(tmp_path: Path) -> None:
    node = blocking.Node(tmp_path, state_machine=Journal(), config=NARROW)
    seen = [node.overloaded]

    def block() -> None:
        blocking.async_node_of(node).submit(b"x")
        reader = threading.Thread(target=lambda: seen.append(node.overloaded))
        reader.start()
        reader.join(PATIENCE)
        assert not reader.is_alive()

    with node:
        node.call(block)
    assert [*seen, node.overloaded] == [False, True, False]


@pytest.mark.parametrize("kind", [Node, blocking.Node])
def test_program_keeps_its_own_attribute_of_that_name(tmp_path: Path, kind: Any) -> None:
    node = kind(tmp_path)
    node.overloaded = "its own"
    assert node.overloaded == "its own"
    del node.overloaded
    assert node.overloaded is False


async def check_refusal(program: dict[str, Any], method: str, write: str, reads: list[str]) -> None:
    transport = httpx.ASGITransport(program["app"])
    async with program["node"] as node, httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as web:
        assert (await web.request(method, write, json={"age": 7})).status_code == 200
        before = [(await web.get(path)).raise_for_status().json() for path in reads]
        node.overloaded = True
        refusal = await web.request(method, write, json={"age": 8})
        assert (refusal.status_code, refusal.headers["Retry-After"]) == (503, "1")
        assert [(await web.get(path)).raise_for_status().json() for path in reads] == before


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTFAST_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("RAFTFAST_NODE_TIMEOUT", "10")


@pytest.mark.usefixtures("folder")
def test_web_service_refuses_only_writes() -> None:
    program = runpy.run_path(str(ROOT / "examples" / "web_service.py"))
    asyncio.run(check_refusal(program, "PUT", "/users/ann", ["/users/ann", "/readyz"]))


@pytest.mark.usefixtures("folder")
def test_shop_of_the_tutorial_refuses_only_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tutorial = (ROOT / "docs" / "tutorial.md").read_text(encoding="utf-8")
    for name, code in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", tutorial, re.DOTALL):
        (tmp_path / name).write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        asyncio.run(check_refusal(runpy.run_path(str(tmp_path / "shop.py")), "POST", "/put/apple", ["/stock/apple"]))
    finally:
        sys.modules.pop("stock", None)


DJANGO = """
from django.test import RequestFactory
from shop import cluster, urls, wsgi

cluster.node.overloaded = True
refusal = urls.count_visits(RequestFactory().post("/visits"))
print(refusal.status_code, refusal["Retry-After"], urls.count_visits(RequestFactory().get("/visits")).content.decode())
"""


@pytest.mark.slow
@pytest.mark.usefixtures("folder")
def test_django_site_refuses_only_writes() -> None:
    site = ROOT / "examples" / "django_site"
    output = subprocess.check_output([sys.executable, "-Bc", DJANGO], cwd=site, text=True, timeout=PATIENCE)
    assert output == '503 1 {"visits": 0}\n'
