"""Data with each stored form of level 5 opens whole, and its log replays to the state that it gave."""

import shutil
from collections import Counter, defaultdict, deque
from datetime import UTC, date, datetime
from pathlib import Path

import pytest
from level_5_shop import Access, Cents, Digest, Order, RushOrder, Shop, Sku, Status, Tags, Weight, node_in
from pydantic import SecretStr
from record_level_5 import NOON_IN_CAIRO
from stored_data import directory_from

import raftfast
from raftfast.core.metadata.session_table import IN_ORDER, SKIPPING
from raftfast.valkey.store import KeyValueStore
from raftfast.valkey.store.listings import END, keys_between

pytestmark = pytest.mark.medium

DATA = Path(__file__).parent / "0.18" / "level_5"
KEYS = ("snapshot", "log")


def assert_has_details(shop: Shop, key: str) -> None:
    order = shop.orders[key]
    assert order == shop.archive[key] == Order("paid", {"tea": 2}, ["gift"], {"a-1"}, count=1)
    assert order.status is Status.PAID
    assert [type(each) for each in (order.items, order.tags, *order.codes)] == [Counter, Tags, Sku]
    assert order.tags.owner == key
    assert shop.orders[f"{key} rush"] == RushOrder("paid", token=SecretStr("sesame"), hours=2)
    assert shop.orders[f"{key} rush"].status is Status.PAID
    items = shop.archive[f"{key} alone"].items
    assert (type(items), items["tea"], items["coffee"]) == (defaultdict, 1, 0)

    *values, same_items, first, second, tags = order.remarks
    subclasses = [Sku("b"), Cents(5), Weight(0.5), Digest(b"d")]
    expected = [(1, 2.5, None), {1}, frozenset({2}), deque([3], 4), {date(2026, 1, 2): b"\xff"}, subclasses, Access(3)]
    assert repr(values) == repr(expected)
    assert list(map(type, values[5])) == list(map(type, subclasses))
    assert same_items is order.items
    assert first == [1]
    assert first is second
    assert (type(tags), tags, vars(tags)) == (Tags, ["old"], {"owner": "bob"})
    assert vars(shop.visits[key]) == {"page": "/", "hits": 3}


async def assert_has_containers(node: raftfast.Node, key: str) -> None:
    lasting = {"lasting": 1, "lasting set": 2, "lasting transaction": 2, "lasting replaced": 3}
    assert dict(node.dict(f"{key} keys", int).items()) == lasting | {"overdue replaced": 3}
    assert dict(node.dict(f"{key} pairs", list[str] | str).items()) == {"list": ["str", "red"], "text": "red"}
    numbers, times = node.set(f"{key} numbers", float), node.set(f"{key} times", datetime)
    assert not await numbers.add(1)
    assert not await times.add(NOON_IN_CAIRO.astimezone(UTC))
    assert repr([*numbers, *times]) == repr([1.0, NOON_IN_CAIRO])
    await node.singleton(key, lambda _: node.state.note("again"), once=NOON_IN_CAIRO.astimezone(UTC))


@pytest.mark.parametrize("source", ["shop", "shop.backup"])
async def test_shop_opens_with_all_its_data(source: str, tmp_path: Path) -> None:
    folder = directory_from(DATA / source, tmp_path / "shop")
    for _ in range(2):  # the second start reads what this version has written
        async with node_in(folder) as node:
            await node.barrier()
            shop = node.state
            for key in KEYS:
                assert_has_details(shop, key)
                await assert_has_containers(node, key)
            assert shop.current is shop.orders["log"]
            assert shop.wrong_items == [1, "snapshot", 1, "log"]
            assert shop.wrong_field == Order(count="log")
            assert shop.notes == [f"{key} {block}" for key in KEYS for block in ("lock", "job", "once")]
            assert len(node.queue("jobs", str)) == 0
    async with node_in(folder) as node:
        await node.state.count()
        assert node.state.orders["log"].count == node.state.archive["log"].count == 2
        for key in KEYS:
            assert await node.queue(f"{key} delayed", str).get() == "overdue"


async def test_store_replays_ordered_sessions_and_listed_keys(tmp_path: Path) -> None:
    folder = shutil.copytree(DATA / "store", tmp_path / "store")
    seats = [b"log seat 1", b"log seat 4", b"snapshot seat 1", b"snapshot seat 4"]
    for _ in range(2):
        store = KeyValueStore()
        async with raftfast.Node(folder, bus_port=0, state_machine=store) as node:
            await node.barrier()
            assert [store.read([b"GET", key.encode()]) for key in KEYS] == [b"abcdefghij"] * 2
            assert sorted(keys_between(store, b"* seat *", 0, END, 0)) == seats


DETAILS = ["same", "value", "class", "keys", "attribute", "no attribute", "item", "field"]
VALUE_KEYS = (
    "list tuple set frozenset deque maxlen dict str int float bytes class default record fields enum name bits plain "
    "type text is_hinted at number again $secret attributes"
)
TABLES = [b'["wall","mark"', b'["timers:dict:', b'"1.0"', b'[\\t\\"str']
FORMS = {
    "shop/app-*": [
        *TABLES,
        *(f'["{kind}",['.encode() for kind in DETAILS),
        *(f'"{key}":'.encode() for key in ("=", "#", *VALUE_KEYS.split())),
    ],
    "shop/nodes.conf": [
        b'state fill ["log"]',
        b'state note ["late"]\t["lock:',
        b'state note ["late"]\t["taken:',
        b"tables update ",
        b",-1.0]",
        b'{"asked":""}',
        b'{"swept":',
        b'":"~',
    ],
    "shop/raftfast.code": [b'"has_stopped": false'],
    # The last two digits of a session's numbers differ between recordings.
    "store/app-*": [b"\n%d" % (IN_ORDER // 100), (-3).to_bytes(4, "little", signed=True)],
    "store/nodes.conf": [b" BATCH ", b"EXECIF", b"KEYSUM", b"DBSIZE", b":%d" % ((SKIPPING + IN_ORDER) // 100)],
}


@pytest.mark.parametrize("pattern", FORMS)
def test_recording_has_each_form(pattern: str) -> None:
    """A compaction at the wrong moment would leave a recording without the entries that the other tests replay."""
    (file,) = DATA.glob(pattern)
    data = file.read_bytes()
    assert [form for form in FORMS[pattern] if form not in data] == []
