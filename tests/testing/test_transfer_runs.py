"""Transfers of a snapshot in the simulator. A run fails if a rule that keeps them short is taken out."""

from __future__ import annotations

import pytest
from broken_rules import detected_if, with_and_without_rule

from raftfast.core.membership import lifecycle
from raftfast.core.snapshots import receiver
from raftfast.core.snapshots.link_speed import LinkSpeed
from scenarios.transfer import Settings, Situation, Transfer

pytestmark = [pytest.mark.medium, pytest.mark.raft_seeds(1)]

TOO_MANY_BYTES = "was sent .* bytes of snapshots"


def test_transfer_needs_a_majority_beside_its_member() -> None:
    with pytest.raises(ValueError, match="at least 3 nodes"):
        Transfer(1, 2)


@with_and_without_rule
def test_new_member_keeps_its_pieces_through_an_outage(raft_seed: int, is_broken: bool) -> None:
    with detected_if(is_broken, lifecycle, "_SNAPSHOT_PATIENCE", 1, TOO_MANY_BYTES):
        Transfer(raft_seed, situation=Situation(rate=150_000, outages=((0.5, 6.0),))).run()


@with_and_without_rule
def test_outage_of_a_slow_link_loses_only_a_short_window(raft_seed: int, is_broken: bool) -> None:
    sender = Settings(20_000, 16)
    situation = Situation(is_new=False, rate=100_000, outages=((0.5, 6.0),), sender=sender, receiver=sender)
    with detected_if(is_broken, LinkSpeed, "recent_bytes", lambda *_: 1 << 30, TOO_MANY_BYTES):
        Transfer(raft_seed, situation=situation).run()


@with_and_without_rule
def test_member_that_cannot_write_pauses(raft_seed: int, is_broken: bool) -> None:
    with detected_if(is_broken, receiver, "pause_after", lambda *_: 0.0, TOO_MANY_BYTES):
        Transfer(raft_seed, situation=Situation(quota_seconds=10.0, sender=Settings(10_000))).run()


@with_and_without_rule
def test_pause_ends_soon_after_the_repair(raft_seed: int, is_broken: bool) -> None:
    with detected_if(is_broken, receiver, "pause_after", lambda *_: 30.0, "did not get .* bytes of a snapshot"):
        Transfer(raft_seed, situation=Situation(is_new=False, quota_seconds=1.0)).run()


@with_and_without_rule
@pytest.mark.parametrize(
    "situation",
    [
        Situation(sender=Settings(10_000), receiver=Settings(2000)),
        Situation(sender=Settings(10_000, 8), receiver=Settings(10_000, 1)),
    ],
    ids=["smaller pieces", "fewer pieces"],
)
def test_member_takes_the_window_of_its_sender(raft_seed: int, situation: Situation, is_broken: bool) -> None:
    with detected_if(is_broken, receiver, "_WAITING_BYTES", 0, "did not catch up"):
        Transfer(raft_seed, situation=situation).run()
