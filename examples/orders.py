"""A web service with atomic commands and a `LargeDict` with two indexes: pages, a search, receipts, expiry, an export.

pip install fastapi uvicorn raftfast
RAFTFAST_DIR=orders-1 uvicorn orders:app --port 8001          # web_service.py shows how to start three processes
curl -X POST 'localhost:8001/orders?customer=c1&total=9.90'; curl localhost:8001/export
"""

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from fastapi import FastAPI, HTTPException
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


class Page(BaseModel):
    orders: list[Order]
    after: str | None
    """Pass it as `after` to get the next page. It is None on the last one."""


class Shop(raftfast.State, atomic=True):
    orders: raftfast.LargeDict[int, Order]
    next_number: int = 1
    by_time = raftfast.Index[int, Order]("orders", "placed")
    by_customer = raftfast.Index[int, Order]("orders", "customer", "placed")
    receipts = raftfast.Outbox("receipts", Order)

    @raftfast.command
    def place(self, customer: str, total: Decimal, now: datetime) -> Order:
        order = Order(number=self.next_number, customer=customer, total=total, placed=now)
        self.next_number += 1
        self.orders[order.number] = order
        self.receipts.put(order)  # the order and its job are committed together
        return order

    @raftfast.command
    def drop_before(self, deadline: datetime, limit: int) -> int:
        numbers = self.by_time.keys(lt=deadline, limit=limit)
        for number in numbers:
            del self.orders[number]
        return len(numbers)


node = raftfast.Node.from_env(state=Shop())
app = FastAPI(lifespan=node.lifespan)


@app.post("/orders")
async def place(customer: str, total: Decimal) -> Order:
    return await node.state.place(customer, total, datetime.now(UTC))


def newest(index: raftfast.Index[int, Order], *equal: str, after: str | None) -> Page:
    try:
        rows, cursor = index.page(*equal, reverse=True, after=after, limit=PAGE_SIZE)
    except ValueError as error:  # the cursor comes from the client
        raise HTTPException(400, str(error)) from None
    return Page(orders=[order for _, order in rows], after=cursor)


@app.get("/orders")
async def page(after: str | None = None) -> Page:
    """Returns the newest orders."""
    return newest(node.state.by_time, after=after)


@app.get("/customers/{customer}/orders")
async def search(customer: str, after: str | None = None) -> Page:
    """Returns the newest orders of a customer."""
    return newest(node.state.by_customer, customer, after=after)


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


@node.queue("receipts", Order).worker()
async def send_receipt(job: raftfast.Job[Order]) -> None:
    print(f"receipt for {job.item.customer}: {job.item.total}", flush=True)


@node.every(3600)
async def expire() -> None:
    """Drops the old orders in batches, so that no command takes long."""
    deadline = datetime.now(UTC) - KEPT_FOR
    while await node.state.drop_before(deadline, BATCH_SIZE):
        pass
