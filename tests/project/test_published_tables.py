"""`benchmarks/published.py` runs the program behind each published table. No test here measures anything."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

import raftfast
from platforms import linux_only

pytestmark = pytest.mark.medium

ROOT = Path(__file__).parents[2]


@pytest.fixture
def published(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    return import_module("published")


def sections_with_figures() -> dict[tuple[str, str], str]:
    """Returns their texts by page and anchor. In the manual, such a section links to the hardware."""
    found = {}
    for page in [ROOT / "benchmarks" / "README.md", *(ROOT / "docs").rglob("*.md")]:
        for section in re.split(r"^##+ ", page.read_text(encoding="utf-8"), flags=re.MULTILINE):
            heading, _, text = section.partition("\n")
            is_measured = page.parent.name == "benchmarks" or re.search(r"#hardware\)|python benchmarks/", text)
            if is_measured and "\n|---" in text and heading not in ("Hardware", "Programs"):
                anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
                found[page.relative_to(ROOT).as_posix(), anchor] = text
    return found


def test_each_published_table_is_measured_with_the_command_that_its_section_quotes(published: ModuleType) -> None:
    texts = sections_with_figures()
    assert {(section.page, name) for name, section in published.SECTIONS.items()} == texts.keys()
    for name, section in published.SECTIONS.items():
        for command in section.commands:
            assert re.search(rf"{re.escape(command)}[`\n]", texts[section.page, name]), name
            assert all((ROOT / file).is_file() for file in re.findall(r"\S+\.py", command)), name
        assert ("medians of three runs" in " ".join(texts[section.page, name].split())) == (section.runs == 3), name


@pytest.fixture
def small(published: ModuleType, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The module with three quick programs, of which the second one fails."""
    sections = {
        "one": published.Section("a.md", ["N=4 python -c 'import os; print(10 + int(os.environ[\"N\"]))'"], runs=2),
        "two": published.Section("a.md", ["python -c 'raise SystemExit(3)'"]),
        "three": published.Section("b.md", ["calendar 2001 2"]),
    }
    monkeypatch.setattr(published, "SECTIONS", sections)
    return published


@linux_only
def test_run_begins_with_the_version_and_goes_on_after_a_failure(
    small: ModuleType, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match=r"--only two$"):
        small.main([])
    shown = capfd.readouterr().out
    assert re.match(rf"raftfast {raftfast.__version__}, .*\n.* cores, .*\nLinux ", shown)
    marks = re.findall(r"^## .*|^14$|^exit code \d|February", shown, re.MULTILINE)
    assert marks == [
        *("## a.md#one", "14", "exit code 0", "14", "exit code 0"),
        *("## a.md#two", "exit code 3"),
        *("## b.md#three", "February", "exit code 0"),
    ]


@pytest.mark.parametrize(
    ("arguments", "names"),
    [("", "one two three"), ("--from two", "two three"), ("--only three,one", "three one")],
)
def test_options_select_tables(
    small: ModuleType, arguments: str, names: str, capfd: pytest.CaptureFixture[str]
) -> None:
    small.main(["--list", *arguments.split()])
    assert re.findall(r"^\w+", capfd.readouterr().out, re.MULTILINE) == names.split()


@pytest.mark.parametrize("arguments", ["--from four", "--only one,four"])
def test_unknown_name_is_refused_before_anything_runs(
    small: ModuleType, arguments: str, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        small.main(arguments.split())
    shown = capfd.readouterr()
    assert "no table has the name 'four'" in shown.err
    assert not shown.out
