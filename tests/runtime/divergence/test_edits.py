"""A command that is edited without a new version loses no acknowledged call, and a rewrite fails none."""

from __future__ import annotations

import asyncio
import json
import math
import re
import sys
from contextlib import nullcontext
from typing import Any

import pytest

from client_cluster import Site, site, until
from node_cluster import ELECTIONS, PATIENCE
from raftfast import CommandFailed, Node, NotLinearizable, Rejected, UnknownOutcome, cli
from raftfast.errors import InvariantViolation
from raftfast.node.internals import run_of
from raftfast.typed.edits.command_code import CommandCode
from raftfast.typed.machine.router import Router
from raftfast.version import since
from written_releases import Releases

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_comparisons")]

NOTES = """
import raftfast

class Notes(raftfast.State, version={version}):
    notes: dict[str, str]

    @raftfast.command
    def note(self, key: str, text: str | None) -> int | None:
        {body}

    @raftfast.command
    def count(self) -> int:
        return len(self.notes)
{more}
"""

BODIES = {
    "first": "self.notes[key] = text.strip()",
    "rewrite": "self.notes.update({key: text.strip()})",
    "fix": "self.notes[key] = (text or '').strip()",
    "result": "self.notes[key] = text.strip(); return len(self.notes[key])",
    "upper": "self.notes[key] = text.upper()",
}

BEFORE = f"""
    @note.before(2)
    def _note_1(self, key: str, text: str | None) -> int | None:
        {BODIES["first"]}
"""

OWN_SNAPSHOT = """
    def __init__(self):
        self.notes = {}

    def snapshot(self):
        return [repr(self.notes).encode()]

    def restore(self, pieces):
        self.notes = eval(b"".join(pieces) or "{}")
"""

COMPARED = f"""{OWN_SNAPSHOT}
    def compared_state(self):
        return "1", self.snapshot()
"""


@pytest.fixture
def release(tmp_path, monkeypatch) -> Any:
    releases = Releases(tmp_path, monkeypatch)

    def load(name: str, more: str = "", version: int = 1) -> Any:
        return releases.load(NOTES.format(body=BODIES[name], more=more, version=version)).Notes

    return load


def has_code(node: Node[Any]) -> bool:
    return run_of(node)._code.in_force.exists()


def edited(node: Node[Any]) -> list[str]:
    return list(run_of(node)._code.in_force.other_commands())


def is_plain(node: Node[Any]) -> bool:
    """Returns whether calls and reads take the path of a program without an edit."""
    member = node._member()
    return not (member.applier.on_commands or member.proposals.pending.holds or member.barriers.may_serve)


def repairs(made: Site) -> int:
    return sum(node.status().counters.get("states_repaired", 0) for node in made.members)


async def begin(made: Site) -> None:
    await made.members[0].state.note("first", "text")
    await until(lambda: all(has_code(node) and is_plain(node) for node in made.members))


async def update(made: Site, number: int, kind: Any, **options: Any) -> Node[Any]:
    await made.members[number].close()
    made.members[number] = await made.server(number, state=kind(), **options)
    return made.members[number]


async def read(node: Node[Any]) -> dict[str, str]:
    await node.barrier()
    return dict(node.state.notes)


async def test_call_means_what_the_code_of_most_voters_does(release, tmp_path, capsys) -> None:
    first, fix = release("first"), release("fix")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        fixed = await update(made, 0, fix)
        await fixed.state.note("same", "text")
        with pytest.raises(UnknownOutcome, match="other code for a command than most voters"):
            await fixed.state.note("early", None)
        await until(lambda: repairs(made) and fixed.ready)
        assert await read(fixed) == {"first": "text", "same": "text"}
        await until(fixed._member().doubt.has_seen_difference)
        assert await asyncio.to_thread(cli.run, ["status", made.peers[1]]) == 0
        status = " ".join(capsys.readouterr().out.split())
        assert "has other code than most voters for: note" in status
        assert "EDIT DIFFERS" in status
        assert "pause its calls, or start the previous release" in status

        await update(made, 1, fix)
        await until(lambda: [edited(node) for node in made.members] == [[], [], ["note"]])
        await until(lambda: is_plain(fixed))
        await fixed.state.note("late", None)
        await update(made, 2, fix)
        assert [await read(node) for node in made.members] == [{"first": "text", "same": "text", "late": ""}] * 3
        await until(lambda: all(map(is_plain, made.members)) and not fixed._member().doubt.has_seen_difference())


async def test_rewrite_fails_no_call_and_repairs_nobody(release, tmp_path) -> None:
    first, rewrite = release("first"), release("rewrite")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=first())
        for number in range(3):
            await update(made, number, rewrite)
            for at, node in enumerate([*made.members, client]):
                await node.state.note(f"{number} {at}", "text")
                with pytest.raises(CommandFailed):
                    await node.state.note("none", None)
                assert len(await read(node)) == await node.state.count() == 2 + 4 * number + at
        assert [edited(node) for node in [*made.members, client]] == [[], [], [], ["note"]]
        assert not repairs(made)


async def test_client_with_other_code_reads_only_what_stays(release, tmp_path) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=release("upper")())
        await client.state.note("second", "text")
        assert await read(client) == {"first": "text", "second": "text"}


async def test_shared_containers_wait_for_no_witness_and_no_comparison(release, tmp_path, monkeypatch) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=release("rewrite")())
        monkeypatch.setattr("raftfast.runtime.divergence.unconfirmed.Unconfirmed.confirm", lambda self, index: None)
        await client.state.note("second", "text")
        monkeypatch.setattr("raftfast.runtime.divergence.witnesses.Witnesses._ask_soon", None)  # asking would raise
        assert client._member().sessions.unconfirmed[0]
        monkeypatch.setattr(client._member().barriers, "may_serve", lambda deadline: False)
        assert await client.counter("visits").add(1) == 1
        assert await client.counter("visits").get() == 1
        assert await client.dict("flags", int).get("dark") is None
        read = asyncio.create_task(client.barrier())
        await client.counter("visits").add(1)
        await until(lambda: client._member().barriers.confirmed_reads)
        assert not read.done()
        read.cancel()


async def test_worker_with_a_fix_takes_over_the_only_voter(release, tmp_path) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first(), "mode": "auto"}) as made:
        await begin(made)
        worker = await made.server(0, state=release("fix")(), mode="auto")
        with pytest.raises(UnknownOutcome):
            await worker.state.note("early", None)
        await made.members[0].close()
        await until(lambda: worker.is_member and worker.ready and not edited(worker))
        await worker.state.note("late", None)
        assert await read(worker) == {"first": "text", "late": ""}


@pytest.mark.parametrize("name", ["rewrite", "upper"])
async def test_old_client_answers_no_call_that_the_only_voter_has_replayed_otherwise(release, tmp_path, name) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=first())
        await client.state.note("second", "text")
        (old,) = made.members
        engine, watch = run_of(old).engine, run_of(old)._code_watch
        end = watch.end
        calls = []

        def end_and_take_call() -> Any:
            yield from end()
            last = engine.member.raft.last_applied
            calls.append(asyncio.ensure_future(client.state.note("late", "text")))
            while engine.member.raft.last_applied == last:
                yield

        watch.end = end_and_take_call
        node = await update(made, 0, release(name))
        with pytest.raises(UnknownOutcome) if name == "upper" else nullcontext():
            await calls[0]
        assert (await read(node))["late"] == ("TEXT" if name == "upper" else "text")


async def test_client_of_an_edited_member_checks_its_answers(release, tmp_path, monkeypatch) -> None:
    """With two voters, the other one may restart with the edit at any time, and then nobody has the client's code."""
    first, upper = release("first"), release("upper")
    async with site(tmp_path, 2, each=lambda: {"state": first()}) as made:
        await begin(made)
        edited_node = await update(made, 0, upper)
        monkeypatch.setattr(run_of(made.members[1]).engine.driver.feeds, "_refusal", lambda poll: "it is full")
        client = await made.client(state=first())
        assert made.member_of(client) is edited_node
        assert await client.state.count() == 1
        await made.members[1].close()
        call = asyncio.ensure_future(client.state.note("late", "text"))
        with monkeypatch.context() as patch:
            patch.setattr("raftfast.typed.edits.code_in_force.CodeTable.put", lambda self: None)  # the call comes first
            start = asyncio.ensure_future(made.server(1, state=upper()))
            await until(lambda: call.done() or client._member().proposals.pending.held_answers)
        with pytest.raises(UnknownOutcome):
            await call
        assert (await read(await start))["late"] == "TEXT"


async def test_last_old_voter_returns_with_its_state_after_many_calls(release, tmp_path) -> None:
    first, upper = release("first"), release("upper")
    settings = {"node_timeout": ELECTIONS, "trim_keep": 1, "trim_keep_time": 0.01}
    async with site(tmp_path, each=lambda: {"state": first()}, settings=settings) as made:
        await begin(made)
        node, old = await update(made, 0, upper), made.members[2]
        await old.state.note("second", "text")
        await until(lambda: repairs(made) and node.ready and node._member().doubt.has_seen_difference())
        await made.members[1].close()
        await old.state.note("last", "text")
        old_id = old.node_id
        await old.abort()
        start = asyncio.ensure_future(made.server(1, state=upper()))
        while not node._member().state.nodes[old_id].failed or await node.counter("calls").add(1) < 100:
            await asyncio.sleep(0.001)
        await made.server(2, state=first())
        assert (await read(await start))["last"] == "text"


async def test_method_of_before_is_no_other_code_even_after_a_rollback(release, tmp_path, monkeypatch) -> None:
    first, second = release("first"), release("upper", BEFORE, 2)
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"agreement_delay": float("inf")}) as made:
        await begin(made)
        for number, kind in (0, second), (1, second), (2, second), (0, first), (0, second):
            node = await update(made, number, kind)
            await node.state.note("old", "text")
            assert not any(map(edited, made.members))
        await until(lambda: all(map(is_plain, made.members)))
        assert await asyncio.to_thread(cli.run, ["agree", made.peers[0]]) == 0
        await until(lambda: all(run_of(node)._code.is_agreed() for node in made.members))
        await node.state.note("new", "text")
        assert await read(node) == {"first": "text", "old": "text", "new": "TEXT"}
        assert all(has_code(node) and not node._member().sessions.unconfirmed[0] for node in made.members)


async def test_edit_that_copies_a_shared_list_is_repaired(release, tmp_path) -> None:
    more = """
    rows: list[list[int]]

    @raftfast.command
    def plan(self) -> None:
        seats = [1]
        self.rows += [seats, %s]
"""
    first = release("first", more % "seats")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        node = await update(made, 0, release("first", more % "list(seats)"))
        await made.members[1].state.plan()
        await until(lambda: repairs(made) and node.ready)
        assert node.state.rows[0] is node.state.rows[1]


@pytest.mark.usefixtures("never_quiet")
async def test_vouched_replay_puts_the_new_code_in_force(release, tmp_path, monkeypatch) -> None:
    first, upper = release("first"), release("upper")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        await made.members[0].state.note("second", "text")
        await asyncio.gather(*(node.abort() for node in made.members))
        old, new = (CommandCode(Router(state), state) for state in (first(), upper()))
        monkeypatch.setenv("RAFTFAST_REPLAY", new.changes_since(old.text)[0].permit)
        made.members = await asyncio.gather(*(made.server(number, state=upper()) for number in range(3)))
        await until(lambda: all(map(is_plain, made.members)))
        assert not any(map(edited, made.members))
        assert [(await read(node))["second"] for node in made.members] == ["TEXT"] * 3


async def test_edit_does_not_start_if_its_state_cannot_be_compared(release, tmp_path) -> None:
    first, rewrite = release("first", OWN_SNAPSHOT), release("rewrite", OWN_SNAPSHOT)
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        with pytest.raises(InvariantViolation, match="can't be compared: raise the version, or edit"):
            await update(made, 0, rewrite)
        with pytest.raises(InvariantViolation, match="can't be compared"):
            await made.client(state=rewrite())
        await made.members[1].state.note("second", "text")
        assert await read(await update(made, 0, first)) == {"first": "text", "second": "text"}


async def test_class_with_its_own_snapshot_deploys_a_rewrite_while_no_call_comes(release, tmp_path) -> None:
    first, rewrite = release("first", COMPARED), release("rewrite", COMPARED)
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        for number in range(3):
            assert await read(await update(made, number, rewrite)) == {"first": "text"}


async def test_record_becomes_a_typed_dict_although_that_edits_a_command(release, tmp_path) -> None:
    more = """
    rows: list["Row"]

    @raftfast.command
    def add(self) -> None:
        self.rows.append(Row(size=1, tags=[]))

import dataclasses, typing

%s
    size: int
    tags: list[str]
"""
    first = release("first", more % "@dataclasses.dataclass\nclass Row:")
    second = release("first", more % "class Row(typing.TypedDict):")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await until(lambda: all(node.status().level >= since.COMPARED_SHARING for node in made.members))
        await begin(made)
        for number in range(3):
            node = await update(made, number, second)
            assert number or edited(node) == ["add"]
            await node.state.add()
        await node.barrier()
        assert node.state.rows == [{"size": 1, "tags": []}] * 3
        assert not repairs(made)


async def test_class_with_its_own_snapshot_deploys_a_new_enum_member(release, tmp_path) -> None:
    more = f"""{COMPARED}
    @raftfast.command
    def mark(self, kind: "Kind") -> None:
        self.notes["is urgent"] = str(kind is Kind.URGENT)

import enum

class Kind(enum.Enum):
    URGENT = 1
"""
    first, wider = release("first", more), release("first", f"{more}    LATER = 2")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        node = await update(made, 0, wider)
        assert edited(node) == ["mark"]
        await node.state.mark(sys.modules[wider.__module__].Kind.URGENT)
        assert await read(node) == {"first": "text", "is urgent": "True"}
        for number in 1, 2:
            await update(made, number, wider)
        await until(lambda: all(run_of(each)._code.is_agreed() and is_plain(each) for each in made.members))
        assert not repairs(made)


async def test_only_voter_starts_with_an_edit_that_cannot_be_compared(release, tmp_path) -> None:
    first = release("first", OWN_SNAPSHOT)
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        upper = release("upper", OWN_SNAPSHOT)
        await update(made, 0, upper)
        client = await made.client(state=upper())
        await client.state.note("second", "text")
        assert await read(client) == {"first": "text", "second": "TEXT"}


async def test_changed_result_fails_no_call(release, tmp_path) -> None:
    first, result = release("first"), release("result")
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=first())
        for number in range(3):
            await update(made, number, result)
            answers = [await node.state.note(f"{number}", "text") for node in [*made.members, client]]
            assert answers == [4] * (number + 1) + [None] * (3 - number)
        assert not repairs(made)


async def test_call_that_fails_on_one_side_raises_although_a_later_call_erases_the_difference(
    release, tmp_path
) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=release("fix")())
        calls = client.state.note("key", None), client.state.note("key", "text")
        assert isinstance((await asyncio.gather(*calls, return_exceptions=True))[0], UnknownOutcome)


LOCK = """
    holder: str = ""

    @raftfast.command
    def take(self, name: str) -> str | None:
        if self.holder or name == %r:
            return None
        self.holder = name
        return "token"

    @raftfast.command
    def free(self) -> str:
        former, self.holder = self.holder, ""
        return former%s
"""


@pytest.mark.parametrize("result_bytes", [1000, 0])
async def test_other_result_raises_although_a_later_call_erases_its_effect(release, tmp_path, result_bytes) -> None:
    first = release("first", LOCK % ("boss", ""))
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"session_result_bytes": result_bytes}) as made:
        await until(lambda: all(node.status().level >= since.WITNESSED_ANSWERS for node in made.members))
        await begin(made)
        node = await update(made, 0, release("first", LOCK % ("nobody", "")))
        taken, _ = await asyncio.gather(node.state.take("boss"), node.state.free(), return_exceptions=True)
        assert isinstance(taken, UnknownOutcome)
        assert await node.state.take("clerk") == "token"
        assert not repairs(made)


async def test_changed_result_raises_if_it_may_show_the_effect_of_another_edit(release, tmp_path) -> None:
    first = release("first", LOCK % ("boss", ""))
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=release("first", LOCK % ("nobody", ' + "!"'))())
        assert await made.members[0].state.take("boss") is None
        with pytest.raises(UnknownOutcome, match="another answer"):
            await client.state.free()


async def test_changed_result_raises_in_an_atomic_class(tmp_path, monkeypatch) -> None:
    """The first call fails with only the old code, which undoes it. The second one shows that, and erases it."""
    releases = Releases(tmp_path, monkeypatch)
    text = NOTES.replace("version={version}", "atomic=True").replace("dict[", "raftfast.LargeDict[")
    body = "old = self.notes.get(key); self.notes[key] = text; return %s"
    first, fix = (
        releases.load(text.format(body=body % result, more="")).Notes
        for result in ("1 // len(text)", "None if old is None else 0")
    )
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=fix())
        with pytest.raises(CommandFailed):
            await made.members[0].state.note("key", "")
        with pytest.raises(UnknownOutcome, match="another answer"):
            await client.state.note("key", "x")


async def test_changed_result_counts_again_after_an_edit_of_an_effect(release, tmp_path) -> None:
    first, upper = release("first"), release("upper")
    async with site(tmp_path, 1, each=lambda: {"state": upper()}) as made:
        await begin(made)
        client = await made.client(state=release("result")())
        node = await update(made, 0, first)
        await until(lambda: is_plain(node) and run_of(client)._code.in_force.has_same_effects())
        await until(lambda: not client._member().sessions.unconfirmed[0])
        assert await client.state.note("second", "text") == 4


async def test_edit_that_returns_a_new_field_of_a_stored_record_fails_no_call(release, tmp_path) -> None:
    more = """
    rows: list["Row"]

    @raftfast.command
    def add(self) -> "Row":
        self.rows.append(Row(%s))
        return self.rows[-1]

import dataclasses

@dataclasses.dataclass
class Row:
    size: int
    %s
"""
    first, second = release("first", more % ("1", "")), release("first", more % ("1, 'me'", "owner: str = ''"))
    async with site(tmp_path, each=lambda: {"state": first()}) as made:
        await begin(made)
        for number in range(2):
            await update(made, number, second)
            assert [(await node.state.add()).size for node in made.members] == [1] * 3
        assert not repairs(made)


async def test_read_raises_if_no_comparison_confirms_it(release, tmp_path, monkeypatch) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        client = await made.client(state=release("upper")())
        monkeypatch.setattr("raftfast.runtime.divergence.digests.Digests.take", lambda *args, **options: False)
        await client.state.note("second", "text")
        reading = asyncio.ensure_future(client.barrier())
        barriers = client._member().barriers
        await until(lambda: any(each.is_held for _, reads in barriers.confirmed_reads for each in reads))
        barriers.expire(math.inf)
        run_of(client).engine.schedule()
        with pytest.raises(NotLinearizable, match="no comparison has confirmed"):
            await reading


@pytest.mark.parametrize("returns", [True, False], ids=["returns", "is forgotten"])
async def test_edit_waits_for_the_voter_that_may_have_answered(release, tmp_path, capsys, returns) -> None:
    first, upper = release("first"), release("upper")
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"node_timeout": ELECTIONS}) as made:
        await begin(made)
        node, old = await update(made, 0, upper), made.members[2]
        await made.members[1].close()
        await until(lambda: any(each.is_leader for each in (node, old)))
        with pytest.MonkeyPatch.context() as patch:  # no comparison shows the difference
            patch.setattr("raftfast.runtime.divergence.digests.Digests.take", lambda *args, **options: False)
            await old.state.note("last", "text")
            await old.abort()
        start = asyncio.ensure_future(made.server(1, state=upper()))
        status = ""
        async with asyncio.timeout(PATIENCE):
            while f"EDIT WAITS FOR {made.peers[2]}" not in status:
                await asyncio.to_thread(cli.run, ["status", made.peers[0]])
                status = " ".join(capsys.readouterr().out.split())
        if returns:
            await made.server(2, state=first())
        else:
            assert await asyncio.to_thread(cli.run, ["forget", made.peers[0], made.peers[2]]) == 0
            assert "may be lost" in capsys.readouterr().out
        assert (await read(await start))["last"] == ("text" if returns else "TEXT")


async def test_member_that_may_be_wrong_gives_no_backup(release, tmp_path, monkeypatch) -> None:
    first = release("first")
    async with site(tmp_path, 1, each=lambda: {"state": first()}) as made:
        await begin(made)
        (node,) = made.members
        member = node._member()
        monkeypatch.setattr("raftfast.runtime.divergence.unconfirmed.Unconfirmed.confirm", lambda self, index: None)
        member.sessions.unconfirmed = 1, 1  # as if a call had come between the barrier and the snapshot
        with pytest.raises(Rejected, match="ask another member"):
            await node.backup()


@pytest.mark.usefixtures("never_quiet")
async def test_awaited_voter_that_was_started_with_the_edit_keeps_its_call_with_the_previous_release(
    release, tmp_path, monkeypatch, caplog
) -> None:
    """The steps of "An edit waits for a voter" in the runbook."""
    first, upper = release("first"), release("upper")
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"node_timeout": ELECTIONS}) as made:
        await begin(made)
        node, old = await update(made, 0, upper), made.members[2]
        await made.members[1].close()
        await until(lambda: any(each.is_leader for each in (node, old)))
        if node.is_leader:  # the next call must come in a later term
            await node.transfer_leadership(old.node_id)
        with pytest.MonkeyPatch.context() as patch:  # no comparison shows the difference
            patch.setattr("raftfast.runtime.divergence.digests.Digests.take", lambda *args, **options: False)
            await old.state.note("last", "text")
            term = old._member().raft.current_term
            await old.abort()
        start = asyncio.ensure_future(made.server(1, state=upper()))
        await until(lambda: node._member().raft.log.last_term > term)
        call = asyncio.ensure_future(node.state.note("unanswered", "text"))
        await until(lambda: node._member().proposals.pending.held_answers)

        async def value_logged_by(kind: Any) -> str:
            caplog.clear()
            attempt = asyncio.ensure_future(made.server(2, state=kind()))
            await until(lambda: "RAFTFAST_REPLAY=" in caplog.text)
            voter = made.nodes[-1]
            await until(lambda: voter._member().raft.log.last_index >= node._member().raft.last_applied)
            await voter.abort()
            await asyncio.gather(attempt, return_exceptions=True)
            return re.findall(r"RAFTFAST_REPLAY=(\S+)", caplog.text)[-1]

        await value_logged_by(upper)
        monkeypatch.setenv("RAFTFAST_REPLAY", await value_logged_by(first))
        assert not start.done()
        await made.server(2, state=first())
        assert (await read(await start))["last"] == "text"
        await asyncio.gather(call, return_exceptions=True)


@pytest.mark.parametrize("asked", [0, 2], ids=["the leader", "the voter that lags"])
async def test_forget_works_although_the_majority_needs_an_awaited_voter_that_cannot_catch_up(
    release, tmp_path, capsys, asked
) -> None:
    first, rewrite = release("first"), release("rewrite")
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"node_timeout": ELECTIONS}) as made:
        await begin(made)
        node, lost, lagging = await update(made, 0, rewrite), *made.members[1:]
        with pytest.MonkeyPatch.context() as patch:  # no comparison confirms the calls
            patch.setattr("raftfast.runtime.divergence.digests.Digests.take", lambda *args, **options: False)
            await lagging.state.note("second", "text")
            await lagging.close()
            await until(lambda: node.is_leader or lost.is_leader)
            await lost.state.note("third", "text")
            await until(lambda: "third" in node.state.notes)
            await lost.abort()
            await node.close()  # its last snapshot replaces the entries that the other voter lacks
        starts = asyncio.gather(made.server(0, state=rewrite()), made.server(2, state=first()))
        status = ""
        async with asyncio.timeout(PATIENCE):
            while not re.search(f"EDIT WAITS FOR (\\S+ )?{made.peers[2]}", status):
                await asyncio.to_thread(cli.run, ["status", made.peers[0]])
                status = " ".join(capsys.readouterr().out.split())
        assert not any(each.status().counters.get("snapshots_installed") for each in made.nodes[-2:])
        assert await asyncio.to_thread(cli.run, ["forget", made.peers[asked], made.peers[1]]) == 0
        assert "may be lost" in capsys.readouterr().out
        for each in await starts:
            assert await read(each) == {"first": "text", "second": "text", "third": "text"}


async def test_voter_that_may_alone_have_a_call_keeps_its_vote(release, tmp_path) -> None:
    first, upper = release("first"), release("upper")
    async with site(tmp_path, each=lambda: {"state": first()}, settings={"node_timeout": ELECTIONS}) as made:
        await begin(made)
        node, old = await update(made, 0, upper), made.members[2]
        await made.members[1].close()
        await until(lambda: any(each.is_leader for each in (node, old)))
        with pytest.MonkeyPatch.context() as patch:  # no comparison shows the difference
            patch.setattr("raftfast.runtime.divergence.digests.Digests.take", lambda *args, **options: False)
            await old.state.note("last", "text")
            await old.abort()
        start = asyncio.ensure_future(made.server(1, state=upper()))
        await until(lambda: node.is_leader and node._member().doubt.awaited_voters)  # it has the longer log
        with pytest.raises(Rejected, match="finish the deploy first"):
            await node.del_voter(old.node_id)
        await made.server(2, state=first())
        assert (await read(await start))["last"] == "text"


@pytest.mark.parametrize(("second", "is_kept"), [("first", True), ("upper", False)])
async def test_confirmation_outlasts_a_kill_unless_a_command_changes(
    release, tmp_path, monkeypatch, second: str, is_kept: bool
) -> None:
    """Otherwise the state of a voter with the old code may count, and the calls since the switch change."""
    first, file = release("first"), tmp_path / "n" / "raftfast.code"
    async with Node(tmp_path / "n", state=first()) as node:
        await node.state.note("a", "b")
    record = json.loads(file.read_text())
    version, commands = json.loads(record["code"])
    commands["note"][""]["its body"] = 1  # raftfast 0.19 has recorded this too
    code = json.dumps([version, commands])
    file.write_text(json.dumps(record | {"code": code, "has_stopped": False, "confirmed_at": 1000}))
    state = release(second)()
    changes = CommandCode(Router(state), state).changes_since(code)
    monkeypatch.setenv("RAFTFAST_REPLAY", ",".join(change.permit for change in changes))
    async with Node(tmp_path / "n", state=type(state)()) as node:
        assert (node._member().doubt.confirmed_at == 1000) == is_kept
