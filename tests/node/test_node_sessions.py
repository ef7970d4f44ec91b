"""Sessions: a command is applied exactly once, whatever happens to leaders, links and processes meanwhile."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node_cluster import ELECTIONS, PATIENCE, cluster_of, error_of, kill
from raftfast import Busy, Dropped, Node, NodeClosed, ProposalTimeout, UnknownOutcome

pytestmark = pytest.mark.medium


@pytest.mark.both_loops
async def test_session_can_be_used_on_any_member(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        for number, node in cluster.nodes.items():
            async with node.session() as session:
                assert await session.propose(b"a") == b"%d" % (3 * number + 1)
                assert await session.propose_many([b"b", b"c"]) == [b"%d" % (3 * number + n) for n in (2, 3)]
                assert await session.propose_many([]) == []


async def test_session_commands_are_applied_once_if_the_leader_is_killed(tmp_path: Path) -> None:
    """The sessions are on the followers, and go on after the death of the leader."""
    async with cluster_of(tmp_path, 3, node_timeout=ELECTIONS) as cluster:
        leader = await cluster.leader()
        proposers = await cluster.followers()
        done = 0

        async def work(node: Node, name: bytes) -> None:
            nonlocal done
            async with node.session() as session:
                for n in range(150):
                    answer = await session.propose(b"%b:%d" % (name, n))
                    assert answer is not None
                    done += 1

        workers = [asyncio.ensure_future(work(node, b"%d" % n)) for n, node in enumerate(proposers * 2)]
        await cluster.until(lambda: done >= 50, "the sessions are at work")
        await kill(leader)
        await asyncio.gather(*workers)
        await cluster.converge()
        for node in proposers:
            commands = cluster.journal(node).commands
            assert len(commands) == len(set(commands)) == 600
            for worker in range(4):
                mine = [command for command in commands if command.startswith(b"%d:" % worker)]
                assert mine == [b"%d:%d" % (worker, n) for n in range(150)]


async def test_plain_commands_are_applied_once_if_the_leader_changes(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        follower = (await cluster.followers())[0]
        for round_number in range(3):
            many = asyncio.ensure_future(follower.propose_many([b"%d.%d" % (round_number, n) for n in range(400)]))
            await leader.transfer_leadership()
            assert len(await many) == 400
            leader = await cluster.leader()
        await cluster.converge()
        commands = cluster.journal(follower).commands
        assert commands == [b"%d.%d" % (round_number, n) for round_number in range(3) for n in range(400)]


async def test_session_survives_a_restart_of_all_other_members(tmp_path: Path) -> None:
    """All members store the table of sessions, so a repeated command is recognized after their restart."""
    # A leader drops messages of members that it has not applied yet. They are sent again after 3 T.
    async with cluster_of(tmp_path, 3, node_timeout=ELECTIONS, patience=3 * ELECTIONS) as cluster:
        client = 2
        async with cluster[client].session() as session:
            assert await session.propose(b"before") == b"1"
            for number in (0, 1):
                await cluster.kill(number)
            waiting = asyncio.ensure_future(session.propose(b"meanwhile"))
            await asyncio.sleep(0)
            await cluster.start(0, 1)
            assert await waiting == b"2"
            assert await session.propose(b"after") == b"3"
        await cluster.converge()
        assert cluster.journals[0].commands == [b"before", b"meanwhile", b"after"]


async def test_session_repeats_its_command_until_there_is_a_majority(tmp_path: Path) -> None:
    """An expired or dropped command is sent again under its number, so it may take longer than a proposal lives."""
    async with cluster_of(tmp_path, 3, node_timeout=ELECTIONS, patience=1.0) as cluster:
        node = await cluster.leader()
        others = [cluster.number_of(other) for other in await cluster.followers()]
        async with node.session() as session:
            await session.propose(b"before")
            for number in others:
                await cluster.kill(number)
            waiting = asyncio.ensure_future(session.propose(b"patient"))
            expired = asyncio.ensure_future(error_of(node.propose(b"plain")))
            await cluster.until(expired.done, "a plain command expires")
            assert isinstance(expired.result(), (UnknownOutcome, Dropped))
            assert not waiting.done()
            await cluster.start(*others)
            assert await waiting is not None
        await cluster.converge()
        assert cluster.journal(node).commands.count(b"patient") == 1


async def test_session_with_a_full_window_raises_busy(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1, session_window=3) as cluster, cluster[0].session() as session:
        calls = [asyncio.ensure_future(session.propose(b"%d" % n)) for n in range(5)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert results[:3] == [b"1", b"2", b"3"]
        assert all(isinstance(error, Busy) and not error.may_take_effect for error in results[3:])
        assert await session.propose(b"room again") == b"4"


async def test_session_can_propose_more_commands_at_once_than_its_window(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1, session_window=3) as cluster, cluster[0].session() as session:
        assert await session.propose_many([b"%d" % n for n in range(10)]) == [b"%d" % n for n in range(1, 11)]


@pytest.mark.both_loops
async def test_commands_that_timed_out_before_they_were_sent_free_the_window(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1, session_window=3) as cluster, cluster[0].session() as session:
        for timeout in (0, -1):
            error = await error_of(session.propose_many([b"given up"] * 3, timeout=timeout))
            assert isinstance(error, TimeoutError)
        results = await asyncio.wait_for(session.propose_many([b"x"] * 4), PATIENCE)
        assert cluster.journals[0].commands[-4:] == [b"x"] * 4
        assert results[-1] == b"%d" % len(cluster.journals[0].commands)
        assert await session.propose(b"y")


async def test_errors_of_cancelled_session_commands_do_not_reach_the_loop(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1, session_window=3) as cluster, cluster[0].session() as session:
        decide, decided = session._decide, []

        async def all_but_the_first(sequence: int, *rest) -> bytes | None:
            if sequence > 1:
                decided.append(sequence)
                raise UnknownOutcome("lost")
            return await asyncio.get_running_loop().create_future()

        session._decide = all_but_the_first
        calls = asyncio.ensure_future(session.propose_many([b"x"] * 9))
        while decided != [2, 3]:  # the fourth has to wait while the first is pending
            await asyncio.sleep(0)
        calls.cancel()
        await asyncio.wait([calls])
        session._decide = decide
        assert await session.propose(b"y", wait=True) == b"1"


async def test_session_that_max_sessions_pushed_out_is_opened_again(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1, max_sessions=2) as cluster:
        node = cluster[0]
        async with node.session() as first, node.session() as second, node.session() as third:
            assert [await each.propose(b"x") for each in (first, second, third)] == [b"1", b"2", b"3"]


async def test_session_can_be_used_after_a_timeout(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        node = await cluster.leader()
        others = [cluster.number_of(other) for other in await cluster.followers()]
        async with node.session() as session:
            await session.propose(b"before")
            for number in others:
                await cluster.kill(number)
            with pytest.raises(ProposalTimeout):
                await session.propose(b"timed out", timeout=0.01)
            await cluster.start(*others)
            await session.propose(b"after")
        assert cluster.journal(node).commands == [b"before", b"timed out", b"after"]


async def test_closing_the_node_ends_a_waiting_session_command(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        async with leader.session() as session:
            for other in await cluster.followers():
                await kill(other)
            waiting = asyncio.ensure_future(session.propose(b"x"))
            await asyncio.sleep(0)
            await leader.close()
            error = await error_of(waiting)
            assert isinstance(error, NodeClosed)
            assert error.may_take_effect
            assert isinstance(await error_of(session.propose(b"y")), NodeClosed)


async def test_session_command_that_is_not_bytes_raises_type_error(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, 1) as cluster, cluster[0].session() as session:
        for wrong in ("text", bytearray(b"x"), None):
            assert isinstance(await error_of(session.propose(wrong)), TypeError)  # type: ignore[arg-type]
            assert isinstance(await error_of(session.propose_many([b"good", wrong])), TypeError)
        assert await session.propose(b"right") == b"1"
