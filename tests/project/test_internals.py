"""docs/internals/architecture.md lists each file that relies on details of the interpreter."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "src" / "raftfast"

SIGNS = re.compile(
    r"""
      _getframe | currentframe | _current_frames | walk_stack | walk_tb | inspect\.stack | getgeneratorlocals
    | \.f_(back|code|locals|globals|lasti)\b | \b(ag|cr|gi|tb)_frame\b | set(profile|trace)\(
    | (import|from)\ (dis|opcode)\b | \bco_(code|names|consts|freevars)\b | __closure__ | __subclasses__
    | getrefcount | Py_REFCNT | ob_refcnt | \btp_[a-z]+\b | \b_Py[A-Z]
    | gc\.(get_objects|get_referents|get_referrers|callbacks|set_threshold)
    """,
    re.VERBOSE,
)


def listed() -> tuple[str, ...]:
    """Returns the files and folders in the first column of the table."""
    page = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    section = page.partition("## Code that inspects the interpreter")[2].partition("\n## ")[0]
    return tuple(path for cell in re.findall(r"^\|([^|]+)", section, re.M) for path in re.findall("`(.+?)`", cell))


def unlisted(sources: dict[str, str]) -> dict[str, str]:
    places = listed()
    return {
        path: sign[0] for path, text in sources.items() if not path.startswith(places) and (sign := SIGNS.search(text))
    }


@pytest.mark.medium
def test_each_use_of_internals_is_listed() -> None:
    files = (file for file in PACKAGE.rglob("*") if file.suffix in (".py", ".pyx", ".pxi"))
    assert unlisted({file.relative_to(PACKAGE).as_posix(): file.read_text(encoding="utf-8") for file in files}) == {}


def test_each_listed_place_exists() -> None:
    assert [path for path in listed() if not (PACKAGE / path).exists()] == []


@pytest.mark.parametrize("line", ["sys._getframe(1)", "from opcode import opmap", "sys.getrefcount(row)"])
def test_new_use_is_found(line: str) -> None:
    assert list(unlisted({"node/node.py": line, "blocking/containers.py": line})) == ["node/node.py"]
