"""examples/orders.py, used through its routes."""

from __future__ import annotations

import asyncio
import json
import runpy
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import httpx
import pytest

from raftfast.typed.large_dict import scans

EXAMPLE = Path(__file__).parents[3] / "examples" / "orders.py"


@pytest.mark.medium
def test_pages_search_export_and_expiry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("RAFTFAST_DIR", str(tmp_path))
    monkeypatch.setenv("RAFTFAST_BACKGROUND_WORK", "0")
    monkeypatch.setattr(scans, "MAX_BLOCKING_ROWS", 500)
    program = runpy.run_path(str(EXAMPLE))
    client = httpx.AsyncClient(transport=httpx.ASGITransport(program["app"]), base_url="http://127.0.0.1")
    long_ago = datetime.now(UTC) - timedelta(days=91)

    async def numbers(path: str) -> list[int]:
        return [order["number"] for order in (await client.get(path)).json()["orders"]]

    async def main() -> None:
        async with program["node"] as node, client:
            await node.call_many(program["Shop"].place.call(f"c{n % 300}", Decimal(n), long_ago) for n in range(600))
            placed = await client.post("/orders?customer=c1&total=9.90")
            assert await numbers("/orders") == list(range(601, 551, -1))
            after = (await client.get("/orders")).json()["after"]
            assert await numbers(f"/orders?after={after}") == list(range(551, 501, -1))
            assert (await client.get(f"/customers/c1/orders?after={after}")).status_code == 400
            assert await numbers("/customers/c1/orders") == [601, 302, 2]
            exported = [json.loads(line) for line in (await client.get("/export")).text.splitlines()]
            assert [order["number"] for order in exported] == list(range(1, 602))
            assert exported[-1] == placed.json()
            receipts = node.queue("receipts", program["Order"])
            await node.wait_for(lambda: len(receipts) == 601)

            await asyncio.gather(program["expire"](), program["expire"]())
            assert await numbers("/orders") == [601]
            assert await numbers("/customers/c1/orders") == [601]

    asyncio.run(main())
    assert "has decoded" not in caplog.text
