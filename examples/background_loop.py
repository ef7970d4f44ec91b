"""A task that one of three processes runs each second, with a token that fences the database.

raftfast secret cluster.secret
python background_loop.py 7001          # and 7002, and 7003, each in a terminal of its own
"""

import sqlite3
import sys

from raftfast import blocking

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]

port = sys.argv[1]
node = blocking.Node(f"loop-{port}", peers=PEERS, listen=f"127.0.0.1:{port}", secret_file="cluster.secret")
database = sqlite3.connect("reports.db", isolation_level=None, check_same_thread=False)
database.execute("CREATE TABLE IF NOT EXISTS reports (name PRIMARY KEY, runs, fence)")
database.execute("INSERT OR IGNORE INTO reports VALUES ('sales', 0, 0)")


@node.every(1, ttl=2)
def report(lease: blocking.Lease) -> None:
    # The database refuses a process that hung and does not know yet that another one has taken over.
    update = "UPDATE reports SET runs = runs + 1, fence = :token WHERE name = 'sales' AND fence <= :token"
    if database.execute(update, {"token": lease.token}).rowcount == 1:
        print("report", lease.token, flush=True)


with node:
    node.wait_failed()
