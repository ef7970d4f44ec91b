"""Writes that are safe in an outage: one may be repeated, and one is refused if its lock was lost.

RAFTFAST_DIR=safe-writes-1 python safe_writes.py          # web_service.py shows how to start three processes
"""

import asyncio
import uuid
from collections import OrderedDict

import raftfast

# A call is applied again if its id was dropped. So keep more answers than calls can arrive while one is repeated.
# All members must have the same limit.
MAX_ANSWERS = 10_000
RETRY_PAUSES = (0.1, 1.0, 5.0)


class Tickets(raftfast.State):
    sold: int
    answers: OrderedDict[str, int]
    price: int

    @raftfast.command
    def sell(self, request_id: str) -> int:
        """Returns the number of a new ticket. A repeated request gets the same number."""
        if request_id in self.answers:
            return self.answers[request_id]
        self.sold += 1
        self.answers[request_id] = self.sold
        if len(self.answers) > MAX_ANSWERS:
            self.answers.popitem(last=False)
        return self.sold

    @raftfast.command
    def set_price(self, price: int) -> None:
        self.price = price


async def buy(node: raftfast.Node[Tickets], request_id: str) -> int:
    """Buys one ticket. If this raises, the caller may try again with the same id, in any process."""
    for pause in RETRY_PAUSES:
        try:
            return await node.state.sell(request_id)
        except raftfast.Dropped, raftfast.UnknownOutcome:
            await asyncio.sleep(pause)
    return await node.state.sell(request_id)


async def raise_price(node: raftfast.Node[Tickets], amount: int) -> None:
    """Raises LeaseLost if the lock is lost. A late price never replaces that of the next holder."""
    async with node.lock("price", ttl=10):
        await node.state.set_price(node.state.price + amount)


async def main() -> None:
    async with raftfast.Node.from_env(state=Tickets()) as node:
        await raise_price(node, 25)
        request_id = str(uuid.uuid4())  # a web service takes it from its client, as in an Idempotency-Key header
        for _ in range(2):
            print(f"ticket {await buy(node, request_id)} costs {node.state.price}")


if __name__ == "__main__":
    asyncio.run(main())
