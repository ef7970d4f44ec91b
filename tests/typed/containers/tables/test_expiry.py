"""Values with a time to live: when they expire, by a clock that the test sets, and who removes them."""

from __future__ import annotations

import asyncio

import pytest

from raftfast.errors import Dropped
from raftfast.runtime import expired_keys
from raftfast.typed.containers.tables.tables import Tables


class ExpirySite:
    """The tables of one member, whose clock stands still unless the test moves it."""

    def __init__(self) -> None:
        self.now = 100.0
        self.index = 0
        self.tables = Tables()
        self.tables.clock = lambda: self.now

    def apply(self, command: bytes) -> int:
        self.index += 1
        self.tables.apply(self.index, command)
        return self.index

    def put(self, key: str, ttl: float) -> int:
        return self.apply(Tables.write.encode("t", {}, {key: ""}, ttl))

    def over_after(self, seconds: float) -> list[tuple[str, str, int]]:
        self.now += seconds
        return self.tables.over()


def test_expired_key_is_reported_until_its_removal_is_applied() -> None:
    site = ExpirySite()
    long, short, _ = site.put("long", 20.0), site.put("short", 10.0), site.put("endless", 0.0)
    assert site.over_after(10.0) == []
    assert site.over_after(0.2) == site.over_after(1.0) == [("t", "short", short)]
    site.apply(Tables.end.encode(site.tables.over()))
    assert site.over_after(8.8) == []
    assert site.over_after(0.2) == [("t", "long", long)]
    assert list(site.tables.table("t")) == ["long", "endless"]


def test_key_that_is_set_again_or_renewed_lives_on() -> None:
    site = ExpirySite()
    first, _, _ = site.put("set", 10.0), site.put("renewed", 10.0), site.put("for ever", 10.0)
    site.now += 6.0
    again, renewed = site.put("set", 10.0), site.apply(Tables.renew.encode("t", "renewed"))
    site.put("for ever", 0.0)
    assert site.over_after(10.0) == []
    assert site.over_after(0.2) == [("t", "set", again), ("t", "renewed", renewed)]
    site.apply(Tables.end.encode([("t", "set", first), ("t", "gone", 0)]))  # proposed before the key was set again
    assert "set" in site.tables.table("t")


def test_lifetimes_of_deleted_and_replaced_values_are_not_kept() -> None:
    site = ExpirySite()
    for ttl in range(1, 1000):
        site.put("x", 1.0 * ttl)
    assert len(site.tables._rows.lifetimes.steps) == 1
    site.apply(Tables.write.encode("t", {}, {"x": None}, 0.0))
    assert not site.tables._rows.lifetimes.steps
    assert site.over_after(1000.0) == []


def test_restored_member_counts_lifetimes_from_the_restore() -> None:
    old, new = ExpirySite(), ExpirySite()
    rev = old.put("x", 10.0)
    old.now += 9.0
    new.tables.restore(old.tables.snapshot())
    assert new.over_after(10.0) == []
    assert new.over_after(0.2) == [("t", "x", rev)]
    new.tables.restore(())
    assert new.over_after(10.0) == []


def test_number_expires_a_ttl_after_its_creation_although_additions_overtake_the_removal() -> None:
    site = ExpirySite()
    addition = Tables.increase.encode("t", "hits", 1, 10.0)
    site.apply(addition)
    assert site.over_after(9.9) == []
    site.apply(addition)
    removal = Tables.end.encode(site.over_after(0.3))
    site.apply(addition)
    assert site.tables.table("t")["hits"].text == "3"
    site.apply(removal)
    assert site.tables.names() == []
    site.apply(addition)
    site.apply(removal)
    assert site.over_after(9.9) == []
    assert site.tables.table("t")["hits"].text == "1"


def test_addition_keeps_the_expiry_of_set_and_set_replaces_that_of_an_addition() -> None:
    site = ExpirySite()
    site.apply(Tables.write.encode("t", {}, {"short": "5", "endless": "5"}, 1.0))
    site.apply(Tables.write.encode("t", {}, {"endless": "5"}, 0.0))
    site.apply(Tables.increase.encode("t", "replaced", 1, 1.0))
    site.apply(Tables.write.encode("t", {}, {"replaced": "5"}, 0.0))
    for key in ("short", "endless", "replaced"):
        site.apply(Tables.increase.encode("t", key, 1, 3.0))
    site.apply(Tables.end.encode(site.over_after(1.2)))
    assert list(site.tables.table("t")) == ["endless", "replaced"]
    assert site.over_after(100.0) == []
    assert site.tables.names() == ["t"]


def test_restored_number_has_the_age_of_its_creation() -> None:
    site = ExpirySite()
    created = site.apply(Tables.increase.encode("t", "hits", 1, 10.0))
    site.apply(Tables.increase.encode("t", "hits", 1, 10.0))
    site.tables.restore(list(site.tables.snapshot()))
    list(site.tables.shorten_lifetimes(lambda _, rev: 9.0 if rev == created else 0.0))
    site.apply(Tables.end.encode(site.over_after(1.2)))
    assert site.tables.names() == []


def test_many_keys_that_expire_at_once_are_removed_in_parts() -> None:
    site = ExpirySite()
    for number in range(1200):
        site.put(str(number), 10.0)
    sizes = []
    while over := site.over_after(10.2):
        sizes.append(len(over))
        site.apply(Tables.end.encode(over))
    assert sizes == [500, 500, 200]
    assert not site.tables.table("t")


def test_keys_of_many_steps_are_removed_by_one_command() -> None:
    site = ExpirySite()
    for number in range(40):
        site.put(str(number), 1.0 + number / 20)
    site.put("later", 10.0)
    assert [key for _, key, _ in site.over_after(3.2)] == [str(number) for number in range(40)]


def test_keys_that_expire_days_apart_are_all_removed() -> None:
    site = ExpirySite()
    site.put("first", 1.0)
    site.put("second", 100.0)
    site.now += 1e6
    for key in ("first", "second"):
        (found,) = site.tables.over()
        assert found[1] == key
        site.apply(Tables.end.encode([found]))


def test_only_a_leader_removes_expired_keys_and_tries_again_after_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expired_keys, "_PAUSE", 0.0)
    keys, steps = list(range(10)), list[str]()

    async def end(found: list[int]) -> None:
        steps.append(f"end {found}")
        if len(steps) == 4:
            raise Dropped("no leader")
        del keys[: len(found)]

    def leads() -> bool:
        steps.append("leads?")
        return len(steps) > 2

    async def main() -> None:
        sweeping = asyncio.ensure_future(expired_keys.sweep(lambda: keys[:5], leads, end, lambda key: 1))
        while keys:
            await asyncio.sleep(0)
        sweeping.cancel()

    asyncio.run(main())
    first, second = "end [0, 1, 2, 3, 4]", "end [5, 6, 7, 8, 9]"
    assert steps == ["leads?", "leads?", "leads?", first, "leads?", first, "leads?", second]
