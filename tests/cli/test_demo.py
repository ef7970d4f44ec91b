"""What the demo says if one of its steps fails, and that it leaves nothing behind.

`.ci/run` runs the demo itself, as README.md shows it.
"""

from __future__ import annotations

import io
import os
import signal
import subprocess
import sys
from functools import partial

import pytest
from rich.console import Console

from raftfast.cli import demo, run
from raftfast.cli.demo import Demo, DemoFailed, ServiceProcess
from raftfast.cli.node_process import poll


@pytest.fixture(autouse=True)
def own_temporary_folder(tmp_path, monkeypatch):
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    return folder


@pytest.fixture
def pids(monkeypatch):
    """The process ids of all processes that a demo starts."""
    started = []
    original = ServiceProcess.start

    def start(self, peers, **settings):
        original(self, peers, **settings)
        started.append(self._process.pid)

    monkeypatch.setattr(ServiceProcess, "start", start)
    return started


@pytest.fixture
def service(monkeypatch):
    """Sets the program that the demo starts."""

    def choose(program):
        monkeypatch.setattr(demo, "service_command", lambda: [sys.executable, "-c", program])

    return choose


def gone(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


DIES = "import sys; sys.exit('it has no wish to live')"
COUNTS_ALONE = """
import itertools, time
for number in itertools.count(1):
    print("count", number, flush=True)
    time.sleep(0.001)
"""


def test_demo_whose_processes_die_gives_one_line_and_leaves_nothing(service, pids, own_temporary_folder, capsys):
    service(DIES)
    assert run(["demo"]) == 1
    out, err = capsys.readouterr()
    assert "1/8  DID NOT HOLD: three processes start and count together\n" in out
    assert err.startswith("demo: step 1 (three processes start and count together) did not hold: app-")
    assert err.endswith("ended with exit code 1: it has no wish to live\n")
    assert err.count("\n") == 1
    assert len(pids) == 3
    assert all(map(gone, pids))
    assert list(own_temporary_folder.iterdir()) == []


def test_demo_fails_if_two_additions_return_the_same_number(service, pids, capsys):
    service(COUNTS_ALONE)
    assert run(["demo"]) == 1
    assert capsys.readouterr().err.endswith("did not hold: two additions returned the same number\n")
    assert all(map(gone, pids))


@pytest.mark.parametrize("half", ["count", "count 1", " "])
def test_line_that_a_kill_cuts_short_does_not_count(service, tmp_path, half):
    said = f"count 12\n{half}"
    service(f"import os; os.write(1, {said.encode()}); input()")
    process = ServiceProcess(tmp_path / "app-1", "127.0.0.1:1")
    process.start([])
    try:
        poll(lambda: bool(process.numbers), within=60, what="it counts")
    finally:
        process.kill()
    assert process.numbers == [12]


def test_demo_fails_if_a_step_takes_too_long(service, pids, capsys, monkeypatch):
    service("input()")
    monkeypatch.setattr(demo, "poll", lambda condition, *, within, what: poll(condition, within=0.2, what=what))
    assert run(["demo"]) == 1
    assert "did not hold: app-1, app-2 and app-3 count: not within 0.2 s" in capsys.readouterr().err
    assert all(map(gone, pids))


@pytest.mark.parametrize(
    ("values", "numbers", "unsure", "kills", "wrong"),
    [
        ([3, 3], [[1, 2], [3]], 0, 0, None),
        ([4, 4], [[1, 2], [3]], 1, 0, None),
        ([4, 4], [[1, 2], [3]], 0, 1, None),
        ([4, 4], [[1, 2], [3]], 0, 0, "the counter is 4, and 3 to 3 additions were made"),
        ([2, 2], [[1, 2], [3]], 1, 1, "the counter is 2, and 3 to 5 additions were made"),
        ([3, 4], [[1, 2], [3]], 1, 0, r"the processes hold \[3, 4\]"),
    ],
)
def test_demo_compares_the_counter_with_the_number_of_additions(
    tmp_path, monkeypatch, values, numbers, unsure, kills, wrong
):
    shown = Demo(tmp_path, Console(file=io.StringIO()).status(""), 1.0)
    shown._kills = kills
    for value, got in zip(values, numbers, strict=True):
        process = shown._add_process(1)
        process.numbers = got
        monkeypatch.setattr(process, "ask", partial(process.values.append, value))
    shown._processes[0].unanswered = unsure
    if wrong is None:
        assert shown._compare() == f"all hold {values[0]}: 3 answered additions, {unsure + kills} unanswered, none lost"
    else:
        with pytest.raises(DemoFailed, match=wrong):
            shown._compare()


def test_demo_keeps_the_given_folder_which_must_be_empty(service, pids, tmp_path, capsys):
    service(DIES)
    folder = tmp_path / "kept"
    assert run(["demo", "--dir", str(folder)]) == 1
    assert sorted(path.name for path in folder.iterdir()) == ["app-1.log", "app-2.log", "app-3.log", "cluster.secret"]
    capsys.readouterr()
    assert run(["demo", "--dir", str(folder)]) == 2
    assert capsys.readouterr().err == f"raftfast demo: --dir: {folder} is not empty\n"
    assert len(pids) == 3


SCRIPT = """
import sys
from raftfast.cli import demo, run
demo.service_command = lambda: [sys.executable, "-c", "input()"]
original = demo.ServiceProcess.start
def start(self, peers, **settings):
    original(self, peers, **settings)
    print("pid", self._process.pid, flush=True)
demo.ServiceProcess.start = start
sys.exit(run(["demo"]))
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_demo_leaves_no_process_and_no_file(number, own_temporary_folder):
    with subprocess.Popen(
        [sys.executable, "-c", SCRIPT],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(own_temporary_folder)},
    ) as process:
        pids = []
        while len(pids) < 3:
            line = process.stdout.readline()
            assert line, process.stderr.read()
            if line.startswith("pid "):
                pids.append(int(line.split()[1]))
        process.send_signal(number)
        _, err = process.communicate(timeout=60)
    assert process.returncode == 130
    assert err.strip() == "raftfast: interrupted"
    assert all(gone(pid) for pid in pids)
    assert list(own_temporary_folder.iterdir()) == []


@pytest.fixture
def tell_a_story(monkeypatch):
    """Gives a function that runs a demo on a console. Its first step holds, and its second one does not."""

    def first(shown):
        shown._until(lambda: True, "some detail")
        return "the first thing is done"

    def second(shown):
        raise DemoFailed("it is not done")

    def tell(console):
        monkeypatch.setattr(Demo, "STEPS", (("the first thing", first), ("the second thing", second)))
        monkeypatch.setattr(demo, "Console", lambda: console)
        assert run(["demo"]) == 1

    return tell


def test_report_without_a_terminal_is_one_plain_line_for_each_step(tell_a_story):
    file = io.StringIO()
    tell_a_story(Console(file=file, width=20))
    text = file.getvalue()
    assert text.isascii()
    assert "\x1b" not in text
    assert [line.split(" s  ", 1)[-1] for line in text.splitlines()] == [
        "Three processes of one service share a counter, and each adds 1 again and again.",
        "1/2  the first thing is done",
        "2/2  DID NOT HOLD: the second thing",
    ]


def test_report_on_a_terminal_is_live_and_ends_with_all_steps_shown(tell_a_story):
    file = io.StringIO()
    console = Console(file=file, force_terminal=True, width=60, height=30, color_system=None)
    tell_a_story(console)
    final = file.getvalue()
    assert "the first thing" in final
    for text in ("1/2  the first thing is done", "2/2  DID NOT HOLD: the second thing"):
        assert f"{text}\n" in final or f"{text}  " in final
    assert final.rfind("\x1b[?25h") > final.rfind("\x1b[?25l") >= 0, "the cursor is shown again"


@pytest.mark.slow
def test_lines_of_the_demo_fit_80_columns(capsys):
    assert run(["demo"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 1 + len(Demo.STEPS)
    assert [line for line in lines if len(line) > 80] == []


def test_titles_of_the_demo_steps_are_ascii():
    assert all(title.isascii() for title, _ in Demo.STEPS)
