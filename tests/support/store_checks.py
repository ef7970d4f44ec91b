"""Looks into the built-in key-value store."""

from __future__ import annotations

import hashlib
import itertools

from raftfast.core.metadata.keyslot import key_slot
from raftfast.valkey.store import KeyValueStore
from raftfast.valkey.store.collection import Collection
from raftfast.valkey.store.keyspace import BUCKETS, _length


def state_digest(store: KeyValueStore) -> str:
    """Returns 40 hex digits that are equal for equal states."""
    return hashlib.sha1(b"".join(store.snapshot())).hexdigest()


def keys_in(store: KeyValueStore, pattern: bytes = b"*") -> list[bytes]:
    return list(itertools.chain.from_iterable(store.keys_in_parts(pattern, store.clock())))


def check_store(store: KeyValueStore) -> None:
    """Checks the invariants of `Keyspace`. Raises ValueError if one does not hold."""
    values = dict(itertools.chain.from_iterable(part.items() for part in store._values.all))
    for key, value in values.items():
        if type(key) is not bytes or not (type(value) is bytes or (isinstance(value, Collection) and value)):
            raise ValueError(f"invariant 1: {key!r} or its value has a wrong type, or is empty")
        if isinstance(value, Collection) and value.nbytes != sum(map(len, value.fields())):
            raise ValueError(f"the recorded length of {key!r} is wrong")
    if store._nbytes != sum(len(key) + _length(value) for key, value in values.items()):
        raise ValueError("the recorded length of all keys and values is wrong")
    if not values.keys() >= set(itertools.chain.from_iterable(store._expiries.all)):
        raise ValueError("invariant 2: a missing key has an expiry time")
    if store._indexed == BUCKETS:
        kept = [(slot, key) for slot, keys in enumerate(store._slots) for key in keys]
        if sorted(kept) != sorted((key_slot(key), key) for key in values):
            raise ValueError("invariant 3: the slot index differs from the keys")
