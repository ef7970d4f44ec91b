"""A node warns if its release has deleted a field or a `before` method that the cluster still needs."""

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from node_cluster import CONFIG
from raftfast.testing import Cluster
from releases import release
from updated_members import Members

SOURCE = """
import raftfast


class Sales(raftfast.State):  # until 0
class Sales(raftfast.State, version=2):  # since 1
    count: int = 0  # until 2

    @raftfast.command
    def sell(self) -> None:
        self.count += 1

    @sell.before(2)  # EARLIER
    def _sell_1(self) -> None:
        self.count += 1

    @raftfast.command
    def reset(self) -> None:
        self.count = 0

    @raftfast.command
    def typo(self) -> None:
        self.cuont += 1
"""


def sales(number: int) -> Any:
    """Release 1 has a `before` method, release 2 deletes that, and release 3 deletes the field."""
    return release(number, SOURCE.replace("EARLIER", "since 1" if number == 1 else "since 4")).Sales


@pytest.mark.parametrize(("verb", "warns"), [("sell", True), ("reset", True), ("typo", False)])
def test_command_uses_a_deleted_field(caplog: Any, verb: str, warns: bool) -> None:
    members = Members(sales(0))
    members[0].restart(sales(3))
    with pytest.raises(AttributeError):
        members.call(members[1], verb)
    assert (f"Sales.{verb} uses the field count, which this release has deleted" in caplog.text) == warns
    assert members[0].router.needs_log == warns


@pytest.mark.medium
@pytest.mark.parametrize("is_agreed", [False, True])
async def test_earlier_method_is_deleted(tmp_path: Path, caplog: Any, is_agreed: bool) -> None:
    numbers = iter([0, 0, 0, 1, 1, 1, 2])
    sales(2)()._inner.plan.warnings.clear()
    config = replace(CONFIG, agreement_delay=math.inf)
    async with Cluster(3, state=lambda: sales(next(numbers))(), directory=tmp_path, config=config) as cluster:

        async def update(member: int) -> None:
            node = await cluster.restart(cluster.nodes[member])
            await cluster.wait_until(lambda: node.ready)

        await cluster.nodes[0].state.sell()
        for member in range(3):
            await update(member)
        if is_agreed:
            await cluster.nodes[2]._machine.confirm_program()
            await cluster.nodes[2].barrier()
        await update(2)
    assert caplog.text.count("the log still needs sell.before(2)") == (0 if is_agreed else 1)
