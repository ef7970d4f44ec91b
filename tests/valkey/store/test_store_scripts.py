"""The scripts of client libraries that the store knows by the SHA-1 of their text.

If these libraries are installed, `valkey/server/test_against_valkey.py` compares the results with those of a
valkey-server.
"""

from __future__ import annotations

import pytest

from raftfast.valkey.resp.replies import ReplyError
from raftfast.valkey.store import MAX_KEY_BYTES, SCRIPTS, KeyValueStore
from store_checks import check_store, state_digest
from store_commands import decode_result, encode_command

NOW = 1_700_000_000_000
TALKS = {
    "Lock of redis-py 8": """
SET lock me PX 1000 > OK | f335028e 1 lock me 500 0 > 1 | PTTL lock > 1500 | f335028e 1 lock me 500 1 > 1
PTTL lock > 500 | f335028e 1 lock me -900 0 > 1 | 86adac77 1 lock me 0 > 1 | PTTL lock > 500
86adac77 1 lock you 9 > 0 | 86adac77 1 lock me 700 > 1 | PTTL lock > 700 | c3f8721c 1 lock you > 0
c3f8721c 1 lock me > 1 | f335028e 1 lock me 500 0 > 0 | EXISTS lock > 0
""",
    "Lock of valkey-py": """
SET lock me > OK | a4e87838 1 lock me 500 0 > 0 | 1cac5148 1 lock me 500 > 1 | a4e87838 1 lock me 500 0 > 1
PTTL lock > 1000 | a4e87838 1 lock me -1000 0 > 1 | EXISTS lock > 0 | SET lock me > OK | 1cac5148 1 lock me 0 > 1
EXISTS lock > 0
""",
    "kombu: queue bindings that expire": """
ef7a9e20 2 table.x ends q x 5 > None | ef7a9e20 2 table.x ends q x 1 > None | SMEMBERS table.x > [q]
ZSCORE ends x > 1700000000005 | 9a2b966a 1 ends table. kept. 9 > 0 | SADD kept.y q > 1 | SADD table.y q > 1
ZADD ends 1 y 2 x 3 z > 2 | 9a2b966a 1 ends table. kept. 2 > 2 | EXISTS table.x > 0 | EXISTS table.y > 1
ZRANGE ends 0 -1 > [z] | 9a2b966a 1 none table. kept. 9 > 0
""",
    "Celery: the last task of a chord gets the claim": """
SET size 2 > OK | SET group x > OK | b8fc152c 6 all more size parts group claim a ra 1 1 60 90 10 me > [1,None,2,0]
b8fc152c 6 all more size parts group claim a ra 1 1 60 90 10 me > [1,None,2,0] | TTL all > 60 | TTL group > 90
b8fc152c 6 all more size parts group claim b rb 1 0 60 90 10 me > [2,None,2,1] | ZRANGE all 0 -1 > [rb,ra]
b8fc152c 6 all more size parts group claim b rb 1 0 60 90 10 you > [2,None,2,0] | TTL claim > 10
dc87180d 2 claim size you 20 > 0 | dc87180d 2 claim size me 20 > 1 | TTL claim > 20 | DEL claim > 1
dc87180d 2 claim size you 20 > 1 | 59d7aab4 5 claim all more size parts me 300 > 0
59d7aab4 5 claim all more size parts you 300 > 1 | GET claim > done | DBSIZE > 2
b8fc152c 6 all more size parts group claim b rb 1 0 60 90 10 you > [-1,0,0,0]
""",
    "Celery: a chord with unordered results and an added task": """
SET size 1 > OK | INCR more > 1 | b8fc152c 6 list more size parts group claim a ra 0 1 0 0 10 me > [1,1,1,0]
b8fc152c 6 list more size parts group claim a rb 0 1 0 0 10 me > [1,1,1,0] | TTL list > -1
b8fc152c 6 list more size parts group claim a rc 0 2 0 0 10 me > [2,1,1,1] | LRANGE list 0 -1 > [ra,rc] | DEL size > 1
b8fc152c 6 list more size parts group claim a rc 0 2 0 0 10 me > [2,1,None,0]
""",
    "rq: locks, and emptying a queue": """
4227fa75 1 lock me 60 > 1 | 4227fa75 1 lock you 60 > 0 | 4227fa75 1 lock me 90 > 2 | TTL lock > 90
d44df6e1 1 lock you > 0 | d44df6e1 1 lock me > 1 | RPUSH queue 1 2 > 2
MSET rq:job:1 a rq:results:1 a rq:job:2:dependents a rq:job:3 a > OK | b3ee5dcf 1 queue > 2 | DBSIZE > 1
RPUSH queue 3 > 1 | SET rq:results:3 a > OK | 0f72f97b 1 queue > 1 | EXISTS rq:job:3 rq:results:3 > 1
""",
    "rq: unique jobs": """
5cee5213 2 job:1 queue 1 R 60 a b > 1 | 5cee5213 2 job:1 queue 1 R 60 a b > 0 | 5cee5213 2 job:2 queue 2 L -1 a b > 1
5cee5213 2 job:3 queue 3 N -1 a b > 1 | LRANGE queue 0 -1 > [2,1] | TTL job:1 > 60 | TTL job:2 > -1
10808fbe 3 job:1 later queues 1 60 5 queue a b > 0 | 10808fbe 3 job:4 later queues 4 60 5 queue a b > 1
ZSCORE later 4 > 5 | SMEMBERS queues > [queue] | HGET job:4 a > b
""",
    "rq: jobs with a rate limit": """
ZADD held 1 1 2 2 3 3 4 4 > 4 | HSET job:2 origin q status rate_limited > 2 | HSET job:1 origin q status done > 2
HSET job:3 origin q status rate_limited enqueue_at_front 1 > 3 | HSET job:4 origin q status rate_limited > 2
5b83f282 2 allowed held 1 50 date queue: job: > [2] | 5b83f282 2 allowed held 2 50 date queue: job: > [3]
LRANGE queue:q 0 -1 > [3,2] | HMGET job:2 status enqueued_at > [queued,date] | ZRANGE allowed 0 -1 > [2,3]
4ce96f07 4 allowed held job:2 runs 2 50 date queue: job: 2 > [] | HSET job:2 status done > 0 | ZADD runs 60 x > 1
4ce96f07 4 allowed held job:2 runs 2 50 date queue: job: 2 > []
4ce96f07 4 allowed held job:2 runs 2 60 date queue: job: 9 > []
4ce96f07 4 allowed held job:2 runs 2 60 date queue: job: 2 > [4] | cfc2f03e 4 allowed held rule names x > 0
LRANGE queue:q 0 -1 > [3,2,4]
a716b92c 2 allowed held 2 60 date queue: job: 3 > [] | a716b92c 2 allowed held 2 60 date queue: job: 4 > []
SADD names x > 1 | SET rule a > OK | cfc2f03e 4 allowed held rule names x > 1 | EXISTS names rule > 0
""",
    "Huey: tasks that are due": """
ZADD schedule 1 a 2.5 b 3 c > 3 | 4f30a2b0 1 schedule 2.5 > [a,b] | 4f30a2b0 1 schedule 2.5 > []
""",
}


def shown(value: object) -> str:
    if isinstance(value, list):
        return f"[{','.join(map(shown, value))}]"
    return value.decode() if isinstance(value, bytes) else str(value)


@pytest.mark.parametrize("talk", TALKS)
def test_known_scripts_give_the_results_that_libraries_expect(talk):
    store, digests = KeyValueStore(), {digest[:8].decode(): digest for digest in SCRIPTS}
    for form in TALKS[talk].strip().replace("\n", "|").split("|"):
        line, _, expected = form.strip().partition(" > ")
        name, *rest = line.split()
        command = ("EVALSHA", digests[name], *rest) if name in digests else (name, *rest)
        assert shown(decode_result(store.apply(1, encode_command(*command, now=NOW)))) == expected, line
        check_store(store)


def test_each_known_script_has_an_example():
    assert all(digest[:8].decode() in "".join(TALKS.values()) for digest in SCRIPTS)


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        (
            "EVAL return(1) 0",
            r"only the scripts of these clients are supported: Lock .* Celery 5\.7 .* rq 2\.12 to 3\.1",
        ),
        ("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "NOSCRIPT"),
        (
            "EVALSHA c3f8721cbb97f72bc19e972846bd7aaf91901658 1 a",
            "wrong number of keys or arguments: this script needs 1 and 1",
        ),
        ("EVALSHA c3f8721cbb97f72bc19e972846bd7aaf91901658 2 a b", "wrong number of keys or arguments"),
        ("EVALSHA 5cee5213d2ee93f19f93badbfc1c8abbccde5baf 2 j q 1 R -1 a", "wrong number of keys or arguments"),
        ("EVALSHA 5cee5213d2ee93f19f93badbfc1c8abbccde5baf 2 j text 1 R -1 a b", "WRONGTYPE"),
        ("EVALSHA ef7a9e205fbaf46bf959e1522ff796622fc676c7 2 table text q x 5", "WRONGTYPE"),
        ("EVALSHA ef7a9e205fbaf46bf959e1522ff796622fc676c7 2 table ends q x soon", "not an integer"),
        ("EVALSHA 5cee5213d2ee93f19f93badbfc1c8abbccde5baf 2 job queue 1 R soon a b", "not an integer"),
        ("EVALSHA b8fc152c83a7e634103ccebd49dcd3146a8f4366 6 j t text d g c a r 1 1 5 5 5 me", "not an integer"),
    ],
)
def test_refused_script_changes_nothing(line, fault):
    store = KeyValueStore()
    store.apply(1, encode_command("SET", "text", "x", now=NOW))
    before = state_digest(store)
    with pytest.raises(ReplyError, match=fault):
        decode_result(store.apply(2, encode_command(*line.split(), now=NOW)))
    assert state_digest(store) == before


def test_scripts_create_no_key_beyond_the_maximum_length():
    store = KeyValueStore()
    for line in (
        ("HSET", "job:1", "origin", "x" * MAX_KEY_BYTES, "status", "rate_limited"),
        ("ZADD", "held", 1, 1),
        ("EVALSHA", "5b83f28203fe8c5d659dad4a4d9cb09dddab19fe", 2, "allowed", "held", 1, 1, "date", "q:", "job:"),
    ):
        store.apply(1, encode_command(*line, now=NOW))
    assert store.size == 1
