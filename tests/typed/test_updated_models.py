"""An update leaves `model_fields_set` equal on all members."""

from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

import pydantic
import pytest

from node_cluster import CONFIG
from raftfast import LargeDict, State, command
from raftfast.testing import Cluster
from raftfast.typed.containers.texts import values_of
from raftfast.typed.large_dict.form import LargeForm
from raftfast.typed.machine.router import OWN
from raftfast.typed.values import codec, codec_py
from raftfast.typed.values.encoding import Form
from updated_members import Members

pytestmark = pytest.mark.parametrize("container", [dict, LargeDict])


class Old(pydantic.BaseModel):
    share: int = 0


class New(Old):
    owner: str = ""


class OldOpen(Old, extra="allow"):
    pass


class NewOpen(New, extra="allow"):
    pass


def flags_of(container: Any, record: Any, version: int = 1, **filled: str) -> type[State]:
    class Flags(State, version=version):
        flags: container[str, record]

        @command
        def fill(self, key: str) -> None:
            self.flags[key] = record(share=5, **filled)

        @command
        def put(self, key: str, flag: record) -> None:
            self.flags[key] = flag

    return Flags


def names_in(members: Members) -> list[set[str]]:
    return [member.state.flags["a"].model_fields_set for member in members]


def with_owner(text: bytes) -> bytes:
    """Returns a snapshot or a command as raftfast 0.10 writes it for `New(share=5, owner="")`."""
    text = text.replace(b'"?":2', b'"__fields_set__?":["share"]')
    assert b'["share"]' in text
    return text.replace(b'["share"]', b'["owner","share"]')


def update_with_older_call(container: Any) -> Members:
    """Returns members that are about to agree on `New`, after a call of raftfast 0.10 that names the new field."""
    members = Members(flags_of(container, Old))
    members.commit(OWN + with_owner(b'put ["a",{"share":5,"__fields_set__?":["share"]}]'))
    members[0].compact()
    for member in members:
        member.restart(flags_of(container, New))
    return members


@pytest.mark.medium
async def test_new_field_is_unset_on_all_nodes_after_the_agreement(tmp_path: Path, container: Any) -> None:
    release = flags_of(container, Old)
    async with Cluster(3, state=lambda: release(), directory=tmp_path, config=CONFIG) as cluster:
        release = flags_of(container, New, owner="ann")
        for at in range(3):
            await cluster.nodes[at].state.fill(str(at))
            await cluster.restart(cluster.nodes[at])
            await cluster.wait_until(lambda: all(node.ready for node in cluster.nodes))
        await cluster.nodes[2].state.put("last", New(owner="bob"))
        for node in cluster.nodes:
            await node.barrier()
            assert [flag.model_fields_set for flag in node.state.flags.values()] == [{"share"}] * 3 + [{"owner"}]


@pytest.mark.slow
def test_simulated_update_passes(raft_sim, container: Any) -> None:
    raft_sim(3, state=flags_of(container, New, owner="ann"), updated_from=flags_of(container, Old)).run()


def test_member_that_goes_back_before_the_agreement_equals_the_others(container: Any) -> None:
    members = Members(flags_of(container, Old))
    first = members[0]
    first.restart(flags_of(container, New, owner="ann"))
    members.call(first, "fill", "a")
    members.call(first, "put", "b", New(owner=""))
    first.compact()
    first.restart(flags_of(container, Old))
    members.assert_equal()


@pytest.mark.parametrize("source", ["shared container", "model_copy"])
def test_members_stay_equal_if_an_old_program_passes_on_the_name_of_a_new_field(container: Any, source: str) -> None:
    def desk_of(record: Any) -> type[State]:
        class Desk(State):
            changed: container[int, list[str]]

            @command
            def patch(self, first: record, others: list[record | None]) -> None:
                for number, patch in enumerate([first, *others]):
                    self.changed[number] = list(patch.model_dump(exclude_unset=True))

        return Desk

    if source == "model_copy":
        patch = Old(share=5).model_copy(update={"owner": ""})
    else:
        patch = values_of(Old).read(values_of(New).write(New(share=5, owner="")))
    assert patch.model_fields_set == {"share", "owner"}
    members = Members(desk_of(Old))
    members[0].restart(desk_of(New))
    members.call(members[1], "patch", patch, [patch])
    members[1].compact()
    for member in members[1:]:
        member.restart(desk_of(New))
    members.agree()
    assert [list(member.state.changed.values()) for member in members] == [[["share"]] * 2] * 3


def test_agreement_takes_the_names_out_that_an_older_raftfast_has_stored(container: Any) -> None:
    members = update_with_older_call(container)
    members.agree()
    assert names_in(members) == [{"share"}] * 3


def test_only_a_replay_loses_the_names_that_an_agreement_of_an_older_raftfast_has_kept(container: Any) -> None:
    """CHANGELOG.md states this limit. The log does not say which release has applied an agreement."""
    members = update_with_older_call(container)
    members.agree()
    members.call(members[0], "put", "later", New(owner=""))
    for stopped in members[1:]:
        stopped.compact()
        index, text = stopped.stored
        stopped.stored = (index, with_owner(text))
    for member in members:
        member.restart(flags_of(container, New))
        assert member.state.flags["a"].model_dump() == {"share": 5, "owner": ""}
        assert member.state.flags["later"].model_fields_set == {"owner"}
    assert names_in(members) == [{"share"}, {"share", "owner"}, {"share", "owner"}]


@pytest.mark.parametrize("twin", [codec, codec_py])
@pytest.mark.parametrize(
    ("stored", "names"),
    [
        ("", {"share"}),
        (',"__fields_set__?":null', {"share"}),
        (',"__fields_set__?":[]', set()),
        (',"__fields_set__?":["owner"]', set()),
        (r',"__fields_set__?":["\u006fwner"]', set()),
        (',"__fields_set__?":["own","owner","owners"]', {"own", "owners"}),
        (',"__extra__":{"owner":1},"__fields_set__?":["owner"]', {"owner"}),
        (',"__extra__":{"a":{"owner":1}},"__fields_set__?":["a","owner"]', {"a"}),
    ],
)
def test_restore_leaves_new_names_out(container: Any, twin: ModuleType, stored: str, names: set[str]) -> None:
    kind = LargeForm if container is LargeDict else Form
    form = kind(container[str, NewOpen], Form(dict[str, OldOpen]).tree, twin=twin)
    flags = form.decode_pieces([b'{"a":{"share":5%b}}' % stored.encode()])
    assert flags["a"].model_fields_set == names


def test_extra_field_stays_set_if_a_release_declares_it(container: Any) -> None:
    members = Members(flags_of(container, OldOpen))
    members.call(members[0], "put", "a", OldOpen(owner="ann"))
    members[0].restart(flags_of(container, NewOpen))
    members[0].compact()
    members[0].restart(flags_of(container, OldOpen))
    assert names_in(members) == [{"owner"}] * 3
    for member in members:
        member.restart(flags_of(container, NewOpen))
    members.agree()
    assert names_in(members) == [{"owner"}] * 3


def test_member_that_replays_several_agreements_equals_the_others(container: Any) -> None:
    @dataclass
    class Plain:
        share: int = 0
        owner: str = ""

    members = Members(flags_of(container, Plain))
    for key, record, version in ("a", New, 1), ("b", Plain, 2), ("c", New, 2):
        for member in members[1:]:
            member.compact()
        for member in members:
            member.restart(flags_of(container, record, version))
        members.agree()
        members.call(members[0], "fill", key)
    members.assert_equal()
