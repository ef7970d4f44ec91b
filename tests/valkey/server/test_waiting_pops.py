"""Blocking commands, which wait for data: which client gets an element, and which gets none."""

from __future__ import annotations

import asyncio

import pytest
from server_site import ServerSite, open_site

from client_cluster import until
from node_cluster import cluster_of, meet
from raftfast.node.internals import engine_of
from raftfast.valkey import server
from raftfast.valkey.store import KeyValueStore
from store_commands import encode_command


async def waiting(site: ServerSite, count: int) -> None:
    """Waits until `count` clients are blocked in a command."""
    await until(lambda: sum(client.waits for client in site.port._port.clients.values()) == count)


def answer(key: bytes, value: bytes) -> bytes:
    return b"*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)


async def test_blocked_clients_get_elements_in_order_and_add_no_log_entries():
    async with open_site() as site:
        clients = []
        for number in range(3):
            clients.append(await site.connect())
            clients[-1].writer.write(b"BLPOP other jobs 0\r\n" if number else b"BLPOP jobs 0\r\n")
            await waiting(site, number + 1)
        assert site.node.log == []
        other = await site.connect()
        await other.ask(b"RPUSH jobs 1\r\n", b":1\r\n")
        await clients[0].expect(answer(b"jobs", b"1"))
        await other.ask(b"RPUSH jobs 2 3 4\r\n", b":3\r\n")
        await clients[1].expect(answer(b"jobs", b"2"))
        await clients[2].expect(answer(b"jobs", b"3"))
        await other.ask(b"LRANGE jobs 0 -1\r\n", b"*1\r\n$1\r\n4\r\n")
        assert len(site.node.log) == 5
        assert site.node.store.lines == {}


async def test_new_element_does_not_wake_all_blocked_clients():
    async with open_site() as site:
        loop, calls = asyncio.get_running_loop(), []
        call = loop.call_soon_threadsafe
        loop.call_soon_threadsafe = lambda *arguments: calls.append(1) or call(*arguments)
        clients = [await site.connect() for _ in range(50)]
        for client in clients:
            client.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 50)
        other = await site.connect()
        await other.ask(b"RPUSH jobs" + b" 1" * 50 + b"\r\n", b":50\r\n")
        for client in clients:
            await client.expect(answer(b"jobs", b"1"))
        assert 50 <= len(calls) <= 100


@pytest.mark.parametrize("ends", ["close", "write_eof"])
async def test_blocked_client_that_disconnects_takes_no_element(ends):
    async with open_site() as site:
        gone, other = await site.connect(), await site.connect()
        gone.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 1)
        getattr(gone.writer, ends)()
        await waiting(site, 0)
        await other.ask(b"RPUSH jobs 1\r\nLLEN jobs\r\n", b":1\r\n" * 2)
        assert site.node.store.lines == {}


async def test_blocked_pop_uses_its_second_key_if_the_first_gets_another_type():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        raw.writer.write(b"BLPOP first jobs 0\r\n")
        await waiting(site, 1)
        await other.ask(b"SET first x\r\nRPUSH jobs 1\r\n", b"+OK\r\n:1\r\n")
        await raw.expect(answer(b"jobs", b"1"))


async def test_pop_waits_again_if_another_member_took_the_element():
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"BRPOPLPUSH jobs taken 0\r\n")
        await waiting(site, 1)
        site.node.held = True
        site.node.store.apply(1, encode_command("RPUSH", "jobs", "1"))
        await until(lambda: site.node.waiting)  # its pop is submitted, but not applied
        site.node.store.apply(2, encode_command("LPOP", "jobs"))
        site.node.apply()
        await waiting(site, 1)
        site.node.held = False
        site.node.store.apply(3, encode_command("RPUSH", "jobs", "2"))
        await raw.expect(b"$1\r\n2\r\n")
        await raw.ask(b"LRANGE taken 0 -1\r\n", b"*1\r\n$1\r\n2\r\n")


async def test_client_that_disconnects_during_its_pop_takes_no_later_element():
    async with open_site() as site:
        gone, other = await site.connect(), await site.connect()
        gone.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 1)
        site.node.held = True
        site.node.store.apply(1, encode_command("RPUSH", "jobs", "1"))
        await until(lambda: site.node.waiting)  # its pop is submitted, but not applied
        gone.writer.write_eof()
        await until(lambda: any(client.has_ended for client in site.port._port.clients.values()), pause=0)
        site.node.store.apply(2, encode_command("LPOP", "jobs"))
        site.node.held = False
        site.node.apply()
        assert await gone.rest() == b"*-1\r\n"
        await other.ask(b"RPUSH jobs 2\r\nLLEN jobs\r\n", b":1\r\n" * 2)


async def test_element_added_while_the_first_client_is_served_goes_to_the_next():
    async with open_site() as site:
        first, second = await site.connect(), await site.connect()
        for number, raw in enumerate((first, second), 1):
            raw.writer.write(b"BLPOP jobs 0\r\n")
            await waiting(site, number)
        site.node.held = True
        site.node.store.apply(1, encode_command("RPUSH", "jobs", "1"))
        await until(lambda: site.node.waiting)
        site.node.held = False
        site.node.apply()  # the first client has its element, but stays in the queue until it gets the reply
        site.node.store.apply(2, encode_command("RPUSH", "jobs", "2"))
        await first.expect(answer(b"jobs", b"1"))
        await second.expect(answer(b"jobs", b"2"))


async def test_blocked_client_gets_elements_from_transactions_and_snapshots():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        raw.writer.write(b"BZPOPMIN z 0\r\n")
        await waiting(site, 1)
        await other.ask(b"SET z x\r\nDEL z\r\n", b"+OK\r\n:1\r\n")
        before = site.node.store.snapshot()
        await other.ask(b"MULTI\r\nZADD z 2 b 1 a\r\nEXEC\r\n", b"+OK\r\n+QUEUED\r\n*1\r\n:2\r\n")
        await raw.expect(b"*3\r\n$1\r\nz\r\n$1\r\na\r\n$1\r\n1\r\n")
        after = site.node.store.snapshot()
        site.node.store.restore(before)
        raw.writer.write(b"BZPOPMAX z 0\r\n")
        await waiting(site, 1)
        await asyncio.to_thread(site.node.store.restore, after)
        await raw.expect(b"*3\r\n$1\r\nz\r\n$1\r\nb\r\n$1\r\n2\r\n")


async def test_port_closes_while_a_client_is_blocked():
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 1)
        await site.port.close()
        assert await raw.rest() == b""


async def test_pop_in_progress_is_answered_before_the_port_closes():
    """Otherwise a planned restart would lose the element."""
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        await other.ask(b"RPUSH jobs 1 2\r\n", b":2\r\n")
        site.node.held = True
        raw.writer.write(b"BLPOP jobs 0\r\n")
        await until(lambda: site.node.waiting)
        other.writer.write(b"LPOP jobs\r\n")
        await until(lambda: len(site.node.waiting) == 2)
        closing = asyncio.ensure_future(site.port.close())
        await asyncio.sleep(0)
        site.node.apply()
        assert [await raw.rest(), await other.rest()] == [answer(b"jobs", b"1"), b"$1\r\n2\r\n"]
        await closing


async def test_blocked_client_gets_an_error_if_the_node_is_reset():
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 1)
        site.node.store.restore([])
        site.node.node_id = "b" * 40
        assert b"reset" in await raw.line(b"")


async def test_new_stream_entry_reaches_all_blocked_readers_and_stays():
    async with open_site() as site:
        clients = [await site.connect() for _ in range(3)]
        clients[0].writer.write(b"XREAD BLOCK 0 STREAMS other news 0 $\r\n")
        clients[1].writer.write(b"XREAD BLOCK 0 STREAMS news 0\r\n")
        await waiting(site, 2)
        assert site.node.log == []
        await clients[2].ask(b"XADD news 5 a b\r\n", b"$3\r\n5-0\r\n")
        for number in (0, 1):
            await clients[number].expect(
                b"*1\r\n*2\r\n$4\r\nnews\r\n*1\r\n*2\r\n$3\r\n5-0\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n"
            )
        await clients[2].ask(b"XREAD BLOCK 1 STREAMS news $\r\nXLEN news\r\n", b"*-1\r\n:1\r\n")
        assert site.node.store.lines == {}


ENTRY = b"*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n%b\r\n*2\r\n$1\r\na\r\n$1\r\n1\r\n"


@pytest.mark.parametrize("then", ["DEL s", "XDEL s 5-1", "XADD s MAXLEN 1 6-1 a 2", "FLUSHALL"])
async def test_blocked_read_gets_an_entry_that_the_next_command_removes(then):
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        raw.writer.write(b"XREAD BLOCK 0 STREAMS s 0\r\n")
        await waiting(site, 1)
        other.writer.write(b"XADD s 5-1 a 1\r\n" + then.encode() + b"\r\n")
        await raw.expect(ENTRY % b"5-1")


async def test_blocked_read_sees_only_the_final_state_of_a_transaction():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        raw.writer.write(b"XREAD BLOCK 0 STREAMS s $\r\n")
        await waiting(site, 1)
        other.writer.write(b"MULTI\r\nXADD s 5-1 a 1\r\nDEL s\r\nLPUSH s x\r\nEXEC\r\n")
        await other.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 3 + b"*3\r\n$3\r\n5-1\r\n:1\r\n:1\r\n")
        await waiting(site, 1)
        await other.ask(b"DEL s\r\nXADD s 6-1 a 1\r\n", b":1\r\n$3\r\n6-1\r\n")
        await raw.expect(ENTRY % b"6-1")


async def test_dollar_id_means_the_last_entry_when_the_read_arrives():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        site.node.held = True
        raw.writer.write(b"XREAD BLOCK 0 STREAMS s $\r\n")
        await until(lambda: site.node.held_barriers)
        site.node.commit(encode_command("XADD", "s", "5-1", "a", "1"))
        site.node.commit(encode_command("DEL", "s"))
        site.node.held_barriers[0].set_result(0)
        await raw.expect(ENTRY % b"5-1")
        site.node.held = False
        await other.ask(b"EXISTS s\r\n", b":0\r\n")


@pytest.mark.parametrize("first", ["$", "4-1"])
async def test_read_on_a_lagging_member_skips_entries_acknowledged_before_it(first):
    async with open_site() as site:
        raw = await site.connect()
        site.node.held = True
        raw.writer.write(b"XREAD BLOCK 0 STREAMS s %b\r\n" % first.encode())
        await until(lambda: site.node.held_barriers)
        site.node.commit(encode_command("XADD", "s", "5-1", "a", "1"))
        if first != "$":
            site.node.commit(encode_command("XDEL", "s", "5-1"))
        site.node.held_barriers[0].set_result(2)
        await waiting(site, 1)
        site.node.commit(encode_command("XADD", "s", "6-1", "a", "1"))
        await raw.expect(ENTRY % b"6-1")


async def test_lagging_member_skips_acknowledged_entries_if_commands_have_shared_a_log_entry(tmp_path):
    """The numbers of commands are then ahead of the log indexes, which the leader confirms."""
    async with cluster_of(tmp_path, 0) as cluster:
        stores = [KeyValueStore() for _ in range(2)]
        nodes = [(await cluster.start(number, state_machine=store))[0] for number, store in enumerate(stores)]
        await meet(*nodes)
        await cluster.until(lambda: cluster.voters_agreed(2), "2 voters everywhere")
        leader = await cluster.leader()
        (follower,) = await cluster.followers()
        await asyncio.gather(*(leader.submit(encode_command("SET", "k", "v")) for _ in range(100)))
        await follower.barrier()
        engine = engine_of(follower)
        assert engine.member.sessions.revision > engine.member.raft.last_applied + 10

        port = await server.serve(follower, kv=stores[nodes.index(follower)])
        site = ServerSite(follower, port)
        try:
            raw = await site.connect()
            engine.member.begin_pause(engine.loop.time())
            await leader.submit(encode_command("XADD", "s", "5-1", "a", "1"))
            raw.writer.write(b"XREAD BLOCK 0 STREAMS s $\r\n")
            await until(lambda: engine.member.barriers.confirmed_reads, pause=0)
            engine.member.end_pause(engine.loop.time())
            await leader.submit(encode_command("XADD", "s", "6-1", "a", "1"))
            await raw.expect(ENTRY % b"6-1")
        finally:
            await site.close()


async def test_repeated_read_gets_entries_applied_since_the_previous_one():
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"XREAD BLOCK 1 STREAMS s $\r\n", b"*-1\r\n")
        site.node.held = True
        raw.writer.write(b"XREAD BLOCK 1 STREAMS s $\r\n")
        await until(lambda: site.node.held_barriers)
        site.node.commit(encode_command("XADD", "s", "5-1", "a", "1"))
        site.node.held_barriers[0].set_result(1)
        await raw.expect(ENTRY % b"5-1")


async def test_read_that_waits_for_a_later_id_keeps_no_earlier_entries():
    async with open_site() as site:
        reader, other = await site.connect(), await site.connect()
        reader.writer.write(b"XREAD BLOCK 0 STREAMS s 99-0\r\n")
        await waiting(site, 1)
        for number in range(1, 21):
            await other.ask(b"XADD s %d-1 a b\r\n" % number, b"$%d\r\n%d-1\r\n" % (len(b"%d-1" % number), number))
        (wakeup,) = site.node.store.lines[b"stream", b"s"]
        assert not wakeup._lines
        await other.ask(b"XADD s 100-1 a b\r\n", b"$5\r\n100-1\r\n")
        await until(lambda: not site.node.store.lines)


async def test_clients_that_wait_for_another_type_do_not_block_a_list_pop():
    async with open_site() as site:
        others, worker = [await site.connect() for _ in range(2)], await site.connect()
        others[0].writer.write(b"BZPOPMIN jobs 0\r\n")
        others[1].writer.write(b"XREAD BLOCK 0 STREAMS jobs $\r\n")
        await waiting(site, 2)
        worker.writer.write(b"BLPOP jobs 0\r\n")
        await waiting(site, 3)
        await (await site.connect()).ask(b"RPUSH jobs 1\r\n", b":1\r\n")
        await worker.expect(answer(b"jobs", b"1"))
        await waiting(site, 2)


async def test_blocked_client_is_woken_once_for_many_changes(monkeypatch):
    async with open_site() as site:
        loop, calls = asyncio.get_running_loop(), []
        for number in range(20):
            (await site.connect()).writer.write(b"BLPOP jobs 0\r\n" if number % 2 else b"XREAD BLOCK 0 STREAMS s 0\r\n")
        await waiting(site, 20)
        monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *call: calls.append(call))
        for index in range(100):  # all in one turn of the loop, as if one log entry had them
            site.node.store.apply(index + 1, encode_command("RPUSH", "jobs", "1"))
            site.node.store.apply(index + 1, encode_command("XADD", "s", "*", "a", "b"))
        assert len(calls) == 20
        monkeypatch.undo()
        for call in calls:
            loop.call_soon(*call)
        await until(lambda: not site.node.store.lines)
