"""Three processes share out jobs among their threads. If a process dies, another one does its job.

raftfast secret cluster.secret
python worker.py 7001 a.png b.png c.png          # and 7002, and 7003, each in a terminal of its own
"""

import sys
import time

from raftfast import blocking

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]

port, *names = sys.argv[1:]
node = blocking.Node(f"worker-{port}", peers=PEERS, listen=f"127.0.0.1:{port}", secret_file="cluster.secret")
jobs = node.queue("jobs", str)


@jobs.worker(concurrency=4, ttl=2)  # if this process dies, another one gets its jobs after two seconds
def work(job: blocking.Job[str]) -> None:
    time.sleep(0.2)  # the work
    print(job.item, flush=True)


with node:
    for name in names:
        jobs.put(name)
    node.wait_failed()
