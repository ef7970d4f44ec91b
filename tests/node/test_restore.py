"""The files that `restore` and `recover` write: the plan for each kind of survivor, and each disk call failing once."""

from __future__ import annotations

import errno
import os
import secrets
import shutil
from pathlib import Path

import pytest

from metadata_checks import verify_state
from raftfast.cli import run
from raftfast.core.member import Origin
from raftfast.core.metadata.entries import AddVoter, DelVoter, Failover, NodeForget, NodeJoin, SlotChange, parse_entry
from raftfast.core.metadata.sessions import Sessions
from raftfast.core.metadata.snapshot_format import node_lines, session_part, split_sessions
from raftfast.core.metadata.state import ClusterState
from raftfast.errors import RaftError, SnapshotError, StorageError
from raftfast.hot import nodesconf
from raftfast.node.restore import plan_of_folder, plan_recovery, recover, renumbered, restore
from raftfast.records import Address, HardState, NodeRecord, NodesConf, StoredState
from raftfast.runtime.storage import BackupFile, BackupHead, BackupWriter, Disk, Storage, inspect, repair_tail

ME, B, C, D = "a" * 40, "b" * 40, "c" * 40, "d" * 40
OLD = "0" * 40
HERE = Address("127.0.0.1", 7000, 17000, "", {"tls-port": "0"})


def record(node_id: str, *flags: str, slots=(), primary_id: str | None = None, shard: str = "") -> NodeRecord:
    aux = {"tls-port": "0", "shard-id": shard or node_id}
    return NodeRecord(
        node_id, "127.0.0.1", 7000, 17000, aux=aux, flags=flags, primary_id=primary_id, slots=tuple(slots)
    )


THREE = (
    record(ME, "myself", "master", slots=[(0, 99)]),
    record(B, "master", slots=[(100, 200)]),
    record(C, "master"),
)


def conf_of(nodes, lines=(), index: int = 5, **more) -> NodesConf:
    entries = tuple((index + 1 + at, int(line.split(b" ")[0]), line) for at, line in enumerate(lines))
    pairs = {"currentTerm": 3, "lastApplied": index, "snapshotTerm": 2, "clusterId": OLD, **more}
    return nodesconf.parse(nodesconf.dump(NodesConf(nodes=tuple(nodes), vars=pairs, entries=entries)))


def becomes(conf: NodesConf) -> tuple[ClusterState, set[str]]:
    """Returns the state after the recovery plan, by the code that applies entries, and the voters by the log."""
    plan = plan_recovery(conf)
    origin = Origin.of_file(conf, HERE)
    state, voters = origin.state, set(origin.state.voters())
    for index, _, line in origin.entries:
        if line.split(b" ")[1] != b"APP":
            state.apply(index, parse_entry(line.split(b" ", 1)[1]))
    voters = set(state.voters())
    for at, entry in enumerate(plan.entries):
        verdict = state.apply(plan.last_index + 1 + at, entry)
        assert verdict.success, entry
        if isinstance(entry, AddVoter):
            voters.add(entry.node_id)
        if isinstance(entry, DelVoter):
            voters.discard(entry.node_id)
            assert voters, "the voters in force are never none"
    verify_state(state)
    return state, voters


def test_recovered_voter_takes_all_slots_and_forgets_the_other_members():
    conf = conf_of(THREE, [b"3 APP - x", b"3 NOOP"])
    plan = plan_recovery(conf)
    assert [type(entry) for entry in plan.entries] == [DelVoter, DelVoter, SlotChange, NodeForget, NodeForget]
    assert (plan.left_behind, plan.last_index, plan.last_term, plan.uncertain) == ((B, C), 7, 3, 2)
    assert not plan.learner
    state, voters = becomes(conf)
    assert (set(state.nodes), voters, state.voters()) == ({ME}, {ME}, {ME})
    assert state.slots_of(ME) == ((0, 200),)


def test_recovery_sees_changes_at_the_end_of_the_log():
    join = NodeJoin(D, f"127.0.0.1:1@2,,tls-port=0,shard-id={D}").encode()
    lines = [b"3 " + join, b"3 " + AddVoter(D).encode(), b"3 " + SlotChange(None, 0, D, 0, ((300, 301),)).encode()]
    state, voters = becomes(conf_of(THREE, lines))
    assert (set(state.nodes), voters) == ({ME}, {ME})
    assert state.slots_of(ME) == ((0, 200), (300, 301))
    taken_out = [b"3 " + DelVoter(C).encode(), b"3 " + DelVoter(B).encode()]
    plan = plan_recovery(conf_of(THREE, taken_out))
    assert DelVoter not in {type(entry) for entry in plan.entries}


def test_recovered_learner_becomes_the_only_voter():
    nodes = (record(ME, "myself", "master", "learner"), record(B, "master", slots=[(0, 16383)]), record(C, "master"))
    plan = plan_recovery(conf_of(nodes))
    assert plan.learner
    assert plan.entries[0] == AddVoter(ME)
    state, voters = becomes(conf_of(nodes))
    assert (set(state.nodes), voters) == ({ME}, {ME})
    assert state.slots_of(ME) == ((0, 16383),)


def test_recovered_replica_becomes_primary_and_takes_all_slots():
    """Other replicas are forgotten before their primaries, or the entries would fail."""
    nodes = (
        record(ME, "myself", "slave", primary_id=B, shard=B),
        record(B, "master", slots=[(0, 50)], shard=B),
        record(C, "master", slots=[(60, 70)], shard=C),
        record(D, "slave", primary_id=C, shard=C),
    )
    plan = plan_recovery(conf_of(nodes))
    assert Failover in {type(entry) for entry in plan.entries}
    state, voters = becomes(conf_of(nodes))
    assert (set(state.nodes), voters) == ({ME}, {ME})
    assert state.slots_of(ME) == ((0, 50), (60, 70))
    assert state.is_primary(ME)


@pytest.mark.parametrize(
    ("conf", "reason"),
    [
        (conf_of(THREE[:1]), "already a single-node cluster"),
        (conf_of(THREE[:1], index=0, snapshotTerm=0), "already a single-node cluster"),
        (conf_of(THREE[:1], index=0, snapshotTerm=0, joining=1), "joiner"),
        (conf_of(THREE, removed="1"), "removed"),
        (
            conf_of(
                (record(ME, "myself", "master"), *THREE[1:]),
                [b"3 " + DelVoter(ME).encode(), b"3 " + NodeForget(ME, 0).encode()],
            ),
            "has removed this node",
        ),
    ],
)
def test_recovery_refuses_single_nodes_joiners_and_removed_nodes(conf, reason):
    with pytest.raises(StorageError, match=reason):
        plan_recovery(conf)


# ---------------------------------------------------------------------- recovering, with a disk that fails


class FailingDisk(Disk):
    """Fails one call, counted among those that change anything."""

    def __init__(self, fail_at: int) -> None:
        self.left = fail_at
        self.failed = False

    def due(self) -> None:
        self.left -= 1
        if self.left == -1:
            self.failed = True
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _failing(call: str):
    def method(self, *args):
        self.due()
        return getattr(Disk, call)(self, *args)

    return method


for _name in ("open", "pwrite", "ftruncate", "fsync", "fdatasync", "rename", "fsync_folder"):
    setattr(FailingDisk, _name, _failing(_name))


def survivor(folder: Path) -> None:
    storage, _ = Storage.open(folder)
    app = storage.write_app(5, [b"sessions 0\n", b"the state"])
    storage.rewrite(StoredState(THREE, 5, 2, cluster_id=OLD, app=app), None, hard_state=HardState(3, B))
    storage.append(None, None, 6, [b"3 APP - x", b"3 NOOP"])
    storage.close()


@pytest.mark.medium
def test_recovery_that_fails_never_leaves_a_node_that_can_lead_the_old_cluster(tmp_path):
    tried = 0
    for fail_at in range(200):
        folder = tmp_path / str(fail_at)
        survivor(folder)
        disk = FailingDisk(fail_at)
        error = None
        try:
            recover(str(folder), disk)
        except StorageError as raised:
            error = raised
            tried += 1
        conf = inspect(folder / "nodes.conf")
        done = any(b"DEL_VOTER" in line for _, _, line in conf.entries)
        assert not (done and conf.vars["clusterId"] == OLD), "alone in the old cluster: two leaders of it could be"
        assert error is not None or done
        if not done:
            recover(str(folder))
            conf = inspect(folder / "nodes.conf")
        state = Origin.of_file(conf, HERE).state
        for index, _, line in conf.entries:
            if line.split(b" ")[1] != b"APP":
                state.apply(index, parse_entry(line.split(b" ", 1)[1]))
        assert (set(state.nodes), state.voters()) == ({ME}, {ME})
        assert [line for _, _, line in conf.entries][:2] == [b"3 APP - x", b"3 NOOP"]
        assert int(conf.vars["currentTerm"]) > 3
        assert conf.vars["clusterId"] != OLD
        shutil.rmtree(folder)
        if not disk.failed:
            break
    print(f"{tried} calls failed, one a recovery")
    assert tried > 10


def test_plan_and_recovery_refuse_a_damaged_file_with_the_same_error(tmp_path):
    survivor(tmp_path)
    file = tmp_path / "nodes.conf"
    sound = file.read_bytes()
    assert plan_of_folder(str(tmp_path)) == plan_recovery(inspect(file))
    damaged = sound.replace(b"NOOP", b"NOPE")
    file.write_bytes(damaged)
    for call in (plan_of_folder, recover):
        with pytest.raises(StorageError, match=r"nodes\.conf: line \d+: .*; a damaged file can't be recovered"):
            call(str(tmp_path))
    assert file.read_bytes() == damaged
    assert list(tmp_path.glob("nodes.conf.copy-*")) == []


def test_plan_and_recovery_refuse_a_file_that_no_node_starts_with(tmp_path):
    survivor(tmp_path)
    file = tmp_path / "nodes.conf"
    sound = file.read_bytes()
    stored = b"".join(sound.splitlines(keepends=True)[:4])  # node lines and vars
    no_term = stored.replace(b" snapshotTerm 2", b"")
    in_handshake = stored.replace(b" master ", b" master,handshake ")
    for data, reason in ((no_term, "lastApplied without snapshotTerm"), (in_handshake, "is in handshake")):
        file.write_bytes(data)
        for call in (plan_of_folder, recover):
            with pytest.raises(StorageError, match=rf"nodes\.conf: .*{reason}"):
                call(str(tmp_path))
        assert file.read_bytes() == data
    assert list(tmp_path.glob("nodes.conf.copy-*")) == []


def test_repair_that_fails_leaves_the_old_file_or_the_repaired_one(tmp_path):
    for fail_at in range(60):
        folder = tmp_path / str(fail_at)
        survivor(folder)
        file = folder / "nodes.conf"
        data = bytearray(file.read_bytes())
        data[-3] ^= 1
        file.write_bytes(data)
        disk = FailingDisk(fail_at)
        try:
            assert repair_tail(str(folder), disk=disk) is not None
        except StorageError:
            assert disk.failed
        found = file.read_bytes()
        assert found == bytes(data) or len(nodesconf.parse(found).entries) == 1
        if found != bytes(data):
            assert any(copy.read_bytes() == bytes(data) for copy in folder.glob("nodes.conf.copy-*"))
        if not disk.failed:
            break
    assert not disk.failed


# ---------------------------------------------------------------------- backups


NO_SESSIONS = session_part(Sessions())


def backup(path: Path, app: bytes | None = NO_SESSIONS + b"state" * 1000, index: int = 9) -> Path:
    nodes = node_lines(ClusterState.from_records([record(ME, "master", slots=[(0, 9)]), *THREE[1:]]))
    data = nodes if app is None else nodes + b"app %d %016x\n" % (len(app), nodesconf.crc64(app)) + app
    writer = BackupWriter(str(path), BackupHead(index, 2 if index else 0, 4, OLD, len(data)))
    for start in range(0, len(data), 700):
        writer.write(data[start : start + 700])
    writer.finish()
    return path


def test_a_restored_cluster_has_the_level_of_the_backup(tmp_path):
    """PROTOCOL 13: its state may have what no lower level can read."""
    state = ClusterState.from_records([record(ME, "master")], 2)
    nodes = node_lines(state)
    writer = BackupWriter(str(tmp_path / "b"), BackupHead(9, 2, 4, OLD, len(nodes)))
    writer.write(nodes)
    writer.finish()
    restore(str(tmp_path / "b"), str(tmp_path / "d"))
    assert Origin.of_file(inspect(tmp_path / "d" / "nodes.conf"), HERE).state.level == 2


@pytest.mark.parametrize("state", [None, b"", b"x" * (3 << 20)], ids=["no state", "empty", "large"])
def test_restored_node_has_the_slots_terms_and_state_of_the_backup(tmp_path, state):
    app = None if state is None else NO_SESSIONS + state
    done = restore(str(backup(tmp_path / "b", app)), str(tmp_path / "d"))
    storage, loaded = Storage.open(tmp_path / "d")
    (mine,) = loaded.conf.nodes
    assert (mine.id, mine.slots, mine.flags) == (done.node_id, ((0, 9), (100, 200)), ("myself", "master"))
    assert (loaded.stored.last_applied, loaded.stored.snapshot_term, loaded.hard_state.current_term) == (9, 2, 4)
    assert loaded.stored.cluster_id == done.cluster_id != OLD
    assert (None if loaded.app is None else b"".join(split_sessions(storage.read_app(loaded.app))[1])) == state
    storage.close()


def test_restore_refuses_a_backup_without_a_session_table(tmp_path):
    with pytest.raises(StorageError, match="the backup is damaged"):
        restore(str(backup(tmp_path / "b", b"no table")), str(tmp_path / "d"))
    assert not (tmp_path / "d").exists()


@pytest.mark.parametrize("name", ["lost+found", "raftfast.member", "nodes.conf", "nodes.conf.tmp-1-2"])
def test_restore_takes_a_folder_that_a_start_treats_as_empty(tmp_path, name):
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / name).touch()
    restore(str(backup(tmp_path / "b")), str(tmp_path / "d"))
    assert inspect(tmp_path / "d" / "nodes.conf").vars["lastApplied"] == 9


@pytest.mark.parametrize("lacks_its_file", [False, True])
def test_restore_leaves_the_files_of_a_node_as_they_are(tmp_path, lacks_its_file):
    folder = tmp_path / "d"
    survivor(folder)
    if lacks_its_file:
        (folder / "nodes.conf").unlink()
    before = {path: path.read_bytes() for path in folder.iterdir()}
    with pytest.raises(StorageError, match="empty data directory"):
        restore(str(backup(tmp_path / "b")), str(folder))
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


def restored_revision(app: bytes, now: float) -> int:
    return Sessions.decode(split_sessions(renumbered([app], 9, now))[0]).revision


def test_revision_of_a_restore_follows_the_clock_and_fits_a_json_number():
    year = 365 * 86400
    now = 1_800_000_000.0
    assert restored_revision(NO_SESSIONS, now + 1) - restored_revision(NO_SESSIONS, now) == 4_000_000
    assert restored_revision(NO_SESSIONS, now + 60 * year) < 2**53


@pytest.mark.parametrize("now", [0.0, 1_800_000_000.0])
def test_revision_leaps_with_a_warning_if_the_clock_is_behind_the_backup(now, caplog):
    app = b"".join(renumbered([NO_SESSIONS], 9, 1_900_000_000.0))
    assert not caplog.text
    assert restored_revision(app, now) >= restored_revision(NO_SESSIONS, 1_900_000_000.0) + 2**40
    assert "clock is behind the data" in caplog.text


def test_backup_of_a_node_without_a_cluster_gives_a_new_one_with_its_slots(tmp_path):
    restore(str(backup(tmp_path / "b", index=0)), str(tmp_path / "d"))
    origin = Origin.of_file(inspect(tmp_path / "d" / "nodes.conf"), HERE)
    assert origin.is_fresh
    assert origin.claimed_slots == ((0, 9), (100, 200))


def test_restore_that_fails_leaves_no_node_or_a_complete_one(tmp_path):
    file = backup(tmp_path / "b")
    tried = 0
    for fail_at in range(100):
        folder, disk = tmp_path / str(fail_at), FailingDisk(fail_at)
        try:
            restore(str(file), str(folder), disk)
        except StorageError:
            tried += 1
            left = set(os.listdir(folder)) if folder.exists() else set()
            if "nodes.conf" in left:  # the rename succeeded, and a later call failed
                storage, loaded = Storage.open(folder)
                assert loaded.stored.last_applied == 9
                assert loaded.app is not None
                storage.close()
            else:
                assert left <= {"raftfast.lock"}
                restore(str(file), str(folder))
        if not disk.failed:
            break
    assert tried > 8
    assert not disk.failed


def test_incomplete_backup_leaves_no_file(tmp_path):
    head = BackupHead(1, 1, 1, None, 10)
    writer = BackupWriter(str(tmp_path / "b"), head)
    writer.write(b"12345")
    with pytest.raises(SnapshotError, match="missing"):
        writer.finish()
    with pytest.raises(SnapshotError, match="more data than"):
        writer.write(b"1234567")
    writer.abandon()
    writer.abandon()
    assert list(tmp_path.iterdir()) == []
    for fail_at in range(20):
        disk = FailingDisk(fail_at)
        writer = None
        try:
            writer = BackupWriter(str(tmp_path / "b"), head, disk)
            writer.write(b"012345678\n")
            writer.finish()
        except RaftError:
            assert disk.failed
        finally:
            if writer is not None:
                writer.abandon()
        assert [path.name for path in tmp_path.iterdir()] in ([], ["b"])
        if (tmp_path / "b").exists():
            BackupFile(str(tmp_path / "b")).close()
            (tmp_path / "b").unlink()
        if not disk.failed:
            break
    assert not disk.failed


NODES_ONLY = b"012345678\n"


def begun(path: Path) -> BackupWriter:
    """Returns a writer that has written all of a backup but its end."""
    writer = BackupWriter(str(path), BackupHead(1, 1, 1, None, len(NODES_ONLY)))
    writer.write(NODES_ONLY)
    return writer


def test_second_writer_of_a_backup_fails_and_leaves_the_first_file(tmp_path):
    first, second = begun(tmp_path / "b"), begun(tmp_path / "b")
    first.finish()
    first.abandon()
    with pytest.raises(StorageError, match="File exists"):
        second.finish()
    second.abandon()
    assert [path.name for path in tmp_path.iterdir()] == ["b"]
    BackupFile(str(tmp_path / "b")).close()


def test_backup_does_not_replace_the_temporary_file_of_another_one(tmp_path, monkeypatch):
    """A killed process may have left such a file, and chance may give its name again."""
    monkeypatch.setattr(secrets, "token_hex", lambda nbytes: "0" * 2 * nbytes)
    first = begun(tmp_path / "b")
    with pytest.raises(StorageError, match="File exists"):
        begun(tmp_path / "b")
    first.finish()
    assert [path.name for path in tmp_path.iterdir()] == ["b"]


class NoHardLinks:
    """Replaces `os.link`, and fails as a file system without hard links does."""

    def __init__(self, number: int, monkeypatch) -> None:
        self.number = number
        monkeypatch.setattr(os, "link", self)

    def __call__(self, source: str, target: str) -> None:
        raise OSError(self.number, os.strerror(self.number))


@pytest.mark.parametrize("name", ["EPERM", "EOPNOTSUPP", "ENOTSUP", "ENOSYS"])
def test_backup_can_be_written_to_a_file_system_without_hard_links(tmp_path, monkeypatch, name):
    NoHardLinks(getattr(errno, name), monkeypatch)
    writer = begun(tmp_path / "b")
    assert writer.finish() == (tmp_path / "b").stat().st_size
    writer.abandon()
    assert [path.name for path in tmp_path.iterdir()] == ["b"]
    BackupFile(str(tmp_path / "b")).close()


def test_backup_without_hard_links_does_not_replace_a_file_that_came_meanwhile(tmp_path, monkeypatch):
    NoHardLinks(errno.EPERM, monkeypatch)
    writer = begun(tmp_path / "b")
    (tmp_path / "b").write_bytes(b"another's")
    with pytest.raises(StorageError, match="File exists"):
        writer.finish()
    writer.abandon()
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("b", b"another's")]


def test_other_error_of_a_hard_link_is_raised(tmp_path, monkeypatch):
    NoHardLinks(errno.EIO, monkeypatch)
    writer = begun(tmp_path / "b")
    with pytest.raises(StorageError, match="Input/output error"):
        writer.finish()
    writer.abandon()
    assert list(tmp_path.iterdir()) == []


def test_backup_without_hard_links_that_fails_leaves_nothing_or_a_complete_file(tmp_path, monkeypatch):
    NoHardLinks(errno.EPERM, monkeypatch)
    renames: list[bool] = []

    class Watched(FailingDisk):
        def rename(self, source: str, target: str) -> None:
            renames.append(False)
            super().rename(source, target)
            renames[-1] = True

    for fail_at in range(30):
        disk, writer, finished = Watched(fail_at), None, False
        try:
            writer = BackupWriter(str(tmp_path / "b"), BackupHead(1, 1, 1, None, len(NODES_ONLY)), disk)
            writer.write(NODES_ONLY)
            writer.finish()
            finished = True
        except StorageError:
            assert disk.failed
        finally:
            if writer is not None:
                writer.abandon()
        left = [path.name for path in tmp_path.iterdir()]
        assert left == ["b"] if finished else left in ([], ["b"])
        if left:
            BackupFile(str(tmp_path / "b")).close()
            (tmp_path / "b").unlink()
        if not disk.failed:
            break
    assert not disk.failed
    assert renames == [False, True, True]  # first the rename failed, then a later call, then none


NODE_LINES = node_lines(ClusterState.from_records([record(ME, "master")]))
APP = b"sessions 0\n" + b"state" * 500_000


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (NODE_LINES + b"app %d %016x\n" % (len(APP), nodesconf.crc64(APP)) + APP[:-1] + b"X", "has the checksum"),
        (NODE_LINES + b"app %d %016x\n" % (len(APP), 0) + APP, "has the checksum"),
        (NODE_LINES + b"app 0 0000000000000001\n", "has the checksum"),
        (NODE_LINES + b"app 2 0000000000000000\n1", "does not fill"),
        (NODE_LINES + b"app 01 0000000000000000\n1", "app line is invalid"),
        (NODE_LINES + b"app 1 00", "ends within a line"),
        (NODE_LINES[:-1], "ends within a line"),
    ],
)
def test_backup_with_invalid_content_is_refused_though_its_checksum_is_right(tmp_path, data, reason):
    """The node may have read wrong bytes before it sent them."""
    head = BackupHead(9, 2, 4, OLD, len(data))
    writer = BackupWriter(str(tmp_path / "written"), head)
    writer.write(data)
    with pytest.raises(StorageError, match=reason):
        writer.finish()
    writer.abandon()
    assert list(tmp_path.iterdir()) == []
    file = tmp_path / "b"
    file.write_bytes(head.encode() + data + b"crc %016x\n" % nodesconf.crc64(head.encode() + data))
    for look in (lambda: BackupFile(str(file)), lambda: restore(str(file), str(tmp_path / "d"))):
        with pytest.raises(StorageError, match=reason):
            look()
    assert [path.name for path in tmp_path.iterdir()] == ["b"]


def test_invalid_heads_of_backups_are_refused():
    good = BackupHead(1, 2, 3, OLD, 4).encode()
    assert BackupHead.decode(good) == BackupHead(1, 2, 3, OLD, 4)
    assert BackupHead.decode(BackupHead(1, 2, 3, None, 4).encode()).cluster_id is None
    for bad in (b"", b"\n", good[:-1], good.replace(b" 1 1 ", b" 2 1 "), good.replace(b" 2 ", b" 02 "), good + b"x"):
        with pytest.raises(SnapshotError):
            BackupHead.decode(bad)
    with pytest.raises(SnapshotError, match="too large"):
        BackupHead.decode(good.replace(b" 2 3 ", b" 2 99999999999999999999 "))


def test_backup_removes_only_what_killed_backups_have_left(tmp_path):
    whole = backup(tmp_path / "sunday").read_bytes()
    for name, content in {"old": whole[:-1], "running": whole[:-1], "old-video": b"other", "old-whole": whole}.items():
        file = tmp_path / f"{name}.part-7-20261229"
        file.write_bytes(content)
        if name.startswith("old"):
            os.utime(file, (0, 0))
    backup(tmp_path / "monday")
    assert {file.stem for file in tmp_path.glob("*.part-*")} == {"running", "old-video", "old-whole"}


def test_restore_says_what_to_do_after_an_interrupted_one(tmp_path):
    arguments = str(backup(tmp_path / "monday")), str(tmp_path / "new")
    restore(*arguments)
    (tmp_path / "new" / "nodes.conf").write_bytes(b"")
    with pytest.raises(StorageError, match="was interrupted, empty the data directory"):
        restore(*arguments)


@pytest.mark.parametrize("is_copy", [False, True])
def test_recovery_of_a_copy_names_the_lock_file_that_prevents_the_start(tmp_path, monkeypatch, capsys, is_copy):
    survivor(tmp_path)
    (tmp_path / "raftfast.lock").write_text("7\nmade 100\n")
    monkeypatch.setattr(Disk, "birth_time", lambda disk, fd: 100 + is_copy)
    assert run(["recover", "--dir", str(tmp_path), "--i-understand-that-acknowledged-writes-may-be-lost"]) == 0
    assert ("raftfast.lock" in capsys.readouterr().err) == is_copy
