"""Writes that are safe in an outage: one may be repeated, and two refuse a former holder of a lock.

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
    price_token: int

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
    def set_price(self, price: int, token: int) -> bool:
        """Returns False if a later holder of the lock has set a price."""
        if token < self.price_token:
            return False
        self.price_token = token
        self.price = price
        return True


async def buy(node: raftfast.Node[Tickets], request_id: str) -> int:
    """Buys one ticket. If this raises, the caller may try again with the same id, in any process."""
    for pause in RETRY_PAUSES:
        try:
            return await node.state.sell(request_id)
        except (raftfast.Dropped, raftfast.UnknownOutcome):
            await asyncio.sleep(pause)
    return await node.state.sell(request_id)


async def publish_report(node: raftfast.Node[Tickets]) -> None:
    """Raises LeaseLost if the lock is lost. A late report never replaces that of the next holder."""
    async with node.lock("report", ttl=10) as lease, node.dict("report", int).transaction(lease=lease) as report:
        report["sold"] = node.state.sold


async def publish_price(node: raftfast.Node[Tickets], price: int) -> bool:
    async with node.lock("price", ttl=10) as lease:
        # An outage can delay this command until another process has got the lock and has set a newer price.
        # A command can't be part of a transaction, so it checks the token itself.
        return await node.state.set_price(price, lease.token)


async def main() -> None:
    async with raftfast.Node.from_env(state=Tickets()) as node:
        await publish_price(node, 25)
        request_id = str(uuid.uuid4())  # a web service takes it from its client, as in an Idempotency-Key header
        for _ in range(2):
            print(f"ticket {await buy(node, request_id)} costs {node.state.price}")
        await publish_report(node)


if __name__ == "__main__":
    asyncio.run(main())
