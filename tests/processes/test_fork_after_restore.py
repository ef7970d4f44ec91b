"""A client forks after its cluster's folder was put back from a copy."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from real_cluster import PATIENCE

from raftfast.cli.node_process import HOST, unused_ports

SCRIPT = """
import os, shutil, sys, raftfast
from raftfast import blocking

options = {"peers": [sys.argv[1]], "config": raftfast.Config(node_timeout=10.0)}

def start_member(folder):
    node = blocking.Node(folder, listen=sys.argv[1], **options)
    node.start()
    return node

member = start_member("folder")
member.dict("prices", int).set("tea", 1)
member.close()
shutil.copytree("folder", "copy", ignore=shutil.ignore_patterns("raftfast.lock"))
member = start_member("folder")
client = blocking.Node(mode="client", **options)
client.start()
prices = client.dict("prices", int)
for _ in range(20):
    prices.set("tea", 999)
member.close()
member = start_member("copy")
if (child := os.fork()) == 0:
    print(prices["tea"], flush=True)
    sys.exit()
os.waitpid(child, 0)
client.close()
member.close()
"""


def test_forked_child_loads_the_restored_state_although_its_parent_is_ahead(tmp_path: Path) -> None:
    (port,) = unused_ports(1)
    command = [sys.executable, "-c", SCRIPT, f"{HOST}:{port}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, cwd=tmp_path, check=False)
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr
