"""The simulator takes an exception for an answer, but pytest's summary names those that look like a mistake."""

from __future__ import annotations

from random import Random

import pytest
from user_pytest import UserPytest

from raftfast import LargeDict, State, command
from raftfast.testing import SimulationFailure
from raftfast.testing.user_state.watched_machine import Watch, WatchedMachine
from raftfast.typed.machine.router import OWN, Router
from strict import StrictSimulation

ERRORS = {kind.__name__: kind for kind in (AttributeError, NameError, UnboundLocalError, TypeError, ValueError)}


class Failing(State):
    @command
    def undeclared(self, error: str) -> None:
        raise ERRORS[error]

    @command(raises=(AttributeError, NameError, TypeError))
    def declared(self, error: str) -> None:
        raise ERRORS[error](object())  # it can't be stored as an answer, so `apply` raises it


class Typos(Watch):
    def __init__(self) -> None:
        self.seen: list[tuple[str, type]] = []

    def typo_seen(self, name: str, error: Exception) -> None:
        self.seen.append((name, type(error)))


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("prefix", [b"", OWN])
def test_only_undeclared_errors_of_three_kinds_are_typos(error: str, prefix: bytes) -> None:
    typos = Typos()
    machine = WatchedMachine(lambda: Router(Failing()) if prefix else Failing(), typos)
    machine.apply(1, b"1 " + prefix + Failing.declared.encode(error))
    assert machine.apply(2, b"2 " + prefix + Failing.undeclared.encode(error)) == f"2 {error}()".encode()
    assert typos.seen == ([] if error == "ValueError" else [("Failing.undeclared", ERRORS[error])])


class Bank(State):
    balances: LargeDict[str, int]
    log: list[str]

    @command
    def open(self, name: str) -> None:
        self.balances[name] = 5

    @command(raises=KeyError)
    def move(self, source: str, target: str) -> None:
        self.balances[source] -= 1
        self.balances[target] += 1

    @command(raises=KeyError)
    def careful_move(self, source: str, target: str) -> None:
        self.balances[source], self.balances[target] = self.balances[source] - 1, self.balances[target] + 1
        self.log.append(source)

    @command(raises=ValueError)
    def note(self, text: str) -> None:
        self.log.append(text)
        raise ValueError(ValueError)  # it can't be stored as an answer

    @command
    def share(self, name: str) -> int:
        self.log.append(name)
        return 1 // 0


class AtomicBank(Bank, atomic=True):
    pass


@pytest.mark.medium
@pytest.mark.parametrize(
    ("verb", "arguments", "error"),
    [("move", ("a", "z"), "KeyError"), ("note", ("a",), "ValueError"), ("share", ("a",), "ZeroDivisionError")],
)
def test_simulator_fails_a_command_that_raises_after_a_change(verb: str, arguments: tuple[str], error: str) -> None:
    def a_command(rng: Random) -> bytes:
        return rng.choice([Bank.open.encode("a"), getattr(Bank, verb).encode(*arguments)])

    with pytest.raises(
        SimulationFailure, match=rf"Bank.{verb} changed the state, and then raised {error}.*atomic=True"
    ):
        StrictSimulation(1, 3, state=Bank, command=a_command).run(2.0)


@pytest.mark.medium
def test_simulator_accepts_the_update_that_makes_such_a_class_atomic() -> None:
    simulation = StrictSimulation(1, 3, state=AtomicBank, updated_from=Bank)
    simulation.run(2.0)
    assert simulation.nodes[0].machine.inner.agreed.is_atomic


@pytest.mark.medium
def test_simulator_accepts_a_command_that_raises_before_a_change() -> None:
    def a_command(rng: Random) -> bytes:
        return rng.choice([Bank.careful_move.encode(*rng.sample("abz", 2)), Bank.open.encode(rng.choice("ab"))])

    StrictSimulation(1, 3, state=Bank, command=a_command).run(2.0)


TESTS = """
import pytest

import raftfast


class Stock(raftfast.State):
    items: dict[str, int]

    @raftfast.command
    def put(self, name: str) -> None:
        self.itmes[name] = 1

    @raftfast.command
    def take(self, name: str) -> None:
        del self.items[name]


@pytest.mark.raft_seeds(seeds=[1, 2])
def test_stock(raft_sim):
    raft_sim(3, state=Stock).run(1.0)
"""


@pytest.mark.slow
def test_summary_names_a_typo_once_and_fails_no_test(user: UserPytest) -> None:
    user.write("test_it.py", TESTS)
    done = user.run("-q", "-W", "error")
    assert (done.outcomes, done.code) == ({"passed": 2}, 0), done.stdout + done.stderr
    assert done.stdout.partition("raftfast: probable mistakes in a state")[2].splitlines()[1:-1] == [
        "test_it.py::test_stock[seed=1]",
        """  Stock.put raised AttributeError("'Stock' object has no attribute 'itmes'"). """
        "If that is intended, declare it with raises=",
    ]


SHARED_ROWS = """
import raftfast


class Plans(raftfast.State):
    needs: list[str]
    steps: raftfast.LargeDict[int, tuple[int, list[str]]]

    @raftfast.command
    def start(self, number: int) -> None:
        self.steps[number] = number, self.needs


def test_plans(FIXTURE):
    BODY
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fixture", "body"),
    [
        ("raft_sim", "raft_sim(3, state=Plans).run(1.0)"),
        ("raft_cluster", "raft_cluster(1, state=Plans).nodes[0].state.start(1)"),
    ],
)
def test_summary_names_the_first_row_that_stays_an_object(user: UserPytest, fixture: str, body: str) -> None:
    user.write("test_it.py", SHARED_ROWS.replace("FIXTURE", fixture).replace("BODY", body))
    done = user.run("-q", "-W", "error")
    assert (done.outcomes, done.code) == ({"passed": 1}, 0), done.stdout + done.stderr
    test, text = done.stdout.partition("raftfast: probable mistakes in a state")[2].splitlines()[1:-1]
    assert test == "test_it.py::test_plans"
    assert text.startswith("  a value of Plans.steps stays an object")
    assert "in another place too at steps[...][...]; store a deep copy" in text
