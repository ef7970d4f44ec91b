"""The reference lists the public names, and each link to a name leads to the file with its docstring."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import raftfast

ROOT = Path(__file__).parents[2]
EXTENSION = runpy.run_path(str(ROOT / "docs" / "reference_pages.py"))


def test_reference_lists_each_public_name() -> None:
    names = set(raftfast.__all__)
    names |= {f"wire.{name}" for name in raftfast.wire.__all__}
    names |= {f"nodesconf.{name}" for name in raftfast.nodesconf.__all__}
    hidden = EXTENSION["HIDDEN"]["Node"].split()
    names |= {f"Node.{name}" for name in dir(raftfast.Node) if not name.startswith("_") and name not in hidden}
    assert names - set(EXTENSION["listed_names"]()) == {
        *("COMPILED", "__version__", "wire.MAX_FRAME", "wire", "nodesconf"),  # constants and modules
        *("wire.ProtocolError", "nodesconf.ParseError"),  # listed without their module
        "wire.LinkBase",  # only raftfast uses it
    }


def test_each_link_to_a_name_leads_to_the_file_that_defines_it() -> None:
    links = [
        (name, page.parent / path)
        for page in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
        for name, path in EXTENSION["LINK"].findall(page.read_text(encoding="utf-8"))
    ]
    assert len(links) > 100
    for name, source in links:
        word = name.rpartition(".")[2]
        definition = rf"(def |class (Blocking)?){word}\b|\n    {word}:"
        assert re.search(definition, source.read_text(encoding="utf-8")), f"{source} does not define {name}"
