"""A member without a driver, for tests that call its methods directly."""

from __future__ import annotations

import random

from raftfast.config import Config
from raftfast.core.member import Identity, Member, Origin
from raftfast.records import Address
from raftfast.testing import Registers

T = 1.0
SETTINGS = Config(node_timeout=T, max_pending=2)
ME, FOUNDER = f"{1:040x}", f"{2:040x}"
SHARD, CLUSTER = f"{11:040x}", f"{12:040x}"


def address(number: int, shard: str) -> str:
    return f"10.0.0.{number}:7000@17000,,tls-port=0,shard-id={shard}"


def new_id() -> str:
    return f"{7:040x}"


def alone() -> Member:
    identity = Identity(ME, SHARD, Address("10.0.0.1", 7000, 17000, "", {"tls-port": "0"}))
    return Member(Origin.fresh(identity), SETTINGS, random.Random(1), new_id, Registers(), now=0.0)
