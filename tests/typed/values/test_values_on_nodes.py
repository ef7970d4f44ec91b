"""Values on real nodes: two releases of a class share dicts, sets and queues, and a state that can't be updated."""

from __future__ import annotations

from dataclasses import field, make_dataclass
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest

import raftfast
from node_cluster import CONFIG
from raftfast.testing import Cluster

Old: Any = make_dataclass("Tag", [("name", str)])
New: Any = make_dataclass("Tag", [("name", str), ("weights", list[int], field(default_factory=lambda: [1]))])


async def test_two_releases_of_a_class_share_dicts_sets_and_queues(tmp_path: Path) -> None:
    async with Cluster(2, directory=tmp_path, config=CONFIG) as cluster:
        old, new = cluster.nodes
        await cluster.wait_until(lambda: old.status().level == new.status().level >= 3)
        await new.dict("tags", New).set("usual", New("a"))
        await new.dict("tags", New).set("unusual", New("b", [2]))
        assert await old.dict("tags", Old).get("usual") == Old("a")
        with pytest.raises(TypeError, match=r"has Tag\.weights, which this version of the program lacks"):
            await old.dict("tags", Old).get("unusual")
        assert await new.dict("tags", New).get("unusual") == New("b", [2])

        await new.queue("tags", New).put(New("a"))
        async with old.queue("tags", Old).take() as job:
            assert job.item == Old("a")

        old_set, new_set = old.set("tags", Old), new.set("tags", New)
        assert await old_set.add(Old("a"))
        assert not await new_set.add(New("a"))
        assert await new_set.add(New("b"))
        assert await old_set.has(Old("b"))
        assert (list(old_set), Old("b") in old_set) == ([Old("a"), Old("b")], True)
        assert await new_set.add(New("a", [2]))
        assert await new_set.discard(New("a"))
        assert not await old_set.has(Old("a"))
        assert await old_set.discard(Old("b"))
        await new.barrier()
        assert list(new_set) == [New("a", [2])]


async def test_node_refuses_to_start_with_a_new_field_whose_default_varies(tmp_path: Path) -> None:
    def tags_of(tag: Any) -> Any:
        def add(self: Any, name: str) -> None:
            self.tags.append(tag(name))

        return type("Tags", (raftfast.State,), {"__annotations__": {"tags": list[tag]}, "add": raftfast.command(add)})()

    async with raftfast.Node(tmp_path, state=tags_of(Old), config=CONFIG) as node:
        await node.state.add("a")
    varying = make_dataclass("Tag", [("name", str), ("id", UUID, field(default_factory=uuid4))])
    with pytest.raises(raftfast.InvariantViolation, match=r"the new field Tag\.id needs one default"):
        await raftfast.Node(tmp_path, state=tags_of(varying), config=CONFIG).start()
    async with raftfast.Node(tmp_path, state=tags_of(New), config=CONFIG) as node:
        assert node.state.tags == [New("a")]
