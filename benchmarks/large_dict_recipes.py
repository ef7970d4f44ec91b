"""Measures the CPU time of each recipe in "Large states" of docs/embedding.md. Prints a Markdown table.

    python benchmarks/large_dict_recipes.py [--records 1000000]

No node runs. A figure is the best of three runs.
"""

import argparse
import asyncio
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice

import raftfast
from services import markdown

BUCKET = 500
BATCH = 1000


@dataclass
class Order:
    customer: int
    paid: bool = False


class Shop(raftfast.State):
    orders: raftfast.LargeDict[str, Order]
    free_seats: raftfast.LargeDict[tuple[int, int], set[int]]

    @raftfast.command
    def pay(self, key: str) -> None:
        self.orders[key].paid ^= True

    @raftfast.command
    def flip(self, event: int, seat: int) -> None:
        self.free_seats[event, seat // BUCKET] ^= {seat}

    @raftfast.command
    def count_keys(self) -> int:
        return sum(1 for _ in self.orders)

    @raftfast.command
    def evict(self) -> None:
        for key in list(islice(self.orders, BATCH)):
            del self.orders[key]


def best_milliseconds(job: Callable[[], object]) -> str:
    times = []
    for _ in range(3):
        began = time.thread_time()
        job()
        times.append(time.thread_time() - began)
    return f"{float(f'{1000 * min(times):.2g}'):g}"


def table(records: int) -> Iterator[list[str]]:
    shop = Shop()
    shop.orders.update((f"order:{number}", Order(number % 1000)) for number in range(records))
    for seat in range(records):
        shop.free_seats.setdefault((0, seat // BUCKET), set()).add(seat)
    shop.free_seats[1, 0] = set(range(20_000))
    shop.belong(print)  # from now on, it keeps its values serialized, as on a node

    def applying(command: bytes) -> Callable[[], object]:
        return lambda: shop.apply(1, command)

    async def scan() -> list[str]:
        return [key async for key, order in shop.orders.items() if order.paid]

    jobs: dict[str, Callable[[], object]] = {
        "a command changes one record": applying(Shop.pay.encode("order:0")),
        "the 50 newest records": lambda: list(islice(reversed(shop.orders.items()), 50)),
        f"a command changes a set of {BUCKET} numbers": applying(Shop.flip.encode(0, 0)),
        "a command changes a set of 20,000 numbers": applying(Shop.flip.encode(1, 0)),
        "a command loops over all keys": applying(Shop.count_keys.encode()),
        "`async for` over all items": lambda: asyncio.run(scan()),
        f"a command evicts the {BATCH:,} oldest keys": applying(Shop.evict.encode()),
    }
    yield [f"{records:,} records", "CPU time, ms"]
    yield from ([title, best_milliseconds(job)] for title, job in jobs.items())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=1_000_000)
    print(markdown(table(parser.parse_args().records)))


if __name__ == "__main__":
    main()
