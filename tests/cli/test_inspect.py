"""`raftfast inspect`: what it prints about a sound file, and the one line for a damaged one."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from raftfast.cli import run
from raftfast.hot import nodesconf
from raftfast.runtime.storage.folder import Folder

VECTORS = Path(__file__).resolve().parents[1] / "vectors" / "nodesconf"
SOUND = VECTORS / "05_raft_full.conf"


def with_app_state(folder: Path, content: bytes, *, length: int | None = None, crc: int | None = None) -> Path:
    """Writes a sound `nodes.conf` that names a state file, with the given or the correct length and checksum."""
    folder.joinpath("app-42-00112233445566ff").write_bytes(content)
    conf = nodesconf.parse(SOUND.read_bytes())
    conf.vars["appSnapshot"] = "app-42-00112233445566ff"
    conf.vars["appLength"] = len(content) if length is None else length
    conf.vars["appCrc"] = f"{nodesconf.crc64(content) if crc is None else crc:016x}"
    file = folder / "nodes.conf"
    file.write_bytes(nodesconf.dump(conf))
    return file


def test_inspect_describes_a_sound_file_and_does_not_change_it(capsys):
    before = SOUND.read_bytes()
    assert run(["inspect", str(SOUND)]) == 0
    out, err = capsys.readouterr()
    lines = out.splitlines()
    assert lines[0] == f"{SOUND}: sound"
    assert "  term       8, voted for 4cc1c9658582fb0144e990f7127b79ebdfb2cbe7" in lines
    assert "  state      at index 42, term 6" in lines
    assert any(line.startswith("  log        43 to 53, terms 7 to 8: ADD_VOTER 1, ") for line in lines)
    assert "  nodes      5, 4 of them voters; 16384 of 16384 slots assigned" in lines
    assert "  torn tail  none" in lines
    assert sum(" epoch " in line for line in lines) == 5
    assert err == ""
    assert SOUND.read_bytes() == before


def test_inspect_says_that_the_members_are_those_of_the_stored_state(capsys):
    assert run(["inspect", str(SOUND)]) == 0
    assert "those of the stored state; the log may change them" in capsys.readouterr().out


def test_half_written_last_line_is_shown_but_is_no_damage(capsys):
    assert run(["inspect", str(VECTORS / "06_raft_torn_last_line.conf")]) == 0
    out = capsys.readouterr().out
    assert "  torn tail  133 bytes, dropped" in out.splitlines()
    assert "43 to 46" in out


def test_json_output_has_all_fields(capsys):
    assert run(["inspect", "--json", str(SOUND)]) == 0
    told = json.loads(capsys.readouterr().out)
    assert told["sound"] is True
    assert told["bytes"] == SOUND.stat().st_size
    assert told["vars"]["lastApplied"] == 42
    assert told["slots_assigned"] == 16384
    assert told["log"] | {"types": None} == {
        "entries": 11,
        "first_index": 43,
        "last_index": 53,
        "first_term": 7,
        "last_term": 8,
        "bytes": told["log"]["bytes"],
        "types": None,
    }
    assert sum(told["log"]["types"].values()) == 11
    assert [node["flags"] for node in told["nodes"]][1] == ["myself", "master"]
    assert told["torn_tail"] == ""


def test_inspect_counts_the_typed_commands_in_the_log(tmp_path: Path, capsys):
    """A command may be deleted from the program once no log has it."""
    conf = nodesconf.parse(SOUND.read_bytes())
    key = b"%s:1" % (b"a" * 40)
    sell, store = b"state sell [1]", b'tables write ["a",{},{},0.0]'
    entries = (
        (54, 8, b"8 APP %s %s" % (key, sell)),
        (55, 8, b"8 BATCH %s %d,%d %s%s" % (key, len(sell), len(store), sell, store)),
    )
    file = tmp_path / "nodes.conf"
    file.write_bytes(nodesconf.dump(replace(conf, entries=conf.entries + entries)))
    assert run(["inspect", str(file)]) == 0
    assert "  commands   sell 2" in capsys.readouterr().out.splitlines()
    assert run(["inspect", "--json", str(file)]) == 0
    assert json.loads(capsys.readouterr().out)["state_commands"] == {"sell": 2}


@pytest.mark.parametrize("path", sorted(VECTORS.glob("*.conf")), ids=lambda path: path.stem)
def test_inspect_agrees_with_the_parser_about_every_vector(path, capsys):
    """If the parser refuses a file, `inspect` prints one line with the parser's line number and reason."""
    try:
        nodesconf.parse(path.read_bytes())
        fault = None
    except nodesconf.ParseError as error:
        fault = error
    code = run(["inspect", str(path)])
    out, err = capsys.readouterr()
    if fault is None:
        assert (code, err) == (0, "")
        assert out.startswith(f"{path}: sound\n")
    else:
        assert (code, out) == (1, "")
        assert err.startswith(f"{path}: {fault}")
        assert err.count("\n") == 1


def test_damage_is_reported_with_its_line_number_also_as_json(capsys):
    path = VECTORS / "x12_raft_snapshot_crc_mismatch.conf"
    assert run(["inspect", "--json", str(path)]) == 1
    out, err = capsys.readouterr()
    assert err.startswith(f"{path}: line 7: ")
    assert err.count("\n") == 1
    told = json.loads(out)
    assert (told["sound"], told["line"]) == (False, 7)


def test_state_file_with_the_named_length_and_checksum_is_sound(tmp_path, capsys):
    assert run(["inspect", str(with_app_state(tmp_path, b"state" * 1000))]) == 0
    assert "  app state  app-42-00112233445566ff, 5000 bytes, checksum correct" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"length": 4}, "has 5 bytes, nodes.conf says 4"),
        ({"crc": 0}, "nodes.conf says 0000000000000000"),
        ({"crc": 1}, "nodes.conf says 0000000000000001"),
    ],
)
def test_state_file_with_another_length_or_checksum_is_damage(tmp_path, capsys, wrong, reason):
    file = with_app_state(tmp_path, b"state", **wrong)
    assert run(["inspect", str(file)]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith(f"{tmp_path}/app-42-00112233445566ff: ")
    assert f"{reason}; if you can't bring the file back" in err


def test_missing_state_file_is_damage(tmp_path, capsys):
    file = with_app_state(tmp_path, b"state")
    tmp_path.joinpath("app-42-00112233445566ff").unlink()
    assert run(["inspect", "--json", str(file)]) == 1
    out, err = capsys.readouterr()
    assert err.startswith(f"{tmp_path}/app-42-00112233445566ff: ")
    assert "No such file or directory; if you can't bring the file back" in err
    assert json.loads(out)["sound"] is False


def test_missing_file_gives_a_one_line_error(tmp_path, capsys):
    for path, told in ((tmp_path / "none", tmp_path / "none"), (tmp_path, tmp_path / "nodes.conf")):
        assert run(["inspect", str(path)]) == 1
        assert capsys.readouterr() == ("", f"{told}: No such file or directory\n")


def test_inspect_of_a_folder_lists_stray_files_copies_and_the_lock(tmp_path, capsys):
    with_app_state(tmp_path, b"state")
    tmp_path.joinpath("raftfast.lock").write_text("4711\n")
    tmp_path.joinpath("app-41-ffffffffffffffff").write_bytes(b"")
    tmp_path.joinpath("nodes.conf.copy-1").write_bytes(b"")
    assert run(["inspect", str(tmp_path)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == f"{tmp_path}/nodes.conf: sound"
    assert lines[-3:] == [
        "  temporary  app-41-ffffffffffffffff: for a backup, transfer or compaction; the node removes it",
        "  copy       nodes.conf.copy-1: kept by a repair or a recovery",
        "  lock       last taken by process 4711",
    ]


def damaged_tail(folder: Path) -> Path:
    data = bytearray(SOUND.read_bytes())
    data[-3] ^= 1
    file = folder / "nodes.conf"
    file.write_bytes(data)
    return file


def test_repair_tail_drops_a_damaged_last_line_and_keeps_a_copy(tmp_path, capsys):
    file = damaged_tail(tmp_path)
    before = file.read_bytes()
    assert run(["inspect", str(file)]) == 1
    assert "CRC mismatch" in capsys.readouterr().err
    assert file.read_bytes() == before
    assert run(["inspect", "--repair-tail", str(tmp_path)]) == 0
    out = capsys.readouterr().out
    assert "CRC mismatch" in out
    (copy,) = tmp_path.glob("nodes.conf.copy-*")
    assert str(copy) in out
    assert copy.read_bytes() == before
    assert before.startswith(file.read_bytes())
    assert [len(nodesconf.parse(each).entries) for each in (SOUND.read_bytes(), file.read_bytes())] == [11, 10]
    assert run(["inspect", "--repair-tail", str(file)]) == 0
    assert "no damaged line, nothing to repair" in capsys.readouterr().out
    assert run(["inspect", "--repair-tail", "--json", str(file)]) == 0
    out, err = capsys.readouterr()
    assert json.loads(out)["sound"]
    assert "no damaged line, nothing to repair" in err
    assert len(list(tmp_path.glob("nodes.conf.copy-*"))) == 1


def test_repair_tail_refuses_damage_in_earlier_lines_and_in_votes(tmp_path, capsys):
    sound = SOUND.read_bytes()
    file = tmp_path / "nodes.conf"
    lines = sound.splitlines(keepends=True)
    for number in range(len(lines) - 1):
        start = sum(map(len, lines[:number]))
        data = bytearray(sound)
        data[start + len(lines[number]) // 2] ^= 1
        file.write_bytes(data)
        assert run(["inspect", "--repair-tail", str(tmp_path)]) == 1
        out, err = capsys.readouterr()
        assert out == ""
        assert "can't be repaired safely" in err
        assert file.read_bytes() == bytes(data)
    assert list(tmp_path.glob("nodes.conf.copy-*")) == []
    vote = nodesconf.appended_vars(9, None, nodesconf.crc64(sound))
    file.write_bytes(sound + vote[:-3] + b"0\n")
    assert run(["inspect", "--repair-tail", str(tmp_path)]) == 1
    assert "terms and votes are never dropped" in capsys.readouterr().err


def test_repair_tail_keeps_a_last_line_if_only_its_line_end_is_damaged(tmp_path, capsys):
    file = tmp_path / "nodes.conf"
    file.write_bytes(SOUND.read_bytes()[:-1] + b"*")
    assert run(["inspect", str(file)]) == 1
    assert run(["inspect", "--repair-tail", str(file)]) == 0
    assert file.read_bytes() == SOUND.read_bytes()
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_repair_tail_refuses_a_folder_in_use(tmp_path, capsys):
    file = damaged_tail(tmp_path)
    before = file.read_bytes()
    folder = Folder(tmp_path)
    assert run(["inspect", "--repair-tail", str(file)]) == 1
    assert "in use" in capsys.readouterr().err
    assert file.read_bytes() == before
    folder.close()


def test_gossip_file_has_no_voters(tmp_path, capsys):
    file = tmp_path / "gossip.conf"
    file.write_text(f"{'a' * 40} 127.0.0.1:7000@17000 myself,master - 0 0 0 connected\nvars currentEpoch 0\n")
    run(["inspect", str(file)])
    assert "  nodes      1; 0 of 16384 slots assigned" in capsys.readouterr().out


def test_empty_file_of_no_node_is_sound_and_has_no_nodes(tmp_path, capsys):
    file = tmp_path / "other.conf"
    file.touch()
    assert run(["inspect", str(file)]) == 0
    out = capsys.readouterr().out
    assert "  file       0 bytes, empty" in out
    assert "  nodes      0, 0 of them voters; 0 of 16384 slots assigned" in out


def test_inspect_escapes_control_characters(tmp_path, capsys):
    conf = nodesconf.parse(SOUND.read_bytes())
    conf.vars["later"] = "\u202e\udcff"
    file = tmp_path / "nodes.conf"
    file.write_bytes(nodesconf.dump(conf))
    assert run(["inspect", str(file)]) == 0
    out = capsys.readouterr().out
    assert "\u202e" not in out
    assert "later \\u202e\\xff" in out
