"""A script that cron may start on several machines. One of them writes the report of the day.

RAFTFAST_PEERS=app-1:7000,app-2:7000,app-3:7000
RAFTFAST_SECRET_FILE=/etc/app/cluster.secret
0 3 * * * /opt/app/.venv/bin/python /opt/app/cron_script.py
"""

import asyncio
from datetime import UTC, datetime

import raftfast


async def main() -> None:
    today = datetime.now(UTC).date().isoformat()
    # Without `ready_timeout`, the script would wait for as long as the cluster is down.
    async with raftfast.Node.from_env(mode="client", ready_timeout=60) as node:

        async def report(lease: raftfast.Lease) -> None:
            print(f"{today}: {await node.counter('visits').get()} visits")

        await node.singleton("report", report, once=today)


asyncio.run(main())
