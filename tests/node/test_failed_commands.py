"""The error of a command that raises is freed with its last reference."""

from __future__ import annotations

import asyncio
import gc
import weakref
from pathlib import Path

import pytest

import raftfast
from node_cluster import CONFIG


class Shop(raftfast.State):
    @raftfast.command
    def sell(self) -> None:
        raise ValueError("sold out")


@pytest.mark.skipif(not raftfast.COMPILED, reason="the frames of the pure twin hold the answers")
def test_error_of_a_command_needs_no_garbage_collection(run, tmp_path: Path) -> None:
    errors = weakref.WeakSet[Exception]()

    async def sell(node: raftfast.Node[Shop]) -> bool:
        try:
            await node.state.sell()
        except raftfast.CommandFailed as error:
            errors.add(error)
            return True
        return False

    async def main() -> None:
        async with raftfast.Node(tmp_path, state=Shop(), config=CONFIG) as node:
            for _ in range(3):
                assert all(await asyncio.gather(*(sell(node) for _ in range(4))))
            await node.barrier()
            assert not errors

    gc.disable()
    try:
        run(main())
    finally:
        gc.enable()
