"""Replies of the commands other than CLUSTER, transactions, and the removal of expired keys."""

from __future__ import annotations

import asyncio
import inspect
from types import SimpleNamespace
from typing import Any

import pytest
from server_site import ME, open_site

from raftfast.errors import ConfigError
from raftfast.valkey.server import Limits, info
from raftfast.valkey.server.command import ClientCommand
from raftfast.valkey.store import KeyValueStore, decode_command

SYNTAX = b"-ERR syntax error\r\n"
NUMBER = b"-ERR value is not an integer or out of range\r\n"

EXACT = [
    (b"PING\r\n", b"+PONG\r\n"),
    (b"ping hi\r\n", b"$2\r\nhi\r\n"),
    (b"PING a b\r\n", b"-ERR wrong number of arguments for 'ping' command\r\n"),
    (b"ECHO 'a b'\r\n", b"$3\r\na b\r\n"),
    (b"ECHO\r\n", b"-ERR wrong number of arguments for 'echo' command\r\n"),
    (b"FOO a b\r\n", b"-ERR unknown command 'FOO', with args beginning with: 'a' 'b' \r\n"),
    (b"FOO\r\n", b"-ERR unknown command 'FOO', with args beginning with: \r\n"),
    (b"F" * 200 + b"\r\n", b"-ERR unknown command '" + b"F" * 128 + b"', with args beginning with: \r\n"),
    (
        b"AUTH pw\r\n",
        b"-ERR AUTH <password> called without any password configured for the default user. "
        b"Are you sure your configuration is correct?\r\n",
    ),
    (b"AUTH default pw\r\n", b"+OK\r\n"),
    (b"AUTH me pw\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"),
    (b"AUTH a b c\r\n", SYNTAX),
    (b"SELECT 0\r\n", b"+OK\r\n"),
    (b"SELECT 1\r\n", b"-ERR SELECT is not allowed in cluster mode\r\n"),
    (b"SELECT x\r\n", NUMBER),
    (b"READONLY\r\nREADWRITE\r\nASKING\r\n", b"+OK\r\n" * 3),
    (b"RESET\r\n", b"+RESET\r\n"),
    (b"CLIENT\r\n", b"-ERR wrong number of arguments for 'client' command\r\n"),
    (b"CLIENT FOO\r\n", b"-ERR unknown subcommand 'FOO'. Try CLIENT HELP.\r\n"),
    (b"CLIENT MAINT_NOTIFICATIONS ON\r\n", b"-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n"),
    (b"CLIENT SETINFO LIB-NAME x\r\nclient setinfo lib-ver 1.0\r\n", b"+OK\r\n+OK\r\n"),
    (b"CLIENT SETINFO LIB-FOO x\r\n", b"-ERR Unrecognized option 'LIB-FOO'\r\n"),
    (
        b"CLIENT SETINFO LIB-NAME 'a b'\r\n",
        b"-ERR lib-name cannot contain spaces, newlines or special characters.\r\n",
    ),
    (b"CLIENT SETINFO LIB-NAME\r\n", b"-ERR wrong number of arguments for 'client|setinfo' command\r\n"),
    (b"CLIENT GETNAME\r\nCLIENT SETNAME me\r\nCLIENT GETNAME\r\n", b"$-1\r\n+OK\r\n$2\r\nme\r\n"),
    (
        b"CLIENT SETNAME 'a b'\r\n",
        b"-ERR Client names cannot contain spaces, newlines or special characters.\r\n",
    ),
    (b"CLIENT ID\r\n", b":1\r\n"),
    (b"CLIENT NO-EVICT on\r\nCLIENT NO-TOUCH off\r\nCLIENT REPLY ON\r\n", b"+OK\r\n" * 3),
    (b"CLIENT NO-EVICT maybe\r\n", SYNTAX),
    (b"CLIENT LIST ID x\r\n", b"-ERR Invalid client ID\r\n"),
    (b"CLIENT LIST TYPE pubsub\r\n", b"$0\r\n\r\n"),
    (b"CLIENT LIST TYPE x\r\n", b"-ERR Unknown client type 'x'\r\n"),
    (b"HELLO x\r\n", b"-ERR Protocol version is not an integer or out of range\r\n"),
    (b"HELLO 4\r\n", b"-NOPROTO unsupported protocol version\r\n"),
    (b"HELLO 3 FOO\r\n", b"-ERR Syntax error in HELLO option 'FOO'\r\n"),
    (b"HELLO 3 AUTH x\r\n", b"-ERR Syntax error in HELLO option 'AUTH'\r\n"),
    (b"HELLO 3 AUTH me pw\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"),
    (b"COMMAND COUNT FOO\r\n", b"-ERR wrong number of arguments for 'command|count' command\r\n"),
    (b"COMMAND FOO\r\n", b"-ERR unknown subcommand 'FOO'. Try COMMAND HELP.\r\n"),
    (b"COMMAND GETKEYS MSET a 1 b 2\r\n", b"*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
    (b"COMMAND GETKEYS GET a\r\n", b"*1\r\n$1\r\na\r\n"),
    (b"COMMAND GETKEYS PING\r\n", b"-ERR The command has no key arguments\r\n"),
    (b"COMMAND GETKEYS GET\r\n", b"-ERR Invalid number of arguments specified for command\r\n"),
    (b"COMMAND GETKEYS NOPE\r\n", b"-ERR Invalid command specified\r\n"),
    (
        b"COMMAND INFO get nope\r\n",
        b"*2\r\n*10\r\n$3\r\nget\r\n:2\r\n*2\r\n+readonly\r\n+fast\r\n:1\r\n:1\r\n:1\r\n*1\r\n+@read\r\n"
        b"*0\r\n*0\r\n*0\r\n$-1\r\n",
    ),
    (b"CONFIG GET cluster-node-timeout\r\n", b"*2\r\n$20\r\ncluster-node-timeout\r\n$4\r\n1500\r\n"),
    (b"CONFIG GET cluster-databases\r\n", b"*2\r\n$17\r\ncluster-databases\r\n$1\r\n1\r\n"),
    (b"CONFIG GET nope\r\n", b"*0\r\n"),
    (b"CONFIG GET [^a-r]ave\r\n", b"*2\r\n$4\r\nsave\r\n$0\r\n\r\n"),
    (b"SENTINEL GET-MASTER-ADDR-BY-NAME other\r\n", b"*-1\r\n"),
    (b"CONFIG GET save appendonl[y]\r\n", b"*4\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n$4\r\nsave\r\n$0\r\n\r\n"),
    (b"CONFIG SET x\r\n", b"-ERR wrong number of arguments for 'config|set' command\r\n"),
    (b"CONFIG SET x 1\r\n", b"-ERR Unknown option or number of arguments for CONFIG SET - 'x'\r\n"),
    (b"CONFIG SET cluster-announce-hostname a b\r\n", b"-ERR wrong number of arguments for 'config|set' command\r\n"),
    (
        b"CONFIG SET cluster-node-timeout 99\r\n",
        b"-ERR CONFIG SET failed (possibly related to argument 'cluster-node-timeout') - "
        b"argument must be between 100 and 2147483647 inclusive\r\n",
    ),
    (b"CONFIG REWRITE\r\nCONFIG RESETSTAT\r\n", b"-ERR The server is running without a config file\r\n+OK\r\n"),
    (b"DEBUG DIGEST\r\n", b"+a1c4b3ef8b1e2a9c\r\n"),
    (b"DEBUG SLEEP 1\r\n", b"-ERR unknown subcommand 'SLEEP'. Try DEBUG HELP.\r\n"),
    (b"SHUTDOWN\r\n", b"-ERR SHUTDOWN is not available: stop the program that runs this node\r\n"),
    (b"SHUTDOWN SAVE NOSAVE\r\n", SYNTAX),
]


@pytest.mark.medium
@pytest.mark.parametrize(("request_", "reply"), EXACT, ids=[repr(each[0])[2:50] for each in EXACT])
async def test_exact_replies(request_, reply):
    async with open_site() as site:
        site.node.digest_steps = lambda: iter(["", "a1c4b3ef8b1e2a9c"])
        await (await site.connect()).ask(request_, reply)


async def test_info_shows_the_peak_memory_of_this_process(monkeypatch):
    """`ru_maxrss` can't be used: a process inherits it from the one that started it."""
    usage = SimpleNamespace(ru_maxrss=1 << 40, ru_stime=0.0, ru_utime=0.0)
    monkeypatch.setattr(info.resource, "getrusage", lambda who: usage)
    async with open_site() as site:
        text = await (await site.connect()).bulk(b"INFO memory\r\n")
        found = dict(line.split(b":") for line in text.split(b"\r\n")[1:-1])
        assert int(found[b"used_memory"]) <= int(found[b"used_memory_peak"]) < 1 << 40


async def test_hello_describes_the_server_and_switches_the_protocol():
    async with open_site() as site:
        raw = await site.connect()
        fields = (
            b"$6\r\nserver\r\n$8\r\nraftfast\r\n$7\r\nversion\r\n%b$5\r\nproto\r\n:%d\r\n$2\r\nid\r\n:1\r\n"
            b"$4\r\nmode\r\n$7\r\ncluster\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n"
        )
        shown = b"$5\r\n7.2.4\r\n"  # the version that clients go by, not raftfast's own
        await raw.ask(b"HELLO\r\n", b"*14\r\n" + fields % (shown, 2))
        await raw.ask(b"HELLO 3 AUTH default x SETNAME me\r\n", b"%7\r\n" + fields % (shown, 3))
        await raw.ask(b"CLIENT GETNAME\r\nGET a\r\n", b"$2\r\nme\r\n_\r\n")
        refused = b"-ERR Client names cannot contain spaces, newlines or special characters.\r\n"
        await raw.ask(b"HELLO 2 SETNAME 'a b'\r\nGET a\r\n", refused + b"_\r\n")
        await raw.ask(b"SET k 1 GET\r\nSET k 2 XX NX\r\n", b"_\r\n" + SYNTAX)
        await raw.ask(b"RESET\r\nGET a\r\nCLIENT GETNAME\r\n", b"+RESET\r\n$-1\r\n$-1\r\n")


async def test_hello_changes_only_the_replies_after_it():
    async with open_site() as site:
        raw = await site.connect()
        raw.writer.write(b"SET a 1 XX\r\nHELLO 3\r\nSET a 1 XX\r\n")
        await raw.expect(b"$-1\r\n%7\r\n")
        assert (await raw.reader.readuntil(b"modules\r\n*0\r\n")) != b""
        await raw.expect(b"_\r\n")


async def test_client_list_and_info():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        await other.ask(b"CLIENT SETNAME them\r\n", b"+OK\r\n")
        await raw.ask(b"CLIENT SETNAME me\r\nCLIENT SETINFO LIB-NAME lib\r\nMULTI\r\n", b"+OK\r\n" * 3)
        await raw.ask(b"PING\r\nDISCARD\r\n", b"+QUEUED\r\n+OK\r\n")
        lines = (await raw.bulk(b"CLIENT LIST\r\n")).decode().splitlines()
        names = [dict(word.split("=", 1) for word in line.split(" ")) for line in lines]
        assert sorted(each["name"] for each in names) == ["me", "them"]
        mine = (await raw.bulk(b"CLIENT INFO\r\n")).decode()
        assert " name=me " in mine
        assert " lib-name=lib " in mine
        assert mine.endswith("\n")
        number = mine.split()[0].removeprefix("id=").encode()
        only = await raw.bulk(b"CLIENT LIST ID " + number + b" 999\r\n")
        assert only.count(b"\n") == 1


async def test_info_sections():
    async with open_site() as site:
        raw = await site.connect()
        text = (await raw.bulk(b"INFO\r\n")).decode()
        assert [line for line in text.split("\r\n") if line.startswith("#")] == [
            "# Server", "# Clients", "# Memory", "# Stats", "# Replication", "# CPU", "# Cluster", "# Raftfast",
            "# Keyspace",
        ]  # fmt: skip
        assert "\r\ncluster_enabled:1\r\n" in text
        assert "\r\nrole:master\r\n" in text
        assert "\r\nraft_caught_up_by:snapshot\r\n" in text
        assert "\r\nraft_level:1\r\nraft_own_level:1\r\nraft_level_waits_for:\r\n" in text
        assert "\r\nraft_snapshots_installed:0\r\n" in text
        assert "\r\nraft_bytes_out:11\r\n" in text
        assert f"\r\nraft_leader:{ME}\r\n" in text
        assert "db0:" not in text
        await raw.ask(b"SET a 1\r\n", b"+OK\r\n")
        assert await raw.bulk(b"INFO keyspace\r\n") == b"# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0\r\n"
        assert await raw.bulk(b"INFO cluster nope\r\n") == b"# Cluster\r\ncluster_enabled:1\r\n"
        assert await raw.bulk(b"INFO nope\r\n") == b""
        both = await raw.bulk(b"INFO cluster KEYSPACE\r\n")
        assert both == b"# Cluster\r\ncluster_enabled:1\r\n\r\n# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0\r\n"


async def test_config_set_changes_the_hostname_and_refuses_invalid_values():
    async with open_site() as site:
        raw = await site.connect()
        name = b"cluster-announce-hostname"
        await raw.ask(b"CONFIG GET " + name + b"\r\n", b"*2\r\n$25\r\n" + name + b"\r\n$0\r\n\r\n")
        await raw.ask(b"CONFIG SET Cluster-Announce-Hostname a-1.example\r\n", b"+OK\r\n")
        await raw.ask(b"CONFIG GET " + name + b"\r\n", b"*2\r\n$25\r\n" + name + b"\r\n$11\r\na-1.example\r\n")
        failed = b"-ERR CONFIG SET failed (possibly related to argument 'cluster-announce-hostname') - "
        for bad in (b"a_b", b"a,b", "é".encode(), b"'a b'"):
            await raw.ask(
                b"CONFIG SET " + name + b" " + bad + b"\r\n",
                failed + b"Hostnames may only contain alphanumeric characters, hyphens or dots\r\n",
            )
        long = b"CONFIG SET " + name + b" " + b"a" * 256 + b"\r\n"
        await raw.ask(long, failed + b"Hostnames must be less than 256 characters\r\n")
        twice = b"CONFIG SET " + name + b" a " + name + b" b\r\n"
        await raw.ask(twice, failed + b"duplicate parameter\r\n")
        await raw.ask(
            b"CONFIG SET cluster-replica-no-failover 1\r\n",
            b"-ERR CONFIG SET failed (possibly related to argument 'cluster-replica-no-failover') - "
            b"argument must be 'yes' or 'no'\r\n",
        )
        await raw.ask(b"CONFIG SET cluster-replica-no-failover Yes\r\n", b"+OK\r\n")
        half = b"CONFIG SET " + name + b" b port 1\r\n"
        await raw.ask(
            half, b"-ERR CONFIG SET failed (possibly related to argument 'port') - can't set immutable config\r\n"
        )
        await raw.ask(b"CONFIG SET " + name + b" ''\r\n", b"+OK\r\n")
        told = [{"hostname": "a-1.example"}, {"nofailover": True}, {"hostname": ""}]
        assert [call[1] for call in site.node.calls] == told
        site.node.fault = ConfigError("hostname must be shorter")
        await raw.ask(b"CONFIG SET " + name + b" a\r\n", b"-ERR hostname must be shorter\r\n")


async def test_config_rewrite_saves_the_node_timeout_in_a_file(tmp_path):
    file = tmp_path / "settings.toml"
    async with open_site(settings_file=str(file)) as site:
        raw = await site.connect()
        await raw.ask(b"CONFIG SET cluster-node-timeout 2500\r\nCONFIG REWRITE\r\n", b"+OK\r\n+OK\r\n")
        assert file.read_text() == "node_timeout = 2.5\n"
        file.unlink()
        tmp_path.rmdir()
        await raw.ask(b"CONFIG REWRITE\r\n", b"-ERR %s: No such file or directory\r\n" % str(file).encode())


async def test_shutdown_calls_its_function_and_closes_without_a_reply():
    called: list[Any] = []
    async with open_site(shutdown=lambda: called.append(1)) as site:
        raw = await site.connect()
        raw.writer.write(b"SET a 1\r\nSHUTDOWN NOSAVE\r\nPING\r\n")
        assert await raw.rest() == b"+OK\r\n"
        assert called == [1]


async def test_transactions():
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"EXEC\r\nDISCARD\r\n", b"-ERR EXEC without MULTI\r\n-ERR DISCARD without MULTI\r\n")
        await raw.ask(b"MULTI\r\nDISCARD\r\nMULTI\r\n", b"+OK\r\n" * 3)
        await raw.ask(b"SET a 1\r\nINCR a\r\nGET a\r\nINCR a\r\nECHO x\r\n", b"+QUEUED\r\n" * 5)
        assert site.node.log == []
        await raw.ask(b"EXEC\r\n", b"*5\r\n+OK\r\n:2\r\n$1\r\n2\r\n:3\r\n$1\r\nx\r\n")
        await raw.ask(b"MULTI\r\nSET b x\r\nINCR b\r\nSET c 1\r\n", b"+OK\r\n" + b"+QUEUED\r\n" * 3)
        await raw.ask(b"EXEC\r\n", b"*3\r\n+OK\r\n" + NUMBER + b"+OK\r\n")
        await raw.ask(b"MULTI\r\nSET a 9\r\nDISCARD\r\nGET a\r\n", b"+OK\r\n+QUEUED\r\n+OK\r\n$1\r\n3\r\n")
        await raw.ask(b"MULTI\r\nEXEC\r\n", b"+OK\r\n*0\r\n")
        abort = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
        for bad, error in (
            (b"NOPE\r\n", b"-ERR unknown command 'NOPE', with args beginning with: \r\n"),
            (b"GET\r\n", b"-ERR wrong number of arguments for 'get' command\r\n"),
            (b"SHUTDOWN\r\n", b"-ERR Command 'shutdown' not allowed inside a transaction\r\n"),
            (b"MULTI\r\n", b"-ERR Command 'multi' not allowed inside a transaction\r\n"),
        ):
            await raw.ask(b"MULTI\r\nSET a 9\r\n" + bad, b"+OK\r\n+QUEUED\r\n" + error)
            await raw.ask(b"EXEC\r\nGET a\r\n", abort + b"$1\r\n3\r\n")
        await raw.ask(
            b"NOPE\r\nMULTI\r\nEXEC\r\n", b"-ERR unknown command 'NOPE', with args beginning with: \r\n+OK\r\n*0\r\n"
        )
        await raw.ask(b"MULTI\r\nRESET\r\nEXEC\r\n", b"+OK\r\n+RESET\r\n-ERR EXEC without MULTI\r\n")
        raw.writer.write(b"MULTI\r\nQUIT\r\n")
        assert await raw.rest() == b"+OK\r\n+OK\r\n"


async def test_transaction_is_one_log_entry_or_none_if_it_only_reads():
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"MULTI\r\nINCR n\r\nGET n\r\nTIMES\r\n", b"+OK\r\n+QUEUED\r\n+QUEUED\r\n"
                      b"-ERR unknown command 'TIMES', with args beginning with: \r\n")  # fmt: skip
        await raw.ask(b"EXEC\r\n", b"-EXECABORT Transaction discarded because of previous errors.\r\n")
        queued = b"+OK\r\n" + b"+QUEUED\r\n" * 4
        await raw.ask(b"MULTI\r\nINCR n\r\nINCR n\r\nGET n\r\nMGET n m\r\nEXEC\r\n",
                      queued + b"*4\r\n:1\r\n:2\r\n$1\r\n2\r\n*2\r\n$1\r\n2\r\n$-1\r\n")  # fmt: skip
        assert len(site.node.log) == 1
        await raw.ask(b"MULTI\r\nGET n\r\nEXISTS n\r\nEXEC\r\n", queued[:-18] + b"*2\r\n$1\r\n2\r\n:1\r\n")
        assert len(site.node.log) == 1


async def test_transaction_can_mix_store_commands_with_others():
    """Commands that the store does not know run after the log entry. Their replies keep their places."""
    async with open_site() as site:
        raw = await site.connect()
        lines = [
            b"PING",
            b"SET a 1",
            b"CONFIG SET cluster-announce-hostname x",
            b"GET nope",
            b"MGET a a",
            b"KEYS *",
            b"ECHO x",
        ]
        await raw.ask(b"MULTI\r\n" + b"".join(line + b"\r\n" for line in lines), b"+OK\r\n" + b"+QUEUED\r\n" * 7)
        await raw.ask(b"EXEC\r\n", b"*7\r\n+PONG\r\n+OK\r\n+OK\r\n$-1\r\n*2\r\n$1\r\n1\r\n$1\r\n1\r\n"
                      b"*1\r\n$1\r\na\r\n$1\r\nx\r\n")  # fmt: skip
        assert len(site.node.log) == 1
        assert site.node.calls == [("announce", {"hostname": "x"})]


async def test_transaction_is_aborted_if_a_watched_key_changed():
    async with open_site() as site:
        raw, other = await site.connect(), await site.connect()
        for change in (b"SET a 1", b"SET a 1", b"INCR a", b"PEXPIRE a 100000", b"DEL a", b"FLUSHALL", b"RENAME b a"):
            await other.ask(b"MSET a 1 b 1\r\n", b"+OK\r\n")
            await raw.ask(b"WATCH x a\r\nGET a\r\nMULTI\r\nSET c 1\r\nCLUSTER ADDSLOTS 7\r\n",
                          b"+OK\r\n$1\r\n1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n")  # fmt: skip
            assert await other.line(change + b"\r\n") in (b"+OK\r\n", b":1\r\n", b":2\r\n")
            await raw.ask(b"EXEC\r\nGET c\r\n", b"*-1\r\n$-1\r\n")
        assert site.node.calls == []
        for harmless in (b"SET b 2", b"DEL x", b"GET a"):
            await raw.ask(b"SET a 1\r\nWATCH a x\r\n", b"+OK\r\n+OK\r\n")
            await other.line(harmless + b"\r\n")
            await raw.ask(b"MULTI\r\nGET a\r\nEXEC\r\n", b"+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n")
        for forget in (b"UNWATCH", b"MULTI\r\nDISCARD", b"MULTI\r\nEXEC"):
            await raw.ask(b"WATCH a\r\nSET a 1\r\n", b"+OK\r\n+OK\r\n")
            raw.writer.write(forget + b"\r\n")
            await raw.expect({7: b"+OK\r\n", 14: b"+OK\r\n+OK\r\n", 11: b"+OK\r\n*-1\r\n"}[len(forget)])
            await raw.ask(b"MULTI\r\nGET a\r\nEXEC\r\n", b"+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n")


async def test_transaction_that_is_too_large_is_refused():
    async with open_site(limits=Limits(max_query_bytes=300)) as site:
        raw = await site.connect()
        await raw.ask(b"MULTI\r\nSET a 1\r\nSET a 1\r\n", b"+OK\r\n+QUEUED\r\n-ERR the transaction is too large\r\n")
        await raw.ask(b"EXEC\r\n", b"-EXECABORT Transaction discarded because of previous errors.\r\n")


async def test_writing_transaction_with_too_many_arguments_is_refused(monkeypatch):
    monkeypatch.setattr("raftfast.valkey.server.kv.key_commands._MAX_TRANSACTION_ARGUMENTS", 8)
    async with open_site() as site:
        raw = await site.connect()
        queued = b"+OK\r\n" + b"+QUEUED\r\n" * 2
        await raw.ask(b"MULTI\r\nGET a\r\nMGET a b c\r\n", queued)
        await raw.ask(b"EXEC\r\n", b"*2\r\n$-1\r\n*3\r\n$-1\r\n$-1\r\n$-1\r\n")
        await raw.ask(b"MULTI\r\nDEL a\r\nMGET a b c\r\n", queued)
        await raw.ask(b"EXEC\r\n", b"-ERR the transaction is too large: the limit is 8 arguments\r\n")
        assert site.node.log == []


async def test_reply_that_is_too_large_is_refused():
    async with open_site(limits=Limits(max_reply_bytes=100)) as site:
        raw = await site.connect()
        await raw.ask(b"SET a " + b"v" * 60 + b"\r\n", b"+OK\r\n")
        await raw.ask(b"MGET a a\r\n", b"-ERR the reply is too large\r\n")
        queued = b"+OK\r\n" + b"+QUEUED\r\n" * 2
        await raw.ask(b"MULTI\r\nGET a\r\nGET a\r\n", queued)
        await raw.ask(b"EXEC\r\n", b"-ERR the reply is too large\r\n")


KV = [
    (
        b"SET a 1\r\nSET a 2 NX\r\nSET a 2 XX GET\r\nSET b 1 XX\r\nSET c 3 nx get\r\n",
        b"+OK\r\n$-1\r\n$1\r\n1\r\n$-1\r\n$-1\r\n",
    ),
    (b"SET a 1 EX\r\n", SYNTAX),
    (b"SET a 1 NX XX\r\n", SYNTAX),
    (b"SET a\r\n", b"-ERR wrong number of arguments for 'set' command\r\n"),
    (b"GETSET a 1\r\nGETSET a 2\r\n", b"$-1\r\n$1\r\n1\r\n"),
    (b"MSET a 1 b 2\r\nMGET a b c\r\n", b"+OK\r\n*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n"),
    (b"MSET a 1 b\r\n", b"-ERR wrong number of arguments for 'mset' command\r\n"),
    (b"MSET a 1 b 2\r\nDEL a b a x\r\nDBSIZE\r\n", b"+OK\r\n:2\r\n:0\r\n"),
    (b"SET a 1\r\nEXISTS a a b\r\nSTRLEN a\r\nSTRLEN b\r\n", b"+OK\r\n:2\r\n:1\r\n:0\r\n"),
    (b"INCR a\r\nINCRBY a 5\r\nDECR a\r\nDECRBY a 10\r\n", b":1\r\n:6\r\n:5\r\n:-5\r\n"),
    (b"INCRBY a x\r\n", NUMBER),
    (b"INCRBY a 9223372036854775808\r\n", NUMBER),
    (b"DECRBY a -9223372036854775808\r\n", b"-ERR decrement would overflow\r\n"),
    (
        b"SET a 9223372036854775807\r\nINCR a\r\nDECRBY a -1\r\nGET a\r\n",
        b"+OK\r\n" + b"-ERR increment or decrement would overflow\r\n" * 2 + b"$19\r\n9223372036854775807\r\n",
    ),
    (b"SET a ' 1'\r\nINCR a\r\n", b"+OK\r\n" + NUMBER),
    (b"APPEND a xy\r\nAPPEND a z\r\nGET a\r\n", b":2\r\n:3\r\n$3\r\nxyz\r\n"),
    (b"SET a 1\r\nFLUSHALL ASYNC\r\nDBSIZE\r\nFLUSHALL NOW\r\n", b"+OK\r\n+OK\r\n:0\r\n" + SYNTAX),
    (b"MSET user:1 a user:2 b x c\r\nKEYS user:*\r\n", b"+OK\r\n*2\r\n$6\r\nuser:1\r\n$6\r\nuser:2\r\n"),
    (b"SCAN x\r\nSCAN -1\r\n", b"-ERR invalid cursor\r\n" * 2),
    (b"SCAN 0 COUNT 0\r\nSCAN 0 MATCH\r\nSCAN 0 NOPE x\r\n", SYNTAX * 3),
    (b"SCAN 0 COUNT x\r\n", NUMBER),
    (b"SET a 1\r\nSCAN 0 MATCH b* COUNT 100\r\n", b"+OK\r\n*2\r\n$1\r\n0\r\n*0\r\n"),
    (b"SET a 1\r\nSCAN 0 TYPE string\r\n", b"+OK\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n"),
    (b"HSET a b 1\r\nSCAN 0 TYPE HASH\r\n", b":1\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n"),
    (b"SET a 1\r\nSCAN 0 TYPE hash\r\nSCAN 281474976710656\r\n", b"+OK\r\n" + b"*2\r\n$1\r\n0\r\n*0\r\n" * 2),
]


@pytest.mark.medium
@pytest.mark.parametrize(("request_", "reply"), KV, ids=[repr(each[0])[2:50] for each in KV])
async def test_store_commands_have_exact_replies(request_, reply):
    async with open_site() as site:
        await (await site.connect()).ask(request_, reply)


async def test_invalid_and_too_long_commands_are_not_proposed():
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"GET\r\nMSET a\r\n", b"".join(
            b"-ERR wrong number of arguments for '%b' command\r\n" % name for name in (b"get", b"mset")
        ))  # fmt: skip
        value = b"v" * (8 << 20)
        long = b"-ERR the command is too long to be replicated: the limit is 8 MiB\r\n"
        await raw.ask(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n%b\r\n" % (len(value), value), long)
        assert site.node.log == []


async def test_store_commands_are_unknown_on_a_node_without_the_store():
    async with open_site(kv=False) as site:
        raw = await site.connect()
        await raw.ask(b"GET a\r\n", b"-ERR unknown command 'GET', with args beginning with: 'a' \r\n")
        await raw.ask(b"DBSIZE\r\nCLUSTER COUNTKEYSINSLOT 1\r\n", b":0\r\n:0\r\n")
        await raw.ask(b"COMMAND INFO get\r\n", b"*1\r\n$-1\r\n")


async def test_command_docs_describe_arguments_as_redis_cli_needs_them():
    def bulk(text: str) -> bytes:
        return b"$%d\r\n%b\r\n" % (len(text), text.encode())

    async with open_site() as site:
        raw = await site.connect()
        plain = b"*4\r\n" + bulk("name") + b"%b" + bulk("type") + bulk("string")
        optional = b"*6\r\n" + plain[4:] + bulk("flags") + b"*1\r\n+optional\r\n"
        shown = b"*3\r\n" + plain % bulk("ip") + plain % bulk("port") + optional % bulk("bus-port")
        await raw.line(b"COMMAND DOCS cluster|meet\r\n")
        await raw.reader.readuntil(bulk("arguments"))
        await raw.expect(shown)


async def test_command_lists_docs_and_help_are_complete():
    async with open_site() as site:
        raw = await site.connect()
        table = site.port._port.commands
        await raw.ask(b"COMMAND COUNT\r\n", b":%d\r\n" % len(table))
        assert await raw.line(b"COMMAND\r\n") == b"*%d\r\n" % len(table)
        raw = await site.connect()
        assert await raw.line(b"COMMAND DOCS get set\r\n") == b"*4\r\n"
        for title in (b"CLIENT", b"CONFIG", b"COMMAND", b"DEBUG", b"CLUSTER"):
            raw = await site.connect()
            head = await raw.line(title + b" HELP\r\n")
            assert head[:1] == b"*"
            lines = [await raw.reader.readline() for _ in range(int(head[1:]))]
            assert lines[0] == b"+" + title + b" <subcommand> [<arg> [value] [opt] ...]. Subcommands are:\r\n"
            assert lines[-2:] == [b"+HELP\r\n", b"+    Print this help.\r\n"]
            await raw.ask(b"PING\r\n", b"+PONG\r\n")


def test_command_table_has_valid_functions_and_arities():
    from raftfast.valkey.server.client_listener import command_table

    for with_store in (True, False):
        rows = list(command_table(with_store=with_store).values())
        for row in [*rows, *(each for parent in rows for each in parent.subcommands.values())]:
            takes = next(iter(inspect.signature(row.run).parameters))
            assert (
                takes == ("client" if isinstance(row, ClientCommand) else "db")
                or row.subcommands
                or "|help" in row.name
            )
            assert row.arity != 0


async def test_expired_key_is_hidden_and_removed_by_a_log_entry(monkeypatch):
    """A local read can't remove a key. If it finds an expired one, it goes through the log."""
    now = [1_000_000]
    monkeypatch.setattr("raftfast.valkey.store.KeyValueStore.wall_clock", lambda _: now[0])
    monkeypatch.setattr("raftfast.runtime.expired_keys._PAUSE", 1000)
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"SET a 1 PX 500\r\nSET b 2\r\nGET a\r\nPTTL a\r\n", b"+OK\r\n+OK\r\n$1\r\n1\r\n:500\r\n")
        before = len(site.node.log)
        now[0] += 500
        await raw.ask(b"KEYS *\r\nSCAN 0\r\n", b"*1\r\n$1\r\nb\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n")
        assert (len(site.node.log), site.node.store.size) == (before, 2)
        await raw.ask(b"MGET a b\r\nGET b\r\n", b"*2\r\n$-1\r\n$1\r\n2\r\n$1\r\n2\r\n")
        assert [decode_command(entry) for entry in site.node.log[before:]] == [(now[0], False, [b"MGET", b"a", b"b"])]
        await raw.ask(b"GET a\r\nDBSIZE\r\n", b"$-1\r\n:1\r\n")
        assert len(site.node.log) == before + 1


@pytest.mark.parametrize("leads", [True, False])
async def test_only_the_leader_removes_expired_keys_that_nobody_reads(leads, monkeypatch):
    looks: list[int] = []

    def over(self, now, most, look=KeyValueStore.over):
        looks.append(self.size)
        return look(self, now, most)

    monkeypatch.setattr(KeyValueStore, "over", over)
    monkeypatch.setattr("raftfast.runtime.expired_keys._PAUSE", 0.001)
    async with open_site() as site:
        site.node.status_changes = {"leader_id": site.node.node_id if leads else "b" * 40}
        raw = await site.connect()
        await raw.ask(b"SET a 1 PX 1\r\nSET b 2\r\n", b"+OK\r\n+OK\r\n")
        while site.node.store.size == 2 if leads else len(looks) < 20:
            await asyncio.sleep(0.001)
        assert site.node.store.size == (1 if leads else 2)


async def test_config_resetstat_resets_the_totals_of_info():
    async with open_site() as site:
        raw = await site.connect()
        await raw.ask(b"SET k 1\r\nEXPIRE k 0\r\n", b"+OK\r\n:1\r\n")
        before = await raw.bulk(b"INFO stats\r\n")
        assert b"total_commands_processed:2\r\n" in before
        assert b"expired_keys:1\r\n" in before
        await raw.ask(b"CONFIG RESETSTAT\r\n", b"+OK\r\n")
        after = await raw.bulk(b"INFO stats\r\n")
        assert b"total_commands_processed:1\r\n" in after
        assert b"expired_keys:0\r\n" in after
