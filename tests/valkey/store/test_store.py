"""The key-value store as a state machine: commands, determinism, snapshots, globs, cursors."""

from __future__ import annotations

import contextlib
import fnmatch
import re
import threading
import zlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from raftfast.core.metadata.keyslot import key_slot
from raftfast.errors import RaftError, SnapshotError
from raftfast.valkey.resp.replies import ReplyError, Value
from raftfast.valkey.store import COMMANDS, KeyValueStore, Over, decode_command, pack
from store_checks import check_store, keys_in, state_digest
from store_commands import decode_result, encode_command


def store_of(now: int = 1, **values: bytes) -> KeyValueStore:
    store = KeyValueStore()
    for key, value in values.items():
        store.apply(1, encode_command("SET", key, value, now=now))
    return store


def test_commands_are_encoded_applied_and_decoded():
    store = KeyValueStore()
    assert decode_result(store.apply(1, encode_command("SET", "key", b"value"))) == b"OK"
    assert decode_result(store.apply(2, encode_command("SET", "key", "new", "GET"))) == b"value"
    assert decode_result(store.apply(3, encode_command("INCRBY", "n", 5))) == 5
    assert decode_result(store.apply(4, encode_command("GETSET", "nope", ""))) is None
    with pytest.raises(ReplyError, match=r"^ERR value is not an integer or out of range$"):
        decode_result(store.apply(5, encode_command("INCR", "key")))
    assert issubclass(ReplyError, RaftError)
    assert store.read([b"GET", b"key"]) == b"new"
    assert store.size == 3
    assert store  # an empty store is true too, so that `if state_machine:` is no trap
    assert KeyValueStore()


@given(st.lists(st.binary(max_size=300), min_size=1))
def test_commands_are_the_same_after_encoding_and_decoding(arguments):
    command = encode_command(*arguments, now=12)
    assert decode_command(command) == (12, False, arguments)
    assert decode_command(pack(arguments, 12, resp3=True)) == (12, True, arguments)
    assert b"\n" not in command or any(b"\n" in argument for argument in arguments)


@pytest.mark.parametrize("argument", [None, 1.5, True, bytearray(b"x"), ["a"]])
def test_arguments_of_other_types_are_refused(argument):
    with pytest.raises(TypeError, match="must be bytes, str or int"):
        encode_command("SET", argument)


@pytest.mark.parametrize(
    "command",
    [b"", b"x", b"1,2,3", b"1,2,3:SE", b"1,2,3:SETx", b"1,2:", b":", b"1,2,3,1,1:SETa", b"1,4,3,1,1:SETab", b"1,2,:",
     b"-1,2,3:SET",
     b"1,2,+3,1,1:SETab", b"9223372036854775808,2,3,1,1:SETab", b"1,2,1_0:abcdefghij", b"1,2,\xc2\xb3:SET",
     b"1,2,99999999999999999999:a",
     b"9" * 5000 + b",2,3:SET",
     *(encode_command(*line.split(), now=1) for line in (
         "FOO", "SET a", "SET a b EX", "INCR", "INCRBY n x", "DECRBY n -9223372036854775808", "FLUSHALL NOW",
         "MSET a b c", "GET",
     ))],
)  # fmt: skip
def test_invalid_command_gets_an_error_and_changes_nothing(command):
    store = store_of(a=b"1", n=b"2")
    before = state_digest(store)
    with pytest.raises(ReplyError):
        decode_result(store.apply(9, command))
    assert state_digest(store) == before


@given(st.binary(max_size=60))
def test_random_bytes_get_a_valid_reply(command):
    store = KeyValueStore()
    result = store.apply(1, command)
    assert result.endswith(b"\r\n")
    assert b"\r\n" not in result[1:-2] or result.startswith(b"$")
    check_store(store)


@pytest.mark.parametrize("result", [None, b"", b"+OK", b"$3\r\nab\r\n", b"?\r\n", b"$x\r\nab\r\n"])
def test_invalid_result_is_refused(result):
    with pytest.raises(ValueError, match=r"not a valid result|length"):
        decode_result(result)


# -- against a model -----------------------------------------------------------------------------------------------

KEYS = st.sampled_from([b"", b"a", b"b", b"{a}x", b"\n:3", b"\xff"])
VALUES = st.one_of(st.binary(max_size=20), st.integers(-3, 3).map(lambda number: b"%d" % number))


class StoreAgainstADict(RuleBasedStateMachine):
    """Compares a store, a second one that also has an index of slots, and a dict."""

    def __init__(self) -> None:
        super().__init__()
        self.store, self.indexed = KeyValueStore(), KeyValueStore()
        self.model: dict[bytes, bytes] = {}
        self.indexed.keys_in_slot(0)

    def both(self, *arguments: bytes):
        result = self.store.apply(1, encode_command(*arguments, now=1))
        assert self.indexed.apply(1, encode_command(*arguments, now=1)) == result
        return decode_result(result)

    @rule(key=KEYS, value=VALUES, condition=st.sampled_from([b"", b"NX", b"xx"]), get=st.booleans())
    def set(self, key, value, condition, get):
        old = self.model.get(key)
        options = [option for option in (condition, b"get" if get else b"") if option]
        result = self.both(b"SET", key, value, *options)
        met = {b"": True, b"NX": old is None, b"xx": old is not None}[condition]
        assert result == (old if get else b"OK" if met else None)
        if met:
            self.model[key] = value

    @rule(key=KEYS, value=VALUES)
    def getset(self, key, value):
        assert self.both(b"GETSET", key, value) == self.model.get(key)
        self.model[key] = value

    @rule(keys=st.lists(KEYS, min_size=1, max_size=3))
    def delete(self, keys):
        assert self.both(b"DEL", *keys) == len(set(keys) & set(self.model))
        for key in keys:
            self.model.pop(key, None)

    @rule(key=KEYS, tail=VALUES)
    def append(self, key, tail):
        self.model[key] = self.model.get(key, b"") + tail
        assert self.both(b"APPEND", key, tail) == len(self.model[key])

    @rule(
        key=KEYS, amount=st.one_of(st.integers(-5, 5), st.integers(-(1 << 63) + 1, (1 << 63) - 1)), down=st.booleans()
    )
    def add(self, key, amount, down):
        old = self.model.get(key, b"0")
        number = int(old) if re.fullmatch(rb"0|-?[1-9][0-9]*", old) else None
        total = None if number is None else number + (-amount if down else amount)
        arguments = (b"DECRBY" if down else b"INCRBY", key, b"%d" % amount)
        if total is None or number is None or not all(-(1 << 63) <= each < 1 << 63 for each in (number, total)):
            with pytest.raises(ReplyError, match=r"integer|overflow"):
                self.both(*arguments)
        else:
            assert self.both(*arguments) == total
            self.model[key] = b"%d" % total

    @rule(pairs=st.lists(st.tuples(KEYS, VALUES), min_size=1, max_size=4))
    def mset(self, pairs):
        assert self.both(b"MSET", *(each for pair in pairs for each in pair)) == b"OK"
        self.model.update(pairs)

    @rule()
    def flush(self):
        assert self.both(b"FLUSHALL") == b"OK"
        self.model.clear()
        self.indexed.keys_in_slot(0)

    @rule(cut=st.integers(0, 100))
    def restart_from_a_snapshot(self, cut):
        data = b"".join(self.store.snapshot())
        restored = KeyValueStore()
        restored.restore(iter([data[:cut], data[cut:]]))
        assert b"".join(restored.snapshot()) == data
        self.store = restored
        self.indexed.apply(1, encode_command("SET", "gone", "1"))
        self.indexed.restore([data])
        check_store(self.indexed)

    @invariant()
    def same(self):
        assert sorted(keys_in(self.store)) == sorted(self.model)
        assert all(self.store.read([b"GET", key]) == value for key, value in self.model.items())
        assert state_digest(self.store) == state_digest(self.indexed)
        assert self.store.size == len(self.model)
        for slot in {key_slot(key) for key in self.model} | {0}:
            assert set(self.indexed.keys_in_slot(slot)) == {key for key in self.model if key_slot(key) == slot}
        check_store(self.store)
        check_store(self.indexed)


StoreAgainstADict.TestCase.settings = settings(max_examples=30, stateful_step_count=20, deadline=None)
TestStoreAgainstADict = pytest.mark.slow(StoreAgainstADict.TestCase)


# -- members, and time -----------------------------------------------------------------------------------------------

WORDS = st.sampled_from(
    [b"a", b"b", b"1", b"5", b"-3", b"30", b"NX", b"XX", b"GT", b"EX", b"PX", b"KEEPTTL", b"GET", b"x"]
)
LINES = st.tuples(st.sampled_from(sorted(COMMANDS)), st.lists(WORDS, max_size=5)).map(lambda line: [line[0], *line[1]])


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(-20, 40), LINES), max_size=60), st.integers(0, 60))
@settings(deadline=None)
def test_members_that_apply_the_same_entries_have_the_same_state(entries, cut):
    """One member applies all entries, one begins with a snapshot, and one also serves reads and has an index."""
    first, second, third = KeyValueStore(), KeyValueStore(), KeyValueStore()
    third.keys_in_slot(0)
    now = 1_000_000
    for index, (passed, line) in enumerate(entries, 1):
        now += passed  # the times come from the clocks of different nodes, so they can go back
        if index == cut:
            second.restore(first.snapshot())
        with contextlib.suppress(Over):
            third.read([b"GET", b"a"])
        reply = first.apply(index, encode_command(*line, now=now))
        assert third.apply(index, encode_command(*line, now=now)) == reply
        if index >= cut:
            assert second.apply(index, encode_command(*line, now=now)) == reply
    assert state_digest(first) == state_digest(third)
    assert len(entries) < cut or state_digest(first) == state_digest(second)
    check_store(first)
    check_store(third)


def at(store: KeyValueStore, now: int, *line: bytes | str | int) -> Value:
    return decode_result(store.apply(now, encode_command(*line, now=now)))


def test_key_expires_by_the_time_in_entries_not_by_the_local_clock():
    store = KeyValueStore()
    assert at(store, 1000, "SET", "a", "1", "PX", 100) == b"OK"
    assert at(store, 1099, "INCR", "a") == 2  # the key keeps its expiry time
    assert at(store, 1099, "PTTL", "a") == 1
    with pytest.raises(Over):
        store.read([b"GET", b"a"])  # by the clock of this process, the key expired long ago
    assert store.size == 1
    assert at(store, 1100, "INCR", "a") == 1
    assert at(store, 1099, "GET", "a") == b"1", "what is gone does not come back with a clock that is behind"
    assert at(store, 1100, "TTL", "a") == -1


def test_wrong_clock_of_one_node_does_not_disturb_expiry():
    store = KeyValueStore()
    assert at(store, 500_000, "SET", "lock", "mine", "PX", 1000) == b"OK"
    assert at(store, 495_000, "SET", "other", "x", "PX", 1000) == b"OK"  # by a node that is 5 s behind
    assert at(store, 500_999, "EXISTS", "lock", "other") == 2
    assert at(store, 496_000, "SET", "lock", "yours", "NX") is None
    assert at(store, 501_000, "EXISTS", "lock", "other") == 0
    assert at(store, 9_000_000, "SET", "far", "x", "PX", 1000) == b"OK"  # by a clock that is hours ahead
    assert at(store, 501_001, "SET", "a", "x", "PX", 1000) == b"OK"
    assert at(store, 502_000, "PTTL", "a") == 1
    assert at(store, 502_001, "GET", "a") is None, "time goes on as before"


def test_randomkey_returns_the_same_key_on_each_member():
    store, restored = store_of(), KeyValueStore()
    keys = [key for key in (b"%d" % number for number in range(100_000)) if zlib.crc32(key) % 1024 == 7]
    for key in reversed(keys):
        at(store, 1, "SET", key, "x")
    restored.restore(store.snapshot())
    picked = [at(store, number, "RANDOMKEY") for number in range(50)]
    assert [at(restored, number, "RANDOMKEY") for number in range(50)] == picked
    assert len(set(picked)) > 10


def test_makes_room_is_true_only_for_commands_that_add_no_data():
    makes_room = KeyValueStore().makes_room
    for line in ("DEL a", "flushall", "UNLINK a b", "TOUCH a", "GET a"):
        assert makes_room(encode_command(*line.split()))
    for line in ("SET a 1", "INCR a", "EXEC 0 2 DEL a", "NOPE"):
        assert not makes_room(encode_command(*line.split()))
    assert not any(map(makes_room, (b"", b":", b"1,2,x:DEL", b"1,2", b"1,2,9:", b"\xff" * 100)))


@pytest.mark.medium
def test_expired_keys_are_found_in_parts_and_removed_by_touch():
    store = KeyValueStore()
    for number in range(5000):
        at(store, 1, "SET", number, "x", "PX", 10 if number % 2 else 100)
    found: list[bytes] = []
    while keys := store.over(11, 100):
        assert len(keys) < 200
        found += keys
        assert at(store, 11, "TOUCH", *keys) == 0
    assert len(found) == store.size == 2500


# -- snapshots -----------------------------------------------------------------------------------------------------


def test_snapshot_does_not_contain_changes_made_after_it_began():
    store = store_of(**{f"k{number}": b"v" * 1000 for number in range(1000)})
    before, taken = state_digest(store), store.snapshot()
    pieces = [next(taken)]
    store.apply(1, encode_command("SET", "k999", "new"))
    store.apply(2, encode_command("DEL", "k500"))
    store.apply(3, encode_command("SET", "z", "new"))
    store.apply(4, encode_command("FLUSHALL"))
    pieces += taken
    assert len(pieces) > 2
    assert max(map(len, pieces)) < 300 << 10
    restored = KeyValueStore()
    restored.restore(pieces)
    assert state_digest(restored) == before


def test_overlapping_snapshots_each_keep_their_own_state():
    store = store_of(**{f"k{number}": b"0" for number in range(100)})
    taken = []
    for number in range(3):
        digest, snapshot = state_digest(store), store.snapshot()
        store.apply(1, encode_command("MSET", *(each for key in range(number, 100, 3) for each in (f"k{key}", 7))))
        taken.append((digest, snapshot))
    for digest, snapshot in reversed(taken):
        restored = KeyValueStore()
        restored.restore(snapshot)
        assert state_digest(restored) == digest
    assert len({digest for digest, _ in taken}) == 3


@pytest.mark.parametrize("size", [1, 7, 1000, 1 << 20])
def test_snapshot_is_restored_from_pieces_of_any_size(size):
    store = store_of(a=b"", b=b"x" * 100_000, c=b"1:a1:1\n" * 3, **{f"k{number}": b"v" for number in range(100)})
    data = b"".join(store.snapshot())
    restored = KeyValueStore()
    restored.restore(data[start : start + size] for start in range(0, len(data), size))
    assert state_digest(restored) == state_digest(store)
    assert restored.read([b"GET", b"b"]) == b"x" * 100_000
    check_store(restored)


@pytest.mark.medium
def test_keys_are_stored_in_small_parts():
    """During one such step of the interpreter no other thread runs, so the event loop would stand still."""
    store = store_of(**{f"k{number}": b"v" for number in range(50_000)})
    sizes = [len(part) for part in store._values.all]
    assert sum(sizes) == 50_000
    assert max(sizes) < 150


def test_equal_states_have_equal_snapshots_whatever_their_history():
    first = store_of(a=b"1", b=b"2", c=b"3")
    second = store_of(c=b"0", x=b"9", b=b"2", a=b"1")
    second.apply(1, encode_command("DEL", "x", now=1))
    assert state_digest(first) != state_digest(second)
    second.apply(2, encode_command("SET", "c", "3", now=1))
    assert b"".join(first.snapshot()) == b"".join(second.snapshot())
    assert state_digest(first) == state_digest(second)
    assert re.fullmatch("[0-9a-f]{40}", state_digest(first))


def test_damaged_snapshot_is_refused_and_the_old_state_stays():
    good = b"".join(store_of(a=b"1", b=b"2", now=7).snapshot())
    assert good in (b"kv 2 7 2 0 0\n2:ta1:12:tb1:2", b"kv 2 7 2 0 0\n2:tb1:22:ta1:1")
    rest = good[13:]
    bad = [
        b"kv 1 7 2 0 0\n" + rest, b"kv 2 7 3 0 0\n" + rest, b"kv 2 7 1 0 0\n" + rest, b"kv 2 7 02 0 0\n" + rest,
        b"kv 2 7 2 0 0", b"kv 2 2 0 0\n" + rest, b"kv 2 7 2 1 0\n" + rest,
        good + b"x", good + b"1:c", b"kv 2 7 2 0 0\n2:ta1:12:ta1:2", b"kv 2 7 0 0 0\n2:ta1:1", b"kv 2 7 -1 0 0\n",
        b"kv 2 7 99 0 0\n",
        good + b"x" * 20, b"kv 2 7 1 0 0\n2:ta01:1", b"kv 2 7 1 0 0\n2:ta99:1", b"kv 2 7 1 1 0\n2:ta1:11:b1:9",
        b"kv 2 7 1 0 1\n2:ta1:11:a1:x", b"kv 2 7 1 1 0\n2:ta1:11:a1:x",
        b"kv 2 7 1 2 0\n2:ta1:11:a1:91:a1:9", *(good[:end] for end in range(1, len(good))),
    ]  # fmt: skip
    for data in bad:
        store = store_of(old=b"state")
        with pytest.raises(SnapshotError):
            store.restore([data])
        assert store.read([b"GET", b"old"]) == b"state"
        assert store.size == 1
    store = store_of(old=b"state")
    store.restore([good])
    assert store.size == 2
    store.restore([b"kv 2 7 0 0 0\n"])
    assert store.size == 0
    store.restore([good])
    store.restore([])  # as when a node is reset
    assert store.size == 0


def test_interrupted_restore_keeps_the_old_state():
    def broken():
        yield b"kv 2 7 2 0 0\n2:ta1:1"
        raise OSError("disk")

    store = store_of(old=b"state")
    with pytest.raises(OSError, match="disk"):
        store.restore(broken())
    assert store.read([b"GET", b"old"]) == b"state"


def test_size_of_a_value_is_limited(monkeypatch):
    monkeypatch.setattr("raftfast.valkey.store.strings.MAX_VALUE_BYTES", 5)
    store = store_of(a=b"1234")
    assert decode_result(store.apply(1, encode_command("APPEND", "a", "5"))) == 5
    with pytest.raises(ReplyError, match="exceeds maximum allowed size"):
        decode_result(store.apply(1, encode_command("APPEND", "a", "6")))


@pytest.mark.medium
def test_size_of_the_reply_to_an_entry_is_limited():
    store = store_of(a=b"x" * (1 << 20), end=b"1")
    at(store, 1, "PEXPIREAT", "end", 5)
    with pytest.raises(ReplyError, match="too large"):
        at(
            store, 9, "MGET", *["a"] * 64, "end"
        )  # a read that finds the expired key `end` goes through the log, as here
    replies = at(store, 9, "EXEC", 0, *["2", "GETEX", "a"] * 70, "3", "SET", "b", "2")
    assert isinstance(replies, list)
    assert [type(reply) for reply in replies[:70]] == [bytes] * 63 + [ReplyError] * 7
    assert replies[70] == b"OK"


@pytest.mark.medium
def test_transaction_stops_reading_when_its_reply_is_too_large(monkeypatch):
    """Otherwise a short command could block all members for minutes."""
    store = store_of(a=b"x" * (1 << 20))
    found, find = [], KeyValueStore.find
    monkeypatch.setattr(KeyValueStore, "find", lambda *given: found.append(given) or find(*given))
    replies = at(store, 1, "EXEC", 0, *["2", "GET", "a"] * 1000, "3", "SET", "b", "2")
    assert isinstance(replies, list)
    assert replies[-1] == b"OK"
    assert len(found) == 64


def test_incrbyfloat_never_stores_a_number_that_it_cannot_read():
    store = KeyValueStore()
    total = at(store, 1, "INCRBYFLOAT", "a", "9e999")
    assert at(store, 1, "INCRBYFLOAT", "a", 1) == total
    for amount in ("9e999", "9" * 999 + "e999"):
        with pytest.raises(ReplyError, match="NaN or Infinity"):
            at(store, 1, "INCRBYFLOAT", "a", amount)
    for amount in ("1e1000", "1e4932"):
        with pytest.raises(ReplyError, match="not a valid float"):
            at(store, 1, "INCRBYFLOAT", "a", amount)
    replies = at(store, 1, "EXEC", 0, 3, "SET", "b", "2", 3, "INCRBYFLOAT", "c", "9e999999", 3, "SET", "b", "3")
    assert isinstance(replies, list)
    assert len(replies) == 3


# -- globs and cursors ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        (b"*", [b"", b"a", b"\n"], []),
        (b"", [b""], [b"a"]),
        (b"a?c", [b"abc", b"a\nc", b"a\xffc"], [b"ac", b"abbc"]),
        (b"a*c", [b"ac", b"abbc", b"acc"], [b"acb"]),
        (b"*a*b*", [b"ab", b"xaxbx", b"aab"], [b"ba"]),
        (b"a**b", [b"ab", b"axb"], [b"a"]),
        (b"*ab", [b"ab", b"abab"], [b"aba"]),
        (b"[abc]", [b"a", b"c"], [b"d", b""]),
        (b"[^abc]", [b"d", b"\n"], [b"a", b""]),
        (b"[a-c]x", [b"ax", b"cx"], [b"dx"]),
        (b"[c-a]", [b"b"], [b"d"]),
        (b"[a\\]]", [b"a", b"]"], [b"\\"]),
        (b"[a-]", [b"a", b"]", b"_"], [b"-", b"b"]),
        (b"[a", [b"a"], [b"[a"]),
        (b"[]x", [], [b"x", b"]x", b"]"]),
        (b"\\*", [b"*"], [b"a", b"\\*"]),
        (b"a\\", [b"a\\"], [b"a"]),
        (b"h[.]+(x|y)$", [b"h.+(x|y)$"], [b"hx"]),
        (b"\xff*", [b"\xffa"], [b"a\xff"]),
    ],
)
def test_globs_match_as_in_redis(pattern, yes, no):
    store = KeyValueStore()
    for key in (*yes, *no):
        store.apply(1, encode_command("SET", key, "1"))
    assert sorted(keys_in(store, pattern)) == sorted(yes)


@pytest.mark.medium
@given(st.text("ab*?", max_size=8), st.lists(st.text("ab", max_size=6), max_size=5))
def test_globs_without_brackets_match_as_in_fnmatch(pattern, keys):
    store = KeyValueStore()
    for key in keys:
        store.apply(1, encode_command("SET", key, "1"))
    expected = sorted(key.encode() for key in set(keys) if fnmatch.fnmatchcase(key, pattern))
    assert sorted(keys_in(store, pattern.encode())) == expected


def test_glob_with_many_stars_does_not_try_all_combinations():
    store = store_of(**{"a" * 5000: b"1"})
    assert keys_in(store, b"*a" * 30 + b"b") == []  # would not end if each star tried each position


def scan_all(store: KeyValueStore, count: int, between=lambda: None) -> list[bytes]:
    cursor, found = 0, []
    while True:
        cursor, keys = store.scan(cursor, b"*", count)
        found += keys
        between()
        if cursor == 0:
            return found


@pytest.mark.parametrize("count", [1, 7, 100, 10_000])
def test_scan_returns_each_key_once(count):
    store = store_of(**{f"k{number}": b"" for number in range(500)})
    for number in range(100):
        store.apply(1, encode_command("SET", f"{{tag}}{number}", ""))
    assert sorted(scan_all(store, count)) == sorted(keys_in(store))
    restored = KeyValueStore()
    restored.restore(store.snapshot())
    cursor, first = store.scan(0, b"*", 250)
    rest = []
    while cursor:
        cursor, keys = restored.scan(cursor, b"*", 250)  # a cursor is also valid on another member
        rest += keys
    assert sorted(first + rest) == sorted(keys_in(store))


def test_scan_returns_all_keys_that_stay():
    store = store_of(**{f"stays{number}": b"" for number in range(200)})
    for number in range(200):
        store.apply(1, encode_command("SET", f"goes{number}", ""))
    turn = iter(range(1000))

    def change() -> None:
        number = next(turn)
        store.apply(1, encode_command("DEL", f"goes{number}"))
        store.apply(1, encode_command("SET", f"comes{number}", ""))

    found = scan_all(store, 10, change)
    stayed = [key for key in found if key.startswith(b"stays")]
    assert sorted(stayed) == sorted(f"stays{number}".encode() for number in range(200))
    assert len(set(found)) == len(found)
    check_store(store)


def test_scan_returns_keys_with_one_hash_tag_in_parts():
    store = store_of(**{f"{{t}}{number}": b"" for number in range(1000)})
    assert len(store.scan(0, b"*", 10)[1]) < 20
    assert len(store.keys_in_slot(key_slot(b"t"))) == 1000


def test_slot_of_a_key_depends_on_its_hash_tag():
    assert key_slot(b"123456789") == 0x31C3
    assert key_slot(b"foo{bar}") == key_slot(b"bar") == 5061
    assert key_slot(b"foo{}{bar}") == 8363
    assert key_slot(b"foo{{bar}}zap") == key_slot(b"{bar")
    assert key_slot(b"") == 0


def test_flushall_works_if_no_thread_can_be_started(monkeypatch):
    def start(thread) -> None:
        raise RuntimeError("can't start new thread")

    store = KeyValueStore()
    for number in range(10_001):
        store.put(b"%d" % number, b"")
    monkeypatch.setattr(threading.Thread, "start", start)
    assert decode_result(store.apply(1, encode_command("FLUSHALL"))) == b"OK"
    assert store.size == 0


# -- what holds from level 2 on ------------------------------------------------------------------------------------


def test_an_expiry_time_below_the_range_is_refused_from_level_2_on():
    for level, left in ((1, 0), (2, 1)):
        store = store_of(foo=b"bar")
        store.cluster_level = lambda level=level: level
        reply = store.apply(5, encode_command("EXPIRE", "foo", "-9223372036854776"))
        assert reply == (b":1\r\n" if level == 1 else b"-ERR invalid expire time in 'expire' command\r\n")
        assert store.size == left


def test_loaded_scripts_are_part_of_the_state_from_level_2_on():
    store = store_of(a=b"1")
    assert b"unknown command" in store.apply(5, encode_command("SCRIPTLOAD", "return 1"))
    assert not store.scripts
    store.cluster_level = lambda: 2
    assert decode_result(store.apply(6, encode_command("SCRIPTLOAD", "return 1"))) in store.scripts
    store.apply(7, encode_command("FLUSHALL"))
    other = KeyValueStore()
    other.restore(store.snapshot())
    assert other.scripts == store.scripts
    assert list(other.scripts.values()) == [b"return 1"]
    assert state_digest(other) == state_digest(store)
    store.apply(8, encode_command("SCRIPTFLUSH"))
    assert b"".join(store.snapshot())[:5] == b"kv 2 "
