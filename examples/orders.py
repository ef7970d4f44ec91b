"""A web service with its orders in a `LargeDict`: pages, a search by customer, expiry and an export.

pip install fastapi uvicorn raftfast
RAFTFAST_DIR=orders-1 uvicorn orders:app --port 8001          # web_service.py shows how to start three processes
curl -X POST 'localhost:8001/orders?customer=c1&total=9.90'; curl localhost:8001/export
"""

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from pydantic import BaseModel

import raftfast

KEPT_FOR = timedelta(days=90)
PAGE_SIZE = 50
BATCH_SIZE = 500


class Order(BaseModel):
    number: int
    customer: str
    total: Decimal
    placed: datetime


class Shop(raftfast.State):
    orders: raftfast.LargeDict[int, Order]
    # The index holds only numbers, because each change decodes and stores the whole list of a customer.
    by_customer: raftfast.LargeDict[str, list[int]]
    next_number: int = 1

    @raftfast.command
    def place(self, customer: str, total: Decimal, now: datetime) -> Order:
        order = Order(number=self.next_number, customer=customer, total=total, placed=now)
        self.next_number += 1
        self.orders[order.number] = order
        self.by_customer.setdefault(customer, []).append(order.number)
        return order

    @raftfast.command
    def drop(self, numbers: list[int]) -> None:
        for number in numbers:
            order = self.orders.pop(number, None)
            if order is None:  # another call has dropped it meanwhile
                continue
            self.by_customer[order.customer].remove(number)
            if not self.by_customer[order.customer]:
                del self.by_customer[order.customer]


node = raftfast.Node.from_env(state=Shop())
app = FastAPI(lifespan=node.lifespan)


@app.post("/orders")
async def place(customer: str, total: Decimal) -> Order:
    return await node.state.place(customer, total, datetime.now(UTC))


@app.get("/orders")
async def page(before: int | None = None) -> list[Order]:
    """Returns the newest orders. For the next page, pass the last number as `before`."""
    if before is None or before > node.state.next_number:
        before = node.state.next_number
    numbers = reversed(range(before - PAGE_SIZE, before))
    return [node.state.orders[number] for number in numbers if number in node.state.orders]


@app.get("/customers/{customer}/orders")
async def search(customer: str) -> list[Order]:
    """Returns the newest orders of a customer. The index saves a loop over all orders."""
    numbers = node.state.by_customer.get(customer, [])
    return [node.state.orders[number] for number in reversed(numbers[-PAGE_SIZE:])]


@app.get("/export")
async def export() -> StreamingResponse:
    """Streams all orders of one moment as lines of JSON, while the shop takes new ones."""

    async def chunks() -> AsyncIterator[str]:
        lines = []
        async for order in node.state.orders.values():  # a plain `for` would block the node
            lines.append(order.model_dump_json() + "\n")
            if len(lines) == BATCH_SIZE:
                yield "".join(lines)
                lines = []
        yield "".join(lines)

    return StreamingResponse(chunks(), media_type="application/x-ndjson")


@node.every(3600)
async def expire() -> None:
    """Finds the old orders outside a command, and drops them in batches."""
    deadline = datetime.now(UTC) - KEPT_FOR
    numbers = []
    async for order in node.state.orders.values():
        if order.placed >= deadline:  # as in a dict, the oldest items come first
            break
        numbers.append(order.number)
    for start in range(0, len(numbers), BATCH_SIZE):
        await node.state.drop(numbers[start : start + BATCH_SIZE])
