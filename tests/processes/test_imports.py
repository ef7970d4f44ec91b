"""A program loads only the parts of raftfast that it uses, and a running node imports nothing."""

import json
import pkgutil
import subprocess
import sys
from pathlib import Path

import pytest
from real_cluster import PATIENCE

from raftfast import typed
from raftfast.cli.node_process import unused_ports

pytestmark = pytest.mark.usefixtures("cached_bytecode")


def output_of(folder: Path, *arguments: str) -> list[str]:
    command = [sys.executable, *arguments]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=3 * PATIENCE)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.splitlines()


@pytest.mark.parametrize(
    ("kind", "lazy"),
    [
        ("raw", "normal"),
        ("typed", "normal"),
        ("blocking-raw", "normal"),
        ("blocking-typed", "normal"),
        ("blocking-typed", "all"),
    ],
)
def test_running_nodes_import_nothing(tmp_path: Path, kind: str, lazy: str) -> None:
    program = str(Path(__file__).with_name("busy_nodes.py"))
    *_, loaded, late = output_of(tmp_path, "-X", f"lazy_imports={lazy}", program, kind, *map(str, unused_ports(3)))
    assert json.loads(late) == []
    assert any(name.startswith("raftfast.typed") for name in json.loads(loaded)) == ("typed" in kind)


def loaded_by(program: str, folder: Path) -> set[str]:
    """Returns the modules of raftfast that a program loads, without the name of the package."""
    (line,) = output_of(folder, "-c", f"{program}\nimport sys\nprint(*sys.modules)")
    return {name.removeprefix("raftfast.") for name in line.split() if name.startswith("raftfast.")}


@pytest.mark.parametrize(
    ("program", "unused"),
    [
        (
            "import raftfast.nodesconf, raftfast.wire; raftfast.RaftLog(), raftfast.Config(), raftfast.RaftError",
            {"node", "runtime", "core", "typed"},
        ),
        ("import raftfast.cli", {"node", "runtime", "core", "typed"}),
        ("import raftfast.metrics, raftfast.valkey.server, raftfast.valkey.store", {"typed"}),
    ],
)
def test_program_loads_no_part_that_it_does_not_use(tmp_path: Path, program: str, unused: set[str]) -> None:
    assert loaded_by(program, tmp_path) & unused == set()


def test_first_use_of_a_typed_name_loads_all_of_typed_state(tmp_path: Path) -> None:
    found = {each.name.removeprefix("raftfast.") for each in pkgutil.walk_packages(typed.__path__, "raftfast.typed.")}
    missing = found - loaded_by("from raftfast import store_as", tmp_path)
    assert len(found) > 100
    assert {name for name in missing if not name.endswith(("_c", "_py"))} == {"typed.locks"}  # a path for users


def test_lazy_names_are_ordinary_names(tmp_path: Path) -> None:
    program = """
import inspect, pydoc, types
import raftfast.blocking

for module in raftfast, raftfast.blocking:
    assert set(module.__all__) <= set(dir(module))
    assert "class SharedQueue" in pydoc.plaintext.docmodule(module)
    names = {}
    exec(f"from {module.__name__} import *", names)
    members = dict(inspect.getmembers(module))
    assert all(names[name] is members[name] for name in module.__all__)
    assert types.LazyImportType not in map(type, members.values())
"""
    output_of(tmp_path, "-c", program)


def test_hooks_of_a_program_keep_their_order_although_the_node_is_loaded_later(tmp_path: Path) -> None:
    program = """
import atexit, os, raftfast

def in_child():
    try:
        node.counter("visits").value
    except raftfast.NodeClosed as error:
        print("forked from" in str(error), flush=True)
    os._exit(0)

atexit.register(print, "handler", flush=True)
os.register_at_fork(after_in_child=in_child)

from raftfast import blocking
from raftfast.node.process import exiting

with blocking.Node("data") as node:
    os.waitpid(os.fork(), 0)
exiting._must_fail = True
exiting._exit_code = int
"""
    assert output_of(tmp_path, "-c", program) == ["True", "handler"]


def test_child_can_use_a_name_that_another_thread_was_loading_at_the_fork(tmp_path: Path) -> None:
    program = f"""
import os, signal, sys, threading, raftfast

is_loading = threading.Event()

class Watch:
    def find_spec(self, name, path, target=None):
        if name == "raftfast.typed.containers.counters":
            is_loading.set()

sys.meta_path.insert(0, Watch())
threading.Thread(target=lambda: raftfast.State).start()
is_loading.wait()
if not os.fork():
    signal.alarm({PATIENCE:.0f})
    print(raftfast.State.__name__, flush=True)
    os._exit(0)
os.wait()
"""
    assert output_of(tmp_path, "-c", program) == ["State"]


def test_helper_that_is_replaced_before_the_first_typed_name_counts_as_changed(tmp_path: Path) -> None:
    (tmp_path / "rules.py").write_text("def limit(): return 100")
    program = """
import pathlib, time, raftfast, rules

time.sleep(0.05)  # the clock of files is coarse
pathlib.Path("rules.py").write_text("def limit(): return 90")
from raftfast.typed.state.source.files import File
print(File("rules", rules.__file__, vars(rules), []).is_replaced)
"""
    assert output_of(tmp_path, "-c", program) == ["True"]


def test_worker_outlasts_a_time_without_file_descriptors(tmp_path: Path) -> None:
    program = """
import asyncio, contextlib, os, resource, raftfast

async def main():
    async with raftfast.Node("data") as node:
        jobs, has_failed, is_done = node.queue("jobs", str), asyncio.Event(), asyncio.Event()

        @jobs.worker(pause=0.1)
        async def send(job):
            has_failed.set()
            with open(os.devnull):
                is_done.set()

        resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
        held = []
        with contextlib.suppress(OSError):
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        await jobs.put("mail")
        await has_failed.wait()
        await asyncio.sleep(0.2)
        print(is_done.is_set())
        for each in held:
            os.close(each)
        await is_done.wait()

asyncio.run(main())
"""
    assert output_of(tmp_path, "-c", program) == ["False"]


def test_store_has_all_its_commands_with_lazy_imports(tmp_path: Path) -> None:
    program = """
from raftfast.valkey.store import COMMANDS, KeyValueStore, pack
print(sorted(COMMANDS), KeyValueStore().makes_room(pack([b"DEL", b"key"], 0)))
"""
    (lazy,), (eager,) = (output_of(tmp_path, "-X", f"lazy_imports={each}", "-c", program) for each in ("all", "normal"))
    assert lazy == eager
    assert "ZADD" in lazy
    assert lazy.endswith("True")
