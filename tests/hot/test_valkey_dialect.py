"""The frames and files of real Valkey servers, and the translator (PROTOCOL 19)."""

import json
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from raftfast import messages as m
from raftfast import valkey_dialect
from raftfast.core.origin import Origin
from raftfast.errors import ProtocolError
from raftfast.hot import nodesconf, nodesconf_py, wire
from raftfast.records import Address
from raftfast.valkey_dialect import Translator, begins_as_server, long_id

VECTORS = Path(__file__).parents[1] / "vectors" / "valkey"
FRAMES = json.loads((VECTORS / "frames.json").read_text())["frames"]
FILES = json.loads((VECTORS / "nodes_conf.json").read_text())["files"]
ID = "a" * 40


def frame(payload: str) -> bytes:
    return b"RAFT" + (8 + len(payload)).to_bytes(4) + payload.encode()


def message_of(reading: dict[str, Any]) -> m.Message:
    """Returns the message that a recorded frame stands for."""
    verb, *values = reading.values()
    match verb:
        case "AE":
            *head, round_, _, entries = values
            lines = tuple(" ".join(map(str, entry.values())).rstrip().encode() for entry in entries)
            return m.AppendEntries(*head, tuple(entry["term"] for entry in entries), lines, round_)
        case "AE_ACK":
            term, success, index, round_, offset = values
            return m.AppendEntriesAck(term, bool(success), index, offset, round_)
        case "HELLO" | "HI":
            return (m.Hi if verb == "HI" else m.Hello)(*values[:2], long_id(values[2]))
        case "JOINED":
            return valkey_dialect.joined(values[0])
        case "MEET":
            return m.Meet({"fresh": "singleton", "cluster": "cluster"}[values[0]])
        case "INSTALL_SNAPSHOT":
            return m.InstallSnapshot(*values[:4], "".join(f"{line}\n" for line in values[4]).encode())
        case "PROPOSE":
            return m.Propose(values[0].encode())
        case "REJECT":
            return m.Reject(values[0], values[2].encode())
        case "UNCHANGED":
            return m.Unchanged(values[0], values[1].encode())
        case "PUBLISH":
            return m.Publish(bool(values[0]), values[3].encode(), values[4].encode())
        case "REPL_OFFSETS":
            words = values[0].split()
            return m.ReplOffsets(tuple(zip(words[::2], map(int, words[1::2]), strict=True)))
    return getattr(m, verb.title().replace("_", "").replace("Req", "Request"))(*values)


@pytest.mark.parametrize("vector", FRAMES, ids=lambda vector: vector["name"])
def test_frame_of_a_server_is_read_and_written_back(vector: dict[str, Any]) -> None:
    data = bytes.fromhex(vector["frame_hex"])
    translator = Translator()
    read = b"".join(translator.read(data[at : at + 1]) for at in range(len(data)))
    (message,) = wire.FrameDecoder().feed(read)
    assert message == message_of(vector["reading"])
    assert begins_as_server(data) is isinstance(message, (m.Hello, m.Hi))
    if isinstance(message, m.Reject):
        message = valkey_dialect.reject(message.reason, vector["reading"]["index"], message.entry)
    assert translator.write(wire.encode(message)) == data


@pytest.mark.parametrize(
    ("message", "payload"),
    [
        (m.AppendEntriesAck(3, False, 0, 17), "AE_ACK 3 0 0 0 17"),
        (m.VoteRequest(ID, 3, 2, 1, transfer=True), f"VOTE_REQ {ID} 3 2 1"),
        (m.Hi(ID, ":1@2", valkey_dialect.id_for_server("12" * 20), 7), f"HI {ID} :1@2 {'12' * 8}"),
        (m.Removed(3, 1), ""),
        (m.ReadIndex(1), ""),
    ],
)
def test_server_gets_only_what_it_knows(message: m.Message, payload: str) -> None:
    assert Translator().write(wire.encode(message)) == (frame(payload) if payload else b"")


def test_entry_that_must_wait_for_another_voter_change_is_a_conflict() -> None:
    read = Translator().read(frame(f"REJECT retry-after 9 DEL_VOTER {ID}"))
    assert wire.decode(read[8:]) == m.Reject("conflict", f"DEL_VOTER {ID}".encode())


@pytest.mark.parametrize("payload", [f"AE {ID} 1 0 0 0 0", "AE_ACK 1 1 1 1 1 1", f"FORGET_VOTER {ID} 0", ""])
def test_frame_of_another_version_is_refused_in_words(payload: str) -> None:
    with pytest.raises(ProtocolError, match=f"use commit {valkey_dialect.COMMIT}"):
        Translator().read(frame(payload))


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1", b"RAFT\0\0\0\7", b"RAFT\0\0\0\x65"])
def test_wrong_header_is_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError, match="at most 100 bytes"):
        Translator(100).read(data)


def test_only_a_whole_greeting_shows_a_server() -> None:
    greeting = frame(f"HELLO {ID} :1@2 {'0f' * 8}")
    assert {begins_as_server(greeting[:end]) for end in range(len(greeting))} == {None}
    ours = m.Hello(ID, ":1@2", valkey_dialect.id_for_server(ID), 1)
    for other in (ours, replace(ours, cluster="-"), m.Hello(ID, ":1@2"), m.Module(1, 0, b"")):
        assert begins_as_server(wire.encode(other)) is False


@pytest.mark.parametrize("parser", [nodesconf, nodesconf_py], ids=["in use", "pure"])
def test_files_of_a_server_are_read(parser: ModuleType) -> None:
    for vector in FILES:
        conf = parser.parse(vector["text"].encode())
        reading = vector["reading"]
        assert {name: str(value) for name, value in conf.vars.items()} == {
            name: str(value) for name, value in reading["vars"].items()
        }
        assert [(node.id, list(node.flags), node.primary_id) for node in conf.nodes] == [
            (node["id"], node["flags"], node["primary"]) for node in reading["nodes"]
        ]
        assert [entry[:2] for entry in conf.entries] == [(entry["index"], entry["term"]) for entry in reading["log"]]
        origin = Origin.of_file(conf, Address("127.0.0.1", 1, 2))
        assert origin.is_fresh is ("freshCluster" in conf.vars)
        assert origin.is_fresh or (origin.has_servers and origin.cluster_id == long_id(conf.vars["clusterId"]))


@pytest.mark.parametrize("vector", FILES, ids=lambda vector: vector["name"])
def test_inspect_shows_the_file_of_a_server(vector: dict[str, Any], tmp_path: Path, capsys: Any) -> None:
    (tmp_path / "nodes.conf").write_text(vector["text"])
    cli = pytest.importorskip("raftfast.cli", reason="click comes with the extra `test`")
    assert cli.run(["inspect", str(tmp_path / "nodes.conf")]) == 0
    assert vector["reading"]["nodes"][0]["id"][:8] in capsys.readouterr().out
