"""The client port of real nodes: idle clients that use up the descriptors, passwords and TLS."""

from __future__ import annotations

import contextlib
import resource
import socket
from pathlib import Path

import trustme
from real_cluster import PATIENCE

from platforms import linux_only
from raftfast.cli import client_port, run
from raftfast.cli.node_process import HOST, poll
from raftfast.cli.resp_client import RespClient
from served_node import ServedNode

DESCRIPTORS = 256
FULL = b"-ERR max number of clients reached\r\n"


@linux_only
def test_idle_clients_leave_the_node_enough_descriptors(tmp_path: Path) -> None:
    """Without descriptors for links, log and snapshots, the node would end at its next snapshot."""
    config = tmp_path / "config.toml"
    config.write_text("rewrite_min_bytes = 1000\n")
    with ServedNode(tmp_path / "node", extra=["--config", str(config)], answer_timeout=PATIENCE) as node:
        node.start()
        node.wait_ready(within=PATIENCE)
        assert node.pid is not None
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
        with contextlib.ExitStack() as idle, node.client() as known:
            clients = [idle.enter_context(socket.create_connection((HOST, node.port))) for _ in range(DESCRIPTORS + 50)]
            last = clients[-1]
            last.settimeout(PATIENCE)
            assert last.makefile("rb").read() == FULL
            rewritten = known.call("INFO", "raftfast")
            for number in range(50):  # every few writes the node rewrites its file and stores its state
                assert known.call("SET", f"k{number}", "v" * 1000) == "OK"
            assert known.call("INFO", "raftfast") != rewritten
            assert isinstance(known.call("RAFTFAST", "BACKUP", "BEGIN"), list)
            assert len(list(Path(f"/proc/{node.pid}/fd").iterdir())) < DESCRIPTORS * 7 // 8
        poll(lambda: node.call("PING") == "PONG", within=PATIENCE, what="there is room again")
        loud = node.problems()
        assert len(loud) <= 2, loud
        assert "max number of clients reached" in loud[0]
        assert node.stop(within=PATIENCE) == 0


@linux_only
def test_serve_raises_the_descriptor_limit_for_max_clients(tmp_path: Path) -> None:
    """Many systems allow 1,024 at first."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ServedNode(tmp_path / "node", extra=["--max-clients", "2000"], answer_timeout=PATIENCE) as node:
        resource.setrlimit(resource.RLIMIT_NOFILE, (1024, before[1]))
        try:
            node.start()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, before)
        node.wait_ready(within=PATIENCE)
        assert node.pid is not None
        assert resource.prlimit(node.pid, resource.RLIMIT_NOFILE)[0] == min(3024, before[1])
        assert b"maxclients:2000" in node.call("INFO", "clients")  # type: ignore[operator]


def test_serve_and_backup_work_with_a_password_and_tls(tmp_path: Path, capsys) -> None:
    ca = trustme.CA()
    issued = ca.issue_cert(HOST)
    files = {name: tmp_path / name for name in ("ca", "cert", "key", "password")}
    ca.cert_pem.write_to_path(files["ca"])
    issued.cert_chain_pems[0].write_to_path(files["cert"])
    issued.private_key_pem.write_to_path(files["key"])
    files["password"].write_text("secret\n")
    flags = [
        "--password-file",
        str(files["password"]),
        "--tls-cert",
        str(files["cert"]),
        "--tls-key",
        str(files["key"]),
    ]
    with ServedNode(tmp_path / "node", extra=flags, answer_timeout=PATIENCE) as node:
        node.start()
        poll(lambda: any("ready: " in line for line in node.log_lines()), within=PATIENCE, what="it is ready")
        with RespClient(
            HOST, node.port, timeout=PATIENCE, tls=client_port.client_tls(None, None, files["ca"])
        ) as client:
            assert client.call("AUTH", "secret") == "OK"
            assert client.call("SET", "a", "1") == "OK"
        command = ["backup", f"{HOST}:{node.port}", "--tls-ca", str(files["ca"])]
        assert run([*command, "--out", str(tmp_path / "no")]) == 1
        assert "NOAUTH" in capsys.readouterr().err
        assert run([*command, "--password-file", str(files["password"]), "--out", str(tmp_path / "b")]) == 0
        assert node.stop(within=PATIENCE) == 0
    assert run(["inspect", str(tmp_path / "b")]) == 0
