"""What the commands and the logs say if two clusters share one list of `peers`, and neither stops."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftfast import blocking
from raftfast.cli import bus, run
from raftfast.cli.node_process import HOST, unused_ports
from raftfast.core.member import FeedClient
from raftfast.core.membership import rivals
from raftfast.node.settings.access import Access


@pytest.mark.slow
def test_member_of_a_second_cluster_is_named_everywhere(tmp_path, monkeypatch, capsys, caplog):
    monkeypatch.chdir(tmp_path)
    peers = sorted(f"{HOST}:{port}" for port in unused_ports(3))
    odd, healthy, _ = peers

    def errors() -> list[str]:
        return [each.getMessage() for each in caplog.records if each.levelno == logging.ERROR]

    def start(folder: str, peer: str) -> blocking.Node:
        return stack.enter_context(blocking.Node(folder, peers=peers, listen=peer, mode="auto"))

    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        first, second, _ = pool.map(start, "abc", peers)
        second.save_backup("night")
        first.close()
        second.dict("d", int).set("today", 1)
        assert run(["restore", "night", "--dir", "restored"]) == 0
        assert "one lost member needs no backup" in capsys.readouterr().out
        monkeypatch.setattr(rivals, "_SPLIT_SECONDS", 5.0)
        monkeypatch.setattr(rivals.Rivals, "_must_yield", lambda *_: False)
        with monkeypatch.context() as patch:  # a worker that has loaded the others' state first refuses the folder
            patch.setattr(FeedClient, "_install_if_due", lambda _: None)
            restored = start("restored", odd)
        deadline = time.monotonic() + 60
        while len(errors()) < 2 and time.monotonic() < deadline:
            time.sleep(0.05)
        assert len(errors()) >= 2
        assert all(
            "with an empty data directory" in text and odd not in text.partition(" than ")[2] for text in errors()
        )
        assert restored.ready

        monkeypatch.setenv("RAFTFAST_PEERS", ",".join(peers))
        for address in ([], [healthy], [odd]):
            assert run(["status", *address]) == 1
            text = capsys.readouterr().out
            assert "TWO CLUSTERS" in text
            assert text.startswith(odd) == (address == [odd])
        assert run(["status", "--json"]) == 1
        row, other, _ = json.loads(capsys.readouterr().out)["members"]
        assert (row["role"], row["ready"], row["behind"]) == ("voter", False, None)
        assert row["error"] == "answers as another cluster"
        assert row.keys() == other.keys()
        for words in ("backup --out next", "dump", "get d today", "set d k 1", "transfer", "agree", "jobs retry q all"):
            assert run(words.split()) == 1
            assert "leads to 2 clusters" in capsys.readouterr().err
        assert run(["get", healthy, "d", "today"]) == 0

        monkeypatch.delenv("RAFTFAST_PEERS")
        monkeypatch.setenv("RAFTFAST_DIR", "restored")
        assert run(["dump"]) == 0
        assert "belongs to another cluster than" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("answers", "chosen", "warns"),
    [
        ("aAA", 1, False),
        ("-AA", 1, False),
        ("?AA", 1, False),
        ("AAB", 0, True),
        ("bA-", 1, True),
        ("BAA", None, False),
        ("Baa", None, False),
        ("AB-", None, False),
        ("BZZ", None, False),
    ],
)
def test_choice_among_the_peers(answers, chosen, warns, monkeypatch, capsys):
    """A letter is a peer's cluster, and a capital is ready. `-` has no cluster, `Z` answers late, and `?` never."""
    peers = [f"{HOST}:{port}" for port in (1, 2, 3)]

    async def ask(self, address, question):
        answer = answers[peers.index(address)]
        await asyncio.sleep({"?": 3600, "Z": 2 * bus._MINORITY_SECONDS}.get(answer, 0))
        return {
            "cluster": None if answer == "-" else answer.lower(),
            "ready": answer.isupper(),
            "foreign_peers": [],
            "members": [],
        }

    monkeypatch.setattr(bus.Bus, "ask", ask)
    monkeypatch.setenv("RAFTFAST_PEERS", ",".join(peers))
    with bus.open_bus(Access(None, None, (None, None, None), False)) as opened:
        if chosen is None:
            with pytest.raises(bus.Unanswered, match="give HOST:PORT"):
                opened.choose(None)
        else:
            assert opened.choose(None) == peers[chosen]
    assert ("2 clusters" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("ready", "known", "foreign", "count"), [(0, 2, [], 1), (1, 2, [], 2), (0, 1, [], 2), (0, 2, ["other"], 2)]
)
def test_peer_that_hangs_does_not_hold_up_a_command(ready, known, foreign, count, monkeypatch):
    """The second peer is not even asked if the first one has it as a member, and has met no other cluster."""
    peers = [f"{HOST}:{port}" for port in (1, 2)]
    members = [{"name": name} for name in peers[:known]]
    asked = []

    async def ask(self, address, question):
        asked.append(address)
        if address != peers[ready]:
            await asyncio.sleep(30)
            pytest.fail("the command has waited")
        return {"cluster": "a", "ready": True, "foreign_peers": foreign, "members": members}

    monkeypatch.setattr(bus.Bus, "ask", ask)
    monkeypatch.setattr(bus, "_MINORITY_SECONDS", 0.01)
    monkeypatch.setattr(bus, "_STATUS_SECONDS", 60 if ready else 0.01)
    monkeypatch.setenv("RAFTFAST_PEERS", ",".join(peers))
    with bus.open_bus(Access(None, None, (None, None, None), False)) as opened:
        assert opened.choose(None) == peers[ready]
    assert asked == peers[:count]
