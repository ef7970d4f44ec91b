"""Cluster entries as bytes: how they are parsed and encoded, and which are refused (PROTOCOL 2)."""

from __future__ import annotations

import pytest
from cluster_cases import SA, SB, A, B
from hypothesis import given
from hypothesis import strategies as st

from raftfast.core.metadata.entries import (
    MAX_TERMLESS_BYTES,
    AddVoter,
    DelVoter,
    Entry,
    Failover,
    Level,
    NodeFail,
    NodeForget,
    NodeInfo,
    NodeJoin,
    NodeRecover,
    Noop,
    SetReplicaOf,
    SlotChange,
    carries_commands,
    opens_client,
    parse_entry,
)
from raftfast.errors import EntryError
from raftfast.messages import ENTRY_TYPES, MAX_ENTRY_BYTES

a, b, sa, sb = (name.encode() for name in (A, B, SA, SB))
ADDRESS = b"127.0.0.1:7001@17001,,tls-port=0,shard-id=" + sa

FORMS: list[tuple[bytes, Entry]] = [
    (b"NOOP", Noop()),
    (b"NODE_JOIN %s %s learner" % (a, ADDRESS), NodeJoin(A, ADDRESS.decode(), False)),
    (b"NODE_JOIN %s %s voter" % (a, ADDRESS), NodeJoin(A, ADDRESS.decode(), True)),
    (b"NODE_FORGET %s 18446744073709551615" % a, NodeForget(A, (1 << 64) - 1)),
    (b"ADD_VOTER " + a, AddVoter(A)),
    (b"DEL_VOTER " + a, DelVoter(A)),
    (b"SLOT_CHANGE - 0 %s 4 0-5460 5462" % a, SlotChange(None, 0, A, 4, ((0, 5460), (5462, 5462)))),
    (b"SLOT_CHANGE %s 3 - 0 16383 5" % a, SlotChange(A, 3, None, 0, ((16383, 16383), (5, 5)))),
    (b"SET_REPLICA_OF %s %s 0 %s %s 1" % (a, sa, b, sb), SetReplicaOf(A, SA, 0, B, SB, 1)),
    (b"SET_REPLICA_OF %s %s 7 - %s 0" % (a, sa, sb), SetReplicaOf(A, SA, 7, None, SB, 0)),
    (b"FAILOVER %s %s %s 2" % (a, b, sb), Failover(A, B, SB, 2)),
    (b"NODE_INFO %s 10.0.0.1:7000@17000, noflags" % a, NodeInfo(A, "10.0.0.1:7000@17000,", False)),
    (b"NODE_INFO %s h:1@2,h.example,x=\xff nofailover" % a, NodeInfo(A, "h:1@2,h.example,x=\udcff", True)),
    (b"NODE_FAIL " + a, NodeFail(A)),
    (b"NODE_RECOVER " + a, NodeRecover(A)),
    (b"LEVEL 2", Level(2)),
]


def test_examples_cover_each_entry_type() -> None:
    assert {entry.TYPE for _, entry in FORMS} == ENTRY_TYPES - {b"APP", b"BATCH"}


@pytest.mark.parametrize(("text", "entry"), FORMS, ids=[text[:24].decode("latin-1") for text, _ in FORMS])
def test_entry_is_parsed_and_encoded(text: bytes, entry: Entry) -> None:
    assert parse_entry(text) == entry
    assert entry.encode() == text
    kind, blank, data = text.partition(b" ")
    assert parse_entry(kind.lower() + blank + data) == entry


@pytest.mark.parametrize(
    ("text", "entry"),
    [
        (b"NOOP ", Noop()),
        (b"SLOT_CHANGE - 0 %s 0 5-5" % a, SlotChange(None, 0, A, 0, ((5, 5),))),
    ],
)
def test_alternative_form_is_parsed_but_never_written(text: bytes, entry: Entry) -> None:
    assert parse_entry(text) == entry
    assert entry.encode() != text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"", "unknown entry type"),
        (b" NOOP", "unknown entry type"),
        (b"FOO bar", "unknown entry type 'FOO'"),
        (b"NOOP x", "1 fields, not 0"),
        (b"NOOP  ", "fields"),
        (b"ADD_VOTER", "0 fields, not 1"),
        (b"ADD_VOTER %s " % a, "2 fields"),
        (b"ADD_VOTER  " + a, "2 fields"),
        (b"ADD_VOTER " + a[1:], "not 40 characters"),
        (b"ADD_VOTER " + a + b"a", "not 40 characters"),
        (b"ADD_VOTER " + a[1:] + b"A", "not 40 characters"),
        (b"ADD_VOTER " + a[1:] + b"\n", "not 40 characters"),
        (b"ADD_VOTER " + b"\xb2" * 40, "not 40 characters"),
        (b"NODE_FORGET %s +1" % a, "not a number"),
        (b"NODE_FORGET %s 1_0" % a, "not a number"),
        (b"NODE_FORGET %s 01" % a, "not a number"),
        (b"NODE_FORGET %s -1" % a, "not a number"),
        (b"NODE_FORGET %s \xc2\xb2" % a, "not a number"),
        (b"NODE_FORGET %s 18446744073709551616" % a, "not a number"),
        (b"NODE_FORGET %s %s" % (a, b"9" * 5000), "not a number"),
        (b"NODE_JOIN %s %s" % (a, ADDRESS), "2 fields"),
        (b"NODE_JOIN %s %s Voter" % (a, ADDRESS), "neither voter nor learner"),
        (b"NODE_JOIN %s %s learner x" % (a, ADDRESS), "4 fields"),
        (b"NODE_JOIN %s 1.2.3.4:7000@17000, learner" % a, "lacks its shard-id"),
        (b"NODE_JOIN %s 1.2.3.4:7000@17000,,shard-id=abc learner" % a, "shard-id"),
        (b"NODE_JOIN %s h\tx:1@2,,shard-id=%s learner" % (a, sa), "address"),
        (b"NODE_JOIN %s h:1@2,n\x00,shard-id=%s learner" % (a, sa), "address"),
        (b"NODE_JOIN %s h:1@2,'n,shard-id=%s learner" % (a, sa), "address"),
        (b'NODE_JOIN %s h:1@2,"n,shard-id=%s learner' % (a, sa), "address"),
        (b"NODE_JOIN %s h:1@2,n\x0bm,shard-id=%s learner" % (a, sa), "address"),
        (b"NODE_JOIN %s h:1@2,%s,shard-id=%s learner" % (a, b"n" * (1 << 16), sa), "longer than 65536"),
        (b"NODE_JOIN %s %s:1@2,,shard-id=%s learner" % (a, b"i" * 46, sa), "address"),
        (b"NODE_JOIN %s h:65536@2,,shard-id=%s learner" % (a, sa), "address"),
        (b"NODE_JOIN %s  learner" % a, "address"),
        (b"NODE_INFO %s %s noflags" % (a, ADDRESS), "must not name a shard-id"),
        (b"NODE_INFO %s" % a, "1 fields, not 2 or more"),
        (b"SLOT_CHANGE - 0 %s 0" % a, "4 fields, not 5 or more"),
        (b"SLOT_CHANGE - 0 %s 0 16384" % a, "within 0 to 16383"),
        (b"SLOT_CHANGE - 0 %s 0 5-4" % a, "ascending"),
        (b"SLOT_CHANGE - 0 %s 0 0-16384" % a, "within 0 to 16383"),
        (b"SLOT_CHANGE - 0 %s 0 007" % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 1-2-3" % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 -5" % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 5-" % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 1 " % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 4294967297" % a, "not a slot range"),
        (b"SLOT_CHANGE - 0 %s 0 5-9 0-5" % a, "slot 5 is named twice"),
        (b"SLOT_CHANGE -- 0 %s 0 5" % a, "source id"),
        (b"SET_REPLICA_OF %s %s 0 - - 0" % (a, sa), "target shard"),
        (b"FAILOVER %s - %s 0" % (a, sa), "primary id"),
    ],
)
def test_a_malformed_entry_is_refused(text: bytes, reason: str) -> None:
    with pytest.raises(EntryError, match=reason):
        parse_entry(text)


@pytest.mark.medium
def test_length_limit_of_an_entry_leaves_room_for_any_term() -> None:
    head = b"SLOT_CHANGE - 0 %s 0 5" % a
    longest = head + b" " * (MAX_TERMLESS_BYTES - len(head))
    assert len(b"%d " % ((1 << 64) - 1) + longest) == MAX_ENTRY_BYTES
    with pytest.raises(EntryError, match="not a slot range"):
        parse_entry(longest)
    with pytest.raises(EntryError, match="longer"):
        parse_entry(longest + b" ")


def test_entry_with_commands_is_not_a_cluster_entry() -> None:
    """`hot/batch` reads such entries, and the state never gets one."""
    opening, one, many = b"APP %s:0" % a, b"APP %s:10 x" % a, b"BATCH %s:10 1,1 xy" % a
    for entry in (opening, one, many, b"APP - x"):
        assert carries_commands(entry)
        with pytest.raises(EntryError, match="unknown entry type"):
            parse_entry(entry)
    assert [opens_client(entry) for entry in (opening, one, b"APP %s:10" % a, b"APP %s1:0" % a, many)] == [
        *(True, False, False, False, False),
    ]
    assert not any(carries_commands(text) or opens_client(text) for text, _ in FORMS)


@pytest.mark.parametrize(
    "entry",
    [
        AddVoter("short"),
        AddVoter(A + " " + B),
        NodeForget(A, -1),
        NodeForget(A, True),
        NodeForget(A, 1 << 64),
        NodeJoin(A, "h:1@2,"),
        NodeInfo(A, "h:1@2, x"),
        SlotChange(None, 0, A, 0, ()),
        SlotChange(None, 0, A, 0, ((5, 4),)),
        SlotChange(None, 0, A, 0, ((0, 5), (5, 6))),
        SlotChange("", 0, A, 0, ((0, 5),)),
        SetReplicaOf(A, SA, 0, None, "", 0),
    ],
    ids=repr,
)
def test_invalid_entry_cannot_be_encoded(entry: Entry) -> None:
    with pytest.raises(EntryError):
        entry.encode()


@pytest.mark.medium
@given(st.binary(max_size=80) | st.sampled_from([text for text, _ in FORMS]).flatmap(lambda text: _mutated(text)))
def test_random_bytes_give_an_entry_or_entry_error(text: bytes) -> None:
    try:
        entry = parse_entry(text)
    except EntryError:
        return
    assert parse_entry(entry.encode()) == entry


def _mutated(text: bytes) -> st.SearchStrategy[bytes]:
    at = st.integers(0, len(text))
    return st.tuples(at, at, st.binary(max_size=3)).map(lambda cut: text[: cut[0]] + cut[2] + text[cut[1] :])


@pytest.mark.parametrize(
    ("flags", "nofailover"),
    [(b"", False), (b" newflag", False), (b" newflag,nofailover", True), (b" nofailover newfield", True)],
)
def test_node_info_may_have_flags_and_fields_of_a_newer_valkey(flags: bytes, nofailover: bool) -> None:
    assert parse_entry(b"NODE_INFO %s h:1@2,%s" % (a, flags)) == NodeInfo(a.decode(), "h:1@2,", nofailover)


@pytest.mark.parametrize("text", ["\ud800", "a\udfff\ud800"])
def test_entry_with_text_that_is_not_utf_8_is_refused(text: str) -> None:
    for entry in (NodeJoin(A, f"{text}:1@2,,shard-id={SB}"), AddVoter(text)):
        with pytest.raises(EntryError):
            entry.encode()
