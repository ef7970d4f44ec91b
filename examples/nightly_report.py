"""A report that one of three processes writes each night. The others know that it is done, and so do new processes.

raftfast secret cluster.secret
python nightly_report.py 7001          # and 7002, and 7003, each in a terminal of its own
"""

import sys
from datetime import date

from raftfast import blocking

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]

port = sys.argv[1]
node = blocking.Node(f"nightly-{port}", peers=PEERS, listen=f"127.0.0.1:{port}", secret_file="cluster.secret")


@node.every(at="03:00")
def report() -> None:
    print("the report of", date.today(), flush=True)


with node:
    node.wait_failed()
