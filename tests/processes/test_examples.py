"""Runs the programs of `examples/` and README.md in three processes and kills some. Only the ports are changed."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from real_cluster import PATIENCE
from servers import fetch

from raftfast import blocking
from raftfast.cli.node_process import poll, unused_ports
from raftfast.cli.secret import make_secret
from raftfast.node.internals import tables_of

ROOT = Path(__file__).parents[2]
EXAMPLES = {path.stem: path.read_text(encoding="utf-8") for path in (ROOT / "examples").glob("*.py")}
(COUNTER,) = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text("utf-8"), re.MULTILINE | re.DOTALL)


class Program:
    """An example in a folder of its own, started once for each of three ports."""

    def __init__(self, source: str, folder: Path) -> None:
        self.folder = folder
        self.ports = [str(port) for port in unused_ports(3)]
        # In one pass, because a port such as 47003 contains the next one to replace.
        source = re.sub(r"700([123])", lambda found: self.ports[int(found[1]) - 1], source)
        (folder / "program.py").write_text(source)
        make_secret(folder / "cluster.secret")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, port: str, *arguments: str) -> None:
        self.run(port, "program.py", port, *arguments)

    def run(self, port: str, *arguments: str, **environment: str) -> None:
        with self._file(port, "out").open("ab") as output, self._file(port, "err").open("ab") as errors:
            self.processes[port] = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.folder,
                env={**os.environ, "PYTHONUNBUFFERED": "", **environment},  # else a kill may leave half a line
                stdout=output,
                stderr=errors,
            )

    def kill(self, port: str) -> None:
        self.processes[port].kill()
        self.processes[port].wait()

    def told(self, port: str) -> list[str]:
        """Returns the complete lines that the process of this port has printed, over all its restarts."""
        return [line[:-1] for line in self._file(port, "out").read_text().splitlines(True) if line.endswith("\n")]

    def until(self, port: str, holds: Callable[[list[str]], bool], what: str) -> None:
        def looked() -> bool:
            assert self.processes[port].poll() is None, self.log(port)
            return holds(self.told(port))

        poll(looked, within=PATIENCE, what=f"{port} tells {what}")

    def log(self, port: str) -> str:
        return self._file(port, "err").read_text()

    def _file(self, port: str, kind: str) -> Path:
        return self.folder / f"{port}.{kind}"


@pytest.fixture
def program(tmp_path: Path) -> Iterator[Callable[[str], Program]]:
    made: list[Program] = []

    def make(source: str) -> Program:
        made.append(Program(source, tmp_path))
        return made[-1]

    yield make
    for each in made:
        for port in each.processes:
            each.kill(port)


def test_counter_example_goes_on_after_a_process_was_killed(program: Callable[[str], Program]) -> None:
    assert EXAMPLES["counter"].endswith(f'"""\n\n{COUNTER}')
    counter = program(COUNTER.replace("sleep(1)", "sleep(0.2)"))
    first, *others = counter.ports
    for port in counter.ports:
        counter.start(port)
    for port in counter.ports:
        counter.until(port, lambda lines: len(lines) >= 3, "some numbers")
    counter.kill(first)
    for port in others:
        enough = len(counter.told(port)) + 3
        counter.until(port, lambda lines, enough=enough: len(lines) >= enough, "more numbers")  # type: ignore[misc]
    highest = max(int(line) for port in counter.ports for line in counter.told(port))
    counter.start(first)
    counter.until(first, lambda lines: int(lines[-1]) > highest, "the number that all have reached")
    numbers = [int(line) for port in counter.ports for line in counter.told(port)]
    assert len(set(numbers)) == len(numbers)


def test_sqlite_example_applies_each_command_once_through_kills(program: Callable[[str], Program]) -> None:
    config = "config=raftfast.Config(rewrite_min_bytes=2000, rewrite_factor=0.1), peers="
    table = program(EXAMPLES["sqlite_table"].replace("sleep(1)", "sleep(0.02)").replace("peers=", config))
    for _ in range(2):
        before = {port: len(table.told(port)) for port in table.processes}
        for port in table.ports:
            table.start(port)
        for port in table.ports:
            enough = before.get(port, 0) + 30
            table.until(port, lambda lines, enough=enough: len(lines) >= enough, "its rows")  # type: ignore[misc]
        for port in table.ports:
            table.kill(port)
    for port in table.ports:
        versions = [dict(ast.literal_eval(line))[port] for line in table.told(port)]
        assert versions == sorted(set(versions))
        assert versions[-1] <= len(versions) + 1  # the kill may have come between a command and its line


def test_throughput_example_prints_the_rows_of_its_guide_and_leaves_nothing(program: Callable[[str], Program]) -> None:
    guide = (ROOT / "docs" / "throughput.md").read_text(encoding="utf-8")
    example = program(EXAMPLES["throughput"])
    example.run("all", "program.py", "0.1")
    assert example.processes["all"].wait(PATIENCE) == 0, example.log("all")
    rows = [line.rsplit(maxsplit=2) for line in example.told("all")[3:]]
    table = guide.partition("## Maximum throughput")[2].partition("\n## ")[0]
    published = re.findall(r"^\| (.*?) \| [\d,]+ \|", table.replace("`", ""), re.MULTILINE)
    assert [name for name, _, _ in rows] == published != []
    assert all(int(rate.replace(",", "")) > 0 for _, rate, _ in rows)
    assert not list(example.folder.glob("throughput-*"))


def test_config_store_example_gives_a_restarted_process_what_it_missed(program: Callable[[str], Program]) -> None:
    store = program(EXAMPLES["config_store"])
    first, *others = store.ports
    store.start(first, "log/level=debug")
    for port in others:
        store.start(port)
    for port in store.ports:
        store.until(port, lambda lines: lines == ["log/level debug"], "what there is")
    store.kill(first)
    store.kill(others[0])
    store.start(others[0], "log/level=info", "colour=red")
    for port in others:
        store.until(port, lambda lines: lines[-1:] == ["colour red"], "each change")
    assert store.told(others[1]) == ["log/level debug", "log/level info", "colour red"]
    store.start(first)
    store.until(first, lambda lines: lines[1:] == ["log/level info", "colour red"], "what it has missed")


def test_background_loop_example_moves_on_if_its_process_is_killed(program: Callable[[str], Program]) -> None:
    job = program(EXAMPLES["background_loop"])
    for port in job.ports:
        job.start(port)

    def runs(*ports: str) -> str:
        """Waits until one of these processes runs the job, and returns its port."""
        before = {port: len(job.told(port)) for port in ports}
        found: list[str] = []

        def looked() -> bool:
            found[:] = [port for port in ports if len(job.told(port)) > before[port]]
            return bool(found)

        poll(looked, within=PATIENCE, what="a process runs the job")
        return found[0]

    first = runs(*job.ports)
    job.kill(first)
    runs(*(port for port in job.ports if port != first))
    tokens = [set(job.told(port)) for port in job.ports]
    assert len(set.union(*tokens)) == sum(map(len, tokens)), "each is of one process"


def test_nightly_report_example_writes_each_report_only_once(program: Callable[[str], Program]) -> None:
    nightly = program(
        EXAMPLES["nightly_report"].replace('at="03:00"', "10**9, ttl=2").replace("date.today()", "'today'")
    )
    source = nightly.folder / "program.py"
    secret = nightly.folder / "cluster.secret"

    def reports() -> int:
        return sum(len(nightly.told(port)) for port in nightly.ports)

    for port in nightly.ports:
        nightly.start(port)
    poll(lambda: reports() > 0, within=PATIENCE, what="a process writes the report")
    with blocking.Node(
        mode="client", peers=[f"127.0.0.1:{port}" for port in nightly.ports], secret_file=secret
    ) as node:
        node.wait_for(lambda: tables_of(node._inner).table("periodic"))  # until then, a kill repeats the report
    for port in nightly.ports:
        nightly.kill(port)
        nightly.start(port)
    source.write_text(source.read_text().replace("'today'", "'tomorrow'").replace("10**9", "10**8"))  # a later period
    for port in nightly.ports:
        nightly.kill(port)
        nightly.start(port)
    poll(lambda: reports() > 1, within=PATIENCE, what="a process writes the next report")
    assert sorted(line for port in nightly.ports for line in nightly.told(port)) == [
        "the report of today",
        "the report of tomorrow",
    ]


def test_web_service_example_shares_its_users_between_processes(program: Callable[[str], Program]) -> None:
    web = program(EXAMPLES["web_service"])
    peers = ",".join(f"127.0.0.1:{port}" for port in web.ports)
    urls = {port: f"127.0.0.1:{http}" for port, http in zip(web.ports, unused_ports(3), strict=True)}
    for port, url in urls.items():
        own = {"RAFTFAST_DIR": f"web-{port}", "RAFTFAST_LISTEN": f"127.0.0.1:{port}"}
        shared = {"RAFTFAST_PEERS": peers, "RAFTFAST_SECRET_FILE": "cluster.secret"}
        web.run(port, "-m", "uvicorn", "program:app", "--port", url.partition(":")[2], **own, **shared)

    def ask(port: str, path: str, body: object = None) -> Any:
        """Repeats a request until it succeeds, and returns the answer."""
        answers: list[Any] = []

        def asked() -> bool:
            assert web.processes[port].poll() is None, web.log(port)
            answers.append(fetch("GET" if body is None else "PUT", f"http://{urls[port]}{path}", body))
            return True

        poll(asked, within=PATIENCE, what=f"{port} answers")
        return answers[-1]

    first, second, third = web.ports
    ask(first, "/users/ann", {"age": 7})
    assert ask(second, "/users/ann") == {"age": 7}
    web.kill(first)
    ask(second, "/users/ann", {"age": 8})
    assert ask(third, "/users/ann") == {"age": 8}
    assert ask(third, "/readyz") is None


def test_worker_example_does_every_job_though_a_process_is_killed(program: Callable[[str], Program]) -> None:
    # The others finish no job before the second process has, or they may leave it none.
    wait = 'while port != "7002" and not os.path.getsize("7002.out"): time.sleep(0.01)'
    workers = program("import os\n" + EXAMPLES["worker"].replace("    print(", f"    {wait}\n    print("))
    first, *others = workers.ports
    names = [f"{number}.png" for number in range(40)]
    workers.start(first, *names)
    for port in others:
        workers.start(port)
    workers.until(others[0], bool, "that it has done something")
    workers.kill(others[0])

    def done() -> set[str]:  # threads may print two names in one line
        return {name for port in workers.ports for name in re.findall(r"\d+\.png", " ".join(workers.told(port)))}

    poll(lambda: done() == set(names), within=PATIENCE, what="each job is done")


WORKER = """
import asyncio
import sys
import time
from contextlib import suppress

import raftfast

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]


class Patient(raftfast.Config):
    proposal_timeout = 90.0  # a worker may be killed while another one still starts, and then there is no majority


def tell(what, item):
    print(what, item, time.monotonic(), flush=True)


async def work(jobs):
    while True:
        with suppress(raftfast.errors.LeaseLost):  # this process was too busy: another one repeats the job
            async with jobs.take(ttl=2) as job:
                tell("begins", job.item)
                await asyncio.sleep(0.05)
                tell("done", job.item)
            tell("confirmed", job.item)


async def main(port, count):
    address = f"127.0.0.1:{port}"
    node = raftfast.Node(f"n-{port}", peers=PEERS, listen=address, secret_file="cluster.secret", config=Patient())
    async with node, asyncio.TaskGroup() as tasks:
        jobs = node.queue("jobs", int)
        for _ in range(10):
            tasks.create_task(work(jobs))
        for number in range(int(count)):
            await jobs.put(number)
            await asyncio.sleep(0.02)


asyncio.run(main(*sys.argv[1:]))
"""


def test_job_of_a_killed_worker_is_repeated_but_no_confirmed_job(
    program: Callable[[str], Program],
) -> None:
    workers = program(WORKER)
    first, *others = workers.ports
    count = 200
    workers.start(first, str(count))
    for port in others:
        workers.start(port, "0")

    def told(what: str) -> dict[int, float]:
        """Returns when each job was last reported with this word."""
        lines = sorted((float(line.split()[2]), line) for port in workers.ports for line in workers.told(port))
        return {int(line.split()[1]): moment for moment, line in lines if line.startswith(what)}

    for number, port in enumerate(others * 2):
        enough = 20 + 40 * number
        poll(lambda enough=enough: len(told("done")) > enough, within=PATIENCE, what="some jobs are done")  # type: ignore[misc]
        workers.kill(port)
        workers.start(port, "0")
    poll(lambda: len(told("done")) == count, within=PATIENCE, what="each job is done")
    begun = told("begins")
    assert not [job for job, moment in told("confirmed").items() if begun[job] > moment]
