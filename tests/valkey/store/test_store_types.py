"""Hashes, lists, sets, sorted sets and streams in the store: equal state on all members, snapshots and cursors.

`valkey/server/test_against_valkey.py` compares the replies with those of a valkey-server.
"""

from __future__ import annotations

import os
import subprocess
import sys
from random import Random

import pytest

from raftfast.errors import SnapshotError
from raftfast.valkey.store import COMMANDS, KeyValueStore, pack
from raftfast.valkey.store.sets import Set
from store_checks import check_store, state_digest
from store_commands import decode_result, encode_command


def run(store: KeyValueStore, *lines: str, index: int = 1) -> list:
    return [decode_result(store.apply(index, encode_command(*line.split(), now=1))) for line in lines]


CHANGES = {
    "hash": ("HSET k a 1 b 2 c 3", ["HSET k a 9", "HDEL k b", "HSET k d 4"]),
    "list": (
        "RPUSH k a b c", ["LPOP k", "LSET k 0 x", "RPUSH k y z", "LREM k 1 y", "LINSERT k BEFORE x w", "LTRIM k 1 2"],
    ),
    "set": ("SADD k a b c", ["SREM k a", "SADD k d", "SPOP k"]),
    "stream": ("XADD k 5 a b c d", ["XADD k 6 a 1", "XADD k 7 b 2", "XDEL k 6", "XTRIM k MAXLEN 0", "XADD k 9 c 3"]),
    "zset": ("ZADD k 1 a 2 b 3 c", ["ZADD k 9 a", "ZREM k b", "ZPOPMIN k", "ZADD k 0 e"]),
}  # fmt: skip


@pytest.mark.parametrize("kind", CHANGES)
def test_later_changes_of_a_value_do_not_reach_its_snapshot_or_copy(kind):
    store = KeyValueStore()
    first, changes = CHANGES[kind]
    run(store, first)
    taken = []
    for change in changes:
        run(store, "COPY k copy REPLACE")
        taken.append((state_digest(store), store.snapshot()))
        run(store, change, "DEL copy")
        check_store(store)
    for digest, snapshot in taken:
        restored = KeyValueStore()
        restored.restore(snapshot)
        check_store(restored)
        assert state_digest(restored) == digest
        assert run(restored, "TYPE k") == run(restored, "TYPE copy") == [kind.encode()]
    assert len({digest for digest, _ in taken}) == len(changes)


def test_changes_after_a_rename_do_not_reach_an_earlier_snapshot():
    store = KeyValueStore()
    run(store, "RPUSH k a")
    digest, taken = state_digest(store), store.snapshot()
    run(store, "RENAME k other", "RPUSH other b")
    restored = KeyValueStore()
    restored.restore(taken)
    assert state_digest(restored) == digest


def test_value_in_a_snapshot_is_copied_only_at_its_first_change():
    store = KeyValueStore()
    run(store, "RPUSH k a")
    taken, before = store.snapshot(), store.find(b"k")
    run(store, "RPUSH k b")
    copied = store.find(b"k")
    run(store, "RPUSH k c")
    assert before is not copied
    assert store.find(b"k") is copied
    assert b"1:b" not in b"".join(taken)


def test_set_keeps_its_order_on_a_member_that_got_a_snapshot():
    """Otherwise the two members would differ after a set is made from others and SPOP takes random elements."""
    store, restored = KeyValueStore(), KeyValueStore()
    run(store, "SADD k a b c d e", "SREM k a c")
    restored.restore(store.snapshot())
    for each in (store, restored):
        run(each, "SUNIONSTORE u k", "SDIFFSTORE d k none", "SINTERSTORE i k u", "SPOP u 2", index=9)
    assert state_digest(store) == state_digest(restored)
    assert run(store, "SMEMBERS k") == run(restored, "SMEMBERS k")


WORDS = b"a b c d 0 1 2 5 -1 * - + (1 inf GET COUNT LIMIT MAXLEN REV LEFT RIGHT NX EX WITHSCORES STREAMS".split()


@pytest.mark.medium
@pytest.mark.parametrize("group", sorted({row.group for row in COMMANDS.values()} - {"scripting", "transactions"}))
def test_random_commands_have_the_same_effect_on_a_member_that_got_a_snapshot(group):
    random, store, other = Random(group), KeyValueStore(), KeyValueStore()
    names = [name for name, row in COMMANDS.items() if row.group == group]

    def line() -> list[bytes]:
        name = random.choice(names if random.random() < 0.9 else [b"SADD", b"ZADD", b"RPUSH", b"HSET", b"XADD"])
        more = abs(COMMANDS[name].arity) - 1 + (random.randrange(4) if COMMANDS[name].arity < 0 else 0)
        return [name, *(random.choice(WORDS[: 4 if random.random() < 0.7 else None]) for _ in range(more))]

    for index in range(1, 2000):
        command = pack(line(), index * 100)
        assert store.apply(index, command) == other.apply(index, command), command
        if index % 100 == 0:
            assert state_digest(store) == state_digest(other)
            check_store(store)
            other = KeyValueStore()
            other.restore(store.snapshot())


def test_snapshot_with_a_damaged_stream_is_refused():
    store = KeyValueStore()
    run(store, "XADD k 5 a b", "XADD k 6 a b")
    good = b"".join(store.snapshot())
    for part, other in ((b"3:6-0", b"3:4-0"), (b"3:6-0", b"3:x-0"), (b"1,1:ab", b"1,2:ab"), (b"1,1:ab", b"1,1,ab")):
        assert part in good
        with pytest.raises(SnapshotError):
            KeyValueStore().restore([other.join(good.rsplit(part, 1))])


def test_stream_range_reads_only_the_requested_entries():
    class Ids(list):
        def __getitem__(self, at):
            found = super().__getitem__(at)
            assert not isinstance(at, slice) or len(found) <= 2
            return found

    store = KeyValueStore()
    run(store, *(f"XADD k {number} a b" for number in range(1, 10)))
    store.find(b"k").ids = Ids(store.find(b"k").ids)
    for line, wanted in (
        (b"XRANGE k 3 + COUNT 2", [b"3-0", b"4-0"]),
        (b"XRANGE k 9 + COUNT 2", [b"9-0"]),
        (b"XREVRANGE k 7 - COUNT 2", [b"7-0", b"6-0"]),
        (b"XREVRANGE k 1 - COUNT 2", [b"1-0"]),
    ):
        assert [at for at, _ in store.read(line.split())] == wanted
    [(_, entries)] = store.read(b"XREAD COUNT 2 STREAMS k 5".split())
    assert [at for at, _ in entries] == [b"6-0", b"7-0"]


@pytest.mark.parametrize("kind", [kind for kind in CHANGES if kind != "stream"])
def test_snapshot_with_a_damaged_value_is_refused(kind):
    store = KeyValueStore()
    run(store, CHANGES[kind][0])
    good = b"".join(store.snapshot())
    head = good.index(b"1:3") + 2  # how many elements there are
    assert good[head - 2 : head + 1] == b"1:3"
    twice = good.replace(b"1:b", b"1:a")
    for data in (good[:head] + b"2" + good[head + 1 :], good[:head] + b"4" + good[head + 1 :], good[:head] + b"0",
                 good[:-1], good.replace(b"k1:3", b"k1:x"), *([twice] if kind != "list" else [])):  # fmt: skip
        with pytest.raises(SnapshotError):
            KeyValueStore().restore([data])


SCRIPT = """
import hashlib
from store_commands import encode_command
from raftfast.valkey.store import KeyValueStore
store, replies = KeyValueStore(), hashlib.sha1()
lines = ["SADD s " + " ".join(f"m{n}" for n in range(50)), "SADD t " + " ".join(f"m{n}" for n in range(25, 75))]
lines += ["SUNIONSTORE u s t", "SINTERSTORE i s t", "SDIFFSTORE d s t", "SREM u m3 m4 m5 x", "SMEMBERS u", "SINTER t s"]
lines += ["SPOP u 5", "SPOP u", "SRANDMEMBER i 5", "SDIFF s t", "HSET h b 1 a 2", "HDEL h b", "HSET h b 3", "HGETALL h"]
lines += ["ZADD z 1 b 1 a 0 c", "ZREM z a b", "SSCAN u 0", "HRANDFIELD h", "RANDOMKEY"]
for index, line in enumerate(lines, 1):
    replies.update(store.apply(index, encode_command(*line.split(), now=1)))
print(hashlib.sha1(b"".join(store.snapshot())).hexdigest(), replies.hexdigest())
"""


@pytest.mark.medium
def test_state_and_replies_do_not_depend_on_the_hash_seed_of_python():
    env = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    found = [
        subprocess.run(
            [sys.executable, "-c", SCRIPT], env=env | {"PYTHONHASHSEED": seed}, capture_output=True, check=True
        ).stdout
        for seed in ("1", "2")
    ]
    assert found[0] == found[1] != b""


def test_spop_takes_the_same_elements_on_each_member():
    store = KeyValueStore()
    run(store, "SADD k " + " ".join(map(str, range(1000))), "SREM k 5 6 7")
    restored = KeyValueStore()
    restored.restore(store.snapshot())
    taken = [run(store, "SPOP k", index=number)[0] for number in range(2, 50)]
    assert [run(restored, "SPOP k", index=number)[0] for number in range(2, 50)] == taken
    assert taken != sorted(taken, key=int)


@pytest.mark.medium
@pytest.mark.parametrize(("add", "scan"), [("HSET k {} v", "HSCAN"), ("SADD k {}", "SSCAN"), ("ZADD k 1 {}", "ZSCAN")])
def test_scan_of_a_value_returns_all_elements_that_stay(add, scan):
    store = KeyValueStore()
    for number in range(2000):
        run(store, add.format(f"stays{number}"), add.format(f"goes{number}"))
    cursor, found, calls = b"0", [], 0
    while calls == 0 or cursor != b"0":
        cursor, some = run(store, f"{scan} k {cursor.decode()}")[0]
        assert len(some) < 200
        found += some if scan == "SSCAN" else some[::2]
        removed = {"HSCAN": "HDEL", "SSCAN": "SREM", "ZSCAN": "ZREM"}[scan]
        run(store, f"{removed} k goes{calls}", add.format(f"comes{calls}"))
        calls += 1
    assert calls <= 101
    assert sorted(each for each in found if each.startswith(b"stays")) == sorted(b"stays%d" % n for n in range(2000))


def some_line(random: Random) -> list[str]:
    """Returns a random command. It uses few keys and elements, so that the commands affect each other."""
    some = random.sample("abcdefghij", random.randint(1, 6))
    number, one, two, three = str(random.randint(-4, 6)), *random.choices("stu", k=3)
    score = random.choice(["0", "-0", "0.1", "3", "inf"])
    return random.choice([
        ["SADD", one, *some], ["SADD", one, *some], ["SREM", one, *some], ["SPOP", one], ["SMOVE", one, two, some[0]],
        [random.choice(["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"]), one, two, three],
        ["HSET", "h", *(each for name in some for each in (name, number))], ["HDEL", "h", *some],
        ["RPUSH", "l", *some], ["LREM", "l", number, some[0]], ["LINSERT", "l", "BEFORE", some[0], some[-1]],
        ["LMOVE", random.choice("lm"), random.choice("lm"), "LEFT", "RIGHT"], ["LTRIM", "l", number, "-2"],
        ["ZADD", "z", *(each for name in some for each in (score, name))], ["ZREM", "z", *some], ["ZPOPMAX", "z"],
        ["ZINCRBY", "z", score, some[0]], ["COPY", one, two, "REPLACE"], ["RENAME", one, two], ["EXPIRE", one, number],
        ["RANDOMKEY"], ["SMEMBERS", one], ["SUNION", one, two], ["SDIFF", one, two], ["SSCAN", one, "0"],
        ["SRANDMEMBER", one, number], ["HGETALL", "h"], ["HRANDFIELD", "h", number], ["ZRANGE", "z", "0", "-1"],
    ])  # fmt: skip


@pytest.mark.medium
def test_member_that_restarts_from_snapshots_gives_the_same_replies():
    random = Random(1)
    first, second = KeyValueStore(), KeyValueStore()
    for index in range(1, 1500):
        line = some_line(random)
        command = encode_command(*line, now=index * 300)
        assert first.apply(index, command) == second.apply(index, command), line
        if random.random() < 0.1:
            restored = KeyValueStore()
            restored.restore(second.snapshot())
            second = restored
            check_store(second)
            assert state_digest(first) == state_digest(second)


@pytest.mark.parametrize("command", ["SUNION", "SINTER", "SDIFF"])
def test_set_command_does_not_read_a_repeated_key_each_time(command, monkeypatch):
    store = KeyValueStore()
    run(store, "SADD big " + " ".join(map(str, range(1000))), *(f"SADD s{number} x" for number in range(1000)))
    seen = []
    monkeypatch.setattr(Set, "__contains__", lambda self, member: seen.append(member) or member in self.places)
    monkeypatch.setattr(Set, "__iter__", lambda self: (seen.append(each) or each for each in self.members))
    run(store, f"{command} big " + "big " * 1000, f"{command} big " + " ".join(f"s{number}" for number in range(1000)))
    assert len(seen) <= 6000


@pytest.mark.medium
def test_zadd_and_zrem_of_many_members_equal_single_changes():
    random, at_once, singly = Random(1), KeyValueStore(), KeyValueStore()
    for _ in range(20):
        pairs = [f"{random.randint(0, 50)} m{random.randint(0, 400)}" for _ in range(200)]
        gone = [f"m{random.randint(0, 400)}" for _ in range(200)]
        run(at_once, "ZADD k " + " ".join(pairs))
        run(singly, *("ZADD k " + pair for pair in pairs))
        removed = run(at_once, "ZREM k " + " ".join(gone))
        assert removed == [sum(run(singly, f"ZREM k {member}")[0] for member in gone)]
        assert state_digest(at_once) == state_digest(singly)
        check_store(at_once)
