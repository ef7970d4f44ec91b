"""Different versions of a program apply the same log, without nodes."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import pytest

import raftfast
from raftfast import InvariantViolation, SnapshotError, State
from raftfast.typed.containers.tables.tables import Tables
from raftfast.typed.machine.program_tables import AGREED, PROGRAM
from raftfast.typed.machine.router import OWN, TABLES, Router
from raftfast.typed.state.program import Program, is_same, with_recorded_defaults
from releases import release


def program_of_class(kind: type[State]) -> Program:
    return Router(kind()).own._inner.schema.program  # type: ignore[union-attr]


def agree(program: Program | type[State]) -> bytes:
    """Returns the command that makes a program the agreed one."""
    if not isinstance(program, Program):
        program = program_of_class(program)
    return TABLES + Tables.write.encode(PROGRAM, {}, {AGREED: program.text()}, 0.0)


def member(kind: type[State], log: Sequence[bytes], stored: Router | None = None) -> Any:
    """Returns a member that has restored the snapshot of another one, and then applied a log."""
    router = Router(kind())
    if stored is not None:
        router.restore(stored.snapshot())
    for index, command in enumerate(log, 1):
        router.apply(index, command)
    return router


PUT = OWN + b'put ["a",{"stage":"ON","share":50,"rules":{}}]'
"""The command that release 0 writes."""


def test_commands_of_an_old_release_get_the_defaults_of_new_fields() -> None:
    for number in range(5):
        new = release(number)
        assert member(new.Flags, [PUT]).own.flags == {"a": new.Flag(new.Stage.ON)}


def test_snapshot_has_no_new_fields_until_members_agree_on_the_new_program() -> None:
    """So members can go back to the old program, and can send their state to old members."""
    log = [agree(release(0).Flags), PUT]
    old, new = (member(release(number).Flags, log) for number in (0, 4))
    assert new.own.notes == {"a": "changed"}
    assert b"".join(new.snapshot()) == b"".join(old.snapshot())
    assert member(release(0).Flags, [], new).own.flags == old.own.flags


def test_all_members_have_the_same_state_once_they_agree_on_the_new_program() -> None:
    """It does not matter whether a member was updated before the agreement or after it."""
    new = release(4)
    start = [agree(release(0).Flags), PUT]
    updated_late = member(new.Flags, [], member(release(0).Flags, start))
    updated_early = member(new.Flags, start)
    updated_early.own.flags["a"].owner = "ann"  # as a changed command may have done
    for router in (updated_late, updated_early):
        router.apply(3, agree(new.Flags))
        assert router.own.notes == {}
        assert router.own.flags == {"a": new.Flag(new.Stage.ON)}
        router.apply(4, PUT.replace(b'"a"', b'"b"'))
        assert router.own.notes == {"b": "changed"}
    assert b"".join(updated_late.snapshot()) == b"".join(updated_early.snapshot())


def test_old_program_can_read_data_whose_new_fields_have_their_defaults() -> None:
    old, new = release(0), release(3)
    log = [agree(old.Flags), agree(new.Flags), OWN + new.Flags.put.encode("a", new.Flag())]
    assert member(old.Flags, log).own.flags == {"a": old.Flag()}
    for used, name in (
        (new.Flags.put.encode("a", new.Flag(), "ann"), "put.by"),
        (new.Flags.put.encode("a", new.Flag(owner="ann")), "Flag.owner"),
        (new.Flags.put.encode("a", new.Flag(new.Stage.BETA)), "'BETA'"),
    ):
        with pytest.raises(InvariantViolation, match=re.escape(name)):
            member(old.Flags, [*log, OWN + used])
    stored = member(new.Flags, log)
    assert member(old.Flags, [], stored).own.flags == {"a": old.Flag()}
    stored.own.flags["a"].owner = "ann"
    with pytest.raises(SnapshotError, match=r"Flags\.flags has Flag\.owner, which this version of the program lacks"):
        member(old.Flags, [], stored)


def test_old_program_is_refused_once_the_state_has_a_new_agreed_field() -> None:
    """On the other members, any command may write to that field."""
    log = [agree(release(3).Flags), agree(release(4).Flags)]
    for stored in (None, member(release(4).Flags, log)):
        with pytest.raises(InvariantViolation, match="Flags: the cluster uses the field notes: start a release that"):
            member(release(3).Flags, [] if stored else log, stored)


class WithoutLimit(State, version=2):
    jobs: list[Job]


def test_new_version_can_delete_a_field_that_has_its_default() -> None:
    stored = member(Jobs, [agree(Jobs)])
    assert member(WithoutLimit, [], stored).own.jobs == []
    stored.own._inner.writable = ("limit",)
    stored.own.limit = 5
    with pytest.raises(SnapshotError, match=r"WithoutLimit\.limit is a field that this version of the program lacks"):
        member(WithoutLimit, [], stored)


@dataclass
class Job:
    name: str
    tries: int = 3


@dataclass
class ChangedJob:
    name: str
    tries: int = 5


class Jobs(State):
    limit: int = 10
    jobs: list[Job]

    @raftfast.command
    def add(self, job: Job, times: int = 1) -> int:
        self.jobs += [replace(job) for _ in range(times)]
        return len(self.jobs)


class ChangedJobs(State):
    limit: int = 20
    jobs: list[ChangedJob]

    @raftfast.command
    def add(self, job: ChangedJob, times: int = 2) -> int:
        self.jobs += [replace(job) for _ in range(times)]
        return len(self.jobs)


def test_changed_default_does_not_change_stored_data() -> None:
    log = [agree(Jobs), OWN + b'add [{"name":"a"}]']
    assert member(Jobs, log).own.jobs == [Job("a", 3)]
    for stored in (None, member(Jobs, log)):
        changed = member(ChangedJobs, [] if stored else log, stored).own
        assert (changed.limit, changed.jobs) == (10, [ChangedJob("a", 3)])
    agreed = with_recorded_defaults(program_of_class(ChangedJobs), program_of_class(Jobs))
    assert agreed == program_of_class(Jobs)
    assert is_same(agreed, program_of_class(ChangedJobs))
    # New calls have the new defaults.
    assert ChangedJobs.add.encode(ChangedJob("a")) == b'add [{"name":"a","tries":5},2]'


class Shop(State, version=2):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> int:
        self.sold += n
        return self.sold

    @sell.before(2)
    def _sell_twice(self, n: int) -> int:
        self.sold += 2 * n
        return self.sold


class ShopLater(State, version=2):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> int:
        self.sold += n
        return self.sold


class FirstShop(State):
    sold: int = 0

    @raftfast.command
    def sell(self, n: int) -> int:
        self.sold += 2 * n
        return self.sold


def test_changed_command_is_used_once_members_agree_on_its_version() -> None:
    sell = OWN + b"sell [1]"
    assert Shop().apply(1, b"sell [1]") == b"1"  # without a node, a state has the version of its class
    assert member(Shop, [sell]).own.sold == member(FirstShop, [sell]).own.sold == 2
    log = [agree(FirstShop), sell, agree(Shop), sell]
    assert member(Shop, log).own.sold == 3
    assert member(Shop, log[3:], member(Shop, log[:3])).own.sold == 3
    assert member(ShopLater, log[3:], member(Shop, log[:3])).own.sold == 3
    with pytest.raises(
        InvariantViolation, match=r"ShopLater: the log still needs sell\.before\(2\): start the release"
    ):
        member(ShopLater, log)
    assert member(ShopLater, [agree(Shop), sell]).own.sold == 1  # a new cluster never had version 1
    needed = "FirstShop: version 1 of the program can't run here: the cluster uses version 2"
    with pytest.raises(InvariantViolation, match=needed):
        member(FirstShop, log)
    with pytest.raises(InvariantViolation, match=needed):
        member(FirstShop, [], member(Shop, log))


def test_earlier_body_of_a_command_needs_a_version_of_the_class() -> None:
    class Wrong(FirstShop):
        @raftfast.command
        def add(self, n: int) -> None: ...

        @add.before(2)
        def _add(self, n: int) -> None: ...

    with pytest.raises(TypeError, match=r"Wrong\.add\.before\(2\): the class has no such version"):
        Wrong()


class Numbers(State):
    n: int = 0
    jobs: dict[str, Job]

    @raftfast.command
    def add(self, n: int, note: str = "") -> None:
        self.n += n


class TextNumbers(State):
    n: str = ""


@dataclass
class TextJob:
    name: str
    tries: str = ""


class TextJobs(State):
    jobs: dict[str, TextJob]


class TextAdd(State):
    @raftfast.command
    def add(self, n: str, note: str = "") -> None: ...


class NewFirst(State):
    @raftfast.command
    def add(self, what: int, n: int, note: str = "") -> None: ...


class NewNeeded(State):
    @raftfast.command
    def add(self, n: int, note: str, what: int) -> None: ...


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (TextNumbers, "TextNumbers: n has the type str here, and int in the cluster"),
        (TextJobs, "TextJobs: jobs.tries has the type str here, and int in the cluster"),
        (TextAdd, "TextAdd: add().n has the type str here, and int in the cluster"),
        (NewFirst, "NewFirst: add().n has another position here: add new arguments at the end"),
        (NewNeeded, "NewNeeded: add().what needs a default of its type, because stored data lacks it"),
    ],
)
def test_program_that_cannot_read_the_stored_data_is_refused(kind: type[State], reason: str) -> None:
    log = [agree(Numbers)]
    with pytest.raises(InvariantViolation, match=re.escape(reason)):
        member(kind, log)
    router = member(kind, [])
    with pytest.raises(InvariantViolation, match=re.escape(reason)):
        router.restore(member(Numbers, log).snapshot())
    assert router.own._inner.schema.agreed is None  # unchanged


class MaybeNumbers(State):
    n: int | None = None
    jobs: dict[str, Job] | None = None


def test_type_of_a_field_may_allow_none_later() -> None:
    log = [agree(Numbers), OWN + b"add [5]"]
    stored = member(MaybeNumbers, [], member(Numbers, log))
    assert stored.own.n == 5
    stored.apply(3, agree(MaybeNumbers))
    assert member(Numbers, [], stored).own.n == 5
    stored.own.n = None
    with pytest.raises(SnapshotError, match=r"Numbers\.n must not be None"):
        member(Numbers, [], stored)


# ---------------------------------------------------------------------- raftfast 0.1


def test_types_of_data_from_raftfast_0_1_are_checked_when_it_is_read() -> None:
    """raftfast 0.1 left no record of the types."""

    class Old:
        def snapshot(self) -> list[bytes]:
            return [b'0\n{"n":1,"jobs":{}}']

    old: Any = Old()
    assert member(Numbers, [], old).own.n == 1
    with pytest.raises(SnapshotError, match=r"TextNumbers\.n must be str, not int"):
        member(TextNumbers, [], old)
    with pytest.raises(InvariantViolation, match=r"add: must be str, not int: another version"):
        member(TextAdd, [OWN + b"add [1]"])


def test_members_with_raftfast_0_1_get_snapshots_that_they_can_read() -> None:
    """They refuse a field that they lack, even at its default."""
    new = release(4)
    first = program_of_class(new.Flags)._replace(is_first=True)
    stored = b"".join(member(new.Flags, [PUT, agree(first), OWN + b'set_stage ["a","OFF"]']).snapshot())
    assert stored.endswith(b'{"changes":1,"flags":{"a":{}},"notes":{"a":"changed"}}')
