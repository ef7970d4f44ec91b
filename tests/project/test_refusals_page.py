"""Each heading of docs/refusals.md quotes a message of the package, and a usual mistake leads to its own heading."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from types import ModuleType

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "refusals.md").read_text(encoding="utf-8")
HEADINGS = [each.replace("\\", "") for each in re.findall(r'^### "(.*)"$', PAGE, re.MULTILINE)]

IMPORTS = """
from collections import Counter, defaultdict
from datetime import datetime
from functools import cached_property
from raftfast import Index, LargeDict, State, command
"""

MISTAKES = {
    "needs a type hint": "items = {}",
    "needs an initial value": "began: datetime",
    "is not a supported type": "tags: defaultdict[str, int]",
    "import it outside of TYPE_CHECKING": "user: 'User | None'",
    "is cached, so members could have different values": "total = cached_property(lambda self: 1)",
    "has a dict, list or set as a key or in a set": "seen: set[list[int]]",
    "but would start with the class of its hint": "counts: dict[str, int] = Counter()",
    "State itself uses this name": "belong: int = 0",
    "but a command can't wait": "@command\n    async def add(self) -> None: ...",
    "has no argument self": "add = command(lambda *args, **kwargs: None)",
    "raises can't have": "@command(raises=MemoryError)\n    def add(self) -> None: ...",
    "must define both snapshot() and restore(), or neither": "def snapshot(self): return b''",
    "an Index needs a LargeDict": "rows: dict[str, int]\n    by_key = Index('rows')",
    "an Index can't sort": "rows: LargeDict[frozenset[int], int]\n    by_key = Index('rows')",
}
"""The body of a `State` for each heading."""


def parts_of(heading: str) -> list[str]:
    return [part.strip() for part in heading.split("…")]


@pytest.mark.medium
def test_each_heading_quotes_a_message() -> None:
    source = "\n".join(file.read_text(encoding="utf-8") for file in (ROOT / "src").rglob("*.py"))
    source = re.sub(r'"\n\s*f?"', "", source)  # joins the lines of a long message
    assert len(HEADINGS) == PAGE.count("\n### ")
    assert [part for heading in HEADINGS for part in parts_of(heading) if part not in source] == []


@pytest.mark.parametrize("heading", MISTAKES)
def test_error_of_a_class_leads_to_one_heading(heading: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("refused_program")
    monkeypatch.setitem(sys.modules, module.__name__, module)  # type hints are looked up there
    with pytest.raises(TypeError) as refusal:
        exec(f"{IMPORTS}class Shop(State):\n    {MISTAKES[heading]}\nShop()", vars(module))
    patterns = {each: ".*".join(map(re.escape, parts_of(each))) for each in HEADINGS}
    assert [each for each, pattern in patterns.items() if re.search(pattern, str(refusal.value))] == [heading]
