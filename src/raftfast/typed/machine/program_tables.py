"""The tables in which a cluster keeps the programs of its members, and the one that it has agreed on."""

from raftfast.typed.containers.tables.tables import Item, Tables
from raftfast.typed.state.program import Program, lacks_fields_set

VERSIONS = "versions"
"""The table with the program that each member has published."""

PROGRAM = "program"
AGREED = "agreed"
"""The table and the key with the program that the cluster has agreed on."""

CODE = "code"
"""The table with the code in force."""


def agreed_in(table: dict[str, Item]) -> Program | None:
    return Program.parsed(table[AGREED].text) if AGREED in table else None


def published_in(row: Item) -> Program | None:
    """Returns the program in a row of VERSIONS, or None if it has none."""
    return Program.parsed(text) if (text := _program_text(row)) else None


def _program_text(row: Item) -> str:
    """Checksums may precede it, and a row of raftfast 0.1 has only those."""
    text = row.text.rpartition(" ")[2]
    return text if text.startswith("{") else ""


def all_store_fields_set(tables: Tables) -> bool:
    """Returns False while a member has published a program that replaces a stored pydantic model."""
    agreed = tables.table(PROGRAM).get(AGREED)
    texts = filter(None, map(_program_text, tables.table(VERSIONS).values()))
    return agreed is None or not any(lacks_fields_set(text, agreed.text) for text in texts)
