"""A node that runs out of memory while a frame arrives ends, instead of losing one link after the other."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node_cluster import CONFIG, HOST, Journal
from raftfast import Node
from raftfast.cli.node_process import unused_ports
from raftfast.runtime.net import Link

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("secret", [None, "a secret for this test only"], ids=["plain", "encrypted"])
@pytest.mark.parametrize("victim", ["member", "client"])
def test_memory_error_while_a_frame_arrives_ends_the_node(
    run_on_both, tmp_path: Path, monkeypatch, victim, secret
) -> None:
    error = MemoryError("for the test")
    reported: list[BaseException] = []
    is_short = False
    receive = Link.data_received

    def receive_or_fail(link: Link, data: bytes) -> None:
        if is_short and link.outbound is (victim == "client"):
            raise error
        receive(link, data)

    async def main() -> None:
        nonlocal is_short
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
        name = f"{HOST}:{unused_ports(1)[0]}"
        settings = {"peers": [name], "secret": secret, "config": CONFIG}
        nodes = {
            "member": Node(tmp_path, listen=name, state_machine=Journal(), **settings),
            "client": Node(mode="client", state_machine=Journal(), **settings),
        }
        try:
            for node in nodes.values():
                await node.start()
            is_short = True
            with pytest.raises(MemoryError, match="for the test"):
                await nodes[victim].wait_failed()
        finally:
            for node in reversed(nodes.values()):
                await node.close()

    monkeypatch.setattr(Link, "data_received", receive_or_fail)
    run_on_both(main())
    assert set(reported) <= {error}
