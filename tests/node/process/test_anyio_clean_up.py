"""The clean-up of a singleton whose caller is cancelled by a scope of anyio."""

from __future__ import annotations

from pathlib import Path

import anyio

from raftfast import Config, Lease, Node

T = 0.2


def test_shielded_clean_up_may_take_longer_than_3_t(run, tmp_path: Path) -> None:
    async def main() -> None:
        async def work(lease: Lease) -> None:
            try:
                scope.cancel()
                await anyio.sleep_forever()
            finally:
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(4 * T)
                    await node.dict("progress", int).set("done", 1)
                await anyio.sleep_forever()

        async with Node(tmp_path, config=Config(node_timeout=T)) as node:
            with anyio.CancelScope() as scope:
                await node.singleton("report", work, ttl=3600)
            assert scope.cancelled_caught
            async with node.lock("report"):
                assert await node.dict("progress", int).get("done") == 1

    run(main())


def test_work_may_leave_a_scope_open(run, tmp_path: Path) -> None:
    async def work(lease: Lease) -> None:
        anyio.CancelScope().__enter__()

    async def main() -> None:
        async with Node(tmp_path) as node:
            await node.singleton("report", work)

    run(main())
