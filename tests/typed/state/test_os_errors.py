"""An OSError that a command raises itself is its result, and one of the operating system stops the node."""

import errno
import gzip
import os
from datetime import UTC, datetime
from pathlib import PurePath
from urllib.error import URLError

import pytest

import raftfast
from raftfast import CommandFailed, blocking
from raftfast.hot import batch
from raftfast.testing import SimulationFailure
from raftfast.typed.machine.router import OWN, Router
from strict import StrictSimulation


class NotOwner(PermissionError):
    pass


def throw(error, cause=None):
    raise error from cause


def system_error(number):
    return OSError(number, os.strerror(number))


RESULTS = {
    "permission": lambda: throw(PermissionError("not your order")),
    "timeout": lambda: throw(TimeoutError()),
    "subclass": lambda: throw(NotOwner("ann")),
    "own text": lambda: throw(PermissionError(errno.EACCES, "not your order")),
    "two texts": lambda: throw(FileNotFoundError("order", "17")),
}
RESULTS_WITH_FIELDS = {
    "plain": lambda: throw(OSError("no")),
    "status": lambda: throw(OSError(403, "forbidden")),
    "nanoseconds": lambda: datetime.fromtimestamp(1.8e18, UTC),
    "library": lambda: gzip.decompress(b"no gzip"),
}
LOCAL = {
    "missing file": lambda: os.stat("/no/such/file"),
    "descriptors": lambda: throw(system_error(errno.EMFILE)),
    "reworded": lambda: throw(OSError(errno.ENOSPC, "the journal can't grow")),
    "cause": lambda: throw(TimeoutError("the lock file"), system_error(errno.EAGAIN)),
    "wrapped": lambda: throw(URLError(system_error(errno.ECONNREFUSED))),
}
FAULTS = RESULTS | RESULTS_WITH_FIELDS | LOCAL


class Commands(blocking.State):
    @raftfast.command(deterministic=True)
    def undeclared(self, name: str) -> None:
        FAULTS[name]()

    @raftfast.command(raises=OSError, deterministic=True)
    def declared(self, name: str) -> None:
        FAULTS[name]()

    @raftfast.command(raises=(FileNotFoundError, OSError))
    def find(self, path: str) -> None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path or PurePath("/b"))


class Orders(Commands):
    count: int

    @raftfast.command
    def add(self) -> int:
        self.count += 1
        return self.count


class Journal(Commands):
    def snapshot(self):
        return [b""]

    def restore(self, pieces):
        list(pieces)


def stops(state, verb, name):
    try:
        batch.run(Router(state).apply, 1, [OWN + getattr(Commands, verb).encode(name)])
    except OSError:
        return True
    return False


@pytest.mark.parametrize("verb", ["undeclared", "declared"])
@pytest.mark.parametrize("name", FAULTS)
def test_only_an_error_of_the_machine_stops_a_node(name, verb):
    assert stops(Orders(), verb, name) == (name in LOCAL)
    assert stops(Journal(), verb, name) == (name not in RESULTS)


def test_class_that_a_command_names_may_have_the_text_of_the_system(tmp_path, caplog):
    assert stops(Journal(), "find", "/a")
    with blocking.Node(tmp_path, state=Orders()) as node:
        with pytest.raises(FileNotFoundError) as raised:
            node.state.find("/a")
        assert (raised.value.errno, raised.value.filename) == (errno.ENOENT, "/a")
        assert "FileNotFoundError" not in caplog.text  # the answer holds a whole copy
        with pytest.raises(FileNotFoundError, match="/b"):  # no answer can hold that path
            node.state.find("")
        assert node.state.add() == 1


def test_error_that_the_program_is_handling_does_not_count():
    try:
        os.stat("/no/such/file")
    except OSError:
        assert not stops(Orders(), "undeclared", "permission")


def test_caller_gets_the_error_and_the_node_goes_on(tmp_path):
    with blocking.Node(tmp_path, state=Orders()) as node:
        for count, name in enumerate(RESULTS | RESULTS_WITH_FIELDS, 1):
            with pytest.raises(OSError) as expected:
                FAULTS[name]()
            with pytest.raises(CommandFailed) as failed:
                node.state.undeclared(name)
            assert str(failed.value) == f"{expected.typename}: {expected.value}"
            assert type(failed.value.__cause__) is expected.type
            with pytest.raises(expected.type) as declared:
                node.state.declared(name)
            assert (declared.value.errno, str(declared.value)) == (expected.value.errno, str(expected.value))
            assert node.state.add() == count


class Owners(raftfast.State):
    owner: int

    @raftfast.command
    def take(self, user: int) -> None:
        if user % 2:
            raise PermissionError("not your order")
        self.owner = user


class Files(raftfast.State):
    size: int

    @raftfast.command(deterministic=True)
    def measure(self) -> None:
        self.size = os.stat("/no/such/file").st_size


@pytest.mark.medium
def test_simulator_fails_only_for_an_error_of_the_machine(raft_seed):
    StrictSimulation(raft_seed, 3, state=Owners).run(3)
    with pytest.raises(SimulationFailure, match="FileNotFoundError"):
        StrictSimulation(raft_seed, 3, state=Files).run(3)
